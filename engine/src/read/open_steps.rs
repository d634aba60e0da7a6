//! Finds the unfinished steps of an orchestration. They show an operator what the orchestration waits for.
//!
//! The cost is limited: the query reads only the first rows of each kind, and the last events of the history.

use std::collections::BTreeMap;

use bytes::Bytes;
use durahub_proto::Text;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{self};
use prost::Message as _;

use super::history::last_events_at_least;
use super::inbox::first_event;
use super::retries::{RetriedActivity, later_attempts};
use super::{retrying::retried_step, root_cause};
use crate::event::{event_type, time_of};
use crate::state::tables::{CHILDREN, TASKS, TIMERS};
use crate::state::{ActionKey, ChildRecord, HandlerRef, InstanceKey, InstanceRecord, TimerKind};
use crate::view::{View, continue_if};

/// Maximum number of steps of each kind in the result.
const STEPS_MAX: usize = 50;
/// Maximum number of timers, and of children, that the query reads.
const ROWS_MAX: usize = 1_000;
/// The query reads no further activities after it has read this number of bytes, because activities contain their
/// inputs.
const ACTIVITY_BYTES: usize = 1 << 20;
/// Maximum number of characters of a reason or an error message in the result.
const TEXT_MAX: usize = 500;

/// The unfinished steps of an orchestration.
#[derive(Clone, PartialEq, prost::Message)]
pub struct OpenSteps {
    /// Activities without a result. The retried ones come first, and then the others in the order in which they were scheduled.
    #[prost(message, repeated, tag = "1")]
    pub activities: Vec<OpenActivity>,
    /// Due times of the timers in nanoseconds since the Unix epoch, the earliest first.
    #[prost(int64, repeated, tag = "2")]
    pub timers: Vec<i64>,
    /// Instance ids of the children without a result.
    #[prost(string, repeated, tag = "3")]
    pub children: Vec<String>,
    /// Entity operations without a result.
    #[prost(message, repeated, tag = "4")]
    pub calls: Vec<OpenCall>,
    /// Time at which the next turn became ready, in nanoseconds since the Unix epoch. Unset if no turn is ready.
    #[prost(int64, optional, tag = "5")]
    pub turn_since: Option<i64>,
    /// Time since which the orchestration is suspended, in nanoseconds since the Unix epoch.
    #[prost(int64, optional, tag = "6")]
    pub suspended_since: Option<i64>,
    /// Beginning of the text that the client has sent as the reason of the suspension.
    #[prost(string, tag = "7")]
    pub suspension_reason: String,
    /// Set if the newest result of an activity is a failure, or if the activity that has failed last is being retried.
    #[prost(message, optional, tag = "8")]
    pub failures: Option<RepeatedFailure>,
    /// Due time of the open timer that was created last, or 0. The orchestrator may no longer wait for the others.
    #[prost(int64, tag = "9")]
    pub newest_timer: i64,
    /// Name of the last external event, if the orchestrator has begun no step since it. Otherwise empty.
    #[prost(string, tag = "10")]
    pub event_without_step: String,
    /// Those of the activities that the server retries.
    #[prost(message, repeated, tag = "11")]
    pub retries: Vec<RetriedActivity>,
    /// For those of the children that have failed, by their ids: the handlers whose compensations the orchestration awaits.
    #[prost(btree_map = "string, message", tag = "12")]
    pub compensations: BTreeMap<String, HandlerRef>,
}

/// An activity without a result.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct OpenActivity {
    /// Number of the activity within its generation. Together with the generation, it identifies the activity.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// Name of the activity.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Time at which the activity was scheduled, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "3")]
    pub since: i64,
    /// Id of the history event that has scheduled the activity.
    #[prost(int32, optional, tag = "4")]
    pub task_id: Option<i32>,
}

/// An entity operation without a result.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct OpenCall {
    /// Id of the request. The result has the same id.
    #[prost(string, tag = "1")]
    pub request_id: String,
    /// Id of the entity.
    #[prost(string, tag = "2")]
    pub entity: String,
    /// Name of the operation.
    #[prost(string, tag = "3")]
    pub operation: String,
    /// Time of the call, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "4")]
    pub since: i64,
}

/// A series of failures of the same activity, with no other activity result between or after them.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RepeatedFailure {
    /// Name of the activities.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Number of successive failures.
    #[prost(uint32, tag = "2")]
    pub count: u32,
    /// Error type of the last failure.
    #[prost(string, tag = "3")]
    pub error_type: String,
    /// Beginning of the error message of the last failure.
    #[prost(string, tag = "4")]
    pub error_message: String,
}

