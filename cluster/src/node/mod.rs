//! One running node of the cluster, with its data directory, its database and its replicas of Raft groups.
//!
//! At the start, the node opens the data directory, then the database, and then all groups in parallel. So the first
//! writes of the groups share disk syncs. If the cluster has only one node, this node leads all groups and has applied
//! all commands when [`Node::start`] returns.
//!
//! At the stop, the node first stops the groups and writes all queued data. Then it closes the database and unlocks the
//! data directory.
//!
//! - [`startup`]: opens the data directory, the database and the groups;
//! - [`data_dir`], [`identity`]: the data directory, and the identity of the node in it;
//! - [`formats`]: raises the format of the data directory;
//! - [`join`]: determines the node id and the cluster id;
//! - [`registration`]: registers the node in the cluster metadata;
//! - [`removal`]: notices that the cluster has removed the node;
//! - [`peer_requests`]: answers the calls of other nodes;
//! - [`admin_requests`]: answers the requests of operators;
//! - [`reachability`]: finds the groups whose leader this node cannot reach;
//! - [`store_tasks`]: background tasks for the database and the data directory;
//! - [`compaction_requests`]: compacts everything when an operator asks for it;
//! - [`late_damage`]: finds damaged cold rows, and has their replica replaced;
//! - [`main_thread_watch`]: gives up the leaders of a node whose calls stand still.

pub(crate) mod admin_requests;
mod compaction_requests;
pub mod data_dir;
mod formats;
pub(crate) mod identity;
pub(crate) mod join;
mod late_damage;
mod main_thread_watch;
mod peer_requests;
mod private_files;
pub(crate) mod reachability;
pub(crate) mod registration;
pub(crate) mod removal;
pub(crate) mod startup;
pub(crate) mod store_tasks;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use durahub_proto::peer::{Hello, NodeReport};
use futures::future::{BoxFuture, join_all, try_join_all};
use parking_lot::{Mutex, RwLock};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::admin::AdminService;
use crate::backup::log_source::{LogSource, retain_logs};
use crate::config::{NodeConfig, validate};
use crate::controller::Controller;
use crate::controller::checked_transport::CheckedTransport;
use crate::controller::command_sets::CommandSets;
use crate::controller::divergence::compare_replicas;
use crate::controller::metadata_client::MetadataClient;
use crate::controller::replica_changes::ReplicaChanges;
use crate::controller::reports::ReportCollector;
use crate::error::StartError;
use crate::hash::mix;
use crate::host::spawn_blocking;
use crate::machine::{AnyMachine, GroupId, StateMachine};
use crate::metadata::incarnations::IncarnationRegistry;
use crate::metadata::starts::StartHistory;
use crate::metadata::{MemberState, NodeRecord};
use crate::metrics;
use crate::partition::Partition;
use crate::peer::application::{ApplicationHandler, PeerClient};
use crate::peer::{PeerService, Transport};
use crate::raft::entry_admission::EntryAdmission;
use crate::raft::group::ReplicaContext;
use crate::raft::leadership::Leadership;
use crate::raft::log_purge::NodeLog;
use crate::raft::snapshots::incoming::SnapshotAdmission;
use crate::store::KeyValueEngine;
use crate::store::log::flusher::Flusher;
use admin_requests::TRANSFER_RETRY_PAUSE;
use data_dir::{DataDir, NodeIdentity};
use formats::FormatUpgrade;
use join::check_addresses;
use late_damage::LateDamage;
pub use main_thread_watch::GIVE_UP_TIME;
use main_thread_watch::MainThreadWatch;
use reachability::Reachability;
use registration::Registration;
use removal::{Removal, refusal_hook};
use store_tasks::{StoreTasks, store_command_set};

/// Time limit for the start of a single node. If the node does not lead all Raft groups within this time, the start
/// fails.
const LEAD_TIMEOUT: Duration = Duration::from_secs(120);
/// A follower that lacks at most this many log entries is as good a next leader as one that lacks none.
const CURRENT_LAG: u64 = 16;
/// A follower with more log entries that it has not applied yet would serve late as a leader.
const UNAPPLIED_ENTRIES: u64 = 128;
/// Pause between two checks whether a leaving node still leads a group.
const LEAVING_PAUSE: Duration = Duration::from_millis(200);

