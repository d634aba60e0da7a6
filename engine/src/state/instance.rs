//! Stored record of an orchestration. Inputs and outputs are in the history.

use std::collections::BTreeMap;

use durahub_proto::Text;
use durahub_proto::wire::{self, OrchestrationStatus};

use super::message::{ChildRef, Parent, ParentRef};
use super::{
    ActionKey, Ancestors, Backlog, CancelRecord, CancelRequest, CriticalSection, Deadline,
    EarlierChildren, EarlierExecution, HandlerRef, Hold, InstanceKey, Intervention, LateStop,
    NextAttempt, Position, Receipt, RepairTurn, RunRef, Unawaited, Undoing,
};

/// Record of an orchestration. Every turn writes it again.
#[derive(Clone, PartialEq, prost::Message)]
pub struct InstanceRecord {
    /// Format version of this record.
    #[prost(uint32, tag = "1")]
    pub format: u32,
    /// Name of the orchestration.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Version of the orchestration. An unset version differs from an empty one (R2.8).
    #[prost(message, optional, tag = "3")]
    pub version: Option<Text>,
    /// Status that clients see. It is never `CONTINUED_AS_NEW` or `CANCELED` (R2.31).
    #[prost(enumeration = "OrchestrationStatus", tag = "4")]
    pub status: i32,
    /// Time at which the start request was accepted, in nanoseconds since the Unix epoch (R4.15).
    #[prost(int64, tag = "5")]
    pub created: i64,
    /// Time of the last turn, suspension or resume, in nanoseconds since the Unix epoch. It does not change after the
    /// end of the orchestration (R2.29).
    #[prost(int64, tag = "6")]
    pub updated: i64,
    /// Time at which the orchestration ended, in nanoseconds since the Unix epoch.
    #[prost(int64, optional, tag = "7")]
    pub completed: Option<i64>,
    /// Execution id that clients see. It consists of 32 hex digits unless the client has chosen it (R2.12).
    #[prost(string, tag = "8")]
    pub execution_id: String,
    /// Number of the current generation: the sequence number of the command that started the generation, and one bit
    /// for the layout of its history. The keys of the generation's rows contain this number.
    #[prost(uint64, tag = "9")]
    pub generation: u64,
    /// Start time that the client has requested (R2.6).
    #[prost(message, optional, tag = "10")]
    pub scheduled_start: Option<prost_types::Timestamp>,
    /// Number of the timer that will start the orchestration. Unset after the start.
    #[prost(uint64, optional, tag = "11")]
    pub start_timer: Option<u64>,
    /// Tags of the start request (R2.9).
    #[prost(btree_map = "string, string", tag = "12")]
    pub tags: BTreeMap<String, String>,
    /// The parent, if an orchestration started this one.
    #[prost(message, optional, tag = "13")]
    pub parent: Option<wire::ParentInstanceInfo>,
    /// Number of events in the history of this generation.
    #[prost(uint32, tag = "14")]
    pub history_events: u32,
    /// Size of the history of this generation, in bytes.
    #[prost(uint64, tag = "15")]
    pub history_bytes: u64,
    /// Index of the first event in the last history row.
    #[prost(uint32, tag = "16")]
    pub last_chunk: u32,
    /// Custom status that the last turn returned (R4.86).
    #[prost(message, optional, tag = "17")]
    pub custom_status: Option<Text>,
    /// Tracing span of the orchestration. Each turn continues it (R6.5).
    #[prost(message, optional, tag = "18")]
    pub span: Option<wire::OrchestrationTraceContext>,
    /// Trace context of the start request (R6.2).
    #[prost(message, optional, tag = "19")]
    pub parent_trace: Option<wire::TraceContext>,
    /// Set while the orchestration is suspended.
    #[prost(message, optional, tag = "20")]
    pub suspension: Option<Suspension>,
    /// Whether a termination waits in the inbox. Workers receive it even while the orchestration is suspended (R4.70).
    #[prost(bool, tag = "21")]
    pub terminating: bool,
    /// Time of the last `orchestratorStarted` event. The next one must have a later time (R3.27).
    #[prost(int64, tag = "22")]
    pub clock: i64,
    /// Number of the next task, timer or child of this generation.
    #[prost(uint64, tag = "23")]
    pub next_number: u64,
    /// Whether a turn was committed since the start of the orchestration. If so, the status is never `PENDING` again
    /// (R2.33).
    #[prost(bool, tag = "24")]
    pub has_run: bool,
    /// Identifies this orchestration among the children of its parent. Set exactly if `parent` is set.
    #[prost(message, optional, tag = "30")]
    pub link: Option<ChildRef>,
    /// Set if the orchestration has processed a termination that also applies to its children (R2.51).
    #[prost(message, optional, tag = "31")]
    pub termination_cascade: Option<TerminationCascade>,
    /// Indices of history events that workers do not receive, in ascending order (R4.82).
    #[prost(uint32, repeated, tag = "32")]
    pub hidden: Vec<u32>,
    /// Whether the inbox contains an `executionRewound` event. This event starts a turn, but the worker does not
    /// receive it (R4.83).
    #[prost(bool, tag = "33")]
    pub rewinding: bool,
    /// The critical section that this generation has requested and not yet left (R5.31).
    #[prost(message, optional, tag = "60")]
    pub critical_section: Option<CriticalSection>,
    /// Number of external events in the inbox, with its backlog.
    #[prost(uint32, tag = "50")]
    pub raised_events: u32,
    /// Number of activities, timers and children of this generation that have no result, or whose result still waits in
    /// the inbox.
    #[prost(uint32, tag = "51")]
    pub pending: u32,
    /// The status under which the list indexes contain this orchestration. Unset in a new record. Only `evolve` sets
    /// this field.
    #[prost(enumeration = "OrchestrationStatus", optional, tag = "40")]
    pub indexed_status: Option<i32>,
    /// Set if a schedule has started the orchestration, and waits for its end.
    #[prost(message, optional, boxed, tag = "70")]
    pub run: Option<Box<RunRef>>,
    /// The generations that a rewind, a reset or a starting event has replaced, the oldest first. Their histories are still stored.
    #[prost(message, repeated, tag = "80")]
    pub earlier: Vec<EarlierExecution>,
    /// The generation with which the orchestration was created, if it is not the current one. 0 if it is unknown.
    #[prost(uint64, optional, tag = "81")]
    pub first_generation: Option<u64>,
    /// Set while the workers cannot replay the history, or meet a bug.
    #[prost(message, optional, boxed, tag = "82")]
    pub hold: Option<Box<Hold>>,
    /// Whether the number of held orchestrations includes this one. Only `evolve` writes this field.
    #[prost(bool, tag = "83")]
    pub is_counted_as_held: bool,
    /// The last changes that operators have made to steps of this generation.
    #[prost(message, repeated, tag = "84")]
    pub interventions: Vec<Intervention>,
    /// Number of the last job that has changed the orchestration, or 0.
    #[prost(uint32, tag = "85")]
    pub last_job: u32,
    /// The execution id of the start request, if the client has chosen one. It identifies a repeated request (R10.6).
    #[prost(string, optional, tag = "86")]
    pub start_id: Option<String>,
    /// The custom status after the first turn of this generation, unless this turn sets one (R10.11).
    #[prost(message, optional, tag = "94")]
    pub next_custom_status: Option<Text>,
    /// Number of the events that an ended orchestration keeps for a repair.
    #[prost(uint32, tag = "87")]
    pub kept_events: u32,
    /// Whether the orchestration has failed or was terminated, and keeps the results that arrive after its end.
    #[prost(bool, tag = "88")]
    pub keeps_results: bool,
    /// Set if repairs have left entity calls open: the first generation whose calls this generation still waits for.
    #[prost(uint64, optional, tag = "89")]
    pub calls_since: Option<u64>,
    /// Whether a child has a [`deferred`](super::ChildRecord::deferred) message.
    #[prost(bool, tag = "90")]
    pub has_deferred_children: bool,
    /// The results that operators have given to attempts that have not begun.
    #[prost(message, repeated, tag = "91")]
    pub next_attempts: Vec<NextAttempt>,
    /// Size of the kept events, in bytes.
    #[prost(uint64, tag = "92")]
    pub kept_bytes: u64,
    /// Number of the external events that an ended orchestration had no room to keep.
    #[prost(uint32, tag = "93")]
    pub dropped_events: u32,
    /// Size of this generation's external events in bytes, without those in the backlog.
    #[prost(uint64, tag = "95")]
    pub event_bytes: u64,
    /// Set if external events of this generation have had to wait.
    #[prost(message, optional, boxed, tag = "96")]
    pub backlog: Option<Box<Backlog>>,
    /// Number of the entity calls for which a backlog waits.
    #[prost(uint32, tag = "97")]
    pub open_calls: u32,
    /// The field `Start::value_hash` of the request that has created the orchestration.
    #[prost(bytes = "bytes", tag = "98")]
    pub start_hash: bytes::Bytes,
    /// The timers that the first turn after a reset creates again: their least durations in nanoseconds, by their ids.
    #[prost(btree_map = "int32, int64", tag = "99")]
    pub renewed_timers: BTreeMap<i32, i64>,
    /// Set from the request of a cancel on.
    #[prost(message, optional, boxed, tag = "100")]
    pub cancel: Option<Box<CancelRecord>>,
    /// Set if a rule of the task hub limits the time of the orchestration.
    #[prost(message, optional, tag = "101")]
    pub deadline: Option<Deadline>,
    /// Set if the end of this generation has started a handler.
    #[prost(message, optional, boxed, tag = "102")]
    pub handler: Option<Box<HandlerRef>>,
    /// For a handler and its descendants: the id of the instance that has ended.
    #[prost(message, optional, tag = "103")]
    pub handler_of: Option<String>,
    /// Instance ids of the last handlers from before a repair.
    #[prost(string, repeated, tag = "104")]
    pub earlier_handlers: Vec<String>,
    /// Size of the reports in the records of the children, in bytes.
    #[prost(uint64, tag = "105")]
    pub report_bytes: u64,
    /// Set between the last turn and the end, if the handler undoes.
    #[prost(message, optional, boxed, tag = "106")]
    pub undoing: Option<Box<Undoing>>,
    /// Id of the ancestor whose undoing includes the steps of this generation. Empty if there is none.
    #[prost(string, tag = "107")]
    pub undone_with: String,
    /// Set for a child or a handler, in a task hub with a handler that undoes.
    #[prost(message, optional, boxed, tag = "108")]
    pub ancestors: Option<Box<Ancestors>>,
    /// Only for a handler: whether it has begun a step with a side effect.
    #[prost(bool, tag = "109")]
    pub has_begun_step: bool,
    /// Whether an accepted termination has asked for no handler.
    #[prost(bool, tag = "110")]
    pub starts_no_handler: bool,
    /// The receipts of the cancelled ancestors that wait for the end of this orchestration.
    #[prost(message, repeated, tag = "111")]
    pub receipts: Vec<Receipt>,
    /// Set if children had no result at the last continue-as-new.
    #[prost(message, optional, tag = "112")]
    pub earlier_children: Option<EarlierChildren>,
    /// The field `CompleteTurn::keeps_activities` of the last turn.
    #[prost(bool, tag = "113")]
    pub keeps_activities: bool,
    /// Set if an activity has outlasted a continue-as-new, or was dropped.
    #[prost(message, optional, boxed, tag = "114")]
    pub unawaited: Option<Box<Unawaited>>,
    /// Instance ids of the last undoing handlers that had begun no step when a repair continued the orchestration.
    #[prost(string, repeated, tag = "115")]
    pub waived_handlers: Vec<String>,
    /// Whether this repaired handler waits for the answer of its instance.
    #[prost(bool, tag = "116")]
    pub awaits_consent: bool,
    /// A timer may have won a race against the activities with lower numbers, so the server does not retry them.
    #[prost(uint64, tag = "117")]
    pub retries_from: u64,
    /// Only for a handler: whether its work is settled in another way. No repair runs it again.
    #[prost(bool, tag = "118")]
    pub is_waived: bool,
    /// True if a rewind of its instance will notify this handler. False for handlers that ended before command set 13.
    #[prost(bool, tag = "119")]
    pub hears_of_waiver: bool,
    /// Task ids of the activities that a repair has sent again, although a timer may have won a race against them.
    #[prost(int32, repeated, tag = "120")]
    pub overtaken_tasks: Vec<i32>,
    /// Only for a handler: whether a new start has taken the id of its instance, while its undoing was due.
    #[prost(bool, tag = "121")]
    pub is_outdated: bool,
    /// Time of the last repair of a family that has changed this orchestration, or 0. No attempt from before it tries again.
    #[prost(int64, tag = "122")]
    pub last_repair: i64,
    /// Set if somebody has cancelled or terminated the orchestration after a failure had already stopped it.
    #[prost(message, optional, tag = "123")]
    pub late_stop: Option<LateStop>,
    /// Number of the kept events when the compensation began. Its handler has got these, and no later ones.
    #[prost(message, optional, tag = "124")]
    pub events_of_handler: Option<u32>,
    /// The field `CompleteTurn::reports_ends` of the last turn.
    #[prost(bool, tag = "125")]
    pub reports_ends: bool,
    /// Set while a fired timer waits for its turn, and holds the retries. That turn ends them for the activities below this number.
    #[prost(message, optional, tag = "126")]
    pub unanswered_timer: Option<u64>,
    /// A timer has fired beside the activities with lower numbers. The next thing that the code does ends their retries.
    #[prost(uint64, tag = "127")]
    pub overtaken_below: u64,
    /// Set from the repair of a family until the turn that decides whether its steps run again.
    #[prost(message, optional, boxed, tag = "128")]
    pub repair_turn: Option<Box<RepairTurn>>,
    /// Set while a repair has removed requests from the history, and the code has neither made them again nor gone on without them.
    #[prost(bool, tag = "129")]
    pub lacks_requests: bool,
    /// The generations that have continued as new and whose histories are still stored, the oldest first. They are not in
    /// `earlier`, because no child or message of theirs belongs to the current generation.
    #[prost(message, repeated, tag = "130")]
    pub kept_generations: Vec<EarlierExecution>,
    /// The failed and terminated runs whose id a new start has taken, the oldest first. Like kept generations, they are only read.
    #[prost(message, repeated, tag = "131")]
    pub replaced_runs: Vec<EarlierExecution>,
}

