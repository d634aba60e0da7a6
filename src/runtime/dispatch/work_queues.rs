//! The work queues of all task hubs on this node, and the worker streams that receive their items.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use durahub_base::clock::Clock;
use durahub_base::collections::HashMap;
use durahub_engine::HubId;
use durahub_engine::read::HoldGroup;
use durahub_proto::peer::{HarmfulItems, Work};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::dispatch::queue::time::duration;
use crate::dispatch::queue::{
    ClockReading, HubQueue, LeaseTimes, RESTART_TIME, Uptime, WallTime, WorkKind,
};
use crate::dispatch::registry::StreamRegistry;

/// The work queues of all task hubs, and all worker streams to which this node can send work items.
pub struct WorkQueues {
    pub(super) lease_times: LeaseTimes,
    /// Random id that the node chooses at each start. It is part of every completion token, because lease ids are
    /// unique only until the next start.
    boot_id: u64,
    /// When the node started, in nanoseconds since the Unix epoch.
    pub(super) node_start: i64,
    started: Instant,
    /// The time that tests have skipped, in nanoseconds.
    skipped: AtomicI64,
    clock: Clock,
    next_id: AtomicU64,
    hubs: Mutex<HashMap<HubId, HubQueue>>,
    /// The worker streams, and the connection to each worker. If a function needs this lock and the lock of the queues,
    /// it must take this lock inside [`WorkQueues::with_hub`].
    pub(crate) stream_registry: Mutex<StreamRegistry>,
    /// Task hubs that were deleted since the node started. Their worker streams end.
    deleted_hubs: watch::Sender<BTreeSet<HubId>>,
    /// The end of [`WorkQueues::wait_for_names`], as an [`Uptime`]. A task hub may get its queue only later.
    names_awaited_until: AtomicI64,
    /// The last result of [`WorkQueues::next_deadline`]. The value changes only under the lock of the queues.
    awaited_deadline: AtomicI64,
    /// Notified when a queue has a deadline before `awaited_deadline`.
    pub(super) earlier_deadline: Notify,
}

impl WorkQueues {
    pub(crate) fn new(lease_times: LeaseTimes, clock: Clock) -> WorkQueues {
        let boot_id = clock.entropy();
        WorkQueues {
            lease_times,
            boot_id,
            node_start: clock.now(),
            clock,
            started: Instant::now(),
            skipped: AtomicI64::new(0),
            next_id: AtomicU64::new(1),
            hubs: Mutex::default(),
            stream_registry: Mutex::new(StreamRegistry::new(boot_id)),
            deleted_hubs: watch::Sender::default(),
            names_awaited_until: AtomicI64::new(0),
            earlier_deadline: Notify::new(),
            awaited_deadline: AtomicI64::new(i64::MAX),
        }
    }

    /// Random id that the node chooses at each start.
    pub(crate) fn boot_id(&self) -> u64 {
        self.boot_id
    }

    pub(crate) fn uptime(&self) -> Uptime {
        Uptime(self.skipped.load(Ordering::Relaxed)) + self.started.elapsed()
    }

    /// Moves the clock of a test server forward. Leases and pauses follow it, but the timeouts of leased activities do not.
    pub(crate) fn skip_to(&self, time: i64) {
        let mut hubs = self.hubs.lock();
        let nanos = time.saturating_sub(self.clock.now()).max(0);
        hubs.values_mut().for_each(|queue| queue.postpone_starts(duration(nanos)));
        self.skipped.fetch_add(nanos, Ordering::Relaxed);
        self.clock.advance_to(time);
        self.earlier_deadline.notify_one();
    }

    fn now(&self) -> ClockReading {
        ClockReading { uptime: self.uptime(), wall: WallTime(self.clock.now()) }
    }

