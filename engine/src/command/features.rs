//! The version gates: which command set has introduced which behaviour.
//!
//! A leader must not use a feature before all nodes support it. Otherwise the replicas on older nodes would diverge.

use super::{
    CompleteActivity, CompleteBatch, CompleteTurn, CountInstances, CreateJob, ForceTerminate,
    PutSchedule, RecordLostDelivery, SetLimit, TurnId,
};

/// Defines [`Feature`]. A line can also name a constant that a release has offered for the same number.
macro_rules! features {
    ($($(#[$text:meta])* $feature:ident = $set:literal $(, $owner:ident::$constant:ident)?;)*) => {
        /// A command, a field or a behaviour that older nodes do not know.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Feature { $($(#[$text])* $feature,)* }

        impl Feature {
            /// The first command set that contains this feature.
            pub const fn command_set(self) -> u32 {
                match self { $(Feature::$feature => $set,)* }
            }
        }

        /// Version of the command set of this build: that of the last feature.
        pub const COMMAND_SET: u32 = *[$($set),*].last().expect("the table has features");

        $($(impl $owner {
            #[doc = concat!("The command set of [`Feature::", stringify!($feature), "`].")]
            pub const $constant: u32 = $set;
        })?)*
    };
}

/// The command set of the last release. No older release can share a cluster with this build.
#[doc(hidden)]
pub const BASELINE_COMMAND_SET: u32 = 13;

// Add a line for each new command, and for each new field that changes the result of a command. Its number must be higher
// than `BASELINE_COMMAND_SET`.
features! {
    /// The command [`RecordLostDelivery`].
    LostDeliveries = 1, RecordLostDelivery::COMMAND_SET;
    /// An entity can start an orchestration with tags.
    EntityStartTags = 1, CompleteBatch::TAGS_COMMAND_SET;
    /// The field [`ForceTerminate::generation`].
    TerminateGeneration = 1, ForceTerminate::GENERATION_COMMAND_SET;
    /// Each gateway restores the completion tokens that the Go SDK carries in other fields.
    GoTokens = 1;
    /// The commands for jobs.
    Jobs = 2, CreateJob::COMMAND_SET;
    /// The command [`CountInstances`].
    Counts = 2, CountInstances::COMMAND_SET;
    /// The field [`CompleteActivity::run_micros`].
    RunTimes = 2, CompleteActivity::RUN_TIME_COMMAND_SET;
    /// The fields [`TurnId::expected_event`] and [`CompleteActivity::time`].
    Speculation = 3, TurnId::SPECULATION_COMMAND_SET;
    /// The field [`CompleteTurn::merges_history`].
    MergedHistory = 4, CompleteTurn::MERGE_COMMAND_SET;
    /// The field [`CompleteTurn::inherits_tags`].
    InheritedTags = 5, CompleteTurn::INHERIT_COMMAND_SET;
    /// The commands for limits.
    Limits = 5, SetLimit::COMMAND_SET;
    /// The commands and messages for schedules.
    Schedules = 5, PutSchedule::COMMAND_SET;
    /// Leaders accept an entity state that is larger than a payload.
    LargeEntityStates = 6;
    /// A limit can have a lease.
    LeasesOfNames = 7;
    /// The field [`CompleteBatch::records_failed_signals`], also in [`FailBatch`](super::FailBatch).
    FailedSignals = 7;
    /// A node announces its stop, so the others can tell it from a loss.
    AnnouncedStop = 7;
    /// The command [`SetHubSettings`](super::SetHubSettings).
    HubSettings = 7;
    /// The commands [`Repair`](super::Repair) and [`ControlStep`](super::ControlStep), and jobs that use them.
    Repairs = 7;
    /// The command [`HoldTurn`](super::HoldTurn), and the filter for held orchestrations.
    Hold = 7;
    /// The command [`IndexChildren`](super::IndexChildren).
    ChildIndex = 7;
    /// The field `texts` of a filter.
    FilterPatterns = 7;
    /// The field [`AdvanceJob::marks_instances`](super::AdvanceJob::marks_instances), and the filter for its marks.
    JobMarks = 7;
    /// A paused limit keeps its number.
    PausedLimits = 7;
    /// The field [`PermitRequest::rank`](super::PermitRequest::rank).
    RankedPermits = 7;
    /// The extensions of the protocol (contract section 10), with the field [`Start::is_repeatable`](super::Start::is_repeatable).
    Extensions = 8;
    /// The field [`CompleteTurn::names_id_setting`].
    IdSettingInErrors = 8;
    /// A command carries the command set that all nodes know ([`Command::into_bytes_for`](super::Command::into_bytes_for)).
    StatedCommandSet = 9;
    /// The turn of a termination starts nothing, and no failure replaces a termination.
    FinalTerminations = 9;
    /// An ended orchestration keeps the events and results that a repair can use.
    KeptEvents = 9;
    /// A replaced child tells its parent, an event names its sender, a child keeps its history if its repaired parent starts
    /// it again, and a recursive termination passes through an ended orchestration.
    Families = 9;
    /// The type [`RepairOptions`](super::RepairOptions), and the query for the parent of a child.
    RepairOptions = 9;
    /// The filter for retrying orchestrations, and the control of a step between two attempts.
    Retries = 9;
    /// The command [`SetFrozen`](super::SetFrozen), and the setting `frozen`.
    Freezing = 9;
    /// The commands [`SendEvent`](super::SendEvent) and [`CallEntity`](super::CallEntity), and the queries for their answers.
    RequestKeys = 10;
    /// The command `IndexTerms`, after which new histories are keyed by generation. Also the query for a count by name.
    SearchIndex = 11;
    /// The filter for the custom status.
    CustomStatusFilter = 11;
    /// The command `Keyed`.
    KeyedChanges = 11;
    /// The field `CompleteTurn::next_custom_status`.
    NextCustomStatus = 11;
    /// The leader's clock decides what is due, and not the time of the partition. Also the command `ReplanSchedule`.
    LeaderClock = 11;
    /// A limit can have a timeout, or the size of a batch.
    TimeoutsAndBatches = 11;
    /// The command `DeleteEntity`.
    EntityDeletion = 11;
    /// External events that would fill the history wait in a backlog.
    Backlogs = 11;
    /// The field `SendEvent::only_if_missing`, and the command `ExpireRuns`. A next run keeps a suspension, and counts the
    /// events that it drops.
    SeparateRuns = 11;
    /// Starts have keys, keys have kinds, and requests have a hash of their values. Also the command `MarkDelivered`.
    KeyKinds = 11;
    /// The id of an entity can be longer than that of an orchestration.
    LongEntityIds = 11;
    /// A leader answers a wait for any change of an instance.
    ChangeWaits = 11;
    /// The field `RepairOptions::renews_timers`.
    RenewedTimers = 11;
    /// The command `ExpireEntities`, and the settings for it.
    EntityExpiry = 11;
    /// The commands, settings and limits for cancels, deadlines and handlers.
    Cancels = 11;
    /// The engine creates no instance whose id has too many bytes for a key.
    IdBytes = 11;
    /// A start commits the accepted termination of the orchestration that it replaces.
    #[doc(hidden)]
    TerminationBeforeReplacement = 12;
    /// An earlier run keeps the id of its start.
    #[doc(hidden)]
    StartIdsOfRuns = 12;
    /// A rule can say that its handler undoes, and a termination can start no handler.
    #[doc(hidden)]
    Undoing = 12;
    /// A cancel waits for all descendants that it reaches, and a report counts those whose steps it lacks.
    #[doc(hidden)]
    AllDescendants = 12;
    /// The fields `CompleteTurn::keeps_activities` and `CreateHub::settings`. A record lists the activities that were dropped.
    #[doc(hidden)]
    UnawaitedActivities = 12;
    /// The fields `keeps_pause` and `further_limits` of `SetLimit`.
    #[doc(hidden)]
    HubFiles = 12;
    /// A timeout or a deadline of 0 exempts a name.
    #[doc(hidden)]
    ExemptNames = 12;
    /// The fields `tests_inner_errors`, `causes` and `steps` of a filter.
    #[doc(hidden)]
    CauseFilters = 12;
    /// Continue-as-new restores the order of the unread events. Also the field `CompleteTurn::resends_events`.
    #[doc(hidden)]
    EventOrder = 13;
    /// A limit can let the server retry an activity. A record says which activities a timer has overtaken.
    #[doc(hidden)]
    ServerRetries = 13;
    /// An undoing is due until it has completed, or is waived. A repeated termination does not end the wait for running steps.
    #[doc(hidden)]
    Waivers = 13;
    /// Terminations, cancels and jobs drop the activities that any end has left. Also the field `ControlStep::unawaited`.
    #[doc(hidden)]
    UnawaitedSteps = 13;
    /// A limit can say that an id runs only once.
    #[doc(hidden)]
    Once = 13;
    /// The command `RepairFamily`, the query for its plan, and jobs that use them.
    #[doc(hidden)]
    FamilyRepairs = 13;
    /// A schedule stores when it has last skipped or missed a run.
    #[doc(hidden)]
    OmittedRunTimes = 13;
    /// The filter for handlers.
    #[doc(hidden)]
    HandlerFilter = 13;
    /// A failed orchestration keeps the events, cancellations and terminations of clients, and the results of its children. Also
    /// the field `SendEvent::is_kept_after_end`.
    #[doc(hidden)]
    LateRequests = 14;
    /// The answer to a timer's turn decides whether an older timer ends retries. Also the field `CompleteTurn::reports_ends`.
    #[doc(hidden)]
    TimerAnswers = 14;
    /// The field `RepairOptions::has_repair_turn`.
    #[doc(hidden)]
    RepairTurns = 14;
    /// A running parent waits for the compensation of its child, and no start replaces an instance before its compensation.
    #[doc(hidden)]
    AwaitedCompensations = 14;
    /// The input of a handler omits the children that have never started.
    #[doc(hidden)]
    UnstartedChildren = 14;
    /// The setting `hold-on`, the field `HoldTurn::is_bug`, the index of held orchestrations, and the deletion of a queued event.
    #[doc(hidden)]
    HeldBugs = 14;
    /// The setting `keep-generations`, and the field `CompleteTurn::kept_generations`.
    #[doc(hidden)]
    KeptGenerations = 14;
    /// The field `RepairOptions::to_end`. Each termination records a suspension that it ends.
    #[doc(hidden)]
    ResetsToEnd = 14;
    /// A pattern of the rule `once` does not cover the child that makes the HTTP calls of Durable Functions.
    #[doc(hidden)]
    HttpChildren = 14;
    /// The copy that a job starts has a tag with the id of the original.
    #[doc(hidden)]
    SourceTags = 14;
    /// The error for a history with too many bytes says what the last turn adds.
    #[doc(hidden)]
    HistoryGrowthInErrors = 14;
}
