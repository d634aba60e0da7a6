//! The work queue of one task hub: work items, leases and worker streams.
//!
//! This module does not read a clock or rows. Callers pass the current time as `now`, in nanoseconds since the Unix
//! epoch.
//!
//! The path of a work item:
//!
//! 1. [`HubQueue::mark_ready`] adds the item to the ready items.
//! 2. [`HubQueue::assign`] gives it to a worker stream with free *credit*. Credit is the number of items of one kind
//!    that this leader may send to the stream. The item now has a *lease*: the right of this stream to the item.
//! 3. [`HubQueue::begin_delivery`] records that the item is sent.
//! 4. [`HubQueue::claim`] reserves the lease while the result of the worker is being committed.
//! 5. [`HubQueue::end_lease`] ends the lease and frees the credit.
//!
//! An item is ready, leased or delayed. So it has at most one lease at a time (R3.16). A lease ends when the worker
//! completes or abandons the item, or when the lease expires (R3.49 to R3.51). [`phase`] has the phases of a lease, and
//! [`lease_rules`] its deadline. If new work arrives for a leased item, the item becomes ready again after the lease.
//!
//! Priority, fairness key and age decide the order of the items ([`ready`]). The kinds of work alternate, so many items
//! of one kind do not delay the others (R3.21). The stream with the fewest unfinished items of all kinds comes first.
//!
//! Some workers return no completion token (R3.44). The leader then finds the lease by instance id and task id. After a
//! task hub has had such a worker, its queue never leases two activities with the same ids at the same time. If the
//! lease of a turn expires, the queue sends the same turn again without changes.
//!
//! The queue may contain items whose work is already done. The dispatcher finds this out when it reads the rows of the
//! item.
//!
//! Other modules:
//!
//! - [`ready`]: the order of the ready items; [`filter`]: which items a worker stream accepts;
//! - [`token`]: completion tokens, which name a lease and its work;
//! - [`completion`]: completions of workers; [`completion_parts`]: completions that arrive in several parts;
//! - [`credit`]: credit that this leader requests from gateways and returns to them;
//! - [`ended_streams`]: leases that outlive their worker stream; [`held_items`]: workers that list their items;
//! - [`after_start`]: items that wait for these lists;
//! - [`unread_streams`]: streams that a worker may have left open; [`worker_progress`]: items that wait in a worker;
//! - [`retries`]: items that come back without a result;
//! - [`suspects`], [`trials`]: items that may end their worker;
//! - [`answers`]: workers that answer nothing; [`run_checks`]: timeouts; [`clock_change`]: a clock that goes back;
//! - [`single_operations`]: entities with small batches;
//! - [`lease_transfer`]: leases that move to the next leader;
//! - [`overdue`], [`run_times`]: items that run far longer than others of their name;
//! - [`limited`]: items that wait for a limit of the task hub; [`unsent`]: items that no worker has received;
//! - [`inspect`]: descriptions of work items for operators; [`invariants`]: checks in debug builds.

mod after_start;
mod answers;
mod assign;
mod clock_change;
pub(crate) mod completion;
pub(crate) mod completion_parts;
pub(crate) mod credit;
mod ended_streams;
pub(crate) mod filter;
mod held_items;
mod inspect;
mod invariants;
mod item;
mod lease;
mod lease_rules;
pub(crate) mod lease_transfer;
mod limited;
mod overdue;
mod phase;
pub(crate) mod ready;
mod retries;
mod run_checks;
mod run_times;
mod single_operations;
mod stream;
pub(crate) mod suspects;
pub(crate) mod token;
mod trials;
mod unread_streams;
mod unsent;
mod worker_progress;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub(crate) use self::completion_parts::{CompletionParts, StoreResult, index_of, is_partial};
pub(crate) use self::credit::{CreditChange, CreditNotice};
pub(crate) use self::ended_streams::StreamEnd;
pub(crate) use self::held_items::HeldItems;
pub(crate) use self::inspect::ItemStatus;
pub use self::item::WorkKind;
pub(crate) use self::item::{COPIES_MAX, WorkKey};
pub use self::lease::LeaseTimes;
pub(crate) use self::lease::{ClaimResult, LeaseEnd, LeaseId};
pub(crate) use self::lease_transfer::TransferredLease;
pub(crate) use self::limited::LimitQueueKey;
pub(crate) use self::stream::{ItemFormat, StreamId, StreamOffer};
pub(crate) use self::suspects::{FEW_SUSPECTS, SOON};
pub(crate) use self::unread_streams::StreamOrigin;
pub(crate) use self::worker_progress::Progress;

