//! Decides whether the limits of a task hub allow more work.
//!
//! The engine uses a [`PermitLedger`] to apply `UpdatePermits`. The leader of a partition uses one as a dry run, so that
//! it proposes only commands that change something.
//!
//! A partition that gets no permit queues at the counter that has refused it. Free permits are reserved for the queued
//! partitions in their order. Otherwise the partitions on the node that leads the metadata group would get all permits.

use std::collections::BTreeMap;

use durahub_proto::own::Limit;

use super::View;
use super::state::tables::{LIMIT_COUNTERS, PERMITS, WORK_LIMITS};
use super::state::{CounterKey, LimitCounter, PermitKey, PermitWaiter, WorkLimits};

const SECOND: i64 = 1_000_000_000;
/// A free permit stays reserved for this time. The partition may have lost its leader, or no longer need the permit.
const RESERVATION_TIME: i64 = SECOND;
/// A start may be this late without delaying the following starts. Otherwise the time of each commit would lower the rate.
pub(super) const RATE_TOLERANCE: i64 = SECOND / 20;

/// The counters of all limits, with changes that are not written yet.
pub struct PermitLedger<'a> {
    view: &'a dyn View,
    partition: u32,
    now: i64,
    limits: BTreeMap<u32, WorkLimits>,
    pub(super) counters: BTreeMap<(u32, CounterKey), LimitCounter>,
}

/// The reason why a partition gets no permit now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PermitRefusal {
    /// Whether the queue of a counter has changed, so that a command must store it.
    pub has_queued: bool,
    /// The answer can change at this time, in nanoseconds since the Unix epoch. `None` if only a command can change it.
    pub retry_at: Option<i64>,
}

impl<'a> PermitLedger<'a> {
    /// Opens the rows of the metadata group for one partition. `now` is in nanoseconds since the Unix epoch.
    pub fn new(view: &'a dyn View, partition: u32, now: i64) -> PermitLedger<'a> {
        PermitLedger { view, partition, now, limits: BTreeMap::new(), counters: BTreeMap::new() }
    }

    /// Returns the revision of the limits of a task hub.
    pub fn revision(&mut self, hub: u32) -> u64 {
        let load = || WORK_LIMITS.get(self.view, hub).unwrap_or_default();
        self.limits.entry(hub).or_insert_with(load).revision
    }

    /// Returns a counter without its expired waiters, and its limit unless the limit was removed.
    fn counter(&mut self, hub: u32, key: &CounterKey) -> (&mut LimitCounter, Option<&Limit>) {
        self.revision(hub);
        let limit = self.limits[&hub].of(key);
        let counter = self.counters.entry((hub, key.clone())).or_insert_with(|| {
            let mut counter = LIMIT_COUNTERS.get(self.view, (hub, key)).unwrap_or_default();
            counter.waiters.retain(|it| it.deadline.is_none_or(|deadline| deadline > self.now));
            // The conversion saturates, and the division gives the same result on all machines.
            counter.set_interval(
                limit.and_then(|it| it.per_second).map_or(0, |rate| (SECOND as f64 / rate) as i64),
            );
            counter
        });
        (counter, limit)
    }

    /// Checks whether all `counters` allow one more permit. Otherwise queues the partition.
    ///
    /// # Errors
    /// If a counter refuses the permit.
    pub fn check(&mut self, hub: u32, counters: &[CounterKey]) -> Result<(), PermitRefusal> {
        let (partition, now) = (self.partition, self.now);
        for key in counters {
            let (counter, Some(limit)) = self.counter(hub, key) else { continue };
            let place = counter.waiters.iter().position(|it| it.partition == partition);
            let ahead = place.unwrap_or(counter.waiters.len());
            let free_at = counter.free_at(limit, ahead, now);
            if free_at.is_some_and(|time| time <= now) {
                continue;
            }
            if place.is_none() {
                counter.waiters.push(PermitWaiter { partition, deadline: None });
            }
            let has_queued = counter.reserve(limit, now) || place.is_none();
            let deadlines = counter.waiters[..ahead].iter().filter_map(|it| it.deadline);
            return Err(PermitRefusal { has_queued, retry_at: deadlines.chain(free_at).min() });
        }
        Ok(())
    }

    /// Takes a permit after a successful [`PermitLedger::check`]. Returns the counters that count it as running.
    pub fn acquire(&mut self, hub: u32, counters: &[CounterKey]) -> Vec<CounterKey> {
        let (partition, now, mut counted) = (self.partition, self.now, Vec::new());
        for key in counters {
            let (counter, Some(limit)) = self.counter(hub, key) else { continue };
            counter.waiters.retain(|it| it.partition != partition);
            counter.next_start = counter.start_time(1, now);
            if limit.concurrent.is_some() {
                counter.running = counter.running.saturating_add(1);
                counted.push(key.clone());
            }
        }
        counted
    }

    /// Frees a stored permit. The caller must not release a permit twice with one ledger.
    pub fn release(&mut self, permit: &PermitKey) {
        let (record, now) = (PERMITS.get(self.view, (self.partition, permit)), self.now);
        for key in record.iter().flat_map(|record| &record.counters) {
            let (counter, limit) = self.counter(permit.hub, key);
            counter.running = counter.running.saturating_sub(1);
            if let Some(limit) = limit {
                counter.reserve(limit, now);
            }
        }
    }
}

impl LimitCounter {
    /// Applies a changed rate to the next start. The reservations stem from the old rate, so they end.
    fn set_interval(&mut self, interval: i64) {
        if self.interval != interval {
            let last_start = self.next_start.saturating_sub(self.interval);
            self.next_start =
                if self.interval == 0 { 0 } else { last_start.saturating_add(interval) };
            self.interval = interval;
            self.waiters.clear();
        }
    }

    /// Time at which the rate allows a start, after `ahead` other starts.
    fn start_time(&self, ahead: usize, now: i64) -> i64 {
        if self.interval == 0 {
            return 0;
        }
        let first = self.next_start.max(now.saturating_sub(RATE_TOLERANCE));
        first.saturating_add(self.interval.saturating_mul(ahead as i64))
    }

    /// Time at which a permit is free, after `ahead` other permits. `None` if running work must end first.
    fn free_at(&self, limit: &Limit, ahead: usize, now: i64) -> Option<i64> {
        let has_room =
            limit.concurrent.is_none_or(|it| self.running as usize + ahead < it as usize);
        has_room.then(|| self.start_time(ahead, now))
    }

    /// Gives a deadline to each waiter for which a permit is free. Returns whether a waiter has changed.
    fn reserve(&mut self, limit: &Limit, now: i64) -> bool {
        let mut is_changed = false;
        for place in 0..self.waiters.len() {
            if let (None, Some(time)) =
                (self.waiters[place].deadline, self.free_at(limit, place, now))
            {
                self.waiters[place].deadline = Some(time.max(now).saturating_add(RESERVATION_TIME));
                is_changed = true;
            }
        }
        is_changed
    }
}
