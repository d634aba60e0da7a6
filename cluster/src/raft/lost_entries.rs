//! Detects a follower that has lost acknowledged log entries, because it runs on an outdated copy of its data directory.
//!
//! In a heartbeat, `prev_log_id` is the last entry that the follower has acknowledged. If the follower's log ends
//! before that entry, the node must stop: committed entries may now be on too few nodes.
//!
//! In an append request with entries, `prev_log_id` may be an entry that the follower never had. So a missing entry
//! proves nothing, and the follower delays its response until the next heartbeat decides. It must not report a conflict
//! at once, because openraft assumes that followers never lose entries.
//!
//! Entries can be lost only while the node is down. So the check ends as soon as the log reaches the `prev_log_id` of a
//! request.

use std::io;
use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use openraft::{Raft, RaftState};
use tokio::sync::watch;

use super::state_machine::ReplicatedState;
use super::types::{LogId, TypeConfig};
use crate::machine::GroupId;
use crate::peer::ExpelledHook;

/// Maximum time that a follower delays an append response to wait for a heartbeat. Heartbeats are sent every 250 ms.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(1);

/// After a restart, checks the replica's log against the first append requests from the leader.
pub(super) struct LostEntryCheck {
    partition: GroupId,
    /// True if the replica lacks no acknowledged entries. `None` while this is not known.
    is_complete: watch::Sender<Option<bool>>,
    expelled: ExpelledHook,
}

impl LostEntryCheck {
    /// Creates the check. It is necessary only if the replica may have acknowledged entries before this start.
    pub(super) fn new(partition: GroupId, is_necessary: bool, expelled: ExpelledHook) -> Self {
        let is_complete = watch::Sender::new((!is_necessary).then_some(true));
        Self { partition, is_complete, expelled }
    }

    /// Whether the check was successful or is not necessary.
    pub(super) fn is_done(&self) -> bool {
        *self.is_complete.borrow() == Some(true)
    }

    /// Checks a request of the leader before openraft handles it. Calls the expelled hook if the replica has lost
    /// entries.
    pub(super) async fn run(
        &self,
        raft: &Raft<TypeConfig, ReplicatedState>,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> io::Result<()> {
        if self.is_done() {
            return Ok(());
        }
        let (term, named) = (request.vote.leader_id.term, request.prev_log_id);
        let log_end = move |state: &RaftState<TypeConfig>| {
            // Requests from earlier terms are not checked: a later leader may have truncated their `prev_log_id`.
            (state.vote_ref().leader_id.term <= term).then(|| state.log_ids.last().copied())
        };
        let Some(last) = raft.with_raft_state(log_end).await.map_err(io::Error::other)? else {
            return Ok(());
        };
        let index = |entry: Option<LogId>| entry.as_ref().map(LogId::index);
        let (last, named) = (index(last), index(named));
        if named <= last {
            // Nothing was lost, because `prev_log_id` is never below the last entry acknowledged to this leader.
            self.is_complete.send_replace(Some(true));
            return Ok(());
        }
        if request.entries.is_empty() {
            self.is_complete.send_replace(Some(false));
            (self.expelled)(&format!(
                "its data directory is an older copy: in partition {}, this node has acknowledged log entry {}, but its \
                 log ends at entry {}. Start the node with the directory that it used last. If that directory is lost, \
                 remove the node from the cluster, and start it with an empty directory, with --join and without \
                 --node-id",
                self.partition,
                named.unwrap_or(0),
                last.unwrap_or(0)
            ));
        } else {
            let mut is_complete = self.is_complete.subscribe();
            let heartbeat = is_complete.wait_for(Option::is_some);
            let _ = tokio::time::timeout(HEARTBEAT_TIMEOUT, heartbeat).await;
        }
        if self.is_done() {
            return Ok(());
        }
        Err(io::Error::other("no leader has confirmed the log of this replica"))
    }
}
