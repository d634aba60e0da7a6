//! Finds out whether an orchestration is retrying a failed step. Jobs replicate the result, so it must never change.

use durahub_proto::wire::TaskFailureDetails;

use crate::repair::History;
use crate::state::keys::Raw;
use crate::state::tables::HISTORY;
use crate::state::{ChunkEvents, InstanceKey, InstanceRecord};
use crate::view::View;

/// The search reads only the rows of about this many last events, so that a list stays fast.
const EVENTS: u32 = 256;
/// It reads fewer events if they have more than about this many bytes.
const BYTES: u64 = 256 << 10;

/// Returns the error of the last step that waits for its next attempt, or whose next attempt is running.
pub(super) fn retried_failure(
    view: &dyn View,
    at: &InstanceKey,
    record: &InstanceRecord,
) -> Option<TaskFailureDetails> {
    if record.is_terminal() || record.pending == 0 {
        return None;
    }
    let average = record.history_bytes.checked_div(record.history_events.into())?.max(1);
    let count = (BYTES / average).clamp(16, EVENTS.into()) as u32;
    let from = record.history_events.saturating_sub(count).min(record.last_chunk);
    let rows =
        HISTORY.with((at, record.generation)).from((at, record.generation, from)).values(view);
    let events: Vec<_> = rows.into_iter().flat_map(|Raw(row)| ChunkEvents::of(row)).collect();
    let stored = events.len();
    let history = History::of(at, events, stored, Vec::new());
    let running = history.steps.iter().filter(|it| it.last.is_none()).filter_map(|it| it.retries);
    let failed = running.chain(history.waiting_retries().into_keys()).max()?;
    history.failure(&history.steps[failed]).map(|failure| failure.cloned().unwrap_or_default())
}
