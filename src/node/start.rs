//! Starts a node.
//!
//! The node binds its ports before it opens the data directory, so a port that is in use ends the start before any data
//! changes. Then the partitions start, then the dispatcher, and last the services of the gRPC port. Earlier calls wait for these
//! services. The peer port listens when the partitions have started. Until then, the connections of other nodes are refused at
//! once, so that these nodes do not wait for an answer.

use std::io::Write as _;
use std::sync::Arc;

use anyhow::Context as _;
use durahub_api::model::ClusterView;
use durahub_backup::{self as backup, Archiver, BackupSchedule, Location, PublicKeys};
use durahub_base::admission::pressure::{Level, Pressure, ResourceKind, ResourceMonitor};
use durahub_base::clock::Clock;
use durahub_base::telemetry::metrics::{self as names, Metrics};
use durahub_base::telemetry::rejections::RejectedClients;
use durahub_base::telemetry::spans::{ExporterHandle, SpanRecorder};
use durahub_base::telemetry::{IS_SLOW_BUILD, logs};
use durahub_cluster::config::{EXPELLED_EXIT_CODE, PARTITIONS_LIMIT};
use durahub_cluster::threads::DisklessThreads;
use durahub_cluster::transport::{GrpcTransport, PeerServer};
use durahub_cluster::{FaultHook, GroupId, NodeConfig};
use durahub_http as http;
use durahub_proto::peer::{NodeCondition, ResourceUse};
use durahub_runtime::dispatch::Dispatch;
use durahub_runtime::leader::retention::PurgeSummary;
use durahub_runtime::leader::{EffectRouter, indexing};
use durahub_runtime::partition::state_machine::{EngineStateMachine, Node};
use futures::FutureExt as _;
use metrics::{counter, gauge};
use tokio::task::JoinSet;

use super::banner::Banner;
use super::ports::{Addresses, BoundPorts, Ports, TASK_HUBS};
use super::reload::Reloader;
use super::running::RunningNode;
use super::scheduler::{Scheduler, SchedulerInputs};
use super::security::Security;
use super::settings::{configure_pressure, spans_settings};
use super::shutdown::begin_step;
use super::task_hubs::TaskHubs;
use super::{
    ConfigSource, Purpose, Shutdown, certificate_expiry, node_settings, open_backup_location,
    readiness, restore, storage_health,
};
use crate::config::Config;
use crate::gateway::{ChangePolicy, OperatorRequests};

