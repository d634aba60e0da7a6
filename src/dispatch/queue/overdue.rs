//! Activities and entity batches that run far longer than others of their name.
//!
//! An overdue item is sent again only if it is in doubt. Other overdue activities are only reported, because nothing
//! suggests that their worker has lost them.

use std::collections::BTreeMap;

use durahub_proto::peer::OverdueActivities;

use super::item::ItemState;
use super::lease::{Afterwards, Lease};
use super::lease_rules::after;
use super::phase::PhaseChange;
use super::{HubQueue, WorkKey, WorkKind};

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

    /// Doubts all running items. A node that is lost may take results with it, while the streams of their workers stay
    /// open. Most SDKs do not repeat a result.
    pub(crate) fn doubt_all(&mut self, now: i64) {
        let trusted = self.running().filter(|(_, lease)| lease.phase.doubt().is_none());
        let trusted: Vec<_> = trusted.map(|(key, lease)| (key.clone(), lease.stream)).collect();
        for (key, stream) in trusted {
            self.change_phase(&key, stream, PhaseChange::Doubted { now });
        }
    }

    /// Computes the deadlines of the running items again, because run times and the leases of names change.
    pub(crate) fn update_deadlines(&mut self) {
        self.apply_progress();
        let is_outdated = |(key, lease): &(&WorkKey, &Lease)| {
            self.rules.deadline(key.kind(), lease) != lease.expires
        };
        let outdated: Vec<_> = self.running().filter(is_outdated).map(|it| it.0.clone()).collect();
        outdated.iter().for_each(|key| self.change_lease(key, |_| ()));
    }

    /// Returns the overdue activities by name. Activities that no orchestration needs any more do not count.
    pub(crate) fn overdue_activities(&self, now: i64) -> Vec<OverdueActivities> {
        let mut groups = BTreeMap::<&str, OverdueActivities>::new();
        for (key, lease) in self.running() {
            let age = self.rules.overdue_age(key.kind(), lease);
            let is_overdue = key.kind() == WorkKind::Activity
                && lease.afterwards != Afterwards::Obsolete
                && age.is_some_and(|age| after(lease.begun, age) <= now);
            if !is_overdue {
                continue;
            }
            let group = groups.entry(lease.name()).or_insert_with(|| OverdueActivities {
                name: lease.name().to_owned(),
                since: i64::MAX,
                longest: self.rules.run_times.longest(key.kind(), lease.name()).unwrap_or(0),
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
