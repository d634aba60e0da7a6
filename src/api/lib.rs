//! The operations that clients, workers and operators can request.
//!
//! An operator cancels `order-7` in the dashboard. The page reads the order through a [`HubView`](model::HubView), which hides
//! the payloads that this operator may not see. The button calls a method of [`Api`]. It checks the request, and proposes a
//! command to the partition that stores the order.
//!
//! - **Each write is a method of [`Api`].** So are the reads of the SDKs, which have the types of their
//!   protocol. An error names the field, the limit and what to do.
//! - **A `HubView` only reads.** Its answers are the JSON of the REST API. A read of an instance includes everything that was
//!   committed before the call.
//!
//! Each feature has a directory, and the engine's `decide` has the same ones: [`instances`], [`endings`], [`repairs`], [`entities`],
//! [`schedules`], [`hubs`] and [`jobs`]. The calls of [`workers`] have one too. These modules serve all of them:
//!
//! - [`changes`], [`actions`], [`call`]: the changes that the ports share, their options and texts, and their roles;
//! - [`model`]: `HubView`, and all its answers under one name;
//! - [`pages`]: the pages of lists whose entries are spread over all partitions;
//! - [`admission`]: which commands a node refuses when it is short of disk space or memory;
//! - [`status`], [`call_spans`]: the status codes of errors, and the tracing spans of calls;
//! - [`time`]: the clock of a server for tests.

// Only the other packages of this binary use these items. A comment is needed where a name does not say enough.
#![allow(missing_docs)]
// The futures of calls are deeply nested. The default limit of the compiler is 128 levels, which is not enough.
#![recursion_limit = "256"]

pub mod actions;
pub mod admission;
mod call;
pub mod call_spans;
pub mod changes;
pub mod endings;
mod entities;
pub mod hubs;
pub mod instances;
mod jobs;
pub mod model;
mod pages;
pub mod repairs;
mod schedules;
mod status;
mod time;
pub mod workers;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64};

use bytes::Bytes;
use durahub_base::admission::throttle::{RequestReservation, ResponseReservation};
use durahub_base::clock::Clock;
use durahub_base::telemetry::spans::SpanRecorder;
use durahub_cluster::AdmissionClass;
use durahub_engine::command::Feature;
use durahub_engine::state::{entity_id_length, excess_id_bytes};
use durahub_engine::{Command, CommandResult, HubId, Rejection, Reply, decode_answer, read};
use durahub_proto::{ErrorReason, Extensions, Text};
use durahub_runtime::dispatch::Dispatch;
use durahub_runtime::partition::Partitions;
use durahub_runtime::partition::reader::{self, PartitionReader};
use durahub_runtime::partition::state_machine::{Partition, VersionGate as _};
use durahub_runtime::policy::{MessageSizes, PolicyHandle};
use futures::future::try_join_all;
use tokio::sync::watch;
use tonic::Status;

pub use self::call::Call;
pub use durahub_runtime::dispatch::outgoing_item::OutgoingItem;
pub use durahub_runtime::dispatch::{
    HubBacklog, NodeStopping, SdkHabits, StreamRequest, WorkKind, WorkerInfo, WorkerStream,
};
pub use durahub_runtime::partition::watch::WaitCondition;
pub use durahub_runtime::policy::message_sizes::{FRAMING_BYTES, TOO_LARGE, UNREADABLE};
pub use durahub_runtime::policy::{handlers, hub_settings, idle_entities, limit_options};

/// Maximum size of a page, and default size limit of other messages to a client or worker, in bytes. The SDKs accept
/// 4 MiB (R1.23).
pub(crate) const SEND_LIMIT: usize = 4 * 1024 * 1024 - FRAMING_BYTES;

/// Settings of the [`Api`].
#[derive(Clone, Debug)]
pub struct ApiSettings {
    /// Maximum size of a request, in bytes (R1.24, R1.25).
    pub message_bytes: usize,
    /// Maximum size of a message with one instance, entity or history event, in bytes.
    pub send_bytes: usize,
    /// Whether a call creates the task hub that it names, if the task hub does not exist.
    pub dynamic_hubs: bool,
    /// Size limits and retention times of instances.
    pub policy: PolicyHandle,
    /// Whether clients may create and delete task hubs (R2.97).
    pub hub_calls: bool,
    /// Records the tracing spans of calls, if a trace collector is configured.
    pub spans: SpanRecorder,
}

/// State of the gRPC port. A node that stops passes the states in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortState {
    /// The port accepts calls.
    Open,
    /// The port accepts no new calls, and the worker streams end. Calls that wait for an instance continue.
    Closing,
    /// All calls end.
    Closed,
}

/// The operations that clients, workers and operators can request. All clones share one state.
#[derive(Clone)]
pub struct Api(Arc<Shared>);

