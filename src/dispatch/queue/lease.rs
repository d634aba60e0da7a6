//! Leases. A lease is the right of one worker stream to one work item.

use std::sync::Arc;
use std::time::Duration;

use super::completion_parts::CompletionParts;
use super::item::{QueuedItem, WorkKey, WorkKind};
use super::phase::{Phase, PhaseChange};
use super::stream::StreamId;
use super::suspects::Exit;
use super::trials::Trial;
use super::{HubQueue, ItemState};
use crate::collections::HashMap;
use crate::dispatch::queue::token::LeasedWork;
use crate::dispatch::sdk_habits::SdkHabits;
use crate::telemetry::spans::OpenItemSpan;

/// Id of a lease. Unique within one run of the node process.
pub(crate) type LeaseId = u64;

/// Durations of leases.
#[derive(Clone, Copy, Debug)]
pub struct LeaseTimes {
    /// Maximum duration of the lease for an orchestrator turn while the worker stream is open (R3.51).
    pub turn: Duration,
    /// Duration of the first lease of a turn. It doubles with each expiry, up to `turn`. `None` means `turn`.
    pub first_turn: Option<Duration>,
    /// A batch of entity operations counts as slow after this time. Its lease lasts five times as long (R3.51).
    pub entity: Duration,
    /// Maximum duration of the lease for an activity while the worker stream is open. `None` means no limit.
    pub activity: Option<Duration>,
    /// Grace period: how long a lease remains after its worker stream has ended (R3.50).
    pub grace: Duration,
    /// Grace period for activities and entity batches, if it is longer than `grace`.
    pub proxy_grace: Duration,
    /// How long a worker that is alive keeps its activities and entity batches after its stream has ended.
    pub live_worker: Duration,
    /// Minimum time after which an activity or entity batch counts as overdue.
    pub overdue: Duration,
}

impl LeaseTimes {
    pub(super) fn grace_of(&self, kind: WorkKind) -> Duration {
        match kind {
            WorkKind::Turn => self.grace,
            WorkKind::Activity | WorkKind::Entity => self.grace.max(self.proxy_grace),
        }
    }
}

/// Result of [`HubQueue::claim`](super::HubQueue::claim).
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ClaimResult {
    /// The lease is valid and is now reserved for the completion.
    Current,
    /// No worker has the item. The completion token may be from an earlier run of the node.
    Unleased,
    /// Another completion for the same lease is being committed. Its outcome is not known yet.
    InProgress,
    /// Another worker has the item.
    Stale,
}

/// Reason why a lease ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseEnd {
    /// The work is committed, or the item had no open work. The item is removed.
    Done,
    /// The work was not committed. The item is ready again at once.
    Retry,
    /// The lease has expired. The item is ready again at once.
    Expired,
    /// The activity has failed because of its timeout, and is removed. Its run may go on.
    TimedOut,
    /// The worker has abandoned the item. Streams that are already open can receive it again after an exponential
    /// backoff (R3.62). Streams that open later can receive it at once.
    Abandoned,
    /// Like `Abandoned`, but the worker has returned a result that cannot be used now.
    Failed,
    /// The item cannot be sent now. It is ready again after a short delay.
    Deferred,
    /// The item was not sent, and waits until this time, in nanoseconds since the Unix epoch.
    Postponed(i64),
}

/// The state of the worker's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResultState {
    Awaited,
    /// The result is being committed. The lease cannot expire meanwhile.
    Committing {
        is_failure: bool,
    },
    /// A commit has had an unknown outcome at this time, in nanoseconds since the Unix epoch.
    Unknown {
        since: i64,
    },
}

/// What remains to be done for the item after the work of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Afterwards {
    Nothing,
    /// New work for the item has arrived during the lease.
    NewWork,
    /// The item needs no result any more. It leaves the queue, however the lease ends.
    Obsolete,
}

/// Times are in nanoseconds since the Unix epoch, unless a field says otherwise.
pub(crate) struct Lease {
    pub(crate) id: LeaseId,
    pub(crate) stream: StreamId,
    pub(crate) item: QueuedItem,
    /// The work that the worker has received. `None` until the message is built.
    pub(crate) work: Option<LeasedWork>,
    pub(crate) phase: Phase,
    pub(crate) result: ResultState,
    pub(crate) afterwards: Afterwards,
    pub(crate) begun: i64,
    /// Until this time, the item may have waited inside its worker ([`super::worker_progress`]).
    pub(crate) queued_until: i64,
    /// A time limit that holds in all phases.
    pub(crate) latest_end: Option<i64>,
    /// The last result of [`LeaseRules::deadline`](super::lease_rules::LeaseRules::deadline). Only
    /// [`HubQueue::change_lease`] sets it.
    pub(crate) expires: Option<i64>,
    /// Delivery number: 1 for the first item that is sent to the worker stream, 2 for the second one, and so on. 0
    /// until the item is sent.
    pub(crate) delivery_number: u64,
    /// For a lease from an earlier leader: the `run` and `lease` fields of the worker's completion token. `None` if
    /// this leader sent the item.
    pub(crate) original: Option<(u64, LeaseId)>,
    /// Whether the next leader has received this lease.
    pub(crate) exported: bool,
    /// Whether the end of this lease frees a permit.
    pub(crate) has_permit: bool,
    /// Parts of an unfinished completion (R3.66). They are dropped with the lease (R3.68).
    pub(crate) parts: Option<Box<CompletionParts>>,
    /// Tracing span of the work item.
    pub(crate) span: Option<Box<OpenItemSpan>>,
    pub(crate) habits: SdkHabits,
    /// `begun`, `queued_until`, and the known start of the run ([`super::run_checks`]), by [`HubQueue::uptime`].
    pub(crate) sent: i64,
    pub(crate) last_progress: i64,
    pub(crate) started: Option<i64>,
    /// The stream that has received the item, if the item was lost before.
    pub(crate) repeats_on: Option<StreamId>,
    pub(crate) trial: Trial,
    pub(crate) exit: Option<Box<Exit>>,
}

