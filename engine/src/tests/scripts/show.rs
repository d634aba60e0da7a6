//! Formats events, effects, messages and states as one line of text each.

use std::fmt::Write as _;

use bytes::Bytes;
use durahub_proto::Text;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{self, OrchestrationStatus};

use super::SECOND;
use crate::state::message::MessageBody;
use crate::state::{
    ActionKey, HubRecord, InstanceKey, MessageRecord, Operation, QueueLane, QueuedRequest,
};
use crate::tests::builders::decode_event;
use crate::tests::partition::Rows;
use crate::{Effect, Event, WorkClass, read, time};

pub(super) fn status_name(status: OrchestrationStatus) -> &'static str {
    status.as_str_name().trim_start_matches("ORCHESTRATION_STATUS_")
}

fn seconds(nanos: i64) -> f64 {
    nanos as f64 / SECOND as f64
}

/// Formats an optional text with a leading space and quotes.
fn quoted(text: &Option<Text>) -> String {
    text.as_ref().map_or_else(String::new, |text| format!(" {:?}", text.as_str()))
}

fn failure_text(failure: Option<wire::TaskFailureDetails>) -> String {
    format!("{:?}", failure.expect("a failure has details (R4.39)").error_message)
}

/// Formats a history event, for example `TaskCompleted#-1(1) "result"`. The parts are the type, the event id, the id of
/// the action that the event belongs to, and the text.
pub(crate) fn show_brief(event: &Bytes) -> String {
    let event = decode_event(event);
    let (name, rest) = match event.event_type.expect("a history event has a type") {
        EventType::OrchestratorStarted(_) => ("OrchestratorStarted", String::new()),
        EventType::ExecutionStarted(e) => {
            let parent = e.parent_instance.map(|parent| {
                let of = parent.orchestration_instance.map(|of| of.instance_id).unwrap_or_default();
                format!(" of {of}({})", parent.task_scheduled_id)
            });
            let rest = format!(" {}{}{}", e.name, quoted(&e.input), parent.unwrap_or_default());
            ("ExecutionStarted", rest)
        }
        EventType::TaskScheduled(e) => {
            ("TaskScheduled", format!(" {}{}", e.name, quoted(&e.input)))
        }
        EventType::TaskCompleted(e) => {
            ("TaskCompleted", format!("({}){}", e.task_scheduled_id, quoted(&e.result)))
        }
        EventType::TaskFailed(e) => {
            ("TaskFailed", format!("({}) {}", e.task_scheduled_id, failure_text(e.failure_details)))
        }
        EventType::TimerCreated(_) => ("TimerCreated", String::new()),
        EventType::TimerFired(e) => ("TimerFired", format!("({})", e.timer_id)),
        EventType::EventRaised(e) => ("EventRaised", format!(" {}{}", e.name, quoted(&e.input))),
        EventType::ExecutionTerminated(e) => ("ExecutionTerminated", quoted(&e.input)),
        EventType::ExecutionSuspended(e) => ("ExecutionSuspended", quoted(&e.input)),
        EventType::ExecutionResumed(e) => ("ExecutionResumed", quoted(&e.input)),
        EventType::ExecutionCompleted(e) => {
            let mut rest =
                format!(" {}{}", status_name(e.orchestration_status()), quoted(&e.result));
            if let Some(failure) = e.failure_details {
                write!(rest, " {:?}", failure.error_message).unwrap();
            }
            ("ExecutionCompleted", rest)
        }
        EventType::SubOrchestrationInstanceCreated(e) => {
            ("SubCreated", format!(" {} {}{}", e.instance_id, e.name, quoted(&e.input)))
        }
        EventType::SubOrchestrationInstanceCompleted(e) => {
            ("SubCompleted", format!("({}){}", e.task_scheduled_id, quoted(&e.result)))
        }
        EventType::SubOrchestrationInstanceFailed(e) => {
            ("SubFailed", format!("({}) {}", e.task_scheduled_id, failure_text(e.failure_details)))
        }
        EventType::EventSent(e) => {
            ("EventSent", format!(" {} {}{}", e.instance_id, e.name, quoted(&e.input)))
        }
        EventType::ExecutionRewound(e) => ("ExecutionRewound", quoted(&e.reason)),
        other => show_brief_entity_event(other),
    };
    format!("{name}#{}{rest}", event.event_id)
}

