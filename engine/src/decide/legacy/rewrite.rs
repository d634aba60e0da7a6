//! Rewrites the history of a failed orchestration for the command `Rewind`.
//!
//! The new history does not contain these events, so the orchestration executes the steps again:
//!
//! - the `taskScheduled` event and the failure of each failed activity
//! - the failure of each child (the server asks the child for a new result)
//! - each activity and entity call without a result (R4.78)
//! - the end of the orchestration
//!
//! If the orchestration has already repeated a failed step under the same id, the failure stays in the history. The
//! code of the orchestration has handled this failure and will handle it in the same way during the replay.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{HistoryEvent, SubOrchestrationInstanceCreatedEvent};
use prost::Message as _;
use prost_types::Timestamp;

use crate::decide::repairs::new_history::{ExecutionIds, replace_execution_ids};
use crate::state::{ActionKey, ChildRecord};

/// The data with which the new generation begins.
pub(crate) struct Rewritten {
    /// The encoded history events.
    pub(crate) events: Vec<Bytes>,
    /// Indices of the events that workers do not receive.
    pub(crate) hidden: Vec<u32>,
    /// All children. Each entry contains the key and the record of the child. It also contains the event
    /// `subOrchestrationInstanceCreated` if the parent needs a new result from the child.
    pub(crate) children:
        Vec<(ActionKey, ChildRecord, Option<SubOrchestrationInstanceCreatedEvent>)>,
    /// Ids and due times of the timers that have not fired.
    pub(crate) timers: Vec<(i32, Option<Timestamp>)>,
    /// Whether the orchestration needs a turn now (R4.80). Otherwise it only waits for its children.
    pub(crate) is_due: bool,
}

/// Rewrites the history of a failed generation. `children` are the child records of this generation.
pub(crate) fn rewrite(
    encoded: &[Bytes],
    children: Vec<(ActionKey, ChildRecord)>,
    execution_ids: &ExecutionIds<'_>,
) -> Rewritten {
    // The server has written all these events, so each of them can normally be decoded. An event that cannot be decoded
    // is kept unchanged.
    let events: Vec<HistoryEvent> = encoded
        .iter()
        .map(|event| HistoryEvent::decode(event.clone()).unwrap_or_default())
        .collect();
    let pairs = EventPairs::of(&events);
    let mut removed: BTreeSet<usize> = pairs.ends.clone();

    let failed = pairs.failed(&pairs.tasks);
    let open = pairs.tasks.open.values().flatten().chain(pairs.calls.values());
    removed.extend(
        failed.iter().flat_map(|(request, answer)| [*request, *answer]).chain(open.copied()),
    );
    let mut needs_turn = removed.len() > pairs.ends.len();

    let failed_children: BTreeMap<usize, usize> =
        pairs.failed(&pairs.children).into_iter().collect();
    let open: BTreeSet<usize> = pairs.children.open.values().flatten().copied().collect();
    // Several children can have the same id. Their records and their events are in the same order, so the first record
    // belongs to the first event.
    let mut rows: BTreeMap<(i32, String), VecDeque<(ActionKey, ChildRecord)>> = BTreeMap::new();
    for (item, child) in children {
        let id = (child.task_id, child.instance.clone());
        rows.entry(id).or_default().push_back((item, child));
    }
    let (mut kept, mut child_failed) = (Vec::new(), false);
    for (index, event) in events.iter().enumerate() {
        let Some(EventType::SubOrchestrationInstanceCreated(created)) = &event.event_type else {
            continue;
        };
        let failure = failed_children.get(&index);
        let id = (event.event_id, created.instance_id.clone());
        match rows.get_mut(&id).and_then(VecDeque::pop_front) {
            Some((item, child)) => {
                let waits = failure.is_some() || open.contains(&index);
                child_failed |= failure.is_some();
                removed.extend(failure);
                kept.push((item, child, waits.then(|| created.clone())));
            }
            // The child has no record, so its start was refused, but the history does not show the refusal yet. Remove
            // the creation event, so that the orchestration tries the start again.
            None if open.contains(&index) => needs_turn |= removed.insert(index),
            None => {}
        }
    }

    let mut rewritten = Rewritten {
        events: Vec::with_capacity(events.len()),
        hidden: Vec::new(),
        children: kept,
        timers: pairs.timers(&events),
        is_due: needs_turn || !child_failed,
    };
    for (index, (bytes, event)) in encoded.iter().zip(events).enumerate() {
        if removed.contains(&index) {
            continue;
        }
        if matches!(event.event_type, Some(EventType::ExecutionRewound(_))) {
            rewritten.hidden.push(rewritten.events.len() as u32);
        }
        rewritten.events.push(match event.event_type {
            Some(EventType::ExecutionStarted(started)) => {
                replace_execution_ids(event.event_id, event.timestamp, started, execution_ids)
            }
            _ => bytes.clone(),
        });
    }
    rewritten
}

