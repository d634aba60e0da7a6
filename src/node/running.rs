//! Serves until the node is told to stop or leaves its cluster, and then stops it.
//!
//! **Stop.** The node hands out no more work items, and transfers the leadership of its partitions to other nodes.
//! Workers have the time `limits.drain_timeout` to complete their work items. Then the node accepts no new calls, and
//! ends the worker streams. In a cluster, waiting calls get a grace period. The remaining calls end with `UNAVAILABLE`,
//! and the node closes its storage.
//!
//! **Removal.** If the cluster removes the node, the node closes the gRPC port without the grace period. The process
//! waits for SIGTERM. Otherwise an orchestrator such as Kubernetes would start it again and again.

use std::time::Duration;

use durahub_base::telemetry::spans::ExporterHandle;
use durahub_cluster::transport::PeerServer;
use durahub_runtime::dispatch::Dispatch;
use durahub_runtime::partition::state_machine::Node;
use futures::FutureExt as _;
use tokio::task::JoinSet;

use super::ports::Ports;
use super::security::Security;
use super::shutdown::begin_step;
use super::{CHECK_PAUSE, Shutdown};
use crate::config::Config;

/// Time limit for the transfer of partition leadership to other nodes when the node stops.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// Grace period for calls that wait for an instance when a cluster node stops. The Python and Java clients do not retry
/// these calls, so a rolling restart would otherwise cause errors in the application.
const WAIT_GRACE: Duration = Duration::from_secs(10);
/// A leaving node serves clients for this time after it has become unready. The probe of the Helm chart needs up to 4 s.
const LEAVING_TIME: Duration = Duration::from_secs(6);

pub(super) struct RunningNode {
    pub(super) tasks: JoinSet<()>,
    pub(super) dispatch: Dispatch,
    pub(super) span_exporter: Option<ExporterHandle>,
    pub(super) peers: PeerServer,
    pub(super) node: Node,
    pub(super) ports: Ports,
    pub(super) security: Security,
}

/// Why a node stops serving clients.
#[derive(Clone, Copy, PartialEq)]
enum Cause {
    Signal,
    LeavesCluster,
}

impl RunningNode {
    /// Returns when the process may end.
    pub(super) async fn serve(
        &mut self,
        config: &Config,
        shutdown: &mut Shutdown,
    ) -> anyhow::Result<()> {
        self.node.set_serves_clients(true);
        let leaving = async {
            self.node.ready_to_leave().await;
            tokio::time::sleep(LEAVING_TIME).await;
        };
        let cause = tokio::select! {
            () = &mut *shutdown => Cause::Signal,
            () = leaving => Cause::LeavesCluster,
            () = self.node.removed() => Cause::LeavesCluster,
        };
        self.stop_serving(config, cause).await?;
        if cause == Cause::LeavesCluster {
            // The HTTP port and the peer port still tell operators that the node was removed.
            let report_removal = async {
                self.node.removed().await;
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
        Ok(())
    }

    async fn stop_serving(&mut self, config: &Config, cause: Cause) -> anyhow::Result<()> {
        // Drain the dispatcher before the health status changes, so that a node that reports `draining` never sends a work
        // item.
        self.dispatch.begin_drain();
        match cause {
            Cause::LeavesCluster => {
                tracing::info!("this node leaves the cluster, and closes its gRPC port");
            }
            Cause::Signal => {
                tracing::info!("draining: this node hands out no more work items");
                self.ports.health.drain();
            }
        }
        begin_step("handing over the leaders and the work items");
        drain(config, &self.node, &self.dispatch).await;
        let grace = if self.waits_can_succeed(cause) { WAIT_GRACE } else { Duration::ZERO };
        begin_step("closing the gRPC port");
        self.ports.close_grpc(grace.min(config.limits.drain_timeout)).await?;
        self.dispatch.leaders().announce_stop().await;
        self.node.set_serves_clients(false);
        Ok(())
    }

    /// A call that waits for an instance needs another node that leads a partition, and this node must still belong to the cluster.
    fn waits_can_succeed(&self, cause: Cause) -> bool {
        let this_node = self.node.identity().node;
        let mut leaders = self.dispatch.partitions().all().iter().map(|it| it.progress().leader);
        let another_leads = leaders.any(|it| it.is_some_and(|id| id != this_node));
        let was_removed = self.node.removed().now_or_never().is_some();
        !was_removed && (cause == Cause::LeavesCluster || another_leads)
    }

    pub(super) async fn stop(self) -> anyhow::Result<()> {
        drop(self.tasks);
        begin_step("closing the peer port");
        self.peers.stop().await;
        begin_step("closing the storage");
        self.node.stop().await;
        begin_step("sending the last traces, HTTP responses and audit records");
        if let Some(span_exporter) = self.span_exporter {
            span_exporter.stop().await;
        }
        self.ports.close_http().await?;
        self.security.audit.flush().await;
        begin_step("ending the threads");
        tracing::info!("the node has stopped");
        Ok(())
    }
}

/// Transfers the leadership of all partitions to other nodes, and waits until the workers have completed their work
/// items.
pub(super) async fn drain(config: &Config, node: &Node, dispatch: &Dispatch) {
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