    /// Returns a new id for a lease or a worker stream.
    pub(crate) fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Runs a function on the queue of a task hub. The function must be short, because it holds the lock of all queues.
    pub(crate) fn with_hub<T>(&self, hub: HubId, f: impl FnOnce(&mut HubQueue) -> T) -> T {
        let (result, deadline_moved) = {
            let mut hubs = self.hubs.lock();
            let tables = hubs.entry(hub).or_insert_with(|| self.new_queue());
            tables.now = self.now();
            let result = f(tables);
            if cfg!(any(debug_assertions, feature = "testing")) {
                tables.check_after_change();
            }
            let after = tables.next_deadline();
            // A late event for a deleted task hub may have created this queue again. An empty queue must not remain.
            if tables.is_unused() && self.deleted_hubs.borrow().contains(&hub) {
                hubs.remove(&hub);
            }
            (
                result,
                after.is_some_and(|next| next.0 < self.awaited_deadline.load(Ordering::Relaxed)),
            )
        };
        if deadline_moved {
            self.earlier_deadline.notify_one();
        }
        result
    }

    fn new_queue(&self) -> HubQueue {
        let mut queue = HubQueue::new(self.lease_times);
        let until = Uptime(self.names_awaited_until.load(Ordering::Relaxed));
        if self.uptime() < until {
            queue.wait_for_names(until);
        }
        queue
    }

    /// Gives the workers of all task hubs time to return and to show their names. The names are only in memory, so this
    /// node may lack those of a healthy worker (R4.31, R10.17).
    pub(crate) fn wait_for_names(&self) {
        let until = self.uptime() + RESTART_TIME;
        self.names_awaited_until.fetch_max(until.0, Ordering::Relaxed);
        for hub in self.hub_ids() {
            self.with_hub(hub, |queue| queue.wait_for_names(until));
        }
    }

    /// Numbers of the task hubs that have a queue.
    pub(crate) fn hub_ids(&self) -> Vec<HubId> {
        self.hubs.lock().keys().copied().collect()
    }

    /// Numbers of the task hubs whose queues meet a condition.
    pub(crate) fn hub_ids_where(&self, condition: impl Fn(&HubQueue) -> bool) -> Vec<HubId> {
        self.hubs.lock().iter().filter(|(_, it)| condition(it)).map(|(hub, _)| *hub).collect()
    }

    /// Removes the queue of a deleted task hub, so that no item of it is sent. Its worker streams end.
    pub(crate) fn delete_hub(&self, hub: HubId) {
        self.deleted_hubs.send_modify(|deleted| {
            deleted.insert(hub);
        });
        self.hubs.lock().remove(&hub);
    }

    /// Waits until a task hub is deleted.
    pub(crate) async fn hub_deleted(&self, hub: HubId) {
        let mut deleted = self.deleted_hubs.subscribe();
        // Waiting fails only if the sender of the channel is dropped. `self` owns the sender.
        let _ = deleted.wait_for(|deleted| deleted.contains(&hub)).await;
    }

    /// Whether workers still have items that this node has sent. After
    /// [`Dispatch::begin_drain`](crate::dispatch::Dispatch::begin_drain), also true while any leader still has credit for a
    /// worker of this node.
    pub(crate) fn is_busy(&self) -> bool {
        self.hubs.lock().values().any(HubQueue::is_busy) || self.stream_registry.lock().is_busy()
    }

    /// Counts the work items and worker streams of each task hub.
    pub(crate) fn loads(&self) -> Vec<(HubId, HubLoad)> {
        let load = |queue: &HubQueue| HubLoad {
            items: WorkKind::ALL.map(|kind| queue.counts(kind)),
            limited: WorkKind::ALL.map(|kind| queue.waiting.count_limited(kind)),
            oldest: WorkKind::ALL
                .map(|kind| queue.waiting.ready(kind).oldest().map(|since| since.0)),
            streams: queue.streams.local(),
            silent_streams: queue.streams.local_silent(),
            harmful: queue.harmful_items(),
            overdue: queue.overdue_activities().iter().map(|it| it.count).sum(),
            ..HubLoad::default()
        };
        let mut hubs = self.hubs.lock();
        let now = self.now();
        hubs.values_mut().for_each(|queue| queue.now = now);
        hubs.iter().map(|(hub, queue)| (*hub, load(queue))).collect()
    }

