//! A node without ports, for the simulation and the fuzz targets. Its callers pass requests to its services directly.

use std::sync::Arc;

use axum::Extension;
use durahub_api::PortState;
use durahub_api::model::ClusterView;
use durahub_backup::repartition;
use durahub_base::admission::pressure::{Capacity, Pressure, ResourceKind};
use durahub_base::admission::throttle::Throttle;
use durahub_base::auth::Authorizer;
use durahub_base::clock::Clock;
use durahub_base::telemetry::health::Health;
use durahub_base::telemetry::spans::SpanRecorder;
use durahub_base::tls::ConnectionInfo;
use durahub_cluster::Options;
use durahub_cluster::backup::SnapshotBody;
use durahub_cluster::backup::restore::{Restore, RestorePoint};
use durahub_http::{Backend, HttpState, RestForwarder};
use durahub_runtime::leader::EffectRouter;
use durahub_runtime::partition::state_machine::{EngineStateMachine, Node};
use tokio::sync::watch;
use tonic::service::Routes;

use super::running::drain;
use super::scheduler::{Scheduler, SchedulerInputs};
use super::settings::{configure_pressure, throttle_settings};
use super::{TaskHubs, node_settings};
use crate::config::Config;
use crate::gateway::{self, ChangePolicy};

/// A running node without ports, authorization and request limits.
pub struct InProcessNode {
    /// The Raft groups of the node.
    pub cluster: Node,
    config: Config,
    clock: Clock,
    scheduler: Scheduler,
    pressure: Pressure,
    port: watch::Sender<PortState>,
}

impl InProcessNode {
    /// Starts a node. `adjust` sets its transport and its hooks.
    pub async fn start(
        config: Config,
        clock: Clock,
        adjust: impl FnOnce(&mut Options),
    ) -> anyhow::Result<InProcessNode> {
        let (listener, effect_router) = EffectRouter::new(config.partitions);
        let pressure = Pressure::new();
        configure_pressure(&pressure, &config);
        let mut settings = node_settings(&config, &clock, config.peer_addr, &pressure);
        adjust(&mut settings.options);
        let cluster = Node::start(settings, Arc::new(EngineStateMachine::new(listener))).await?;
        let port = watch::Sender::new(PortState::Open);
        let inputs = SchedulerInputs {
            clock: clock.clone(),
            effect_router,
            pressure: pressure.clone(),
            spans: SpanRecorder::off(),
            port: port.subscribe(),
            purge_listener: Arc::new(|_| ()),
        };
        let scheduler = Scheduler::start(&config, &cluster, inputs);
        Ok(InProcessNode { cluster, config, clock, scheduler, pressure, port })
    }

    /// Creates the data directory of a node from snapshots, with the configured number of partitions.
    pub fn repartition(
        config: &Config,
        clock: &Clock,
        point: RestorePoint,
        snapshots: Vec<(u32, SnapshotBody)>,
    ) -> anyhow::Result<()> {
        let layout = repartition::layout(point.partitions, Some(config.partitions), &[]);
        let settings = node_settings(config, clock, config.peer_addr, &Pressure::new());
        let restore =
            Restore::begin(&config.data_dir, &settings, repartition::new_point(point, &layout))?;
        repartition::load(&restore, layout, snapshots)?;
        Ok(restore.finish().map(drop)?)
    }

    /// Creates the configured task hubs, and returns the services of the gRPC port. Waits for a quorum.
    pub async fn services(&self) -> anyhow::Result<Routes> {
        TaskHubs::of(&self.config)?.set_up(&self.scheduler.api).await?;
        let api = self.scheduler.api.clone();
        let cluster =
            ClusterView::new(api.clone(), self.cluster.admin(), ChangePolicy::LoopbackOnly);
        let state = HttpState {
            settings: Default::default(),
            is_demo: false,
            health: Health::new(&[]),
            authorizer: Authorizer::start(
                Default::default(),
                Default::default(),
                self.clock.clone(),
            )
            .await?,
            oidc: None,
            throttle: Throttle::new(throttle_settings(&self.config), self.clock.clone()),
            backend: Arc::new(Backend { api: api.clone(), cluster }).into(),
        };
        let routes = gateway::routes(api, RestForwarder::new(Arc::new(state))).into_axum_router();
        Ok(routes.layer(Extension(ConnectionInfo::new(self.config.grpc_addr, None))).into())
    }

    /// Reports a measurement of the disk.
    pub fn set_disk_capacity(&self, capacity: Capacity) {
        self.pressure.update(ResourceKind::Disk, capacity);
    }

    /// Whether a worker has a lease of this node.
    pub fn has_leases(&self) -> bool {
        self.scheduler.dispatch.is_busy()
    }

    /// Drains and stops the node, as SIGTERM does.
    pub async fn stop(&self) {
        self.scheduler.dispatch.begin_drain();
        drain(&self.config, &self.cluster, &self.scheduler.dispatch).await;
        self.port.send_replace(PortState::Closed);
        self.scheduler.dispatch.leaders().announce_stop().await;
        self.cluster.stop().await;
    }
}
