//! Reports for operators: which workers are connected, which work they have, and which work no worker accepts.
//!
//! Each node reports its own worker streams and the work of the partitions that it leads.

use std::time::Duration;

use durahub_cluster::Leadership;
use durahub_engine::{HubId, is_entity};
use durahub_proto::peer::ask::About;
use durahub_proto::peer::ask_outcome::Outcome;
use durahub_proto::peer::{
    AcceptedNames, ActivityItem, Ask, AskOutcome, ItemPhase, ItemState, ItemStates, ItemsOf,
    LimitedItems, QueueLoad, StreamLoad, UnclaimedItems, WorkerReport, WorkersOf,
};
use durahub_proto::wire;
use futures::future::join_all;
use prost::Message as _;

use crate::dispatch::lease_copies::send_last_copies;
use crate::dispatch::queue::time::nanos;
use crate::dispatch::queue::{WorkKey, WorkKind};
use crate::dispatch::requests::client::LeaderClient;
use crate::dispatch::requests::request::encoded;
use crate::dispatch::requests::service::LeaderService;
use crate::dispatch::work_item::read_name;

/// Timeout of a request to another node.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// A node that is down delays the stop of this node by this time at most.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of workers in the report of one node.
const WORKERS_MAX: usize = 5_000;
/// Maximum number of names that a report lists from one worker's filter, for each kind of work.
pub const NAMES_MAX: usize = 100;
/// Once a report reaches this size in bytes, it lists the remaining workers without the names from their filters.
const NAMES_BYTES: usize = 1 << 20;
/// Maximum number of entries in one node's list of work that no worker accepts.
const UNCLAIMED_MAX: usize = 200;
/// Maximum number of names in one node's lists of overdue activities and of harmful items.
const OVERDUE_MAX: usize = 20;
/// Maximum number of names that a report lists because they have run recently.
const RECENT_NAMES_MAX: usize = 200;

/// Maximum number of rows that a report reads to find the original spelling of names.
const WRITTEN_NAMES_MAX: usize = 20;

impl LeaderClient {
    /// Asks the leader of an instance for the state of its next turn or entity batch, and of some of its activities.
    /// `None` if the partition has no leader, or if the leader does not answer.
    pub async fn item_states(
        &self,
        hub: HubId,
        instance: &str,
        activities: Vec<ActivityItem>,
    ) -> Option<ItemStates> {
        let request = ItemsOf { instance: instance.to_owned(), activities };
        let leadership = *self.partitions.of(hub, instance).leadership().borrow();
        match leadership {
            Leadership::Leader { .. } => Some(self.service.item_states(hub, &request)),
            Leadership::Follower { leader } => {
                match self.ask(leader?, hub, About::ItemsOf(request)).await? {
                    Outcome::ItemStates(states) => Some(states),
                    _ => None,
                }
            }
        }
    }

    /// Collects the reports of all nodes. The key is the id of the node. The value is `None` if the node does not answer.
    pub async fn worker_reports(
        &self,
        hub: HubId,
        request: WorkersOf,
    ) -> Vec<(u64, Option<WorkerReport>)> {
        let members = self.peers.members().borrow().clone();
        let requests = members.into_iter().map(|node| async move {
            let outcome = self.ask(node, hub, About::WorkersOf(request)).await;
            let report = match outcome {
                Some(Outcome::WorkerReport(report)) => Some(report),
                _ => None,
            };
            (node, report)
        });
        let mut reports = join_all(requests).await;
        reports.push((self.peers.node(), Some(self.service.worker_report(hub, request))));
        reports
    }

    /// Tells the other nodes that the stop of this node loses no result. Call it after the last call of a client.
    pub async fn announce_stop(&self) {
        send_last_copies(&self.service.dispatcher);
        let members = self.peers.members().borrow().clone();
        let about = || About::StoppingNode(self.peers.node());
        let requests = join_all(members.into_iter().map(|node| self.ask(node, 0, about())));
        let _ = tokio::time::timeout(ANNOUNCE_TIMEOUT, requests).await;
    }

    pub(super) async fn ask(&self, node: u64, hub: HubId, about: About) -> Option<Outcome> {
        let request = encoded(&Ask { hub, about: Some(about) });
        let response = self.peers.request(node, request, REQUEST_TIMEOUT).await.ok()?;
        AskOutcome::decode(response).ok()?.outcome
    }
}

