//! When a lease expires. [`LeaseRules::deadline`] is the only function that decides this.
//!
//! 1. A worker that is connected keeps its item, within the time limit of its kind or name.
//! 2. A worker without a stream keeps its item for a grace period.
//! 3. An item that is in doubt ends when it is overdue.

use std::sync::Arc;
use std::time::Duration;

use durahub_engine::state::WorkLimits;
use durahub_proto::own::Limit;

use super::run_times::RunTimes;
use super::{Lease, ResultState, WorkerState};
use crate::dispatch::queue::WorkKind;
use crate::dispatch::queue::time::{Uptime, doubled};
use crate::dispatch::sdk_habits::SdkHabits;

/// A slow entity batch is sent again after this many times [`LeaseTimes::entity`].
const ENTITY_LEASES: u32 = 5;
/// An activity that waits inside its worker is sent again after at most this many of its leases.
const QUEUED_LEASES: u32 = 10;
/// The longest pause between the end of an activity's lease and its next copy.
const COPY_PAUSE_MAX: Duration = Duration::from_secs(300);
/// An item is overdue after this many times the longest recent run of its name.
const OVERDUE_FACTOR: u32 = 3;
/// How long a lease remains after a completion with an unknown outcome. During this time, the worker or its gateway can
/// send the completion again.
pub(crate) const UNKNOWN_OUTCOME_LEASE: Duration = Duration::from_secs(15);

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
    pub(crate) fn grace_of(&self, kind: WorkKind) -> Duration {
        match kind {
            WorkKind::Turn => self.grace,
            WorkKind::Activity | WorkKind::Entity => self.grace.max(self.proxy_grace),
        }
    }
}

/// Whether the workers of a task hub return completion tokens (R3.44). A later value replaces an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TokenUse {
    Unknown,
    Returned,
    /// At least one result had no token.
    Missing,
}

/// Everything besides a lease itself that its deadline depends on. Names are in lower case.
pub(crate) struct LeaseRules {
    pub(crate) times: LeaseTimes,
    /// Contains the leases and timeouts of activity names.
    pub(crate) limits: Option<Arc<WorkLimits>>,
    pub(crate) run_times: RunTimes,
    pub(crate) token_use: TokenUse,
}

impl LeaseRules {
    pub(crate) fn new(times: LeaseTimes) -> LeaseRules {
        LeaseRules {
            times,
            limits: None,
            run_times: RunTimes::default(),
            token_use: TokenUse::Unknown,
        }
    }

    pub(crate) fn observe(&mut self, token_use: TokenUse) {
        self.token_use = self.token_use.max(token_use);
    }

    /// `None` if the lease does not expire.
    pub(super) fn deadline(&self, kind: WorkKind, lease: &Lease) -> Option<Uptime> {
        let limit = || self.end_of_time_limit(kind, lease);
        let doubt = || self.end_of_doubt(kind, lease);
        let ends = match lease.worker_state {
            WorkerState::Running => [limit(), doubt(), None],
            WorkerState::Stopping { until } | WorkerState::Lost { until } => {
                [limit(), doubt(), Some(until)]
            }
            WorkerState::Reserved => [None; 3],
        };
        let end = ends.into_iter().flatten().chain(lease.latest_end).min()?;
        match lease.result {
            ResultState::Committing { .. } => None,
            // The lease has run out during the commit, and the completion is about to be repeated.
            ResultState::Unknown { since } if end <= since => Some(since + UNKNOWN_OUTCOME_LEASE),
            ResultState::Awaited | ResultState::Unknown { .. } => Some(end),
        }
    }

    fn end_of_time_limit(&self, kind: WorkKind, lease: &Lease) -> Option<Uptime> {
        let doublings = lease.item.earlier().lease_doublings;
        Some(match kind {
            WorkKind::Turn => lease.sent() + self.times.turn,
            WorkKind::Entity => lease.sent() + self.times.entity.saturating_mul(ENTITY_LEASES),
            WorkKind::Activity => {
                let time = self.activity_lease(kind, lease.item.name())?;
                let latest = lease.sent() + time.saturating_mul(QUEUED_LEASES);
                let pause = match doublings {
                    0 => Duration::ZERO,
                    _ => doubled(time, doublings - 1).min(COPY_PAUSE_MAX),
                };
                (lease.run.likely_start + time).min(latest) + pause
            }
        })
    }

    /// A turn has no side effects, so it is sent again early: its result may be lost. That is safe only if the workers
    /// return tokens. Otherwise the second result could count for the next turn.
    pub(crate) fn short_turn_lease(&self, habits: SdkHabits, doublings: u32) -> Option<Duration> {
        let has_tokens = match self.token_use {
            TokenUse::Unknown => habits.returns_tokens,
            TokenUse::Returned => true,
            TokenUse::Missing => false,
        };
        has_tokens.then_some(doubled(self.times.first_turn?, doublings))
    }

    /// `None` if the item is not in doubt, or if its lease says how long it may run.
    fn end_of_doubt(&self, kind: WorkKind, lease: &Lease) -> Option<Uptime> {
        let since = lease.doubted_since?;
        if self.activity_lease(kind, lease.item.name()).is_some() {
            return None;
        }
        // Each copy gets twice the time, because the work may be slow.
        let for_copy = |time| doubled(time, lease.item.earlier().lease_doublings);
        let LeaseTimes { overdue, live_worker, .. } = self.times;
        Some(match self.overdue_age(kind, lease.item.name()) {
            // An item that is overdue at the time of the fault still gets a moment.
            Some(age) => (lease.sent() + for_copy(age)).max(since + overdue),
            None if kind == WorkKind::Turn => since + for_copy(overdue),
            None => since + for_copy(live_worker.max(overdue)),
        })
    }

    /// The lease that an operator has set for an activity. It can change while the activity runs. A timeout overrides it,
    /// because each copy would begin the timeout again.
    pub(crate) fn activity_lease(&self, kind: WorkKind, name: &str) -> Option<Duration> {
        if kind != WorkKind::Activity || self.timeout(kind, name).is_some() {
            return None;
        }
        self.limits.as_ref().and_then(|it| it.lease_of(name)).or(self.times.activity)
    }

    /// The time after which an attempt of an activity fails.
    pub(crate) fn timeout(&self, kind: WorkKind, name: &str) -> Option<Duration> {
        if kind != WorkKind::Activity {
            return None;
        }
        let timeout = self.limits.as_ref()?.setting_of(name, |it| it.timeout_milliseconds)?;
        (timeout != Limit::NEVER).then(|| Duration::from_millis(timeout))
    }

    pub(crate) fn has_timeouts(&self) -> bool {
        self.limits.iter().flat_map(|it| &it.limits).any(|it| it.settings.timeout().is_some())
    }

    /// How long an item may keep a thread of a healthy worker.
    pub(crate) fn allowed_time(&self, kind: WorkKind, name: &str) -> Duration {
        if kind == WorkKind::Turn {
            return Duration::ZERO;
        }
        let stated = self.timeout(kind, name).or_else(|| self.activity_lease(kind, name));
        stated.unwrap_or_else(|| {
            self.overdue_age(kind, name).unwrap_or_default().max(self.times.live_worker)
        })
    }

    /// The age at which an item runs far longer than others of its name. `None` if no run of the name is known.
    pub(crate) fn overdue_age(&self, kind: WorkKind, name: &str) -> Option<Duration> {
        let longest = self.run_times.longest(kind, name)?;
        Some(longest.saturating_mul(OVERDUE_FACTOR).max(self.times.overdue))
    }
}