/// A running node. If this value is dropped without a call of [`Node::stop`], the tasks of the node continue.
pub struct Node<M = ()> {
    services: Arc<NodeServices>,
    groups: Vec<Partition<M>>,
    engine: Arc<dyn KeyValueEngine>,
    flusher: Arc<Flusher>,
    /// The locked data directory. `None` if the node stores its data in memory, or if the node has stopped.
    data_dir: Arc<Mutex<Option<DataDir>>>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
    is_stopped: Arc<AtomicBool>,
}

/// Answers the calls of other nodes ([`peer_requests`]) and the requests of operators ([`admin_requests`]).
pub(crate) struct NodeServices {
    identity: NodeIdentity,
    /// Start history of this node, including the current start.
    history: StartHistory,
    incarnations: Arc<IncarnationRegistry>,
    /// One handle per Raft group: index 0 is the metadata group, and the other indexes are the partitions.
    groups: Arc<[Partition]>,
    transport: Arc<dyn Transport>,
    metadata: Arc<MetadataClient>,
    reports: Arc<ReportCollector>,
    replica_changes: Arc<ReplicaChanges>,
    removal: Arc<Removal>,
    backup_keys: Vec<String>,
}

impl<M: StateMachine> Node<M> {
    /// Starts a node and its replicas.
    ///
    /// If the cluster has only one node, this function returns when the node leads all Raft groups and has applied all
    /// commands. In a larger cluster, the function returns as soon as the replicas run. [`Partition::leadership`] then
    /// shows whether a group has a leader.
    pub async fn start(config: NodeConfig, machine: Arc<M>) -> Result<Self, StartError> {
        let Node { services, groups, engine, flusher, data_dir, tasks, is_stopped } =
            Node::start_boxed(config, machine).await?;
        let groups = groups.iter().map(Partition::typed).collect();
        Ok(Node { services, groups, engine, flusher, data_dir, tasks, is_stopped })
    }
}

