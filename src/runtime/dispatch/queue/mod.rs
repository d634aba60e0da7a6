//! The work queue of one task hub. It reads neither clocks nor rows, so it may hold items whose work is done already.
//!
//! An item either waits or is leased, so at most one worker has it (R3.16). One pass through these steps is a *delivery*:
//!
//! 1. [`HubQueue::mark_ready`] adds the item.
//! 2. [`HubQueue::assign`] leases it to a worker stream, and [`HubQueue::begin_delivery`] records that it is sent.
//! 3. [`HubQueue::claim`] keeps the lease from expiring while the worker's result is being committed.
//! 4. [`HubQueue::end_delivery`] ends the lease. Its [`Cause`] decides whether and when the item is sent again.
//!
//! These types own the state:
//!
//! | Type | Knows |
//! | --- | --- |
//! | [`WaitingItems`] | the items that no worker has: their order, their pauses, and the limits that they wait for |
//! | [`Leases`] | the items that workers have, and when each lease expires |
//! | [`StreamTable`] | the workers: what they accept, their credit, and what they have begun |
//! | [`Suspects`] | the items that may crash their worker |
//! | [`TimedOutRuns`] | the earlier attempts of retried activities that still use a thread |
//! | [`Sessions`] | the workers that keep an orchestrator in memory |
//! | [`LeaseRules`] | what the length of a lease depends on: the settings, the limits, and the run times of each name |
//! | [`SingleOperations`] | the entities that get one operation per batch |
//! | [`UnfinishedCompletions`] | the parts of completions whose last part has not arrived |
//!
//! [`HubQueue`] has the operations that concern several of them: [`assign`], [`completion`], [`delivery_end`], [`returns`],
//! [`run_checks`] for timeouts, [`connections`] for workers that come and go, and [`lease_transfer`] and [`transit`] for a new leader.
//! `docs/internals/dispatch.md` has the diagram.

mod assign;
mod attempts;
mod completion;
mod completion_parts;
mod connections;
mod delivery_end;
mod inspect;
mod invariants;
mod lease_transfer;
mod leases;
mod returns;
mod run_checks;
mod sessions;
mod single_operations;
mod streams;
pub(crate) mod suspects;
pub mod time;
pub mod token;
mod transit;
mod waiting;

pub(crate) use self::assign::Assignment;
pub(crate) use self::completion::ClaimResult;
pub(crate) use self::completion_parts::{StoreResult, index_of, is_partial};
pub(crate) use self::delivery_end::{Cause, RunState};
pub(crate) use self::inspect::ItemStatus;
pub(crate) use self::lease_transfer::TransferredLease;
pub(crate) use self::leases::LeaseId;
pub use self::leases::LeaseTimes;
pub(crate) use self::sessions::KeptTurn;
pub(crate) use self::streams::{
    CreditChange, CreditNotice, HeldItems, ItemFormat, RESTART_TIME, StreamEnd, StreamId,
    StreamOffer, StreamOrigin, WorkItemFilter,
};
pub(crate) use self::suspects::{FEW_SUSPECTS, SOON};
pub(crate) use self::time::{ClockReading, Uptime, WallTime};
pub use self::waiting::{COPIES_MAX, RETURNS_MAX, WorkKind};
pub(crate) use self::waiting::{LimitQueueKey, WorkKey};

use durahub_base::telemetry::spans::OpenItemSpan;
use durahub_engine::WorkClass;

use self::attempts::TimedOutRuns;
use self::completion_parts::UnfinishedCompletions;
use self::leases::{Afterwards, LeaseRules, Leases};
use self::sessions::Sessions;
use self::single_operations::SingleOperations;
use self::streams::StreamTable;
use self::suspects::Suspects;
use self::token::LeasedWork;
use self::waiting::{QueuedItem, ReadyKey, WaitingItems};

/// Maximum number of operations in an entity batch (R3.42).
pub const BATCH_OPERATIONS: usize = 100;

