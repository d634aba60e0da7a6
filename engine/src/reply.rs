//! The result of a command: a reply or a rejection.

use bytes::Bytes;
use prost::Message as _;

/// Reply to an accepted command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The command was applied. The reply contains no other information.
    Done,
    /// An orchestration was started. If the request has the old form of the reuse policy, the reply can also mean that
    /// the existing instance was kept (R2.21).
    Started {
        /// Id of the instance.
        instance: String,
    },
    /// An event was accepted, by this command or by an earlier one with the same key.
    EventSent {
        /// Whether the event has started its orchestration.
        has_started: bool,
    },
    /// An entity batch failed. Its remaining operations must be sent to a worker again after a pause (R3.73).
    BatchFailed,
    /// A turn was discarded. It must be sent to a worker again after a pause.
    Held,
    /// The task hub exists or was created.
    Hub {
        /// Number of the task hub.
        id: u32,
    },
    /// A job was created.
    Job {
        /// Number of the job.
        number: u32,
    },
    /// Permits were acquired.
    Permits {
        /// For each request: how many of its first items have got a permit.
        granted: Vec<u32>,
    },
    /// The time of the partition.
    Time {
        /// Nanoseconds since the Unix epoch.
        now: i64,
    },
    /// Runs were added to a schedule.
    Runs {
        /// Number of runs that have started.
        started: u32,
        /// Number of runs that wait for the previous run.
        waiting: u32,
        /// Number of runs that will not start.
        skipped: u32,
    },
    /// Instances were purged.
    Purged {
        /// Number of purged instances.
        count: u32,
    },
    /// The requested instances were terminated, except those in `instances` (R2.98).
    NotTerminated {
        /// Ids of the instances that were not terminated.
        instances: Vec<String>,
    },
    /// The command has completed one step of a longer operation, such as the deletion of a task hub.
    Progress {
        /// Whether the operation is complete.
        done: bool,
    },
    /// An entity was deleted.
    EntityDeleted {
        /// Whether it had a state.
        had_state: bool,
        /// Number of operations that the command has ended.
        ended: u32,
        /// Whether the command has stopped at its limit for operations.
        has_more: bool,
    },
    /// An earlier request has already made this start, or this call with another spelling of its key.
    Repeated {
        /// Id of the instance, or of the call.
        id: String,
    },
    /// An event has started a new run. The replaced run had events that no worker has received.
    EventsDropped {
        /// Number of these events.
        count: u32,
    },
}

