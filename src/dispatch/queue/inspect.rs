//! Describes the content of a queue for operators: the state of single work items, and work that no worker accepts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use durahub_proto::peer::{HarmfulItems, Isolation};

use super::item::ItemState;
use super::ready::ReadyKey;
use super::stream::StreamState;
use super::suspects::Suspicion;
use super::trials::Trial;
use super::{HubQueue, LeaseId, Phase, StreamId, WorkKey, WorkKind};
use crate::collections::HashSet;
use crate::engine::WorkClass;

/// State of a work item.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ItemStatus {
    /// The worker stream that has the item. `None` if the item waits for a worker.
    pub(crate) leased_to: Option<StreamId>,
    /// Time at which the worker received the item, or at which the waiting item became ready. In nanoseconds since the
    /// Unix epoch.
    pub(crate) since: i64,
    /// When the item is sent again, unless its result arrives. `None` if no worker has the item, or if nothing suggests
    /// that its worker has lost it.
    pub(crate) sent_again_at: Option<i64>,
    pub(crate) is_in_doubt: bool,
    /// How many worker streams accept the item.
    pub(crate) accepting: usize,
    /// How often workers have abandoned the item.
    pub(crate) abandoned: u32,
    /// The name of the item in lower case, if the item waits for a limit.
    pub(crate) limited_name: Option<String>,
    pub(crate) isolation: Isolation,
    /// How often in a row the item was lost with its worker.
    pub(crate) losses: u32,
    /// The rest of the pause of a culprit, in nanoseconds.
    pub(crate) pause: i64,
    pub(crate) is_worker_silent: bool,
}

/// Waiting work items of one kind with the same name and version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UnclaimedGroup {
    pub(crate) kind: WorkKind,
    pub(crate) class: WorkClass,
    pub(crate) waiting: usize,
    pub(crate) oldest: WorkKey,
    /// Time at which the oldest item became ready, in nanoseconds since the Unix epoch.
    pub(crate) since: i64,
}

/// The open work items with one name.
pub(crate) struct NameLoad {
    pub(crate) key: Arc<ReadyKey>,
    pub(crate) example: WorkKey,
    pub(crate) running: u64,
    pub(crate) waiting: u64,
}

impl HubQueue {
    /// Counts the activities or the entity batches by name. It does not visit each ready item, because there may be millions.
    pub(crate) fn load_by_name(&self, kind: WorkKind) -> Vec<NameLoad> {
        let limited =
            self.limit_queues.iter().filter(|(key, _)| key.kind == kind).map(|(_, queue)| queue);
        let ready = limited.chain([&self.queues[kind as usize]]).flat_map(|queue| queue.groups());
        let ready = ready.map(|(_, count, (_, oldest))| (oldest, 0, count as u64));
        // Every other item belongs to a stream, or has a deadline.
        let leased = self.streams.all().flat_map(StreamState::work_with_side_effects);
        let others = leased.chain(self.deadlines.iter().map(|(_, key)| key));
        let others: HashSet<_> = others.filter(|key| key.kind() == kind).collect();
        let others = others.into_iter().filter_map(|key| match self.items.get(key)? {
            ItemState::Leased(_) => Some((key, 1, 0)),
            ItemState::Delayed(_) => Some((key, 0, 1)),
            ItemState::Ready(_) => None,
        });
        let mut loads = BTreeMap::new();
        for (example, running, waiting) in ready.chain(others) {
            let Some(key) = self.item(example).map(|it| &it.ready_key) else { continue };
            let new =
                || NameLoad { key: key.clone(), example: example.clone(), running: 0, waiting: 0 };
            let load = loads.entry(&key.class.name).or_insert_with(new);
            load.running += running;
            load.waiting += waiting;
        }
        loads.into_values().collect()
    }

