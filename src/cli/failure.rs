//! Errors of the commands for a running server. Each error has a message and an exit code.
//!
//! Scripts depend on the exit codes, so the meaning of a code must never change. [`EXIT_CODES`] documents the codes in
//! the help of these commands.

use std::fmt;

use durahub_base::input::controls::escape_controls;
use durahub_proto::ErrorReason;
use tonic::{Code, Status};

/// Explains the exit codes in the help of the commands.
pub(crate) const EXIT_CODES: &str = "Exit codes:
  0  the command succeeded
  1  the command failed for a reason without a code of its own
  2  the arguments are invalid, or the confirmation --yes is missing
  3  the instance, entity, schedule or task hub does not exist
  4  the server refused the request, for example because of the state of the instance
  5  the server is not reachable or not ready
  6  the caller is not authenticated or has no permission
  7  the instance has ended, but its status is not Completed, or the called operation has failed
  8  the awaited state or answer did not come within --timeout
  9  the command changed nothing, for example because the instance has already ended;
     with --idempotent, the code is 0 if the wanted state exists already
  10  `durahub hub diff` has found a difference";

/// Reason why a command failed. The number is the exit code of the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The command failed for a reason that is not in this list.
    Other = 1,
    /// The arguments are invalid, or the confirmation `--yes` is missing.
    Usage = 2,
    /// The instance, entity, schedule or task hub does not exist.
    NotFound = 3,
    /// The server refused the request, for example because of the state of the instance.
    Refused = 4,
    /// The server is not reachable or not ready.
    Unreachable = 5,
    /// The caller is not authenticated or has no permission.
    Denied = 6,
    /// The instance has ended, but its status is not `Completed`.
    NotCompleted = 7,
    /// The instance did not reach the awaited state within `--timeout`.
    TimedOut = 8,
    /// The command changed nothing, for example because the instance has already ended.
    Unchanged = 9,
    /// A task hub differs from its file. This is a result, so the command prints no error.
    Differs = 10,
}

/// An error message with its exit code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub reason: Reason,
    /// The reason in the JSON of the error.
    pub error_reason: Option<ErrorReason>,
    /// The code of the server's error. A broken connection counts as `UNAVAILABLE`.
    pub code: Option<Code>,
    message: String,
}

impl Failure {
    pub fn new(reason: Reason, message: impl Into<String>) -> Failure {
        let error_reason = match reason {
            Reason::NotFound => Some(ErrorReason::NotFound),
            Reason::Refused | Reason::Unchanged => Some(ErrorReason::WrongState),
            Reason::Unreachable => Some(ErrorReason::Unavailable),
            Reason::Denied => Some(ErrorReason::PermissionDenied),
            Reason::Other
            | Reason::Usage
            | Reason::NotCompleted
            | Reason::TimedOut
            | Reason::Differs => None,
        };
        Failure { reason, error_reason, code: None, message: message.into() }
    }

    pub fn usage(message: impl Into<String>) -> Failure {
        Failure::new(Reason::Usage, message)
    }

    /// Replaces the general reason of the exit code.
    pub(crate) fn because(self, error_reason: impl Into<Option<ErrorReason>>) -> Failure {
        Failure { error_reason: error_reason.into(), ..self }
    }

    /// Lets the refusal of an ended instance have the exit code for a command that changes nothing.
    pub(crate) fn unchanged_if_ended(self) -> Failure {
        match self.error_reason {
            Some(ErrorReason::InstanceEnded | ErrorReason::InstanceTerminating) => {
                Failure { reason: Reason::Unchanged, ..self }
            }
            _ => self,
        }
    }

    /// Fails, unless `--idempotent` accepts the state that the command has found. The message is then only a note.
    pub(crate) fn unless(self, is_accepted: bool) -> Result<(), Failure> {
        if !is_accepted {
            return Err(self);
        }
        durahub_base::telemetry::logs::print_error(&format!("{self}\n"));
        Ok(())
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}

/// Converts the error response of a server to a message with an exit code.
impl From<Status> for Failure {
    fn from(status: Status) -> Failure {
        let reason = match status.code() {
            Code::NotFound => Reason::NotFound,
            Code::InvalidArgument
            | Code::AlreadyExists
            | Code::FailedPrecondition
            | Code::Aborted
            | Code::OutOfRange
            | Code::ResourceExhausted => Reason::Refused,
            Code::Unavailable | Code::DeadlineExceeded => Reason::Unreachable,
            Code::Unauthenticated | Code::PermissionDenied => Reason::Denied,
            _ => Reason::Other,
        };
        let mut message = match status.message() {
            "" => status.code().description().to_owned(),
            text => escape_controls(text),
        };
        // If the connection breaks, the message of the gRPC status is very general. Its source errors contain the real
        // cause.
        add_causes(&mut message, &status);
        let is_broken = std::error::Error::source(&status).is_some();
        let code = Some(if is_broken { Code::Unavailable } else { status.code() });
        Failure { reason, error_reason: ErrorReason::stated_in(&status), code, message }
    }
}

/// Appends the causes of an error to its message. Causes that the message already contains are omitted.
pub(crate) fn add_causes(message: &mut String, error: &dyn std::error::Error) {
    let mut cause = error.source();
    while let Some(error) = cause {
        let text = error.to_string();
        if !message.contains(&text) {
            *message += &format!(": {text}");
        }
        cause = error.source();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn help_text_lists_every_exit_code() {
        use Reason::*;
        for reason in [
            Other,
            Usage,
            NotFound,
            Refused,
            Unreachable,
            Denied,
            NotCompleted,
            TimedOut,
            Unchanged,
            Differs,
        ] {
            let line = format!("\n  {}  ", reason as u8);
            assert!(EXIT_CODES.contains(&line), "{reason:?}");
        }
    }

    #[test]
    fn grpc_status_determines_exit_code() {
        for (code, reason) in [
            (Code::NotFound, Reason::NotFound),
            (Code::FailedPrecondition, Reason::Refused),
            (Code::Unavailable, Reason::Unreachable),
            (Code::PermissionDenied, Reason::Denied),
            (Code::Unauthenticated, Reason::Denied),
            (Code::Internal, Reason::Other),
        ] {
            let expected = Failure { code: Some(code), ..Failure::new(reason, "x").because(None) };
            assert_eq!(Failure::from(Status::new(code, "x")), expected);
        }
        assert!(!Failure::from(Status::new(Code::Internal, "")).to_string().is_empty());
    }
}
