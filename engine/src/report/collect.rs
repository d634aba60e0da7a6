//! Reads the report of an orchestration from its history and its kept events.

use std::collections::BTreeMap;

use durahub_proto::Text;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{self, OrchestrationStatus};
use serde_json::Value;

use super::{Report, ReportEntry};
use crate::repair::{History, Step, StepKind};
use crate::state::InstanceRecord;

/// Deeper steps are listed beside their parent's step, because some JSON libraries refuse more than 64 levels.
const DEPTH_MAX: u32 = 10;

/// The errors of a child that has never started. The commands of old logs know only the first two.
const REFUSED_STARTS: [&str; 3] =
    ["SubOrchestrationAlreadyExists", "DurahubInvalidInstanceId", "SubOrchestrationRunsOnlyOnce"];

/// `omits_unstarted` says whether the command has [`Feature::UnstartedChildren`](crate::command::Feature::UnstartedChildren).
pub(crate) fn collect(history: &History, record: &InstanceRecord, omits_unstarted: bool) -> Report {
    let mut report = Report {
        omitted_events: record.kept().dropped().into(),
        was_repaired: record.is_rewound(),
        ..Default::default()
    };
    let unsent = unsent_steps(history, record);
    for (number, step) in history.steps.iter().enumerate() {
        if let Some(EventType::EventRaised(raised)) = history.event(step.first) {
            let event = ReportEntry::default()
                .member("name", raised.name.as_str())
                .member("instanceId", history.instance.as_str())
                .member("wasDelivered", step.first < history.stored);
            report.events.push(event.payload("input", raised.input.as_ref()));
        } else if unsent.binary_search(&number).is_err()
            && !(omits_unstarted && has_never_started(history, step, &REFUSED_STARTS))
            && let Some(entry) = step_entry(history, number)
        {
            report.add_step(
                entry,
                step.child.as_ref().and_then(|(_, child)| child.report.as_deref()),
            );
        }
    }
    report
}

/// Returns the members of a handler's input that describe the orchestration itself.
pub(crate) fn summary(
    history: &History,
    record: &InstanceRecord,
    end: &wire::ExecutionCompletedEvent,
) -> ReportEntry {
    let (cause, reason) = match record.requested_cancel() {
        Some(cancel) => (
            cancel.request.cause(),
            if cancel.request.reason.is_some() { end.result.as_ref() } else { None },
        ),
        None if end.orchestration_status() == OrchestrationStatus::Failed => ("failed", None),
        None => ("terminated", end.result.as_ref()),
    };
    let input = history.events.iter().find_map(|event| match &event.event_type {
        Some(EventType::ExecutionStarted(started)) => started.input.as_ref(),
        _ => None,
    });
    ReportEntry::default()
        .member("instanceId", history.instance.as_str())
        .member("executionId", record.execution_id())
        .member("name", record.name())
        .member("parentInstanceId", record.parent_instance())
        .member("cause", cause)
        .payload("reason", reason)
        .json("failure", failure_json(end.failure_details.as_ref()))
        .json("tags", Value::from_iter(record.tags().clone()).to_string())
        .payload("input", input)
        .payload("customStatus", record.custom_status())
}

impl Report {
    /// Adds the descendants without a report to the omitted steps. The number of their steps is unknown, so each counts once.
    pub(crate) fn count_unreported(
        &mut self,
        history: &History,
        record: &InstanceRecord,
        omits_unstarted: bool,
    ) {
        let refusals = if omits_unstarted { &REFUSED_STARTS } else { &REFUSED_STARTS[..2] };
        let is_unreported =
            |step: &&Step| lacks_report(step) && !has_never_started(history, step, refusals);
        self.omitted_steps += history.steps.iter().filter(is_unreported).count() as u64;
        self.omitted_steps += u64::from(record.earlier_children().map_or(0, |it| it.carried));
        // Most descendants that the cancel has found are already counted.
        let found = record.cancel().map_or(0, |it| it.unreported);
        self.omitted_steps = self.omitted_steps.max(found.into());
    }

