//! Explains to operators what an orchestration waits for.
//!
//! The response has one reason for each unfinished step, such as an activity or a timer. The steps come from storage.
//! The partition's leader adds whether a worker is executing a step, and how many workers could execute it.

use std::collections::HashMap;

use durahub_base::clock;
use durahub_engine::read::{
    GetHead, ListLocks, LockParty, OpenCall, OpenSteps, RepeatedFailure, RetriedActivity,
    short_error_type,
};
use durahub_engine::state::{CancelRecord, HandlerRef, is_terminal};
use durahub_engine::{HubId, InstanceKey, InstanceRecord, is_entity};
use durahub_proto::peer::{ActivityItem, Isolation, ItemPhase, ItemState, ItemStates};
use durahub_proto::wire::OrchestrationStatus;
use durahub_runtime::dispatch::queue::{COPIES_MAX, RETURNS_MAX};
use tokio::sync::OnceCell;
use tonic::Status;

use crate::model::{SECOND, ServerRetries, Time, WaitingFor, WaitingReason};
use crate::{Api, read_partition};

/// Maximum number of reasons in a response.
const REASONS_MAX: usize = 5;
/// Maximum depth to which a response explains what nested child orchestrations wait for.
const CHILD_DEPTH_MAX: usize = 4;
/// Maximum number of entities that are checked to find out who blocks a lock request.
const LOCKS_MAX: usize = 50;

/// Name and node of each connected worker, by its cluster-wide stream id.
type WorkerNames = HashMap<(u64, u64), (String, Option<u64>)>;

/// What the leader knows about an open activity.
#[derive(PartialEq, Eq)]
pub(crate) enum ActivityState {
    WaitsForWorker,
    WaitsForLimit,
    /// The name of the worker is known only while it is connected.
    Leased {
        since: i64,
        worker: Option<String>,
    },
}

impl Api {
    /// Returns what an orchestration waits for, the most important reason first. Without `payloads`, the texts contain no error
    /// message and no reason of a suspension.
    pub(crate) async fn explain_wait(
        &self,
        hub: HubId,
        instance: &str,
        payloads: bool,
    ) -> Result<Vec<WaitingReason>, Status> {
        // Looking up the names of workers takes a request to every node, so the result is cached for this call.
        let workers = OnceCell::new();
        let reasons = self.explain(hub, instance, CHILD_DEPTH_MAX, payloads, &workers).await?;
        let mut reasons = reasons.map_or_else(Vec::new, |(_, reasons)| reasons);
        if !reasons.is_empty() && self.is_frozen(hub) {
            // These reasons would blame the workers or a limit.
            reasons.retain(|it| !matches!(it.kind, WaitingFor::Worker | WaitingFor::Limit));
            let text =
                "The task hub is frozen. The instance continues after `durahub hub unfreeze`."
                    .to_owned();
            reasons.insert(
                0,
                WaitingReason { kind: WaitingFor::Unfreeze, text, ..Default::default() },
            );
        }
        Ok(reasons)
    }