/// Reason why a command was rejected. All replicas reject the same commands for the same reasons. A rejected command
/// changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// The command cannot be decoded, for example because its messages are nested too deeply.
    #[error("the server cannot decode the command")]
    UndecodableCommand,
    /// The instance does not exist.
    #[error("orchestration instance not found: {instance}")]
    NotFound {
        /// Id of the instance.
        instance: String,
    },
    /// An instance with this id exists, and the reuse policy does not allow the request to replace it. The contract
    /// prescribes the error text (R2.22).
    #[error("orchestration instance already exists: {instance}")]
    AlreadyExists {
        /// Id of the instance.
        instance: String,
    },
    /// Only failed orchestrations can be rewound. The contract prescribes the error text (R2.60).
    #[error(
        "orchestration instance is not in a failed state, so rewinding is not allowed: {instance}"
    )]
    NotFailed {
        /// Id of the instance.
        instance: String,
    },
    /// Only orchestrations that have ended can be restarted with the same id (R2.68).
    #[error(
        "orchestration instance has not ended: {instance}; wait for its end, terminate it, or restart it with a new id"
    )]
    NotEnded {
        /// Id of the instance.
        instance: String,
    },
    /// The task hub was deleted during the call. The contract prescribes the beginning of the error text (R1.9).
    #[error(
        "Task hub not found: it was deleted during the call; create it again or use another task hub"
    )]
    HubDeleted,
    /// An operator has frozen the task hub.
    #[error(
        "the task hub is frozen and accepts no changes; repeat the call after an operator has run `durahub hub unfreeze`"
    )]
    HubFrozen,
    /// The statuses of the reuse policy contradict each other. The contract prescribes the error text (R2.19).
    #[error(
        "Invalid reusable statuses: cannot exclude 'Terminated' while also allowing reuse of running instances"
    )]
    InvalidReusePolicy,
    /// The history or the inbox of the orchestration has changed since the worker received the turn.
    #[error("turn is stale")]
    StaleTurn,
    /// The queue of the entity has reached its limit.
    #[error(
        "{limit} operations wait for entity {instance}, the limit (limits.max_waiting_events); \
         signal it again after it has processed some of them"
    )]
    QueueFull {
        /// Id of the entity.
        instance: String,
        /// Maximum number of waiting operations.
        limit: u32,
    },
    /// The state or the queue of the entity has changed since the worker received the batch.
    #[error("batch is stale")]
    StaleBatch,
    /// The orchestration failed inside a critical section. Its history says that it owns the locks, but they were
    /// released (R2.65).
    #[error(
        "orchestration instance cannot be rewound: {instance}; it failed inside a critical section, and its locks were \
         released; restart it instead"
    )]
    LocksLost {
        /// Id of the instance.
        instance: String,
    },
    /// The inbox of the orchestration has reached its limit for external events.
    #[error(
        "{limit} events wait for orchestration instance {instance}, the limit \
         (limits.max_waiting_events); raise the event again after it has processed some of them"
    )]
    InboxFull {
        /// Id of the instance.
        instance: String,
        /// Maximum number of waiting external events.
        limit: u32,
    },
    /// A new job would replace a job that has not ended.
    #[error(
        "the task hub keeps 100 jobs, and the oldest one has not ended; stop job {oldest} first"
    )]
    TooManyJobs {
        /// Number of the oldest job.
        oldest: u32,
    },
    /// The task hub has reached its number of limits.
    #[error(
        "the task hub has 100 limits, the maximum; lift one, or combine several with a pattern"
    )]
    TooManyLimits,
    /// Another leader has taken over the permits of the partition.
    #[error("another leader owns the permits of the partition")]
    StalePermitOwner,
    /// The schedule does not exist.
    #[error("schedule not found: {name}")]
    NoSchedule {
        /// Name of the schedule.
        name: String,
    },
    /// A new schedule has the name of an existing one.
    #[error("schedule already exists: {name}; update it, or choose another name")]
    ScheduleExists {
        /// Name of the schedule.
        name: String,
    },
    /// The schedule has changed since the caller has read it.
    #[error("another user has changed schedule {name}; read it again, and repeat the change")]
    ScheduleChanged {
        /// Name of the schedule.
        name: String,
    },
    /// Too many runs would wait.
    #[error(
        "more than 1000 runs of schedule {name} would wait; wait for some of them, or choose a shorter period"
    )]
    TooManyRuns {
        /// Name of the schedule.
        name: String,
    },
    /// The orchestration has changed since the caller has checked its repair.
    #[error(
        "orchestration instance has changed: {instance}; look at it again, and repeat the call"
    )]
    InstanceChanged {
        /// Id of the instance.
        instance: String,
    },
    /// An event has found an orchestration that has ended, and may not replace it.
    #[error("nothing has changed: instance {instance} has already ended with status {status}")]
    Ended {
        /// Id of the instance.
        instance: String,
        /// `Completed`, `Failed` or `Terminated`.
        status: String,
    },
    /// A starting event has found an orchestration whose termination was requested.
    #[error(
        "nothing has changed: instance {instance} is being terminated; a new run can start after its end"
    )]
    Terminating {
        /// Id of the instance.
        instance: String,
    },
    /// An earlier request with the same key had another content.
    #[error(
        "Idempotency-Key: {instance} has got this key with another name or body; repeat the first request exactly, or \
         choose a new key"
    )]
    KeyReused {
        /// Id of the instance.
        instance: String,
    },
    /// The task hub has its maximum number of keys in this partition.
    #[error(
        "the task hub has no room for another idempotency key or call: a partition has used its share of \
         limits.max_idempotency_keys; raise the limit, or repeat the request when calls have answers and keys have expired"
    )]
    TooManyKeys,
    /// The keys and answers of the task hub have their maximum size in this partition.
    #[error(
        "the task hub has no room for another idempotency key or call: a partition has used its share of \
         limits.max_idempotency_bytes; raise the limit, or repeat the request when keys have expired"
    )]
    KeysTooLarge,
    /// The activity already has a result, or its generation no longer exists.
    #[error("task is not open")]
    TaskNotOpen,
    /// The owner of a lock relies on the state of the entity.
    #[error(
        "entity {instance} is locked by orchestration {owner}; wait until it releases the lock, or terminate it"
    )]
    EntityLocked {
        /// Id of the entity.
        instance: String,
        /// Id of the orchestration.
        owner: String,
    },
    /// A starting event has found an orchestration that a cancel has ended.
    #[error(
        "nothing has changed: instance {instance} was cancelled, so no event starts it again; start it by itself, or use another id"
    )]
    Cancelled {
        /// Id of the instance.
        instance: String,
    },
    /// The change would start a step during a cancel, or would lose the handler.
    #[error(
        "nothing has changed: instance {instance} is being cancelled; wait for its end, or terminate it to end the grace"
    )]
    Cancelling {
        /// Id of the instance.
        instance: String,
    },
    /// The change would run beside the compensation, or the handler would not learn of it.
    #[error(
        "nothing has changed: instance {instance} is being undone; wait for its end, or terminate its handler"
    )]
    Compensating {
        /// Id of the instance.
        instance: String,
    },
    /// The start would replace an orchestration whose name has the rule `once`.
    #[error(
        "orchestration instance already exists: {instance}; its name has the rule once, so no start replaces it; choose \
         another id, or purge the instance"
    )]
    RunsOnce {
        /// Id of the instance.
        instance: String,
    },
    /// The start would replace an orchestration whose compensation has not completed.
    #[error(
        "orchestration instance already exists: {instance}; its compensation has not completed, so a new start could repeat a step \
         that is still in effect; finish it with `durahub instance repair`, or waive it, and then start again"
    )]
    UnfinishedCompensation {
        /// Id of the instance.
        instance: String,
    },
    /// The start would replace an orchestration with relatives in other partitions. Its sender must ask them, and start again.
    #[error(
        "orchestration instance already exists: {instance}; a relative may have an unfinished compensation"
    )]
    UncheckedFamily {
        /// Id of the instance.
        instance: String,
    },
}