    fn add_step(&mut self, mut entry: ReportEntry, child: Option<&Report>) {
        let Some(child) = child else { return self.steps.push(entry) };
        if let Some(handler) = &child.handler {
            let status = match handler.status() {
                OrchestrationStatus::Completed => "completed",
                OrchestrationStatus::Failed => "failed",
                OrchestrationStatus::Terminated => "terminated",
                _ => "running",
            };
            entry = entry
                .member("handlerInstanceId", handler.instance.as_str())
                .member("handlerStatus", status);
        }
        self.steps.push(ReportEntry { has_steps: true, ..entry });
        let nested = |step: &ReportEntry| ReportEntry {
            depth: DEPTH_MAX.min(step.depth + 1),
            ..step.clone()
        };
        self.steps.extend(child.steps.iter().map(nested));
        self.events.extend_from_slice(&child.events);
        self.was_repaired |= child.was_repaired;
        self.omitted_steps += child.omitted_steps;
        self.omitted_events += child.omitted_events;
    }
}

fn lacks_report(step: &Step) -> bool {
    step.kind == StepKind::Child && step.child.as_ref().is_none_or(|(_, it)| it.report.is_none())
}

/// A child that has started can pass such an error on from its own child, but it then has a report.
fn has_never_started(history: &History, step: &Step, refusals: &[&str]) -> bool {
    let error = history.failure(step).flatten();
    lacks_report(step) && error.is_some_and(|it| refusals.contains(&it.error_type.as_str()))
}

/// Returns the numbers of the activities that no worker has received, in ascending order.
fn unsent_steps(history: &History, record: &InstanceRecord) -> Vec<usize> {
    // A repair and an operator can send a step again whose first copy has reached a worker.
    let has_copies = record.is_rewound() || !record.interventions().made().is_empty();
    if has_copies {
        return Vec::new();
    }
    let Some(cancel) = record.cancel() else { return Vec::new() };
    let is_open = |step: &Step| step.kind == StepKind::Activity && step.last.is_none();
    let id_of = |number: usize| history.events[history.steps[number].first].event_id;
    let mut open: Vec<_> =
        (0..history.steps.len()).filter(|it| is_open(&history.steps[*it])).collect();
    // Several open activities can have one id (R3.34). Then all of them stay, unless none was sent.
    let mut sent = BTreeMap::<i32, i64>::new();
    open.iter().for_each(|number| *sent.entry(id_of(*number)).or_default() += 1);
    cancel.unsent.iter().for_each(|id| *sent.entry(*id).or_default() -= 1);
    open.retain(|number| sent.get(&id_of(*number)) == Some(&0));
    open
}

/// Returns `None` for a step without side effects, such as a timer.
fn step_entry(history: &History, number: usize) -> Option<ReportEntry> {
    let step = &history.steps[number];
    let (kind, input, target) = match history.event(step.first)? {
        EventType::TaskScheduled(it) => ("activity", &it.input, None),
        EventType::SubOrchestrationInstanceCreated(it) => {
            ("child", &it.input, Some(it.instance_id.as_str()))
        }
        EventType::EntityOperationCalled(it) => {
            ("entityCall", &it.input, it.target_instance_id.as_ref().map(Text::as_str))
        }
        EventType::EntityOperationSignaled(it) => {
            ("signal", &it.input, it.target_instance_id.as_ref().map(Text::as_str))
        }
        EventType::EventSent(it) => ("eventSent", &it.input, Some(it.instance_id.as_str())),
        _ => return None,
    };
    let result = step.last.and_then(|last| match history.event(last)? {
        EventType::TaskCompleted(it) => it.result.as_ref(),
        EventType::SubOrchestrationInstanceCompleted(it) => it.result.as_ref(),
        EventType::EntityOperationCompleted(it) => it.output.as_ref(),
        _ => None,
    });
    let mut entry = ReportEntry::default()
        .member("number", number)
        .member("kind", kind)
        .member("name", history.name(step))
        .member("status", status(history, step))
        .payload("input", input.as_ref())
        .payload("result", result);
    if let Some(target) = target {
        entry = entry.member("instanceId", target);
    }
    if let Some(failure) = history.failure(step) {
        entry = entry.json("failure", failure_json(failure));
    }
    Some(entry)
}

fn status(history: &History, step: &Step) -> &'static str {
    match history.failure(step) {
        Some(_) if history.has_unknown_outcome(step) => "unknown",
        Some(_) => "failed",
        None if step.last.is_some()
            || matches!(step.kind, StepKind::Signal | StepKind::EventSent) =>
        {
            "completed"
        }
        None => "unknown",
    }
}

fn failure_json(failure: Option<&wire::TaskFailureDetails>) -> String {
    let Some(failure) = failure else { return "null".to_owned() };
    let object = ReportEntry::default()
        .member("errorType", failure.error_type.as_str())
        .member("errorMessage", failure.error_message.as_str());
    object.open_object() + "}"
}
