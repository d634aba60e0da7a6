//! Converts errors to gRPC status codes (contract section 1.10).

use durahub_cluster::Error;
use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::dispatch::CompletionError;
use crate::engine::Rejection;

/// Header that tells gRPC clients after how many milliseconds they should repeat the call.
const PUSHBACK: &str = "grpc-retry-pushback-ms";

/// Returns the gRPC status for a command that the engine has rejected. Such a command has changed nothing.
pub(crate) fn from_rejection(rejection: Rejection) -> Status {
    // A text can repeat an id of any length, and clients limit the size of a status.
    let text = format!("{:.1000}", rejection.to_string());
    match rejection {
        Rejection::NotFound { .. } | Rejection::NoSchedule { .. } | Rejection::HubDeleted => {
            Status::not_found(text)
        }
        Rejection::AlreadyExists { .. } | Rejection::ScheduleExists { .. } => {
            Status::already_exists(text)
        }
        Rejection::InvalidReusePolicy => Status::invalid_argument(text),
        Rejection::InboxFull { .. } | Rejection::QueueFull { .. } => {
            Status::resource_exhausted(text)
        }
        Rejection::TooManyKeys | Rejection::KeysTooLarge => {
            refusal_of_key(Status::resource_exhausted(text))
        }
        Rejection::UnknownCommand => Status::internal(text),
        Rejection::NotFailed { .. }
        | Rejection::HubFrozen
        | Rejection::Ended { .. }
        | Rejection::Terminating { .. }
        | Rejection::KeyReused { .. }
        | Rejection::NotEnded { .. }
        | Rejection::LocksLost { .. }
        | Rejection::InstanceChanged { .. }
        | Rejection::TooManyLimits
        | Rejection::ScheduleChanged { .. }
        | Rejection::TooManyRuns { .. }
        | Rejection::StalePermitOwner
        | Rejection::TooManyJobs { .. } => Status::failed_precondition(text),
        // Only results from workers cause these rejections. No caller receives this status, because the server answers
        // a stale result with OK (R3.55).
        Rejection::StaleTurn | Rejection::StaleBatch | Rejection::TaskNotOpen => {
            Status::failed_precondition(text)
        }
    }
}

/// Marks an error that only the idempotency key of a request has caused (R10.9).
pub(super) fn refusal_of_key(mut status: Status) -> Status {
    status.metadata_mut().insert(durahub_proto::KEY_REFUSED_TRAILER, MetadataValue::from(1));
    status
}

/// Returns the gRPC status for a command or read that the cluster could not execute.
pub(crate) fn from_cluster_error(error: Error) -> Status {
    let text = error.to_string();
    match error {
        // Clients repeat a call after `UNAVAILABLE`, so this code is allowed only if nothing was committed (R1.32,
        // R1.33).
        Error::NotLeader { .. } | Error::Stopping => Status::unavailable(text),
        // The command may have been committed. `UNKNOWN` prevents clients from repeating the call automatically.
        Error::Unavailable(_) => Status::unknown(text),
        Error::TooLarge { .. } => Status::resource_exhausted(text),
        Error::Refused(refusal) => {
            let mut status = Status::resource_exhausted(text);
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