use self::after_start::ListWait;
use self::ended_streams::EndedStream;
use self::item::{Delayed, ItemState, QueuedItem};
use self::lease::{Afterwards, Lease, OutstandingActivities, ResultState};
use self::lease_rules::LeaseRules;
use self::lease_transfer::RETAIN_CREDIT_TIME;
use self::phase::Phase;
use self::single_operations::SingleOperations;
use self::stream::StreamTable;
use self::suspects::{Suspects, Suspicion};
use crate::collections::HashMap;
use crate::dispatch::queue::token::LeasedWork;
use crate::engine::WorkClass;
use crate::engine::command::TurnId;
use crate::telemetry::spans::OpenItemSpan;
use ready::{Age, ReadyKey, ReadyQueue};

/// A work item and the worker stream that receives it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Assignment {
    pub(crate) key: WorkKey,
    pub(crate) stream: StreamId,
    pub(crate) lease: LeaseId,
    pub(crate) format: ItemFormat,
    /// The turn that must be sent again without changes. `None` if a new turn can be created.
    pub(crate) turn: Option<TurnId>,
    /// Time at which the item became ready, in nanoseconds since the Unix epoch.
    pub(crate) since: i64,
    pub(crate) priority: u8,
    /// Maximum number of operations in an entity batch.
    pub(crate) operations: usize,
    /// Whether the item must carry its token in its instance id.
    pub(crate) hides_token: bool,
    /// Whether the last lease of the item has expired.
    pub(crate) has_expired: bool,
}

/// Maximum number of operations in an entity batch (R3.42).
pub(crate) const BATCH_OPERATIONS: usize = 100;
/// Delay after which an item is ready again if it could not be sent ([`LeaseEnd::Deferred`]).
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// A run that has timed out keeps its credit until its result arrives, or for this time. The result may be lost.
const TIMED_OUT_RUN: Duration = Duration::from_secs(600);
/// Id that stands for a worker stream that has ended. Ids of real streams begin at 1.
const NO_STREAM: StreamId = 0;

/// All work items of a task hub in the partitions that this node leads, and all worker streams that accept them.
pub(crate) struct HubQueue {
    pub(crate) rules: LeaseRules,
    /// The queue of a frozen task hub assigns no items.
    pub(crate) is_frozen: bool,
    /// Nanoseconds since the start of the node. Unlike `now`, this time never jumps. The caller keeps it up to date.
    pub(crate) uptime: i64,
    queues: [ReadyQueue<WorkKey>; WorkKind::COUNT],
    /// Ready items that wait for a limit. No queue in this map is empty.
    limit_queues: BTreeMap<Arc<LimitQueueKey>, ReadyQueue<WorkKey>>,
    items: HashMap<WorkKey, ItemState>,
    /// The worker streams that accept items, with their credit.
    pub(crate) streams: StreamTable,
    ended_streams: BTreeMap<StreamId, EndedStream>,
    outstanding_activities: OutstandingActivities,
    pub(crate) single_operations: SingleOperations,
    /// How many items of each kind are leased, and how many are delayed.
    leased: [usize; WorkKind::COUNT],
    delayed: [usize; WorkKind::COUNT],
    /// End times of all leases and retry delays, and times at which entity batches count as slow. In nanoseconds since
    /// the Unix epoch.
    deadlines: BTreeSet<(i64, WorkKey)>,
    /// Credit that is held back for leases that have moved to the next leader, so that gateways have time to learn of
    /// the move, and for runs that have timed out. Maps (release time, item) to the worker stream that has the item.
    retained_credit: BTreeMap<(i64, WorkKey), StreamId>,
    /// Credit that items need in order to reach a worker that has not had them ([`retries`]).
    wanted_credit: BTreeSet<(StreamId, WorkKind)>,
    /// Results that the leases do not reflect yet, and results that the other nodes should know ([`worker_progress`]).
    progress: BTreeMap<StreamId, Progress>,
    unshared_progress: BTreeMap<StreamId, Progress>,
    /// Streams that nobody reads ([`unread_streams`]). The dispatcher takes them out and ends them.
    pub(crate) unread_streams: Vec<StreamId>,
    /// Entity batches that have become slow. The dispatcher takes them out and logs them.
    pub(crate) slow_batches: Vec<WorkKey>,
    parts_bytes: usize,
    /// Tracing spans of items whose leases have expired. The dispatcher takes them out and ends them.
    pub(crate) expired_spans: Vec<OpenItemSpan>,
    /// Leases with a permit that have ended. The dispatcher takes them out and frees their permits.
    pub(crate) ended_permit_leases: Vec<(WorkKey, LeaseEnd)>,
    /// Time at which the dispatcher continues after a pause, in nanoseconds since the Unix epoch.
    pub(crate) resume_at: Option<i64>,
    list_wait: Option<ListWait>,
    /// Leases that a worker's list has restored. The dispatcher takes them out, and ends those whose work is done.
    pub(crate) restored_leases: Vec<(LeaseId, LeasedWork)>,
    suspects: Suspects,
    /// Whether the gateways may need new reports about trials.
    has_trial_news: bool,
    /// The streams of recent leases that have ended without an answer.
    expired_leases: BTreeMap<LeaseId, StreamId>,
    next_age: u64,
    next_kind: usize,
    unchecked_changes: usize,
}

