//! The commands of the engine.
//!
//! Commands are stored in the replicated log, so every later version must be able to read them. Fields and variants are
//! only added. If the meaning of a command changes, the `version` that is stored with each command must change too.

mod activities;
mod cancels;
mod features;
mod hubs;
mod jobs;
mod permits;
mod repairs;
mod requests;
mod schedules;

use bytes::Bytes;
use durahub_proto::{Text, wire};
use prost::Message as _;

use super::sizes::InstanceSizes;
use super::state::{InstanceKey, Position};

pub use activities::{CompleteActivity, EndBackoffs, RecordLostDelivery, TaskId, WithdrawAttempt};
pub use cancels::{Cancel, CopyEndRules, Waive, WithdrawActivities};
pub use features::{BASELINE_COMMAND_SET, COMMAND_SET, Feature};
pub use hubs::{
    ClearHub, CreateHub, DeleteHub, ExpireEntities, ForgetHub, RetentionTime, SetFrozen,
    SetHubSettings, SetRetention,
};
pub use jobs::{AdvanceJob, CreateJob, SetJobState};
pub use permits::{PermitRequest, SetLimit, UpdatePermits};
pub use repairs::{
    ControlStep, HoldTurn, Repair, RepairFamily, RepairOptions, Revision, StepControl, StepResult,
};
pub(crate) use repairs::{PlannedChild, RepairPlan, RepairWay};
pub use requests::{
    CallEntity, DeliveredAnswer, ExpireRuns, Keyed, MarkDelivered, RequestKey, SendEvent,
};
pub use schedules::{
    AddRuns, AdvanceSchedule, DeleteSchedule, PauseSchedule, PutSchedule, ReplanSchedule,
};

/// Format version that this build stores with each command.
const VERSION: u32 = 1;

/// Time, random seed and sequence number that the leader adds to a command. The engine uses no other clock and no other
/// source of randomness.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    /// Time in nanoseconds since the Unix epoch. It never decreases within a partition.
    pub now: i64,
    /// Random seed. Each command has a different one.
    pub seed: u64,
    /// Sequence number of the command. It increases with each command of a partition.
    pub sequence: u64,
}

/// A command as it is stored in the log.
#[derive(Clone, PartialEq, prost::Message)]
struct Envelope {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(
        oneof = "Command",
        tags = "2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 20, 21, 22, 23, 24, 25, 26, 27, 28, 40, 41, 42, 43, 44, 45, 70, 80, 81, 82, 83, 90, 91, 100, 101, 102, 103, 104, 105, 110, 111, 112, 113, 120, 121, 122, 123, 124, 130, 131, 140, 141, 142, 150, 151, 152, 153"
    )]
    command: Option<Command>,
    /// Instance limits for this command. Unset means [`InstanceSizes::DEFAULT`].
    #[prost(message, optional, tag = "30")]
    limits: Option<InstanceSizes>,
    /// The command set that all nodes knew when the command was proposed. 0 before [`Feature::StatedCommandSet`].
    #[prost(uint32, tag = "31")]
    command_set: u32,
}

