//! Messages to other instances.
//!
//! The engine does not know which partition stores an instance. It puts each message into the outbox, in the order of
//! sending. The leader's outbox delivery sends it to the receiver's partition, where `Deliver` ignores repeated
//! messages. Messages between instances of the same partition take the same path. Only messages of an instance to
//! itself do not use the outbox.

use durahub_proto::{Text, wire};

use super::{
    ActionKey, Ancestors, CancelRequest, HandlerRef, InstanceKey, LockOwner, LockRequest,
    Operation, Position, Receipt, RunRef,
};
use crate::command::{RepairOptions, RepairPlan};
use crate::read::GetChildren;
use crate::repair::ChildNeed;
use crate::report::Report;

/// A message in the outbox.
#[derive(Clone, PartialEq, prost::Message)]
pub struct MessageRecord {
    /// Format version of this record.
    #[prost(uint32, tag = "1")]
    pub(crate) format: u32,
    /// Number of the task hub. Sender and receiver are in the same task hub.
    #[prost(uint32, tag = "2")]
    pub(crate) hub: u32,
    /// Id of the receiving instance, or name of the receiving schedule.
    #[prost(string, tag = "3")]
    pub(crate) instance: String,
    /// Content of the message. `None` if this version does not know the kind of the message. Such a message is
    /// dropped.
    #[prost(
        oneof = "MessageBody",
        tags = "4, 5, 6, 7, 8, 10, 11, 12, 13, 14, 30, 31, 32, 33, 34, 35, 36, 37, 38, 39, 42"
    )]
    pub(crate) body: Option<MessageBody>,
    /// Number of the receiving partition, if the receiver is not one instance. Otherwise 0.
    #[prost(uint32, tag = "40")]
    pub(crate) partition: u32,
    /// Id of the orchestration that sends an event. Empty for other messages, and in older versions.
    #[prost(string, tag = "41")]
    pub(crate) sender: String,
}

impl MessageRecord {
    /// The receiving instance.
    pub(crate) fn to(&self) -> InstanceKey {
        InstanceKey::new(self.hub, self.instance.clone())
    }
}

/// Content of a message. The free protobuf tags up to 29 are reserved for entity messages.
#[derive(Clone, PartialEq, prost::Oneof)]
pub(crate) enum MessageBody {
    /// Starts an orchestration. The sender is its parent or an entity.
    #[prost(message, tag = "4")]
    Start(StartMessage),
    /// Result of a child, or the reason why the child could not be started.
    #[prost(message, tag = "5")]
    ChildEnded(ChildResultMessage),
    /// Raises an external event.
    #[prost(message, tag = "6")]
    Raise(wire::EventRaisedEvent),
    /// Requests the termination of an orchestration.
    #[prost(message, tag = "7")]
    Terminate(TerminateMessage),
    /// Asks a child for a new result, because its parent was rewound (R4.77).
    #[prost(message, tag = "8")]
    Rewind(RewindMessage),
    /// Sends an operation to an entity.
    #[prost(message, tag = "10")]
    Operation(OperationMessage),
    /// Result of an entity operation, for the orchestration that waits for it.
    #[prost(message, tag = "11")]
    OperationEnded(OperationResultMessage),
    /// Requests the lock of an entity.
    #[prost(message, tag = "12")]
    Lock(LockRequest),
    /// Tells an orchestration that all requested entities are locked.
    #[prost(message, tag = "13")]
    LockGranted(LockOwner),
    /// Releases the lock of an entity or withdraws the lock request.
    #[prost(message, tag = "14")]
    Release(ReleaseMessage),
    /// Starts the orchestration of a schedule's run, unless its id is in use.
    #[prost(message, tag = "30")]
    StartRun(StartRunMessage),
    /// Tells a schedule that one of its runs has ended.
    #[prost(message, tag = "31")]
    RunEnded(RunEndedMessage),
    /// Terminates the children that a partition has of an orchestration's earlier generations.
    #[prost(message, tag = "32")]
    TerminateChildren(TerminateChildrenMessage),
    /// Says that a handler has ended, or runs again.
    #[prost(message, tag = "33")]
    HandlerChanged(HandlerMessage),
    /// Tells a cancelled orchestration that some of its descendants have ended.
    #[prost(message, tag = "34")]
    ReceiptReturned(Receipt),
    /// The repaired handler with this id asks its instance whether it may run.
    #[prost(string, tag = "35")]
    HandlerAsks(String),
    /// The instance agrees.
    #[prost(message, tag = "36")]
    HandlerMayRun(()),
    /// The instance with this id has continued, which waives its handler.
    #[prost(string, tag = "37")]
    HandlerWaived(String),
    /// A new start has replaced the instance with this id, whose handler is still due.
    #[prost(string, tag = "38")]
    HandlerOutdated(String),
    /// A rewind has continued this child without its compensation, so its parent waits for a new result.
    #[prost(message, tag = "39")]
    ChildContinues(ChildRef),
    /// The termination of an ancestor was taken back.
    #[prost(message, tag = "42")]
    TakeBack(TakeBackMessage),
}