impl HubQueue {
    pub(crate) fn new(times: LeaseTimes) -> HubQueue {
        HubQueue {
            rules: LeaseRules::new(times),
            is_frozen: false,
            queues: Default::default(),
            limit_queues: BTreeMap::new(),
            items: HashMap::default(),
            streams: StreamTable::default(),
            ended_streams: BTreeMap::new(),
            outstanding_activities: OutstandingActivities::default(),
            single_operations: SingleOperations::default(),
            leased: Default::default(),
            delayed: Default::default(),
            deadlines: BTreeSet::new(),
            retained_credit: BTreeMap::new(),
            wanted_credit: BTreeSet::new(),
            progress: BTreeMap::new(),
            unshared_progress: BTreeMap::new(),
            unread_streams: Vec::new(),
            slow_batches: Vec::new(),
            parts_bytes: 0,
            expired_spans: Vec::new(),
            ended_permit_leases: Vec::new(),
            resume_at: None,
            list_wait: None,
            restored_leases: Vec::new(),
            uptime: 0,
            suspects: Suspects::default(),
            has_trial_news: false,
            expired_leases: BTreeMap::new(),
            next_age: 0,
            next_kind: 0,
            unchecked_changes: 0,
        }
    }

    /// Queues an item for dispatch. `since` is when its work became ready. An item is never queued twice. If the item
    /// is currently leased, it is queued when the lease ends. The class of an item can change, for example when its
    /// orchestration continues as new.
    pub(crate) fn mark_ready(&mut self, key: WorkKey, class: WorkClass, since: i64) {
        let ready_key = ReadyKey::new(class);
        let item = match self.items.get_mut(&key) {
            Some(ItemState::Ready(item)) if item.ready_key.class == ready_key.class => return,
            Some(ItemState::Ready(_)) => {
                let Some(item) = self.take_ready(&key) else { return };
                return self.enqueue(key, QueuedItem { ready_key: Arc::new(ready_key), ..item });
            }
            Some(ItemState::Delayed(delayed)) => &mut delayed.item,
            Some(ItemState::Leased(lease)) => {
                if lease.afterwards == Afterwards::Nothing {
                    lease.afterwards = Afterwards::NewWork;
                }
                &mut lease.item
            }
            None => {
                let may_be_running = self.may_be_running(key.kind(), since);
                let ready_key = Arc::new(ReadyKey { may_be_running, ..ready_key });
                let age = self.new_age(since);
                return self.enqueue(
                    key,
                    QueuedItem { ready_key, age, retry_history: None, may_have_run: false },
                );
            }
        };
        if item.ready_key.class != ready_key.class {
            item.ready_key = Arc::new(ready_key);
        }
    }

    fn new_age(&mut self, since: i64) -> Age {
        self.next_age += 1;
        (since, self.next_age)
    }

    fn enqueue(&mut self, key: WorkKey, mut item: QueuedItem) {
        item.update_ready_key();
        self.has_trial_news |= item.ready_key.suspicion != Suspicion::None;
        let queue = match &item.ready_key.limit_queue {
            None => &mut self.queues[key.kind() as usize],
            Some(queue) => self.limit_queues.entry(queue.clone()).or_default(),
        };
        item.ready_key = queue.push(item.ready_key, item.age, key.clone());
        self.items.insert(key, ItemState::Ready(item));
    }