/// Result of a command. The replica that applied the command sends it to the caller.
pub type CommandResult = Result<Reply, Rejection>;

/// Encodes the result of a command.
pub(crate) fn encode(answer: &CommandResult) -> Bytes {
    ResultRecord::from(answer).encode_to_vec().into()
}

/// Decodes the result of a command. Returns `None` if the bytes are invalid.
pub fn decode(bytes: Bytes) -> Option<CommandResult> {
    ResultRecord::decode(bytes).ok()?.answer()
}

/// The encoded form of all results.
#[derive(Clone, PartialEq, prost::Message)]
struct ResultRecord {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(string, tag = "2")]
    instance: String,
    #[prost(uint32, tag = "3")]
    hub: u32,
    #[prost(uint32, tag = "50")]
    limit: u32,
    #[prost(uint32, tag = "40")]
    count: u32,
    #[prost(string, repeated, tag = "41")]
    instances: Vec<String>,
    #[prost(bool, tag = "42")]
    done: bool,
    #[prost(uint32, repeated, tag = "90")]
    counts: Vec<u32>,
    #[prost(uint32, tag = "100")]
    waiting: u32,
    #[prost(uint32, tag = "101")]
    skipped: u32,
    #[prost(string, tag = "120")]
    status: String,
    #[prost(bool, tag = "64")]
    has_more: bool,
    #[prost(string, tag = "65")]
    owner: String,
    #[prost(int64, tag = "130")]
    time: i64,
}

/// Declares the encoding of each result: the number of its `kind`, and the fields of [`ResultRecord`] that contain its
/// values.
macro_rules! results {
    ($($kind:literal => $outcome:ident $type:ident::$variant:ident { $($field:ident: $stored:ident),* };)+) => {
        impl From<&CommandResult> for ResultRecord {
            fn from(answer: &CommandResult) -> ResultRecord {
                match answer {$(
                    $outcome($type::$variant { $($field),* }) => ResultRecord {
                        kind: $kind,
                        $($stored: $field.to_owned(),)*
                        ..Default::default()
                    },
                )+}
            }
        }

        impl ResultRecord {
            /// Returns `None` if this version does not know the kind of the result.
            fn answer(self) -> Option<CommandResult> {
                match self.kind {
                    $($kind => Some($outcome($type::$variant { $($field: self.$stored),* })),)+
                    _ => None,
                }
            }
        }
    };
}