impl Lease {
    /// In lower case.
    pub(super) fn name(&self) -> &str {
        &self.item.ready_key.class.name
    }

    pub(super) fn is_committing(&self) -> bool {
        matches!(self.result, ResultState::Committing { .. })
    }

    /// Lets the lease end at the time `until` at the latest.
    pub(super) fn limit(&mut self, until: i64) {
        self.latest_end = Some(self.latest_end.map_or(until, |latest| latest.min(until)));
    }
}

impl HubQueue {
    pub(super) fn new_lease(
        &self,
        id: LeaseId,
        item: QueuedItem,
        stream: StreamId,
        phase: Phase,
        begun: i64,
    ) -> Lease {
        Lease {
            id,
            stream,
            item,
            work: None,
            phase,
            result: ResultState::Awaited,
            afterwards: Afterwards::Nothing,
            begun,
            queued_until: begun,
            latest_end: None,
            expires: None,
            delivery_number: 0,
            original: None,
            exported: false,
            has_permit: false,
            parts: None,
            span: None,
            habits: self.streams.get(stream).map(|it| it.habits).unwrap_or_default(),
            sent: self.uptime,
            last_progress: self.uptime,
            started: None,
            repeats_on: None,
            trial: Trial::None,
            exit: None,
        }
    }

    /// Stores a lease. The caller handles the credit of its stream.
    pub(super) fn add_lease(&mut self, key: &WorkKey, mut lease: Lease) {
        if lease.phase != Phase::Reserved {
            self.deadlines.extend(self.slow_time(key, lease.begun));
        }
        lease.expires = self.rules.deadline(key.kind(), &lease);
        self.deadlines.extend(lease.expires.map(|time| (time, key.clone())));
        if let Some(LeasedWork::Activity(activity)) = &lease.work {
            self.outstanding_activities.add(key, activity.task_id);
        }
        self.leased[key.kind() as usize] += 1;
        self.items.insert(key.clone(), ItemState::Leased(Box::new(lease)));
    }

    /// Changes the lease of an item, and computes its deadline again.
    pub(super) fn change_lease(&mut self, key: &WorkKey, change: impl FnOnce(&mut Lease)) {
        let Some(ItemState::Leased(lease)) = self.items.get_mut(key) else { return };
        change(lease);
        let expires = self.rules.deadline(key.kind(), lease);
        if let Some(old) = std::mem::replace(&mut lease.expires, expires) {
            self.deadlines.remove(&(old, key.clone()));
        }
        self.deadlines.extend(expires.map(|time| (time, key.clone())));
    }

    /// Does nothing if the item is no longer leased to this stream.
    pub(super) fn change_phase(&mut self, key: &WorkKey, stream: StreamId, change: PhaseChange) {
        if self.lease_of_stream(key, stream).is_some() {
            self.change_lease(key, |lease| lease.phase = lease.phase.after(change));
        }
    }

    pub(super) fn lease_of_stream(&self, key: &WorkKey, stream: StreamId) -> Option<&Lease> {
        match self.items.get(key) {
            Some(ItemState::Leased(lease)) if lease.stream == stream => Some(lease),
            _ => None,
        }
    }
}

/// Leased activities by instance id and task id. A completion without a token contains only these two ids (R3.44).
#[derive(Default)]
pub(crate) struct OutstandingActivities(HashMap<(Arc<str>, i32), Vec<WorkKey>>);

impl OutstandingActivities {
    pub(crate) fn add(&mut self, key: &WorkKey, task_id: i32) {
        self.0.entry((key.instance().clone(), task_id)).or_default().push(key.clone());
    }

    pub(crate) fn remove(&mut self, key: &WorkKey, task_id: i32) {
        let name = (key.instance().clone(), task_id);
        if let Some(keys) = self.0.get_mut(&name) {
            keys.retain(|held| held != key);
            if keys.is_empty() {
                self.0.remove(&name);
            }
        }
    }

    pub(super) fn len(&self) -> usize {
        self.0.values().map(Vec::len).sum()
    }

    /// All leased activities with this instance id and task id.
    pub(crate) fn find(&self, instance: &str, task_id: i32) -> &[WorkKey] {
        self.0.get(&(instance.into(), task_id)).map_or(&[], Vec::as_slice)
    }
}
