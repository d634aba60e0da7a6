//! The task of a partition's leader that acquires and releases the permits of the partition.
//!
//! The task first *takes over*: it stores a new fencing token and reads the stored permits. It does so again after a
//! command with an unknown outcome. So no late command can change the permits without the knowledge of the task.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use durahub_cluster::Error;
use durahub_engine::command::{PermitRequest, UpdatePermits};
use durahub_engine::state::{PermitKey, PermitRank, PermitRecord};
use durahub_engine::{
    Command, HubId, InstanceKey, InstanceSizes, PermitLedger, Reply, decode_answer, read,
};

use super::gate::{current_permit_key, item_of};
use super::waiting::{Counter, QueueKey, WaitingQueues};
use super::{ItemKey, Limiter, PartitionPermits, Permit, PermitState, PermitTable, grace_of};
use crate::dispatch::queue::{HubQueue, ItemStatus, LimitQueueKey, WorkKind};
use crate::partition::state_machine::{EngineView, LocalRows, Partition, VersionGate as _};

/// Pause after an error, and after a command that has changed no permit.
pub(super) const REPEAT_PAUSE: Duration = Duration::from_millis(20);
/// Time between two checks of the unused and the lost permits, in nanoseconds.
const WATCH_INTERVAL: i64 = 100_000_000;
/// Longest time between two batches of items that need a new check, in nanoseconds.
const RECHECK_INTERVAL: i64 = 10_000_000;
/// Maximum number of permits that the task reads, checks or requests at a time.
const BATCH: usize = 256;

struct PermitKeeper {
    limiter: Arc<Limiter>,
    /// Sends the ready items of a task hub.
    dispatch_ready: Box<dyn Fn(HubId) + Send + Sync>,
    partition: Partition,
    metadata: Partition,
    permits: Arc<PartitionPermits>,
    /// The fencing token. `None` until the task has taken over.
    owner: Option<u64>,
    /// Stored permits that the task has removed from its table.
    releases: Vec<PermitKey>,
    /// Queues that get no permits until their unused permits are gone.
    paused: BTreeSet<QueueKey>,
    /// Queues from before a change of the limits. Their items need a new check.
    outdated: Vec<QueueKey>,
    /// Whether an item may be parked without a reason.
    must_unpark: bool,
}

/// The result of a search for possible requests.
#[derive(Default)]
struct Round {
    requests: Vec<(Arc<LimitQueueKey>, PermitRequest)>,
    /// Number of items that the search has taken from their queues.
    taken: usize,
    /// Number of checks of the ledger.
    checks: usize,
    /// Time of the next search, in nanoseconds since the Unix epoch, unless an event comes earlier.
    next: Option<i64>,
}

impl Round {
    fn repeat_at(&mut self, time: Option<i64>) {
        self.next = self.next.into_iter().chain(time).min();
    }

    /// Adds a request for one item. Without an item, the request lets the partition queue.
    fn request(
        &mut self,
        (hub, queue): QueueKey,
        item: Option<PermitKey>,
        rank: Option<PermitRank>,
    ) {
        if let Some((last, request)) = self.requests.last_mut()
            && (request.hub, &*last, request.has_more) == (hub, &queue, false)
            && item.is_some()
        {
            return request.items.extend(item);
        }
        let (revision, counters, has_more) =
            (queue.revision, queue.counters.clone(), item.is_none());
        let items = item.into_iter().collect();
        self.requests
            .push((queue, PermitRequest { hub, revision, counters, items, has_more, rank }));
    }
}

