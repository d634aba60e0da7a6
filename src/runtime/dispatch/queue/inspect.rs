//! Describes the content of a queue for operators: the state of single work items, and work that no worker accepts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use durahub_base::collections::HashMap;
use durahub_engine::WorkClass;
use durahub_proto::peer::{HarmfulItems, Isolation, OverdueActivities};

use super::leases::Afterwards;
use super::streams::{StreamState, Trial};
use super::time::nanos;
use super::waiting::ReadyKey;
use super::{HubQueue, StreamId, WallTime, WorkKey, WorkKind};

/// State of a work item.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ItemStatus {
    /// The worker stream that has the item. `None` if the item waits for a worker.
    pub(crate) leased_to: Option<StreamId>,
    /// Time at which the worker received the item, or at which the waiting item became ready.
    pub(crate) since: WallTime,
    /// When the item is sent again, unless its result arrives. `None` if no worker has the item, or if nothing suggests
    /// that its worker has lost it.
    pub(crate) sent_again_at: Option<WallTime>,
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
    /// The rest of the pause of a culprit.
    pub(crate) pause: Duration,
    pub(crate) is_worker_silent: bool,
}

/// Waiting work items of one kind with the same name and version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UnclaimedGroup {
    pub(crate) kind: WorkKind,
    pub(crate) class: WorkClass,
    pub(crate) waiting: usize,
    pub(crate) oldest: WorkKey,
    /// Time at which the oldest item became ready.
    pub(crate) since: WallTime,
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
        let queues = self.waiting.limited(kind).chain([self.waiting.ready(kind)]);
        let groups = queues.flat_map(|queue| queue.groups(|_| true));
        let waiting = groups.map(|group| (group.key, group.oldest, 0, group.len as u64));
        let leases = self.leases.all().filter(|(key, _)| key.kind() == kind);
        let running = leases.map(|(key, lease)| (&lease.item.ready_key, key, 1, 0));
        let mut loads = BTreeMap::new();
        for (key, example, running, waiting) in waiting.chain(running) {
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
        let item = self.item(key)?;
        let mut status = ItemStatus {
            since: item.ready_since(),
            accepting: self
                .streams
                .all()
                .filter(|it| self.streams.handles(it, key.kind(), &item.ready_key))
                .count(),
            abandoned: item.earlier().abandoned,
            limited_name: item.ready_key.limit_queue.is_some().then(|| item.name().to_owned()),
            isolation: self.isolation(key),
            losses: item.losses().count,
            pause: self.suspects.remaining_pause(item.losses(), self.now.uptime),
            ..ItemStatus::default()
        };
        if let Some(lease) = self.leases.get(key) {
            status.leased_to = Some(lease.stream);
            status.since = lease.run.sent.wall;
            status.is_in_doubt = lease.doubted_since.is_some();
            status.is_worker_silent =
                self.streams.get(lease.stream).is_some_and(|it| it.worker.is_silent());
            if !lease.is_trusted() {
                status.sent_again_at = lease.expires().map(|end| self.now.moved_to(end).wall);
            }
        }
        Some(status)
    }

    pub(crate) fn isolation(&self, key: &WorkKey) -> Isolation {
        let Some(item) = self.item(key) else { return Isolation::Unspecified };
        match self.leases.get(key) {
            None if let Some(exclusion) = self.streams.exclusion(&item.ready_key) => exclusion,
            Some(lease) if lease.trial == Trial::Passed => Isolation::Unspecified,
            _ if item.losses().failed_trials > 0 => Isolation::Culprit,
            _ if item.is_suspect() => Isolation::Suspect,
            _ => Isolation::Unspecified,
        }
    }

    /// Whether another item may have caused the last loss of an item.
    pub(crate) fn is_excused(&self, key: &WorkKey) -> bool {
        self.item(key).is_some_and(|item| item.earlier().is_excused)
    }

    /// Returns the names of the activities and entities that have run recently, or that run or hang now.
    pub(crate) fn recent_names(&self) -> BTreeSet<&String> {
        let hanging =
            self.streams.excluded_activities(&self.waiting).into_iter().map(|(key, _)| key);
        let open = self.leases.running().map(|(key, _)| key).chain(hanging);
        let names = open.filter_map(|key| Some(&self.item(key)?.ready_key.class.name));
        names.chain(self.rules.run_times.names()).collect()
    }

    /// Returns the culprits, and the activities that hang in all workers or that all have given back, by name.
    pub(crate) fn harmful_items(&self) -> Vec<HarmfulItems> {
        let culprits = self.suspects.keys().filter(|key| self.isolation(key) == Isolation::Culprit);
        let hanging = self.streams.excluded_activities(&self.waiting);
        let mut by_name = BTreeMap::new();
        for (key, count) in culprits.map(|key| (key, 1)).chain(hanging) {
            let Some(item) = self.item(key) else { continue };
            let isolation = self.isolation(key);
            let new = || HarmfulItems {
                kind: key.kind() as u32,
                name: item.name().to_owned(),
                isolation: isolation.into(),
                count: 0,
                instance: key.instance().to_string(),
            };
            by_name.entry((isolation, key.kind(), item.name())).or_insert_with(new).count +=
                count as u64;
        }
        by_name.into_values().collect()
    }

    /// Returns the activities that run far longer than others of their name, unless nobody needs their results.
    pub(crate) fn overdue_activities(&self) -> Vec<OverdueActivities> {
        let mut groups = BTreeMap::<&str, OverdueActivities>::new();
        for (key, lease) in self.leases.running() {
            if key.kind() != WorkKind::Activity || lease.afterwards == Afterwards::Obsolete {
                continue;
            }
            let name = lease.item.name();
            let age = self.now.uptime.since(lease.sent());
            // The first run of a name can hang too.
            let overdue = self.rules.overdue_age(key.kind(), name);
            if age < overdue.unwrap_or_else(|| self.rules.allowed_time(key.kind(), name)) {
                continue;
            }
            let group = groups.entry(name).or_insert_with(|| OverdueActivities {
                name: name.to_owned(),
                since: i64::MAX,
                longest: self.rules.run_times.longest(key.kind(), name).map_or(0, nanos),
                ..Default::default()
            });
            group.count += 1;
            if lease.run.sent.wall.0 < group.since {
                group.since = lease.run.sent.wall.0;
                group.instance = key.instance().to_string();
            }
        }
        groups.into_values().collect()
    }

    /// Returns ready work that no worker stream accepts, the oldest first. The result has at most `limit` groups.
    pub(crate) fn unclaimed(&self, limit: usize) -> Vec<UnclaimedGroup> {
        // Worker streams with the same filter accept the same items, so each filter is checked once.
        let mut streams: Vec<&StreamState> = self.streams.all().collect();
        let profile = |it: &StreamState| (Arc::as_ptr(&it.filter), it.format, it.refusals_digest());
        streams.sort_by_key(|stream| profile(stream));
        streams.dedup_by_key(|stream| profile(stream));
        let mut unclaimed = Vec::new();
        for kind in WorkKind::ALL {
            let has_worker =
                |item: &ReadyKey| streams.iter().any(|it| self.streams.handles(it, kind, item));
            let mut groups: Vec<_> = self
                .waiting
                .ready(kind)
                .groups(|item| !item.is_postponed() && !has_worker(item))
                .collect();
            groups.sort_by_key(|group| group.since);
            // `Ship` and `ship` are one name here, as they are for filters.
            let mut positions: HashMap<ReadyKey, usize> = HashMap::default();
            for group in groups {
                let key = ReadyKey { spelling: 0, ..ReadyKey::clone(group.key) };
                let position = *positions.entry(key).or_insert_with(|| {
                    unclaimed.push(UnclaimedGroup {
                        kind,
                        class: group.key.class.clone(),
                        waiting: 0,
                        since: group.since,
                        oldest: group.oldest.clone(),
                    });
                    unclaimed.len() - 1
                });
                unclaimed[position].waiting += group.len;
            }
        }
        unclaimed.sort_by_key(|group| group.since);
        unclaimed.truncate(limit);
        unclaimed
    }
}
