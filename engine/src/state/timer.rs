//! Stored records of timers. Each timer also has a row in an index by due time.

use super::{FORMAT, Operation};

/// A timer that has not fired.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TimerRecord {
    /// Format version of this record.
    #[prost(uint32, tag = "1")]
    pub(crate) format: u32,
    /// What the timer does when it fires.
    #[prost(enumeration = "TimerKind", tag = "2")]
    pub(crate) kind: i32,
    /// Time at which the timer is due, in nanoseconds since the Unix epoch. A time outside the years 1677 to 2262
    /// becomes the nearest time that fits.
    #[prost(int64, tag = "3")]
    pub(crate) due: i64,
    /// Id that the worker gave to the action.
    #[prost(int32, tag = "4")]
    pub(crate) timer_id: i32,
    /// The due time as the worker sent it. The history repeats it unchanged (R4.6).
    #[prost(message, optional, tag = "5")]
    pub(crate) fire_at: Option<prost_types::Timestamp>,
    /// The delayed operation. Only [`TimerKind::Signal`] uses it.
    #[prost(message, optional, tag = "20")]
    pub(crate) operation: Option<Operation>,
    /// Whether the orchestrator has answered a failed step only with timers, as a retry policy does.
    #[prost(bool, tag = "6")]
    pub(crate) is_backoff: bool,
    /// Set if the timer's turn has also begun a step, whose timeout it may be: the first number of this turn, plus 1.
    #[prost(uint64, tag = "7")]
    pub(crate) limited_steps: u64,
    /// The timer is older than the steps from this number on, so it is not their timeout. 0 if that is unknown.
    #[prost(uint64, tag = "8")]
    pub(crate) later_steps: u64,
    /// Whether it lasts as long as the parts into which the SDKs cut a long timer.
    #[prost(bool, tag = "9")]
    pub(crate) may_be_part: bool,
}

impl TimerRecord {
    pub(crate) fn new(kind: TimerKind, due: i64) -> TimerRecord {
        TimerRecord { format: FORMAT, kind: kind.into(), due, ..Default::default() }
    }
}

/// What the timer does when it fires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum TimerKind {
    /// Puts a `timerFired` event into the inbox of its orchestration.
    Timer = 0,
    /// Starts an orchestration with a scheduled start time (R2.6).
    Start = 1,
    /// Puts a delayed operation into the queue of an entity (R5.16).
    Signal = 10,
    /// Deletes the expired request ids of signals (R5.14), or the expired idempotency keys, of a task hub.
    Forget = 11,
    /// Ends a pause of the events that wait for an open step.
    Backlog = 12,
    /// Ends the backoff of the retried activity with the same key.
    Retry = 13,
}