/// A command for one partition. Commands that create, change or delete a task hub go to the metadata group, which
/// stores the list of all task hubs.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Command {
    /// Starts an orchestration.
    #[prost(message, tag = "2")]
    Start(Start),
    /// Commits an orchestrator turn, with the actions that a worker has returned.
    #[prost(message, tag = "3")]
    CompleteTurn(CompleteTurn),
    /// Fails an instance whose turn cannot be sent to a worker.
    #[prost(message, tag = "4")]
    FailTurn(FailTurn),
    /// Stores the result of an activity.
    #[prost(message, tag = "5")]
    CompleteActivity(CompleteActivity),
    /// Stores how many deliveries of an activity have ended without a result.
    #[prost(message, tag = "70")]
    RecordLostDelivery(RecordLostDelivery),
    /// Fires the timers that are due.
    #[prost(message, tag = "6")]
    FireTimers(FireTimers),
    /// Raises an external event for an orchestration.
    #[prost(message, tag = "7")]
    RaiseEvent(RaiseEvent),
    /// Requests the termination of an orchestration.
    #[prost(message, tag = "8")]
    Terminate(Terminate),
    /// Suspends an orchestration.
    #[prost(message, tag = "9")]
    Suspend(Suspend),
    /// Resumes a suspended orchestration.
    #[prost(message, tag = "10")]
    Resume(Resume),
    /// Creates a task hub unless it exists.
    #[prost(message, tag = "11")]
    CreateHub(CreateHub),
    /// Applies messages from the outbox of another partition, or from the outbox of this partition.
    #[prost(message, tag = "12")]
    Deliver(Deliver),
    /// Deletes delivered messages from the outbox.
    #[prost(message, tag = "13")]
    TruncateOutbox(TruncateOutbox),
    /// The rewind of releases without [`Repair`]. Only their logs have it.
    #[prost(message, tag = "14")]
    Rewind(Rewind),
    /// Restarts an orchestration after its end. The instance id stays the same.
    #[prost(message, tag = "15")]
    Restart(Restart),
    /// Sends an operation to an entity. No caller waits for the result.
    #[prost(message, tag = "40")]
    SignalEntity(SignalEntity),
    /// Commits an entity batch.
    #[prost(message, tag = "41")]
    CompleteBatch(CompleteBatch),
    /// Fails the operations of an entity batch, because the batch cannot be sent to a worker or its result cannot be
    /// stored.
    #[prost(message, tag = "42")]
    FailBatch(FailBatch),
    /// Deletes the states of entities.
    #[prost(message, tag = "43")]
    PurgeEntities(PurgeEntities),
    /// Purges orchestrations that have ended.
    #[prost(message, tag = "20")]
    Purge(Purge),
    /// Deletes a limited number of tombstoned rows.
    #[prost(message, tag = "21")]
    Sweep(Sweep),
    /// Terminates orchestrations immediately, without a worker.
    #[prost(message, tag = "22")]
    ForceTerminate(ForceTerminate),
    /// Deletes a task hub. A new task hub can use the same name at once. Later commands delete the instances of the
    /// deleted task hub.
    #[prost(message, tag = "23")]
    DeleteHub(DeleteHub),
    /// Deletes some of the rows that a partition stores for a deleted task hub.
    #[prost(message, tag = "24")]
    ClearHub(ClearHub),
    /// Deletes the record of a deleted task hub after all partitions have deleted its rows.
    #[prost(message, tag = "25")]
    ForgetHub(ForgetHub),
    /// Sets the retention time for the ended orchestrations of a task hub.
    #[prost(message, tag = "26")]
    SetRetention(SetRetention),
    /// Changes settings of a task hub.
    #[prost(message, tag = "27")]
    SetHubSettings(SetHubSettings),
    /// Freezes a task hub in one partition, or ends its freeze.
    #[prost(message, tag = "28")]
    SetFrozen(SetFrozen),
    /// Adds a limited number of existing orchestrations to the stored counts.
    #[prost(message, tag = "80")]
    CountInstances(CountInstances),
    /// Stores a new job in the metadata group.
    #[prost(message, tag = "81")]
    CreateJob(CreateJob),
    /// Pauses, resumes or ends a job.
    #[prost(message, tag = "82")]
    SetJobState(SetJobState),
    /// Applies the action of a job to some orchestrations.
    #[prost(message, tag = "83")]
    AdvanceJob(AdvanceJob),
    /// Adds, replaces or removes a limit of a task hub in the metadata group.
    #[prost(message, tag = "90")]
    SetLimit(SetLimit),
    /// Releases and acquires permits of one partition in the metadata group.
    #[prost(message, tag = "91")]
    UpdatePermits(UpdatePermits),
    /// Creates a schedule, or replaces its settings.
    #[prost(message, tag = "100")]
    PutSchedule(PutSchedule),
    /// Pauses or resumes a schedule.
    #[prost(message, tag = "101")]
    PauseSchedule(PauseSchedule),
    /// Deletes a schedule.
    #[prost(message, tag = "102")]
    DeleteSchedule(DeleteSchedule),
    /// Handles the planned time of a due schedule.
    #[prost(message, tag = "103")]
    AdvanceSchedule(AdvanceSchedule),
    /// Adds the runs of a trigger or a backfill to a schedule.
    #[prost(message, tag = "104")]
    AddRuns(AddRuns),
    /// Rewinds or resets an orchestration.
    #[prost(message, tag = "110")]
    Repair(Repair),
    /// Changes one open activity or timer.
    #[prost(message, tag = "111")]
    ControlStep(ControlStep),
    /// Discards a turn that has failed with a non-determinism error.
    #[prost(message, tag = "112")]
    HoldTurn(HoldTurn),
    /// Adds a limited number of existing children to the index by parent.
    #[prost(message, tag = "113")]
    IndexChildren(IndexChildren),
    /// Raises an external event that counts once, or that starts its orchestration.
    #[prost(message, tag = "120")]
    SendEvent(SendEvent),
    /// Sends an operation to an entity, and stores its answer for a client.
    #[prost(message, tag = "121")]
    CallEntity(CallEntity),
    /// Applies another command once.
    #[prost(message, tag = "122")]
    Keyed(Box<Keyed>),
    /// Adds a limited number of existing orchestrations to the search index.
    #[prost(message, tag = "130")]
    IndexTerms(IndexTerms),
    /// Changes nothing, and replies with the time of the partition.
    #[prost(message, tag = "131")]
    ReadTime(ReadTime),
    /// Deletes the state of an entity that is not locked, and can end its operations.
    #[prost(message, tag = "44")]
    DeleteEntity(DeleteEntity),
    /// Plans a schedule again after a clock was ahead.
    #[prost(message, tag = "105")]
    ReplanSchedule(ReplanSchedule),
    /// Allows the eviction of answers that their callers have received.
    #[prost(message, tag = "123")]
    MarkDelivered(MarkDelivered),
    /// Deletes a limited number of runs that a next run has replaced.
    #[prost(message, tag = "124")]
    ExpireRuns(ExpireRuns),
    /// Deletes the states of idle entities.
    #[prost(message, tag = "45")]
    ExpireEntities(ExpireEntities),
    /// Cancels an orchestration.
    #[prost(message, tag = "140")]
    Cancel(Cancel),
    /// Ends the wait of a cancel for activities that were never sent.
    #[prost(message, tag = "141")]
    WithdrawActivities(WithdrawActivities),
    /// Stores the handlers and deadlines of a task hub in a partition.
    #[prost(message, tag = "142")]
    CopyEndRules(CopyEndRules),
    /// Begins the next attempts of retried activities now.
    #[prost(message, tag = "150")]
    EndBackoffs(EndBackoffs),
    /// Ends a retried activity without a further attempt.
    #[prost(message, tag = "151")]
    WithdrawAttempt(WithdrawAttempt),
    /// Waives the compensation of a handler.
    #[prost(message, tag = "152")]
    Waive(Waive),
    /// Lets an orchestration and some of its descendants go on after their failures.
    #[prost(message, tag = "153")]
    RepairFamily(RepairFamily),
}