/// Something that the dispatcher must act on outside the queue.
pub(crate) enum Event {
    /// An entity batch has run for longer than [`LeaseTimes::entity`].
    SlowBatch(WorkKey),
    /// Nobody reads this stream ([`StreamOrigin`]), so it must end.
    UnreadStream(StreamId),
    /// The item of this tracing span has got no result.
    ExpiredSpan(Box<OpenItemSpan>),
    /// A delivery that had a permit has ended.
    PermitEnded(WorkKey, RunState),
    /// A worker's list has restored this lease. It must end if its work is done.
    RestoredLease(LeaseId, LeasedWork),
}

/// All work items of a task hub in the partitions that this node leads, and all worker streams that accept them.
pub(crate) struct HubQueue {
    /// The caller sets the time before each use of the queue.
    pub(crate) now: ClockReading,
    pub(crate) rules: LeaseRules,
    /// The queue of a frozen task hub assigns no items.
    pub(crate) is_frozen: bool,
    /// When the dispatcher continues after it has given way to other tasks.
    pub(crate) resume_at: Option<Uptime>,
    pub(crate) waiting: WaitingItems,
    pub(crate) leases: Leases,
    pub(crate) streams: StreamTable,
    suspects: Suspects,
    timed_out: TimedOutRuns,
    sessions: Sessions,
    pub(crate) single_operations: SingleOperations,
    parts: UnfinishedCompletions,
    pub(crate) events: Vec<Event>,
    next_kind: usize,
    unchecked_changes: usize,
}

impl HubQueue {
    pub(crate) fn new(times: LeaseTimes) -> HubQueue {
        HubQueue {
            now: ClockReading::default(),
            rules: LeaseRules::new(times),
            is_frozen: false,
            resume_at: None,
            waiting: WaitingItems::default(),
            leases: Leases::default(),
            streams: StreamTable::default(),
            suspects: Suspects::default(),
            timed_out: TimedOutRuns::default(),
            sessions: Sessions::default(),
            single_operations: SingleOperations::default(),
            parts: UnfinishedCompletions::default(),
            events: Vec::new(),
            next_kind: 0,
            unchecked_changes: 0,
        }
    }

    /// Queues an item whose work has been ready `since` this time. An item is never queued twice: a leased one waits for
    /// the end of its lease. Its class can change, for example when its orchestration continues as new.
    pub(crate) fn mark_ready(&mut self, key: WorkKey, class: WorkClass, since: WallTime) {
        let ready_key = ReadyKey::new(class);
        if let Some(lease) = self.leases.get_mut(&key) {
            if lease.afterwards == Afterwards::Nothing {
                lease.afterwards = Afterwards::NewWork;
            }
            if !lease.item.ready_key.has_same_class(&ready_key) {
                lease.item.change_class(ready_key);
            }
        } else if let Some(item) = self.waiting.get(&key) {
            if !item.ready_key.has_same_class(&ready_key) {
                self.waiting.change(&key, |item| item.change_class(ready_key));
            }
        } else {
            let mut item = self.new_item(key.kind(), ready_key, since);
            self.add_timed_out_runs(&key, &mut item);
            self.waiting.insert(key, item);
        }
    }

    /// Like [`HubQueue::mark_ready`], for work that a leader has found in the rows. An earlier leader may have sent it.
    pub(crate) fn mark_found(&mut self, key: &WorkKey, class: WorkClass, since: WallTime) {
        self.mark_ready(key.clone(), class, since);
        if let Some(lease) = self.leases.get_mut(key) {
            lease.item.may_have_run = true;
        } else if let Some(item) = self.waiting.get_mut(key) {
            item.may_have_run = true;
            let allowed = self.rules.allowed_time(key.kind(), item.name());
            self.streams.forgotten_runs.add(allowed, self.now.uptime);
        }
    }

    fn new_item(&mut self, kind: WorkKind, mut ready_key: ReadyKey, since: WallTime) -> QueuedItem {
        ready_key.may_be_listed =
            self.streams.list_wait.is_some_and(|it| it.applies_to(kind, since));
        QueuedItem::new(ready_key, self.waiting.new_age(since))
    }

