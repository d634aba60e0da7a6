//! Starts and stops all modules of a node.
//!
//! **Start.** The node binds its ports before it opens the data folder, so a port that is in use ends the start
//! before any data changes. Then the partitions start, then the dispatcher, and last the services of the gRPC port.
//! Earlier calls wait for these services ([`gateway::Services`]). The peer port listens when the partitions have
//! started. Until then, the connections of other nodes are refused at once, so that these nodes do not wait for an
//! answer.
//!
//! **Stop.** The node hands out no more work items, and transfers the leadership of its partitions to other nodes.
//! Workers have the time `limits.drain_timeout` to complete their work items. Then the node accepts no new calls, and
//! ends the worker streams. In a cluster, waiting calls get a grace period. The remaining calls end with `UNAVAILABLE`,
//! and the node closes its storage.
//!
//! **Removal.** If the cluster removes the node, the node closes the gRPC port without the grace period. The process
//! waits for SIGTERM. Otherwise an orchestrator such as Kubernetes would start it again and again.

pub mod backtraces;
pub mod banner;
pub(crate) mod certificate_expiry;
pub(crate) mod file_watcher;
#[cfg(feature = "testing")]
pub mod in_process;
pub mod listen;
pub(crate) mod open_files;
pub mod panics;
pub(crate) mod port_throttles;
pub(crate) mod readiness;
pub(crate) mod reload;
pub(crate) mod restore;
mod scheduler;
pub(crate) mod security;
pub(crate) mod settings;
pub mod shutdown;
mod storage_health;
mod task_hubs;

use std::future::Future;
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use durahub_cluster::config::{EXPELLED_EXIT_CODE, PARTITIONS_LIMIT};
use durahub_cluster::transport::{GrpcTransport, PeerSecurity, PeerServer};
use durahub_cluster::{FaultHook, GroupId, NodeConfig};
use durahub_proto::peer::{NodeCondition, ResourceUse};
use futures::FutureExt as _;
use metrics::{counter, gauge};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use self::task_hubs::TaskHubs;
use crate::admission::pressure::{Level, Pressure, ResourceKind, ResourceMonitor};
use crate::admission::throttle::Throttle;
use crate::api::PortState;
use crate::api::model::ClusterView;
use crate::auth::oidc::OidcClient;
use crate::backup::{self, Archiver, BackupSchedule, Location, PublicKeys};
use crate::clock::Clock;
use crate::config::{Config, ConfigErrors};
use crate::dispatch::Dispatch;
use crate::gateway::{self, CallGuards, ChangePolicy, OperatorRequests};
use crate::leader::retention::PurgeSummary;
use crate::leader::{EffectRouter, indexing};
use crate::partition::state_machine::{EngineStateMachine, Node};
use crate::telemetry::IS_SLOW_BUILD;
use crate::telemetry::health::Health;
use crate::telemetry::logs;
use crate::telemetry::metrics::{self as names, Metrics};
use crate::telemetry::rejections::RejectedClients;
use crate::telemetry::spans::{ExporterHandle, SpanRecorder};
use crate::{http, tls};
use banner::Banner;
use file_watcher::WatchedFiles;
use listen::{bind, reserve};
use open_files::OpenFiles;
use port_throttles::PortThrottles;
use reload::Reloader;
use scheduler::{Scheduler, SchedulerInputs};
use security::Security;
use settings::{
    cluster_settings, configure_pressure, http_settings, oidc_settings, spans_settings,
    throttle_settings,
};
use shutdown::begin_step;

/// Time limit for the transfer of partition leadership to other nodes when the node stops.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// Grace period for calls that wait for an instance when a cluster node stops. The Python and Java clients do not retry
/// these calls, so a rolling restart would otherwise cause errors in the application.
const WAIT_GRACE: Duration = Duration::from_secs(10);
/// A leaving node serves clients for this time after it has become unready. The probe of the Helm chart needs up to 4 s.
const LEAVING_TIME: Duration = Duration::from_secs(6);
/// When the node stops, clients have this time to read their last responses. Without this limit, a client that does not
/// read could prevent the stop.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between two checks whether all workers are done, and between two attempts to create a task hub.
const CHECK_PAUSE: Duration = Duration::from_millis(50);

/// Reads the configuration when the node starts, and again at each reload of the running node.
pub struct ConfigSource {
    pub(crate) file: WatchedFiles,
    load: Box<dyn Fn() -> Result<Config, ConfigErrors> + Send + Sync>,
}

