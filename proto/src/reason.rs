//! The reasons of errors (R10.14). A text may change between versions, so programs read the reason instead.

use std::borrow::Cow;
use std::collections::HashMap;

use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

const DOMAIN: &str = "durahub";
/// The size of the text of an error in the headers. All headers must fit into 4 KiB: by default, nginx takes larger ones for a
/// failure of the node, and sends it no calls for ten seconds.
const TEXT_BYTES: usize = 3300;
/// The size of one word in a text that is too long. Such a word is usually a quoted id.
const WORD_BYTES: usize = 500;

macro_rules! reasons {
    ($($reason:ident = $name:literal, $code:ident;)*) => {
        /// Why the server has refused a request. `docs/errors.md` explains each reason.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(missing_docs)]
        pub enum ErrorReason { $($reason,)* }

        impl ErrorReason {
            /// All reasons.
            pub const ALL: &[ErrorReason] = &[$(ErrorReason::$reason,)*];

            /// The name that programs see. It never changes.
            pub fn name(self) -> &'static str {
                match self { $(ErrorReason::$reason => $name,)* }
            }

            /// The gRPC code of errors with this reason.
            pub fn code(self) -> Code {
                match self { $(ErrorReason::$reason => Code::$code,)* }
            }
        }
    };
}

// An error that states no reason has the first one of its code.
reasons! {
    InvalidRequest = "INVALID_REQUEST", InvalidArgument;
    Unauthenticated = "UNAUTHENTICATED", Unauthenticated;
    PermissionDenied = "PERMISSION_DENIED", PermissionDenied;
    NotSupported = "NOT_SUPPORTED", Unimplemented;
    NotFound = "NOT_FOUND", NotFound;
    HubNotFound = "TASK_HUB_NOT_FOUND", NotFound;
    InstanceNotFound = "INSTANCE_NOT_FOUND", NotFound;
    EntityNotFound = "ENTITY_NOT_FOUND", NotFound;
    CallNotFound = "CALL_NOT_FOUND", NotFound;
    ScheduleNotFound = "SCHEDULE_NOT_FOUND", NotFound;
    JobNotFound = "JOB_NOT_FOUND", NotFound;
    InstanceExists = "INSTANCE_EXISTS", AlreadyExists;
    ScheduleExists = "SCHEDULE_EXISTS", AlreadyExists;
    WrongState = "WRONG_STATE", FailedPrecondition;
    InstanceEnded = "INSTANCE_ENDED", FailedPrecondition;
    InstanceTerminating = "INSTANCE_TERMINATING", FailedPrecondition;
    InstanceHeld = "INSTANCE_HELD", FailedPrecondition;
    InstanceNotEnded = "INSTANCE_NOT_ENDED", FailedPrecondition;
    DescendantNotEnded = "DESCENDANT_NOT_ENDED", FailedPrecondition;
    RepairRefused = "REPAIR_REFUSED", FailedPrecondition;
    ChangedMeanwhile = "CHANGED_MEANWHILE", FailedPrecondition;
    EtagMismatch = "ETAG_MISMATCH", FailedPrecondition;
    KeyReused = "KEY_REUSED", FailedPrecondition;
    LimitReached = "LIMIT_REACHED", FailedPrecondition;
    HubFrozen = "TASK_HUB_FROZEN", FailedPrecondition;
    UpgradePending = "UPGRADE_PENDING", FailedPrecondition;
    Interrupted = "INTERRUPTED", Aborted;
    BodyTooLarge = "BODY_TOO_LARGE", OutOfRange;
    MessageTooLarge = "MESSAGE_TOO_LARGE", ResourceExhausted;
    Throttled = "THROTTLED", ResourceExhausted;
    QueueFull = "QUEUE_FULL", ResourceExhausted;
    NoRoomForKey = "NO_ROOM_FOR_KEY", ResourceExhausted;
    NodeOverloaded = "NODE_OVERLOADED", ResourceExhausted;
    Unavailable = "UNAVAILABLE", Unavailable;
    OutcomeUnknown = "OUTCOME_UNKNOWN", Unknown;
    DeadlineExceeded = "DEADLINE_EXCEEDED", DeadlineExceeded;
    Internal = "INTERNAL", Internal;
}

impl ErrorReason {
    /// Creates an error with this reason. A very long text is shortened.
    pub fn error(self, text: impl Into<String>) -> Status {
        self.with_code(self.code(), text.into())
    }

    /// Creates an error that keeps the code of an older version.
    pub fn with_code(self, code: Code, text: String) -> Status {
        let info = ErrorDetails::with_error_info(self.name(), DOMAIN, HashMap::new());
        Status::with_error_details(code, shortened(text), info)
    }

    /// Returns the reason of an error of this version.
    pub fn of(error: &Status) -> ErrorReason {
        let of_code = || Self::ALL.iter().copied().find(|it| it.code() == error.code());
        Self::stated_in(error).or_else(of_code).unwrap_or(ErrorReason::Internal)
    }

    /// Returns `None` if the error states no reason, or one of a later version.
    pub fn stated_in(error: &Status) -> Option<ErrorReason> {
        let info = error.get_details_error_info().filter(|it| it.domain == DOMAIN)?;
        Self::ALL.iter().copied().find(|it| it.name() == info.reason)
    }

    /// Returns an error with the same code and text that states its reason.
    pub fn added_to(error: &Status) -> Status {
        Self::of(error).with_code(error.code(), error.message().to_owned())
    }
}

/// Keeps the beginning and the end of a long text, because they name the problem and the remedy.
fn shortened(text: String) -> String {
    if fitting_bytes(text.chars(), TEXT_BYTES) == text.len() {
        return text;
    }
    let words = text.split_inclusive(' ').map(|word| without_middle(word, WORD_BYTES));
    without_middle(&words.collect::<String>(), TEXT_BYTES).into_owned()
}

fn without_middle(text: &str, header_bytes: usize) -> Cow<'_, str> {
    if fitting_bytes(text.chars(), header_bytes) == text.len() {
        return text.into();
    }
    let half = (header_bytes - header_bits('…').div_ceil(8)) / 2;
    let start = &text[..fitting_bytes(text.chars(), half)];
    let end = &text[text.len() - fitting_bytes(text.chars().rev(), half)..];
    format!("{start}…{end}").into()
}

/// Returns the length in UTF-8 of the first characters that fit into `header_bytes`.
fn fitting_bytes(characters: impl Iterator<Item = char>, header_bytes: usize) -> usize {
    let mut bits = 0;
    let fitting = characters.take_while(|character| {
        bits += header_bits(*character);
        bits <= 8 * header_bytes
    });
    fitting.map(char::len_utf8).sum()
}

/// The headers have each character twice: percent-encoded in the message, and as Base64 in the details.
fn header_bits(character: char) -> usize {
    const BASE64_BITS: usize = 11;
    let percent_bits = if character.is_ascii_alphanumeric() { 8 } else { 24 };
    character.len_utf8() * (percent_bits + BASE64_BITS)
}