/// Keeps the permits of a partition until the future is dropped. The queues must contain the leases of the previous leader.
pub(crate) async fn run(
    limiter: Arc<Limiter>,
    dispatch_ready: impl Fn(HubId) + Send + Sync + 'static,
    partition: Partition,
    permits: Arc<PartitionPermits>,
) {
    let Some(metadata) = limiter.metadata.get().cloned() else { return };
    let has_permits = !read::permits(&LocalRows(&metadata), partition.id().0, None, 1).is_empty();
    limiter.is_used.fetch_or(has_permits, Ordering::AcqRel);
    while !limiter.is_used.load(Ordering::Acquire) {
        permits.wake.notified().await;
    }
    let mut keeper = PermitKeeper {
        limiter,
        dispatch_ready: Box::new(dispatch_ready),
        partition,
        metadata,
        permits,
        owner: None,
        releases: Vec::new(),
        paused: BTreeSet::new(),
        outdated: Vec::new(),
        must_unpark: false,
    };
    loop {
        if let Err(error) = keeper.step().await {
            // If the metadata group has lost its quorum, `node/readiness.rs` reports that.
            let partition = keeper.partition.id();
            tracing::debug!(%partition, %error, "cannot update the permits now; the leader will try again");
            keeper.owner = None;
            tokio::time::sleep(REPEAT_PAUSE).await;
        }
    }
}

impl PermitKeeper {
    /// Proposes one command, or waits until a command may be necessary.
    async fn step(&mut self) -> Result<(), Error> {
        let Some(owner) = self.owner else { return self.take_over().await };
        let Round { requests, taken, next, .. } = self.search();
        let needs_command = !requests.is_empty() || !self.releases.is_empty();
        if needs_command {
            let (queues, requests): (Vec<_>, Vec<_>) = requests.into_iter().unzip();
            let releases = std::mem::take(&mut self.releases);
            let is_idle = releases.is_empty();
            let command =
                UpdatePermits { owner, releases, requests: requests.clone(), ..Default::default() };
            let granted = self.propose(command).await?;
            let is_idle = is_idle && granted.iter().all(|count| *count == 0);
            for ((queue, request), count) in queues.iter().zip(requests).zip(granted) {
                self.add_permits(queue, request, count as usize);
            }
            self.unpark();
            // The next search must see this command. If the clock of the metadata group's leader is behind, the search
            // can still expect permits that the engine refuses.
            self.metadata.prepare_read().await?;
            if is_idle {
                tokio::time::sleep(REPEAT_PAUSE).await;
            }
        }
        self.unpark();
        if !needs_command && taken == 0 {
            *self.permits.next_search.lock() = next;
            tokio::select! {
                () = self.permits.wake.notified() => {}
                () = self.limiter.clock.sleep_until(next.unwrap_or_default()), if next.is_some() => {}
            }
            *self.permits.next_search.lock() = Some(0);
        }
        tokio::task::yield_now().await;
        Ok(())
    }

    /// Returns for each request how many items have got a permit.
    async fn propose(&self, command: UpdatePermits) -> Result<Vec<u32>, Error> {
        let command = UpdatePermits { partition: self.partition.id().0, ..command };
        let command =
            self.metadata.encode(Command::UpdatePermits(command), &InstanceSizes::DEFAULT);
        let reply = self.metadata.propose(command).await?;
        match decode_answer(reply) {
            Some(Ok(Reply::Permits { granted })) => Ok(granted),
            other => Err(Error::Unavailable(format!("the reply is {other:?}"))),
        }
    }

    async fn take_over(&mut self) -> Result<(), Error> {
        let (owner, number) = (self.limiter.clock.entropy(), self.partition.id().0);
        // The first check keeps a former leader from disturbing its successor. After the second check, a successor can
        // only take over later than this task.
        self.partition.confirm_leadership().await?;
        self.propose(UpdatePermits { owner, takes_over: true, ..Default::default() }).await?;
        self.partition.confirm_leadership().await?;
        self.releases.clear();
        let mut last = None;
        loop {
            let after = last.as_ref();
            let stored = self
                .metadata
                .read(|rows| read::permits(&EngineView(rows), number, after, BATCH))
                .await?;
            let Some(permit) = stored.last() else { break };
            last = Some(permit.key.clone());
            self.limiter.read_limits(&self.metadata);
            stored.into_iter().for_each(|permit| self.load_permit(permit));
            tokio::task::yield_now().await;
        }
        self.permits.table.lock().is_loaded = true;
        self.permits.waiting.lock().is_outdated = true;
        (self.owner, self.must_unpark) = (Some(owner), true);
        Ok(())
    }

