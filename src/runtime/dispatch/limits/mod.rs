//! Enforces the limits of task hubs (`durahub hub rule`, invariant S17).
//!
//! 1. Before the leader sends an item to which a limit applies, it looks for the item's *permit* ([`gate`]). Without a
//!    permit, the item waits in a limit queue.
//! 2. A task of the partition's leader requests permits from the metadata group ([`keeper`]), which counts them for the
//!    whole cluster.
//! 3. An activity or entity batch keeps its permit until its lease ends. An orchestration keeps it until it ends.
//!
//! A worker can continue an item after its stream has ended, or after the leader has failed. Such a *lost* item keeps its
//! permit and is not sent again, until its result arrives or the grace period of its limits is over.
//!
//! Lock order: first a [`PermitTable`], then [`WaitingQueues`], then rows or queues.

mod gate;
pub(crate) mod keeper;
mod waiting;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use durahub_proto::own;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;

pub(super) use self::gate::LimitedWork;
use self::waiting::WaitingQueues;
use crate::dispatch::queue::{LimitQueueKey, RunState, WorkKey, WorkKind};
use crate::dispatch::work_queues::WorkQueues;
use crate::partition::Partitions;
use crate::partition::state_machine::{EngineView, Partition};
use durahub_base::clock::Clock;
use durahub_base::collections::HashMap;
use durahub_engine::state::{CounterKey, PermitKey, WorkLimits};
use durahub_engine::{HubId, InstanceKey, read};

/// A starting node waits this long for the current limits. Afterwards it uses the limits in its own rows.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The node reads the limits, and the next few counters, at this interval, because a replica that catches up from a snapshot reports no changes.
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// The limits of all task hubs, and the permits of the partitions that this node leads.
pub struct Limiter {
    clock: Clock,
    partitions: Partitions,
    queues: Arc<WorkQueues>,
    metadata: OnceLock<Partition>,
    limits: RwLock<BTreeMap<HubId, Arc<WorkLimits>>>,
    /// Whether this node has seen a limit or a permit. Until then, limits cost a work item only the read of this flag.
    is_used: AtomicBool,
    /// Whether the node has not read the limits yet. It then sends no work items.
    is_loading: AtomicBool,
    pub(super) limits_changed: Notify,
    /// By the number of the partition.
    permits: RwLock<BTreeMap<u32, Arc<PartitionPermits>>>,
}

/// The permits of one partition, during one term of its leader.
#[derive(Default)]
pub(crate) struct PartitionPermits {
    table: Mutex<PermitTable>,
    waiting: Mutex<WaitingQueues>,
    /// Wakes the [`keeper`].
    wake: Notify,
    /// Time of the keeper's next search, in nanoseconds since the Unix epoch. 0 while the keeper has something to do, and
    /// `None` while it only waits for events.
    next_search: Mutex<Option<i64>>,
}

impl PartitionPermits {
    fn wake_keeper(&self) {
        *self.next_search.lock() = Some(0);
        self.wake.notify_one();
    }
}

/// A work item and the number of its task hub.
type ItemKey = (HubId, WorkKey);

#[derive(Default)]
struct PermitTable {
    /// Whether `permits` contains the permits of the earlier leaders.
    is_loaded: bool,
    permits: HashMap<ItemKey, Permit>,
    /// Permits that the keeper must check once.
    changed: Vec<ItemKey>,
    /// Unused and lost permits. The keeper checks them repeatedly.
    watched: BTreeSet<ItemKey>,
}

struct Permit {
    key: PermitKey,
    /// Longest grace period of the limits that count the permit, in nanoseconds. `None` if they only have rates.
    grace: Option<i64>,
    state: PermitState,
}

enum PermitState {
    /// The item came from this queue, and waits for a worker.
    Unused(Arc<LimitQueueKey>),
    InUse,
    /// A worker may be running the item until this time, in nanoseconds since the Unix epoch.
    Lost(i64),
    /// Like `Lost`, for an activity that has failed because of its timeout.
    TimedOut(i64),
    /// The lease has ended.
    Free,
}

impl From<WorkKind> for own::WorkKind {
    fn from(kind: WorkKind) -> own::WorkKind {
        match kind {
            WorkKind::Turn => own::WorkKind::Orchestrator,
            WorkKind::Activity => own::WorkKind::Activity,
            WorkKind::Entity => own::WorkKind::Entity,
        }
    }
}