    /// Returns the name of an orchestration and what it waits for. `None` if it does not exist or has ended.
    ///
    /// The cause is often further down. For example, an order waits for a child whose activity has no worker. So the answer follows
    /// children and handlers, for `children` levels at most.
    async fn explain(
        &self,
        hub: HubId,
        instance: &str,
        children: usize,
        payloads: bool,
        workers: &OnceCell<WorkerNames>,
    ) -> Result<Option<(String, Vec<WaitingReason>)>, Status> {
        if is_entity(instance) {
            return Ok(None);
        }
        let partition = self.0.partitions.of(hub, instance);
        let query = GetHead { at: InstanceKey::new(hub, instance), steps: true };
        let mut head = read_partition(partition, query).await?;
        let Some(record) = head.take_record().filter(|record| !record.is_terminal()) else {
            return Ok(None);
        };
        let mut steps = head.steps.unwrap_or_default();
        if !payloads {
            steps.suspension_reason.clear();
            steps
                .failures
                .iter_mut()
                .for_each(|failures| failures.error_message = "(hidden)".to_owned());
            steps
                .retries
                .iter_mut()
                .for_each(|it| it.failure.error_message = "(hidden)".to_owned());
        }
        // A cancel, a start time, a suspension and a hold stop the whole orchestration, so each is the only reason.
        if let Some(cancel) = record.cancel() {
            let mut reason = cancel_reason(&record, cancel, &steps);
            if let (Some(handler), Some(depth)) = (record.handler(), children.checked_sub(1))
                && let Some((_, inner)) =
                    Box::pin(self.explain(hub, &handler.instance, depth, payloads, workers)).await?
                && let Some(inner) = inner.first()
            {
                reason.text += &format!(" The handler: {}", inner.text);
            }
            return Ok(Some((record.name().to_owned(), vec![reason])));
        }
        let hold = Box::pin(self.hold_reason(hub, instance, &record, payloads)).await;
        let standstills: Vec<_> =
            standstill_reason(&record, &steps).into_iter().chain(hold).collect();
        if !standstills.is_empty() {
            return Ok(Some((record.name().to_owned(), standstills)));
        }

        // These may need a person, so they come first.
        let mut reasons: Vec<_> = (steps.compensations.iter())
            .map(|(child, handler)| compensation_reason(instance, child, handler))
            .collect();
        steps.children.retain(|child| !steps.compensations.contains_key(child));
        let activities = &steps.activities[..steps.activities.len().min(REASONS_MAX)];
        let states = if steps.turn_since.is_some() || !activities.is_empty() {
            let items = activities.iter().map(|activity| ActivityItem {
                generation: record.generation(),
                number: activity.number,
            });
            self.item_states(hub, instance, items.collect(), workers).await
        } else {
            WorkStates::default()
        };
        if let Some(since) = steps.turn_since {
            let what = format!("the next turn of orchestrator {}", record.name());
            reasons.push(states.reason(0, &what, record.name(), since));
        }
        if let Some(section) = record.steps().critical_section().filter(|it| !it.granted) {
            reasons.push(self.lock_reason(hub, instance, &section.set).await?);
        }
        for (index, activity) in activities.iter().enumerate() {
            let what = format!("activity {}", activity.name);
            let mut reason = states.reason(index + 1, &what, &activity.name, activity.since);
            if let Some(retried) =
                steps.retries.iter().find(|it| Some(it.task_id) == activity.task_id)
            {
                reason = retry_reason(&activity.name, retried, reason);
            } else if let Some(failures) = &steps.failures
                && failures.name == activity.name
            {
                reason.text += &failure_text(failures);
            }
            reasons.push(reason);
        }
        for call in steps.calls.iter().take(REASONS_MAX) {
            reasons.push(self.call_reason(hub, instance, call, workers).await?);
        }
        for (index, child) in steps.children.iter().take(REASONS_MAX).enumerate() {
            // Recurse only into the first child. Otherwise the number of reads would grow exponentially with the depth.
            let explained = if index == 0 && children > 0 {
                Box::pin(self.explain(hub, child, children - 1, payloads, workers)).await?
            } else {
                None
            };
            let (name, inner) = explained.unwrap_or_default();
            reasons.push(child_reason(child, name, inner.first()));
        }
        // The SDKs do not report a wait for an event. It is likely if nothing else is open, and a timer is then its timeout.
        let may_need_event = reasons.is_empty();
        reasons.extend(timer_reason(&steps, may_need_event));
        if reasons.is_empty() {
            reasons.push(event_reason(record.steps().pending()));
        }
        let event = steps.event_without_step;
        if may_need_event && !event.is_empty() {
            reasons[0].text +=
                &format!(" The last event was {event}, and no step has followed it.");
        }
        reasons.truncate(REASONS_MAX);
        reasons[0].text += &backlog_text(record.events().in_backlog());
        Ok(Some((record.name().to_owned(), reasons)))
    }

