//! Finds out whether an orchestration is retrying a failed step. Jobs replicate the result, so it must never change.

use durahub_proto::wire::TaskFailureDetails;

use super::last_events;
use crate::repair::History;
use crate::state::{InstanceKey, InstanceRecord};
use crate::view::View;

/// Returns the error of the last step that waits for its next attempt, or whose next attempt is running.
pub(super) fn retried_failure(
    view: &dyn View,
    at: &InstanceKey,
    record: &InstanceRecord,
) -> Option<TaskFailureDetails> {
    if record.is_terminal() || record.pending == 0 {
        return None;
    }
    let events = last_events(view, at, record);
    let stored = events.len();
    let history = History::of(at, events, stored, Vec::new());
    let running = history.steps.iter().filter(|it| it.last.is_none()).filter_map(|it| it.retries);
    let failed = running.chain(history.waiting_retries().into_keys()).max()?;
    history.failure(&history.steps[failed]).map(|failure| failure.cloned().unwrap_or_default())
}
