//! Converts errors to gRPC status codes and reasons (contract section 1.10).

use durahub_cluster::Error;
use durahub_engine::Rejection;
use durahub_proto::ErrorReason;
use durahub_runtime::dispatch::CompletionError;
use tonic::Status;
use tonic::metadata::MetadataValue;

/// Header that tells gRPC clients after how many milliseconds they should repeat the call.
const PUSHBACK: &str = "grpc-retry-pushback-ms";

/// Returns the gRPC status for a command that the engine has rejected. Such a command has changed nothing.
pub(crate) fn from_rejection(rejection: Rejection) -> Status {
    let text = rejection.to_string();
    let reason = match rejection {
        Rejection::NotFound { .. } => ErrorReason::InstanceNotFound,
        Rejection::NoSchedule { .. } => ErrorReason::ScheduleNotFound,
        Rejection::HubDeleted => ErrorReason::HubNotFound,
        Rejection::AlreadyExists { .. }
        | Rejection::RunsOnce { .. }
        | Rejection::UnfinishedCompensation { .. }
        | Rejection::UncheckedFamily { .. } => ErrorReason::InstanceExists,
        Rejection::ScheduleExists { .. } => ErrorReason::ScheduleExists,
        Rejection::InvalidReusePolicy => ErrorReason::InvalidRequest,
        Rejection::InboxFull { .. } | Rejection::QueueFull { .. } => ErrorReason::QueueFull,
        Rejection::TooManyKeys | Rejection::KeysTooLarge => {
            return refusal_of_key(ErrorReason::NoRoomForKey.error(text));
        }
        Rejection::UndecodableCommand => ErrorReason::Internal,
        Rejection::NotFailed { .. } | Rejection::LocksLost { .. } => ErrorReason::RepairRefused,
        Rejection::EntityLocked { .. } => ErrorReason::WrongState,
        Rejection::HubFrozen => ErrorReason::HubFrozen,
        Rejection::Ended { .. } | Rejection::Cancelled { .. } => ErrorReason::InstanceEnded,
        Rejection::Terminating { .. }
        | Rejection::Cancelling { .. }
        | Rejection::Compensating { .. } => ErrorReason::InstanceTerminating,
        Rejection::KeyReused { .. } => ErrorReason::KeyReused,
        Rejection::NotEnded { .. } => ErrorReason::InstanceNotEnded,
        Rejection::InstanceChanged { .. } | Rejection::ScheduleChanged { .. } => {
            ErrorReason::ChangedMeanwhile
        }
        Rejection::TooManyLimits
        | Rejection::TooManyRuns { .. }
        | Rejection::TooManyJobs { .. } => ErrorReason::LimitReached,
        // No worker receives these errors, because the server answers a stale result with OK (R3.55).
        Rejection::StaleTurn
        | Rejection::StaleBatch
        | Rejection::TaskNotOpen
        | Rejection::StalePermitOwner => ErrorReason::WrongState,
    };
    reason.error(text)
}

/// Marks an error that only the idempotency key of a request has caused (R10.9).
fn refusal_of_key(mut status: Status) -> Status {
    status.metadata_mut().insert(durahub_proto::KEY_REFUSED_TRAILER, MetadataValue::from(1));
    status
}

/// Returns the gRPC status for a command or read that the cluster could not execute.
pub(crate) fn from_cluster_error(error: Error) -> Status {
    let text = error.to_string();
    match error {
        // Clients repeat a call after `UNAVAILABLE`, so this code is allowed only if nothing was committed (R1.32,
        // R1.33).
        Error::NotLeader { .. } | Error::Stopping => ErrorReason::Unavailable.error(text),
        _ if error.is_damaged_read() => ErrorReason::Internal.error(text),
        // The command may have been committed. `UNKNOWN` prevents clients from repeating the call automatically.
        Error::Unavailable(_) => ErrorReason::OutcomeUnknown.error(text),
        Error::TooLarge { .. } => ErrorReason::MessageTooLarge.error(text),
        Error::Refused(refusal) => {
            let mut status = ErrorReason::NodeOverloaded.error(text);
            let retry = refusal.retry.as_millis().try_into().unwrap_or(u64::MAX);
            status.metadata_mut().insert(PUSHBACK, MetadataValue::from(retry));
            status
        }
    }
}

/// Returns the gRPC status for a failed request to the leader of a partition, for example to store a worker's result.
pub(crate) fn from_completion_error(error: CompletionError) -> Status {
    match error {
        CompletionError::Cluster(error) => from_cluster_error(error),
        // `UNAVAILABLE` makes the worker send the result again after a pause (contract section 1.10).
        CompletionError::TooManyParts => Status::unavailable(error.to_string()),
    }
}

/// Turns the error for something that does not exist into `None`.
pub(crate) fn unless_missing<T>(result: Result<T, Status>) -> Result<Option<T>, Status> {
    match result {
        Err(status) if status.code() == tonic::Code::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    /// Clients repeat any call after `UNAVAILABLE` (R1.32, R1.33). Therefore a call that may have committed a command
    /// must end with another code.
    #[test]
    fn only_calls_that_committed_nothing_are_unavailable() {
        assert_eq!(from_cluster_error(Error::NotLeader { leader: None }).code(), Code::Unavailable);
        assert_eq!(
            from_cluster_error(Error::Unavailable("no quorum".into())).code(),
            Code::Unknown
        );
        assert_eq!(
            from_cluster_error(Error::TooLarge { bytes: 2, limit: 1 }).code(),
            Code::ResourceExhausted
        );
    }
}