/// Pairs each request in a history with its result. A request is an event that starts a step, such as `taskScheduled`.
#[derive(Default)]
struct EventPairs {
    tasks: OpenRequests,
    children: OpenRequests,
    timers: OpenRequests,
    /// Entity calls and lock requests without a result, by request id.
    calls: BTreeMap<String, usize>,
    /// Indices of the `executionCompleted` events in the history.
    ends: BTreeSet<usize>,
}

/// The requests of one kind in a history, for example all `taskScheduled` events. They are grouped by id, because
/// several requests can have the same id.
#[derive(Default)]
struct OpenRequests {
    open: BTreeMap<i32, VecDeque<usize>>,
    /// Index of the last request for each id.
    last: BTreeMap<i32, usize>,
    /// Failed requests. Each entry contains the action id and two positions in the history: the event of the request,
    /// and the event of its failure.
    failed: Vec<(i32, usize, usize)>,
}

impl OpenRequests {
    fn add_request(&mut self, id: i32, index: usize) {
        self.open.entry(id).or_default().push_back(index);
        self.last.insert(id, index);
    }

    fn add_result(&mut self, id: i32, failure: Option<usize>) {
        let request = self.open.get_mut(&id).and_then(VecDeque::pop_front);
        if let (Some(request), Some(failure)) = (request, failure) {
            self.failed.push((id, request, failure));
        }
    }
}

impl EventPairs {
    fn of(events: &[HistoryEvent]) -> EventPairs {
        let mut pairs = EventPairs::default();
        for (index, event) in events.iter().enumerate() {
            let id = event.event_id;
            match event.event_type.as_ref() {
                Some(EventType::TaskScheduled(_)) => pairs.tasks.add_request(id, index),
                Some(EventType::TaskCompleted(it)) => {
                    pairs.tasks.add_result(it.task_scheduled_id, None)
                }
                Some(EventType::TaskFailed(it)) => {
                    pairs.tasks.add_result(it.task_scheduled_id, Some(index))
                }
                Some(EventType::SubOrchestrationInstanceCreated(_)) => {
                    pairs.children.add_request(id, index)
                }
                Some(EventType::SubOrchestrationInstanceCompleted(it)) => {
                    pairs.children.add_result(it.task_scheduled_id, None)
                }
                Some(EventType::SubOrchestrationInstanceFailed(it)) => {
                    pairs.children.add_result(it.task_scheduled_id, Some(index))
                }
                Some(EventType::TimerCreated(_)) => pairs.timers.add_request(id, index),
                Some(EventType::TimerFired(it)) => pairs.timers.add_result(it.timer_id, None),
                Some(EventType::EntityOperationCalled(it)) => {
                    pairs.calls.insert(it.request_id.clone(), index);
                }
                Some(EventType::EntityLockRequested(it)) => {
                    pairs.calls.insert(it.critical_section_id.clone(), index);
                }
                Some(EventType::EntityOperationCompleted(it)) => {
                    pairs.calls.remove(&it.request_id);
                }
                Some(EventType::EntityOperationFailed(it)) => {
                    pairs.calls.remove(&it.request_id);
                }
                Some(EventType::EntityLockGranted(it)) => {
                    pairs.calls.remove(&it.critical_section_id);
                }
                Some(EventType::ExecutionCompleted(_)) => {
                    pairs.ends.insert(index);
                }
                _ => {}
            }
        }
        pairs
    }

    /// Returns the history indices `(request, failure)` of each failed step. Skips steps that the orchestration has
    /// retried under the same id.
    fn failed(&self, requests: &OpenRequests) -> Vec<(usize, usize)> {
        let last = |id: &i32, index: &usize| requests.last.get(id) == Some(index);
        let failed = requests.failed.iter().filter(|(id, index, _)| last(id, index));
        failed.map(|(_, index, failure)| (*index, *failure)).collect()
    }

    fn timers(&self, events: &[HistoryEvent]) -> Vec<(i32, Option<Timestamp>)> {
        let mut open: Vec<usize> = self.timers.open.values().flatten().copied().collect();
        open.sort_unstable();
        let timer = |index: usize| match events.get(index)?.event_type.as_ref()? {
            EventType::TimerCreated(created) => Some((events[index].event_id, created.fire_at)),
            _ => None,
        };
        open.into_iter().filter_map(timer).collect()
    }
}

#[cfg(test)]
mod tests {
    use durahub_proto::wire;

    use super::*;
    use crate::event::history;
    use crate::state::InstanceKey;

    const EXECUTION_IDS: ExecutionIds<'_> =
        ExecutionIds { execution: "new", parent: Some("parent's new") };

    fn instance(execution: &str) -> Option<wire::OrchestrationInstance> {
        let execution_id = Some(execution.into());
        Some(wire::OrchestrationInstance { instance_id: "i".into(), execution_id })
    }