impl ConfigSource {
    /// Creates a source that reads the configuration with the function `load`. `file` is the configuration file, if
    /// there is one. Call `new` before the configuration is read for the first time: a running node notices only those
    /// changes of the file that happen after this call.
    pub fn new(
        file: Option<PathBuf>,
        load: impl Fn() -> Result<Config, ConfigErrors> + Send + Sync + 'static,
    ) -> ConfigSource {
        let file = WatchedFiles::before_reading(file.into_iter().collect());
        ConfigSource { file, load: Box::new(load) }
    }

    /// Reads the configuration.
    ///
    /// # Errors
    /// [`ConfigErrors`] with every problem.
    pub fn load(&self) -> Result<Config, ConfigErrors> {
        (self.load)()
    }
}

/// Checks that the node can use all files that the configuration names, such as certificates and tokens. Creates no
/// files and opens no ports. Returns a warning for each certificate that expires soon.
///
/// # Errors
/// The error lists every file that cannot be used, with the reason.
pub fn check(config: &Config) -> anyhow::Result<Vec<String>> {
    TaskHubs::of(config)?;
    open_backup_location(config)?;
    Ok(certificate_expiry::warnings(&security::check(config)?))
}

/// The part of [`check`] that reads no file. A bucket of Google needs a key file, and a folder is on the node's machine.
pub(crate) fn check_without_files(config: &Config) -> anyhow::Result<()> {
    let to = config.backup.to.as_deref().unwrap_or_default();
    if to.starts_with("s3://") || to.starts_with("az://") {
        open_backup_location(config)?;
    }
    Ok(())
}

/// Makes no call to a bucket, and creates no folder.
fn open_backup_location(config: &Config) -> anyhow::Result<Option<Location>> {
    config.backup.to.as_deref().map(Location::parse).transpose().context("backup.to")
}

