//! Ready items that wait for a limit of the task hub. They wait in separate queues, so they do not delay other items.
//!
//! A *parked* item waits in a queue without counters. The leader parks an item while it requests a permit for the item,
//! or while it cannot decide about the item yet. Afterwards the item returns to the items that wait for a worker.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use durahub_engine::state::{CounterKey, PermitRank};

use super::ready::ReadyQueue;
use super::{QueuedItem, WaitingItems, WorkKey, WorkKind};

/// Identifies a queue of items that need the same permits.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct LimitQueueKey {
    pub(crate) partition: u32,
    pub(crate) kind: WorkKind,
    /// Revision of the limits from which `counters` were derived.
    pub(crate) revision: u64,
    pub(crate) counters: Vec<CounterKey>,
    /// Each name has its own queue, because one name may have no free worker.
    pub(crate) name: String,
    /// The priority of all items. 0 for parked items.
    pub(crate) priority: u8,
}

impl LimitQueueKey {
    /// The queue of parked items. It is the first queue of its partition and kind.
    pub(crate) fn parked(partition: u32, kind: WorkKind) -> LimitQueueKey {
        LimitQueueKey {
            partition,
            kind,
            revision: 0,
            counters: Default::default(),
            name: Default::default(),
            priority: 0,
        }
    }
}

impl WaitingItems {
    /// Returns the limit queues of a partition, without those of parked items.
    pub(crate) fn limit_queues(&self, partition: u32) -> impl Iterator<Item = &Arc<LimitQueueKey>> {
        let [first, end] =
            [partition, partition + 1].map(|it| LimitQueueKey::parked(it, WorkKind::Turn));
        let queues = self.limit_queues.range::<LimitQueueKey, _>(first..end).map(|(key, _)| key);
        queues.filter(|key| !key.counters.is_empty())
    }

    /// Describes the items of a limit queue for the counters. `None` if the queue is empty.
    pub(crate) fn limit_rank(&self, queue: &LimitQueueKey) -> Option<PermitRank> {
        let mut rank = PermitRank { priority: queue.priority.into(), tenant: None, since: 0 };
        if let Some((fairness_key, since)) = self.limit_queues.get(queue)?.only_lane() {
            // If two builds hash differently, their partitions merely take turns.
            let hasher = BuildHasherDefault::<DefaultHasher>::default();
            rank.tenant = Some(hasher.hash_one((&queue.name, &queue.counters, fairness_key)));
            rank.since = since.0;
        }
        Some(rank)
    }

    /// Parks the next item of a limit queue, and returns it.
    pub(crate) fn park_next(&mut self, queue: &LimitQueueKey) -> Option<WorkKey> {
        let key = self.limit_queues.get_mut(queue)?.pop(|_| true)?;
        let parked = Arc::new(LimitQueueKey::parked(queue.partition, queue.kind));
        self.change(&key, |item| item.set_limit_queue(Some(parked)));
        Some(key)
    }

    /// Returns at most `count` items of a limit queue to the items that wait for a worker. Returns their number.
    pub(crate) fn release_limit_queue(&mut self, queue: &LimitQueueKey, count: usize) -> usize {
        let mut released = 0;
        while released < count
            && let Some(key) = self.limit_queues.get_mut(queue).and_then(|it| it.pop(|_| true))
            && let Some(item) = self.remove(&key)
        {
            self.insert(key, item);
            released += 1;
        }
        released
    }

    pub(super) fn leave_limit_queue(&mut self, key: &LimitQueueKey, item: &mut QueuedItem) {
        if let Some(queue) = self.limit_queues.get_mut(key) {
            queue.remove(&item.ready_key, item.age);
            if queue.len() == 0 {
                self.limit_queues.remove(key);
            }
        }
        item.set_limit_queue(None);
    }

    /// How many items wait, by the id of each limit that applies to them.
    pub(crate) fn count_by_limit(&self) -> BTreeMap<u64, u64> {
        let mut counts = BTreeMap::new();
        for (key, queue) in &self.limit_queues {
            for counter in &key.counters {
                *counts.entry(counter.limit).or_default() += queue.len() as u64;
            }
        }
        counts
    }

    /// How many items of a kind wait for a limit.
    pub(crate) fn count_limited(&self, kind: WorkKind) -> usize {
        self.limited(kind).map(ReadyQueue::len).sum()
    }

    pub(crate) fn limited(&self, kind: WorkKind) -> impl Iterator<Item = &ReadyQueue<WorkKey>> {
        self.limit_queues.iter().filter(move |(key, _)| key.kind == kind).map(|(_, queue)| queue)
    }
}

impl QueuedItem {
    pub(crate) fn set_limit_queue(&mut self, limit_queue: Option<Arc<LimitQueueKey>>) {
        Arc::make_mut(&mut self.ready_key).limit_queue = limit_queue;
    }
}