fn show_brief_entity_event(event: EventType) -> (&'static str, String) {
    let plain = |text: Option<Text>| text.map(String::from).unwrap_or_default();
    match event {
        EventType::EntityOperationSignaled(e) => {
            let target = plain(e.target_instance_id);
            ("EntitySignaled", format!(" {target}.{}{}", e.operation, quoted(&e.input)))
        }
        EventType::EntityOperationCalled(e) => {
            let target = plain(e.target_instance_id);
            let mut rest =
                format!("({}) {target}.{}{}", e.request_id, e.operation, quoted(&e.input));
            let caller = plain(e.parent_instance_id);
            if !caller.is_empty() {
                write!(rest, " by {caller}").unwrap();
            }
            ("EntityCalled", rest)
        }
        EventType::EntityOperationCompleted(e) => {
            ("EntityCompleted", format!("({}){}", e.request_id, quoted(&e.output)))
        }
        EventType::EntityOperationFailed(e) => {
            ("EntityFailed", format!("({}) {}", e.request_id, failure_text(e.failure_details)))
        }
        EventType::EntityLockRequested(e) => {
            ("LockRequested", format!("({}) {}", e.critical_section_id, e.lock_set.join(" ")))
        }
        EventType::EntityLockGranted(e) => ("LockGranted", format!("({})", e.critical_section_id)),
        EventType::EntityUnlockSent(e) => {
            ("UnlockSent", format!("({}) {}", e.critical_section_id, plain(e.target_instance_id)))
        }
        other => panic!("unexpected event {other:?}"),
    }
}

/// Formats the retention times of a task hub, in milliseconds.
fn show_retention(hub: &HubRecord) -> String {
    let retention = hub.retention.unwrap_or_default();
    let time = |time: Option<u64>| time.map_or_else(|| "default".to_owned(), |ms| ms.to_string());
    format!(
        "completed={} failed={} terminated={}",
        time(retention.completed),
        time(retention.failed),
        time(retention.terminated)
    )
}

/// Formats the key of a step. `o1/0.2` is the second attempt of `o1/0`.
fn item(item: &ActionKey) -> String {
    let first = format!("{}/{}", item.at.instance, item.first_number());
    match item.number / ActionKey::ATTEMPT {
        // The timer of a backlog has the highest number.
        _ if item.number == u64::MAX => format!("{}/{}", item.at.instance, item.number),
        0 => first,
        earlier => format!("{first}.{}", earlier + 1),
    }
}