/// Runs a node. When the future `shutdown` ends, the node drains and stops.
///
/// # Errors
/// If the node cannot start, or if the gRPC server fails.
pub async fn run(
    config: Config,
    source: ConfigSource,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> anyhow::Result<()> {
    run_for(Purpose::Server, config, source, shutdown).await
}

pub(crate) enum Purpose {
    Server,
    /// The node sends its gRPC and HTTP addresses instead of printing a banner, and its dashboard says that it is a demo.
    Demo(oneshot::Sender<(SocketAddr, SocketAddr)>),
}

pub(crate) async fn run_for(
    purpose: Purpose,
    config: Config,
    source: ConfigSource,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> anyhow::Result<()> {
    let task_hubs = TaskHubs::of(&config)?;
    let grpc = bind("grpc-addr", config.grpc_addr)?;
    let http = bind("http-addr", config.http_addr)?;
    let peer = reserve("peer-addr", config.peer_addr)?;
    let addresses = (grpc.local_addr()?, http.local_addr()?, peer.addr());

    let clock = Clock::system();
    // Tokens, request limits and backups always use the real time.
    let is_for_tests = config.ephemeral && config.join.is_empty();
    let scheduler_clock = if is_for_tests { Clock::movable() } else { clock.clone() };
    let backup_location = open_backup_location(&config)?;
    let backup_keys = match config.backup.continuous {
        Some(_) => PublicKeys::parse(&config.backup.encrypt_to).context("backup.encrypt_to")?,
        None => PublicKeys::default(),
    };
    let security = Security::start(&config, &clock).await?;
    let metrics = Metrics::install()?;
    durahub_cluster::metrics::describe();
    certificate_expiry::report(&security.tls);
    let open_files = OpenFiles::raise_limit();
    let connections = PortThrottles::new(&config.limits, open_files);
    let grpc = tls::accept(grpc, security.tls.grpc.clone(), connections.grpc.clone(), tls::HTTP2);
    let http = tls::accept(http, security.tls.http.clone(), connections.http.clone(), tls::HTTP1);
    let health = Health::new(&[storage_health::STORAGE, readiness::PARTITIONS, "task hubs"]);
    let throttle = Throttle::new(throttle_settings(&config), clock.clone());
    let http_state = Arc::new(http::HttpState {
        settings: http_settings(&config, addresses.0),
        is_demo: matches!(purpose, Purpose::Demo(_)),
        health: health.clone(),
        metrics: metrics.clone(),
        authorizer: security.authorizer.clone(),
        oidc: oidc_settings(&config).map(OidcClient::new),
        throttle: throttle.clone(),
        backend: Default::default(),
    });
    let (stop_http, http_stopped) = oneshot::channel::<()>();
    let http_stopped = async { http_stopped.await.unwrap_or(()) };
    let http_server = tokio::spawn(http::serve(
        http,
        http::router(http_state.clone()),
        metrics.clone(),
        http_stopped,
    ));
    let port = watch::Sender::new(PortState::Open);
    let rejected = RejectedClients::default();
    let guards = CallGuards {
        ping_timeout: config.limits.ping_timeout,
        authorizer: security.authorizer.clone(),
        throttle: throttle.clone(),
        rejected: rejected.clone(),
        connection_streams: config.limits.connection_streams,
    };
    let services = gateway::Services::new(health.clone());
    let mut port_state = port.subscribe();
    let closed = async move {
        let _ = port_state.wait_for(|port| *port != PortState::Open).await;
    };
    let serving =
        tokio::spawn(gateway::serve(grpc, services.clone(), guards, health.clone(), closed));

    tokio::pin!(shutdown);
    tokio::select! {
        biased;
        restored = Box::pin(restore::restore_at_first_start(&config)) => restored?,
        () = &mut shutdown => return Ok(()),
    }
    let (listener, effect_router) = EffectRouter::new(PARTITIONS_LIMIT);
    let peer_security = security.peer_security();
    let state_machine = EngineStateMachine::new(listener);
    let pressure = Pressure::new();
    configure_pressure(&pressure, &config);
    let mut settings = node_settings(&config, &scheduler_clock, addresses.2, &pressure);
    let options = &mut settings.options;
    options.open_cold_files = open_files.limit_cold_files(options.open_cold_files);
    let progress = Arc::clone(&settings.options.check_progress);
    let node = tokio::select! {
        node = start_node(settings, state_machine, &peer_security) => node?,
        never = storage_health::report_start(&config, &progress, &health) => match never {},
        // A long start would outlast any grace period. The node has served nobody, and its next start repeats all steps.
        () = tokio::time::sleep(storage_health::LONG_START).then(|()| &mut shutdown) => logs::exit(0),
    };
    pressure.set_node_id(node.identity().node);
    let peers = PeerServer::start(
        peer.listen()?,
        peer_security,
        node.service(),
        node.admin(),
        security.operator_authorizer(),
        connections.peer.clone(),
    );
    let ports = security.port_security();
    let changes = match (ports.auth, ports.peer_tls) {
        (true, _) => ChangePolicy::ByRole,
        (false, false) => ChangePolicy::LoopbackOnly,
        (false, true) => ChangePolicy::Refused,
    };
    services.start_operators(OperatorRequests { cluster: node.admin(), changes });
    health.pass(storage_health::STORAGE);
    let (spans, span_exporter) = start_spans(&config, node.identity().node, &scheduler_clock)?;
    let (audit, node_id) = (security.audit.clone(), node.identity().node);
    let inputs = SchedulerInputs {
        clock: scheduler_clock,
        effect_router,
        pressure: pressure.clone(),
        spans,
        port: port.subscribe(),
        purge_listener: Arc::new(move |summary: &PurgeSummary| {
            let counts = summary.by_status.iter().map(|(status, count)| (*status, *count));
            audit.record_removed_instances(node_id, &summary.hub, counts);
        }),
    };
    let Scheduler { dispatch, api, policy, mut tasks } = Scheduler::start(&config, &node, inputs);
    dispatch.set_node_condition(describe_node(clock.now(), pressure.clone(), rejected));
    let gauges = (dispatch.dispatcher().clone(), connections.clone(), throttle.clone());
    let update_node_gauges = node.gauge_updater();
    metrics.set_collect_hook(move || {
        update_node_gauges();
        gauges.0.update_gauges();
        indexing::update_gauge(&gauges.0.partitions);
        gauges.1.update_gauges();
        let (bytes, waiting) = gauges.2.memory_usage();
        gauge!(names::REQUEST_BYTES).set(bytes as f64);
        gauge!(names::REQUESTS_WAITING).set(waiting as f64);
        counter!(names::LOG_LINES_DROPPED).absolute(logs::dropped_lines());
    });
    let readiness = readiness::watch(
        node.reachability(),
        node.partitions(),
        node.ready_to_leave(),
        node.removed(),
        health.clone(),
    );
    tasks.spawn(readiness);
    let data_dir = (!config.ephemeral).then(|| config.data_dir.clone());
    tasks.spawn(ResourceMonitor::start(pressure.clone(), data_dir).await.run());
    tasks.spawn(storage_health::watch_memory(
        node.memory_of_rows(),
        pressure.clone(),
        health.clone(),
    ));
    tasks.spawn(security.authorizer.clone().run_key_refresh());
    tasks.spawn(certificate_expiry::run(security.clone()));
    let reloader = Reloader {
        started_with: config.clone(),
        source,
        security: security.clone(),
        throttle,
        pressure,
        connections,
        policy,
    };
    tasks.spawn(reloader.run()?);

    tokio::select! {
        result = task_hubs.set_up(&api) => result?,
        // Without a quorum, the cluster cannot create task hubs. The operator must be able to stop the node while it
        // waits for a quorum.
        () = &mut shutdown => {
            begin_step("closing the storage");
            peers.stop().await;
            node.stop().await;
            security.audit.flush().await;
            return Ok(());
        }
    }
    let schedule = backup_location.map(|location| BackupSchedule {
        archiver: config.backup.continuous.map(|interval| Archiver {
            source: node.log_source(),
            interval,
            keys: backup_keys,
        }),
        location,
        interval: config.backup.every,
        keep: config.backup.keep as usize,
        cluster: node.admin(),
        clock,
    });
    let leadership = node.group(GroupId::METADATA).leadership();
    tasks.spawn(backup::run_as_leader(leadership, node.log_source(), node.admin(), schedule));
    let cluster = ClusterView::new(api.clone(), node.admin(), changes);
    http_state.backend.get_or_init(|| Arc::new(http::Backend { api: api.clone(), cluster }));
    services.start(api);
    health.pass("task hubs");

    match purpose {
        Purpose::Server => print_banner(&config, &task_hubs.names, addresses, &security),
        Purpose::Demo(ready) => ready.send((addresses.0, addresses.1)).unwrap_or_default(),
    }
    panics::abort_on_panic();

    node.set_serves_clients(true);
    let leaving = async {
        node.ready_to_leave().await;
        tokio::time::sleep(LEAVING_TIME).await;
    };
    let is_leaving = tokio::select! {
        () = &mut shutdown => false,
        () = leaving => true,
        () = node.removed() => true,
    };
    // Drain the dispatcher before the health status changes, so that a node that reports `draining` never sends a work
    // item.
    dispatch.begin_drain();
    if is_leaving {
        tracing::info!("this node leaves the cluster, and closes its gRPC port");
    } else {
        tracing::info!("draining: this node hands out no more work items");
        health.drain();
    }
    begin_step("handing over the leaders and the work items");
    drain(&config, &node, &dispatch).await;
    // Calls that wait for an instance get a grace period only if they can still succeed. For that, another node must
    // lead a partition, and this node must still belong to the cluster.
    let mut leaders = dispatch.partitions().all().iter().map(|it| it.progress().leader);
    let was_removed = node.removed().now_or_never().is_some();
    let others_continue =
        !was_removed && (is_leaving || leaders.any(|it| it.is_some_and(|id| id != node_id)));
    let grace = if others_continue { WAIT_GRACE } else { Duration::ZERO };
    begin_step("closing the gRPC port");
    close_port(&port, serving, grace.min(config.limits.drain_timeout)).await?;
    dispatch.leaders().announce_stop().await;
    node.set_serves_clients(false);
    if is_leaving {
        // The HTTP port and the peer port still tell operators that the node was removed.
        let report_removal = async {
            node.removed().await;
            tracing::warn!(
                "the cluster has removed this node: it serves no more clients, and you can stop its process"
            );
            std::future::pending().await
        };
        tokio::select! {
            () = shutdown => {}
            () = report_removal => {}
        }
    }
    drop(tasks);
    begin_step("closing the peer port");
    peers.stop().await;
    begin_step("closing the storage");
    node.stop().await;
    begin_step("sending the last traces, HTTP responses and audit records");
    if let Some(span_exporter) = span_exporter {
        span_exporter.stop().await;
    }
    let _ = stop_http.send(());
    http_server.await?;
    security.audit.flush().await;
    begin_step("ending the threads");
    tracing::info!("the node has stopped");
    Ok(())
}

/// Transfers the leadership of all partitions to other nodes, and waits until the workers have completed their work
/// items.
async fn drain(config: &Config, node: &Node, dispatch: &Dispatch) {
    node.transfer_all_leaders(LEADER_TRANSFER_TIMEOUT.min(config.limits.drain_timeout)).await;
    let drained = tokio::time::timeout(config.limits.drain_timeout, async {
        while dispatch.is_busy() {
            tokio::time::sleep(CHECK_PAUSE).await;
        }
    });
    if drained.await.is_err() {
        tracing::warn!(
            "limits.drain_timeout is over: work items that workers have not completed will be handed out again"
        );
    }
}

/// Closes the gRPC port, and waits for the end of its server `serving`. Waiting calls fail after the time `grace`.
async fn close_port(
    port: &watch::Sender<PortState>,
    mut serving: JoinHandle<anyhow::Result<()>>,
    grace: Duration,
) -> anyhow::Result<()> {
    for (state, limit) in [(PortState::Closing, grace), (PortState::Closed, CLOSE_TIMEOUT)] {
        port.send_replace(state);
        if let Ok(served) = tokio::time::timeout(limit, &mut serving).await {
            return served?.context("the gRPC server failed");
        }
    }
    tracing::warn!("the node stops although some clients have not read their last responses");
    Ok(())
}

/// Returns the function that describes this node for the dashboard.
fn describe_node(
    started: i64,
    pressure: Pressure,
    rejected: RejectedClients,
) -> impl Fn() -> NodeCondition {
    move || {
        let [disk, memory] = [ResourceKind::Disk, ResourceKind::Memory].map(|resource| {
            let (capacity, level) = pressure.measurement(resource)?;
            Some(ResourceUse {
                free_bytes: capacity.free,
                total_bytes: capacity.total,
                is_short: level > Level::Normal,
            })
        });
        NodeCondition { started, disk, memory, rejected: rejected.list() }
    }
}

/// Returns the settings of the Raft groups, without transport and hooks.
fn node_settings(
    config: &Config,
    clock: &Clock,
    peer: SocketAddr,
    pressure: &Pressure,
) -> NodeConfig {
    let clock = clock.clone();
    let stamp = Arc::new(move || (clock.now(), clock.entropy()));
    let mut settings = cluster_settings(config, peer, stamp);
    settings.options.commit = crate::telemetry::COMMIT.to_owned();
    let watermarks = pressure.clone();
    settings.options.kept_free = Arc::new(move |disk_bytes| watermarks.kept_free(disk_bytes));
    let (disk_pressure, pressure) = (pressure.clone(), pressure.clone());
    settings.options.disk_is_short = Arc::new(move || disk_pressure.is_disk_short());
    settings.options.admit = Arc::new(move |class| pressure.admit(class));
    settings
}

async fn start_node(
    mut settings: NodeConfig,
    state_machine: EngineStateMachine,
    peer_security: &Arc<dyn PeerSecurity>,
) -> anyhow::Result<Node> {
    let options = &mut settings.options;
    options.expelled = Arc::new(|reason| {
        tracing::error!("the cluster rejects this node, so the process ends: {reason}");
        logs::exit(EXPELLED_EXIT_CODE);
    });
    options.fault = FaultHook::with_exit(|code| logs::exit(code));
    options.transport = Arc::new(GrpcTransport::new(Arc::clone(peer_security)));
    Ok(Node::start(settings, Arc::new(state_machine)).await?)
}

/// Starts the export of tracing spans if a trace collector is configured.
fn start_spans(
    config: &Config,
    node: u64,
    clock: &Clock,
) -> anyhow::Result<(SpanRecorder, Option<ExporterHandle>)> {
    let Some(settings) = spans_settings(config, node) else {
        return Ok((SpanRecorder::off(), None));
    };
    let started = SpanRecorder::start(settings, clock.clone())
        .context("cannot set up the export of traces (tracing)")?;
    Ok((started.0, Some(started.1)))
}

/// Prints the banner for people, and logs the same information if programs read the log.
fn print_banner(
    config: &Config,
    hubs: &[String],
    (grpc, http, peer): (SocketAddr, SocketAddr, SocketAddr),
    security: &Security,
) {
    let data = config.data_dir.display().to_string();
    let banner = Banner {
        grpc,
        http,
        peer,
        dashboard: config.http.dashboard,
        hubs,
        data: (!config.ephemeral).then_some(&data),
        security: security.port_security(),
    };
    for warning in config.unused.iter().chain(&config.warnings) {
        tracing::warn!("{warning}");
    }
    if let Some(warning) = banner.warning() {
        tracing::warn!("{warning}");
    }
    if let Some(warning) = security.port_security().certificate_warning() {
        tracing::warn!("{warning}");
    }
    let text = match std::env::args_os().next() {
        Some(program) if IS_SLOW_BUILD => banner.text_of_slow_build(&program.to_string_lossy()),
        _ => banner.text(),
    };
    // A separate thread writes the text, because standard output may block or be closed. The node must continue in
    // both cases.
    let print = move || std::io::stdout().write_all(text.as_bytes());
    let _ = std::thread::Builder::new().spawn(print);
    let connect = banner.connection_string();
    match config.log_format.is_text() {
        true => tracing::debug!(%grpc, %http, %peer, connect, "listening"),
        false => tracing::info!(%grpc, %http, %peer, connect, "listening"),
    }
}