/// Starts an orchestration.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct StartMessage {
    /// Name, version, input, tags and trace context. The instance id is that of the message's receiver.
    #[prost(message, required, tag = "1")]
    pub(crate) request: wire::CreateInstanceRequest,
    /// The parent that waits for the result, if there is one.
    #[prost(message, optional, tag = "2")]
    pub(crate) parent: Option<Parent>,
    /// The generations of the parent that repairs have replaced. If one of them has started the ended orchestration with
    /// this id, its history stays readable.
    #[prost(uint64, repeated, tag = "3")]
    pub(crate) repaired_generations: Vec<u64>,
    /// The field `InstanceRecord::ancestors` of the new orchestration.
    #[prost(message, optional, boxed, tag = "4")]
    pub(crate) ancestors: Option<Box<Ancestors>>,
    /// The first generation of the parent, if it has had an earlier one. Otherwise 0.
    #[prost(uint64, tag = "5")]
    pub(crate) first_generation: u64,
    /// The value of `InstanceRecord::run_since` for the parent.
    #[prost(uint64, tag = "6")]
    pub(crate) run_since: u64,
}

/// Starts the orchestration of a schedule's run.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct StartRunMessage {
    /// Name, version, input and tags. The instance id is that of the message's receiver.
    #[prost(message, required, tag = "1")]
    pub(crate) request: wire::CreateInstanceRequest,
    /// The run.
    #[prost(message, required, tag = "2")]
    pub(crate) run: RunRef,
}

/// The result of a schedule's run.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct RunEndedMessage {
    /// The run.
    #[prost(message, required, tag = "1")]
    pub(crate) run: RunRef,
    /// Terminal status of the orchestration. Unset if the run has not started, because its id was in use.
    #[prost(enumeration = "wire::OrchestrationStatus", optional, tag = "2")]
    pub(crate) status: Option<i32>,
}

/// Data about the parent of an orchestration. The child stores this data.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Parent {
    /// Information about the parent in the child's `executionStarted` event (R4.34).
    #[prost(message, required, tag = "1")]
    pub info: wire::ParentInstanceInfo,
    /// Identifies the child among the children of its parent.
    #[prost(message, required, tag = "2")]
    pub link: ChildRef,
}

impl Parent {
    /// Instance id of the parent.
    pub(crate) fn instance(&self) -> &str {
        self.info.orchestration_instance.as_ref().map_or("", |parent| &parent.instance_id)
    }
}

/// Identifies one child of one generation of its parent. If the parent starts a child with the same instance id
/// again, the new child has another number.
#[derive(Clone, Copy, Eq, PartialEq, prost::Message)]
pub struct ChildRef {
    /// Generation of the parent.
    #[prost(uint64, tag = "1")]
    pub(crate) generation: u64,
    /// Number of the child within the parent's generation.
    #[prost(uint64, tag = "2")]
    pub(crate) number: u64,
}

impl ChildRef {
    /// Returns the reference to the child whose record has the key `item`.
    pub(crate) fn of(item: &ActionKey) -> ChildRef {
        ChildRef { generation: item.generation, number: item.number }
    }

    /// Returns the key of the child's record. `at` is the key of the parent.
    pub(crate) fn item(self, at: InstanceKey) -> ActionKey {
        ActionKey { at, generation: self.generation, number: self.number }
    }
}

