//! What the engine stores about an activity that the server retries.

use durahub_proto::wire;

use super::ActionKey;

/// In nanoseconds. The backoffs decide the results of stored commands, so other numbers need a new `Feature`.
const FIRST_BACKOFF: i64 = 1_000_000_000;
/// With its jitter, this backoff lasts up to five minutes.
const LONGEST_BACKOFF: i64 = 240 * FIRST_BACKOFF;

/// The part of a task's record for its failed attempts. The orchestration has seen none of them.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Retry {
    /// Number of the failed attempts.
    #[prost(uint32, tag = "1")]
    pub(crate) failures: u32,
    /// Time of the first failure, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "2")]
    pub(crate) since: i64,
    /// The error of the last failed attempt.
    #[prost(message, required, tag = "3")]
    pub(crate) failure: wire::TaskFailureDetails,
    /// Whether a timer has ended the retries after this attempt became ready. No worker gets it then, but a result still counts.
    #[prost(bool, tag = "4")]
    pub(crate) has_ended: bool,
    /// Whether the backoff is over, and the attempt waits for the turn of a fired timer.
    #[prost(bool, tag = "5")]
    pub(crate) is_held: bool,
}

/// The value of a row in the index of retried activities.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct IndexedRetry {
    /// [`ActionKey::number`] of the current attempt.
    #[prost(uint64, tag = "1")]
    pub(crate) number: u64,
    #[prost(string, tag = "2")]
    pub(crate) name: String,
}

/// Each attempt has a key of its own, so a late or repeated result cannot count for the next one. The upper half of the number
/// counts the attempts. So the lower half names the activity, and the later attempts of a generation are its last rows.
impl ActionKey {
    /// What each further attempt adds to the number.
    pub const ATTEMPT: u64 = 1 << 32;

    pub(crate) fn first_number(&self) -> u64 {
        self.number % Self::ATTEMPT
    }

    pub(crate) fn is_later_attempt(&self) -> bool {
        self.number >= Self::ATTEMPT
    }

    pub(crate) fn next_attempt(&self) -> ActionKey {
        ActionKey { number: self.number.wrapping_add(Self::ATTEMPT), ..self.clone() }
    }
}

impl Retry {
    /// A deferred attempt looks at its orchestration again after this time.
    pub(crate) const DEFERRAL: i64 = LONGEST_BACKOFF;

    /// The backoff after a number of failures, without its jitter. It doubles with each failure.
    pub(crate) fn shortest_backoff(failures: u32) -> i64 {
        LONGEST_BACKOFF.min(FIRST_BACKOFF << failures.saturating_sub(1).min(16))
    }

    pub(crate) fn longest_jitter(failures: u32) -> i64 {
        Retry::shortest_backoff(failures) / 4
    }

    /// Returns the fields of the activity's key in the index. They are the same for all attempts.
    pub(crate) fn index_key(&self, item: &ActionKey) -> (u32, i64, ActionKey) {
        (item.at.hub, self.since, ActionKey { number: item.first_number(), ..item.clone() })
    }
}
