//! The version gates: which command set has introduced which behaviour.
//!
//! A leader must not use a feature before all nodes support it. Otherwise the replicas on older nodes would diverge.

/// Defines [`Feature`].
macro_rules! features {
    ($($(#[$text:meta])* $feature:ident = $set:literal;)*) => {
        /// A command, a field or a behaviour that older nodes do not know.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Feature { $($(#[$text])* $feature,)* }

        impl Feature {
            /// The first command set that contains this feature.
            pub const fn command_set(self) -> u32 {
                match self { $(Feature::$feature => $set,)* }
            }
        }

        /// Version of the command set of this build: that of the last feature.
        pub const COMMAND_SET: u32 = *[$($set),*].last().expect("the table has features");
    };
}

/// The command set of the last release. No older release can share a cluster with this build.
pub const BASELINE_COMMAND_SET: u32 = 14;

// Add a line for each new command, and for each new field that changes the result of a command. Its number must be higher
// than `BASELINE_COMMAND_SET`.
features! {
    /// The commands for jobs.
    Jobs = 2;
    /// The field `CompleteTurn::merges_history`.
    MergedHistory = 4;
    /// The commands [`Repair`](super::Repair) and [`ControlStep`](super::ControlStep), and jobs that use them.
    Repairs = 7;
    /// The command [`HoldTurn`](super::HoldTurn), and the filter for held orchestrations.
    Hold = 7;
    /// A command carries the command set that all nodes know ([`Command::into_bytes`](super::Command::into_bytes)).
    StatedCommandSet = 9;
    /// The turn of a termination starts nothing, and no failure replaces a termination.
    FinalTerminations = 9;
    /// An ended orchestration keeps the events and results that a repair can use.
    KeptEvents = 9;
    /// A replaced child tells its parent, an event names its sender, a child keeps its history if its repaired parent starts
    /// it again, and a recursive termination passes through an ended orchestration.
    Families = 9;
    /// The filter for retrying orchestrations, and the control of a step between two attempts.
    Retries = 9;
    /// The commands [`SendEvent`](super::SendEvent) and [`CallEntity`](super::CallEntity), and the queries for their answers.
    RequestKeys = 10;
    /// The leader's clock decides what is due, and not the time of the partition. Also the command `ReplanSchedule`.
    LeaderClock = 11;
    /// External events that would fill the history wait in a backlog.
    Backlogs = 11;
    /// The field `SendEvent::only_if_missing`, and the command `ExpireRuns`. A next run keeps a suspension, and counts the
    /// events that it drops.
    SeparateRuns = 11;
    /// Starts have keys, keys have kinds, and requests have a hash of their values. Also the command `MarkDelivered`.
    KeyKinds = 11;
    /// The id of an entity can be longer than that of an orchestration.
    LongEntityIds = 11;
    /// The commands, settings and limits for cancels, deadlines and handlers.
    Cancels = 11;
    /// The engine creates no instance whose id has too many bytes for a key.
    IdBytes = 11;
    /// A start commits the accepted termination of the orchestration that it replaces.
    TerminationBeforeReplacement = 12;
    /// An earlier run keeps the id of its start.
    StartIdsOfRuns = 12;
    /// A rule can say that its handler undoes, and a termination can start no handler.
    Compensations = 12;
    /// A cancel waits for all descendants that it reaches, and a report counts those whose steps it lacks.
    AllDescendants = 12;
    /// The fields `CompleteTurn::keeps_activities` and `CreateHub::settings`. A record lists the activities that were dropped.
    UnawaitedActivities = 12;
    /// Continue-as-new restores the order of the unread events. Also the field `CompleteTurn::resends_events`.
    EventOrder = 13;
    /// A limit can let the server retry an activity. A record says which activities a timer has overtaken.
    ServerRetries = 13;
    /// A compensation is due until it has completed, or is waived. A repeated termination does not end the wait for running steps.
    Waivers = 13;
    /// Terminations, cancels and jobs drop the activities that any end has left. Also the field `ControlStep::unawaited`.
    UnawaitedSteps = 13;
    /// A limit can say that an id runs only once.
    Once = 13;
    /// The command `RepairFamily`, the query for its plan, and jobs that use them.
    FamilyRepairs = 13;
    /// A schedule stores when it has last skipped or missed a run.
    OmittedRunTimes = 13;
    /// A failed orchestration keeps the events, cancellations and terminations of clients, and the results of its children. Also
    /// the field `SendEvent::is_kept_after_end`.
    LateRequests = 14;
    /// The answer to a timer's turn decides whether an older timer ends retries. Also the field `CompleteTurn::reports_ends`.
    TimerAnswers = 14;
    /// The field `RepairOptions::has_repair_turn`.
    RepairTurns = 14;
    /// A running parent waits for the compensation of its child, and no start replaces an instance before its compensation.
    AwaitedCompensations = 14;
    /// The input of a handler omits the children that have never started.
    UnstartedChildren = 14;
    /// The setting `hold-on`, the field `HoldTurn::is_bug`, the index of held orchestrations, and the deletion of a queued event.
    HeldBugs = 14;
    /// The setting `keep-generations`, and the field `CompleteTurn::kept_generations`.
    KeptGenerations = 14;
    /// The field `RepairOptions::to_end`. Each termination records a suspension that it ends.
    ResetsToEnd = 14;
    /// A pattern of the rule `once` does not cover the child that makes the HTTP calls of Durable Functions.
    HttpChildren = 14;
    /// The copy that a job starts has a tag with the id of the original.
    SourceTags = 14;
    /// The error for a history with too many bytes says what the last turn adds.
    HistoryGrowthInErrors = 14;
    /// A run that has not completed stays readable after a new start has taken its id.
    ReplacedRuns = 15;
    /// The field `is_retry` of the commands `Start` and `Restart`.
    RetriedStarts = 15;
    /// The command `ReadTime`.
    PartitionTimes = 15;
    /// A backfill adds no run that the schedule has already started or queued.
    UniqueRuns = 15;
    /// The waiting runs that a pause drops leave a gap.
    GapsOfPauses = 15;
    /// No retry of a parent and no rewind continues a stopped run. A reset to the end takes back all that a termination has done.
    FinalStops = 15;
    /// A repaired parent waits for a compensation again. Also [`RepairWay::AwaitStartOver`](super::RepairWay::AwaitStartOver), and
    /// the fields `checks_family` of `Start` and `SendEvent`, and `RepairPlan::is_requested`.
    CompensationsFirst = 15;
    /// Unseen events go with a parent's retry, and a completed orchestration keeps late ones. Also the field
    /// `CompleteActivity::task_id`.
    LateArrivals = 15;
    /// An event can win a race against a step, and a completion drops the activities that a timer has overtaken. The retention does
    /// not wait for unawaited activities.
    LostSteps = 15;
    /// A record counts the inputs that no turn carries. Also the field `CompleteTurn::message_bytes`.
    SentSizes = 15;
    /// An operator can drop an event that is in the history.
    DroppedEvents = 15;
}