/// Returns the unfinished steps of an orchestration. An ended orchestration has none.
///
/// This is a sample for people, so each read has a bound. For example, a fan-out of 10,000 activities yields its first few.
pub(super) fn open_steps(view: &dyn View, at: &InstanceKey, record: &InstanceRecord) -> OpenSteps {
    let mut steps = OpenSteps::default();
    if record.is_terminal() {
        return steps;
    }
    let generation = record.generation();
    let mut bytes = 0;
    let first_attempts =
        TASKS.with((at, generation)).through((at, generation, ActionKey::ATTEMPT - 1));
    for tasks in [later_attempts(at, generation), first_attempts] {
        tasks.visit(view, |item, task| {
            let has_room = steps.activities.len() < STEPS_MAX && bytes < ACTIVITY_BYTES;
            if has_room {
                bytes += task.encoded_len();
                steps.retries.extend(RetriedActivity::of(view, &item, &task));
                let (number, name, since) = (item.number, task.name, task.scheduled);
                let task_id = Some(task.task_id);
                steps.activities.push(OpenActivity { number, name, since, task_id });
            }
            continue_if(has_room)
        });
    }
    let timers = TIMERS.with((at, generation)).limit(ROWS_MAX).values(view).into_iter();
    steps.timers =
        timers.filter(|timer| timer.kind() == TimerKind::Timer).map(|timer| timer.due).collect();
    // The rows are in the order of their creation. A read that has reached its bound may lack the newest one.
    if let Some(last) = steps.timers.last()
        && steps.timers.len() < ROWS_MAX
    {
        steps.newest_timer = *last;
    }
    steps.timers.sort_unstable();
    steps.timers.truncate(STEPS_MAX);
    let mut children = CHILDREN.with((at, generation)).limit(ROWS_MAX).values(view);
    children.retain(ChildRecord::is_open);
    // These may need a person, so they come first.
    children.sort_by_key(|child| child.delayed_failure.is_none());
    for child in children.into_iter().take(STEPS_MAX) {
        if let Some(handler) = child.handler().filter(|_| child.delayed_failure.is_some()) {
            steps.compensations.insert(child.instance.clone(), handler.clone());
        }
        steps.children.push(child.instance);
    }
    if record.is_dispatchable() {
        steps.turn_since = first_event(view, at).map(|event| time_of(&event));
    }
    if let Some(suspension) = record.suspension() {
        steps.suspended_since = Some(time_of(&suspension.event));
        if let Some(EventType::ExecutionSuspended(event)) = event_type(&suspension.event) {
            steps.suspension_reason = beginning(event.input.as_ref().map_or("", Text::as_str));
        }
    }
    // Entity calls and failed attempts have no rows, so they come from the end of the history.
    let (mut names, mut last_failures) = (BTreeMap::new(), None);
    for event in last_events_at_least(view, at, record, 1) {
        steps.add_event(&mut names, event);
        last_failures = steps.failures.clone().or(last_failures);
    }
    // The result of a parallel step does not end the retries.
    steps.failures = last_failures.filter(|it| {
        steps.failures.is_some() || retried_step(view, at, record, |name| name == it.name).is_some()
    });
    steps.calls.truncate(STEPS_MAX);
    steps
}

impl OpenSteps {
    /// Reads the next history event. `names` maps the task ids seen so far to activity names.
    fn add_event(&mut self, names: &mut BTreeMap<i32, String>, event: Bytes) {
        let since = time_of(&event);
        let Ok(event) = wire::HistoryEvent::decode(event) else { return };
        if event.event_type.as_ref().is_some_and(begins_step) {
            self.event_without_step.clear();
        }
        match event.event_type {
            Some(EventType::EventRaised(raised)) => {
                self.event_without_step = beginning(&raised.name);
            }
            Some(EventType::TaskScheduled(task)) => {
                names.insert(event.event_id, task.name);
            }
            Some(EventType::TaskCompleted(_)) => self.failures = None,
            Some(EventType::TaskFailed(failed)) => {
                let name = names.get(&failed.task_scheduled_id).cloned().unwrap_or_default();
                let earlier = self.failures.take().filter(|earlier| earlier.name == name);
                let wire::TaskFailureDetails {
                    error_type, mut error_message, inner_failure, ..
                } = failed.failure_details.unwrap_or_default();
                if let Some(cause) = inner_failure.as_deref().map(root_cause) {
                    error_message +=
                        &format!(" (caused by {}: {})", cause.error_type, cause.error_message);
                }
                self.failures = Some(RepeatedFailure {
                    name,
                    count: earlier.map_or(0, |earlier| earlier.count) + 1,
                    error_type: beginning(&error_type),
                    error_message: beginning(&error_message),
                });
            }
            Some(EventType::EntityOperationCalled(call)) => self.calls.push(OpenCall {
                request_id: call.request_id,
                entity: call.target_instance_id.map_or_else(String::new, String::from),
                operation: call.operation,
                since,
            }),
            Some(EventType::EntityOperationCompleted(result)) => {
                self.calls.retain(|call| call.request_id != result.request_id);
            }
            Some(EventType::EntityOperationFailed(result)) => {
                self.calls.retain(|call| call.request_id != result.request_id);
            }
            _ => {}
        }
    }
}