    fn item(&self, key: &WorkKey) -> Option<&QueuedItem> {
        Some(match self.items.get(key)? {
            ItemState::Ready(item) => item,
            ItemState::Delayed(delayed) => &delayed.item,
            ItemState::Leased(lease) => &lease.item,
        })
    }

    /// Removes and returns an item if it is ready.
    fn take_ready(&mut self, key: &WorkKey) -> Option<QueuedItem> {
        let Some(ItemState::Ready(_)) = self.items.get(key) else { return None };
        let Some(ItemState::Ready(mut item)) = self.items.remove(key) else { return None };
        match item.ready_key.limit_queue.clone() {
            None => drop(self.queues[key.kind() as usize].remove(&item.ready_key, item.age)),
            Some(queue) => self.leave_limit_queue(&queue, &mut item),
        }
        Some(item)
    }

    fn delay(&mut self, key: &WorkKey, item: QueuedItem, until: i64) {
        self.delayed[key.kind() as usize] += 1;
        self.deadlines.insert((until, key.clone()));
        self.items.insert(key.clone(), ItemState::Delayed(Box::new(Delayed { item, until })));
    }

    /// Removes a lease from the counters and deadlines of the queue. The caller handles the item and the credit of the
    /// worker stream.
    fn detach_lease(&mut self, key: &WorkKey, lease: &Lease) {
        self.leased[key.kind() as usize] -= 1;
        self.end_repetition(lease);
        let expiry = lease.expires.map(|expires| (expires, key.clone()));
        for deadline in expiry.into_iter().chain(self.slow_time(key, lease.begun)) {
            self.deadlines.remove(&deadline);
        }
        if let Some(LeasedWork::Activity(activity)) = &lease.work {
            self.outstanding_activities.remove(key, activity.task_id);
        }
        self.parts_bytes -= lease.parts.as_ref().map_or(0, |parts| parts.bytes());
    }

    /// Ends the lease `id` of an item. Does nothing if the item has another lease or none.
    pub(crate) fn end_lease(&mut self, key: &WorkKey, id: LeaseId, end: LeaseEnd, now: i64) {
        if lease_mut(&mut self.items, key, id).is_none() {
            return;
        }
        let Some(ItemState::Leased(lease)) = self.items.remove(key) else { return };
        self.detach_lease(key, &lease);
        let is_open = || self.streams.get(lease.stream).is_some();
        if end == LeaseEnd::TimedOut && lease.habits.enforces_capacity && is_open() {
            let until = now.saturating_add(nanos(TIMED_OUT_RUN));
            self.retained_credit.insert((until, key.clone()), lease.stream);
        } else {
            self.streams.release(lease.stream, key);
        }
        if lease.has_permit {
            self.ended_permit_leases.push((key.clone(), end));
        }
        if end == LeaseEnd::Done {
            self.record_run(key, &lease, now);
        }
        match end {
            _ if lease.afterwards == Afterwards::Obsolete => {}
            LeaseEnd::TimedOut => {}
            LeaseEnd::Done if lease.afterwards == Afterwards::Nothing => {}
            LeaseEnd::Done => {
                // The item has new work, so its waiting time begins again. Otherwise it would overtake items that have
                // waited longer.
                let mut item = lease.item;
                item.reset(self.new_age(now));
                self.enqueue(key.clone(), item);
            }
            LeaseEnd::Retry => self.enqueue(key.clone(), lease.item),
            LeaseEnd::Expired => self.retry_expired(key, *lease, now),
            LeaseEnd::Abandoned | LeaseEnd::Failed => self.retry_later(key, *lease, end, now),
            LeaseEnd::Deferred => {
                self.delay(key, lease.item, now.saturating_add(nanos(RETRY_DELAY)))
            }
            LeaseEnd::Postponed(until) => self.delay(key, lease.item, until),
        }
    }

