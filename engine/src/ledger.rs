//! Decides whether the limits of a task hub allow more work.
//!
//! The engine uses a [`PermitLedger`] to apply `UpdatePermits`. The leader of a partition uses one as a dry run, so that
//! it proposes only commands that change something.
//!
//! A partition that gets no permit queues at the counter that has refused it. Free permits are reserved for the queued
//! partitions in their order. Otherwise the partitions on the node that leads the metadata group would get all permits.
//!
//! A partition with a [`PermitRank`] overtakes the last waiters if they have a worse priority, or younger work of the same
//! tenant. It never overtakes another tenant of its priority, so the tenants take turns.

use std::collections::BTreeMap;

use durahub_proto::own::Limit;

use super::View;
use super::state::tables::{LIMIT_COUNTERS, PERMITS, WORK_LIMITS};
use super::state::{CounterKey, LimitCounter, PermitKey, PermitRank, PermitWaiter, WorkLimits};
use super::time::CLOCK_TOLERANCE;
use super::work_class::PRIORITY_RATIO;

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
    /// The rank of the work for the following checks and permits.
    pub rank: Option<PermitRank>,
    /// Whether a counter forgets the times of a clock that was ahead. They would stop its work until they have come.
    pub forgets_wrong_times: bool,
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
    /// Index of the counter that has refused the permit.
    pub counter: usize,
}

impl<'a> PermitLedger<'a> {
    /// Opens the rows of the metadata group for one partition. `now` is in nanoseconds since the Unix epoch.
    pub fn new(view: &'a dyn View, partition: u32, now: i64) -> PermitLedger<'a> {
        PermitLedger {
            view,
            partition,
            now,
            rank: None,
            forgets_wrong_times: false,
            limits: Default::default(),
            counters: Default::default(),
        }
    }

    /// Returns the counters that this ledger has used, each with the number of its task hub.
    pub fn used_counters(&self) -> impl Iterator<Item = &(u32, CounterKey)> {
        self.counters.keys()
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
            if self.forgets_wrong_times {
                counter.forget_wrong_times(self.now);
            }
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
        let (partition, now, rank) = (self.partition, self.now, self.rank);
        for (index, key) in counters.iter().enumerate() {
            let (counter, Some(limit)) = self.counter(hub, key) else { continue };
            let (ahead, rank) = counter.place_of(partition, rank);
            let free_at = counter.free_at(limit, ahead, now);
            if free_at.is_some_and(|time| time <= now) {
                continue;
            }
            let has_moved = counter.put_waiter(partition, ahead, rank);
            let has_queued = counter.reserve(limit, now) || has_moved;
            let deadlines = counter.waiters[..ahead].iter().filter_map(|it| it.deadline);
            let retry_at = deadlines.chain(free_at).min();
            return Err(PermitRefusal { has_queued, retry_at, counter: index });
        }
        Ok(())
    }

    /// Takes a permit after a successful [`PermitLedger::check`]. Returns the counters that count it as running.
    pub fn acquire(&mut self, hub: u32, counters: &[CounterKey]) -> Vec<CounterKey> {
        let (partition, now, rank, mut counted) = (self.partition, self.now, self.rank, Vec::new());
        for key in counters {
            let (counter, Some(limit)) = self.counter(hub, key) else { continue };
            let (ahead, rank) = counter.place_of(partition, rank);
            counter.put_waiter(partition, ahead, rank);
            counter.waiters.remove(ahead);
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
    /// Returns how many waiters are ahead of a partition, and the rank that the partition has with all its work.
    fn place_of(&self, partition: u32, rank: Option<PermitRank>) -> (usize, Option<PermitRank>) {
        let place = self.waiters.iter().position(|it| it.partition == partition);
        let (ahead, stored) =
            (place.unwrap_or(self.waiters.len()), place.and_then(|it| self.waiters[it].rank));
        let Some(rank) = rank else { return (ahead, stored) };
        // A rank only improves. Otherwise two queues of one partition would change it back and forth.
        let rank = stored.map_or(rank, |stored| stored.merge(rank));
        let overtaken = self.waiters[..ahead].iter().rev().take_while(|it| self.yields(it, rank));
        (ahead - overtaken.count(), Some(rank))
    }

    /// Whether a waiter lets work with this rank pass.
    fn yields(&self, waiter: &PermitWaiter, rank: PermitRank) -> bool {
        let Some(own) = waiter.rank else { return false };
        if own.priority <= rank.priority {
            let is_same = own.priority == rank.priority
                && own.tenant.is_some_and(|it| rank.tenant == Some(it));
            return is_same && rank.since < own.since;
        }
        // The waiters of one priority share its part of the permits.
        let equals =
            self.waiters.iter().filter(|it| it.rank.is_some_and(|it| it.priority == own.priority));
        let ratio = PRIORITY_RATIO.saturating_pow(own.priority - rank.priority);
        waiter.passed_over < ratio.saturating_mul(equals.count() as u32)
    }

    /// Puts a partition at a place that [`LimitCounter::place_of`] has returned. Returns whether the queue has changed.
    fn put_waiter(&mut self, partition: u32, place: usize, rank: Option<PermitRank>) -> bool {
        let old = self.waiters.iter().position(|it| it.partition == partition);
        let waiter = old.map_or_else(PermitWaiter::default, |old| self.waiters.remove(old));
        let end = old.unwrap_or(self.waiters.len());
        for overtaken in &mut self.waiters[place..end] {
            let is_worse = overtaken.rank.map(|it| it.priority) > rank.map(|it| it.priority);
            overtaken.passed_over += u32::from(is_worse);
            overtaken.deadline = None;
        }
        self.waiters.insert(place, PermitWaiter { partition, rank, ..waiter });
        old != Some(place) || waiter.rank != rank
    }

    /// Removes the times that are later than any that a right clock could have produced.
    fn forget_wrong_times(&mut self, now: i64) {
        let latest_start = now.saturating_add(CLOCK_TOLERANCE).saturating_add(self.interval);
        let queue_time = self.interval.saturating_mul(self.waiters.len() as i64);
        let latest_deadline = Some(latest_start.saturating_add(queue_time));
        self.waiters.retain(|it| it.deadline <= latest_deadline);
        if self.next_start > latest_start {
            self.next_start = now;
        }
    }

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