fn begins_step(event: &EventType) -> bool {
    matches!(
        event,
        EventType::TaskScheduled(_)
            | EventType::TimerCreated(_)
            | EventType::SubOrchestrationInstanceCreated(_)
            | EventType::EventSent(_)
            | EventType::EntityOperationCalled(_)
            | EventType::EntityOperationSignaled(_)
            | EventType::EntityLockRequested(_)
    )
}

fn beginning(text: &str) -> String {
    text.chars().take(TEXT_MAX).collect()
}

#[cfg(test)]
mod tests {
    use durahub_proto::wire::OrchestrationStatus::Completed;
    use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;

    use super::*;
    use crate::tests::SECOND;
    use crate::tests::builders::{
        action, complete, key, schedule_activity, start_request, suspend, task_id,
    };
    use crate::tests::partition::TestPartition;
    use crate::{Command, command, read};

    fn steps(partition: &TestPartition) -> OpenSteps {
        let record = read::head(&partition.rows, &key("i")).expect("exists");
        open_steps(&partition.rows, &key("i"), &record)
    }

    fn run_turn(
        partition: &mut TestPartition,
        actions: Vec<wire::OrchestratorAction>,
    ) -> Vec<crate::ActionKey> {
        let turn = partition.next_turn("i").expect("a turn is ready").id;
        partition.complete_turn(&turn, actions).ready_activities()
    }

    #[test]
    fn all_kinds_of_unfinished_steps_are_found() {
        let mut partition = TestPartition::default();
        partition.start(start_request("i"));
        assert_eq!(steps(&partition).turn_since, Some(SECOND), "the first turn is ready");

        let timer = wire::CreateTimerAction {
            fire_at: Some(prost_types::Timestamp { seconds: 9, nanos: 0 }),
        };
        let child = wire::CreateSubOrchestrationAction {
            instance_id: "child".into(),
            name: "C".into(),
            ..Default::default()
        };
        let call = wire::EntityOperationCalledEvent {
            request_id: "r".into(),
            operation: "add".into(),
            target_instance_id: Some("@e@1".into()),
            ..Default::default()
        };
        let call = wire::send_entity_message_action::EntityMessageType::EntityOperationCalled(call);
        let call = wire::SendEntityMessageAction { entity_message_type: Some(call) };
        let actions = vec![
            schedule_activity(1),
            action(2, Action::CreateTimer(timer)),
            action(3, Action::CreateSubOrchestration(child)),
            action(4, Action::SendEntityMessage(call)),
        ];
        run_turn(&mut partition, actions);
        let open = steps(&partition);
        assert_eq!(open.activities.iter().map(|it| it.name.as_str()).collect::<Vec<_>>(), ["A"]);
        assert_eq!(
            (&open.timers[..], &open.children[..]),
            (&[9 * SECOND][..], &["child".to_owned()][..])
        );
        assert_eq!(
            (open.calls[0].entity.as_str(), open.calls[0].operation.as_str()),
            ("@e@1", "add")
        );
        assert_eq!((open.turn_since, open.failures), (None, None));

        partition.now += SECOND;
        partition.propose(suspend("i", Some("lunch".into())));
        let open = steps(&partition);
        assert_eq!(open.suspended_since, Some(2 * SECOND));
        assert_eq!(open.suspension_reason, "lunch");
    }

    #[test]
    fn successive_failures_of_an_activity_are_counted() {
        let mut partition = TestPartition::default();
        partition.start(start_request("i"));
        let mut scheduled = run_turn(&mut partition, vec![schedule_activity(1)]);
        for (attempt, message) in [(1, "first"), (2, "second")] {
            let details = wire::TaskFailureDetails {
                error_type: "Oops".into(),
                error_message: message.into(),
                ..Default::default()
            };
            let (task, failure) = (task_id(&scheduled[0]), Some(details));
            let failed = command::CompleteActivity {
                task,
                result: None,
                failure,
                run_micros: None,
                time: None,
                retry_for: None,
                task_id: None,
            };
            partition.propose(Command::CompleteActivity(failed));
            scheduled = run_turn(&mut partition, vec![schedule_activity(attempt + 1)]);
            let expected = RepeatedFailure {
                name: "A".into(),
                count: attempt as u32,
                error_type: "Oops".into(),
                error_message: message.into(),
            };
            assert_eq!(steps(&partition).failures, Some(expected));
        }
        partition.complete_activity(&scheduled[0], "ok");
        run_turn(&mut partition, vec![schedule_activity(4)]);
        assert_eq!(steps(&partition).failures, None, "an activity has succeeded");
        partition.raise_event("i", "e");
        run_turn(&mut partition, vec![action(5, complete(Completed))]);
        assert_eq!(steps(&partition), OpenSteps::default(), "the orchestration has ended");
    }
}
