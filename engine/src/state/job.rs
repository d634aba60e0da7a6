//! Stored records of jobs. A job applies one action to all orchestrations that match a filter.
//!
//! The metadata group stores the job. Each partition stores its own progress, and changes it in the same command as the
//! orchestrations. So a job acts on each orchestration once, even after a crash (invariant S14).

use durahub_proto::Text;
use durahub_proto::wire::OrchestrationStatus;

use super::{HANDLER_TAG, ListCursor, Phase, Request, is_terminal};
use crate::command::RepairOptions;
use crate::read::{ListFilter, TextField};

/// Number of jobs that a task hub keeps. A new job replaces the oldest one.
pub(crate) const JOBS_KEPT: u32 = 100;

/// Maximum number of skipped orchestrations that a partition lists for one job.
pub const SKIPPED_KEPT: usize = 100;

/// Record of a job.
#[derive(Clone, PartialEq, prost::Message)]
pub struct JobRecord {
    /// Number of the job in its task hub, from 1.
    #[prost(uint32, tag = "1")]
    pub number: u32,
    /// The action and its targets.
    #[prost(message, required, tag = "2")]
    pub spec: JobSpec,
    /// Whether the job may run.
    #[prost(enumeration = "JobState", tag = "3")]
    pub state: i32,
    /// The filter as text, for users.
    #[prost(string, tag = "4")]
    pub query: String,
    /// Name of the caller that has created the job.
    #[prost(string, tag = "5")]
    pub creator: String,
    /// Maximum number of orchestrations per second.
    #[prost(uint32, tag = "6")]
    pub rate: u32,
    /// Time of creation, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "7")]
    pub created: i64,
    /// Time of the last change of `state`, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "8")]
    pub updated: i64,
    /// Number of orchestrations that matched at the creation of the job.
    #[prost(uint64, tag = "9")]
    pub matches: u64,
    /// Whether `matches` is exact. Otherwise `matches` is a lower bound.
    #[prost(bool, tag = "10")]
    pub is_exact: bool,
    /// One entry for each repartition that the job has lived through.
    #[prost(message, repeated, tag = "11")]
    pub earlier: Vec<EarlierProgress>,
}

impl JobRecord {
    /// Whether the job has visited an orchestration before a repartition. `partition_of` receives a number of partitions,
    /// and returns the partition of this orchestration, from 1 on.
    pub fn has_visited(&self, target: &ListCursor, partition_of: impl Fn(u32) -> u32) -> bool {
        self.earlier.iter().any(|EarlierProgress { partitions }| {
            let progress = &partitions[partition_of(partitions.len() as u32) as usize - 1];
            progress.finished || Some(target) <= progress.cursor.as_ref()
        })
    }
}

/// How far a job had come in the cluster from which it was restored.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct EarlierProgress {
    /// `cursor` and `finished` of each partition of that cluster.
    #[prost(message, repeated, tag = "1")]
    pub(crate) partitions: Vec<JobProgress>,
}

/// The action of a job and its targets.
#[derive(Clone, PartialEq, prost::Message)]
pub struct JobSpec {
    /// Selects the orchestrations. [`ListFilter::as_of`] is always set, so the job never sees its own results.
    #[prost(message, required, tag = "1")]
    pub filter: ListFilter,
    /// The action.
    #[prost(enumeration = "JobAction", tag = "2")]
    pub action: i32,
    /// Whether a termination or a purge includes the descendants.
    #[prost(bool, tag = "3")]
    pub recursive: bool,
    /// Name of the event to raise.
    #[prost(string, tag = "4")]
    pub event: String,
    /// Data of the event, output of a termination, or reason of another action.
    #[prost(message, optional, tag = "5")]
    pub payload: Option<Text>,
    /// Name of the step for a reset.
    #[prost(string, tag = "6")]
    pub step: String,
    /// The options of a rewind or a reset. Unset until all nodes know them.
    #[prost(message, optional, tag = "7")]
    pub options: Option<RepairOptions>,
    /// The grace of a cancel, in nanoseconds.
    #[prost(int64, tag = "8")]
    pub grace: i64,
    /// Whether a termination starts no handler.
    #[prost(bool, tag = "9")]
    pub no_handler: bool,
    /// Whether the repair of a family lets the orchestrations that were undone start over.
    #[prost(bool, tag = "10")]
    pub starts_over: bool,
}

