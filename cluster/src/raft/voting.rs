//! Decides when a replica may take part in elections.
//!
//! - A new replica must first catch up. docs/internals/replication.md explains why, in "How a partition moves".
//! - With each answer to a leader, a replica promises not to vote during the leader's lease. openraft forgets this
//!   promise at a restart, while the leader still answers reads alone. So a restarted replica waits for one lease.

use std::time::Duration;

use openraft::Raft;
use parking_lot::Mutex;

use super::state_machine::ReplicatedState;
use super::types::TypeConfig;

/// Time after a quorum's answer during which a leader needs no further answer. It is openraft's longest election timeout.
pub(super) const LEASE: Duration = Duration::from_millis(700);

/// The reasons why a replica may not vote yet.
#[derive(Clone, Copy)]
pub(super) struct Obstacles {
    pub(super) is_catching_up: bool,
    /// True while another node may have a lease from before the start of this process.
    pub(super) has_old_promise: bool,
}

impl Obstacles {
    pub(super) fn reason(self) -> Option<&'static str> {
        match self {
            Obstacles { is_catching_up: true, .. } => Some("is still catching up"),
            Obstacles { has_old_promise: true, .. } => Some("has just restarted"),
            _ => None,
        }
    }
}

/// The right of one replica to vote and to become a candidate.
pub(super) struct VotingRight(Mutex<Obstacles>);

impl VotingRight {
    pub(super) fn new(obstacles: Obstacles) -> Self {
        Self(Mutex::new(obstacles))
    }

    pub(super) fn obstacles(&self) -> Obstacles {
        *self.0.lock()
    }

    /// Removes an obstacle. After the last one, the replica may become a candidate.
    pub(super) fn remove(
        &self,
        raft: &Raft<TypeConfig, ReplicatedState>,
        remove: impl FnOnce(&mut Obstacles),
    ) {
        let mut obstacles = self.0.lock();
        remove(&mut obstacles);
        raft.runtime_config().elect(obstacles.reason().is_none());
    }
}