    /// Counts the waiting and leased work items of a task hub. Omits the items that wait for a limit, because more workers
    /// would not help them.
    pub(crate) fn count_items(&self, hub: HubId) -> HubBacklog {
        let hubs = self.hubs.lock();
        let Some(queue) = hubs.get(&hub) else { return HubBacklog::default() };
        let [turns, activities, entities] = WorkKind::ALL.map(|kind| {
            let (waiting, leased) = queue.counts(kind);
            (waiting + leased) as u64
        });
        HubBacklog { turns, activities, entities }
    }

    /// When the next lease or pause ends.
    pub(crate) fn next_deadline(&self) -> Option<Uptime> {
        let hubs = self.hubs.lock();
        let next = hubs.values().filter_map(HubQueue::next_deadline).min();
        self.awaited_deadline.store(next.unwrap_or(Uptime::NEVER).0, Ordering::Relaxed);
        next
    }
}

/// Number of open (unfinished) work items of a task hub. Includes both waiting and leased items.
/// An entity with operations counts as one item.
pub type HubBacklog = Work;

/// How many work items and worker streams a task hub has on this node. The value can also be the sum of several task
/// hubs.
#[derive(Clone, Debug, Default)]
pub(crate) struct HubLoad {
    /// For each kind of work: how many items wait for a worker, and how many are leased.
    pub(crate) items: [(usize, usize); WorkKind::COUNT],
    /// For each kind of work: how many items wait for a limit.
    pub(crate) limited: [usize; WorkKind::COUNT],
    /// For each kind of work: time at which the oldest ready item became ready, in nanoseconds since the Unix epoch.
    pub(crate) oldest: [Option<i64>; WorkKind::COUNT],
    /// How many worker streams are open at the gateway of this node.
    pub(crate) streams: usize,
    pub(crate) silent_streams: usize,
    pub(crate) harmful: Vec<HarmfulItems>,
    /// How many activities run far longer than others of their name.
    pub(crate) overdue: u64,
    /// How many orchestrations are held. Only the gauges read this number from the rows.
    pub(crate) held: u64,
    pub(crate) hold_groups: Vec<HoldGroup>,
    /// The longest time for which an orchestration has waited for its compensation, in nanoseconds.
    pub(crate) longest_compensation: i64,
    /// The longest time for which the server has retried an activity, in nanoseconds.
    pub(crate) longest_retry: i64,
    /// How many schedules have a long gap that needs attention.
    pub(crate) schedules_with_gaps: u64,
}

impl HubLoad {
    /// Whether there are waiting items, leased items or worker streams.
    pub(crate) fn has_any(&self) -> bool {
        self.held > 0
            || self.longest_compensation > 0
            || self.longest_retry > 0
            || self.schedules_with_gaps > 0
            || self.streams > 0
            || self.items != HubLoad::default().items
            || self.limited != [0; WorkKind::COUNT]
    }

    /// Adds the work items and worker streams of another task hub.
    pub(crate) fn add(&mut self, other: &HubLoad) {
        self.streams += other.streams;
        self.silent_streams += other.silent_streams;
        self.harmful.extend_from_slice(&other.harmful);
        self.overdue += other.overdue;
        self.held += other.held;
        self.hold_groups.extend_from_slice(&other.hold_groups);
        self.schedules_with_gaps += other.schedules_with_gaps;
        self.longest_compensation = self.longest_compensation.max(other.longest_compensation);
        self.longest_retry = self.longest_retry.max(other.longest_retry);
        for kind in 0..WorkKind::COUNT {
            let (waiting, leased) = other.items[kind];
            self.items[kind].0 += waiting;
            self.items[kind].1 += leased;
            self.limited[kind] += other.limited[kind];
            self.oldest[kind] = self.oldest[kind].into_iter().chain(other.oldest[kind]).min();
        }
    }
}
