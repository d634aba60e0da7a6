//! Dispatch: sends work items to workers and commits their results.
//!
//! A *work item* is an orchestrator turn, an activity, or a batch of entity operations. A worker receives its work
//! items on a *worker stream*: the open `GetWorkItems` call to one node, the *gateway*. Only the leader of a partition
//! sends the work items of this partition.
//!
//! The path of a work item:
//!
//! 1. The engine reports with an [`Effect`](durahub_engine::Effect) that an item is ready. [`Dispatcher::handle_effect`]
//!    puts the item into the [`HubQueue`](queue::HubQueue) of its task hub.
//! 2. [`Dispatcher::dispatch_ready`] takes the next item that a worker stream with free credit accepts. *Credit* is
//!    the number of items of one kind that a leader may send to one stream. The gateway divides the credit of a stream
//!    between the leaders ([`streams`]).
//! 3. The item gets a *lease*: the right of this worker stream to this item.
//! 4. [`work_item`] reads the rows of the item and builds the message for the worker. The message contains a
//!    *completion token* ([`queue::token`]), which names the lease and the item.
//! 5. The message goes to the worker stream, either directly or through the gateway on another node.
//! 6. The worker returns its result and the completion token to any node. [`requests::client`] sends them to the leader.
//! 7. [`completion`] checks the token, the lease and the size limits, and proposes the result to the partition. When
//!    the result is committed, the lease ends and its credit is free again.
//!
//! If the worker is lost first, the item is sent again after a grace period. The first result of any delivery counts.
//!
//! Queues, leases and credit are only in memory. A new leader reads the open work from the rows of its partition. It
//! receives the leases from the previous leader ([`lease_transfer`]), or uses a recent copy of them ([`lease_copies`]).
//! It sends all other items again. Workers may then repeat work, but the engine accepts only one result for each item.
//!
//! [`Dispatch`] creates all components and connects them. Each component holds only the state that its methods use.
//!
//! Each module uses only those above it in this list:
//!
//! - [`sdk_habits`], [`probe`]: what the server knows about each SDK; a turn that only asks for an answer;
//! - [`queue`]: the items, leases and worker streams of one task hub;
//! - [`hidden_tokens`], [`gathering`]: tokens for SDKs that return none; the wait of a turn for more results;
//! - [`outgoing_item`], [`history_cache`]: the encoding of a work item; the encoded histories of running orchestrations;
//! - [`history_size`]: what takes the space in a turn that is too large;
//! - [`work_item`], [`leader_terms`]: the message for a worker; the term and the leader transfer of each partition;
//! - [`registry`], [`work_queues`]: how to reach each worker stream; the queues of all task hubs;
//! - [`reporting`], [`limits`]: metrics, spans and notices; the limits of task hubs for concurrent work and for rates;
//! - [`dispatcher`]: sends ready items;
//! - [`stuck_activities`]: logs the activities that are overdue or were given back;
//! - [`deadlines`], [`timeouts`]: ends expired leases; fails slow activities, and sends probes;
//! - [`idle`]: whether a server for tests may skip time;
//! - [`completion`]: commits results, and sends the next turn meanwhile;
//! - [`lease_encoding`], [`lease_copies`], [`lease_transfer`]: leases for the next leader;
//! - [`streams`]: worker streams and the channels between gateways and leaders;
//! - [`requests`]: requests between nodes;
//! - [`interface`]: what the other modules of the node may ask of [`Dispatch`].
//!
//! Lock order: first the queues ([`WorkQueues::with_hub`]), then [`WorkQueues::stream_registry`]. Both locks are held
//! only for short accesses to the tables, never while rows are read or while a future is awaited.

pub(crate) mod completion;
pub(crate) mod deadlines;
pub mod dispatcher;
mod gathering;
mod hidden_tokens;
pub mod history_cache;
mod history_size;
pub(crate) mod idle;
mod interface;
pub(crate) mod leader_terms;
mod lease_copies;
mod lease_encoding;
pub(crate) mod lease_transfer;
pub mod limits;
pub mod outgoing_item;
mod probe;
pub mod queue;
pub(crate) mod registry;
pub mod reporting;
pub mod requests;
mod sdk_habits;
pub(crate) mod streams;
mod stuck_activities;
#[cfg(test)]
mod tests;
pub(crate) mod timeouts;
pub(crate) mod work_item;
pub(crate) mod work_queues;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use durahub_base::clock::Clock;
use durahub_base::telemetry::spans::SpanRecorder;
use durahub_cluster::{ApplicationHandler, PeerClient};
use durahub_proto::peer::NodeCondition;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;

use self::completion::CompletionHandler;
use self::dispatcher::Dispatcher;
use self::history_cache::HistoryCache;
use self::leader_terms::LeaderTerms;
use self::lease_transfer::LeaseTransfer;
use self::limits::Limiter;
use self::reporting::hub_metrics::HubMetrics;
use self::reporting::item_spans::ItemSpans;
use self::reporting::task_queue_tag::TaskQueueTag;
use self::reporting::unknown_names::UnknownNames;
use self::requests::client::LeaderClient;
use self::requests::service::{LeaderService, PeerHandler};
use self::streams::{GatewaySessions, WorkerStreams};
use self::work_queues::WorkQueues;
use crate::partition::Partitions;
use crate::partition::watch::InstanceWatchers;
use crate::policy::PolicyHandle;

pub use completion::CompletionError;
pub use queue::{LeaseTimes, WorkKind};
pub use registry::WorkerInfo;
pub use sdk_habits::{SdkHabits, filter_advice};
pub use streams::worker_stream::{NodeStopping, StreamRequest, WorkerStream};
pub use work_queues::HubBacklog;

