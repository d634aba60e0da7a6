//! Knows which schedules have a long gap, so that a request for the metrics need not read all schedules.
//!
//! The alert needs a gauge. A server misses runs just when it starts, so Prometheus would never see a counter grow.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;

use crate::dispatch::leader_terms::LeaderTerms;
use crate::engine::read::{GetSchedules, Query as _};
use crate::engine::{HubId, InstanceKey};
use crate::partition::Partitions;
use crate::partition::state_machine::EngineView;

/// The schedules that may have a long gap. A new leader finds them in the rows, and the engine reports further ones.
#[derive(Default)]
pub(crate) struct ScheduleGaps(Mutex<BTreeSet<InstanceKey>>);

impl ScheduleGaps {
    pub(crate) fn add(&self, schedule: InstanceKey) {
        self.0.lock().insert(schedule);
    }

    /// Forgets the schedules that need no attention any more, and those of the partitions that this node no longer leads.
    pub(crate) fn expire(&self, partitions: &Partitions, terms: &LeaderTerms, now: i64) {
        self.0.lock().retain(|at| {
            let partition = partitions.of(at.hub, &at.instance);
            if terms.leading_term(partition).is_none() {
                return false;
            }
            let query = GetSchedules { hub: at.hub, name: at.instance.clone(), limit: None };
            let answer = partition.try_read_stale(|rows| query.run(&EngineView(rows)));
            let gap = answer.and_then(|mut it| it.schedules.pop()?.gap);
            gap.is_some_and(|gap| gap.needs_attention(now))
        });
    }

    pub(crate) fn counts(&self) -> BTreeMap<HubId, u64> {
        let mut counts = BTreeMap::<HubId, u64>::new();
        self.0.lock().iter().for_each(|at| *counts.entry(at.hub).or_default() += 1);
        counts
    }
}