    /// Learns from a lease whose work is done how fast its worker and its name are.
    fn record_run(&mut self, key: &WorkKey, lease: &Lease, now: i64) {
        let ResultState::Committing { is_failure } = lease.result else { return };
        // At this speed, a full batch would end in time.
        let is_quick =
            || now - lease.begun < nanos(self.rules.times.entity / BATCH_OPERATIONS as u32);
        match key.kind() {
            WorkKind::Turn => return,
            WorkKind::Activity => {
                self.record_progress(lease.stream, Progress { sent: lease.begun, returned: now });
            }
            WorkKind::Entity if is_quick() => {
                self.single_operations.count_quick_batch(key.instance())
            }
            WorkKind::Entity => {}
        }
        if lease.work.is_some() && !is_failure {
            self.rules.run_times.record(key.kind(), lease.name(), lease.begun, now);
        }
    }

    /// Makes items ready again when their lease has expired or their retry delay is over. Returns the items whose
    /// leases have expired.
    pub(crate) fn process_deadlines(&mut self, now: i64) -> Vec<WorkKey> {
        self.release_retained_credit(|until, _| until <= now);
        self.resume_at = None;
        self.end_list_wait_if_due(now);
        let mut expired = Vec::new();
        while self.deadlines.first().is_some_and(|(time, _)| *time <= now)
            && let Some((time, key)) = self.deadlines.pop_first()
        {
            match self.items.get_mut(&key) {
                Some(ItemState::Leased(lease)) if lease.expires != Some(time) => {
                    self.single_operations.begin(key.instance(), BATCH_OPERATIONS);
                    self.slow_batches.push(key);
                }
                Some(ItemState::Leased(_)) => {
                    expired.extend(self.expire_if_due(&key, now).then_some(key));
                }
                Some(ItemState::Delayed(_)) => {
                    if let Some(ItemState::Delayed(delayed)) = self.items.remove(&key) {
                        self.delayed[key.kind() as usize] -= 1;
                        self.enqueue(key, delayed.item);
                    }
                }
                Some(ItemState::Ready(_)) => {
                    if let Some(mut item) = self.take_ready(&key) {
                        self.end_retry_delay(&key, &mut item);
                        self.enqueue(key, item);
                    }
                }
                None => {}
            }
        }
        expired
    }

    /// Ends a lease whose stored deadline has passed, unless its deadline is later by now.
    fn expire_if_due(&mut self, key: &WorkKey, now: i64) -> bool {
        self.apply_progress();
        self.change_lease(key, |_| ());
        let Some(ItemState::Leased(lease)) = self.items.get_mut(key) else { return false };
        if lease.expires.is_none_or(|expires| expires > now) {
            return false;
        }
        if self.streams.is_doubted(lease.stream) {
            // Otherwise the stream would get the next item before it ends.
            self.streams.revoke_credit(lease.stream, key.kind(), 0, 1);
            self.unread_streams.push(lease.stream);
        }
        let (id, is_awaited) = (lease.id, lease.result == ResultState::Awaited);
        self.expired_spans.extend(lease.span.take().map(|span| *span));
        if is_awaited {
            self.record_no_answer(key);
        }
        self.end_lease(key, id, LeaseEnd::Expired, now);
        true
    }

    /// Removes the tracing span from the lease of an item. `None` if the lease has ended or has no span.
    pub(crate) fn take_span(&mut self, key: &WorkKey, id: LeaseId) -> Option<Box<OpenItemSpan>> {
        lease_mut(&mut self.items, key, id)?.span.take()
    }

    /// Time at which [`HubQueue::process_deadlines`] must run next, in nanoseconds since the Unix epoch.
    pub(crate) fn next_deadline(&self) -> Option<i64> {
        let retained = self.retained_credit.keys().next().map(|(time, _)| *time);
        let first = self.deadlines.first().map(|(time, _)| *time);
        let earlier = |a: Option<i64>, b: Option<i64>| a.zip(b).map(|(a, b)| a.min(b)).or(a).or(b);
        earlier(
            earlier(first, retained),
            earlier(self.resume_at, self.list_wait.map(|it| it.until)),
        )
    }

    /// Removes the items of a partition that this node no longer leads. `is_affected` selects the items by instance id.
    /// The credit of exported leases remains in use for [`RETAIN_CREDIT_TIME`].
    pub(crate) fn forget_partition(&mut self, is_affected: impl Fn(&str) -> bool, now: i64) {
        for key in self.keys_of(is_affected) {
            self.remove_item(key, now);
        }
    }

    /// Keys of the items whose instance id `is_affected` selects.
    fn keys_of(&self, is_affected: impl Fn(&str) -> bool) -> Vec<WorkKey> {
        self.items.keys().filter(|key| is_affected(key.instance())).cloned().collect()
    }

