//! The phases of a lease: what the leader knows about the worker that has received an item.
//!
//! ```text
//!                 Running <------------+
//!                    |  Doubted        |
//!                    v                 | Resumed, Listed
//!                 InDoubt <------------+
//!                    |                 |
//!      StreamEnded   v                 |
//!                 Stopping ------------+
//!                    |                 |
//!       WorkerLost   v                 |
//!                  Lost ---------------+
//! ```
//!
//! A lease can skip phases on its way down. [`super::lease_rules`] says when it ends in each phase.

/// All times are in nanoseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The stream of the worker is open, and nothing suggests that the worker has lost the item.
    Running,
    /// The worker has an open stream. But the item or its result may have been lost with a connection or a node.
    InDoubt { since: i64 },
    /// The stream has ended, but its connection is open. The worker may finish the item until `until`.
    Stopping { until: i64, doubt: Option<i64> },
    /// The worker counts as lost. It may send the result, or come back, until `until`.
    Lost { until: i64, doubt: Option<i64> },
    /// No worker has the item. The lease has expired, and keeps the item away from workers during a commit.
    Reserved,
}

/// An event that changes the phase of a lease.
#[derive(Clone, Copy, Debug)]
pub(super) enum PhaseChange {
    /// The item or its result may have been lost.
    Doubted {
        now: i64,
    },
    StreamEnded {
        until: i64,
    },
    WorkerLost {
        until: i64,
    },
    /// The worker has opened a new stream.
    Resumed,
    /// The worker has opened a new stream, and has said that it holds the item (R10.5).
    Listed,
}

impl Phase {
    /// The phase of a lease whose stream is open.
    pub(super) fn open(doubt: Option<i64>) -> Phase {
        doubt.map_or(Phase::Running, |since| Phase::InDoubt { since })
    }

    /// Returns the next phase. A change that is impossible in this phase is a bug, and has no effect in a release build.
    pub(super) fn after(self, change: PhaseChange) -> Phase {
        use Phase::{InDoubt, Lost, Running, Stopping};
        use PhaseChange::{Doubted, Listed, Resumed, StreamEnded, WorkerLost};
        let doubt = self.doubt();
        match (self, change) {
            // The first doubt counts, so that repeated faults do not prolong a lease.
            (_, Doubted { .. }) if doubt.is_some() => self,
            (Running, Doubted { now }) => InDoubt { since: now },
            (Stopping { until, .. }, Doubted { now }) => Stopping { until, doubt: Some(now) },
            (Lost { until, .. }, Doubted { now }) => Lost { until, doubt: Some(now) },
            (Running | InDoubt { .. }, StreamEnded { until }) => Stopping { until, doubt },
            (Running | InDoubt { .. }, WorkerLost { until }) => Lost { until, doubt },
            (Stopping { until: old, .. } | Lost { until: old, .. }, WorkerLost { until }) => {
                Lost { until: until.min(old), doubt }
            }
            (Stopping { .. } | Lost { .. }, Resumed) => Phase::open(doubt),
            (Stopping { .. } | Lost { .. }, Listed) => Running,
            _ => {
                debug_assert!(
                    false,
                    "a lease in the phase {self:?} cannot have the change {change:?}"
                );
                self
            }
        }
    }

    /// The time since which the item is in doubt.
    pub(crate) fn doubt(self) -> Option<i64> {
        match self {
            Phase::InDoubt { since } => Some(since),
            Phase::Stopping { doubt, .. } | Phase::Lost { doubt, .. } => doubt,
            Phase::Running | Phase::Reserved => None,
        }
    }
}