    /// Says which worker executes the first operation of an entity, or why none does. `None` if no operation can run.
    pub(crate) async fn explain_entity(
        &self,
        hub: HubId,
        entity: &str,
        operation: &str,
    ) -> Option<String> {
        // Applications poll entities, so this function does not ask all nodes for their workers.
        let labels = self.0.dispatch.worker_labels();
        let workers = OnceCell::from(
            labels.into_iter().map(|(id, name)| (id, (name, None))).collect::<WorkerNames>(),
        );
        let states = self.item_states(hub, entity, Vec::new(), &workers).await;
        match states.states.items.first()?.phase() {
            ItemPhase::Unspecified => None,
            ItemPhase::Waiting if self.is_frozen(hub) => Some("The task hub is frozen.".to_owned()),
            _ => Some(states.reason(0, &format!("operation {operation}"), operation, 0).text),
        }
    }

    /// Asks the partition's leader for the states of an instance's work items. If an item is leased, also looks up the
    /// names of the workers.
    async fn item_states<'a>(
        &self,
        hub: HubId,
        instance: &str,
        activities: Vec<ActivityItem>,
        workers: &'a OnceCell<WorkerNames>,
    ) -> WorkStates<'a> {
        let client = self.0.dispatch.leaders();
        let states = client.item_states(hub, instance, activities).await.unwrap_or_default();
        let hub_name = self.0.dispatch.hub_name(hub).to_string();
        let is_leased = |item: &ItemState| item.phase() == ItemPhase::Leased;
        let workers = match states.items.iter().any(is_leased) {
            true => Some(workers.get_or_init(|| self.worker_names(hub)).await),
            false => None,
        };
        WorkStates { states, hub_name, workers, is_entity: is_entity(instance) }
    }

    /// Returns the task ids of the oldest open activities, each with its state.
    pub(crate) async fn activity_leases(
        &self,
        at: &InstanceKey,
    ) -> Result<Vec<(i32, ActivityState)>, Status> {
        let partition = self.0.partitions.of(at.hub, &at.instance);
        let mut head = read_partition(partition, GetHead { at: at.clone(), steps: true }).await?;
        let (generation, activities) = (
            head.take_record().unwrap_or_default().generation(),
            head.steps.unwrap_or_default().activities,
        );
        let items = activities
            .iter()
            .map(|activity| ActivityItem { generation, number: activity.number })
            .collect();
        let names = OnceCell::new();
        let WorkStates { states, workers, .. } =
            self.item_states(at.hub, &at.instance, items, &names).await;
        // The first state belongs to the next turn.
        let leases =
            activities.iter().zip(states.items.iter().skip(1)).filter_map(|(activity, state)| {
                let worker = workers.and_then(|workers| {
                    Some(workers.get(&(state.boot_id, state.stream))?.0.clone())
                });
                let state = match state.phase() {
                    ItemPhase::Unspecified => return None,
                    ItemPhase::Leased if state.since > 0 => {
                        ActivityState::Leased { since: state.since, worker }
                    }
                    _ if state.limits.is_empty() => ActivityState::WaitsForWorker,
                    _ => ActivityState::WaitsForLimit,
                };
                Some((activity.task_id?, state))
            });
        Ok(leases.collect())
    }

    /// Asks all nodes for the names of their workers.
    async fn worker_names(&self, hub: HubId) -> WorkerNames {
        let mut names = WorkerNames::new();
        for (node, report) in
            self.0.dispatch.leaders().worker_reports(hub, Default::default()).await
        {
            for worker in report.into_iter().flat_map(|report| report.workers) {
                let name = if worker.name.is_empty() { worker.address } else { worker.name };
                names.insert((worker.boot_id, worker.stream), (name, Some(node)));
            }
        }
        names
    }

    /// Explains which orchestration holds the lock that `instance` waits for. `set` lists the requested entities in
    /// locking order.
    async fn lock_reason(
        &self,
        hub: HubId,
        instance: &str,
        set: &[String],
    ) -> Result<WaitingReason, Status> {
        let kind = WaitingFor::Lock;
        for entity in set.iter().take(LOCKS_MAX) {
            if let Some(owner) = self.lock_owner(hub, entity).await?
                && owner.instance != instance
            {
                let text = format!(
                    "Waiting for the lock of {entity}. {} has held it{}.",
                    owner.instance,
                    for_time(owner.since)
                );
                let instance_id = Some(entity.clone());
                return Ok(WaitingReason { kind, text, instance_id, ..Default::default() });
            }
        }
        let text = format!("Waiting for the locks of {}.", set.join(", "));
        Ok(WaitingReason { kind, text, ..Default::default() })
    }

    /// Returns the orchestration that has locked an entity.
    async fn lock_owner(&self, hub: HubId, entity: &str) -> Result<Option<LockParty>, Status> {
        // `ListLocks` searches by prefix. An exact match sorts first, so one result is enough.
        let query = ListLocks { hub, prefix: entity.to_owned(), limit: 1, ..Default::default() };
        let locks = read_partition(self.0.partitions.of(hub, entity), query).await?.locks;
        let lock = locks.into_iter().find(|lock| lock.entity == entity);
        Ok(lock.and_then(|lock| lock.owner))
    }

    /// Explains why an orchestration's call to an entity has not returned yet.
    async fn call_reason(
        &self,
        hub: HubId,
        instance: &str,
        call: &OpenCall,
        workers: &OnceCell<WorkerNames>,
    ) -> Result<WaitingReason, Status> {
        let OpenCall { entity, operation, since, .. } = call;
        let what = format!("operation {operation} of entity {entity}");
        let owner = self.lock_owner(hub, entity).await?;
        let mut reason = match owner.filter(|owner| owner.instance != instance) {
            Some(owner) => WaitingReason {
                kind: WaitingFor::Lock,
                text: format!(
                    "Waiting for {what}{}. {} has locked the entity{}.",
                    for_time(*since),
                    owner.instance,
                    for_time(owner.since)
                ),
                name: Some(operation.clone()),
                since: Some(Time(*since)),
                ..Default::default()
            },
            None => {
                let states = self.item_states(hub, entity, Vec::new(), workers).await;
                states.reason(0, &what, operation, *since)
            }
        };
        reason.instance_id = Some(entity.clone());
        Ok(reason)
    }
}