/// Returns `None` if the node was told to stop before it became ready.
pub(super) async fn start(
    purpose: Purpose,
    config: &Config,
    source: ConfigSource,
    shutdown: &mut Shutdown,
) -> anyhow::Result<Option<RunningNode>> {
    let task_hubs = TaskHubs::of(config)?;
    let (ports, peer_port) = BoundPorts::bind(config)?;
    let backups = Backups::of(config)?;
    let clock = Clock::system();
    // Tokens, request limits and backups always use the real time.
    let is_for_tests = config.ephemeral && config.join.is_empty();
    let scheduler_clock = if is_for_tests { Clock::movable() } else { clock.clone() };
    let security = Security::start(config, &clock).await?;
    let metrics = Metrics::install(super::COMMIT)?;
    durahub_cluster::metrics::describe();
    certificate_expiry::report(&security.tls);
    let ports = ports.serve(&purpose, config, &security, metrics.clone(), &clock);

    tokio::select! {
        biased;
        restored = Box::pin(restore::restore_at_first_start(config)) => restored?,
        () = &mut *shutdown => return Ok(None),
    }
    let pressure = Pressure::new();
    configure_pressure(&pressure, config);
    let mut settings = node_settings(config, &scheduler_clock, ports.addresses.peer, &pressure);
    let raft_threads = DisklessThreads::start("raft").context("start the threads of Raft")?;
    settings.options.raft_threads = raft_threads.clone();
    let peer_refusal = settings.options.peer_refusal;
    let (node, effect_router) =
        start_partitions(config, settings, &security, &ports, shutdown).await?;
    let node_id = node.identity().node;
    pressure.set_node_id(node_id);
    let peers = raft_threads.enter(|| {
        anyhow::Ok(PeerServer::start(
            peer_port.listen()?,
            security.peer_security(),
            node.service(),
            node.admin(),
            security.operator_authorizer(),
            ports.connections.peer.clone(),
            peer_refusal,
        ))
    })?;
    let changes = change_policy(&security);
    ports.services.start_operators(OperatorRequests { cluster: node.admin(), changes });
    ports.health.pass(storage_health::STORAGE);

    let (spans, span_exporter) = start_spans(config, node_id, &scheduler_clock)?;
    let audit = security.audit.clone();
    let inputs = SchedulerInputs {
        clock: scheduler_clock,
        effect_router,
        pressure: pressure.clone(),
        spans,
        port: ports.grpc_state.subscribe(),
        purge_listener: Arc::new(move |summary: &PurgeSummary| {
            let counts = summary.by_status.iter().map(|(status, count)| (*status, *count));
            audit.record_removed_instances(node_id, &summary.hub, counts);
        }),
    };
    let Scheduler { dispatch, api, policy, mut tasks } = Scheduler::start(config, &node, inputs);
    dispatch.set_node_condition(describe_node(
        clock.now(),
        pressure.clone(),
        ports.rejected.clone(),
    ));
    collect_gauges(&metrics, &node, &dispatch, &ports);
    watch_health(&mut tasks, config, &node, &pressure, &ports).await;
    tasks.spawn(security.authorizer.clone().run_key_refresh());
    tasks.spawn(certificate_expiry::run(security.clone()));
    let reloader = Reloader {
        started_with: config.clone(),
        source,
        security: security.clone(),
        throttle: ports.throttle.clone(),
        pressure,
        connections: ports.connections.clone(),
        policy,
    };
    tasks.spawn(reloader.run()?);

    tokio::select! {
        result = task_hubs.set_up(&api) => result?,
        // Without a quorum, the cluster cannot create task hubs. The operator must be able to stop the node while it
        // waits for a quorum.
        () = shutdown => {
            begin_step("closing the storage");
            peers.stop().await;
            node.stop().await;
            security.audit.flush().await;
            return Ok(None);
        }
    }
    backups.start(&mut tasks, config, &node, clock);
    let cluster = ClusterView::new(api.clone(), node.admin(), changes);
    ports.http_state.backend.get_or_init(|| Arc::new(http::Backend { api: api.clone(), cluster }));
    ports.services.start(api, http::RestForwarder::new(ports.http_state.clone()));
    ports.health.pass(TASK_HUBS);

    let addresses = ports.addresses;
    match purpose {
        Purpose::Server => print_banner(config, &task_hubs.names, addresses, &security),
        Purpose::Demo(ready) => ready.send((addresses.grpc, addresses.http)).unwrap_or_default(),
    }
    Ok(Some(RunningNode { tasks, dispatch, span_exporter, peers, node, ports, security }))
}

/// Opens the data directory, and starts its Raft groups.
async fn start_partitions(
    config: &Config,
    mut settings: NodeConfig,
    security: &Security,
    ports: &Ports,
    shutdown: &mut Shutdown,
) -> anyhow::Result<(Node, EffectRouter)> {
    let options = &mut settings.options;
    options.open_cold_files = ports.open_files.limit_cold_files(options.open_cold_files);
    options.expelled = Arc::new(|reason| {
        tracing::error!("the cluster rejects this node, so the process ends: {reason}");
        logs::exit(EXPELLED_EXIT_CODE);
    });
    // The next check of the partitions takes this back.
    let health = ports.health.clone();
    options.on_stuck = Arc::new(move |problem| health.fail(readiness::PARTITIONS, problem));
    options.fault = FaultHook::with_exit(|code| logs::exit(code));
    options.transport =
        Arc::new(GrpcTransport::new(security.peer_security(), options.raft_threads.clone()));
    let progress = Arc::clone(&options.check_progress);
    let (listener, effect_router) = EffectRouter::new(PARTITIONS_LIMIT);
    let state_machine = Arc::new(EngineStateMachine::new(listener));
    tokio::select! {
        node = Node::start(settings, state_machine) => Ok((node?, effect_router)),
        never = storage_health::report_start(config, &progress, &ports.health) => match never {},
        // A long start would outlast any grace period. The node has served nobody, and its next start repeats all steps.
        () = tokio::time::sleep(storage_health::LONG_START).then(|()| shutdown) => logs::exit(0),
    }
}

