//! Says what takes the space in a turn that is too large, so that a user knows which payloads to make smaller.

use std::collections::BTreeMap;

use bytes::Bytes;
use durahub_proto::wire::HistoryEvent;
use durahub_proto::wire::history_event::EventType;
use prost::Message as _;

/// Returns the largest group of events and its size, as in "4000000 bytes are results of the activity read (40 in all)".
pub(super) fn largest_part<'a>(events: impl IntoIterator<Item = &'a Bytes>) -> String {
    let mut steps = BTreeMap::new();
    let mut groups = BTreeMap::<String, (usize, usize)>::new();
    for encoded in events {
        let event = HistoryEvent::decode(encoded.clone()).unwrap_or_default();
        let (bytes, count) = groups.entry(group_of(event, &mut steps)).or_default();
        *bytes += encoded.len();
        *count += 1;
    }
    let (group, (bytes, count)) =
        groups.into_iter().max_by_key(|(_, size)| *size).unwrap_or_default();
    format!("{bytes} bytes are {group} ({count} in all)")
}

/// `steps` collects the activities and children by their ids, because a result has no name.
fn group_of(event: HistoryEvent, steps: &mut BTreeMap<i32, String>) -> String {
    const OTHER: &str = "the events that record its steps";
    let of_step = |what: &str, id: i32| {
        format!("{what} of {}", steps.get(&id).map_or("its steps", String::as_str))
    };
    match event.event_type {
        Some(EventType::TaskScheduled(it)) => {
            steps.insert(event.event_id, format!("the activity {}", it.name));
            OTHER.into()
        }
        Some(EventType::SubOrchestrationInstanceCreated(it)) => {
            steps.insert(event.event_id, format!("the child {}", it.name));
            OTHER.into()
        }
        Some(EventType::TaskCompleted(it)) => of_step("results", it.task_scheduled_id),
        Some(EventType::TaskFailed(it)) => of_step("errors", it.task_scheduled_id),
        Some(EventType::SubOrchestrationInstanceCompleted(it)) => {
            of_step("results", it.task_scheduled_id)
        }
        Some(EventType::SubOrchestrationInstanceFailed(it)) => {
            of_step("errors", it.task_scheduled_id)
        }
        Some(EventType::ExecutionStarted(_)) => "its input".into(),
        Some(EventType::EventRaised(_)) => "events that it has received".into(),
        Some(EventType::EventSent(_)) => "events that it has sent".into(),
        Some(EventType::EntityOperationCalled(_) | EventType::EntityOperationSignaled(_)) => {
            "inputs of entity operations".into()
        }
        Some(EventType::EntityOperationCompleted(_) | EventType::EntityOperationFailed(_)) => {
            "results of entity operations".into()
        }
        _ => OTHER.into(),
    }
}
