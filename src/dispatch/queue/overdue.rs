//! Activities and entity batches that run far longer than others of their name.
//!
//! A node that is lost may take results with it, while the streams of their workers stay open. The SDKs do not repeat
//! a result. So the leases of that moment are *in doubt*, and end when they are overdue. Other overdue activities are
//! only reported, because nothing suggests that their worker has lost them.

use std::collections::BTreeMap;
use std::time::Duration;

use durahub_proto::peer::OverdueActivities;

use super::item::ItemState;
use super::lease::Lease;
use super::{HubQueue, WorkKey, WorkKind, nanos};

/// An item is overdue after this many times the longest recent run of its name.
const OVERDUE_FACTOR: i64 = 3;

impl Lease {
    /// In lower case.
    pub(super) fn name(&self) -> &str {
        &self.item.ready_key.class.name
    }
}

impl HubQueue {
    /// The activities and entity batches that workers have, without those of lost workers that cannot come back.
    pub(super) fn running(&self) -> impl Iterator<Item = (&WorkKey, &Lease)> {
        let ended = self.ended_streams.iter();
        let ended = ended.flat_map(|(id, it)| it.leases.iter().map(move |key| (*id, key)));
        self.streams.work_with_side_effects().chain(ended).filter_map(|(stream, key)| {
            match self.items.get(key)? {
                ItemState::Leased(lease) if lease.stream == stream && lease.work.is_some() => {
                    Some((key, &**lease))
                }
                _ => None,
            }
        })
    }

    /// The lease that an operator has set for an activity name in lower case. It can change while the activity runs, so
    /// only [`HubQueue::expire_overdue`] enforces it.
    pub(super) fn lease_of_name(&self, name: &str) -> Option<Duration> {
        self.limits.as_ref()?.lease_of(name)
    }

    /// Time at which a lease ends if it is in doubt. The time doubles with each attempt, because the work may be slow.
    pub(super) fn end_of_doubt(&self, key: &WorkKey, lease: &Lease) -> i64 {
        let unknown = || nanos(self.times.live_worker.max(self.times.overdue));
        let expired = lease.item.retry_history.as_ref().map_or(0, |past| past.expired);
        let time = self.overdue_after(key, lease).unwrap_or_else(unknown);
        lease.begun.saturating_add(time.saturating_mul(1 << expired.min(16)))
    }

    /// Age at which a lease is overdue, in nanoseconds. `None` if no run of its name is known.
    fn overdue_after(&self, key: &WorkKey, lease: &Lease) -> Option<i64> {
        let longest = self.run_times.longest(key.kind(), lease.name())?;
        Some(longest.saturating_mul(OVERDUE_FACTOR).max(nanos(self.times.overdue)))
    }

    /// Lets the leases expire that are in doubt and overdue, or older than the lease of their name.
    /// With `is_node_lost`, all leases are in doubt from now on.
    pub(crate) fn expire_overdue(&mut self, is_node_lost: bool, now: i64) {
        let (mut doubted, mut expired) = (Vec::new(), Vec::new());
        for (key, lease) in self.running() {
            if is_node_lost && !lease.is_in_doubt {
                doubted.push(key.clone());
            }
            let time = (key.kind() == WorkKind::Activity)
                .then(|| self.lease_of_name(lease.name()).or(self.times.activity));
            let end = match time.flatten() {
                Some(time) => lease.begun.saturating_add(nanos(time)),
                None if lease.is_in_doubt || is_node_lost => self.end_of_doubt(key, lease),
                None => continue,
            };
            if end <= now {
                expired.push(key.clone());
            }
        }
        doubted.iter().for_each(|key| self.doubt(key));
        expired.iter().for_each(|key| self.limit_lease(key, now));
    }

    fn doubt(&mut self, key: &WorkKey) {
        if let Some(ItemState::Leased(lease)) = self.items.get_mut(key) {
            lease.is_in_doubt = true;
        }
    }

    /// Keeps a failed run out of the run times. An early failure says nothing about the time of a whole run.
    pub(crate) fn ignore_run_time(&mut self, key: &WorkKey) {
        if let Some(ItemState::Leased(lease)) = self.items.get_mut(key) {
            lease.has_failed = true;
        }
    }

    /// Returns the overdue activities by name. Activities that no orchestration needs any more do not count.
    pub(crate) fn overdue_activities(&self, now: i64) -> Vec<OverdueActivities> {
        let mut groups = BTreeMap::<&str, OverdueActivities>::new();
        for (key, lease) in self.running() {
            let is_overdue = key.kind() == WorkKind::Activity
                && !lease.is_obsolete
                && self.overdue_after(key, lease).is_some_and(|age| age <= now - lease.begun);
            if !is_overdue {
                continue;
            }
            let group = groups.entry(lease.name()).or_insert_with(|| OverdueActivities {
                name: lease.name().to_owned(),
                since: i64::MAX,
                longest: self.run_times.longest(key.kind(), lease.name()).unwrap_or(0),
                ..Default::default()
            });
            group.count += 1;
            if lease.begun < group.since {
                (group.since, group.instance) = (lease.begun, key.instance().to_string());
            }
        }
        groups.into_values().collect()
    }
}