    fn load_permit(&mut self, PermitRecord { key, counters }: PermitRecord) {
        let limiter @ Limiter { queues, clock, .. } = &*self.limiter;
        let (table, item) = (&mut *self.permits.table.lock(), (key.hub, item_of(&key)));
        if table.permits.get(&item).is_some_and(|known| known.key == key) {
            return;
        }
        // After the first load, an unknown permit stems from a command of this task whose reply was lost.
        if table.is_loaded || !self.may_be_running(&item, &key) {
            return self.releases.push(key);
        }
        let grace = limiter.limits_of(key.hub).and_then(|it| grace_of(&it, &counters)).unwrap_or(0);
        let is_running = item.1.kind() == WorkKind::Turn
            || queues.with_hub(key.hub, |queue| queue.leases.attach_permit(&item.1, None));
        let state = match is_running {
            true => PermitState::InUse,
            false => PermitState::Lost(clock.now().saturating_add(grace)),
        };
        table.changed.extend((!is_running).then(|| item.clone()));
        table.permits.insert(item, Permit { key, grace: Some(grace), state });
    }

    /// Adds the permits of the first `count` items of a request to the table.
    fn add_permits(&self, queue: &Arc<LimitQueueKey>, request: PermitRequest, count: usize) {
        let limits = self.limiter.limits_of(request.hub).unwrap_or_default();
        // After a change of the limits, the permit is released unused. The task must then assume a stored record.
        let grace = match limits.revision == request.revision {
            true => grace_of(&limits, &request.counters),
            false => Some(0),
        };
        let mut table = self.permits.table.lock();
        for key in request.items.into_iter().take(count) {
            let (item, state) = ((key.hub, item_of(&key)), PermitState::Unused(queue.clone()));
            table.watched.insert(item.clone());
            table.permits.insert(item, Permit { key, grace, state });
        }
    }

    /// Returns the parked items to the items that wait for a worker.
    fn unpark(&mut self) {
        if !std::mem::take(&mut self.must_unpark) {
            return;
        }
        let parked = WorkKind::ALL.map(|kind| LimitQueueKey::parked(self.partition.id().0, kind));
        for hub in self.limiter.queues.hub_ids() {
            self.limiter.queues.with_hub(hub, |it| {
                parked.each_ref().map(|key| it.waiting.release_limit_queue(key, usize::MAX))
            });
            (self.dispatch_ready)(hub);
        }
    }

    /// Finds the permits to release, and the permits that the limits would grant now.
    fn search(&mut self) -> Round {
        let (now, mut round) = (self.limiter.clock.now(), Round::default());
        let busy_queues = self.check_permits(now, &mut round);
        let metadata = self.metadata.clone();
        let rows = LocalRows(&metadata);
        let mut ledger = PermitLedger::new(&rows, self.partition.id().0, now);
        ledger.forgets_wrong_times = true;
        self.releases.iter().for_each(|permit| ledger.release(permit));
        let permits = self.permits.clone();
        let waiting = &mut *permits.waiting.lock();
        if waiting.is_outdated {
            *waiting = self.collect_queues();
        }
        for counter in ledger.used_counters() {
            waiting.mark_due(counter);
        }
        self.paused.extract_if(.., |it| !busy_queues.contains(it)).for_each(|it| waiting.add(it));
        while round.checks < BATCH
            && let Some(counter) = waiting.take_due(now)
        {
            self.request_permits(&mut ledger, waiting, &counter, &busy_queues, &mut round);
        }
        round.repeat_at(waiting.next_due(now));
        // In small batches, the new checks delay no other work.
        let mut rechecked = 0;
        while let Some((hub, queue)) = self.outdated.last()
            && rechecked < BATCH
        {
            let release =
                |it: &mut HubQueue| it.waiting.release_limit_queue(queue, BATCH - rechecked);
            rechecked += self.limiter.queues.with_hub(*hub, release);
            self.outdated.pop_if(|_| rechecked < BATCH);
        }
        round.repeat_at((rechecked > 0).then(|| now.saturating_add(RECHECK_INTERVAL)));
        self.must_unpark |= round.taken + rechecked > 0;
        round
    }

