//! Answers requests of other nodes as the leader of a partition, and accepts the channels of their gateways.
//!
//! [`crate::dispatch::requests::client`] sends these requests. It also uses this module if the leader is on its own node.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use durahub_cluster::{ApplicationHandler, Error, GroupId, Leadership, MessageChannel};
use durahub_engine::{HubId, InstanceKey, View, read};
use durahub_proto::peer::ask::About;
use durahub_proto::peer::ask_outcome::Outcome;
use durahub_proto::peer::{
    Abandon, Ask, AskOutcome, Done, HandedOut, Held, NodeCondition, NotLeader, TooLarge, WaitFor,
    WorkOf,
};
use futures::future::BoxFuture;
use prost::Message as _;
use tokio::runtime::Handle;

use crate::dispatch::completion::{CompletionError, CompletionHandler};
use crate::dispatch::dispatcher::Dispatcher;
use crate::dispatch::lease_transfer::LeaseTransfer;
use crate::dispatch::queue::token::LeasedWork;
use crate::dispatch::queue::{WorkKey, WorkKind};
use crate::dispatch::requests::request::{LeaderRequest, encoded};
use crate::dispatch::streams::GatewaySessions;
use crate::partition::change_tag::ChangeTag;
use crate::partition::state_machine::EngineView;
use crate::partition::watch::{Awaited, WaitCondition};

/// Time after which the leader responds to a call that waits for an instance, even if the instance has not changed.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) const DONE: Outcome = Outcome::Done(Done {});

/// Handles requests about the partitions that this node leads.
pub(crate) struct LeaderService {
    pub(crate) dispatcher: Arc<Dispatcher>,
    pub(crate) completions: CompletionHandler,
    pub(crate) lease_transfer: Arc<LeaseTransfer>,
    pub(crate) sessions: GatewaySessions,
    pub(crate) node_condition: OnceLock<Box<dyn Fn() -> NodeCondition + Send + Sync>>,
}

impl LeaderService {
    /// Handles a request of another node.
    async fn handle_remote(&self, hub: HubId, about: About) -> Result<Outcome, CompletionError> {
        match about {
            About::TakeOver(message) => self.lease_transfer.receive_leases(message),
            About::StoppingNode(node) => self.sessions.expect_stop(node),
            About::WorkOf(WorkOf { partitions }) => {
                return Ok(Outcome::Work(self.local_backlog(hub, &partitions)?));
            }
            About::ItemsOf(request) => {
                return Ok(Outcome::ItemStates(self.item_states(hub, &request)));
            }
            About::WorkersOf(request) => {
                return Ok(Outcome::WorkerReport(self.worker_report(hub, request)));
            }
            About::ResendReturned(name) => {
                return Ok(Outcome::Resent(self.resend_returned(hub, &name)));
            }
            About::NamesOf(request) => {
                return Ok(Outcome::NameReport(self.name_report(hub, &request)));
            }
            about => {
                let Some(request) = LeaderRequest::decode(about) else { return Ok(DONE) };
                let Some(instance) = request.instance() else { return Ok(DONE) };
                let leadership = self.dispatcher.partitions.of(hub, &instance).leadership();
                if let Leadership::Follower { leader } = *leadership.borrow() {
                    return Err(Error::NotLeader { leader }.into());
                }
                return self.handle(hub, request).await;
            }
        }
        Ok(DONE)
    }

    /// Handles a request for an instance. Fails if this node does not lead the partition of the instance.
    pub(super) async fn handle(
        &self,
        hub: HubId,
        request: LeaderRequest,
    ) -> Result<Outcome, CompletionError> {
        match request {
            LeaderRequest::Turn(response) => self.completions.commit_turn(hub, response).await?,
            LeaderRequest::Activity(response) => {
                self.completions.commit_activity(hub, response).await?
            }
            LeaderRequest::Batch(result) => self.completions.commit_batch(hub, result).await?,
            LeaderRequest::Abandon(Abandon { kind, token, is_result_lost }) => {
                let Some(kind) = WorkKind::from_number(kind) else { return Ok(DONE) };
                self.completions.handle_abandon(hub, kind, &token, is_result_lost).await?;
            }
            LeaderRequest::LeasedWork(HandedOut { kind, instance }) => {
                let Some(kind) = WorkKind::from_number(kind) else { return Ok(DONE) };
                let count = self.leased_work_count(hub, kind, &instance).await?;
                return Ok(Outcome::Held(Held { count }));
            }
            LeaderRequest::Wait(WaitFor { instance, completed, known, call, tag, payloads }) => {
                let wanted =
                    if completed { WaitCondition::Completed } else { WaitCondition::Started };
                let awaited = match (call, tag) {
                    (Some(id), _) => Awaited::Answer(id),
                    (None, Some(tag)) => Awaited::Change { tag: ChangeTag(tag), payloads },
                    (None, None) => Awaited::Status(wanted),
                };
                Box::pin(self.wait_for_instance(InstanceKey::new(hub, instance), awaited, known))
                    .await?;
            }
        }
        Ok(DONE)
    }