impl Command {
    /// Encodes the command for the log of a cluster whose nodes all know `command_set`. The engine applies the command with the
    /// behaviour of this command set and with these limits, also in later versions.
    pub fn into_bytes(self, command_set: u32, limits: &InstanceSizes) -> Bytes {
        let limits = Some(*limits).filter(|limits| *limits != InstanceSizes::DEFAULT);
        Envelope { version: VERSION, command: Some(self), limits, command_set }
            .encode_to_vec()
            .into()
    }

    /// Decodes a command from the log. Returns `None` if no version could, for example because it is nested too deeply.
    pub(crate) fn from_bytes(
        bytes: &Bytes,
    ) -> Result<Option<(Command, CommandRules)>, UnknownCommand> {
        let Ok(Envelope { version, command, limits, command_set }) =
            Envelope::decode(bytes.clone())
        else {
            return Ok(None);
        };
        let rules = CommandRules { limits: limits.unwrap_or(InstanceSizes::DEFAULT), command_set };
        let known = command
            .filter(|it| version == VERSION && command_set <= COMMAND_SET && it.is_complete());
        known.map(|command| Some((command, rules))).ok_or(UnknownCommand { command_set })
    }

    /// The decoder leaves out an inner command that it does not know.
    fn is_complete(&self) -> bool {
        match self {
            Command::Keyed(keyed) => keyed.change.as_ref().is_some_and(Command::is_complete),
            _ => true,
        }
    }
}

/// A later version has written this command. The node must stop, because the other replicas apply it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a later version of Durahub has written a command of set {command_set}, and this version knows the sets up to {COMMAND_SET}; \
     start the later version again"
)]
pub struct UnknownCommand {
    command_set: u32,
}