    /// Returns the state of a work item. `None` if the queue does not contain it.
    pub(crate) fn item_status(&self, key: &WorkKey) -> Option<ItemStatus> {
        let (item, since, lease) = match self.items.get(key)? {
            ItemState::Ready(item) => (item, item.age.0, None),
            ItemState::Delayed(delayed) => (&delayed.item, delayed.item.age.0, None),
            ItemState::Leased(lease) => (&lease.item, lease.begun, Some(lease)),
        };
        let accepts = |stream: &&StreamState| stream.handles(key.kind(), &item.ready_key);
        Some(ItemStatus {
            isolation: self.isolation(key),
            losses: item.losses().count,
            pause: self.remaining_pause(item.losses()),
            is_worker_silent: lease
                .and_then(|it| self.streams.get(it.stream))
                .is_some_and(|it| it.answers.is_silent),
            leased_to: lease.map(|it| it.stream),
            since,
            sent_again_at: lease.filter(|it| it.phase != Phase::Running).and_then(|it| it.expires),
            is_in_doubt: lease.is_some_and(|it| it.phase.doubt().is_some()),
            accepting: self.streams.all().filter(accepts).count(),
            abandoned: item.retry_history.as_ref().map_or(0, |past| past.abandoned),
            limited_name: item
                .ready_key
                .limit_queue
                .as_ref()
                .map(|_| item.ready_key.class.name.clone()),
        })
    }

    pub(crate) fn isolation(&self, key: &WorkKey) -> Isolation {
        let losses = self.item(key).map(|it| it.losses()).unwrap_or_default();
        match self.items.get(key) {
            Some(ItemState::Ready(item)) if self.has_too_many_copies(&item.ready_key) => {
                Isolation::TooManyCopies
            }
            Some(ItemState::Leased(lease)) if lease.trial == Trial::Passed => {
                Isolation::Unspecified
            }
            _ if losses.failed_trials > 0 => Isolation::Culprit,
            _ if losses.suspicion != Suspicion::None => Isolation::Suspect,
            _ => Isolation::Unspecified,
        }
    }

    /// Returns the names of the activities and entities that have run recently, or that run or hang now.
    pub(crate) fn recent_names(&self) -> BTreeSet<&String> {
        let running = self.streams.all().flat_map(StreamState::work_with_side_effects);
        let open = running.chain(self.hanging_activities().map(|(key, _)| key));
        let names = open.filter_map(|key| Some(&self.item(key)?.ready_key.class.name));
        names.chain(self.rules.run_times.names()).collect()
    }

    /// Returns the culprits, and the activities that hang in all workers, by name.
    pub(crate) fn harmful_items(&self) -> Vec<HarmfulItems> {
        let culprits =
            self.suspects.keys.iter().filter(|key| self.isolation(key) == Isolation::Culprit);
        let mut by_name = BTreeMap::new();
        for (key, count) in culprits.map(|key| (key, 1)).chain(self.hanging_activities()) {
            let Some(item) = self.item(key) else { continue };
            let (kind, name, isolation) =
                (key.kind() as u32, &item.ready_key.class.name, self.isolation(key));
            let group = by_name.entry((isolation, kind, name)).or_insert_with(|| HarmfulItems {
                kind,
                name: name.clone(),
                isolation: isolation.into(),
                count: 0,
                instance: key.instance().to_string(),
            });
            group.count += count as u64;
        }
        by_name.into_values().collect()
    }

    /// Time at which this leader sent an item under the lease `id`, in nanoseconds since the Unix epoch. `None` if the
    /// lease has expired or comes from another leader.
    pub(crate) fn sent_at(&self, key: &WorkKey, id: LeaseId) -> Option<i64> {
        let ItemState::Leased(lease) = self.items.get(key)? else { return None };
        (lease.id == id && lease.original.is_none() && lease.begun > 0).then_some(lease.begun)
    }

    /// Returns ready work that no worker stream accepts, the oldest first. The result has at most `limit` groups.
    pub(crate) fn unclaimed(&self, limit: usize) -> Vec<UnclaimedGroup> {
        // Worker streams with the same filter accept the same items, so each filter is checked once.
        let mut streams: Vec<&StreamState> = self.streams.all().collect();
        streams.sort_by_key(|stream| (Arc::as_ptr(&stream.filter), stream.format));
        streams.dedup_by_key(|stream| (Arc::as_ptr(&stream.filter), stream.format));
        let mut unclaimed = Vec::new();
        for kind in WorkKind::ALL {
            for (key, waiting, (&(since, _), oldest)) in self.queues[kind as usize].groups() {
                if !streams.iter().any(|stream| stream.handles(kind, key)) {
                    let class = key.class.clone();
                    unclaimed.push(UnclaimedGroup {
                        kind,
                        class,
                        waiting,
                        since,
                        oldest: oldest.clone(),
                    });
                }
            }
        }
        unclaimed.sort_by_key(|group| group.since);
        unclaimed.truncate(limit);
        unclaimed
    }
}