// The numbers of the results never change, because nodes of different versions send them to each other.
results! {
    0 => Ok Reply::Done {};
    1 => Ok Reply::Started { instance: instance };
    2 => Ok Reply::Hub { id: hub };
    40 => Ok Reply::Purged { count: count };
    41 => Ok Reply::NotTerminated { instances: instances };
    42 => Ok Reply::Progress { done: done };
    62 => Ok Reply::BatchFailed {};
    64 => Ok Reply::EntityDeleted { had_state: done, ended: count, has_more: has_more };
    110 => Ok Reply::Held {};
    80 => Ok Reply::Job { number: count };
    90 => Ok Reply::Permits { granted: counts };
    100 => Ok Reply::Runs { started: count, waiting: waiting, skipped: skipped };
    120 => Ok Reply::EventSent { has_started: done };
    126 => Ok Reply::Repeated { id: instance };
    127 => Ok Reply::EventsDropped { count: count };
    130 => Ok Reply::Time { now: time };
    3 => Err Rejection::UndecodableCommand {};
    4 => Err Rejection::NotFound { instance: instance };
    5 => Err Rejection::AlreadyExists { instance: instance };
    6 => Err Rejection::InvalidReusePolicy {};
    7 => Err Rejection::StaleTurn {};
    8 => Err Rejection::TaskNotOpen {};
    30 => Err Rejection::NotFailed { instance: instance };
    31 => Err Rejection::NotEnded { instance: instance };
    43 => Err Rejection::HubDeleted {};
    44 => Err Rejection::HubFrozen {};
    50 => Err Rejection::InboxFull { instance: instance, limit: limit };
    60 => Err Rejection::StaleBatch {};
    61 => Err Rejection::LocksLost { instance: instance };
    63 => Err Rejection::QueueFull { instance: instance, limit: limit };
    65 => Err Rejection::EntityLocked { instance: instance, owner: owner };
    81 => Err Rejection::TooManyJobs { oldest: count };
    91 => Err Rejection::TooManyLimits {};
    92 => Err Rejection::StalePermitOwner {};
    101 => Err Rejection::NoSchedule { name: instance };
    102 => Err Rejection::ScheduleExists { name: instance };
    103 => Err Rejection::ScheduleChanged { name: instance };
    104 => Err Rejection::TooManyRuns { name: instance };
    111 => Err Rejection::InstanceChanged { instance: instance };
    121 => Err Rejection::Ended { instance: instance, status: status };
    122 => Err Rejection::Terminating { instance: instance };
    123 => Err Rejection::KeyReused { instance: instance };
    124 => Err Rejection::TooManyKeys {};
    125 => Err Rejection::KeysTooLarge {};
    140 => Err Rejection::Cancelling { instance: instance };
    141 => Err Rejection::Cancelled { instance: instance };
    142 => Err Rejection::Compensating { instance: instance };
    150 => Err Rejection::RunsOnce { instance: instance };
    160 => Err Rejection::UnfinishedCompensation { instance: instance };
    161 => Err Rejection::UncheckedFamily { instance: instance };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_can_be_encoded_and_decoded() {
        let instance = || "o1".to_owned();
        for answer in [
            Ok(Reply::Done),
            Ok(Reply::Started { instance: instance() }),
            Ok(Reply::BatchFailed),
            Ok(Reply::Hub { id: 7 }),
            Ok(Reply::Purged { count: 9 }),
            Ok(Reply::NotTerminated { instances: vec![instance(), "o2".to_owned()] }),
            Ok(Reply::Progress { done: true }),
            Err(Rejection::HubDeleted),
            Err(Rejection::UndecodableCommand),
            Err(Rejection::NotFound { instance: instance() }),
            Err(Rejection::AlreadyExists { instance: instance() }),
            Err(Rejection::NotFailed { instance: instance() }),
            Err(Rejection::NotEnded { instance: instance() }),
            Err(Rejection::InvalidReusePolicy),
            Err(Rejection::StaleTurn),
            Err(Rejection::TaskNotOpen),
            Err(Rejection::StaleBatch),
            Err(Rejection::QueueFull { instance: instance(), limit: 3 }),
            Err(Rejection::LocksLost { instance: instance() }),
            Err(Rejection::InboxFull { instance: instance(), limit: 3 }),
        ] {
            assert_eq!(decode(encode(&answer)), Some(answer));
        }
    }
}