/// Returns who may change the cluster through the ports for clients.
fn change_policy(security: &Security) -> ChangePolicy {
    let ports = security.port_security();
    match (ports.auth, ports.peer_tls) {
        (true, _) => ChangePolicy::ByRole,
        (false, false) => ChangePolicy::LoopbackOnly,
        (false, true) => ChangePolicy::Refused,
    }
}

/// Lets each request for the metrics update the gauges first.
fn collect_gauges(metrics: &Metrics, node: &Node, dispatch: &Dispatch, ports: &Ports) {
    let update_node_gauges = node.gauge_updater();
    let dispatcher = dispatch.dispatcher().clone();
    let connections = ports.connections.clone();
    let throttle = ports.throttle.clone();
    metrics.set_collect_hook(move || {
        update_node_gauges();
        dispatcher.update_gauges();
        indexing::update_gauge(&dispatcher.partitions);
        connections.update_gauges();
        let (bytes, waiting) = throttle.memory_usage();
        gauge!(names::REQUEST_BYTES).set(bytes as f64);
        gauge!(names::REQUESTS_WAITING).set(waiting as f64);
        counter!(names::LOG_LINES_DROPPED).absolute(logs::dropped_lines());
    });
}

/// Starts the tasks that watch the partitions, the disk and the memory.
async fn watch_health(
    tasks: &mut JoinSet<()>,
    config: &Config,
    node: &Node,
    pressure: &Pressure,
    ports: &Ports,
) {
    tasks.spawn(readiness::watch(
        node.reachability(),
        node.partitions(),
        node.ready_to_leave(),
        node.removed(),
        ports.health.clone(),
    ));
    let data_dir = (!config.ephemeral).then(|| config.data_dir.clone());
    let monitor = ResourceMonitor::start(pressure.clone(), data_dir).await;
    tasks.spawn(monitor.with_reserve(node.reserve_shortfall()).run());
    let rows = node.memory_of_rows();
    tasks.spawn(storage_health::watch_memory(rows, pressure.clone(), ports.health.clone()));
}

/// The settings of backups that can have mistakes. They are read before any data changes.
struct Backups {
    location: Option<Location>,
    keys: PublicKeys,
}

impl Backups {
    fn of(config: &Config) -> anyhow::Result<Backups> {
        let location = open_backup_location(config)?;
        let keys = match config.backup.continuous {
            Some(_) => PublicKeys::parse(&config.backup.encrypt_to).context("backup.encrypt_to")?,
            None => PublicKeys::default(),
        };
        Ok(Backups { location, keys })
    }

    fn start(self, tasks: &mut JoinSet<()>, config: &Config, node: &Node, clock: Clock) {
        let schedule = self.location.map(|location| BackupSchedule {
            archiver: config.backup.continuous.map(|interval| Archiver {
                source: node.log_source(),
                interval,
                keys: self.keys,
            }),
            location,
            interval: config.backup.every,
            keep: config.backup.keep as usize,
            cluster: node.admin(),
            clock,
        });
        let leadership = node.group(GroupId::METADATA).leadership();
        tasks.spawn(backup::run_as_leader(leadership, node.log_source(), node.admin(), schedule));
    }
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
    Addresses { grpc, http, peer }: Addresses,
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
    for warning in config.unused.iter().chain(&config.warnings).cloned().chain(banner.warnings()) {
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