struct Shared {
    settings: ApiSettings,
    metadata: Partition,
    partitions: Partitions,
    dispatch: Dispatch,
    clock: Clock,
    entropy: Box<dyn Fn() -> u64 + Send + Sync>,
    /// Limits the number of list pages that the node builds at the same time.
    page_slots: tokio::sync::Semaphore,
    /// Limits the searches that run at the same time. The lists of the SDKs keep the other half of the page slots.
    search_slots: tokio::sync::Semaphore,
    /// Limits the number of purges by filter that run at the same time.
    purge_slots: tokio::sync::Semaphore,
    delivered_answers: entities::delivered_answers::DeliveredAnswers,
    reads: model::SharedReads,
    /// No orchestration will end before this time. `ListInstanceIds` needs it.
    settled_time: AtomicI64,
    /// The setting `fail_waits_on_hold`.
    fails_waits_on_hold: AtomicBool,
    port: watch::Receiver<PortState>,
}

impl Api {
    /// Creates the [`Api`] of a node. `metadata` is the Raft group that stores the task hubs, and `entropy` returns
    /// random numbers. `port` says when worker streams and waiting calls must end.
    pub fn new(
        settings: ApiSettings,
        metadata: Partition,
        dispatch: Dispatch,
        entropy: impl Fn() -> u64 + Send + Sync + 'static,
        port: watch::Receiver<PortState>,
    ) -> Api {
        Api(Arc::new(Shared {
            settings,
            metadata,
            partitions: dispatch.partitions().clone(),
            clock: dispatch.clock().clone(),
            dispatch,
            entropy: Box::new(entropy),
            page_slots: tokio::sync::Semaphore::new(pages::PAGES_AT_ONCE),
            search_slots: tokio::sync::Semaphore::new(pages::PAGES_AT_ONCE / 2),
            purge_slots: tokio::sync::Semaphore::new(endings::purge::FILTERS_AT_ONCE),
            delivered_answers: Default::default(),
            reads: Default::default(),
            settled_time: AtomicI64::new(i64::MIN),
            fails_waits_on_hold: AtomicBool::new(false),
            port,
        }))
    }

    /// Proposes a command to the partition that stores `instance`. The command contains the current size limits of
    /// instances.
    async fn propose(&self, hub: HubId, instance: &str, command: Command) -> Result<Reply, Status> {
        self.submit(hub, instance, command).await?.map_err(status::from_rejection)
    }

    /// Like [`Api::propose`], for callers that handle a rejection themselves.
    async fn submit(
        &self,
        hub: HubId,
        instance: &str,
        command: Command,
    ) -> Result<CommandResult, Status> {
        let class = admission::admission_class(&command);
        let partition = self.0.partitions.of(hub, instance);
        submit_admitted(partition, partition.encode(command, &self.limits().engine), class).await
    }

    /// Changes an instance at the request of a client, and logs the change.
    async fn change(
        &self,
        hub: HubId,
        instance: &str,
        command: Command,
        log_message: &'static str,
    ) -> Result<(), Status> {
        self.propose(hub, instance, command).await?;
        tracing::info!(
            hub = %self.0.dispatch.hub_name(hub),
            partition = %self.0.partitions.of(hub, instance).id(),
            instance,
            "{log_message}"
        );
        Ok(())
    }

    /// Runs a query on all partitions, like [`read_partition`].
    async fn read_all<Q: read::Query>(&self, query: Q) -> Result<Vec<Q::Answer>, Status> {
        let reads = self.0.partitions.all().iter().map(|it| read_partition(it, query.clone()));
        try_join_all(reads).await
    }

    /// Whether all nodes of the cluster know a feature.
    fn supports(&self, feature: Feature) -> bool {
        self.0.metadata.supports(feature)
    }

    /// The command set that the next command will state. A preview needs it, to show what that command does.
    fn command_set(&self) -> u32 {
        self.0.metadata.common_command_set()
    }

    /// What `Hello` announces (R10.1).
    pub fn extensions(&self) -> Extensions {
        let policy = self.0.settings.policy.get();
        Extensions {
            payload_bytes: policy.limits.payload_bytes,
            id_length: policy.instance_id_length,
        }
    }

    /// Nanoseconds since the Unix epoch.
    fn now(&self) -> i64 {
        self.0.clock.now()
    }

    fn limits(&self) -> MessageSizes {
        self.0.settings.policy.get().limits
    }

    /// The size of the largest state that the client of a request accepts, in bytes.
    fn send_limit(&self, reservation: &RequestReservation) -> usize {
        self.limits().send_limit(reservation.receive_bytes, self.0.settings.send_bytes)
    }