/// The settings with which the engine applies one command.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct CommandRules {
    pub(crate) limits: InstanceSizes,
    pub(crate) command_set: u32,
}

/// Starts an orchestration (contract section 2.1).
#[derive(Clone, PartialEq, prost::Message)]
pub struct Start {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// The client's request. Its field `instance_id` must be set.
    #[prost(message, required, tag = "2")]
    pub request: wire::CreateInstanceRequest,
    /// The execution id of the request identifies this start, so a repetition changes nothing (R10.6).
    #[prost(bool, tag = "3")]
    pub is_repeatable: bool,
    /// If set, a later start with the same hash counts as a repetition instead of being rejected.
    #[prost(bytes = "bytes", tag = "4")]
    pub value_hash: Bytes,
    /// Whether gRPC has sent the call before. That attempt may have created the instance, so a new one is not replaced.
    #[prost(bool, tag = "5")]
    pub is_retry: bool,
    /// Whether the sender wants the rejection `UncheckedFamily`, if a relative of the replaced instance may need a compensation.
    #[prost(bool, tag = "6")]
    pub checks_family: bool,
}

/// Commits an orchestrator turn, unless the history or the inbox has changed since the worker received the turn.
#[derive(Clone, PartialEq, prost::Message)]
pub struct CompleteTurn {
    /// The turn that the worker has executed.
    #[prost(message, required, tag = "1")]
    pub turn: TurnId,
    /// The actions that the worker returned.
    #[prost(message, repeated, tag = "2")]
    pub actions: Vec<wire::OrchestratorAction>,
    /// The custom status that the worker returned.
    #[prost(message, optional, tag = "3")]
    pub custom_status: Option<Text>,
    /// The tracing span of the orchestration, if the worker created one.
    #[prost(message, optional, tag = "4")]
    pub span: Option<wire::OrchestrationTraceContext>,
    /// Number of inbox events that the worker has processed. Unset means all events of the turn (R3.58).
    #[prost(uint32, optional, tag = "5")]
    pub processed: Option<u32>,
    /// Maximum length of a child's instance id in characters (R2.3, R2.4). 0 means no limit.
    #[prost(uint32, tag = "12")]
    pub id_length: u32,
    /// If the turn completes the orchestration, a short history becomes one row. Older replicas do not merge rows.
    #[prost(bool, tag = "13")]
    pub merges_history: bool,
    /// Children and the next generation inherit the priority and the fairness key. Older replicas copy no tags.
    #[prost(bool, tag = "14")]
    pub inherits_tags: bool,
    /// The error for an id that is too long names the setting. Older replicas write a shorter text.
    #[prost(bool, tag = "15")]
    pub names_id_setting: bool,
    /// If the turn continues as new, the next one has this custom status unless it sets its own (R10.11).
    #[prost(message, optional, tag = "16")]
    pub next_custom_status: Option<Text>,
    /// If the turn completes the orchestration or continues as new, its open activities still run.
    #[prost(bool, tag = "17")]
    pub keeps_activities: bool,
    /// If the turn continues as new, its SDK may have sent the unread events to the instance itself (R4.58).
    #[prost(bool, tag = "18")]
    pub resends_events: bool,
    /// Whether the SDK is known to report the end of its code at once, even if a step or a timer is open.
    #[prost(bool, tag = "19")]
    pub reports_ends: bool,
    /// If the turn continues as new: the number of histories to keep. If it is unset, only those stay that are kept already.
    #[prost(message, optional, tag = "20")]
    pub kept_generations: Option<u32>,
    /// If the turn begins a timer, and its worker cannot request a history separately: the largest turn that this worker accepts,
    /// in bytes. Otherwise 0.
    #[prost(uint64, tag = "21")]
    pub message_bytes: u64,
}

/// Fails an instance because its turn cannot be sent to a worker (R1.27).
#[derive(Clone, PartialEq, prost::Message)]
pub struct FailTurn {
    /// The turn that cannot be sent.
    #[prost(message, required, tag = "1")]
    pub turn: TurnId,
    /// Reason why the turn cannot be sent, as a text for the user.
    #[prost(string, tag = "2")]
    pub reason: String,
}