    /// Waits for an instance on behalf of the gateway on another node.
    async fn wait_for_instance(
        &self,
        at: InstanceKey,
        awaited: Awaited,
        known: bool,
    ) -> Result<(), Error> {
        let partition = self.dispatcher.partitions.of(at.hub, &at.instance);
        let mut leadership = partition.leadership();
        // The wait is registered before the read, so that no change is missed.
        let mut waiter = self.dispatcher.watchers.register(&at, &awaited);
        let is_over = |view: &dyn View| match &awaited {
            Awaited::Status(wanted) => {
                read::head(view, &at).map_or(known, |it| wanted.is_met_by(it.status()))
            }
            Awaited::Change { tag, payloads } if at.is_entity() => {
                let query = read::GetEntity { at: at.clone(), state: *payloads };
                ChangeTag::of_entity(read::Query::run(&query, view).entity) != *tag
            }
            Awaited::Change { tag, payloads } => {
                ChangeTag::of_record(read::head(view, &at), *payloads) != *tag
            }
            Awaited::Answer(id) => {
                let query = read::GetRequestKey { at: at.clone(), id: id.clone() };
                read::Query::run(&query, view).record.is_none_or(|it| it.is_answered())
            }
        };
        if partition.read(|rows| is_over(&EngineView(rows))).await? {
            return Ok(());
        }
        let is_follower = |now: &Leadership| matches!(now, Leadership::Follower { .. });
        tokio::select! {
            () = waiter.notified() => {}
            // This node is no longer the leader. After this error, the caller sends its request to the new leader.
            _ = leadership.wait_for(is_follower) => return Err(Error::NotLeader { leader: None }),
            () = tokio::time::sleep(WAIT_TIMEOUT) => {}
        }
        Ok(())
    }

    /// Returns the size of an instance's leased work item: history events for a turn, operations for an entity batch.
    /// `None` if the item is not leased.
    ///
    /// Fails if this node does not lead the partition. For turns, also fails while a new leader is still loading its
    /// leases. For entities, an inexact answer is acceptable, because the number is only displayed.
    async fn leased_work_count(
        &self,
        hub: HubId,
        kind: WorkKind,
        instance: &str,
    ) -> Result<Option<u32>, Error> {
        let Dispatcher { partitions, terms, queues, .. } = &*self.dispatcher;
        let partition = partitions.of(hub, instance);
        let is_complete = kind == WorkKind::Entity || terms.is_queue_complete(partition);
        partition.confirm_leadership().await?;
        if !is_complete {
            return Err(Error::NotLeader { leader: None });
        }
        let instance = instance.into();
        let key = match kind {
            WorkKind::Entity => WorkKey::Entity { instance },
            _ => WorkKey::Turn { instance },
        };
        Ok(match queues.with_hub(hub, |hub| hub.leases.sent_work(&key)) {
            Some((_, LeasedWork::Entity(batch))) => Some(batch.count),
            Some((_, LeasedWork::Turn(turn))) => Some(turn.history_events),
            _ => None,
        })
    }
}

/// Passes requests and channels of other nodes to the [`LeaderService`].
pub(crate) struct PeerHandler(pub(crate) Arc<LeaderService>);

impl ApplicationHandler for PeerHandler {
    fn handle_request(&self, request: Bytes) -> BoxFuture<'_, Result<Bytes, String>> {
        let service = self.0.clone();
        Box::pin(async move {
            let Ask { hub, about } = Ask::decode(request).map_err(|error| error.to_string())?;
            let about = about.ok_or("this version does not know this kind of request")?;
            let answer = match about {
                // A wait must end when the caller disconnects. It changes nothing, so it can end at any time.
                About::WaitFor(_) => Box::pin(service.handle_remote(hub, about)).await,
                _ => {
                    let request = async move { service.handle_remote(hub, about).await };
                    run_to_end(request).await
                }
            };
            Ok(encoded(&AskOutcome { outcome: Some(answer.unwrap_or_else(encode_error)) }))
        })
    }

    fn accept_channel(&self, from: u64, channel: MessageChannel) {
        self.0.sessions.serve_gateway(from, channel);
    }

    fn before_leader_transfer(&self, group: GroupId, to: u64) -> BoxFuture<'_, ()> {
        Box::pin(self.0.lease_transfer.send_leases(group, to))
    }
}

/// Runs a request to its end, because a lease must not end while its completion is being committed. If the caller
/// disconnects, a new task continues the request.
pub(crate) fn run_to_end<T: Send + 'static>(
    request: impl Future<Output = T> + Send + 'static,
) -> impl Future<Output = T> {
    UnfinishedRequest(Some(Box::pin(request)))
}

struct UnfinishedRequest<T: Send + 'static>(Option<BoxFuture<'static, T>>);

impl<T: Send> Future for UnfinishedRequest<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let Some(mut request) = self.0.take() else { return Poll::Pending };
        let result = request.as_mut().poll(cx);
        self.0 = result.is_pending().then_some(request);
        result
    }
}

impl<T: Send> Drop for UnfinishedRequest<T> {
    fn drop(&mut self) {
        if let Some(request) = self.0.take()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(request);
        }
    }
}

/// Encodes an error for the node that has sent the request.
fn encode_error(error: CompletionError) -> Outcome {
    match error {
        CompletionError::TooManyParts => Outcome::NoRoom(Done {}),
        CompletionError::Cluster(error) => match error {
            Error::NotLeader { leader } => Outcome::NotLeader(NotLeader { leader }),
            Error::Stopping => Outcome::NotLeader(NotLeader { leader: None }),
            // A leader refuses some commands while it is short of disk space or memory. It never refuses completions,
            // so this error does not occur here.
            Error::Refused(refusal) => Outcome::Unavailable(refusal.reason),
            Error::Unavailable(reason) => Outcome::Unavailable(reason),
            Error::TooLarge { bytes, limit } => {
                Outcome::TooLarge(TooLarge { bytes: bytes as u64, limit: limit as u64 })
            }
        },
    }
}