/// Action of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum JobAction {
    /// Suspends active orchestrations.
    Suspend = 0,
    /// Resumes suspended orchestrations.
    Resume = 1,
    /// Terminates active orchestrations.
    Terminate = 2,
    /// Raises an event for active orchestrations.
    RaiseEvent = 3,
    /// Rewinds failed orchestrations.
    Rewind = 4,
    /// Restarts ended orchestrations with the same ids.
    Restart = 5,
    /// Starts a copy of each ended orchestration, with a new id.
    RestartWithNewId = 6,
    /// Purges ended orchestrations.
    Purge = 7,
    /// Resets orchestrations to a step.
    Reset = 8,
    /// Cancels active orchestrations.
    Cancel = 9,
    /// Repairs orchestrations with their families. The sender of `AdvanceJob` does this, because a family spans partitions.
    Repair = 10,
}

impl JobAction {
    /// Whether a job skips child orchestrations. A restarted or rewound parent runs its children again, so they would
    /// run twice. A child that is cancelled before its parent would let the parent fail. The exception is a filter that asks
    /// for children.
    pub fn skips_children(self, filter: &ListFilter) -> bool {
        matches!(
            self,
            JobAction::Rewind
                | JobAction::Restart
                | JobAction::RestartWithNewId
                | JobAction::Cancel
        ) && filter.is_root.is_none()
            && filter.parent.is_empty()
    }

    /// Whether a job skips an orchestration with this name that belongs to a compensation.
    ///
    /// The id of a handler begins with that of its order. So a second job for `id:order-*` would end the refunds that the first one
    /// has caused. The exception is a filter that asks for handlers: by their tag, their exact name or their exact ids.
    pub fn skips_compensation(self, filter: &ListFilter, name: &str) -> bool {
        let is_named = filter.texts.iter().any(|text| match text.field() {
            TextField::Name => {
                text.patterns.iter().any(|it| it.parts.len() == 1 && it.matches(name))
            }
            _ => text.tag == HANDLER_TAG,
        });
        let asks = is_named
            || filter.tags.contains_key(HANDLER_TAG)
            || !filter.name.is_empty()
            || !filter.ids.is_empty()
            || filter.is_due == Some(true)
            || filter.is_handler == Some(true);
        self == JobAction::Terminate && !asks
    }

    /// Whether a job drops what an orchestration with this status has left running, and stores a
    /// [`LateStop`](super::LateStop). Its filter must name the status.
    pub fn drops_unawaited(self, filter: &ListFilter, status: OrchestrationStatus) -> bool {
        matches!(self, JobAction::Terminate | JobAction::Cancel)
            && is_terminal(status)
            && filter.statuses.contains(&status.into())
    }

    /// Whether the action changes an orchestration with this status.
    pub fn applies_to(self, status: OrchestrationStatus) -> bool {
        use OrchestrationStatus::{Pending, Running, Suspended};
        let fits_flags = match self {
            JobAction::Suspend => matches!(status, Pending | Running),
            JobAction::Resume => status == Suspended,
            // A pending orchestration has no step.
            JobAction::Reset | JobAction::Repair => status != Pending,
            _ => true,
        };
        fits_flags && Phase::of_status(status).accepts(self.request())
    }

    /// The row of the action in the table of [`Phase::verdict`].
    pub fn request(self) -> Request {
        match self {
            JobAction::Suspend => Request::Suspend,
            JobAction::Resume => Request::Resume,
            JobAction::Terminate => Request::Terminate,
            JobAction::Cancel => Request::Cancel,
            JobAction::RaiseEvent => Request::CheckedEvent,
            JobAction::Rewind => Request::Rewind,
            JobAction::Reset | JobAction::Repair => Request::Reset,
            JobAction::Restart | JobAction::RestartWithNewId => Request::Restart,
            JobAction::Purge => Request::Purge,
        }
    }
}

/// State of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum JobState {
    /// The leader of the metadata group runs the job.
    Running = 0,
    /// A user has paused the job.
    Paused = 1,
    /// A user has ended the job.
    Stopped = 2,
    /// The job has visited all matching orchestrations.
    Finished = 3,
}

impl JobState {
    /// Whether the state is final.
    pub fn has_ended(self) -> bool {
        matches!(self, JobState::Stopped | JobState::Finished)
    }
}

/// Progress of a job in one partition.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct JobProgress {
    /// The job continues after this cursor. Unset at the beginning and after the end.
    #[prost(message, optional, tag = "1")]
    pub cursor: Option<ListCursor>,
    /// Whether the job has visited all matching orchestrations of the partition.
    #[prost(bool, tag = "2")]
    pub finished: bool,
    /// Number of orchestrations that the job has changed.
    #[prost(uint64, tag = "3")]
    pub changed: u64,
    /// Number of matching orchestrations that the job could not change.
    #[prost(uint64, tag = "4")]
    pub skipped: u64,
    /// The first skipped orchestrations.
    #[prost(message, repeated, tag = "5")]
    pub first_skipped: Vec<SkippedInstance>,
}