    fn check_payload(&self, field: &str, payload: Option<&Text>) -> Result<(), Status> {
        self.limits().check_payload(field, payload).map_err(Status::invalid_argument)
    }

    /// Generates an instance id of 32 hexadecimal digits (R2.1).
    fn new_id(&self) -> String {
        format!("{:016x}{:016x}", (self.0.entropy)(), (self.0.entropy)())
    }

    /// Returns an error if an id is too long (R2.3). `field` is the name of the request field, for the error text.
    fn check_id(&self, field: &str, id: &str) -> Result<(), Status> {
        Api::check_length(field, id, self.0.settings.policy.get().instance_id_length)
    }

    /// Maximum length of the id of an entity, in characters.
    pub fn entity_id_length(&self) -> usize {
        let of_instances = self.0.settings.policy.get().instance_id_length;
        entity_id_length(of_instances as u32) as usize
    }

    fn check_length(field: &str, id: &str, limit: usize) -> Result<(), Status> {
        let length = id.chars().count();
        if length > limit {
            return Err(Status::invalid_argument(format!(
                "{field}: its length is {length} characters, the limit is {limit} (limits.max_instance_id_length); \
                 choose a shorter id"
            )));
        }
        Ok(())
    }

    /// Returns an error if the store cannot hold a new instance with this id.
    fn check_id_bytes(field: &str, id: &str) -> Result<(), Status> {
        match excess_id_bytes(id) {
            Some(excess) => Err(Status::invalid_argument(format!(
                "{field}: its length is {excess}; choose a shorter id"
            ))),
            None => Ok(()),
        }
    }

    /// Returns an error if no id can begin with this text.
    fn check_prefix(field: &str, prefix: &str) -> Result<(), Status> {
        match excess_id_bytes(prefix) {
            Some(excess) => Err(Status::invalid_argument(format!(
                "{field}: its length is {excess}; no id is that long, so use a shorter prefix"
            ))),
            None => Ok(()),
        }
    }

    /// Reserves memory for a response to a client. Waits until the client has read enough of its earlier responses.
    pub async fn reserve_response(
        &self,
        reservation: &RequestReservation,
    ) -> Result<ResponseReservation, Status> {
        tokio::select! {
            biased;
            reserved = reservation.reserve_response() => Ok(reserved),
            () = self.wait_for_shutdown() => Err(stopping_status()),
        }
    }

    /// Waits until the node accepts no new calls. All streams must then end, so that their clients use another node.
    pub async fn wait_until_closing(&self) {
        let _ = self.0.port.clone().wait_for(|port| *port != PortState::Open).await;
    }

    /// Waits until the node stops. All waiting calls must then end.
    pub(crate) async fn wait_for_shutdown(&self) {
        // `wait_for` fails only if the sender of `port` was dropped. The sender is dropped only when the node stops.
        let _ = self.0.port.clone().wait_for(|port| *port == PortState::Closed).await;
    }
}

/// Runs a query on a partition. The query runs on a thread that may wait for the disk. The answer includes everything
/// that was committed before the call.
async fn read_partition<Q: read::Query>(
    partition: &Partition,
    query: Q,
) -> Result<Q::Answer, Status> {
    // Without the box, the types of the calling futures would be nested too deeply for the compiler.
    Box::pin(reader::read(partition, query)).await.map_err(status::from_cluster_error)
}

/// Returns a reader for a partition. The reader sees everything that was committed before the call.
async fn open_partition(partition: &Partition) -> Result<PartitionReader<'_>, Status> {
    reader::linearizable_reader(partition).await.map_err(status::from_cluster_error)
}

/// Error for a call that is interrupted because the node stops.
pub fn stopping_status() -> Status {
    ErrorReason::Unavailable.error("this server is shutting down; repeat the call")
}

/// Proposes a command that does not depend on the size limits of instances.
async fn propose(partition: &Partition, command: Command) -> Result<Reply, Status> {
    let class = admission::admission_class(&command);
    propose_admitted(
        partition,
        partition.encode(command, &durahub_engine::InstanceSizes::DEFAULT),
        class,
    )
    .await
}

/// Proposes an encoded command and returns the engine's reply.
async fn propose_admitted(
    partition: &Partition,
    command: Bytes,
    class: AdmissionClass,
) -> Result<Reply, Status> {
    submit_admitted(partition, command, class).await?.map_err(status::from_rejection)
}

/// Like [`propose_admitted`], but a rejection is no error.
async fn submit_admitted(
    partition: &Partition,
    command: Bytes,
    class: AdmissionClass,
) -> Result<CommandResult, Status> {
    let reply = partition.propose_if_admitted(command, class).await;
    let reply = reply.map_err(status::from_cluster_error)?;
    Ok(decode_answer(reply).unwrap_or(Err(Rejection::UndecodableCommand)))
}