/// States of the work items of one instance, with the workers that have them.
#[derive(Default)]
struct WorkStates<'a> {
    states: ItemStates,
    hub_name: String,
    /// `None` if no worker has any of the work items.
    workers: Option<&'a WorkerNames>,
    is_entity: bool,
}

impl WorkStates<'_> {
    /// Explains what the work item at `index` in `self.states.items` waits for. `what` names the item in the text, for
    /// example "activity SendMail". `since` is the item's creation time.
    fn reason(&self, index: usize, what: &str, name: &str, since: i64) -> WaitingReason {
        let state = self.states.items.get(index).cloned().unwrap_or_default();
        let mut reason = WaitingReason {
            kind: WaitingFor::Worker,
            name: Some(name.to_owned()),
            since: Some(Time(since)),
            ..Default::default()
        };
        if state.phase() == ItemPhase::Unspecified {
            reason.text = format!("Waiting for {what}{}.", for_time(since));
            return reason;
        }
        if state.phase() == ItemPhase::Leased {
            reason.kind = WaitingFor::Result;
            reason.since = Some(Time(state.since));
            let time = for_time(state.since);
            match self.workers.and_then(|workers| workers.get(&(state.boot_id, state.stream))) {
                Some((worker, node)) => {
                    let node = node.map(|it| format!(" (node {it})")).unwrap_or_default();
                    reason.text = format!("{worker}{node} has been executing {what}{time}.");
                    reason.worker = Some(worker.clone());
                }
                None if state.boot_id == 0 => {
                    reason.text = format!("The worker that executed {what} has disconnected.");
                }
                None => reason.text = format!("A worker has been executing {what}{time}."),
            }
            if state.is_worker_silent {
                reason.text += " This worker is silent: it lets work expire, and answers nothing.";
            }
            reason
                .text
                .extend(isolation_text(&state, self.is_entity).map(|text| format!(" {text}")));
            if state.in_doubt {
                reason.text +=
                    " The work or its result may have been lost with a connection or a node.";
            }
            reason.until = state.sent_again_at.map(Time);
            match reason.until {
                Some(until) => {
                    reason.text +=
                        &format!(" Without a result, it is sent again {}.", at_time(until));
                }
                None if state.boot_id == 0 => reason.text += " Another worker gets the work soon.",
                None => {}
            }
            return reason;
        }
        if !state.limits.is_empty() {
            reason.kind = WaitingFor::Limit;
            reason.text = format!(
                "{what} has waited for a limit{} ({}).",
                for_time(state.since),
                state.limits
            );
            reason.text[..1].make_ascii_uppercase();
            return reason;
        }
        let isolation = isolation_text(&state, self.is_entity);
        let problem = match state {
            _ if self.states.streams == 0 => {
                format!("No worker is connected to task hub {}.", self.hub_name)
            }
            ItemState { accepting: 0, .. } => "No connected worker handles this name.".to_owned(),
            _ if isolation.is_some() => String::new(),
            ItemState { abandoned: 1.., .. } => {
                format!(
                    "Workers have returned it without a result, {} times. Your code may have run each time. A worker returns \
                     work if it rejects the version, or if it cannot send the result or the error. A Functions host also \
                     returns it if its app cannot load, or if its language worker has crashed. See the worker's log.",
                    state.abandoned
                )
            }
            _ => "All workers that handle it are busy.".to_owned(),
        };
        let problem = format!("{problem} {}", isolation.unwrap_or_default());
        let problem = problem.trim();
        reason.text = format!("{what} has waited for a worker{}. {problem}", for_time(state.since));
        reason.text[..1].make_ascii_uppercase();
        reason
    }
}