/// Formats an engine event. Returns `None` for events that test scripts do not show.
pub(crate) fn show_event(event: &Event) -> Option<String> {
    let later = |later: &bool| if *later { ", its rows are swept later" } else { "" };
    Some(match event {
        Event::HubCreated { name, hub } => format!("hub {name} is {}", hub.id),
        Event::RetentionSet { name, hub } => format!("hub {name} keeps {}", show_retention(hub)),
        Event::GenerationDiscarded { at, later: it, .. } => {
            format!("{} discards its generation{}", at.instance, later(it))
        }
        Event::InstanceRemoved { at, later: it, .. } => {
            format!("{} is removed{}", at.instance, later(it))
        }
        Event::LeftoverSwept { tombstone, keys, done } => {
            let last = if *done { ", the last ones" } else { "" };
            format!("{} rows of {} are swept{last}", keys.len(), tombstone.at.instance)
        }
        Event::HubDeleted { hub } => {
            format!("hub {} is deleted, its number was {}", hub.name, hub.id)
        }
        Event::HubClosed { hub } => format!("hub {hub} accepts no commands"),
        Event::HubForgotten { id } => format!("hub {id} is forgotten"),
        Event::InstanceWritten { at, record } => {
            format!("{} is {}", at.instance, status_name(record.status()))
        }
        Event::EventKept { at, event, .. } => {
            format!("{} keeps {}", at.instance, show_brief(event))
        }
        Event::EventReceived { at, event, .. } => {
            format!("{} ← {}", at.instance, show_brief(event))
        }
        Event::HistoryAppended { at, events, .. } => {
            let events = events.iter().map(|it| format!("{} + {}", at.instance, show_brief(it)));
            events.collect::<Vec<_>>().join("\n")
        }
        Event::HistoryMerged { at, .. } => format!("{} has one history row", at.instance),
        Event::TaskOpened { item: i, task } => format!("task {} {} opened", item(i), task.name),
        Event::DeliveryLost { item: i, task } => {
            format!("task {} has {} lost deliveries", item(i), task.lost_deliveries)
        }
        Event::TaskClosed { item: i } => format!("task {} closed", item(i)),
        Event::TimerArmed { item: i, timer } => {
            format!("timer {} set for {}", item(i), seconds(timer.due))
        }
        Event::TimerCleared { item: i, .. } => format!("timer {} cleared", item(i)),
        Event::ChildWritten { item: i, child } => {
            let result = if child.has_result { "has a result" } else { "has no result" };
            format!("child {} {} {result}", item(i), child.instance)
        }
        Event::MessageSent { message, .. } => format!("✉ {}", show_message(message)),
        Event::EntityRemoved { at } => format!("{} is removed", at.instance),
        Event::EntityStateWritten { at, state } => {
            format!("{}: {}", at.instance, show_entity_state(state))
        }
        Event::WaitBegan { at, queue_position, waiting } => {
            let lane = if queue_position.0 == QueueLane::Priority { "(priority)" } else { "" };
            let request = match waiting.as_ref() {
                QueuedRequest::Operation(Operation { event, .. }) => show_brief(event),
                QueuedRequest::Lock(request) => {
                    format!("lock request of {}", request.owner.orchestration.instance)
                }
            };
            format!("{} ←{lane} {request}", at.instance)
        }
        Event::WaitEnded { at, owner: Some(owner), .. } => {
            format!(
                "{}: lock request of {} leaves the queue",
                at.instance, owner.orchestration.instance
            )
        }
        Event::EntityWritten { at, record } => {
            let mut out = format!("{} has {} waiting", at.instance, record.main_operations);
            if record.priority_operations > 0 {
                write!(out, " and {} with priority", record.priority_operations).unwrap();
            }
            if let Some(lock) = &record.lock {
                write!(out, ", locked by {}", lock.owner.orchestration.instance).unwrap();
            }
            out
        }
        _ => return None,
    })
}

pub(crate) fn is_for_counting(effect: &Effect) -> bool {
    matches!(
        effect,
        Effect::InstanceStarted { .. } | Effect::InstanceEnded { .. } | Effect::SignalFailed { .. }
    )
}