/// Returns the value of [`Permit::grace`].
fn grace_of(limits: &WorkLimits, counters: &[CounterKey]) -> Option<i64> {
    let counting =
        counters.iter().filter_map(|it| limits.of(it)).filter(|it| it.concurrent.is_some());
    counting.map(|limit| limit.grace().as_nanos().try_into().unwrap_or(i64::MAX)).max()
}

impl Limiter {
    pub(super) fn new(clock: Clock, partitions: Partitions, queues: Arc<WorkQueues>) -> Limiter {
        Limiter {
            clock,
            partitions,
            queues,
            metadata: Default::default(),
            limits: Default::default(),
            is_used: Default::default(),
            is_loading: Default::default(),
            limits_changed: Default::default(),
            permits: Default::default(),
        }
    }

    pub(super) fn is_loading(&self) -> bool {
        self.is_loading.load(Ordering::Acquire)
    }

    /// Returns the limits of a task hub. `None` if it has none.
    pub(super) fn limits_of(&self, hub: HubId) -> Option<Arc<WorkLimits>> {
        self.is_used.load(Ordering::Acquire).then(|| self.limits.read().get(&hub).cloned())?
    }

    /// Like [`Limiter::limits_of`], but waits while a starting node reads the limits.
    pub(super) async fn loaded_limits_of(&self, hub: HubId) -> Option<Arc<WorkLimits>> {
        while self.is_loading() {
            tokio::time::sleep(keeper::REPEAT_PAUSE).await;
        }
        self.limits_of(hub)
    }

    fn permits_of(&self, partition: &Partition) -> Option<Arc<PartitionPermits>> {
        self.permits.read().get(&partition.id().0).cloned()
    }

    /// Describes the limits that apply to a name in lower case.
    pub(super) fn describe(&self, hub: HubId, kind: WorkKind, name: &str) -> String {
        let limits = self.limits_of(hub).unwrap_or_default();
        let texts = limits.matching(kind.into(), name).map(|limit| limit.settings.to_string());
        texts.collect::<Vec<_>>().join("; ")
    }

    /// Creates the empty table of a partition whose term begins.
    pub(crate) fn begin_term(&self, partition: &Partition) -> Arc<PartitionPermits> {
        let permits = Arc::<PartitionPermits>::default();
        self.permits.write().insert(partition.id().0, permits.clone());
        permits
    }

    /// Forgets the permits of a partition that this node no longer leads. The next leader takes them over.
    pub(crate) fn end_term(&self, partition: &Partition) {
        self.permits.write().remove(&partition.id().0);
    }

    /// Returns the earliest time at which a keeper can request permits, in nanoseconds since the Unix epoch.
    pub(super) fn next_search(&self) -> Option<i64> {
        // The keepers begin with the first limit. Until then, they search for nothing, even if they are woken.
        if !self.is_used.load(Ordering::Acquire) {
            return None;
        }
        self.permits.read().values().filter_map(|permits| *permits.next_search.lock()).min()
    }

    /// Wakes the keepers whose items wait for this counter.
    pub(super) fn counter_changed(&self, hub: HubId, key: CounterKey) {
        let counter = (hub, key);
        for permits in self.all_permits() {
            if permits.waiting.lock().mark_due(&counter) {
                permits.wake_keeper();
            }
        }
    }

    fn all_permits(&self) -> Vec<Arc<PartitionPermits>> {
        self.permits.read().values().cloned().collect()
    }

    /// Stops the dispatch until the returned future has read the limits from `metadata`. The future then keeps the limits
    /// up to date. `dispatch_ready` sends the ready items of a task hub.
    pub fn follow_limits(
        self: Arc<Self>,
        metadata: Partition,
        dispatch_ready: impl Fn(HubId),
    ) -> impl Future<Output = ()> {
        self.metadata.get_or_init(|| metadata.clone());
        self.is_loading.store(true, Ordering::Release);
        async move {
            let caught_up = async {
                while !matches!(metadata.prepare_read().await, Ok(true)) {
                    tokio::time::sleep(keeper::REPEAT_PAUSE).await;
                }
            };
            let _ = tokio::time::timeout(FIRST_READ_TIMEOUT, caught_up).await;
            self.read_limits(&metadata);
            self.read_frozen_hubs(&metadata);
            self.is_loading.store(false, Ordering::Release);
            self.queues.hub_ids().into_iter().for_each(&dispatch_ready);
            loop {
                let _ = tokio::time::timeout(READ_INTERVAL, self.limits_changed.notified()).await;
                self.read_limits(&metadata);
                self.read_frozen_hubs(&metadata).into_iter().for_each(&dispatch_ready);
            }
        }
    }