    fn item(&self, key: &WorkKey) -> Option<&QueuedItem> {
        self.leases.get(key).map(|lease| &lease.item).or_else(|| self.waiting.get(key))
    }

    /// Whether no worker has received an item, so that a cancel need not wait for it. `None` while the dispatcher builds
    /// the first message of the item, which it may or may not send.
    pub(crate) fn is_unsent(&self, key: &WorkKey) -> Option<bool> {
        match self.leases.get(key) {
            Some(lease) if lease.item.may_have_run => Some(false),
            Some(_) => None,
            None => Some(self.waiting.get(key).is_some_and(|item| !item.may_have_run)),
        }
    }

    /// Removes an activity that no longer needs a result. A worker that has the activity keeps its lease.
    pub(crate) fn remove_obsolete(&mut self, key: &WorkKey) {
        self.waiting.remove(key);
        if let Some(lease) = self.leases.get_mut(key) {
            lease.afterwards = Afterwards::Obsolete;
        }
    }

    /// Ends the delivery of an activity whose worker may never answer, if it would otherwise keep a permit for ever.
    pub(crate) fn give_up(&mut self, key: &WorkKey) {
        self.timed_out.forget(key);
        if let Some(lease) = self.leases.get(key)
            && lease.has_permit
        {
            self.end_unclaimed_delivery(key, lease.id, Cause::GivenUp);
        }
    }

    /// Removes an entity whose operations an operator has ended, so that its next operations wait for no worker and no pause.
    pub(crate) fn give_up_batch(&mut self, key: &WorkKey) {
        self.waiting.remove(key);
        if let Some(lease) = self.leases.get(key) {
            self.end_delivery(key, lease.id, Cause::GivenUp);
        }
    }

    /// Ends the leases and pauses whose time has come. Returns the items whose leases have expired.
    pub(crate) fn process_deadlines(&mut self) -> Vec<WorkKey> {
        let now = self.now.uptime;
        self.resume_at = None;
        self.streams.release_retained_credit(|until, _| until <= now);
        self.streams.stated_names.expire(now);
        self.streams.absent.expire(now);
        self.sessions.expire(now);
        self.waiting.end_pauses(now);
        self.end_list_wait_if_due();
        while let Some(key) = self.leases.pop_slow_batch(&self.rules, now) {
            self.single_operations.begin(key.instance(), BATCH_OPERATIONS);
            self.events.push(Event::SlowBatch(key));
        }
        self.expire_leases()
    }

    /// When [`HubQueue::process_deadlines`] must run next.
    pub(crate) fn next_deadline(&self) -> Option<Uptime> {
        let deadlines = [
            self.resume_at,
            self.streams.next_deadline(),
            self.waiting.next_deadline(),
            self.sessions.next_deadline(),
            self.leases.next_deadline(&self.rules),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Computes the deadlines of the running items again, because their starts, the run times and the limits change.
    pub(crate) fn update_deadlines(&mut self) {
        self.streams.update_starts(&mut self.leases);
        self.leases.update_deadlines(&self.rules);
    }

    /// How many items of a kind wait for a worker, and how many are leased.
    pub(crate) fn counts(&self, kind: WorkKind) -> (usize, usize) {
        (self.waiting.ready(kind).len(), self.leases.count(kind))
    }

    pub(crate) fn has_ready_activities(&self) -> bool {
        self.waiting.ready(WorkKind::Activity).len() > 0
    }

    /// Whether the queue contains no items and no worker streams.
    pub(crate) fn is_unused(&self) -> bool {
        !self.is_busy() && self.waiting.len() == 0 && self.streams.len() == 0
    }

    /// Whether workers have items of this queue. An item that has moved to the next leader counts until its credit is free.
    pub(crate) fn is_busy(&self) -> bool {
        self.leases.len() > 0 || self.streams.has_retained_credit()
    }
}
