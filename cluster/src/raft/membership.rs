//! Changes the members of a Raft group. The leader of the group executes one step at a time.
//!
//! The controller plans the steps. Each request names the membership for which it was planned, and the leader refuses
//! the request if the membership has changed since then. So two controllers cannot disturb each other.
//!
//! A change of voters uses Raft's joint consensus. If the leader is lost during the change, the controller requests the
//! same voters again from the next leader, and this request completes the change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use durahub_proto::peer::change_replicas::Change;
use durahub_proto::peer::{ChangeReplicas, Member};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::RaftError;
use openraft::raft::Precondition;
use openraft::{BasicNode, ChangeMembers, RaftState};
use tokio::time::Instant;

use super::group::{Group, map_fatal_error, map_write_error};
use super::types::{LogId, TypeConfig};
use crate::error::Error;

/// Time limit of a leader transfer. During this time, the old leader repeats its request that the other voter takes
/// over the leadership. If the other voter does not lead by then, a normal election follows.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(500);
/// Pause between two requests to take over the leadership.
const TRANSFER_RETRY_PAUSE: Duration = Duration::from_millis(20);

impl Group {
    /// Executes one change of the members and returns when the change is committed.
    pub(crate) async fn change_replicas(&self, request: ChangeReplicas) -> Result<(), Error> {
        let changes = match request.change {
            Some(Change::AddLearner(Member { node, address })) => {
                ChangeMembers::AddNodes(BTreeMap::from([(node, BasicNode::new(address))]))
            }
            Some(Change::SetVoters(voters)) => {
                ChangeMembers::ReplaceAllVoters(BTreeSet::from_iter(voters.nodes))
            }
            Some(Change::RemoveLearner(node)) => ChangeMembers::RemoveNodes(BTreeSet::from([node])),
            Some(Change::SetAddress(Member { node, address })) => {
                ChangeMembers::SetNodes(BTreeMap::from([(node, BasicNode::new(address))]))
            }
            // The deletion of a replica does not change the membership, so `controller/replica_changes.rs` handles this
            // request.
            Some(Change::DropReplica(_)) | None => {
                return Err(Error::Unavailable(
                    "this version does not know the requested change of members".into(),
                ));
            }
        };
        let last_membership_log_id = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            *metrics.membership_config.log_id()
        };
        if last_membership_log_id.as_ref().map_or(0, |id| id.index()) != request.planned_from {
            return Err(Error::Unavailable(
                "the membership has changed since this change was planned".into(),
            ));
        }
        let condition = Precondition::LastMembershipLogId { last_membership_log_id };
        // A node that loses its vote stays in the group as a learner. The controller removes the learner in a later
        // step.
        match self.raft.change_membership_if(changes, true, [condition]).await {
            Ok(_) => Ok(()),
            Err(RaftError::Fatal(error)) => Err(map_fatal_error(error)),
            Err(RaftError::APIError(error)) => Err(map_write_error(error)),
        }
    }

    /// Returns the log index of the current membership if `node` is not a member. Returns `None` if `node` is a
    /// member, or if a change of the membership is not committed yet.
    pub(crate) async fn membership_without(&self, node: u64) -> Result<Option<u64>, Error> {
        let membership_index = move |state: &RaftState<TypeConfig>| {
            let (committed, newest) =
                (state.membership_state.committed(), state.membership_state.effective());
            let is_settled = committed.log_id() == newest.log_id();
            let is_member = newest.nodes().any(|(member, _)| *member == node);
            let index = newest.log_id().as_ref().map_or(0, LogId::index);
            (is_settled && !is_member).then_some(index)
        };
        // openraft's metrics may be outdated, so the membership comes directly from openraft's core task.
        self.raft.with_raft_state(membership_index).await.map_err(map_fatal_error)
    }

    /// Checks that this node leads the group and that node `to` is a voter.
    pub(crate) fn check_transfer_target(&self, to: u64) -> Result<(), Error> {
        let progress = self.progress();
        if !progress.voters.contains(&to) {
            let text = format!("node {to} has no vote in the partition");
            return Err(Error::Unavailable(text));
        }
        if !self.raft.is_leader() {
            return Err(Error::NotLeader { leader: progress.leader });
        }
        Ok(())
    }

    /// Asks another voter to take over the leadership. The function may return before the other voter leads.
    ///
    /// After the first request, this node accepts no more writes. The other voter ignores the request while its log is
    /// incomplete, which is common in a busy group. Therefore this node repeats the request until the other voter leads
    /// or [`TRANSFER_TIMEOUT`] has passed.
    pub(crate) async fn transfer_leader(&self, to: u64) -> Result<(), Error> {
        self.check_transfer_target(to)?;
        let (term, deadline) = (self.progress().term, Instant::now() + TRANSFER_TIMEOUT);
        while self.raft.is_leader() && self.progress().term == term && Instant::now() < deadline {
            self.raft.trigger().transfer_leader(to).await.map_err(map_fatal_error)?;
            tokio::time::sleep(TRANSFER_RETRY_PAUSE).await;
        }
        Ok(())
    }
}