/// Says why an item is kept apart from other work.
fn isolation_text(state: &ItemState, is_entity: bool) -> Option<String> {
    let losses = state.losses;
    // The operation of a caller may only wait behind the bad one.
    let item = if is_entity { "The entity's first operation" } else { "It" };
    Some(match state.isolation() {
        Isolation::Unspecified => return None,
        Isolation::Suspect => format!(
            "{item} was lost with its worker {losses} times, so it runs apart from other such work."
        ),
        Isolation::Culprit => {
            let mut text = format!(
                "{item} probably ends its worker: it was lost {losses} times, also as the only suspect."
            );
            if state.pause_nanos > 0 {
                text += &format!(
                    " Its backoff is at least {}.",
                    clock::rough_duration(state.pause_nanos)
                );
            }
            text + " See docs/workers.md#an-item-ends-its-worker."
        }
        Isolation::Returned => format!(
            "Each worker that handles it has given it back {RETURNS_MAX} times, and each try may have had its effect. It waits \
             for a new worker or a resend. See docs/workers.md#an-activity-comes-back."
        ),
        Isolation::TooManyCopies => format!(
            "It hangs: each worker that handles it has {COPIES_MAX} unanswered copies. Only a new worker gets another one."
        ),
    })
}

fn cancel_reason(
    record: &InstanceRecord,
    cancel: &CancelRecord,
    steps: &OpenSteps,
) -> WaitingReason {
    let mut reason = WaitingReason {
        kind: WaitingFor::Cancel,
        since: Some(Time(cancel.since)),
        ..Default::default()
    };
    let undone = record.postponed_end().map(|it| {
        let cause = match &it.end.failure_details {
            Some(failure) => format!("failure with {}", short_error_type(&failure.error_type)),
            None if it.is_cancelled => "cancellation".to_owned(),
            None if it.end.orchestration_status() == OrchestrationStatus::Failed => {
                "failure".to_owned()
            }
            None => "termination".to_owned(),
        };
        format!("The instance is being undone after its {cause}.")
    });
    if let (Some(undone), Some(handler)) = (&undone, record.handler()) {
        reason.instance_id = Some(handler.instance.clone());
        reason.text = format!(
            "{undone} It ends when its handler {} ends, or is terminated.",
            handler.instance
        );
        return reason;
    }
    let subject = undone
        .map_or_else(|| "The cancellation".to_owned(), |it| it + " Before its handler starts, it");
    reason.text = format!("{subject} waits for {}.", awaited_steps(cancel, steps));
    if cancel.children_until.is_none() {
        let until = Time(cancel.request.until);
        reason.text += &format!(" Its grace ends {}.", at_time(until));
        reason.until = Some(until);
    }
    reason
}