    /// Removes the permits that are no longer needed from the table. Returns the queues that have unused permits. They
    /// get no further permits, or their items would start in a burst when a worker becomes free.
    fn check_permits(&mut self, now: i64, round: &mut Round) -> BTreeSet<QueueKey> {
        let permits = self.permits.clone();
        let PermitTable { permits, changed, watched, .. } = &mut *permits.table.lock();
        let mut busy_queues = BTreeSet::new();
        watched.extend(changed.drain(changed.len().saturating_sub(BATCH)..));
        watched.retain(|item| {
            let Some(permit) = permits.get_mut(item) else { return false };
            // The worker of a lost item can get its lease back (R10.5).
            if matches!(permit.state, PermitState::Lost(_))
                && item.1.kind() != WorkKind::Turn
                && self.limiter.queues.with_hub(item.0, |it| it.leases.attach_permit(&item.1, None))
            {
                permit.state = PermitState::InUse;
            }
            if !self.is_needed(item, permit, now) {
                self.must_unpark = true;
                self.releases.extend(permits.remove(item).map(|permit| permit.key));
                return false;
            }
            if let PermitState::Unused(queue) = &permit.state {
                busy_queues.insert((item.0, queue.clone()));
            }
            !matches!(permit.state, PermitState::InUse)
        });
        round.repeat_at((!watched.is_empty()).then(|| now.saturating_add(WATCH_INTERVAL)));
        round.repeat_at((!changed.is_empty()).then_some(now));
        busy_queues
    }

    fn is_needed(&self, item: &ItemKey, permit: &Permit, now: i64) -> bool {
        let is_current = || self.current_key(item).as_ref() == Some(&permit.key);
        match &permit.state {
            PermitState::Free => false,
            // A worker continues an activity even if its orchestration was terminated.
            PermitState::InUse => item.1.kind() != WorkKind::Turn || is_current(),
            PermitState::TimedOut(until) => now < *until,
            PermitState::Lost(until) => now < *until && self.may_be_running(item, &permit.key),
            PermitState::Unused(queue) => {
                let limits = self.limiter.limits_of(item.0);
                let status = self.status_unless_frozen(item);
                // An item that is in a limit queue again would never use its permit.
                let can_start =
                    status.is_some_and(|it| it.accepting > 0 && it.limited_name.is_none());
                limits.is_some_and(|it| it.revision == queue.revision) && can_start && is_current()
            }
        }
    }

    /// Whether the work of a permit is still open, or is an activity whose orchestration has not waited for it.
    fn may_be_running(&self, item: &ItemKey, key: &PermitKey) -> bool {
        let is_left_behind = || {
            let at = InstanceKey::new(key.hub, &*key.instance);
            let record = self.partition.read_stale(|rows| read::head(&EngineView(rows), &at));
            // The record does not say which activity an operator has sent again or has answered.
            record.is_none_or(|it| {
                it.is_terminal()
                    || it.generation() != key.generation
                    || !it.interventions().made().is_empty()
            })
        };
        self.current_key(item).as_ref() == Some(key)
            || item.1.kind() == WorkKind::Activity && is_left_behind()
    }

    fn current_key(&self, (hub, key): &ItemKey) -> Option<PermitKey> {
        self.partition.read_stale(|rows| current_permit_key(&EngineView(rows), *hub, key))
    }

    fn has_worker(&self, item: &ItemKey) -> bool {
        self.status_unless_frozen(item).is_some_and(|status| status.accepting > 0)
    }

