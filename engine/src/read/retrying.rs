//! Finds the steps at which an orchestration is, and the one that it is retrying. Jobs replicate the results, so they must
//! never change.

use durahub_proto::wire::{OrchestrationStatus, TaskFailureDetails};

use super::last_events;
use super::retries::{RetriedActivity, RetryProgress, visit_retried};
use crate::repair::{History, Step, StepKind};
use crate::state::{InstanceKey, InstanceRecord};
use crate::view::View;

/// A step that waits for its next attempt, or whose next attempt is running.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RetriedStep {
    /// Name of the activity, orchestrator or operation.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The error of the last failed attempt.
    #[prost(message, required, tag = "2")]
    pub failure: TaskFailureDetails,
    /// Set if the server retries the step, and not a policy in the code.
    #[prost(message, optional, tag = "3")]
    pub progress: Option<RetryProgress>,
}

/// Returns a retried step with a wanted name: one that the server retries, or else the last one that the code retries.
pub(super) fn retried_step(
    view: &dyn View,
    at: &InstanceKey,
    record: &InstanceRecord,
    is_wanted: impl Fn(&str) -> bool,
) -> Option<RetriedStep> {
    if record.is_terminal() || record.steps().pending() == 0 {
        return None;
    }
    if let Some(step) = retried_by_server(view, at, record, &is_wanted) {
        return Some(step);
    }
    let history = end_of_history(view, at, record);
    let running = history.steps.iter().filter(|it| it.last.is_none()).filter_map(|it| it.retries);
    let failed = running.chain(history.waiting_retries().into_keys());
    let step =
        &history.steps[failed.filter(|it| is_wanted(history.name(&history.steps[*it]))).max()?];
    let failure = history.failure(step)?.cloned().unwrap_or_default();
    Some(RetriedStep { name: history.name(step).to_owned(), failure, progress: None })
}

fn retried_by_server(
    view: &dyn View,
    at: &InstanceKey,
    record: &InstanceRecord,
    is_wanted: impl Fn(&str) -> bool,
) -> Option<RetriedStep> {
    let mut found = None;
    visit_retried(view, at, record, |item, task| {
        found = is_wanted(&task.name).then_some((item, task));
        found.is_none()
    });
    let (item, task) = found?;
    let progress = Some(RetriedActivity::of(view, &item, &task)?.progress);
    Some(RetriedStep { name: task.name, failure: task.retry?.failure, progress })
}

/// Whether a call with a wanted name is open or waits for its retry. For a failed orchestration, whether the last attempt of
/// such a call has failed.
pub(super) fn is_at_step(
    view: &dyn View,
    at: &InstanceKey,
    record: &InstanceRecord,
    is_wanted: impl Fn(&str) -> bool,
) -> bool {
    let has_failed = record.status() == OrchestrationStatus::Failed;
    if record.is_terminal() && !has_failed {
        return false;
    }
    // After hours of retries, the end of the history may no longer have the call.
    if retried_by_server(view, at, record, &is_wanted).is_some() {
        return true;
    }
    let history = end_of_history(view, at, record);
    let waiting = history.waiting_retries();
    let is_current = |(number, step): &(usize, &Step)| match has_failed {
        true => history.failure(step).is_some() && !step.is_retried,
        false => step.last.is_none() || waiting.contains_key(number),
    };
    history.steps.iter().enumerate().filter(is_current).any(|(_, step)| {
        matches!(step.kind, StepKind::Activity | StepKind::Child | StepKind::EntityCall)
            && is_wanted(history.name(step))
    })
}

fn end_of_history(view: &dyn View, at: &InstanceKey, record: &InstanceRecord) -> History {
    let events = last_events(view, at, record);
    let stored = events.len();
    History::of(at, events, stored, Vec::new())
}