fn awaited_steps(cancel: &CancelRecord, steps: &OpenSteps) -> String {
    let mut open: Vec<_> =
        steps.activities.iter().map(|it| format!("activity {}", it.name)).collect();
    open.extend(steps.children.iter().map(|id| format!("child {id}")));
    open.extend((cancel.open_calls > 0).then(|| "the answer of an entity".to_owned()));
    open.extend((cancel.open_handlers > 0).then(|| "the handler of a child".to_owned()));
    if open.is_empty() {
        return "its descendants".to_owned();
    }
    open.dedup();
    let more = if open.len() > REASONS_MAX { " and more" } else { "" };
    open.truncate(REASONS_MAX);
    open.join(", ") + more
}

fn suspension_reason(since: i64, reason: &str, events: u32) -> WaitingReason {
    let mut text = format!("Suspended{}.", for_time(since));
    if !reason.is_empty() {
        text += &format!(" Reason: {reason}.");
    }
    match events {
        0 => {}
        1 => text += " 1 external event is waiting.",
        _ => text += &format!(" {events} external events are waiting."),
    }
    let (kind, since) = (WaitingFor::Resume, Some(Time(since)));
    WaitingReason { kind, text, since, ..Default::default() }
}

/// Describes the wait for the earliest and the newest timer. `is_only` is true if no other reason was found. Then the text
/// adds that the orchestration may also be waiting for an event.
fn timer_reason(steps: &OpenSteps, is_only: bool) -> Option<WaitingReason> {
    let until = Time(*steps.timers.first()?);
    let event = if is_only { ", or for an event" } else { "" };
    let mut text = format!("Waiting for a timer {}{event}.", at_time(until));
    // The SDKs do not report that the code has cancelled a timer.
    let newest = Time(steps.newest_timer);
    if steps.newest_timer != 0 && newest != until {
        text += &format!(
            " The newest timer is due {}; the code may no longer wait for older ones.",
            at_time(newest)
        );
    }
    // The timer may be the SDK's backoff before it retries a failed activity, so mention the failures.
    if let Some(failures) = &steps.failures
        && steps.activities.is_empty()
    {
        text += &failure_text(failures);
    }
    let kind = WaitingFor::Timer;
    Some(WaitingReason { kind, text, until: Some(until), ..Default::default() })
}

fn event_reason(pending: u32) -> WaitingReason {
    if pending > 0 {
        let text = format!("Waiting for {pending} unfinished steps.");
        return WaitingReason { text, ..Default::default() };
    }
    let text = "Waiting for an external event. The protocol does not say which.".to_owned();
    WaitingReason { kind: WaitingFor::Event, text, ..Default::default() }
}

fn backlog_text(events: u32) -> String {
    let subject = match events {
        0 => return String::new(),
        1 => "1 event waits".to_owned(),
        _ => format!("{events} events wait"),
    };
    format!(
        " {subject} in the backlog until no step is open, so that the history keeps room for results."
    )
}