    /// The items of a frozen task hub get no permits. In a restored cluster, they would count as running.
    fn status_unless_frozen(&self, (hub, key): &ItemKey) -> Option<ItemStatus> {
        self.limiter
            .queues
            .with_hub(*hub, |queue| if queue.is_frozen { None } else { queue.item_status(key) })
    }

    /// Finds all limit queues of the partition.
    fn collect_queues(&mut self) -> WaitingQueues {
        let (queues, number) = (&self.limiter.queues, self.partition.id().0);
        let (mut hubs, mut waiting) = (queues.hub_ids(), WaitingQueues::default());
        hubs.sort_unstable();
        for hub in hubs {
            queues.with_hub(hub, |it| {
                it.waiting.limit_queues(number).for_each(|key| waiting.add((hub, key.clone())))
            });
        }
        self.outdated.clear();
        waiting
    }

    /// Parks the items that wait for a counter as far as the ledger allows, and adds their requests to `round`.
    ///
    /// An item can need several counters. For example, `charge` has a limit of its own and one for each tenant. Its queue waits in the
    /// line of the counter that has last refused it, so a full tenant blocks no other one.
    fn request_permits(
        &mut self,
        ledger: &mut PermitLedger<'_>,
        waiting: &mut WaitingQueues,
        counter: &Counter,
        busy_queues: &BTreeSet<QueueKey>,
        round: &mut Round,
    ) {
        let (limiter, hub) = (self.limiter.clone(), counter.0);
        let revision = limiter.limits_of(hub).map_or(0, |it| it.revision);
        while let Some((queue, best, has_others)) = waiting.first(counter) {
            if round.checks >= BATCH {
                // The next round continues here.
                waiting.mark_due(counter);
                return;
            }
            round.checks += 1;
            let key = (hub, queue.clone());
            let Some(rank) = limiter.queues.with_hub(hub, |it| it.waiting.limit_rank(&queue))
            else {
                // The queue is empty.
                waiting.remove_first(counter, queue.priority);
                continue;
            };
            if queue.revision != revision {
                // The limits have changed, so its items may belong to other queues.
                waiting.remove_first(counter, queue.priority);
                self.outdated.push(key);
                continue;
            }
            if busy_queues.contains(&key) {
                // Earlier items of this queue have not used their permits yet.
                waiting.remove_first(counter, queue.priority);
                self.paused.insert(key);
                continue;
            }
            if ledger.revision(hub) != revision {
                // The limiter will soon read the new limits.
                return;
            }
            // Against other partitions, the request stands for the whole line.
            let tenant = if has_others { None } else { rank.tenant };
            ledger.rank = Some(PermitRank { priority: best.into(), tenant, ..rank });
            if let Err(refusal) = ledger.check(hub, &queue.counters) {
                let refusing = (hub, queue.counters[refusal.counter].clone());
                if refusing != *counter {
                    waiting.remove_first(counter, queue.priority);
                    waiting.wait_for(key.clone(), refusal.counter);
                }
                waiting.wake_at(&refusing, refusal.retry_at);
                if refusal.has_queued {
                    // The request gets no permit, but it stores the partition's place among those that wait.
                    round.request(key, None, ledger.rank);
                }
                if refusing == *counter {
                    // This counter is full for the rest of its line too.
                    return;
                }
                continue;
            }
            if waiting.join_later_line(&key) {
                continue;
            }
            let Some(item) = limiter.queues.with_hub(hub, |it| it.waiting.park_next(&queue)) else {
                continue;
            };
            round.taken += 1;
            // An item without work or without a worker must not use up the rate.
            let item = (hub, item);
            if let Some(permit) = self.current_key(&item)
                && self.has_worker(&item)
            {
                ledger.acquire(hub, &queue.counters);
                waiting.count_permit(counter, queue.priority);
                round.request(key, Some(permit), ledger.rank);
            }
        }
    }
}