impl LeaderService {
    /// Returns the state of the next turn or entity batch of an instance, and of some of its activities.
    pub(crate) fn item_states(&self, hub: HubId, request: &ItemsOf) -> ItemStates {
        let instance = request.instance.as_str().into();
        let first = match is_entity(&request.instance) {
            true => WorkKey::Entity { instance },
            false => WorkKey::Turn { instance },
        };
        let activities = request.activities.iter().map(|item| WorkKey::Activity {
            instance: request.instance.as_str().into(),
            generation: item.generation,
            number: item.number,
        });
        let keys: Vec<_> = std::iter::once(first).chain(activities).collect();
        let queues = &self.dispatcher.queues;
        queues.with_hub(hub, |tables| {
            let registry = queues.stream_registry.lock();
            let state = |key: &WorkKey| {
                let Some(status) = tables.item_status(key) else { return ItemState::default() };
                let phase = match status.leased_to {
                    Some(_) => ItemPhase::Leased,
                    None => ItemPhase::Waiting,
                };
                let stream = status.leased_to.and_then(|stream| registry.global_id(stream));
                let (boot_id, stream) = stream.unwrap_or_default();
                ItemState {
                    phase: phase.into(),
                    since: status.since.0,
                    accepting: status.accepting.try_into().unwrap_or(u32::MAX),
                    boot_id,
                    stream,
                    abandoned: status.abandoned,
                    sent_again_at: status.sent_again_at.map(|time| time.0),
                    isolation: status.isolation.into(),
                    losses: status.losses,
                    pause_nanos: nanos(status.pause),
                    is_worker_silent: status.is_worker_silent,
                    in_doubt: status.is_in_doubt,
                    limits: status
                        .limited_name
                        .map(|name| self.dispatcher.limiter.describe(hub, key.kind(), &name))
                        .unwrap_or_default(),
                }
            };
            ItemStates {
                items: keys.iter().map(state).collect(),
                streams: tables.streams.len().try_into().unwrap_or(u32::MAX),
            }
        })
    }

    /// Describes the workers of a task hub that are connected to this node, and the work of the leaders on this node.
    pub(crate) fn worker_report(&self, hub: HubId, request: WorkersOf) -> WorkerReport {
        let queues = &self.dispatcher.queues;
        let (streams, loads, unclaimed, waiting) = queues.with_hub(hub, |tables| {
            let registry = queues.stream_registry.lock();
            let loads = tables.streams.loads().filter_map(|(stream, leased, is_silent)| {
                let (boot_id, stream) = registry.global_id(stream)?;
                Some(StreamLoad { boot_id, stream, leased: leased.to_vec(), is_silent })
            });
            let streams = registry.connected_workers(hub, WORKERS_MAX);
            let waiting = WorkKind::ALL.map(|kind| QueueLoad {
                waiting: tables.counts(kind).0 as u64,
                since: tables.waiting.ready(kind).oldest().map(|since| since.0),
                limited: tables.waiting.count_limited(kind) as u64,
                leased: tables.counts(kind).1 as u64,
            });
            (streams, loads.collect(), tables.unclaimed(UNCLAIMED_MAX), waiting)
        });
        let (mut workers, mut bytes) = (Vec::with_capacity(streams.len()), 0);
        for mut worker in streams {
            if bytes < NAMES_BYTES {
                worker.description.accepted =
                    accepted_names(worker.request, worker.empty_filters_accept_all);
            }
            bytes += worker.description.encoded_len();
            workers.push(worker.description);
        }
        let unclaimed = unclaimed.into_iter().enumerate().map(|(index, group)| UnclaimedItems {
            instance: group.oldest.instance().to_string(),
            written_name: match index < WRITTEN_NAMES_MAX {
                true => {
                    read_name(&self.dispatcher.partitions, hub, &group.oldest).unwrap_or_default()
                }
                false => String::new(),
            },
            kind: group.kind as u32,
            name: group.class.name,
            version: group.class.version,
            waiting: group.waiting as u64,
            since: group.since.0,
        });
        let (mut overdue, limited, mut recent_names) = queues.with_hub(hub, |it| {
            let names: Vec<_> =
                it.recent_names().into_iter().take(RECENT_NAMES_MAX).cloned().collect();
            (it.overdue_activities(), it.waiting.count_by_limit(), names)
        });
        // The queue forgets a name whose attempts have all failed.
        recent_names.extend(self.dispatcher.metrics.names.lock().names(hub));
        overdue.sort_by_key(|it| it.since);
        overdue.truncate(OVERDUE_MAX);
        let mut harmful = queues.with_hub(hub, |it| it.harmful_items());
        harmful.truncate(OVERDUE_MAX);
        WorkerReport {
            overdue,
            harmful,
            limited: limited
                .into_iter()
                .map(|(limit, waiting)| LimitedItems { limit, waiting })
                .collect(),
            recent_names,
            workers,
            loads,
            unclaimed: unclaimed.collect(),
            queues: waiting.into(),
            refused: self.completions.unknown_names.list(hub),
            samples: self.dispatcher.metrics.samples(hub, request.period, request.from),
            node: self.node_condition.get().map(|describe| describe()),
        }
    }
}

/// Returns the names in a worker's filter, at most `NAMES_MAX` for each kind of work. Empty if the worker accepts all
/// names (R3.8).
fn accepted_names(request: bytes::Bytes, empty_filters_accept_all: bool) -> Vec<AcceptedNames> {
    let request = wire::GetWorkItemsRequest::decode(request).unwrap_or_default();
    let filters = request.work_item_filters.filter(|it| *it != wire::WorkItemFilters::default());
    let Some(filters) = filters else { return Vec::new() };
    WorkKind::ALL
        .map(|kind| {
            let names: Vec<String> = match kind {
                WorkKind::Turn => filters.orchestrations.iter().map(|it| it.name.clone()).collect(),
                WorkKind::Activity => filters.activities.iter().map(|it| it.name.clone()).collect(),
                WorkKind::Entity => filters.entities.iter().map(|it| it.name.clone()).collect(),
            };
            let all = empty_filters_accept_all && names.is_empty();
            AcceptedNames { names: names.into_iter().take(NAMES_MAX).collect(), all }
        })
        .to_vec()
}