/// Result of a child. Each child sends exactly one result (R4.39).
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ChildResultMessage {
    /// Identifies the child.
    #[prost(message, required, tag = "1")]
    pub(crate) link: ChildRef,
    /// Output of the child.
    #[prost(message, optional, tag = "2")]
    pub(crate) result: Option<Text>,
    /// Failure details. They are set exactly if the child did not complete.
    #[prost(message, optional, tag = "3")]
    pub(crate) failure: Option<wire::TaskFailureDetails>,
    /// Set if the child has not completed, in a task hub with rules for handlers.
    #[prost(message, optional, boxed, tag = "4")]
    pub(crate) report: Option<Box<Report>>,
}

/// Requests the termination of an orchestration. The sender is an orchestration that executes a terminate action, or a
/// parent that has ended.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct TerminateMessage {
    /// Output of the terminated orchestration.
    #[prost(message, optional, tag = "1")]
    pub(crate) output: Option<Text>,
    /// Whether the children of the receiver must be terminated too (R2.51).
    #[prost(bool, tag = "2")]
    pub(crate) recurse: bool,
    /// Set only if the sender is the parent. In this case the message applies only to the parent's own child. If the
    /// child has already ended, a recursive termination still reaches the children of the child.
    #[prost(message, optional, tag = "3")]
    pub(crate) from: Option<ParentRef>,
    /// Set if the orchestration is cancelled instead.
    #[prost(message, optional, tag = "4")]
    pub(crate) cancel: Option<CancelRequest>,
    /// Set if a cancelled ancestor waits for the end.
    #[prost(message, optional, tag = "5")]
    pub(crate) receipt: Option<Receipt>,
    /// Whether the end starts no handler.
    #[prost(bool, tag = "6")]
    pub(crate) no_handler: bool,
}

/// Terminates children and all their descendants.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct TerminateChildrenMessage {
    /// Selects the children.
    #[prost(message, required, tag = "1")]
    pub(crate) children: GetChildren,
    /// Output of the terminated orchestrations.
    #[prost(message, optional, tag = "2")]
    pub(crate) output: Option<Text>,
    /// Set if the orchestrations are cancelled instead.
    #[prost(message, optional, tag = "3")]
    pub(crate) cancel: Option<CancelRequest>,
    /// Set if a cancelled ancestor waits for the end.
    #[prost(message, optional, tag = "4")]
    pub(crate) receipt: Option<Receipt>,
    /// Whether the end starts no handler.
    #[prost(bool, tag = "5")]
    pub(crate) no_handler: bool,
}

impl TerminateChildrenMessage {
    /// Returns the termination for one of the children, with its share of the receipt.
    pub(crate) fn for_child(&self, link: ChildRef, receipt: Option<Receipt>) -> TerminateMessage {
        TerminateMessage {
            output: self.output.clone(),
            recurse: true,
            from: Some(ParentRef { instance: self.children.parent.instance.clone(), link }),
            cancel: self.cancel.clone(),
            receipt,
            no_handler: self.no_handler,
        }
    }
}

/// The new status of a handler. It goes to the instance that has ended, and from there to its parent.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct HandlerMessage {
    /// The handler.
    #[prost(message, required, tag = "1")]
    pub(crate) handler: HandlerRef,
    /// Set if the receiver is the parent: the child that has ended.
    #[prost(message, optional, tag = "2")]
    pub(crate) child: Option<ChildRef>,
    /// Whether a client has stopped that child since its failure.
    #[prost(bool, tag = "3")]
    pub(crate) is_stopped: bool,
}

/// A parent that sends a message to its child.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ParentRef {
    /// Instance id of the parent.
    #[prost(string, tag = "1")]
    pub instance: String,
    /// Identifies the child among all children of the parent. The record of the child contains the same value.
    #[prost(message, required, tag = "2")]
    pub link: ChildRef,
}

