//! Measures the clock skew between this node and the other nodes, and warns if the skew is large.
//!
//! The leader of a partition compares the due times of timers with its own clock. If the clock of a node is wrong,
//! timers fire at the wrong time when the leader changes.
//!
//! Each node puts its current time into its report. Without skew, that time lies between the sending of the request and
//! the arrival of the report. Only the distance from this interval counts as skew, so network latency is never mistaken
//! for skew.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

/// The node logs a warning if its clock skew exceeds this number of nanoseconds.
const MAX_SKEW: u64 = 1_000_000_000;

/// Result of the last comparison of the clocks.
#[derive(Default)]
pub(crate) struct ClockSkew {
    /// Time by which the clock of this node is ahead of most other nodes, in nanoseconds.
    nanos: AtomicI64,
    /// Whether the log contains a warning about the current difference.
    has_warned: AtomicBool,
}

impl ClockSkew {
    /// Time by which the clock of this node is ahead of most other nodes, in nanoseconds. Negative if it is behind.
    pub(crate) fn nanos(&self) -> i64 {
        self.nanos.load(Ordering::Relaxed)
    }

    /// Stores the result of a comparison. `leads` contains the result of [`clock_lead`] for each node that has
    /// answered.
    pub(crate) fn update(&self, leads: Vec<i64>) {
        let Some(nanos) = typical_lead(leads) else { return };
        self.nanos.store(nanos, Ordering::Relaxed);
        let ahead_seconds = nanos as f64 / 1e9;
        if nanos.unsigned_abs() > MAX_SKEW {
            if !self.has_warned.swap(true, Ordering::Relaxed) {
                tracing::warn!(
                    ahead_seconds,
                    "the clock of this node differs from most other nodes, so timers may fire at the wrong time; \
                     synchronize the clocks of all nodes, for example with NTP"
                );
            }
        // Hysteresis: without the lower limit, a skew close to `MAX_SKEW` would cause repeated warnings.
        } else if nanos.unsigned_abs() < MAX_SKEW / 2
            && self.has_warned.swap(false, Ordering::Relaxed)
        {
            tracing::info!(
                ahead_seconds,
                "the clock of this node agrees with most other nodes again"
            );
        }
    }
}

/// Returns how far this node's clock is ahead of another node's clock, in nanoseconds. Negative means behind. The
/// result is the smallest skew that explains the three times, so it is 0 if the clocks may be equal.
///
/// `sent` and `received` are the local times of the request and the response. `remote` is the time in the response.
pub(crate) fn clock_lead(sent: i64, remote: i64, received: i64) -> i64 {
    if remote < sent { sent.saturating_sub(remote) } else { received.saturating_sub(remote).min(0) }
}

/// Returns the median skew. Of two middle values, the one closer to zero wins. So one wrong clock causes no warning on
/// the other nodes. The exception is a cluster of two nodes: both warn, because neither can tell which clock is wrong.
fn typical_lead(mut leads: Vec<i64>) -> Option<i64> {
    leads.sort_unstable();
    let middle = [leads.len().checked_sub(1)? / 2, leads.len() / 2];
    middle.into_iter().map(|index| leads[index]).min_by_key(|lead| lead.unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000_000_000;

    #[test]
    fn slow_answer_does_not_look_like_a_wrong_clock() {
        assert_eq!(
            [clock_lead(10, 10, 90), clock_lead(10, 50, 90), clock_lead(10, 90, 90)],
            [0; 3]
        );
        assert_eq!(clock_lead(HOUR, 5, HOUR + 9), HOUR - 5);
        assert_eq!(clock_lead(5, HOUR, 9), 9 - HOUR);
        assert_eq!(clock_lead(i64::MAX, -5, i64::MAX), i64::MAX);
    }

    #[test]
    fn only_the_node_with_the_wrong_clock_gets_a_large_difference() {
        for (leads, typical) in [
            (vec![], None),
            (vec![HOUR], Some(HOUR)),
            (vec![-HOUR, 3], Some(3)),
            (vec![HOUR, HOUR], Some(HOUR)),
            (vec![2, HOUR, -1, 0], Some(0)),
            (vec![-HOUR, -HOUR, 0, -HOUR], Some(-HOUR)),
        ] {
            assert_eq!(typical_lead(leads.clone()), typical, "{leads:?}");
        }
    }
}