/// Describes an activity that the server retries. `attempt` says what its next attempt waits for, unless it is in its pause.
fn retry_reason(name: &str, retried: &RetriedActivity, attempt: WaitingReason) -> WaitingReason {
    let retries = ServerRetries::of(retried.progress, &retried.failure.error_type);
    let error = &retried.failure.error_message;
    let text = format!("Activity {name} {}. Last error: {error}", retries.text);
    match retries.next_attempt_at {
        Some(next) => WaitingReason {
            kind: WaitingFor::Retry,
            text,
            name: attempt.name,
            since: Some(retries.since),
            until: Some(next),
            ..Default::default()
        },
        None => WaitingReason { text: format!("{} {text}", attempt.text), ..attempt },
    }
}

fn failure_text(failures: &RepeatedFailure) -> String {
    let RepeatedFailure { name, count, error_type, error_message } = failures;
    let times = if *count == 1 { "once".to_owned() } else { format!("{count} times") };
    format!(" Activity {name} has failed {times} before. Last error: {error_type}: {error_message}")
}

/// Returns a phrase for the time since `since`, such as " for 41 s". The phrase is empty if the time is unknown.
pub(super) fn for_time(since: i64) -> String {
    match since {
        0 => String::new(),
        since => {
            format!(" for {}", clock::rough_duration(clock::scheduler_now().saturating_sub(since)))
        }
    }
}

/// Returns a phrase for a future time, such as "at 2030-01-31T08:00:00Z, in 3 h".
fn at_time(time: Time) -> String {
    let left = time.0.saturating_sub(clock::scheduler_now());
    format!("at {}, in {}", time_in_text(time), clock::rough_duration(left))
}

/// Writes a due time in whole seconds. Each reason is one text, so the dashboard finds the time again with this function.
pub(crate) fn time_in_text(time: Time) -> String {
    Time(time.0.saturating_sub(time.0.rem_euclid(SECOND))).to_string()
}

/// Says why an orchestration makes no progress, whatever its steps do.
fn standstill_reason(record: &InstanceRecord, steps: &OpenSteps) -> Option<WaitingReason> {
    if let Some(start) =
        record.scheduled_start().map(Time::from).filter(|_| record.awaits_start_time())
    {
        return Some(WaitingReason {
            kind: WaitingFor::StartTime,
            text: format!("Starts {}.", at_time(start)),
            until: Some(start),
            ..Default::default()
        });
    }
    // A termination passes a suspension.
    if let Some(since) = steps.suspended_since
        && !record.is_terminating()
    {
        let mut reason =
            suspension_reason(since, &steps.suspension_reason, record.events().unprocessed());
        if !steps.retries.is_empty() && record.retries().unanswered_timer().is_none() {
            reason.text += " The server's retries go on, so a failed activity can still succeed.";
        }
        return Some(reason);
    }
    None
}

/// Describes a failed child whose failure the parent gets only after its compensation.
fn compensation_reason(parent: &str, child: &str, handler: &HandlerRef) -> WaitingReason {
    let (id, mut text) =
        (&handler.instance, format!("Waiting for the compensation of child {child}."));
    if is_terminal(handler.status()) {
        text += &format!(
            " Its handler {id} has not completed. Repair {parent}, or settle the steps by hand and waive the handler."
        );
    } else {
        text += &format!(" Its handler {id} is running.");
    }
    let (kind, instance_id) = (WaitingFor::Child, Some(child.to_owned()));
    WaitingReason { kind, text, instance_id, ..Default::default() }
}

/// `inner` is what the child itself waits for. `name` is empty if the child was not read.
fn child_reason(child: &str, name: String, inner: Option<&WaitingReason>) -> WaitingReason {
    let mut text = match name.as_str() {
        "" => format!("Waiting for child {child}."),
        name => format!("Waiting for child {name} {child}."),
    };
    if let Some(inner) = inner {
        text += &format!(" {}", inner.text);
    }
    let (kind, instance_id) = (WaitingFor::Child, Some(child.to_owned()));
    let name = Some(name).filter(|it| !it.is_empty());
    WaitingReason { kind, text, name, instance_id, ..Default::default() }
}
