//! Predicts the inbox event of an activity result, so that a worker can run the next turn before the result is committed.
//!
//! Such a *speculative turn* contains the hash of the expected event. The engine accepts the turn only if an event with
//! this hash is the first one in the inbox. So a wrong prediction costs a turn, but never changes a history (S15).

use bytes::Bytes;

use super::{active, task};
use crate::command::CompleteActivity;
use crate::decide::instances::start::hash_seed;
use crate::state::Request;
use crate::{InstanceRecord, View, WorkClass};

/// An event that a proposed command will put into the inbox of an orchestration.
#[derive(Debug)]
pub struct ExpectedEvent {
    /// The value for [`CompleteActivity::time`].
    pub time: i64,
    /// The class of the turn.
    pub class: WorkClass,
    /// Size of the history that the turn carries.
    pub history_bytes: u64,
    pub(super) event: Bytes,
    generation: u64,
    history_events: u32,
}

impl ExpectedEvent {
    /// Predicts the event of an activity result. Returns `None` if the orchestration waits for other results too,
    /// because one of them could reach the inbox first.
    pub fn of(view: &dyn View, command: &CompleteActivity, now: i64) -> Option<ExpectedEvent> {
        let item = command.task.key();
        let record = active(view, &item.at, item.generation)?;
        if record.steps().pending() != 1 || record.is_suspended() || !record.accepts(Request::Turn)
        {
            return None;
        }
        // A failure that the server retries causes no event. Any other one must be stored before its turn returns, or the
        // leader could take the step's error for a bug of the orchestrator, and hold the instance.
        let task = task(view, &item)
            .filter(|_| command.failure.is_none() && command.retry_for.is_none())?;
        let time = now.max(record.updated());
        Some(ExpectedEvent {
            time,
            event: command.event(task.task_id, task.attempts(), time),
            generation: record.generation(),
            history_events: record.history().events(),
            history_bytes: record.history().sent_bytes(),
            class: WorkClass::of_turn(&record),
        })
    }

    /// Whether the history is the same as at the time of the prediction.
    pub(super) fn follows(&self, record: &InstanceRecord) -> bool {
        (self.generation, self.history_events) == (record.generation(), record.history().events())
    }
}

/// Commands contain this hash, so the function must never change.
pub(crate) fn hash_event(event: &[u8]) -> u64 {
    let (words, rest) = event.as_chunks();
    let words =
        words.iter().copied().map(u64::from_le_bytes).chain(rest.iter().copied().map(u64::from));
    words.fold(hash_seed(event.len() as u64), |hash, word| hash_seed(hash ^ word))
}

#[cfg(test)]
mod tests {
    #[test]
    fn hash_never_changes() {
        assert_eq!(super::hash_event(b"123456789"), 0x7cf4_6f00_f45f_a22a);
    }
}
