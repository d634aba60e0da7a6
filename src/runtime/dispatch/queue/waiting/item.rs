//! Work items in the queue of a task hub. A partition may have millions of waiting items, so these types are small.

use std::sync::{Arc, LazyLock};

use durahub_engine::command::TurnId;

use super::{Age, ReadyKey};
use crate::dispatch::queue::streams::WorkerIdentity;
use crate::dispatch::queue::suspects::{Losses, Suspicion};
use crate::dispatch::queue::{LeaseId, StreamId, Uptime, WallTime};

/// A worker gets at most this many unanswered copies of one activity, because each may block a thread.
pub const COPIES_MAX: usize = 3;
/// A worker can give one activity back this often. Each time, the activity may have had its effect.
pub const RETURNS_MAX: usize = 3;
/// A pause up to this id also applies to the streams that open during it.
pub(crate) const ALL_STREAMS: StreamId = StreamId::MAX;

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

/// A work item, with or without a lease.
pub(crate) struct QueuedItem {
    pub(crate) ready_key: Arc<ReadyKey>,
    pub(crate) age: Age,
    /// Most items have none.
    earlier: Option<Box<EarlierDeliveries>>,
    /// Whether this leader has sent the item, or an earlier leader may have.
    pub(crate) may_have_run: bool,
}

#[derive(Clone, Copy)]
struct Pause {
    until: Uptime,
    /// The newest stream to which the pause applies.
    newest_stream: StreamId,
    except: Option<StreamId>,
}

/// What the earlier deliveries of a work item mean for the next one.
#[derive(Default)]
pub(crate) struct EarlierDeliveries {
    pause: Option<Pause>,
    pub(crate) pause_doublings: u32,
    /// How often the time for the item has doubled, because a worker that was alive has not returned it.
    pub(crate) lease_doublings: u32,
    /// How often workers have returned the item without a usable result.
    pub(crate) abandoned: u32,
    /// How often a worker could not read the history of the turn.
    pub(crate) broken_histories: u8,
    /// The worker streams that have had the item without a result, the most recent last.
    pub(crate) tried: Vec<StreamId>,
    /// Whether the item has waited for the credit of other streams since its last delivery.
    pub(crate) has_asked_for_credit: bool,
    /// Id of the last lease, if that lease has expired. Its result still counts (R3.50).
    pub(crate) expired_lease: Option<LeaseId>,
    /// Whether a limit has set the item aside after an expired lease.
    pub(crate) was_set_aside: bool,
    /// The turn that must be sent again without changes.
    pub(crate) turn: Option<TurnId>,
    /// One entry for each copy of an activity that an open stream has not answered. The list is sorted.
    pub(crate) copies: Vec<StreamId>,
    pub(crate) last_copy_sent: Uptime,
    /// One entry for each time that a connected worker has given an activity back. The list is sorted.
    pub(crate) returns: Vec<WorkerIdentity>,
    pub(crate) losses: Losses,
    /// Whether the last lease has ended with a worker that another item may have crashed.
    pub(crate) is_excused: bool,
}

impl EarlierDeliveries {
    /// Whether the last worker has handed the item back.
    pub(crate) fn was_returned(&self) -> bool {
        self.abandoned > 0 && self.expired_lease.is_none()
    }
}

impl QueuedItem {
    pub(crate) fn new(ready_key: ReadyKey, age: Age) -> QueuedItem {
        QueuedItem { ready_key: Arc::new(ready_key), age, earlier: None, may_have_run: false }
    }

    /// In lower case.
    pub(crate) fn name(&self) -> &str {
        &self.ready_key.class.name
    }

    pub(crate) fn ready_since(&self) -> WallTime {
        self.age.0
    }

    pub(crate) fn earlier(&self) -> &EarlierDeliveries {
        static EMPTY: LazyLock<EarlierDeliveries> = LazyLock::new(EarlierDeliveries::default);
        self.earlier.as_deref().unwrap_or(&EMPTY)
    }

    pub(crate) fn earlier_mut(&mut self) -> &mut EarlierDeliveries {
        self.earlier.get_or_insert_default()
    }

    pub(crate) fn losses(&self) -> Losses {
        self.earlier().losses
    }

    pub(crate) fn is_suspect(&self) -> bool {
        self.losses().suspicion != Suspicion::None
    }

    /// Withholds the item from the streams with ids up to `newest_stream`.
    pub(crate) fn pause(&mut self, until: Uptime, newest_stream: StreamId) {
        self.earlier_mut().pause = Some(Pause { until, newest_stream, except: None });
    }

    /// Withholds the item from all streams but one.
    pub(crate) fn reserve(&mut self, until: Uptime, stream: StreamId) {
        let earlier = self.earlier_mut();
        earlier.pause = Some(Pause { until, newest_stream: ALL_STREAMS, except: Some(stream) });
        earlier.has_asked_for_credit = true;
    }

    pub(crate) fn paused_until(&self) -> Option<Uptime> {
        self.earlier().pause.map(|pause| pause.until)
    }

    /// Whether the item pauses after a failure, and not for one worker.
    pub(crate) fn is_in_backoff(&self) -> bool {
        self.earlier().pause.is_some_and(|pause| pause.except.is_none())
    }

    pub(crate) fn end_pause(&mut self) {
        if let Some(earlier) = &mut self.earlier {
            earlier.pause = None;
            self.update_ready_key();
        }
    }

    pub(crate) fn mark_sent(&mut self) {
        self.may_have_run = true;
        if let Some(earlier) = &mut self.earlier {
            earlier.turn = None;
        }
    }

    /// The workers that have refused the old class may accept the new one, so the pause ends.
    pub(crate) fn change_class(&mut self, ready_key: ReadyKey) {
        self.ready_key = Arc::new(ready_key);
        self.end_pause();
    }

    /// Lets the earlier deliveries decide which workers may get the item.
    pub(super) fn update_ready_key(&mut self) {
        let Some(earlier) = &self.earlier else { return };
        let frequent = |ids: &[u64], count: usize| {
            ids.chunk_by(u64::eq).filter(|it| it.len() >= count).map(|it| it[0]).collect()
        };
        let key = Arc::make_mut(&mut self.ready_key);
        key.excluded_streams = frequent(&earlier.copies, COPIES_MAX);
        key.returned_by = frequent(&earlier.returns, RETURNS_MAX);
        key.suspicion = earlier.losses.suspicion;
        key.paused_up_to = earlier.pause.map_or(0, |pause| pause.newest_stream);
        key.reserved_for = earlier.pause.and_then(|pause| pause.except);
    }

    /// Forgets the earlier deliveries, because they do not apply to the new work of the item.
    pub(crate) fn reset(&mut self, age: Age) {
        self.age = age;
        let had_deliveries = self.earlier.take().is_some();
        let key = &self.ready_key;
        let was_large = key.needs_history_streaming || key.needed_bytes > 0;
        // Most turns come here, and can keep their key without an allocation.
        if had_deliveries || was_large || key.may_be_listed {
            self.ready_key = Arc::new(key.renewed());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Invariant R1: a million items can wait at the same time, so each one may use only little memory.
    #[test]
    fn a_waiting_item_is_small() {
        assert!(size_of::<QueuedItem>() <= 40, "{}", size_of::<QueuedItem>());
        assert!(size_of::<WorkKey>() <= 40, "{}", size_of::<WorkKey>());
    }
}
