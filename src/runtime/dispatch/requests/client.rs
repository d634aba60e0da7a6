//! Sends requests about an instance to the leader of its partition. Workers and clients can therefore use any gateway.
//!
//! If this node is the leader, it handles the request itself. [`Partition::call_leader`] repeats a request if its
//! outcome is unknown or the leader changes.
//!
//! Calls that wait for an instance also use this module if this node does not store the instance. The leader responds
//! when the instance may have changed, after a timeout, or when it loses the leadership. The gateway then reads the
//! instance and may send the next request. If the client disconnects, the wait at the leader ends too.
//!
//! [`Partition::call_leader`]: durahub_cluster::Partition::call_leader

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use durahub_base::admission::fair_queue::FairQueue;
use durahub_cluster::partition::leader_search::{REQUEST_SEARCH_TIMEOUT, RESPONSE_TIMEOUT};
use durahub_cluster::{Error, PeerClient};
use durahub_engine::{HubId, InstanceKey};
use durahub_proto::peer::ask_outcome::Outcome;
use durahub_proto::peer::{Abandon, AskOutcome, HandedOut, WaitFor};
use durahub_proto::wire;
use prost::Message as _;

use crate::dispatch::completion::CompletionError;
use crate::dispatch::hidden_tokens::{restore_activity_token, restore_turn_token};
use crate::dispatch::queue::WorkKind;
use crate::dispatch::requests::kept_results::KeptResults;
use crate::dispatch::requests::request::LeaderRequest;
use crate::dispatch::requests::service::{DONE, LeaderService, WAIT_TIMEOUT, run_to_end};
use crate::partition::Partitions;
use crate::partition::watch::{Awaited, WaitCondition};

/// Pause after a failed wait request to the leader, so that the caller does not ask again in a busy loop.
const WAIT_PAUSE: Duration = Duration::from_millis(200);

/// Sends requests about instances to the leaders of their partitions.
pub struct LeaderClient {
    /// Handles the requests for which this node is the leader.
    pub(crate) service: Arc<LeaderService>,
    pub(crate) partitions: Partitions,
    pub(crate) peers: PeerClient,
    pub(crate) kept: KeptResults,
    pub(crate) results: FairQueue,
}

impl LeaderClient {
    /// Commits an orchestrator turn. Returns when the commit is durable (R3.56). Returns at once if more parts of
    /// the completion follow (R3.66). `reservation` is released when the completion has been handled, even
    /// if the caller disconnects earlier.
    ///
    /// # Errors
    /// If the partition cannot be reached, or if its leader has no memory left for parts of completions.
    pub fn complete_turn(
        self: &Arc<Self>,
        hub: HubId,
        mut response: wire::OrchestratorResponse,
        reservation: impl Send + 'static,
    ) -> impl Future<Output = Result<(), CompletionError>> {
        restore_turn_token(&mut response);
        self.complete(hub, LeaderRequest::Turn(Box::new(response)), reservation)
    }

    /// Commits the result of an activity. Returns when the commit is durable.
    /// `reservation` is released when the completion has been handled, even if the caller disconnects earlier.
    ///
    /// # Errors
    /// If the partition cannot be reached.
    pub fn complete_activity(
        self: &Arc<Self>,
        hub: HubId,
        mut response: wire::ActivityResponse,
        reservation: impl Send + 'static,
    ) -> impl Future<Output = Result<(), CompletionError>> {
        restore_activity_token(&mut response);
        self.complete(hub, LeaderRequest::Activity(Box::new(response)), reservation)
    }

    /// Commits a batch of entity operations. Returns when the commit is durable
    /// (contract section 3.12). `reservation` is released when the completion has been handled, even if the caller
    /// disconnects earlier.
    ///
    /// # Errors
    /// If the partition cannot be reached.
    pub fn complete_batch(
        self: &Arc<Self>,
        hub: HubId,
        result: wire::EntityBatchResult,
        reservation: impl Send + 'static,
    ) -> impl Future<Output = Result<(), CompletionError>> {
        self.complete(hub, LeaderRequest::Batch(Box::new(result)), reservation)
    }

    /// Sends a completion to the leader, even if the caller disconnects in the meantime. Otherwise the completion could
    /// be lost, and the worker would keep the lease of an item that it has already completed.
    fn complete(
        self: &Arc<Self>,
        hub: HubId,
        request: LeaderRequest,
        reservation: impl Send + 'static,
    ) -> impl Future<Output = Result<(), CompletionError>> {
        let client = self.clone();
        run_to_end(async move {
            let _reservation = reservation;
            client.results.wait(|| Some(hub)).await;
            client.send(hub, request).await.map(drop)
        })
    }

    /// Returns an item to the queue of its leader after the worker has abandoned it. The item is sent again after a
    /// delay, which doubles each time (R3.61, R3.62).
    ///
    /// # Errors
    /// If the leader cannot be reached.
    pub async fn abandon(
        &self,
        hub: HubId,
        kind: WorkKind,
        token: &str,
    ) -> Result<(), CompletionError> {
        // The .NET SDK abandons an item after its completion has failed. The item must not run again for that, so
        // the abandon does not overtake a result that waits.
        self.results.wait(|| Some(hub)).await;
        if self.kept.has_result(token) {
            return Ok(());
        }
        let abandon = Abandon { kind: kind as u32, token: token.to_owned(), is_result_lost: false };
        Box::pin(self.send(hub, LeaderRequest::Abandon(abandon))).await.map(drop)
    }

