//! Sends proposals and reads to the leader of a Raft group, and answers the proposals and reads of other nodes.
//!
//! **Proposals.** If the leader fails or the connection breaks, the outcome of a command is unknown. The node then
//! proposes the command again under the same proposal id. If the command was already applied, the next leader returns
//! the stored reply. Otherwise the next leader applies the command. So no command is applied twice, and the caller gets
//! an error only if no leader answers for a long time.
//!
//! **Reads with a replica.** A node with a replica reads its own rows. First it asks the leader for the current log
//! index, and waits until its replica has applied this index. The leader determines the index during the call. So the
//! rows contain everything that was committed before the call, even if the process pauses in between.
//!
//! **Reads without a replica.** A node without a replica sends an encoded query to the leader. Only the state machine
//! knows the format of the query.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use durahub_proto::peer::proposal_outcome::Outcome as ProposalResult;
use durahub_proto::peer::read_outcome::Outcome as QueryResult;
use durahub_proto::peer::read_point::Point;
use durahub_proto::peer::{
    NotLeader, Proposal, ProposalOutcome, ReadOutcome, ReadPoint, Reading, Refused, Stopping,
    TooLarge,
};
use futures::TryFutureExt as _;
use parking_lot::Mutex;
use prost::Message;

use crate::admission::{AdmissionClass, Refusal};
use crate::error::Error;
use crate::host::spawn_blocking;
use crate::machine::GroupId;
use crate::partition::leader_search::{RESPONSE_TIMEOUT, Repetition, SEARCH_TIMEOUT};
use crate::partition::{Partition, ProposalKind};
use crate::peer::{Call, Method, Peer};
use crate::raft::batch::ProposalId;

/// Maximum time for which a read waits until the replica of this node is up to date. After this time, the leader
/// answers the query.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time for which a read waits for the replica of this node, if the replica was too far behind at the previous
/// read.
const LAGGING_READ_TIMEOUT: Duration = Duration::from_millis(50);

/// Sequence numbers of the proposals that this node has sent to one Raft group and that have no answer yet.
#[derive(Default)]
pub(crate) struct PendingProposals {
    last: u64,
    waiting: BTreeSet<u64>,
}

/// A proposal that waits for its answer. After this value is dropped, the node does not repeat the proposal. The
/// replicas may then delete the stored reply.
struct PendingProposal<'a> {
    pending: &'a Mutex<PendingProposals>,
    id: ProposalId,
}

impl<'a> PendingProposal<'a> {
    fn begin(pending: &'a Mutex<PendingProposals>, session: u64) -> Self {
        let mut proposals = pending.lock();
        proposals.last += 1;
        let sequence = proposals.last;
        proposals.waiting.insert(sequence);
        let settled_below = proposals.waiting.first().copied().unwrap_or(sequence);
        Self { pending, id: ProposalId { session, sequence, settled_below } }
    }
}

impl Drop for PendingProposal<'_> {
    fn drop(&mut self) {
        self.pending.lock().waiting.remove(&self.id.sequence);
    }
}