/// A termination that also applies to the children. They receive it when their parent has ended.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TerminationCascade {
    /// Output of the terminated orchestrations.
    #[prost(message, optional, tag = "1")]
    pub output: Option<Text>,
    /// Set if the orchestrations are cancelled instead.
    #[prost(message, optional, tag = "2")]
    pub cancel: Option<CancelRequest>,
}

/// An active suspension. It divides the inbox: earlier events can be processed, later events must wait until the
/// orchestration is resumed (R4.69).
#[derive(Clone, PartialEq, prost::Message)]
pub struct Suspension {
    /// `Position::sequence` of the suspension in the inbox.
    #[prost(uint64, tag = "1")]
    pub sequence: u64,
    /// `Position::sub` of the suspension in the inbox. The next position is reserved for `executionResumed`.
    #[prost(uint32, tag = "2")]
    pub sub: u32,
    /// Whether the history or the inbox already contains `executionSuspended`.
    #[prost(bool, tag = "3")]
    pub recorded: bool,
    /// The encoded `executionSuspended` event.
    #[prost(bytes = "bytes", tag = "4")]
    pub event: bytes::Bytes,
}

impl Suspension {
    /// Inbox position of `executionSuspended`.
    pub fn position(&self) -> Position {
        Position { sequence: self.sequence, sub: self.sub }
    }

