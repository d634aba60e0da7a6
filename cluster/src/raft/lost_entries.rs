//! Detects a replica that has lost log entries which it had acknowledged, because its data folder is an older copy.
//!
//! The leader remembers the last log entry that each follower has acknowledged, and names this entry in its heartbeats.
//! If the log of the follower ends before this entry, the node must not continue: the leader may have committed entries
//! that are on too few nodes now.
//!
//! A message with log entries names the entry before them. If the follower lacks this entry, it may have lost it, or it
//! may never have had it. Then the answer waits for the next heartbeat, because openraft does not expect that a follower
//! loses entries.
//!
//! A replica can lose entries only between two starts. So the check ends with the first message that fits to the log.

use std::io;
use std::time::Duration;

use openraft::raft::AppendEntriesRequest;
use openraft::{Raft, RaftState};
use tokio::sync::watch;

use super::state_machine::ReplicatedState;
use super::types::{LogId, TypeConfig};
use crate::machine::{GroupId, StateMachine};
use crate::peer::ExpelledHook;

/// Maximum time for which an answer waits for a heartbeat. Heartbeats are sent every 250 ms.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(1);

/// Compares the log of a replica with the first messages of a leader after the start.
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
    pub(super) async fn run<M: StateMachine>(
        &self,
        raft: &Raft<TypeConfig, ReplicatedState<M>>,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> io::Result<()> {
        if self.is_done() {
            return Ok(());
        }
        let (term, named) = (request.vote.leader_id.term, request.prev_log_id);
        let log_end = move |state: &RaftState<TypeConfig>| {
            // A leader of an earlier term may name an entry that a later leader has replaced.
            (state.vote_ref().leader_id.term <= term).then(|| state.log_ids.last().copied())
        };
        let Some(last) = raft.with_raft_state(log_end).await.map_err(io::Error::other)? else {
            return Ok(());
        };
        let index = |entry: Option<LogId>| entry.as_ref().map(LogId::index);
        let (last, named) = (index(last), index(named));
        if named <= last {
            // A leader never names an entry before the last one that this replica has acknowledged to it.
            self.is_complete.send_replace(Some(true));
            return Ok(());
        }
        if request.entries.is_empty() {
            self.is_complete.send_replace(Some(false));
            (self.expelled)(&format!(
                "its data folder is an older copy: in partition {}, this node has acknowledged log entry {}, but its \
                 log ends at entry {}. Start the node with the folder that it used last. If that folder is lost, \
                 remove the node from the cluster, and start it with an empty folder, with --join and without \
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
