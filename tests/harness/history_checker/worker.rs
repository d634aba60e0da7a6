//! The worker of the load. It runs orchestrations, activities and entities, and reconnects after a broken stream.
//!
//! Aborting its task has the effect of killing the worker process: the server must send its work items to another
//! worker.
//!
//! The worker does not repeat a failed completion, as the Python, JavaScript and Go SDKs (R1.10). So the server must
//! send lost work again (R3.49, L3). The worker completes items of a lost stream over the next connection (R1.42).

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType;
use durahub_proto::wire::work_item::Request as Item;
use durahub_proto::wire::{
    ActivityRequest, ActivityResponse, CompleteOrchestrationAction, CreateSubOrchestrationAction,
    CreateTimerAction, EntityRequest, GetWorkItemsRequest, HistoryEvent, OrchestrationStatus,
    OrchestratorAction, OrchestratorRequest, OrchestratorResponse, ScheduleTaskAction, WorkItem,
};
use prost::Message;
use tokio::task::JoinSet;

use super::calls::{Channel, Client, is_broken, within};
use super::recorded_history::{
    Kind, REGISTER, RecordedHistory, Step, TRANSFER, activity_input, child,
};
use super::{accounts, transfer_orchestration};

/// Runs until the task is aborted.
pub async fn run(
    channel: Channel,
    recorded_history: Arc<RecordedHistory>,
    mut random: fastrand::Rng,
) {
    let mut client = Client::new(channel);
    // The tasks of this set end with this function.
    let mut items = JoinSet::new();
    loop {
        // The run must be read before the call (see `RecordedHistory`).
        let server_run = recorded_history.server_run();
        let limits = GetWorkItemsRequest {
            max_concurrent_orchestration_work_items: 20,
            max_concurrent_activity_work_items: 20,
            ..Default::default()
        };
        if let Ok(stream) = client.get_work_items(limits).await {
            let mut stream = stream.into_inner();
            loop {
                let item = tokio::select! {
                    item = stream.message() => item,
                    Some(done) = items.join_next() => {
                        done.expect("no item panics");
                        continue;
                    }
                };
                match item {
                    Ok(Some(item)) => {
                        let recorded_history = Arc::clone(&recorded_history);
                        items.spawn(work(
                            client.clone(),
                            recorded_history,
                            item,
                            server_run,
                            random.fork(),
                        ));
                    }
                    Ok(None) => {
                        recorded_history
                            .violation("the work item stream ended with OK (R1.40)".to_owned());
                        break;
                    }
                    Err(_) => break,
                }
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn work(
    client: Client,
    recorded_history: Arc<RecordedHistory>,
    item: WorkItem,
    server_run: u64,
    random: fastrand::Rng,
) {
    match item.request {
        Some(Item::EntityRequestV2(batch)) => {
            run_batch(client, &recorded_history, batch, item.completion_token, random).await;
        }
        Some(Item::OrchestratorRequest(turn)) => {
            run_turn(client, &recorded_history, turn, item.completion_token).await
        }
        Some(Item::ActivityRequest(activity)) => {
            run_activity(
                client,
                &recorded_history,
                activity,
                item.completion_token,
                server_run,
                random,
            )
            .await;
        }
        Some(Item::HealthPing(_)) => {}
        _ => recorded_history.violation("a work item of an unknown kind".to_owned()),
    }
}

async fn run_activity(
    mut client: Client,
    recorded_history: &RecordedHistory,
    activity: ActivityRequest,
    token: String,
    server_run: u64,
    mut random: fastrand::Rng,
) {
    let instance =
        activity.orchestration_instance.map(|instance| instance.instance_id).unwrap_or_default();
    let Some((attempt, result)) =
        recorded_history.record_dispatch(&instance, activity.task_id, server_run)
    else {
        return;
    };
    let input = activity_input(&instance, activity.task_id);
    if activity.input.as_ref().map(durahub_proto::Text::as_str) != Some(&input) {
        recorded_history
            .violation(format!("{instance}/{}: sent with a wrong input", activity.task_id));
    }
    // The activity takes some time, so that some kills hit a running activity.
    tokio::time::sleep(Duration::from_millis(random.u64(..40))).await;
    let response = ActivityResponse {
        instance_id: instance.clone(),
        task_id: activity.task_id,
        result: Some(result.into()),
        completion_token: token,
        ..Default::default()
    };
    match client.complete_activity_task(within(10, response)).await {
        Ok(_) => recorded_history.record_completion(&instance, activity.task_id, attempt),
        Err(status) => record_refusal(recorded_history, "complete an activity", &status),
    }
}

async fn run_batch(
    mut client: Client,
    recorded_history: &RecordedHistory,
    batch: EntityRequest,
    token: String,
    mut random: fastrand::Rng,
) {
    tokio::time::sleep(Duration::from_millis(random.u64(..10))).await;
    let result = accounts::carry_out(recorded_history, &batch, token);
    if let Err(status) = client.complete_entity_task(within(10, result)).await {
        record_refusal(recorded_history, "complete a batch", &status);
    }
}

async fn run_turn(
    mut client: Client,
    recorded_history: &RecordedHistory,
    turn: OrchestratorRequest,
    token: String,
) {
    if let Some(register) = register_turn(&turn, &token) {
        let _ = client.complete_orchestrator_task(within(10, register)).await;
        return;
    }
    let actions = if turn.instance_id.starts_with(TRANSFER) {
        transfer_orchestration::next(&turn)
    } else if turn.instance_id.starts_with("durahub-probe-") {
        Ok(Vec::new())
    } else {
        recorded_history.record_child(&turn.instance_id);
        recorded_history.record_history(&turn.instance_id, &turn.past_events);
        History::read(&turn).map(|history| history.next_actions(&turn.instance_id))
    };
    let actions = match actions {
        Ok(actions) => actions,
        Err(wrong) => return recorded_history.violation(format!("{}: {wrong}", turn.instance_id)),
    };
    let response = OrchestratorResponse {
        instance_id: turn.instance_id,
        actions,
        completion_token: token,
        ..Default::default()
    };
    if let Err(status) = client.complete_orchestrator_task(within(10, response)).await {
        record_refusal(recorded_history, "complete a turn", &status);
    }
}

/// Completes a turn of a register without actions, so that its instance never ends.
fn register_turn(turn: &OrchestratorRequest, token: &str) -> Option<OrchestratorResponse> {
    turn.instance_id.starts_with(REGISTER).then(|| OrchestratorResponse {
        instance_id: turn.instance_id.clone(),
        completion_token: token.to_owned(),
        ..Default::default()
    })
}

/// Records a refused completion as a violation. A completion that did not reach the server is none (R3.55).
fn record_refusal(recorded_history: &RecordedHistory, what: &str, status: &tonic::Status) {
    if !is_broken(status) {
        recorded_history.violation(format!("{what}: {status}"));
    }
}

/// The history of an orchestration, as its orchestrator function sees it.
struct History {
    kind: Kind,
    now: prost_types::Timestamp,
    scheduled: Vec<i32>,
    results: Vec<(i32, String)>,
    timers: Vec<i32>,
    fired: Vec<i32>,
    children: Vec<i32>,
    answers: Vec<(i32, String)>,
    /// The payloads of all events, each once, because a client may have repeated the call.
    events: Vec<String>,
}

impl History {
    /// Reads the history of a turn. Fails if a worker may not get such a turn.
    fn read(turn: &OrchestratorRequest) -> Result<History, String> {
        let decode = |event: &Bytes| {
            HistoryEvent::decode(event.clone()).map_err(|error| format!("event: {error}"))
        };
        let past: Vec<_> = turn.past_events.iter().map(decode).collect::<Result<_, _>>()?;
        let new: Vec<_> = turn.new_events.iter().map(decode).collect::<Result<_, _>>()?;
        match new.first().and_then(|event| event.event_type.as_ref()) {
            Some(EventType::OrchestratorStarted(_)) if new.len() > 1 => {}
            _ => {
                return Err(format!(
                    "a turn of {} new events without a beginning (R3.19, R3.24)",
                    new.len()
                ));
            }
        }
        let mut kinds = Vec::new();
        let mut history = History {
            kind: Kind::Sequence,
            now: Default::default(),
            scheduled: Vec::new(),
            results: Vec::new(),
            timers: Vec::new(),
            fired: Vec::new(),
            children: Vec::new(),
            answers: Vec::new(),
            events: Vec::new(),
        };
        for event in past.into_iter().chain(new) {
            let time = event.timestamp.ok_or("an event without a timestamp (R3.26)")?;
            match event.event_type.ok_or("an event without a type (R3.26)")? {
                EventType::OrchestratorStarted(_) if later(&time, &history.now) => {
                    history.now = time
                }
                EventType::OrchestratorStarted(_) => {
                    return Err(format!(
                        "the time of the turn is not after the last one: {time} (R3.27)"
                    ));
                }
                EventType::ExecutionStarted(started) => kinds.push(started.name),
                EventType::TaskScheduled(_) => history.scheduled.push(event.event_id),
                EventType::TaskCompleted(completed) => {
                    let task = completed.task_scheduled_id;
                    if !history.scheduled.contains(&task)
                        || history.results.iter().any(|(id, _)| *id == task)
                    {
                        return Err(format!(
                            "task {task} has a second result, or one without a task (S5)"
                        ));
                    }
                    history
                        .results
                        .push((task, completed.result.map(String::from).unwrap_or_default()));
                }
                EventType::TimerCreated(_) => history.timers.push(event.event_id),
                EventType::TimerFired(fired) => {
                    if !history.timers.contains(&fired.timer_id)
                        || history.fired.contains(&fired.timer_id)
                    {
                        return Err(format!(
                            "timer {} fired twice, or was never set (S6)",
                            fired.timer_id
                        ));
                    }
                    history.fired.push(fired.timer_id);
                }
                EventType::SubOrchestrationInstanceCreated(_) => {
                    history.children.push(event.event_id);
                }
                EventType::SubOrchestrationInstanceCompleted(answer) => {
                    let task = answer.task_scheduled_id;
                    if !history.children.contains(&task)
                        || history.answers.iter().any(|(id, _)| *id == task)
                    {
                        return Err(format!(
                            "child {task} answered twice, or was never started (S9)"
                        ));
                    }
                    history
                        .answers
                        .push((task, answer.result.map(String::from).unwrap_or_default()));
                }
                EventType::EventRaised(raised) => {
                    let payload = raised.input.map(String::from).unwrap_or_default();
                    if !history.events.contains(&payload) {
                        history.events.push(payload);
                    }
                }
                other => return Err(format!("unexpected event: {other:?}")),
            }
        }
        let [name] = kinds.as_slice() else {
            return Err(format!("executionStarted occurs {} times (R3.25)", kinds.len()));
        };
        history.kind = Kind::named(name).ok_or_else(|| format!("an orchestration named {name}"))?;
        Ok(history)
    }

    /// The next actions of the orchestration. Empty while it waits.
    fn next_actions(&self, instance: &str) -> Vec<OrchestratorAction> {
        let steps = self.kind.steps();
        for (id, step) in (1..).zip(steps) {
            let (set, done) = match step {
                Step::Activity => {
                    (self.scheduled.contains(&id), self.results.iter().any(|(task, _)| *task == id))
                }
                Step::Timer(_) => (self.timers.contains(&id), self.fired.contains(&id)),
                Step::Events(count) => (true, self.events.len() >= *count),
                Step::Child => {
                    (self.children.contains(&id), self.answers.iter().any(|(task, _)| *task == id))
                }
            };
            if done {
                continue;
            }
            return if set { Vec::new() } else { vec![self.action(id, *step, instance)] };
        }
        let complete = CompleteOrchestrationAction {
            orchestration_status: OrchestrationStatus::Completed.into(),
            result: Some(output(self.answered().map(|(_, result)| result.as_str())).into()),
            ..Default::default()
        };
        vec![OrchestratorAction {
            id: steps.len() as i32 + 1,
            orchestrator_action_type: Some(OrchestratorActionType::CompleteOrchestration(complete)),
        }]
    }

    /// Results of activities, then results of children.
    fn answered(&self) -> impl Iterator<Item = &(i32, String)> {
        self.results.iter().chain(&self.answers)
    }

    fn action(&self, id: i32, step: Step, instance: &str) -> OrchestratorAction {
        let action = match step {
            Step::Timer(length) => {
                let now = SystemTime::try_from(self.now).unwrap_or(SystemTime::UNIX_EPOCH);
                OrchestratorActionType::CreateTimer(CreateTimerAction {
                    fire_at: Some((now + length).into()),
                })
            }
            Step::Child => {
                let (instance_id, input) = child(instance, id);
                OrchestratorActionType::CreateSubOrchestration(CreateSubOrchestrationAction {
                    instance_id,
                    name: Kind::Sequence.name().to_owned(),
                    input: Some(input.into()),
                    ..Default::default()
                })
            }
            Step::Activity | Step::Events(_) => {
                OrchestratorActionType::ScheduleTask(ScheduleTaskAction {
                    name: "Work".to_owned(),
                    input: Some(activity_input(instance, id).into()),
                    ..Default::default()
                })
            }
        };
        OrchestratorAction { id, orchestrator_action_type: Some(action) }
    }
}

/// The output of an orchestration with these results.
pub fn output<'a>(results: impl Iterator<Item = &'a str>) -> String {
    format!("[{}]", results.collect::<Vec<_>>().join(","))
}

/// Whether `a` is after `b`.
pub fn later(a: &prost_types::Timestamp, b: &prost_types::Timestamp) -> bool {
    (a.seconds, a.nanos) > (b.seconds, b.nanos)
}