impl<M: 'static> Partition<M> {
    /// Proposes a command to the leader. Repeats the proposal until its outcome is known or the time limit has passed.
    pub(crate) async fn propose_to_leader(
        &self,
        command: Bytes,
        kind: ProposalKind,
    ) -> Result<Bytes, Error> {
        if self.is_alone() {
            return self.propose_here(command, None, kind).await;
        }
        let inner = &*self.inner;
        let proposal = PendingProposal::begin(&inner.pending_proposals, inner.context.session);
        let id = proposal.id;
        let attempt = |node| {
            let command = command.clone();
            async move {
                if node != self.own_id() {
                    return self.forward_proposal(node, command, id, kind).await;
                }
                // If the disk of this node hangs, its replica does not answer and does not notice that another node
                // leads. So the attempt has the same time limit as a request to another node.
                let payload = command.clone();
                let call = Call { group: self.id(), method: Method::Propose, payload };
                let timeout = call.timeout(RESPONSE_TIMEOUT);
                let proposal = self.propose_here(command, Some(id), kind);
                tokio::time::timeout(timeout, proposal).await.unwrap_or_else(|_| {
                    Err(Error::unavailable("the replica of this node did not answer in time"))
                })
            }
        };
        Box::pin(self.call_leader(SEARCH_TIMEOUT, Repetition::UntilKnown, attempt)).await
    }

    async fn forward_proposal(
        &self,
        node: u64,
        command: Bytes,
        id: ProposalId,
        kind: ProposalKind,
    ) -> Result<Bytes, Error> {
        let proposal = Proposal {
            command,
            session: id.session,
            sequence: id.sequence,
            settled_below: id.settled_below,
            system: kind == ProposalKind::System,
            demand: match kind {
                ProposalKind::Machine(class) => class.number(),
                _ => AdmissionClass::Always.number(),
            },
        };
        let answer: ProposalOutcome = self.request(node, Method::Propose, &proposal).await?;
        match answer.outcome.ok_or_else(no_outcome)? {
            ProposalResult::Reply(reply) => Ok(reply),
            ProposalResult::NotLeader(error) => Err(error.into()),
            ProposalResult::TooLarge(error) => Err(error.into()),
            ProposalResult::Refused(error) => Err(error.into()),
            ProposalResult::Unavailable(reason) => Err(Error::Unavailable(reason)),
            ProposalResult::Stopping(_) => Err(Error::unavailable("the leader is stopping")),
        }
    }

    /// Answers a proposal that another node has forwarded.
    pub(crate) async fn answer_proposal(&self, payload: Bytes) -> Result<Bytes, Error> {
        let proposal = Proposal::decode(payload).map_err(Error::unavailable)?;
        let id = ProposalId {
            session: proposal.session,
            sequence: proposal.sequence,
            settled_below: proposal.settled_below,
        };
        let kind = match proposal.system {
            true => ProposalKind::System,
            false => ProposalKind::Machine(AdmissionClass::from_number(proposal.demand)),
        };
        let outcome = match self.propose_here(proposal.command, Some(id), kind).await {
            Ok(reply) => ProposalResult::Reply(reply),
            Err(Error::NotLeader { leader }) => ProposalResult::NotLeader(NotLeader { leader }),
            Err(Error::TooLarge { bytes, limit }) => {
                ProposalResult::TooLarge(TooLarge { bytes: bytes as u64, limit: limit as u64 })
            }
            Err(Error::Refused(Refusal { reason, retry })) => ProposalResult::Refused(Refused {
                reason,
                retry_ms: retry.as_millis().try_into().unwrap_or(u64::MAX),
            }),
            Err(Error::Unavailable(reason)) => ProposalResult::Unavailable(reason),
            Err(Error::Stopping) => ProposalResult::Stopping(Stopping {}),
        };
        Ok(Bytes::from(ProposalOutcome { outcome: Some(outcome) }.encode_to_vec()))
    }

    /// Waits until the rows of this node contain everything that was committed before the call, and then returns
    /// `true`.
    ///
    /// Returns `false` if this node has no replica, or if its replica is too far behind. The caller can then use
    /// [`Partition::query`]. Returns [`Error::NotLeader`] if the group has no quorum.
    pub async fn prepare_read(&self) -> Result<bool, Error> {
        self.check()?;
        let Some(replica) = self.readable_replica() else { return Ok(false) };
        #[cfg(feature = "testing")]
        if crate::testing::Mistake::ReadStaleRows.is_on() && self.id() != GroupId::METADATA {
            return Ok(true);
        }
        let attempt = |node| async move {
            if node == self.own_id() {
                // This node is the leader. When `linearize` returns, this node has applied all committed commands. So
                // the read need not wait for a log index.
                self.linearize().await.map(|_| None)
            } else {
                self.request_read_point(node).await.map(Some)
            }
        };
        let Some(index) = self.read_from_leader(attempt).await? else { return Ok(true) };
        let is_lagging = &self.inner.is_lagging;
        let timeout = if self.id() == GroupId::METADATA {
            // The metadata is always read from the replica of this node, and never from the leader. So this read has a
            // longer time limit.
            SEARCH_TIMEOUT
        } else if is_lagging.load(Ordering::Relaxed) {
            LAGGING_READ_TIMEOUT
        } else {
            CATCH_UP_TIMEOUT
        };
        let is_current = replica.group.wait_applied(index, timeout).await;
        is_lagging.store(!is_current, Ordering::Relaxed);
        Ok(is_current)
    }

    /// Returns the leader, and the index of the last log entry that was committed at some moment during the call.
    pub(crate) async fn committed_index(&self) -> Result<(u64, u64), Error> {
        let attempt = |node| async move {
            match node == self.own_id() {
                true => Ok((node, self.linearize().await?)),
                false => Ok((node, self.request_read_point(node).await?)),
            }
        };
        self.read_from_leader(attempt).await
    }

    /// Asks the leader for a log index. When this node has applied the log up to this index, it can answer a
    /// linearizable read.
    async fn request_read_point(&self, leader: u64) -> Result<u64, Error> {
        let answer: ReadPoint = self.request(leader, Method::ReadPoint, &()).await?;
        match answer.point.ok_or_else(no_outcome)? {
            Point::Index(index) => Ok(index),
            Point::NotLeader(error) => Err(error.into()),
            Point::Unavailable(reason) => Err(Error::Unavailable(reason)),
        }
    }

    /// Returns a log index for another node. When that node has applied the log up to this index, it can answer a
    /// linearizable read.
    pub(crate) async fn answer_read_point(&self) -> Bytes {
        // The log index comes from a linearizable read. The metrics of openraft also contain a log index, but this
        // index may lag behind commands that were already answered.
        let point = match self.linearize().await {
            Ok(index) => {
                if let Ok(group) = self.group() {
                    group.shared_state().awaited_commit.raise(index);
                }
                Point::Index(index)
            }
            Err(error) => read_failure(error, Point::NotLeader, Point::Unavailable),
        };
        Bytes::from(ReadPoint { point: Some(point) }.encode_to_vec())
    }

    /// Sends a query to the leader of the group, on this node or another one. The leader answers the query with
    /// [`read`](crate::StateMachine::read), from rows that contain everything that was committed before the call.
    ///
    /// Returns [`Error::NotLeader`] if the group has no quorum.
    pub async fn query(&self, query: Bytes) -> Result<Bytes, Error> {
        self.check()?;
        let attempt = |node| {
            let query = query.clone();
            async move {
                if node == self.own_id() {
                    return self.query_here(query).await;
                }
                let answer: ReadOutcome =
                    self.request(node, Method::Read, &Reading { query }).await?;
                match answer.outcome.ok_or_else(no_outcome)? {
                    QueryResult::Answer(answer) => Ok(answer),
                    QueryResult::NotLeader(error) => Err(error.into()),
                    QueryResult::Unavailable(reason) => Err(Error::Unavailable(reason)),
                }
            }
        };
        self.read_from_leader(attempt).await
    }

    /// Like [`Partition::call_leader`], but for reads. A read changes nothing, so the caller can always repeat it.
    /// Therefore the error "outcome unknown" is replaced by "not leader".
    pub(crate) async fn read_from_leader<T, F: Future<Output = Result<T, Error>>>(
        &self,
        mut attempt: impl FnMut(u64) -> F,
    ) -> Result<T, Error> {
        let to_read_error = |error| match error {
            error if error.is_damaged_read() => error,
            Error::Unavailable(reason) => {
                tracing::debug!(partition = self.id().0, %reason, "a read found no leader with a quorum");
                Error::NotLeader { leader: None }
            }
            error => error,
        };
        if self.is_alone() {
            return attempt(self.own_id()).await.map_err(to_read_error);
        }
        let attempt = |node| attempt(node).map_err(to_read_error);
        // The future is boxed. Otherwise the type of the caller's future would be nested too deeply for the compiler.
        let answer = Box::pin(self.call_leader(SEARCH_TIMEOUT, Repetition::Read, attempt));
        answer.await.map_err(to_read_error)
    }

    /// Answers a query from the rows of this node. Fails if this node does not lead the group.
    async fn query_here(&self, query: Bytes) -> Result<Bytes, Error> {
        self.confirm_leadership().await?;
        let partition = self.clone();
        let answer = spawn_blocking(move || {
            partition.try_search_stale(|rows| partition.inner.context.machine.answer(rows, &query))
        });
        let answer = answer.await.map_err(Error::unavailable)?;
        let answer = answer.ok_or_else(|| match self.cold_damage() {
            Some(_) => Error::damaged_read(),
            None => self.stopped_error(),
        })?;
        answer.ok_or_else(|| Error::unavailable("the leader's version does not know this read"))
    }

    /// Answers a query that another node has sent.
    pub(crate) async fn answer_query(&self, reading: Bytes) -> Bytes {
        let answer = match Reading::decode(reading) {
            Ok(Reading { query }) => self.query_here(query).await,
            Err(error) => Err(Error::unavailable(error)),
        };
        let outcome = match answer {
            Ok(answer) => QueryResult::Answer(answer),
            Err(error) => read_failure(error, QueryResult::NotLeader, QueryResult::Unavailable),
        };
        Bytes::from(ReadOutcome { outcome: Some(outcome) }.encode_to_vec())
    }

    /// Sends a request to another node and decodes the answer.
    pub(crate) async fn request<A: Message + Default>(
        &self,
        node: u64,
        method: Method,
        request: &impl Message,
    ) -> Result<A, Error> {
        self.request_within(RESPONSE_TIMEOUT, node, method, request).await
    }

    pub(crate) async fn request_within<A: Message + Default>(
        &self,
        response_time: Duration,
        node: u64,
        method: Method,
        request: &impl Message,
    ) -> Result<A, Error> {
        let address = self.group().ok().and_then(|group| group.address(node)).unwrap_or_default();
        let payload = Bytes::from(request.encode_to_vec());
        let call = Call { group: self.id(), method, payload };
        let timeout = call.timeout(response_time);
        let peer = Peer { id: node, address };
        let answer = self.inner.context.transport.call(&peer, call, timeout).await?;
        A::decode(answer).map_err(Error::unavailable)
    }
}

fn no_outcome() -> Error {
    Error::unavailable("the leader returned no outcome")
}

/// Converts the error of a read into an answer for another node. The answer has the variant `not_leader` or
/// `unavailable`.
fn read_failure<O>(
    error: Error,
    not_leader: impl FnOnce(NotLeader) -> O,
    unavailable: impl FnOnce(String) -> O,
) -> O {
    match error {
        Error::NotLeader { leader } => not_leader(NotLeader { leader }),
        Error::Stopping => not_leader(NotLeader { leader: None }),
        error => unavailable(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_read_of_a_remote_leader_is_recognized() {
        let received = read_failure(Error::damaged_read(), |_| Error::Stopping, Error::Unavailable);
        assert!(received.is_damaged_read());
    }
}
