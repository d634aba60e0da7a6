//! Limits of calls per second and of calls in flight, for one connection or one task hub.

use std::fmt::Display;
use std::sync::Arc;

use tonic::Status;

use super::{CallThrottle, retry_later};

const SECOND: i64 = 1_000_000_000;
/// If too many calls are in flight, the node refuses further calls. The client should repeat a refused call after this
/// number of milliseconds.
const IN_FLIGHT_RETRY_MS: u64 = 100;

/// Counts the calls of one connection or one task hub: the calls per second with a token bucket, and the calls in
/// flight.
#[derive(Debug, Default)]
pub(crate) struct CallBucket {
    /// Time at which the bucket is full again, in nanoseconds since the Unix epoch. With a limit of 10 calls per
    /// second, each call moves this time forward by a tenth of a second. The bucket is empty when this time is one
    /// second in the future.
    full_at: i64,
    /// Each call in flight holds a clone of this `Arc`. The reference count therefore shows the number of calls in
    /// flight.
    in_flight: CallGuard,
}

/// A call counts as in flight until its guard is dropped.
pub(crate) type CallGuard = Arc<()>;

impl CallBucket {
    /// Counts a call, or refuses it if a limit is reached.
    ///
    /// `name` and `setting` are for the error message. `name` says what is limited, for example "this connection".
    /// `setting` completes the name of the limit, as in `limits.{setting}_in_flight`.
    pub(crate) fn begin_call(
        &mut self,
        (name, setting): (impl Display, &str),
        limits: CallThrottle,
        now: i64,
    ) -> Result<CallGuard, Status> {
        let refuse = |what: &str, limit: &str, retry_ms: u64| {
            let text = format!(
                "{name} has reached its limit of {what} (limits.{setting}_{limit}); try again in {retry_ms} ms"
            );
            Err(retry_later(text, retry_ms))
        };
        if limits.in_flight > 0 && self.in_flight() >= limits.in_flight as usize {
            return refuse("calls in flight", "in_flight", IN_FLIGHT_RETRY_MS);
        }
        if limits.per_second > 0 {
            let part = SECOND / i64::from(limits.per_second);
            let full_at = self.full_at.max(now) + part;
            let excess = full_at - (now + SECOND.max(part));
            if excess > 0 {
                let retry_ms = (excess as u64).div_ceil(1_000_000);
                return refuse("calls per second", "per_second", retry_ms);
            }
            self.full_at = full_at;
        }
        Ok(Arc::clone(&self.in_flight))
    }

    fn in_flight(&self) -> usize {
        Arc::strong_count(&self.in_flight) - 1
    }

    /// Whether the bucket can be removed, because it has the same state as a new bucket: no call is in flight, and the
    /// earlier calls no longer count towards the limit per second.
    pub(crate) fn is_idle(&self, limits: CallThrottle, now: i64) -> bool {
        (limits.per_second == 0 || self.full_at <= now) && self.in_flight() == 0
    }
}
