//! Connects the parts of a node that need no port and no file: dispatch, the duties of leaders, and the API. A real node
//! and a simulated node share this code.

use std::sync::Arc;

use durahub_api::{Api, PortState};
use durahub_base::admission::pressure::{Level, Pressure};
use durahub_base::clock::Clock;
use durahub_base::telemetry::spans::SpanRecorder;
use durahub_cluster::GroupId;
use durahub_engine as engine;
use durahub_runtime::dispatch::Dispatch;
use durahub_runtime::dispatch::dispatcher::Dispatcher;
use durahub_runtime::leader::retention::{PurgeSummary, RetentionTask};
use durahub_runtime::leader::{EffectRouter, end_rules, hub_deletion, wrong_clock};
use durahub_runtime::partition::Partitions;
use durahub_runtime::partition::state_machine::{EngineView, Node, Partition};
use durahub_runtime::policy::PolicyHandle;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::settings::{api_settings, dispatch_settings, instance_policy};
use crate::config::Config;

/// Everything that [`Scheduler::start`] needs besides the configuration and the node.
pub(super) struct SchedulerInputs {
    pub(super) clock: Clock,
    pub(super) effect_router: EffectRouter,
    pub(super) pressure: Pressure,
    pub(super) spans: SpanRecorder,
    pub(super) port: watch::Receiver<PortState>,
    /// Learns which instances the retention has purged.
    pub(super) purge_listener: Arc<dyn Fn(&PurgeSummary) + Send + Sync>,
}

/// The running scheduler of a node.
pub(super) struct Scheduler {
    pub(super) dispatch: Dispatch,
    pub(super) api: Api,
    pub(super) policy: PolicyHandle,
    /// The background tasks. They end when the set is dropped.
    pub(super) tasks: JoinSet<()>,
}

impl Scheduler {
    pub(super) fn start(config: &Config, node: &Node, inputs: SchedulerInputs) -> Scheduler {
        let SchedulerInputs { clock, effect_router, pressure, spans, port, purge_listener } =
            inputs;
        let policy = PolicyHandle::new(instance_policy(config, config.limits.max_message_bytes.0));
        let partitions =
            Partitions::new((1..=node.partitions()).map(|id| node.group(GroupId(id)).clone()));
        let dispatch = Dispatch::new(
            dispatch_settings(config, policy.clone(), spans.clone()),
            clock.clone(),
            partitions.clone(),
            node.peers(),
        );
        let metadata = node.group(GroupId::METADATA).clone();
        if has_task_hubs(&metadata) {
            dispatch.wait_after_restart();
        }
        let hub_names = metadata.clone();
        let find_hub_name = move |hub| hub_name(&hub_names, hub);
        dispatch.metrics().set_name_lookup(find_hub_name.clone());
        spans.set_hub_name_lookup(find_hub_name);

        let changes = effect_router.metadata_changes();
        let dispatcher = dispatch.dispatcher().clone();
        let limits = dispatcher
            .limiter
            .clone()
            .follow_limits(metadata.clone(), move |hub| dispatcher.dispatch_ready(hub));
        let mut tasks = effect_router.run(&dispatch);
        tasks.spawn(limits);
        dispatch.connect(&mut tasks);
        node.set_application(dispatch.application_handler());
        tasks.spawn(hub_deletion::run(metadata.clone(), partitions.clone(), changes.clone()));
        tasks.spawn(end_rules::run(metadata.clone(), partitions.clone()));
        tasks.spawn(wrong_clock::watch(dispatch.dispatcher().clone(), metadata.clone()));
        tasks.spawn(wrong_clock::repair_schedules(
            dispatch.dispatcher().clone(),
            node.clock_skew_reader(),
        ));
        let retention = RetentionTask {
            metadata: metadata.clone(),
            partitions,
            policy: policy.clone(),
            metrics: dispatch.metrics().clone(),
            clock: clock.clone(),
            listener: purge_listener,
            entity_scans: Default::default(),
        };
        tasks.spawn(retention.run(changes.clone()));
        tasks.spawn(halt_while_critical(dispatch.dispatcher().clone(), pressure.level()));

        let entropy_source = clock.clone();
        let entropy = move || entropy_source.entropy();
        let settings = api_settings(config, policy.clone(), spans);
        let api = Api::new(settings, metadata, dispatch.clone(), entropy, port);
        tasks.spawn(api.clone().run_jobs(clock, changes));
        if config.skip_time || config.skip_time_while_waiting {
            tasks.spawn(api.clone().skip_time(config.skip_time_while_waiting));
        }
        if config.fail_waits_on_hold {
            api.fail_waits_on_hold();
        }
        Scheduler { dispatch, api, policy, tasks }
    }
}

/// Stops the dispatcher while the disk is almost full (pressure level critical), and resumes it afterwards.
async fn halt_while_critical(dispatcher: Arc<Dispatcher>, mut level: watch::Receiver<Level>) {
    loop {
        dispatcher.set_halted(*level.borrow_and_update() == Level::Critical);
        if level.changed().await.is_err() {
            return;
        }
    }
}

/// A node without stored data creates its task hubs only after the start of its scheduler.
fn has_task_hubs(metadata: &Partition) -> bool {
    let hubs = metadata.try_read_stale(|rows| engine::read::hubs(&EngineView(rows)));
    hubs.is_some_and(|hubs| !hubs.is_empty())
}

/// Returns the name of a task hub. `None` if this node does not know the hub, for example because its copy of the
/// metadata is not up to date.
fn hub_name(metadata: &Partition, id: u32) -> Option<String> {
    let hubs = metadata.read_stale(|rows| engine::read::hubs(&EngineView(rows)));
    hubs.into_iter().find_map(|(name, hub)| (hub.id == id).then_some(name))
}