/// Asks a child for a new result. The sender is the parent, after it was rewound.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct RewindMessage {
    /// Message that starts the child again if necessary, for example after a purge. It also contains the child's new
    /// `ChildRef`.
    #[prost(message, required, tag = "1")]
    pub(crate) start: StartMessage,
    /// The reference to the child before the rewind. The record of the child still contains it.
    #[prost(message, required, tag = "2")]
    pub(crate) previous_link: ChildRef,
    /// Reason for the rewind.
    #[prost(message, optional, tag = "3")]
    pub(crate) reason: Option<Text>,
    /// What the parent needs. Unset if the command `Rewind` has sent the message.
    #[prost(enumeration = "ChildNeed", optional, tag = "4")]
    pub(crate) need: Option<i32>,
    /// The options of the parent's repair.
    #[prost(message, optional, tag = "5")]
    pub(crate) options: Option<RepairOptions>,
    /// Set if the command `RepairFamily` has sent the message. It then decides instead of `need`.
    #[prost(message, optional, boxed, tag = "6")]
    pub(crate) plan: Option<Box<RepairPlan>>,
    /// Only in old logs: the reference that the child holds instead, if its start for this attempt was refused.
    #[prost(message, optional, tag = "7")]
    pub(crate) earlier_link: Option<ChildRef>,
    /// With a plan: the failure that the parent has taken back. It gets it again if the child no longer exists.
    #[prost(message, optional, boxed, tag = "8")]
    pub(crate) failure: Option<Box<wire::TaskFailureDetails>>,
}

impl RewindMessage {
    /// Lets the child stay as it is, and report the end that it has or will have.
    pub(crate) fn drop_plan(&mut self) {
        self.plan.iter_mut().for_each(|plan| **plan = RepairPlan::default());
    }
}

/// Tells a child whose end its parent does not await that a termination was taken back.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct TakeBackMessage {
    /// The parent.
    #[prost(message, required, tag = "1")]
    pub(crate) from: ParentRef,
    /// What the parent needs.
    #[prost(enumeration = "ChildNeed", tag = "2")]
    pub(crate) need: i32,
    /// The options of the reset.
    #[prost(message, required, tag = "3")]
    pub(crate) options: RepairOptions,
    /// Reason for the reset.
    #[prost(message, optional, tag = "4")]
    pub(crate) reason: Option<Text>,
}

/// Sends an operation to an entity.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct OperationMessage {
    /// The operation.
    #[prost(message, required, tag = "1")]
    pub(crate) operation: Operation,
    /// Earliest time of execution, in nanoseconds since the Unix epoch. Unset means immediately (R5.16).
    #[prost(int64, optional, tag = "2")]
    pub(crate) due: Option<i64>,
}

/// Result of an entity operation. The caller receives exactly one result (R5.18).
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct OperationResultMessage {
    /// Generation of the caller.
    #[prost(uint64, tag = "1")]
    pub(crate) generation: u64,
    /// Id that the caller gave to the request.
    #[prost(string, tag = "2")]
    pub(crate) request_id: String,
    /// Output of the operation. An unset output differs from an empty one.
    #[prost(message, optional, tag = "3")]
    pub(crate) output: Option<Text>,
    /// Failure details. They are set exactly if the operation failed.
    #[prost(message, optional, tag = "4")]
    pub(crate) failure: Option<wire::TaskFailureDetails>,
}

/// Releases the locks of a critical section. If a lock request of the critical section still waits, this message
/// withdraws it. The message applies to one entity or to a set of entities.
///
/// A lock request moves from entity to entity, and the orchestration does not know which entity it has reached.
/// Therefore a release message for a set visits the entities in the same order. It cannot overtake the lock request,
/// because messages between two partitions stay in order.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ReleaseMessage {
    /// The critical section whose locks are released and whose lock request is withdrawn.
    #[prost(message, required, tag = "1")]
    pub(crate) owner: LockOwner,
    /// Ids of the entities that this message visits, in this order. Empty if the message applies only to its receiver.
    #[prost(string, repeated, tag = "2")]
    pub(crate) set: Vec<String>,
    /// Index of the receiver in `set`.
    #[prost(uint32, tag = "3")]
    pub(crate) index: u32,
}

/// Position of the last message that this partition has applied from another partition.
#[derive(Clone, Copy, Eq, PartialEq, prost::Message)]
pub(crate) struct DeliveredRecord {
    /// Format version of this record.
    #[prost(uint32, tag = "1")]
    pub(crate) format: u32,
    /// `Position::sequence` of the message in the sender's outbox.
    #[prost(uint64, tag = "2")]
    pub(crate) sequence: u64,
    /// `Position::sub` of the message in the sender's outbox.
    #[prost(uint32, tag = "3")]
    pub(crate) sub: u32,
}

impl DeliveredRecord {
    /// Position of the message in the sender's outbox.
    pub(crate) fn position(self) -> Position {
        Position { sequence: self.sequence, sub: self.sub }
    }
}
