//! What the leader knows about one delivery. [`super::rules`] computes its deadline from this.

use durahub_base::telemetry::spans::OpenItemSpan;
use durahub_proto::peer::ChannelPosition;

use crate::dispatch::queue::streams::{NO_STREAM, Run, Trial};
use crate::dispatch::queue::suspects::Exit;
use crate::dispatch::queue::token::LeasedWork;
use crate::dispatch::queue::waiting::QueuedItem;
use crate::dispatch::queue::{ClockReading, StreamId, Uptime};

/// Id of a lease. Unique until the node starts again.
pub(crate) type LeaseId = u64;

/// The state of the worker that has the item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorkerState {
    /// Its stream is open.
    Running,
    /// Its stream has ended, but its connection is open. It may finish the item until `until`.
    Stopping { until: Uptime },
    /// It counts as lost. It may send the result, or come back, until `until`.
    Lost { until: Uptime },
    /// No worker has the item. The lease has expired, and keeps the item away from workers during a commit.
    Reserved,
}

/// The state of the worker's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResultState {
    Awaited,
    /// The result is being committed. The lease cannot expire meanwhile.
    Committing {
        is_failure: bool,
    },
    /// A commit has had an unknown outcome.
    Unknown {
        since: Uptime,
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

/// The message that a worker has got.
pub(crate) struct Delivery {
    pub(crate) work: LeasedWork,
    /// 1 for the first item that this leader has sent on the stream, and so on. 0 if the item came another way.
    pub(crate) number: u64,
    /// The `boot_id` and `lease` fields of the worker's completion token, if the item was sent under an earlier lease.
    pub(crate) original: Option<(u64, LeaseId)>,
    /// Whether the next leader knows of this delivery.
    pub(crate) is_exported: bool,
    /// Set if the item was in transit when an earlier leader handed over its lease.
    pub(crate) transit: Option<ChannelPosition>,
}

impl Delivery {
    pub(crate) fn earlier(work: LeasedWork, original: (u64, LeaseId)) -> Delivery {
        Delivery { work, number: 0, original: Some(original), is_exported: false, transit: None }
    }
}

pub(crate) struct Lease {
    pub(crate) id: LeaseId,
    pub(crate) stream: StreamId,
    pub(crate) item: QueuedItem,
    /// `None` until the message is built.
    pub(crate) delivery: Option<Delivery>,
    pub(crate) run: Run,
    pub(crate) worker_state: WorkerState,
    /// Since when the item or its result may have been lost, with a connection or a node.
    pub(crate) doubted_since: Option<Uptime>,
    pub(crate) result: ResultState,
    pub(crate) afterwards: Afterwards,
    /// A time limit that holds in each state of the worker.
    pub(crate) latest_end: Option<Uptime>,
    /// The last result of [`LeaseRules::deadline`](super::LeaseRules::deadline).
    pub(super) expires: Option<Uptime>,
    /// Whether the end of this lease frees a permit.
    pub(crate) has_permit: bool,
    pub(crate) span: Option<Box<OpenItemSpan>>,
    pub(crate) trial: Trial,
    pub(crate) exit: Option<Box<Exit>>,
}

impl Lease {
    pub(crate) fn new(
        id: LeaseId,
        mut item: QueuedItem,
        stream: StreamId,
        sent: ClockReading,
    ) -> Lease {
        item.end_pause();
        Lease {
            id,
            stream,
            item,
            delivery: None,
            run: Run::new(sent),
            worker_state: WorkerState::Running,
            doubted_since: None,
            result: ResultState::Awaited,
            afterwards: Afterwards::Nothing,
            latest_end: None,
            expires: None,
            has_permit: false,
            span: None,
            trial: Trial::None,
            exit: None,
        }
    }

    pub(crate) fn sent(&self) -> Uptime {
        self.run.sent.uptime
    }

    pub(crate) fn expires(&self) -> Option<Uptime> {
        self.expires
    }

    pub(crate) fn work(&self) -> Option<&LeasedWork> {
        self.delivery.as_ref().map(|it| &it.work)
    }

    pub(crate) fn id_in_token(&self) -> LeaseId {
        self.delivery.as_ref().and_then(|it| it.original).map_or(self.id, |(_, id)| id)
    }

    pub(crate) fn is_exported(&self) -> bool {
        self.delivery.as_ref().is_some_and(|it| it.is_exported)
    }

    pub(crate) fn is_committing(&self) -> bool {
        matches!(self.result, ResultState::Committing { .. })
    }

    /// Whether nothing suggests that the worker has lost the item.
    pub(crate) fn is_trusted(&self) -> bool {
        self.worker_state == WorkerState::Running && self.doubted_since.is_none()
    }

    /// The first doubt counts, so that repeated faults do not prolong a lease.
    pub(crate) fn doubt(&mut self, now: Uptime) {
        self.doubted_since.get_or_insert(now);
    }

    /// Lets the lease end at the time `until` at the latest.
    pub(crate) fn limit(&mut self, until: Uptime) {
        self.latest_end = Some(self.latest_end.map_or(until, |latest| latest.min(until)));
    }

    /// Lets the lease end at the time `until`, unless its worker comes back.
    pub(crate) fn lose_worker(&mut self, until: Uptime) {
        let until = match self.worker_state {
            WorkerState::Stopping { until: earlier } | WorkerState::Lost { until: earlier } => {
                until.min(earlier)
            }
            WorkerState::Running | WorkerState::Reserved => until,
        };
        self.worker_state = WorkerState::Lost { until };
    }

    /// Lets the lease end at the time `until`, even if its worker comes back.
    pub(crate) fn leave_worker(&mut self, until: Uptime) {
        self.lose_worker(until);
        self.stream = NO_STREAM;
    }

    /// Moves the lease to a new stream of its worker.
    pub(crate) fn resume_on(&mut self, stream: StreamId) {
        self.stream = stream;
        self.worker_state = WorkerState::Running;
        if let Some(delivery) = &mut self.delivery {
            delivery.number = 0;
            delivery.transit = None;
        }
    }
}