    /// Returns how many operations of an entity a worker is processing at the moment.
    ///
    /// # Errors
    /// If the leader cannot be reached.
    pub async fn leased_operation_count(
        &self,
        hub: HubId,
        entity: &str,
    ) -> Result<u32, CompletionError> {
        self.leased_work_count(hub, WorkKind::Entity, entity).await.map(Option::unwrap_or_default)
    }

    /// If a worker has a turn of the instance, returns the number of history events that the turn is based on.
    /// Otherwise returns `None` (R2.94).
    ///
    /// # Errors
    /// If the leader cannot be reached.
    pub async fn turn_history_length(
        &self,
        hub: HubId,
        instance: &str,
    ) -> Result<Option<u32>, CompletionError> {
        self.leased_work_count(hub, WorkKind::Turn, instance).await
    }

    async fn leased_work_count(
        &self,
        hub: HubId,
        kind: WorkKind,
        instance: &str,
    ) -> Result<Option<u32>, CompletionError> {
        let request = HandedOut { kind: kind as u32, instance: instance.to_owned() };
        match Box::pin(self.send(hub, LeaderRequest::LeasedWork(request))).await? {
            Outcome::Held(held) => Ok(held.count),
            _ => Ok(None),
        }
    }

    /// Asks the leader to wait for a status of an instance, or for an answer. `known` means that the caller has seen
    /// the instance, so a missing instance ends the wait too. The wait can end early: the caller must read the instance
    /// again.
    pub async fn wait_at_leader(&self, at: &InstanceKey, awaited: &Awaited, known: bool) {
        let mut wait = WaitFor { instance: at.instance.clone(), known, ..Default::default() };
        match awaited {
            Awaited::Status(wanted) => wait.completed = *wanted == WaitCondition::Completed,
            Awaited::Answer(id) => wait.call = Some(id.clone()),
            Awaited::Change { tag, payloads } => {
                (wait.tag, wait.payloads) = (Some(tag.0), *payloads)
            }
        }
        let request = LeaderRequest::Wait(wait);
        if Box::pin(self.send(at.hub, request)).await.is_err() {
            tokio::time::sleep(WAIT_PAUSE).await;
        }
    }

    /// Sends a request to the leader of a partition, and repeats it until a leader has handled it. If none does in time,
    /// the result of a worker waits in [`KeptResults`]. The future is large and deeply nested, so callers box it.
    pub(super) async fn send(
        &self,
        hub: HubId,
        request: LeaderRequest,
    ) -> Result<Outcome, CompletionError> {
        if let Some(probe) = request.answered_probe() {
            self.service.dispatcher.record_answered_probe(hub, probe);
            return Ok(DONE);
        }
        let Some(instance) = request.instance() else { return Ok(DONE) };
        let partition = self.partitions.of(hub, &instance);
        if partition.is_only_member() && self.service.dispatcher.terms.is_queue_complete(partition)
        {
            // This node is the only replica of the partition, so no other node can become the leader. The request is
            // never sent again and needs no copy.
            return self.service.handle(hub, request).await;
        }
        // The request can be large, so it is encoded at most once for all nodes that get it.
        let encoded: OnceLock<Bytes> = OnceLock::new();
        let (request, encoded) = (&request, &encoded);
        let ask = |node| async move {
            let outcome = if node == self.peers.node() {
                self.service.handle(hub, request.clone()).await
            } else {
                let encoded = encoded.get_or_init(|| request.encode(hub)).clone();
                self.send_to(node, request, encoded).await
            };
            match outcome {
                Err(CompletionError::Cluster(error)) => Err(error),
                outcome => Ok(outcome),
            }
        };
        let search = partition.call_leader(REQUEST_SEARCH_TIMEOUT, request.repetition(), ask);
        let outcome = Box::pin(search).await.unwrap_or_else(|error| Err(error.into()));
        if outcome.as_ref().is_err_and(CompletionError::is_leader_missing) {
            self.kept.keep(partition.id(), hub, request);
        }
        outcome
    }

    /// Sends a request to the leader on another node.
    async fn send_to(
        &self,
        node: u64,
        request: &LeaderRequest,
        encoded: Bytes,
    ) -> Result<Outcome, CompletionError> {
        let response_time = match request {
            LeaderRequest::Wait(_) => WAIT_TIMEOUT + RESPONSE_TIMEOUT,
            _ => RESPONSE_TIMEOUT,
        };
        let response = self.peers.request(node, encoded, response_time).await;
        let response = AskOutcome::decode(response.map_err(Error::from)?);
        match response.map_err(Error::unavailable)?.outcome {
            Some(Outcome::NotLeader(error)) => Err(Error::from(error).into()),
            Some(Outcome::Unavailable(reason)) => Err(Error::Unavailable(reason).into()),
            Some(Outcome::TooLarge(error)) => Err(Error::from(error).into()),
            Some(Outcome::NoRoom(_)) => Err(CompletionError::TooManyParts),
            Some(outcome) => Ok(outcome),
            None => {
                Err(Error::unavailable("the response of the leader contains no outcome").into())
            }
        }
    }
}
