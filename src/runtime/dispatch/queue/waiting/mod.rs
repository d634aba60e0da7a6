//! The items that no worker has. Each waits for a worker ([`ready`]), or for a limit of the task hub ([`limited`]).

mod item;
mod limited;
mod ready;

use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) use self::item::{ALL_STREAMS, QueuedItem, WorkKey};
pub use self::item::{COPIES_MAX, RETURNS_MAX, WorkKind};
pub(crate) use self::limited::LimitQueueKey;
pub(super) use self::ready::{Age, ReadyKey};

use self::ready::ReadyQueue;
use super::time::{Timers, Uptime, WallTime};
use durahub_base::collections::HashMap;

#[derive(Default)]
pub(crate) struct WaitingItems {
    items: HashMap<WorkKey, QueuedItem>,
    ready: [ReadyQueue<WorkKey>; WorkKind::COUNT],
    /// No queue in this map is empty.
    limit_queues: BTreeMap<Arc<LimitQueueKey>, ReadyQueue<WorkKey>>,
    pauses: Timers,
    /// Orders the items that have become ready at the same time.
    last_number: u64,
    /// Whether a suspect was added for which the gateways may have to grant a trial.
    pub(super) has_new_suspects: bool,
}

impl WaitingItems {
    pub(super) fn new_age(&mut self, since: WallTime) -> Age {
        self.last_number += 1;
        (since, self.last_number)
    }

    pub(super) fn insert(&mut self, key: WorkKey, mut item: QueuedItem) {
        item.update_ready_key();
        self.has_new_suspects |= item.is_suspect();
        self.pauses.add(item.paused_until(), &key);
        let queue = match &item.ready_key.limit_queue {
            None => &mut self.ready[key.kind() as usize],
            Some(queue) => self.limit_queues.entry(queue.clone()).or_default(),
        };
        item.ready_key = queue.push(item.ready_key, item.age, key.clone());
        self.items.insert(key, item);
    }

    /// The returned item waits for no limit any more, but keeps its pause.
    pub(crate) fn remove(&mut self, key: &WorkKey) -> Option<QueuedItem> {
        let mut item = self.items.remove(key)?;
        self.pauses.remove(item.paused_until(), key);
        match item.ready_key.limit_queue.clone() {
            None => drop(self.ready[key.kind() as usize].remove(&item.ready_key, item.age)),
            Some(queue) => self.leave_limit_queue(&queue, &mut item),
        }
        Some(item)
    }

    pub(super) fn keys_where(
        &self,
        is_wanted: impl Fn(&WorkKey, &QueuedItem) -> bool,
    ) -> Vec<WorkKey> {
        let wanted = self.items.iter().filter(|(key, item)| is_wanted(key, item));
        wanted.map(|(key, _)| key.clone()).collect()
    }

    pub(super) fn remove_where(&mut self, is_removed: impl Fn(&WorkKey, &QueuedItem) -> bool) {
        for key in self.keys_where(is_removed) {
            self.remove(&key);
        }
    }

    /// Removes the next item of a kind that `accepts` selects.
    pub(super) fn pop(
        &mut self,
        kind: WorkKind,
        accepts: impl Fn(&ReadyKey) -> bool,
    ) -> Option<(WorkKey, QueuedItem)> {
        let key = self.ready[kind as usize].pop(accepts)?;
        let item = self.items.remove(&key)?;
        self.pauses.remove(item.paused_until(), &key);
        Some((key, item))
    }

    /// Changes an item, and moves it to its new place.
    pub(super) fn change(&mut self, key: &WorkKey, change: impl FnOnce(&mut QueuedItem)) {
        if let Some(mut item) = self.remove(key) {
            change(&mut item);
            self.insert(key.clone(), item);
        }
    }

    pub(crate) fn get(&self, key: &WorkKey) -> Option<&QueuedItem> {
        self.items.get(key)
    }

    /// Use [`WaitingItems::change`] for anything that decides the place of the item.
    pub(super) fn get_mut(&mut self, key: &WorkKey) -> Option<&mut QueuedItem> {
        self.items.get_mut(key)
    }

    /// The items that wait for a worker, including those with a pause.
    pub(crate) fn ready(&self, kind: WorkKind) -> &ReadyQueue<WorkKey> {
        &self.ready[kind as usize]
    }

    pub(super) fn len(&self) -> usize {
        self.items.len()
    }

    pub(super) fn end_pauses(&mut self, now: Uptime) {
        while let Some(key) = self.pauses.pop_due(now) {
            self.change(&key, QueuedItem::end_pause);
        }
    }

    /// Returns `false` if the item does not wait.
    pub(crate) fn end_pause(&mut self, key: &WorkKey) -> bool {
        self.change(key, QueuedItem::end_pause);
        self.items.contains_key(key)
    }

    pub(super) fn next_deadline(&self) -> Option<Uptime> {
        self.pauses.first()
    }

    pub(super) fn check_invariants(&self) {
        for kind in WorkKind::ALL {
            let count = self.items.keys().filter(|key| key.kind() == kind).count();
            assert_eq!(self.ready(kind).len() + self.count_limited(kind), count, "waiting items");
        }
        assert!(self.limit_queues.values().all(|it| it.len() > 0), "a limit queue is empty");
        self.pauses.check(self.items.iter().map(|(key, item)| (item.paused_until(), key)));
    }
}