impl Node {
    /// The package that awaits an `async fn` compiles its code. With the box, this package does.
    #[inline(never)]
    fn start_boxed(
        config: NodeConfig,
        machine: Arc<dyn AnyMachine>,
    ) -> BoxFuture<'static, Result<Node, StartError>> {
        Box::pin(Node::start_any(config, machine))
    }

    async fn start_any(
        mut config: NodeConfig,
        machine: Arc<dyn AnyMachine>,
    ) -> Result<Node, StartError> {
        validate(&config)?;
        let (identity, mut data_dir) = startup::open_data_dir(&config).await?;
        let partitions = identity.partitions;
        let (engine, flusher) = startup::open_store(&config, partitions, data_dir.as_mut()).await?;

        let stored_metadata = startup::read_stored_metadata(&engine);
        join::check_peers(&config, &identity, &stored_metadata)?;
        check_addresses(&config, &identity, &stored_metadata).await?;
        if let Some(address_book) = config.options.transport.addresses() {
            address_book.set_configured(config.options.initial_members.clone());
        }

        // The session identifies this start of the node, in proposal ids and in the start history. The node id is mixed
        // in, so that two nodes with the same random number get different sessions.
        let session = mix((config.stamp)().1 ^ identity.node.rotate_left(48)) | 1;
        let mut history = StartHistory::default();
        if let Some(data_dir) = &data_dir {
            history = startup::read_starts(data_dir, &stored_metadata)?;
            history.add(session);
        }

        // This node must refuse copied data directories of other nodes from the beginning. So it uses the stored metadata
        // until its replica of the metadata group runs.
        let cached_metadata = Arc::new(RwLock::new(Arc::new(stored_metadata)));
        let incarnations = Arc::new(IncarnationRegistry::new(Arc::clone(&cached_metadata)));
        let registry = Arc::clone(&incarnations);
        let check = Arc::new(move |hello: &Hello| registry.check(hello));
        let removal = Arc::<Removal>::default();
        let refused = refusal_hook(Arc::clone(&removal), Arc::clone(&config.options.expelled));
        let greeting = identity.greeting(0, &history, machine.command_set());
        config.options.transport.set_identity(greeting, check, Arc::clone(&refused));

        let command_sets = Arc::new(CommandSets::new(
            machine.command_set(),
            machine.baseline_command_set(),
            data_dir.as_ref().map_or(0, DataDir::read_command_set),
        ));
        let checked = CheckedTransport {
            inner: config.options.transport,
            command_sets: Arc::clone(&command_sets),
        };
        config.options.transport = Arc::new(checked);
        let is_stopped = Arc::<AtomicBool>::default();
        let are_main_threads_stuck = Arc::<AtomicBool>::default();
        let context = ReplicaContext {
            node: identity.node,
            cluster: identity.cluster_bytes().unwrap_or_default(),
            address: config.options.peer_address.clone(),
            initial_members: config.options.initial_members.clone(),
            joined: identity.joined,
            machine,
            engine: Arc::clone(&engine),
            flusher: Arc::clone(&flusher),
            snapshots: data_dir.as_ref().map(DataDir::snapshots),
            snapshot_admission: SnapshotAdmission::new(Arc::clone(&engine)),
            entry_admission: EntryAdmission::new(Arc::clone(&engine)),
            node_log: Arc::new(NodeLog::new(engine.disk_space().and_then(|it| it.disk_bytes()))),
            transport: Arc::clone(&config.options.transport),
            raft_threads: config.options.raft_threads.clone(),
            are_main_threads_stuck: Arc::clone(&are_main_threads_stuck),
            tail_limit: (config.cache_bytes as usize / 8 / (partitions as usize + 1))
                .clamp(1 << 20, 8 << 20),
            snapshot_every: config.options.snapshot_every,
            keep_entries: config.options.keep_entries,
            fault: config.options.fault.clone(),
            check_progress: Arc::clone(&config.options.check_progress),
            is_node_stopping: Arc::clone(&is_stopped),
            expelled: Arc::clone(&config.options.expelled),
            limits: config.options.limits.clone(),
            stamp: Arc::clone(&config.stamp),
            session,
            admit: Arc::clone(&config.options.admit),
            common_command_set: AtomicU32::new(command_sets.assumed()),
        };
        context.node_log.set_archived(config.options.archives_logs.then(Vec::new));
        let groups = startup::open_groups(context, partitions, data_dir.as_ref()).await?;

        let (node_id, options) = (identity.node, config.options);
        let transport = Arc::clone(&options.transport);
        let metadata = Arc::new(MetadataClient::new(
            node_id,
            groups[0].clone(),
            Arc::clone(&transport),
            options.initial_members.clone(),
            cached_metadata,
        ));
        let confirmed_command_set = command_sets.watch_confirmed();
        let reports = Arc::new(ReportCollector::new(
            Arc::clone(&groups),
            Arc::clone(&metadata),
            &options,
            command_sets,
        ));
        let data_dir = Arc::new(Mutex::new(data_dir));
        let store = StoreTasks::new(
            Arc::clone(&engine),
            Arc::clone(&groups),
            Arc::clone(&reports),
            &options,
        )
        .await;
        let format_upgrade = FormatUpgrade {
            node: node_id,
            engine: Arc::clone(&engine),
            reports: Arc::clone(&reports),
            data_dir: Arc::clone(&data_dir),
        };
        let mut tasks = vec![
            tokio::spawn(Arc::clone(&store).store_rows_regularly()),
            tokio::spawn(Arc::clone(&store).compact_on_request(options.archive_interval)),
            tokio::spawn(store.compact_regularly()),
            tokio::spawn(format_upgrade.run()),
        ];
        if options.raft_threads.exist() {
            let watch = MainThreadWatch {
                engine: Arc::clone(&engine),
                fault: options.fault.clone(),
                are_stuck: are_main_threads_stuck,
                on_stuck: Arc::clone(&options.on_stuck),
            };
            tasks.push(options.raft_threads.spawn(watch.run()));
        }
        metrics::DAMAGED_PARTITIONS.set(0.0);
        if engine.cold_tier().is_some() {
            let damage = LateDamage { engine: Arc::clone(&engine), groups: Arc::clone(&groups) };
            tasks.push(tokio::spawn(damage.watch(session)));
        }
        if options.archives_logs {
            tasks.push(tokio::spawn(retain_logs(
                groups[0].clone(),
                Arc::clone(&options.disk_is_short),
            )));
        }
        let replica_changes =
            Arc::new(ReplicaChanges::new(Arc::clone(&groups), Arc::clone(&metadata)));
        let incarnation = identity.incarnation;
        let must_lead = options.initial_members.len() <= 1 && !identity.joined;
        let services = NodeServices {
            identity,
            history: history.clone(),
            incarnations,
            groups: Arc::clone(&groups),
            transport,
            metadata: Arc::clone(&metadata),
            reports: Arc::clone(&reports),
            replica_changes: Arc::clone(&replica_changes),
            removal: Arc::clone(&removal),
            backup_keys: options.backup_keys.clone(),
        };
        let node = Self {
            services: Arc::new(services),
            groups: groups.to_vec(),
            engine,
            flusher,
            data_dir,
            tasks: Mutex::new(tasks),
            is_stopped,
        };
        if must_lead {
            node.wait_until_leading().await?;
            // A single node has no confirmed set, and its first turns must not get the rules of the previous release.
            reports.update_common_command_set(&metadata.read_stale_or_initial());
        }
        if options.transport.has_peers() {
            let record = NodeRecord {
                node: node_id,
                address: options.peer_address.clone(),
                zone: options.zone.clone(),
                state: MemberState::Active.into(),
                incarnation,
            };
            let registration = Registration {
                record,
                history,
                groups: Arc::clone(&groups),
                data_dir: Arc::clone(&node.data_dir),
                metadata: Arc::clone(&metadata),
                reports: Arc::clone(&reports),
                refused,
            };
            let services = Arc::clone(&node.services);
            let membership = async move {
                if registration.register().await {
                    removal.note_accepted();
                    let NodeServices { identity, metadata, transport, .. } = &*services;
                    let watching = removal.watch(identity, metadata, &**transport);
                    tokio::join!(registration.record_start(), watching);
                }
            };
            let controller = Controller::new(
                partitions,
                &options,
                Arc::clone(&metadata),
                reports,
                replica_changes,
            );
            let comparison = compare_replicas(groups, Arc::clone(&metadata), options.compare_every);
            node.tasks.lock().extend([
                tokio::spawn(metadata.run()),
                tokio::spawn(membership),
                tokio::spawn(controller.run()),
                tokio::spawn(comparison),
                tokio::spawn(store_command_set(confirmed_command_set, Arc::clone(&node.data_dir))),
            ]);
        }
        Ok(node)
    }
}