pub(super) fn show_message(message: &MessageRecord) -> String {
    let text = |text: &Option<Text>| format!("{:?}", text.as_ref().map(|text| text.as_str()));
    let body = match message.body.as_ref().expect("a message has a body") {
        MessageBody::Start(it) => format!("start {}", it.request.name),
        MessageBody::TerminateChildren(it) => {
            format!("terminate children of {}", it.children.parent.instance)
        }
        MessageBody::ChildEnded(it) => match &it.failure {
            Some(failure) => format!("child failed {:?}", failure.error_message),
            None => format!("child completed {}", text(&it.result)),
        },
        MessageBody::StartRun(it) => format!("start run {}", it.run.number),
        MessageBody::RunEnded(it) => {
            let status = it.status.map_or("not started", |_| status_name(it.status()));
            format!("run {} is {status}", it.run.number)
        }
        MessageBody::HandlerChanged(it) => {
            format!("handler is {}", status_name(it.handler.status()))
        }
        MessageBody::ReceiptReturned(_) => "receipt".into(),
        MessageBody::HandlerAsks(_) => "handler asks".into(),
        MessageBody::HandlerMayRun(()) => "handler may run".into(),
        MessageBody::HandlerWaived(_) => "handler is waived".into(),
        MessageBody::HandlerOutdated(_) => "handler is outdated".into(),
        MessageBody::ChildContinues(_) => "child continues".into(),
        MessageBody::TakeBack(_) => "termination is taken back".into(),
        MessageBody::Raise(it) => format!("event {}", it.name),
        MessageBody::Terminate(it) => {
            format!("terminate{}", if it.recurse { " recursively" } else { "" })
        }
        MessageBody::Rewind(_) => "rewind".into(),
        MessageBody::Operation(it) => show_brief(&it.operation.event),
        MessageBody::OperationEnded(it) => match &it.failure {
            Some(failure) => {
                format!("operation {} failed {:?}", it.request_id, failure.error_message)
            }
            None => format!("operation {} completed {}", it.request_id, text(&it.output)),
        },
        MessageBody::Lock(it) => format!("lock {} of {}", it.index + 1, it.set.len()),
        MessageBody::LockGranted(it) => format!("section {} granted", it.section),
        MessageBody::Release(it) if it.set.is_empty() => format!("release {}", it.owner.section),
        MessageBody::Release(it) => format!("release {} here and in the next", it.owner.section),
    };
    format!("to {}: {body}", message.instance)
}

/// Formats the name of a work item. Adds its priority and its fairness key unless both have their defaults.
fn show_class(class: &WorkClass) -> String {
    let WorkClass { name, version, priority, fairness_key } = class;
    match *class == WorkClass::new(name, version) {
        true => name.clone(),
        false => format!(
            "{name}, priority {priority}, key {}",
            fairness_key.as_deref().unwrap_or("none")
        ),
    }
}

pub(crate) fn show_effect(effect: &Effect) -> String {
    match effect {
        Effect::TurnReady { at, class, .. } => {
            format!("turn ready: {} {}", at.instance, show_class(class))
        }
        Effect::HoldEnded { at } => format!("hold ended: {}", at.instance),
        Effect::ContinuedAsNew { at, .. } => format!("continued as new: {}", at.instance),
        Effect::ActivityReady { item, class } => {
            format!("activity ready: {} {}", self::item(item), show_class(class))
        }
        Effect::EntityReady { at, class } => {
            format!("entity ready: {} {}", at.instance, class.name)
        }
        Effect::ActivityGone { item } => {
            format!("activity gone: {} #{}", item.at.instance, item.number)
        }
        Effect::EntityChanged { at } => format!("entity changed: {}", at.instance),
        Effect::KeyEvicted { kind, .. } => format!("key evicted: {kind:?}"),
        Effect::BatchGivenUp { at } => format!("batch given up: {}", at.instance),
        Effect::ActivityGivenUp { item } => format!("activity given up: {}", item.at.instance),
        Effect::CallAnswered { at, id } => format!("answered: {} {id}", at.instance),
        Effect::EntityActionDropped { reason, .. } => format!("action dropped: {reason}"),
        Effect::SignalFailed { .. } => "signal failed".into(),
        Effect::CancelBegan { at, .. } => format!("cancel began: {}", at.instance),
        Effect::HandlerFailed { at } => format!("handler failed: {}", at.instance),
        Effect::ActivitiesDropped { at, count, .. } => {
            format!("activities dropped: {count} of {}", at.instance)
        }
        Effect::MessageSent => "message sent".into(),
        Effect::InstanceGone { at } => format!("removed: {}", at.instance),
        Effect::SweepDue => "sweep due".into(),
        Effect::HubGone { hub } => format!("hub removed: {hub}"),
        Effect::RetentionSet => "retention set".into(),
        Effect::JobChanged => "job changed".into(),
        Effect::ScheduleChanged => "schedule changed".into(),
        Effect::RunsOmitted { skipped, missed, .. } => {
            format!("runs omitted: {skipped} skipped, {missed} missed")
        }
        Effect::RunsWait { at } => format!("runs of {} wait", at.instance),
        Effect::LongGapBegan { at } => format!("long gap began: {}", at.instance),
        Effect::LimitsChanged => "limits changed".into(),
        Effect::PermitsChanged => "permits changed".into(),
        Effect::CounterChanged { key, .. } => format!("counter changed: {key:?}"),
        Effect::TimerSet { due } => format!("timer set: {}", seconds(*due)),
        Effect::InstanceChanged { at, status } => {
            format!("changed: {} {}", at.instance, status_name(*status))
        }
        Effect::InstanceStarted { .. } => "started".into(),
        Effect::RunsEnded(runs) => format!("runs ended: {}", runs.name),
        Effect::InstanceEnded { status, nanos, .. } => {
            format!("ended: {} after {}", status_name(*status), seconds(*nanos))
        }
    }
}