    /// Inbox position of `executionResumed`.
    pub fn resume_position(&self) -> Position {
        Position { sequence: self.sequence, sub: self.sub + 1 }
    }
}

impl InstanceRecord {
    /// The parent that waits for the result of this orchestration, if there is one.
    pub fn parent(&self) -> Option<Parent> {
        Some(Parent { info: self.parent.clone()?, link: self.link? })
    }

    /// Like [`InstanceRecord::parent`], with only what identifies the parent and this child.
    pub fn parent_ref(&self) -> Option<ParentRef> {
        Some(ParentRef { instance: self.parent_instance()?.to_owned(), link: self.link? })
    }

    /// Instance id of the parent, if an orchestration started this one.
    pub fn parent_instance(&self) -> Option<&str> {
        let parent = self.parent.as_ref()?.orchestration_instance.as_ref()?;
        Some(parent.instance_id.as_str())
    }

    /// Whether the orchestration `parent` has started this orchestration as the child `link`.
    pub fn is_child(&self, parent: &str, link: ChildRef) -> bool {
        self.parent().is_some_and(|own| own.instance() == parent && own.link == link)
    }

    /// The generations whose histories are stored, the oldest first.
    pub(crate) fn stored_generations(&self) -> impl Iterator<Item = u64> {
        self.replaced_executions().into_iter().map(|it| it.generation).chain([self.generation])
    }

    /// Returns the key of the next task, timer or child of this orchestration.
    pub(crate) fn next_key(&mut self, at: &InstanceKey) -> ActionKey {
        let number = self.next_number;
        self.next_number += 1;
        ActionKey { at: at.clone(), generation: self.generation, number }
    }

    /// Version by which workers can filter. An unset version counts as empty (R3.10).
    pub fn filter_version(&self) -> &str {
        self.version.as_ref().map_or("", Text::as_str)
    }
}