/// An orchestration that a job could not change.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SkippedInstance {
    /// Id of the orchestration.
    #[prost(string, tag = "1")]
    pub instance: String,
    /// The reason is a number and not a text, because stored texts can never change.
    #[prost(enumeration = "SkipReason", tag = "2")]
    pub reason: i32,
}

/// Reason why a job could not change an orchestration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum SkipReason {
    /// The action does not apply to the status of the orchestration.
    WrongStatus = 0,
    /// The inbox has reached its limit for external events.
    InboxFull = 1,
    /// The orchestration failed inside a critical section, so it cannot be rewound.
    LocksLost = 2,
    /// A recursive purge has found a descendant that has not ended.
    ActiveDescendant = 3,
    /// The action belongs to the parent of this child ([`JobAction::skips_children`]).
    Child = 4,
    /// New steps have followed the failure that has ended the orchestration.
    NewSteps = 5,
    /// The history does not contain the step of the reset.
    NoSuchStep = 6,
    /// The step of the reset is inside a critical section.
    InCriticalSection = 7,
    /// An entity has not answered a call of the orchestration yet.
    OpenEntityCall = 8,
    /// The termination of the orchestration was requested.
    Terminating = 9,
    /// The orchestration would forget a child that has not ended.
    RunningChild = 10,
    /// The rewind of a failed descendant is not safe.
    UnsafeDescendant = 11,
    /// An older version has recorded a failure, although the orchestration was terminated.
    Terminated = 12,
    /// A client has started another orchestration under the id of a child that the repair needs.
    ChildReplaced = 13,
    /// The reset would deliver no such event as it should drop.
    NoSuchEvent = 14,
    /// A cancel waits for the open steps of the orchestration.
    Cancelling = 15,
    /// The handler of the orchestration has not ended.
    RunningHandler = 16,
    /// The orchestration is a handler, or a descendant of one.
    Handler = 17,
    /// The handler of the orchestration has begun to undo its steps.
    Undone = 18,
    /// The compensation of an ancestor includes the steps of the orchestration.
    UndoneAncestor = 19,
    /// The compensation of the orchestration has not completed, and nobody has waived it.
    DueCompensation = 20,
    /// The orchestration is a waived handler, or a descendant of one.
    Waived = 21,
    /// The orchestration belongs to a compensation, and the restart would give it a new id.
    CopyOfHandler = 22,
    /// The orchestration belongs to a compensation whose instance may have run again.
    OutdatedHandler = 23,
    /// The name of the orchestration has the rule `once`.
    RunsOnce = 24,
    /// The orchestration runs, and has an open activity, entity call or lock.
    OpenStep = 25,
    /// The repair of a family knows nothing safe that it could do for the orchestration.
    NeedsPerson = 26,
    /// The orchestration was undone, and the repair may not let it start over.
    NeedsStartOver = 27,
    /// An activity from before the last steps has no result.
    EarlierOpenStep = 28,
    /// A timer among the last steps has fired, or is overdue.
    TimedOut = 29,
    /// The last steps have different names, and one of them may have lost a race before it began.
    MixedSteps = 30,
    /// A timer or an event may have ended the code, and its SDK would not say so.
    MayHaveEnded = 31,
    /// The orchestration had no room to keep an event.
    EventsDropped = 32,
    /// The orchestration has failed, so its cancellation could no longer start its handler.
    NeedsHandler = 33,
    /// The code has failed in the turn after a repair, before it requested the repeated steps.
    InterruptedRepair = 34,
    /// The code could not get all unread events before its steps run again.
    TooManyEvents = 35,
    /// Only a terminated orchestration can continue where it has stopped.
    NotTerminated = 36,
    /// The orchestration was cancelled, so it must not continue where it has stopped.
    Cancelled = 37,
    /// The handler of the orchestration has begun a step.
    HandlerHasBegun = 38,
    /// The parent of this terminated child may have got its failure, or will get it.
    ParentHasFailure = 39,
    /// A terminated child was purged, so it could only start from its beginning.
    ChildPurged = 40,
    /// A client has cancelled or terminated the orchestration, before or after its failure.
    Stopped = 41,
    /// The code has answered an event with a new custom status, while a last step was open.
    Overtaken = 42,
}