    /// Removes a waiting item that no longer needs a worker. Does nothing if the item is leased.
    pub(crate) fn remove_waiting(&mut self, key: WorkKey, now: i64) {
        if !matches!(self.items.get(&key), Some(ItemState::Leased(_))) {
            self.remove_item(key, now);
        }
    }

    /// Removes an activity that no longer needs a result. A worker that has the activity keeps its lease.
    pub(crate) fn remove_obsolete(&mut self, key: WorkKey, now: i64) {
        match self.items.get_mut(&key) {
            Some(ItemState::Leased(lease)) => lease.afterwards = Afterwards::Obsolete,
            _ => self.remove_item(key, now),
        }
    }

    /// Ends the lease of an activity whose worker may never answer, if the lease has a permit. As after an expired lease, the
    /// permit counts until the result arrives, or until the grace period of its limits is over.
    pub(crate) fn give_up(&mut self, key: &WorkKey, now: i64) {
        if let Some(ItemState::Leased(lease)) = self.items.get_mut(key)
            && lease.has_permit
            && !lease.is_committing()
        {
            lease.afterwards = Afterwards::Obsolete;
            let id = lease.id;
            self.expired_spans.extend(lease.span.take().map(|span| *span));
            self.end_lease(key, id, LeaseEnd::Expired, now);
        }
    }

    /// Removes an entity whose operations an operator has ended, so that its next operations wait for no worker and no pause.
    pub(crate) fn give_up_batch(&mut self, key: WorkKey, now: i64) {
        let Some(ItemState::Leased(lease)) = self.items.get_mut(&key) else {
            return self.remove_item(key, now);
        };
        lease.afterwards = Afterwards::Obsolete;
        let id = lease.id;
        self.expired_spans.extend(lease.span.take().map(|span| *span));
        self.end_lease(&key, id, LeaseEnd::Expired, now);
    }

    fn remove_item(&mut self, key: WorkKey, now: i64) {
        if let Some(mut item) = self.take_ready(&key) {
            return self.end_retry_delay(&key, &mut item);
        }
        match self.items.remove(&key) {
            Some(ItemState::Delayed(delayed)) => {
                self.delayed[key.kind() as usize] -= 1;
                self.deadlines.remove(&(delayed.until, key));
            }
            Some(ItemState::Leased(lease)) => {
                self.detach_lease(&key, &lease);
                // No worker has the item, and the next leader does not get this lease.
                if lease.has_permit && lease.work.is_none() {
                    self.ended_permit_leases.push((key.clone(), LeaseEnd::Retry));
                }
                if lease.exported && lease.stream != NO_STREAM {
                    let until = now.saturating_add(nanos(RETAIN_CREDIT_TIME));
                    self.retained_credit.insert((until, key), lease.stream);
                } else {
                    self.streams.release(lease.stream, &key);
                }
            }
            Some(ItemState::Ready(_)) | None => {}
        }
    }

    /// How many items of a kind wait for a worker, and how many are leased.
    pub(crate) fn counts(&self, kind: WorkKind) -> (usize, usize) {
        let kind = kind as usize;
        (self.queues[kind].len() + self.delayed[kind], self.leased[kind])
    }

    /// Time at which the oldest ready item of a kind became ready, in nanoseconds since the Unix epoch.
    pub(crate) fn oldest(&self, kind: WorkKind) -> Option<i64> {
        self.queues[kind as usize].oldest().map(|(since, _)| since)
    }

    /// Whether the queue contains no items and no worker streams.
    pub(crate) fn is_unused(&self) -> bool {
        self.items.is_empty()
            && self.retained_credit.is_empty()
            && self.streams.all().next().is_none()
    }

    /// Whether workers have items of this queue. After a lease has moved to the next leader, its item still counts here
    /// until the credit of the lease is free.
    pub(crate) fn is_busy(&self) -> bool {
        self.leased.iter().any(|leased| *leased > 0) || !self.retained_credit.is_empty()
    }
}

fn lease_mut<'a>(
    slots: &'a mut HashMap<WorkKey, ItemState>,
    key: &WorkKey,
    id: LeaseId,
) -> Option<&'a mut Lease> {
    match slots.get_mut(key) {
        Some(ItemState::Leased(lease)) if lease.id == id => Some(lease),
        _ => None,
    }
}

fn nanos(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}
