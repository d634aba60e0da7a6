//! Knows which schedules have a long gap, so that a request for the metrics need not read all schedules.
//!
//! The alert needs a gauge. A server misses runs just when it starts, so Prometheus would never see a counter grow.

use std::collections::BTreeMap;

use durahub_engine::read::{GetSchedules, Query as _};
use durahub_engine::{HubId, InstanceKey};
use durahub_proto::own::ScheduleGap;
use parking_lot::Mutex;

use crate::dispatch::leader_terms::LeaderTerms;
use crate::partition::Partitions;
use crate::partition::state_machine::EngineView;

/// The schedules that have lost runs or have waiting ones, each with its long gap at the last check. A new leader finds them in the
/// rows, and the engine reports further ones.
#[derive(Default)]
pub(crate) struct ScheduleGaps(Mutex<BTreeMap<InstanceKey, Option<ScheduleGap>>>);

impl ScheduleGaps {
    pub(crate) fn add(&self, schedule: InstanceKey) {
        self.0.lock().entry(schedule).or_default();
    }

    /// Reads the gaps again, and returns the schedules whose queue has just begun to count as standing still. Forgets those that
    /// need no attention any more, and those of the partitions that this node no longer leads.
    pub(crate) fn check(
        &self,
        partitions: &Partitions,
        terms: &LeaderTerms,
        now: i64,
    ) -> Vec<InstanceKey> {
        let stands_still =
            |gap: &Option<ScheduleGap>| gap.as_ref().is_some_and(|it| it.waiting > 0);
        let mut stopped = Vec::new();
        self.0.lock().retain(|at, gap| {
            let partition = partitions.of(at.hub, &at.instance);
            if terms.leading_term(partition).is_none() {
                return false;
            }
            let query = GetSchedules { hub: at.hub, name: at.instance.clone(), limit: None };
            let answer = partition.try_read_stale(|rows| query.run(&EngineView(rows)));
            let Some(mut schedule) = answer.and_then(|mut it| it.schedules.pop()) else {
                return false;
            };
            schedule.choose_gap(now);
            if stands_still(&schedule.gap) && !stands_still(gap) {
                stopped.push(at.clone());
            }
            *gap = schedule.gap;
            gap.is_some() || schedule.waiting > 0
        });
        stopped
    }

    pub(crate) fn counts(&self) -> BTreeMap<HubId, u64> {
        let mut counts = BTreeMap::<HubId, u64>::new();
        for (at, _) in self.0.lock().iter().filter(|(_, gap)| gap.is_some()) {
            *counts.entry(at.hub).or_default() += 1;
        }
        counts
    }
}