impl<M: 'static> Node<M> {
    /// Returns the handle of the Raft group with this number. Panics if there is no such group.
    pub fn group(&self, id: GroupId) -> &Partition<M> {
        &self.groups[id.0 as usize]
    }

    /// Number of partitions, without the metadata group.
    pub fn partitions(&self) -> u32 {
        self.services.identity.partitions
    }

    /// Identity of this node: its node id, its cluster id and the number of partitions.
    pub fn identity(&self) -> &NodeIdentity {
        &self.services.identity
    }

    /// Returns a client that sends messages to the application on other nodes.
    pub fn peers(&self) -> PeerClient {
        let NodeServices { identity, transport, metadata, .. } = &*self.services;
        PeerClient::new(identity.node, Arc::clone(transport), metadata.other_members())
    }

    /// Returns a function that finds the Raft groups whose leader this node cannot reach. Each call of that function
    /// sends a request to all other nodes.
    pub fn reachability(&self) -> impl Fn() -> BoxFuture<'static, Reachability> + Send + 'static {
        let services = Arc::clone(&self.services);
        move || {
            let services = Arc::clone(&services);
            Box::pin(async move { services.check_reachability().await })
        }
    }

    /// Returns a function that reads by how many nanoseconds the clock of this node is ahead of most other nodes. The result is
    /// negative if the clock is behind, and 0 if the difference is too small to be measured. [`Node::reachability`] measures it.
    pub fn clock_skew_reader(&self) -> impl Fn() -> i64 + Send + Sync + 'static {
        let reports = Arc::clone(&self.services.reports);
        move || reports.clock_skew.nanos()
    }

    /// Returns a future that ends when the cluster has removed this node. The node can no longer serve clients then. It
    /// still answers operators until [`Node::stop`].
    pub fn removed(&self) -> impl Future<Output = ()> + Send + 'static {
        let removal = Arc::clone(&self.services.removal);
        async move { removal.wait().await }
    }

    /// Returns a future that ends when the cluster is removing this node, and other nodes lead all groups.
    pub fn ready_to_leave(&self) -> impl Future<Output = ()> + Send + 'static {
        let services = Arc::clone(&self.services);
        async move {
            let leads = |group: &Partition| group.progress().leader == Some(services.identity.node);
            while !services.metadata.is_leaving() || services.groups.iter().any(leads) {
                tokio::time::sleep(LEAVING_PAUSE).await;
            }
        }
    }

    /// While a node serves clients, the controller does not finish its removal. The other nodes refuse the calls of a removed
    /// node, so its clients must leave first. The default is false.
    pub fn set_serves_clients(&self, serves_clients: bool) {
        self.services.reports.set_serves_clients(serves_clients);
    }

    /// Returns a function that updates the metrics `apply_lag` and `leader_term` of all Raft groups, and the metric of
    /// the clock skew. The caller must call that function before it reads the metrics.
    pub fn gauge_updater(&self) -> impl Fn() + Send + Sync + 'static {
        let groups = Arc::clone(&self.services.groups);
        let reports = Arc::clone(&self.services.reports);
        move || {
            metrics::SLOW_NODE.set(reports.slow_node().map_or(0.0, |it| it.node as f64));
            metrics::CLOCK_SKEW.set(reports.clock_skew.nanos() as f64 / 1e9);
            for group in groups.iter() {
                let (id, progress) = (group.id().0, group.progress());
                let (last, applied) = (progress.last_index, progress.applied_index);
                let lag = last.unwrap_or(0).saturating_sub(applied.unwrap_or(0));
                metrics::apply_lag(id).set(lag as f64);
                let term = match *group.leadership().borrow() {
                    Leadership::Leader { term } if progress.has_quorum => term,
                    _ => 0,
                };
                metrics::leader_term(id).set(term as f64);
            }
        }
    }

    /// Returns a function that estimates the bytes of memory that the stored rows need beside the cache.
    pub fn memory_of_rows(&self) -> impl Fn() -> u64 + Send + 'static {
        let reports = Arc::clone(&self.services.reports);
        move || reports.store.lock().memory_bytes
    }

    /// Returns a function that says how many bytes the file `reserve` lacks. It blocks its thread.
    pub fn reserve_shortfall(&self) -> impl Fn() -> u64 + Send + Sync + 'static {
        let engine = Arc::clone(&self.engine);
        move || engine.disk_space().map_or(0, |space| space.reserve_shortfall())
    }

    /// Sets the handler for messages from the application on other nodes. The node uses the handler until it stops.
    pub fn set_application(&self, application: Arc<dyn ApplicationHandler>) {
        self.services.replica_changes.set_application(Some(application));
    }

    /// Returns the service that answers the calls of other nodes. The server of the peer port passes these calls to the
    /// service.
    pub fn service(&self) -> Arc<dyn PeerService> {
        Arc::clone(&self.services) as Arc<dyn PeerService>
    }

    /// Returns the service that answers the requests of operators. The server of the peer port passes these requests to
    /// the service.
    pub fn admin(&self) -> Arc<dyn AdminService> {
        Arc::clone(&self.services) as Arc<dyn AdminService>
    }

    /// Returns the access to the logs for their archive.
    pub fn log_source(&self) -> LogSource {
        LogSource {
            groups: Arc::clone(&self.services.groups),
            metadata: Arc::clone(&self.services.metadata),
            reports: Arc::clone(&self.services.reports),
            cluster: self.services.identity.cluster.clone(),
            is_copy: self.data_dir.lock().as_ref().is_some_and(DataDir::is_copy),
        }
    }

    /// Transfers the leadership of all Raft groups from this node to other nodes. Afterwards, the controller does not
    /// make this node a leader again.
    ///
    /// The function returns when this node leads no group, when no other node can lead the remaining groups, or after
    /// `timeout`.
    ///
    /// A node that is also draining does not become the new leader. Otherwise, if all nodes stop together, each leader
    /// would move from one stopping node to the next.
    pub async fn transfer_all_leaders(&self, timeout: Duration) {
        let NodeServices { identity, groups, metadata, reports, replica_changes, .. } =
            &*self.services;
        reports.begin_handover();
        let deadline = Instant::now() + timeout;
        loop {
            let received = reports.collect(&metadata.read_stale()).await;
            let is_draining = |node: &u64| received.get(node).is_some_and(|report| report.draining);
            let slow = reports.slow_node().map(|it| it.node);
            let mut leads = BTreeMap::<u64, usize>::new();
            // A node knows first that it leads.
            for (node, report) in &received {
                let led = report.groups.iter().filter(|group| group.leader == Some(*node));
                leads.insert(*node, led.count());
            }
            let transfers = groups.iter().map(|partition| {
                let progress = partition.progress();
                let others = progress.voters.iter().filter(|voter| **voter != identity.node);
                let others = others.filter(|voter| !is_draining(voter));
                // Reachable voters that are not slow come first, then those that have applied their log, then those with the
                // most log entries. Equally current voters share the leaders.
                let to = others.max_by_key(|voter| {
                    let matched = progress.followers.get(voter).copied().flatten().unwrap_or(0);
                    let lag = progress.last_index.unwrap_or(0).saturating_sub(matched);
                    let load = (lag.max(CURRENT_LAG), leads.get(voter).copied());
                    let report = received.get(voter);
                    let has_applied = report.is_some_and(|it| has_applied_its_log(it, partition.id()));
                    (report.is_some(), slow != Some(**voter), has_applied, Reverse(load))
                });
                let to = if progress.leader == Some(identity.node) { to.copied() } else { None };
                to.into_iter().for_each(|to| *leads.entry(to).or_default() += 1);
                async move {
                    let Some(to) = to else { return 0 };
                    let transfer = replica_changes.transfer_leader(partition, to);
                    if let Err(error) = transfer.await {
                        let partition = partition.id();
                        tracing::debug!(%partition, to, %error, "could not transfer the leadership");
                    }
                    1
                }
            });
            let transferred: usize = join_all(transfers).await.into_iter().sum();
            if transferred == 0 || Instant::now() >= deadline {
                return reports.end_handover();
            }
            tokio::time::sleep(TRANSFER_RETRY_PAUSE).await;
        }
    }

    /// Stops all Raft groups, writes all queued data to disk, and closes the database. Further calls do nothing.
    pub async fn stop(&self) {
        if self.is_stopped.swap(true, Ordering::AcqRel) {
            return;
        }
        for task in self.tasks.lock().drain(..) {
            task.abort();
        }
        self.services.replica_changes.set_application(None);
        self.engine.disk_space().inspect(|space| space.stop());
        // The metadata rows must be on disk, because the next start reads them before it replays the log.
        if let Err(error) = self.group(GroupId::METADATA).store_rows().await {
            tracing::warn!(%error, "could not write the cluster metadata to disk");
        }
        join_all(self.services.groups.iter().map(Partition::stop)).await;
        let (engine, flusher) = (Arc::clone(&self.engine), Arc::clone(&self.flusher));
        let close = spawn_blocking(move || {
            flusher.close();
            engine.close();
        });
        if let Err(error) = close.await {
            tracing::error!(%error, "could not close the database");
        }
        drop(self.data_dir.lock().take());
        tracing::debug!(node = self.services.identity.node, "the node has stopped");
    }

    /// Waits until this node leads every Raft group in which it is the only voter. In all other groups, another node
    /// may be the leader, so the node does not wait for them.
    async fn wait_until_leading(&self) -> Result<(), StartError> {
        let is_only_voter = |group: &&Partition| {
            let voters = group.progress().voters;
            group.has_replica() && (voters.is_empty() || voters == [self.services.identity.node])
        };
        let waits = self.services.groups.iter().filter(is_only_voter).map(|group| async move {
            let mut leadership = group.leadership();
            let leading = leadership.wait_for(|now| matches!(now, Leadership::Leader { .. }));
            let reason = match tokio::time::timeout(LEAD_TIMEOUT, leading).await {
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(_)) => "the replica has stopped".to_owned(),
                Err(_) => "the partition has no leader".to_owned(),
            };
            Err(StartError::Group { group: group.id().0, reason })
        });
        try_join_all(waits).await.map(drop)
    }
}

fn has_applied_its_log(node: &NodeReport, group: GroupId) -> bool {
    let own = node.groups.iter().find(|own| own.group == group.0);
    own.is_some_and(|own| {
        own.last_index.unwrap_or(0) <= own.applied_index.unwrap_or(0) + UNAPPLIED_ENTRIES
    })
}