/// Formats the state of an orchestration as clients see it. Times are in seconds.
pub(crate) fn show_state(state: &wire::OrchestrationState) -> String {
    let version = state.version.as_ref().map(|version| version.as_str());
    let status = status_name(state.orchestration_status());
    let mut out = format!("{} v{version:?} {status}", state.name);
    for (label, text) in
        [("input", &state.input), ("output", &state.output), ("custom", &state.custom_status)]
    {
        if let Some(text) = text {
            write!(out, " {label}={:?}", text.as_str()).unwrap();
        }
    }
    if let Some(parent) = &state.parent_instance_id {
        write!(out, " parent={}", parent.as_str()).unwrap();
    }
    if let Some(failure) = &state.failure_details {
        write!(out, " failure={:?}", failure.error_message).unwrap();
    }
    if !state.tags.is_empty() {
        write!(out, " tags={:?}", state.tags).unwrap();
    }
    for (label, at) in [
        ("created", &state.created_timestamp),
        ("updated", &state.last_updated_timestamp),
        ("completed", &state.completed_timestamp),
    ] {
        if let Some(at) = at {
            write!(out, " {label}={:?}", seconds(time::nanos(at))).unwrap();
        }
    }
    out
}

pub(crate) fn show_entity_state(state: &Option<Text>) -> String {
    state.as_ref().map_or_else(|| "no state".into(), |text| format!("state {:?}", text.as_str()))
}

/// Formats the stored record of an entity. Times are in seconds.
pub(crate) fn show_entity(rows: &Rows, at: &InstanceKey) -> String {
    let Some(record) = read::entity(rows, at) else { return "none".into() };
    let mut out = show_entity_state(&read::entity_state(rows, at));
    write!(out, " modified={:?}", seconds(record.modified)).unwrap();
    write!(out, " priority={} main={}", record.priority_operations, record.main_operations)
        .unwrap();
    write!(out, " lock requests={}", record.lock_requests).unwrap();
    if record.failures > 0 {
        write!(out, " failures={}", record.failures).unwrap();
    }
    if let Some(lock) = record.lock {
        let (owner, section) = (lock.owner.orchestration.instance, lock.owner.section);
        write!(out, " locked by {owner} in {section} since {:?}", seconds(lock.since)).unwrap();
    }
    out
}

#[test]
fn an_entity_signal_is_shown_with_its_operation() {
    let signal =
        wire::EntityOperationSignaledEvent { operation: "add".into(), ..Default::default() };
    let event = crate::event::history(-1, 0, EventType::EntityOperationSignaled(signal));
    assert_eq!(show_brief(&event), "EntitySignaled#-1 .add");
}