    /// Tells the queues whether their task hubs are frozen. Returns the task hubs for which this has changed.
    fn read_frozen_hubs(&self, metadata: &Partition) -> Vec<HubId> {
        let frozen = metadata.try_read_stale(|rows| read::frozen_hubs(&EngineView(rows)));
        let Some(frozen) = frozen.map(BTreeSet::from_iter) else { return Vec::new() };
        let known = BTreeSet::from_iter(self.queues.hub_ids_where(|queue| queue.is_frozen));
        let changed: Vec<_> = frozen.symmetric_difference(&known).copied().collect();
        for hub in &changed {
            self.queues.with_hub(*hub, |queue| queue.is_frozen = frozen.contains(hub));
        }
        changed
    }

    /// The metadata group. `None` while the node starts.
    pub(crate) fn metadata(&self) -> Option<&Partition> {
        self.metadata.get()
    }

    /// Copies the limits from this node's rows of the metadata group.
    pub(crate) fn read_limits(&self, metadata: &Partition) {
        let mut has_changed = false;
        // The write lock is part of the read, so that an older copy cannot replace a newer one.
        metadata.try_read_stale(|rows| {
            let stored = read::work_limits(&EngineView(rows));
            if stored.is_empty() && !self.is_used.load(Ordering::Acquire) {
                return;
            }
            let limits = stored.into_iter().map(|(hub, limits)| (hub, Arc::new(limits)));
            let (limits, mut known) = (limits.collect(), self.limits.write());
            has_changed = *known != limits;
            *known = limits;
            self.is_used.store(true, Ordering::Release);
        });
        if self.is_used.load(Ordering::Acquire) {
            for permits in self.all_permits() {
                match has_changed {
                    true => permits.waiting.lock().is_outdated = true,
                    false => permits.waiting.lock().mark_some_due(),
                }
                permits.wake_keeper();
            }
        }
        let mut hubs = self.queues.hub_ids_where(|queue| queue.rules.limits.is_some());
        hubs.extend(self.limits.read().keys());
        for hub in hubs {
            self.queues.with_hub(hub, |queue| queue.rules.limits = self.limits_of(hub));
        }
    }

    /// Frees the permit of an item whose lease has ended. After an expired lease, the permit counts as lost.
    pub(super) fn end_permit_lease(&self, hub: HubId, key: WorkKey, run: RunState) {
        self.change_permit((hub, key), |permit| {
            let until = self.clock.now().saturating_add(permit.grace.unwrap_or(0));
            permit.state = match (&permit.state, run) {
                (PermitState::InUse, RunState::Unknown) => PermitState::Lost(until),
                (PermitState::InUse, RunState::GoesOn) => PermitState::TimedOut(until),
                (PermitState::InUse, RunState::Over) => PermitState::Free,
                _ => return,
            };
        });
    }

    /// Frees the permit of a lost activity whose result has arrived.
    pub(super) fn free_lost_permit(&self, hub: HubId, key: &WorkKey) {
        if self.is_used.load(Ordering::Acquire) {
            self.change_permit((hub, key.clone()), |permit| {
                if matches!(permit.state, PermitState::Lost(_) | PermitState::TimedOut(_)) {
                    permit.state = PermitState::Free;
                }
            });
        }
    }

    /// Lets the keeper check the permit of an orchestration that has ended, or that was replaced or deleted.
    pub(super) fn check_instance_permit(&self, at: &InstanceKey) {
        if self.is_used.load(Ordering::Acquire) {
            let key = WorkKey::Turn { instance: at.instance.as_str().into() };
            self.change_permit((at.hub, key), |_| ());
        }
    }

    fn change_permit(&self, item: ItemKey, change: impl FnOnce(&mut Permit)) {
        let partition = self.partitions.of(item.0, item.1.instance());
        let Some(permits) = self.permits_of(partition) else { return };
        let mut table = permits.table.lock();
        if let Some(permit) = table.permits.get_mut(&item) {
            change(permit);
            table.changed.push(item);
            permits.wake_keeper();
        }
    }

    /// Frees the permits of a deleted task hub. Its queue is gone, so no lease of it will end.
    pub(super) fn free_hub_permits(&self, hub: HubId) {
        for permits in self.all_permits() {
            let PermitTable { permits: held, changed, .. } = &mut *permits.table.lock();
            for (item, permit) in held.iter_mut().filter(|(item, _)| item.0 == hub) {
                permit.state = PermitState::Free;
                changed.push(item.clone());
            }
            permits.wake_keeper();
        }
    }
}
