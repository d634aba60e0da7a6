//! Known mistakes that a test can turn on. They prove that the simulation finds defects.
//!
//! They are in this package because all other packages depend on it.

use std::sync::OnceLock;

/// A deliberate defect. Search for the name of a variant to find its code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// The flusher acknowledges log entries one round before their sync.
    AcknowledgeBeforeSync,
    /// A restarted replica does not read its stored vote.
    ForgetVote,
    /// A restarted replica votes during the lease of its leader.
    ForgetLease,
    /// A replica purges its log although its rows are not synced.
    PurgeLogBeforeRowSync,
    /// A file is replaced without a sync of its directory.
    SkipDirectorySync,
    /// A replica applies a repeated proposal again.
    ApplyProposalTwice,
    /// A node reads its own rows without a request to the leader.
    ReadStaleRows,
    /// Each replica uses a slightly different time for a command.
    UseOwnClock,
    /// The engine accepts a turn although the history has changed.
    AcceptStaleTurn,
    /// A partition applies a repeated message again.
    DeliverMessageTwice,
    /// An orchestration that ends keeps its locks.
    ReleaseNoLock,
    /// The engine fires timers up to 100 ms early.
    FireTimerEarly,
    /// A new leader does not send the work of the previous leader.
    ForgetOpenWork,
    /// A manifest lists a cold file that is not synced.
    SkipColdFileSync,
    /// The deletion of a cold row leaves no tombstone.
    SkipTombstone,
}

static ACTIVE: OnceLock<Mistake> = OnceLock::new();

impl Mistake {
    /// All variants.
    pub const ALL: [Mistake; 15] = [
        Mistake::AcknowledgeBeforeSync,
        Mistake::ForgetVote,
        Mistake::ForgetLease,
        Mistake::PurgeLogBeforeRowSync,
        Mistake::SkipDirectorySync,
        Mistake::ApplyProposalTwice,
        Mistake::ReadStaleRows,
        Mistake::UseOwnClock,
        Mistake::AcceptStaleTurn,
        Mistake::DeliverMessageTwice,
        Mistake::ReleaseNoLock,
        Mistake::FireTimerEarly,
        Mistake::ForgetOpenWork,
        Mistake::SkipColdFileSync,
        Mistake::SkipTombstone,
    ];

    /// Turns this mistake on until the process ends. A process can make only one mistake.
    pub fn turn_on(self) {
        ACTIVE.set(self).expect("no other mistake is on");
    }

    /// Whether the process makes this mistake.
    pub fn is_on(self) -> bool {
        ACTIVE.get() == Some(&self)
    }
}
