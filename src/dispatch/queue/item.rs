//! Work items in the queue of a task hub. A partition may have millions of waiting items, so these types are small.

use std::sync::Arc;

use super::lease::{Lease, LeaseId};
use super::stream::StreamId;
use super::suspects::Losses;
use crate::dispatch::queue::ready::{Age, ReadyKey};
use crate::engine::command::TurnId;

/// A worker gets at most this many unanswered copies of one activity, because each may block a thread.
pub(crate) const COPIES_MAX: usize = 3;

/// Kinds of work. Each kind has its own queue. A worker states for each kind how many items it accepts at the same time
/// (R3.1, R3.21).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum WorkKind {
    /// An orchestrator turn.
    Turn,
    /// An activity.
    Activity,
    /// A batch of operations of an entity.
    Entity,
}

impl WorkKind {
    pub(crate) const COUNT: usize = 3;
    /// All kinds, in the order of their numbers.
    pub(crate) const ALL: [WorkKind; Self::COUNT] =
        [WorkKind::Turn, WorkKind::Activity, WorkKind::Entity];

    /// Converts the number of a kind in a message from another node. `None` if the number is from a newer version.
    pub(crate) fn from_number(number: u32) -> Option<WorkKind> {
        Self::ALL.get(number as usize).copied()
    }
}

/// Identifies a work item in its task hub.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum WorkKey {
    /// The next turn of an orchestration.
    Turn { instance: Arc<str> },
    /// An activity.
    Activity { instance: Arc<str>, generation: u64, number: u64 },
    /// The next batch of operations of an entity.
    Entity { instance: Arc<str> },
}

impl WorkKey {
    pub(crate) fn kind(&self) -> WorkKind {
        match self {
            WorkKey::Turn { .. } => WorkKind::Turn,
            WorkKey::Activity { .. } => WorkKind::Activity,
            WorkKey::Entity { .. } => WorkKind::Entity,
        }
    }

    pub(crate) fn instance(&self) -> &Arc<str> {
        match self {
            WorkKey::Turn { instance }
            | WorkKey::Activity { instance, .. }
            | WorkKey::Entity { instance } => instance,
        }
    }
}

/// A work item that no worker has.
pub(crate) struct QueuedItem {
    pub(crate) ready_key: Arc<ReadyKey>,
    pub(crate) age: Age,
    /// Earlier attempts to process the item. `None` if there were none.
    pub(crate) retry_history: Option<Box<RetryHistory>>,
    /// Whether this leader has sent the item, or an earlier leader may have.
    pub(crate) may_have_run: bool,
}

/// Earlier attempts to process a work item.
#[derive(Default)]
pub(crate) struct RetryHistory {
    /// How often workers have abandoned the item.
    pub(crate) abandoned: u32,
    /// The worker streams that have had the item without a result, the most recent last ([`super::retries`]).
    pub(crate) tried: Vec<StreamId>,
    /// Whether the item has waited for the credit of other streams since its last attempt.
    pub(crate) has_asked_for_credit: bool,
    /// How often the retry delay has doubled.
    pub(crate) pauses: u32,
    /// How often a worker could not read the history of the turn.
    pub(crate) broken_histories: u8,
    /// End of the retry delay of an abandoned item, in nanoseconds since the Unix epoch. Until then, the item goes only
    /// to streams that opened after it was abandoned ([`ReadyKey::refused_up_to`]). `None` if there is no delay.
    pub(crate) retry_at: Option<i64>,
    /// How often the time for the item has doubled, because a worker that was alive has not returned it.
    pub(crate) timeouts: u32,
    /// Id of the last lease, if that lease has expired. No worker gets the item while a completion under this lease is
    /// being committed (R3.50).
    pub(crate) expired_lease: Option<LeaseId>,
    /// The turn that must be sent again without changes. This is necessary for workers without completion tokens,
    /// because their completions do not show whether they belong to the old turn or to a new one.
    pub(crate) turn: Option<TurnId>,
    /// Whether a limit has held the item back while `expired_lease` was set.
    pub(crate) is_held_back: bool,
    /// One entry for each copy of an activity that an open stream has not answered. The list is sorted.
    pub(crate) copies: Vec<StreamId>,
    /// When the last of these copies was sent, in nanoseconds since the start of the node.
    pub(crate) last_copy_sent: i64,
    pub(crate) losses: Losses,
    /// Whether the last lease has ended with a worker that another item may have ended.
    pub(crate) is_excused: bool,
}

impl QueuedItem {
    pub(crate) fn retry_history_mut(&mut self) -> &mut RetryHistory {
        self.retry_history.get_or_insert_default()
    }

    pub(super) fn timeouts(&self) -> u32 {
        self.retry_history.as_ref().map_or(0, |past| past.timeouts)
    }

    pub(super) fn tried(&self) -> &[StreamId] {
        self.retry_history.as_ref().map_or(&[], |past| &past.tried)
    }

    pub(super) fn losses(&self) -> Losses {
        self.retry_history.as_ref().map(|past| past.losses).unwrap_or_default()
    }

    /// Lets the earlier attempts decide which workers may get the item.
    pub(super) fn update_ready_key(&mut self) {
        let copies = self.retry_history.as_ref().map_or(&[][..], |past| &past.copies);
        let full = copies.chunk_by(StreamId::eq).filter(|it| it.len() >= COPIES_MAX);
        let excluded_streams: Vec<_> = full.map(|it| it[0]).collect();
        let (suspicion, old) = (self.losses().suspicion, &*self.ready_key);
        if (suspicion, &excluded_streams) != (old.suspicion, &old.excluded_streams) {
            self.ready_key = Arc::new(ReadyKey { suspicion, excluded_streams, ..old.clone() });
        }
    }

    /// End of the retry delay, if the item was abandoned and waits.
    pub(crate) fn retry_at(&self) -> Option<i64> {
        self.retry_history.as_ref()?.retry_at
    }

    /// Withholds the item from all streams with ids up to `newest`. 0 removes the restriction.
    pub(crate) fn set_refused_up_to(&mut self, newest: StreamId) {
        if self.ready_key.refused_up_to != newest {
            let ready_key = ReadyKey::clone(&self.ready_key);
            self.ready_key = Arc::new(ReadyKey { refused_up_to: newest, ..ready_key });
        }
    }

    /// Deletes the record of earlier attempts, because they do not apply to the new work of the item.
    pub(crate) fn reset(&mut self, age: Age) {
        (self.age, self.retry_history) = (age, None);
        let ReadyKey { needs_history_streaming, needed_bytes, may_be_running, .. } =
            *self.ready_key;
        if needs_history_streaming || needed_bytes > 0 || may_be_running {
            self.ready_key = Arc::new(ReadyKey::new(self.ready_key.class.clone()));
        }
    }
}

/// State of a work item. Each item has exactly one state, so at most one worker has it (R3.16).
pub(crate) enum ItemState {
    Ready(QueuedItem),
    Leased(Box<Lease>),
    Delayed(Box<Delayed>),
}

/// A work item that becomes ready at the time `until`, in nanoseconds since the Unix epoch.
pub(crate) struct Delayed {
    pub(crate) item: QueuedItem,
    pub(crate) until: i64,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Invariant R1: a million items can wait at the same time, so each one may use only little memory.
    #[test]
    fn a_waiting_item_is_small() {
        assert!(size_of::<ItemState>() <= 40, "{}", size_of::<ItemState>());
        assert!(size_of::<WorkKey>() <= 40, "{}", size_of::<WorkKey>());
    }
}
