//! Finds the leader of a Raft group, and repeats a request until a leader has answered.
//!
//! Proposals, reads and the requests of the application use [`Partition::call_leader`]. This node may have no replica
//! of the group, or its replica may not know the newest leader. Therefore each answer can name another leader. If no
//! leader is known, this node asks the members one after the other.

use std::future::Future;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::error::Error;
use crate::partition::Partition;
use crate::raft::leadership::Leadership;

/// Time limit for the answer of a leader on another node. Large requests get additional time for their transfer.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for finding a leader that accepts a proposal or a read.
pub(crate) const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for finding a leader that accepts a request of the application. It is longer than [`SEARCH_TIMEOUT`],
/// because such a request can contain the result of a long computation. If the request fails, this computation must run
/// again.
pub const REQUEST_SEARCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum pause between two attempts to reach the leader. The pause ends early if the leader changes.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Pause before a request is sent to a leader that another node has named. If two nodes name each other as the leader,
/// this pause limits the number of requests.
const NAMED_LEADER_PAUSE: Duration = Duration::from_millis(2);

/// Says whether a request may be sent again if the outcome of an earlier attempt is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repetition {
    /// The request may be sent again until its outcome is known. The leader recognizes a repeated request and accepts
    /// it only once.
    UntilKnown,
    /// The request changes nothing, so it may always be sent again. The outcome of earlier attempts does not matter.
    Read,
    /// The request must not be sent again, because the leader could accept it twice.
    Forbidden,
}

impl<M: 'static> Partition<M> {
    /// Sends a request to the leader of the group. The function calls `attempt` with the id of the node that probably
    /// leads, until an attempt succeeds. This can also be the id of this node.
    ///
    /// After an error, the search continues as follows:
    /// - [`Error::NotLeader`]: the next attempt asks the leader that the error names, or another member.
    /// - [`Error::Unavailable`]: the outcome of the request is unknown. If `repetition` allows it, the next attempt
    ///   sends the request again. Otherwise the search ends.
    /// - Any other error ends the search.
    ///
    /// During an attempt, this node may learn that another node leads now. The old leader may be disconnected and never
    /// answer. So this node ends the attempt and sends the request to the new leader. If `repetition` forbids this, the
    /// node continues to wait for the old leader. The request can go to the new leader only after the old leader has
    /// refused it.
    ///
    /// `search_timeout` is the time limit for finding a leader that accepts the request. After an attempt with unknown
    /// outcome, the time limit of a proposal applies instead, except for reads.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the outcome of an attempt is unknown and no later attempt succeeds. Otherwise the
    /// error that has ended the search, or [`Error::NotLeader`] if no leader was found in time.
    pub async fn call_leader<T, F>(
        &self,
        search_timeout: Duration,
        repetition: Repetition,
        mut attempt: impl FnMut(u64) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let (own_id, begin) = (self.own_id(), Instant::now());
        let (mut deadline, mut unknown_outcome) = (begin + search_timeout, None);
        let (mut named_leader, mut asked_leader, mut turn) = (None, None, 0);
        let mut leadership = self.leadership();
        let is_repeatable = repetition != Repetition::Forbidden;
        let mut is_own_replica_silent = false;
        loop {
            let known_leader = leadership.borrow_and_update().known_leader(own_id);
            // The known leader may be outdated. So after a failed attempt, this node asks another member first.
            //
            // If this node is the leader, it retries locally instead: during a leader transfer, the other members would
            // refuse the request too. This applies only while the local replica answers. A replica with a hanging disk
            // may not have noticed a new leader.
            let ask_itself = known_leader == Some(own_id) && !is_own_replica_silent;
            let ask_known_leader = asked_leader != known_leader || ask_itself;
            let node = named_leader
                .take()
                .or_else(|| known_leader.filter(|_| ask_known_leader))
                .or_else(|| self.next_member(&mut turn))
                .or(known_leader);
            asked_leader = node.filter(|_| node == known_leader);
            let result = match node {
                Some(node) => tokio::select! {
                    biased;
                    result = attempt(node) => {
                        if result.is_ok() && node != own_id {
                            self.confirm_leader(node);
                        }
                        result
                    }
                    leader = next_leader(&mut leadership, own_id, node), if node != own_id && is_repeatable => {
                        named_leader = Some(leader);
                        Err(Error::Unavailable(format!("node {node} no longer leads")))
                    }
                },
                None => Err(Error::NotLeader { leader: None }),
            };
            match result {
                Ok(answer) => return Ok(answer),
                Err(Error::NotLeader { leader }) => named_leader = leader,
                Err(Error::Unavailable(reason)) if is_repeatable => {
                    is_own_replica_silent = node == Some(own_id);
                    unknown_outcome = Some(reason);
                    if repetition == Repetition::UntilKnown {
                        deadline = begin + self.inner.context.limits.timeout;
                    }
                }
                Err(error) => return Err(unknown_outcome.map_or(error, Error::Unavailable)),
            }
            if Instant::now() >= deadline {
                let not_found = Error::NotLeader { leader: None };
                return Err(unknown_outcome.map_or(not_found, Error::Unavailable));
            }
            match named_leader {
                Some(_) => tokio::time::sleep(NAMED_LEADER_PAUSE).await,
                None => {
                    // A new leader needs a few milliseconds before it accepts proposals, so the first pauses are short.
                    let pause = begin.elapsed().clamp(NAMED_LEADER_PAUSE, RETRY_PAUSE);
                    drop(tokio::time::timeout(pause, leadership.changed()).await);
                }
            }
        }
    }

    /// Returns another member, which may know the leader. Each call returns the next member of the list.
    fn next_member(&self, turn: &mut usize) -> Option<u64> {
        let members = self.members();
        *turn += 1;
        members.get(*turn % members.len().max(1)).copied()
    }
}

/// Waits until this node learns that the leader is no longer `old` but another node. Returns the id of the new leader.
async fn next_leader(leadership: &mut watch::Receiver<Leadership>, own_id: u64, old: u64) -> u64 {
    // The channel may still contain a leader from before `old`. So the function ignores the current value and waits for
    // the next change.
    while leadership.changed().await.is_ok() {
        let leader = leadership.borrow_and_update().known_leader(own_id);
        if let Some(leader) = leader.filter(|leader| *leader != old) {
            return leader;
        }
    }
    // The Raft group has stopped on this node, so no change of the leader will be reported any more.
    std::future::pending().await
}