/// Settings of [`Dispatch`].
#[derive(Clone, Debug)]
pub struct DispatchSettings {
    /// Durations of leases.
    pub leases: LeaseTimes,
    /// Interval between health pings on an idle worker stream (R1.28).
    pub health_ping: std::time::Duration,
    /// Maximum size of a work item in bytes (R1.27).
    pub item_bytes: usize,
    /// Maximum size in bytes of a history that is sent as part of a turn. A worker that supports it requests a larger
    /// history separately (R3.30).
    pub stream_history_above: usize,
    /// Memory for the histories of running orchestrations, in bytes.
    pub history_cache_bytes: usize,
    /// Size limits, maximum number of deliveries, and retention of instances. They can change while the node runs.
    pub policy: PolicyHandle,
    /// Records tracing spans of work items if a collector is configured.
    pub spans: SpanRecorder,
}

/// All components of dispatch on one node. Clones share the same components.
#[derive(Clone)]
pub struct Dispatch {
    queues: Arc<WorkQueues>,
    dispatcher: Arc<Dispatcher>,
    lease_transfer: Arc<LeaseTransfer>,
    streams: Arc<WorkerStreams>,
    leader_service: Arc<LeaderService>,
    leader_client: Arc<LeaderClient>,
}

impl Dispatch {
    /// Creates all components. `peers` sends requests to the other nodes of the cluster.
    pub fn new(
        settings: DispatchSettings,
        clock: Clock,
        partitions: Partitions,
        peers: PeerClient,
    ) -> Dispatch {
        let DispatchSettings {
            leases,
            health_ping,
            item_bytes,
            stream_history_above,
            history_cache_bytes,
            policy,
            spans,
        } = settings;
        let metrics = Arc::new(HubMetrics::default());
        let queues = Arc::new(WorkQueues::new(leases, clock.clone()));
        let dispatcher = Arc::new(Dispatcher {
            item_bytes,
            stream_history_above,
            policy: policy.clone(),
            clock: clock.clone(),
            partitions: partitions.clone(),
            queues: queues.clone(),
            terms: LeaderTerms::new(partitions.all().len()),
            histories: HistoryCache::new(history_cache_bytes),
            metrics: metrics.clone(),
            limiter: Arc::new(Limiter::new(clock.clone(), partitions.clone(), queues.clone())),
            spans: ItemSpans {
                recorder: spans,
                partitions: partitions.clone(),
                queues: queues.clone(),
            },
            watchers: InstanceWatchers::default(),
            paused: AtomicBool::new(false),
            sent_items: Default::default(),
            halted: watch::Sender::default(),
            node_lost_at: Default::default(),
        });
        let streams = Arc::new(WorkerStreams {
            dispatcher: dispatcher.clone(),
            queues: queues.clone(),
            peers: peers.clone(),
            health_ping,
            live_worker: leases.live_worker,
            watched_streams: Arc::new(Semaphore::new(streams::stream_end::WATCHED_STREAMS)),
        });
        let lease_transfer =
            Arc::new(LeaseTransfer { dispatcher: dispatcher.clone(), peers: peers.clone() });
        let completions = CompletionHandler {
            dispatcher: dispatcher.clone(),
            policy,
            task_queue_tag: TaskQueueTag {
                warned_hubs: Default::default(),
                metrics: metrics.clone(),
            },
            unknown_names: UnknownNames {
                by_hub: Default::default(),
                clock,
                partitions: partitions.clone(),
                queues: queues.clone(),
                metrics,
            },
        };
        let leader_service = Arc::new(LeaderService {
            dispatcher: dispatcher.clone(),
            completions,
            lease_transfer: lease_transfer.clone(),
            sessions: GatewaySessions::new(dispatcher.clone()),
            node_condition: Default::default(),
        });
        let leader_client = Arc::new(LeaderClient {
            service: leader_service.clone(),
            partitions,
            peers,
            kept: Default::default(),
            results: Default::default(),
        });
        Dispatch { queues, dispatcher, lease_transfer, streams, leader_service, leader_client }
    }

    /// Connects this node with the other nodes of the cluster, so that its workers also receive work items from leaders
    /// on other nodes. The connections close when `tasks` is dropped. Other nodes connect to this node through
    /// [`Dispatch::application_handler`].
    pub fn connect(&self, tasks: &mut JoinSet<()>) {
        tasks.spawn(self.streams.clone().connect_members());
        tasks.spawn(lease_copies::run_copies(self.dispatcher.clone(), self.streams.peers.clone()));
        for partition in self.partitions().all() {
            tasks.spawn(requests::kept_results::run(self.leader_client.clone(), partition.clone()));
        }
    }

    /// Sets the function that describes this node in its reports for operators.
    pub fn set_node_condition(&self, describe: impl Fn() -> NodeCondition + Send + Sync + 'static) {
        let _ = self.leader_service.node_condition.set(Box::new(describe));
    }

    /// The handler for requests and channels from other nodes.
    pub fn application_handler(&self) -> Arc<dyn ApplicationHandler> {
        Arc::new(PeerHandler(self.leader_service.clone()))
    }

    /// Prepares the shutdown of this node. The node sends no more work items, and it revokes the credit of all its
    /// worker streams, so that other leaders send no items to its workers either. Worker streams that open later get no
    /// credit.
    pub fn begin_drain(&self) {
        self.dispatcher.pause();
        self.streams.revoke_all_credit();
    }
}