/// Identifies a turn. A turn consists of the history and some inbox events. From these events, a worker computes the
/// next actions.
#[derive(Clone, Eq, PartialEq, prost::Message)]
pub struct TurnId {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// Id of the instance.
    #[prost(string, tag = "2")]
    pub instance: String,
    /// Generation of the instance. Each restart and each continue-as-new begins a new generation.
    #[prost(uint64, tag = "3")]
    pub generation: u64,
    /// Number of events in the history when the turn was created.
    #[prost(uint32, tag = "4")]
    pub history_events: u32,
    /// `Position::sequence` of the last inbox event in the turn.
    #[prost(uint64, tag = "5")]
    pub through_sequence: u64,
    /// `Position::sub` of the last inbox event in the turn.
    #[prost(uint32, tag = "6")]
    pub through_sub: u32,
    /// Time of the turn's `orchestratorStarted` event, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "7")]
    pub clock: i64,
    /// Number of inbox events in the turn.
    #[prost(uint32, tag = "8")]
    pub inbox_events: u32,
    /// Set in a speculative turn: the hash of its only inbox event. That event had no position yet, because it was not
    /// committed.
    #[prost(fixed64, optional, tag = "9")]
    pub expected_event: Option<u64>,
}

impl TurnId {
    /// The instance that the turn belongs to.
    pub fn at(&self) -> InstanceKey {
        InstanceKey::new(self.hub, self.instance.clone())
    }

    /// Inbox position of the last event of the turn.
    pub(crate) fn through(&self) -> Position {
        Position { sequence: self.through_sequence, sub: self.through_sub }
    }
}

/// Fires the timers of the partition that are due.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct FireTimers {
    /// Fires only timers that are due at this time or earlier, in nanoseconds since the Unix epoch. Even if this time
    /// is in the future, no timer fires before it is due (R4.46).
    #[prost(int64, tag = "1")]
    pub up_to: i64,
}

/// Raises an external event for an orchestration (contract section 2.4).
#[derive(Clone, PartialEq, prost::Message)]
pub struct RaiseEvent {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// The client's request.
    #[prost(message, required, tag = "2")]
    pub request: wire::RaiseEventRequest,
}

/// Requests the termination of an orchestration (contract section 2.5).
#[derive(Clone, PartialEq, prost::Message)]
pub struct Terminate {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// The client's request.
    #[prost(message, required, tag = "2")]
    pub request: wire::TerminateRequest,
}

/// Suspends an orchestration (contract section 2.6).
#[derive(Clone, PartialEq, prost::Message)]
pub struct Suspend {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// The client's request.
    #[prost(message, required, tag = "2")]
    pub request: wire::SuspendRequest,
}

/// Resumes a suspended orchestration (contract section 2.6).
#[derive(Clone, PartialEq, prost::Message)]
pub struct Resume {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// The client's request.
    #[prost(message, required, tag = "2")]
    pub request: wire::ResumeRequest,
}

/// Applies messages from the outbox of a partition. Each message is applied exactly once, in the order of sending
/// (invariant S7).
///
/// To recognize repeated messages, the receiver stores the position of the last message from each sending partition.
/// One position is enough: messages between two partitions have ascending positions, and the sender waits for the
/// response before it sends later messages.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Deliver {
    /// Number of the sending partition.
    #[prost(uint32, tag = "1")]
    pub from: u32,
    /// The messages, in the order of their positions.
    #[prost(message, repeated, tag = "2")]
    pub messages: Vec<Delivery>,
}

/// One message of a `Deliver` command.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Delivery {
    /// `Position::sequence` of the message in the sender's outbox.
    #[prost(uint64, tag = "1")]
    pub(crate) sequence: u64,
    /// `Position::sub` of the message in the sender's outbox.
    #[prost(uint32, tag = "2")]
    pub(crate) sub: u32,
    /// The encoded `MessageRecord`.
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) message: Bytes,
}

impl Delivery {
    /// Creates the delivery of a message. `position` is its position in the sender's outbox.
    pub fn new(position: Position, message: Bytes) -> Delivery {
        Delivery { sequence: position.sequence, sub: position.sub, message }
    }

    /// Position of the message in the sender's outbox.
    pub(crate) fn position(&self) -> Position {
        Position { sequence: self.sequence, sub: self.sub }
    }
}