    fn started() -> EventType {
        EventType::ExecutionStarted(wire::ExecutionStartedEvent {
            name: "Order".into(),
            input: Some("in".into()),
            orchestration_instance: instance("old"),
            parent_instance: Some(wire::ParentInstanceInfo {
                task_scheduled_id: 7,
                orchestration_instance: instance("parent's old"),
                ..Default::default()
            }),
            ..Default::default()
        })
    }

    fn created(id: i32, instance: &str) -> Bytes {
        let created = SubOrchestrationInstanceCreatedEvent {
            instance_id: instance.into(),
            ..Default::default()
        };
        history(id, 0, EventType::SubOrchestrationInstanceCreated(created))
    }

    fn child_failed(task_scheduled_id: i32) -> Bytes {
        let failed = wire::SubOrchestrationInstanceFailedEvent {
            task_scheduled_id,
            failure_details: Some(Default::default()),
        };
        history(-1, 0, EventType::SubOrchestrationInstanceFailed(failed))
    }

    fn row(number: u64, task_id: i32, instance: &str) -> (ActionKey, ChildRecord) {
        let item = ActionKey { at: InstanceKey::new(1, "i"), generation: 1, number };
        (item, ChildRecord { task_id, instance: instance.into(), ..Default::default() })
    }

    /// R4.76: A rewind changes only the execution ids in `executionStarted`.
    #[test]
    fn execution_started_gets_the_new_execution_ids() {
        let old = [history(0, 5, started())];
        let new = rewrite(&old, Vec::new(), &EXECUTION_IDS);
        let event = HistoryEvent::decode(new.events[0].clone()).unwrap();
        let Some(EventType::ExecutionStarted(mut it)) = event.event_type else {
            panic!("{event:?}")
        };
        let parent = it.parent_instance.as_mut().unwrap();
        assert_eq!(parent.orchestration_instance, instance("parent's new"));
        assert_eq!(it.orchestration_instance, instance("new"));
        parent.orchestration_instance = instance("parent's old");
        it.orchestration_instance = instance("old");
        assert_eq!(history(0, 5, EventType::ExecutionStarted(it)), old[0]);
    }

    /// R4.78: A rewind removes entity calls and lock requests without a result from the history. Calls and requests
    /// with a result stay.
    #[test]
    fn entity_calls_without_a_result_are_removed() {
        let call = |id: &str| {
            let request_id = id.to_owned();
            let call = wire::EntityOperationCalledEvent { request_id, ..Default::default() };
            history(1, 0, EventType::EntityOperationCalled(call))
        };
        let request = |id: &str| {
            let critical_section_id = id.to_owned();
            let it = wire::EntityLockRequestedEvent { critical_section_id, ..Default::default() };
            history(2, 0, EventType::EntityLockRequested(it))
        };
        let granted = wire::EntityLockGrantedEvent { critical_section_id: "held".into() };
        let answered =
            wire::EntityOperationCompletedEvent { request_id: "done".into(), output: None };
        let old = [
            call("done"),
            call("open"),
            request("held"),
            request("wanted"),
            history(-1, 0, EventType::EntityLockGranted(granted)),
            history(-1, 0, EventType::EntityOperationCompleted(answered)),
        ];
        let new = rewrite(&old, Vec::new(), &EXECUTION_IDS);
        let kept = [&old[0], &old[2], &old[4], &old[5]].map(Bytes::clone);
        assert_eq!(new.events, kept);
        assert!(new.is_due);
    }

    /// R4.77, R4.80: The parent waits for its failed children. A child that was started again under the same id
    /// counts only once.
    #[test]
    fn failed_children_are_started_again_once() {
        let old = [
            created(1, "a"),
            created(2, "b"),
            child_failed(1),
            created(1, "a"),
            child_failed(1),
            child_failed(2),
        ];
        let rows = vec![row(0, 1, "a"), row(1, 2, "b"), row(2, 1, "a")];
        let new = rewrite(&old, rows, &EXECUTION_IDS);
        assert_eq!(new.events, old[..4]);
        let requested: Vec<_> = new
            .children
            .iter()
            .map(|(item, _, request)| (item.number, request.is_some()))
            .collect();
        assert_eq!(requested, [(0, false), (1, true), (2, true)]);
        assert!(!new.is_due, "it has nothing to do but to wait");
    }

    /// A child whose start was refused has no record. Its failure stays in the history. If the orchestration has not
    /// processed the failure, it starts the child again.
    #[test]
    fn failures_of_refused_children_stay() {
        let old = [created(1, "too long"), child_failed(1), created(2, "too long")];
        let new = rewrite(&old, Vec::new(), &EXECUTION_IDS);
        assert_eq!(new.events, old[..2]);
        assert!(new.children.is_empty() && new.is_due);
    }
}