/// Deletes delivered messages from the outbox. The command contains the position of each message. It does not contain a
/// range, because a range could include undelivered messages to other partitions.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TruncateOutbox {
    /// `Position::sequence` of each message to delete.
    #[prost(uint64, repeated, tag = "1")]
    pub(crate) sequences: Vec<u64>,
    /// `Position::sub` of each message to delete, in the same order as `sequences`.
    #[prost(uint32, repeated, tag = "2")]
    pub(crate) subs: Vec<u32>,
}

impl TruncateOutbox {
    /// Creates a command that deletes the messages at `positions`.
    pub fn new(positions: impl IntoIterator<Item = Position>) -> TruncateOutbox {
        let (sequences, subs) =
            positions.into_iter().map(|position| (position.sequence, position.sub)).unzip();
        TruncateOutbox { sequences, subs }
    }

    /// Outbox positions of the messages to delete.
    pub(crate) fn positions(&self) -> impl Iterator<Item = Position> {
        let pairs = self.sequences.iter().zip(&self.subs);
        pairs.map(|(sequence, sub)| Position { sequence: *sequence, sub: *sub })
    }
}

/// Rewinds a failed orchestration, and removes all its failures, even those that it has handled. [`Repair`] replaces it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Rewind {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub(crate) hub: u32,
    /// The client's request.
    #[prost(message, required, tag = "2")]
    pub(crate) request: wire::RewindInstanceRequest,
}

/// Restarts an orchestration after its end. The instance id stays the same (contract section 2.8).
#[derive(Clone, Eq, PartialEq, prost::Message)]
pub struct Restart {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// Id of the instance.
    #[prost(string, tag = "2")]
    pub instance: String,
    /// See [`Start::is_retry`].
    #[prost(bool, tag = "3")]
    pub is_retry: bool,
}

/// Sends an operation to an entity (R2.99).
#[derive(Clone, PartialEq, prost::Message)]
pub struct SignalEntity {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// The client's request. Its `instance_id` must have the form that [`entity_id`](super::state::entity_id) returns.
    #[prost(message, required, tag = "2")]
    pub request: wire::SignalEntityRequest,
}

/// Identifies an entity batch. A batch consists of the state of an entity and the first operations in its queue.
#[derive(Clone, Eq, PartialEq, prost::Message)]
pub struct BatchId {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// Id of the entity.
    #[prost(string, tag = "2")]
    pub instance: String,
    /// Version of the entity's state.
    #[prost(uint64, tag = "3")]
    pub version: u64,
    /// Number of operations in the batch.
    #[prost(uint32, tag = "4")]
    pub count: u32,
    /// `Position::sequence` of the batch's last operation in the entity queue.
    #[prost(uint64, tag = "5")]
    pub through_sequence: u64,
    /// `Position::sub` of the batch's last operation in the entity queue.
    #[prost(uint32, tag = "6")]
    pub through_sub: u32,
}

impl BatchId {
    /// The entity that the batch belongs to.
    pub fn at(&self) -> InstanceKey {
        InstanceKey::new(self.hub, self.instance.clone())
    }

    /// Queue position of the last operation.
    pub(crate) fn through(&self) -> Position {
        Position { sequence: self.through_sequence, sub: self.through_sub }
    }
}

/// Commits an entity batch (contract section 3.12), unless the state or the queue of the entity has changed since the
/// worker received the batch.
#[derive(Clone, PartialEq, prost::Message)]
pub struct CompleteBatch {
    /// The batch that the worker has executed.
    #[prost(message, required, tag = "1")]
    pub batch: BatchId,
    /// Results of the operations, in order. If there are fewer results than operations, the remaining operations are
    /// executed again (R3.71).
    #[prost(message, repeated, tag = "2")]
    pub results: Vec<wire::OperationResult>,
    /// Signals and orchestration starts that the operations requested, in order (R3.74).
    #[prost(message, repeated, tag = "3")]
    pub actions: Vec<wire::OperationAction>,
    /// The new state of the entity. If this field is unset, the command deletes the stored state (R3.70).
    #[prost(message, optional, tag = "4")]
    pub state: Option<Text>,
    /// Reason why some operations have no result (R3.73). Set only if the batch failed.
    #[prost(message, optional, tag = "5")]
    pub failure: Option<wire::TaskFailureDetails>,
    /// Maximum length, in characters, of the instance ids in the actions. 0 means no limit.
    #[prost(uint32, tag = "6")]
    pub id_length: u32,
    /// Whether the entity records its failed signals.
    #[prost(bool, tag = "7")]
    pub records_failed_signals: bool,
}

/// Deletes the states of entities (R2.90).
#[derive(Clone, Eq, PartialEq, prost::Message)]
pub struct PurgeEntities {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// Ids of the entities.
    #[prost(string, repeated, tag = "2")]
    pub instances: Vec<String>,
}

/// Deletes the state of an entity that is not locked.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DeleteEntity {
    /// The entity.
    #[prost(message, required, tag = "1")]
    pub at: InstanceKey,
    /// Also ends a limited number of its operations. The caller repeats the command while the reply says that some remain.
    #[prost(bool, tag = "2")]
    pub ends_operations: bool,
}

/// Fails all operations of an entity batch. The state of the entity does not change.
#[derive(Clone, PartialEq, prost::Message)]
pub struct FailBatch {
    /// The batch whose operations fail.
    #[prost(message, required, tag = "1")]
    pub batch: BatchId,
    /// Reason for the failure, as a text for the user.
    #[prost(string, tag = "2")]
    pub reason: String,
    /// Whether the entity records its failed signals.
    #[prost(bool, tag = "3")]
    pub records_failed_signals: bool,
}

/// Purges orchestrations that have ended (contract section 2.11). The command skips instances that do not exist or do
/// not meet all conditions.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Purge {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// The instances to purge. All of them belong to this partition. The caller must limit their number, because a
    /// command for many instances takes a long time.
    #[prost(message, repeated, tag = "2")]
    pub targets: Vec<PurgeTarget>,
    /// Purges only instances with one of these statuses. An empty list means all terminal statuses.
    #[prost(enumeration = "wire::OrchestrationStatus", repeated, tag = "3")]
    pub statuses: Vec<i32>,
    /// Purges only instances that were created at this time or later, in nanoseconds since the Unix epoch.
    #[prost(int64, optional, tag = "4")]
    pub created_from: Option<i64>,
    /// Purges only instances that were created before this time, in nanoseconds since the Unix epoch.
    #[prost(int64, optional, tag = "5")]
    pub created_before: Option<i64>,
    /// Purges only instances that ended before this time, in nanoseconds since the Unix epoch. The leader uses this
    /// condition to purge instances whose retention time has passed.
    #[prost(int64, optional, tag = "6")]
    pub ended_before: Option<i64>,
}

/// An instance to purge.
#[derive(Clone, Eq, PartialEq, prost::Message)]
pub struct PurgeTarget {
    /// Id of the instance.
    #[prost(string, tag = "1")]
    pub instance: String,
    /// Purges the instance only if this is its current generation. 0 means any generation.
    #[prost(uint64, tag = "2")]
    pub generation: u64,
}

/// Deletes a limited number of tombstoned rows in this partition.
#[derive(Clone, Copy, Eq, PartialEq, prost::Message)]
pub struct Sweep {}

/// Terminates orchestrations immediately, without a worker (R2.98).
#[derive(Clone, PartialEq, prost::Message)]
pub struct ForceTerminate {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// Ids of the instances. All of them belong to this partition.
    #[prost(string, repeated, tag = "2")]
    pub instances: Vec<String>,
    /// Output of the terminated instances.
    #[prost(message, optional, tag = "3")]
    pub reason: Option<Text>,
    /// If set, the command terminates only this generation, and no later orchestration with the same id.
    #[prost(uint64, optional, tag = "4")]
    pub generation: Option<u64>,
}

/// Adds a limited number of existing orchestrations to the stored counts. The reply says whether all are counted.
#[derive(Clone, Copy, Eq, PartialEq, prost::Message)]
pub struct CountInstances {}

/// Adds a limited number of existing children to the index by parent. The reply says whether the index is complete.
#[derive(Clone, Copy, Eq, PartialEq, prost::Message)]
pub struct IndexChildren {
    /// Number of partitions in the cluster.
    #[prost(uint32, tag = "1")]
    pub partitions: u32,
}

/// Adds a limited number of existing orchestrations to the search index. The reply says whether the index is complete.
#[derive(Clone, Copy, Eq, PartialEq, prost::Message)]
pub struct IndexTerms {}

/// Asks for [`Stamp::now`]. No later command ends an orchestration at an earlier time, whichever node leads the partition then.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct ReadTime {}
