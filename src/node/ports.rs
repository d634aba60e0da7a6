//! The gRPC port and the HTTP port. Both answer probes from the beginning of the start, long before they serve clients.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use durahub_api::PortState;
use durahub_base::admission::throttle::Throttle;
use durahub_base::auth::oidc::OidcClient;
use durahub_base::clock::Clock;
use durahub_base::telemetry::health::Health;
use durahub_base::telemetry::metrics::Metrics;
use durahub_base::telemetry::rejections::RejectedClients;
use durahub_base::tls;
use durahub_cluster::threads::DisklessThreads;
use durahub_http as http;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::listen::{ReservedPort, bind, reserve};
use super::open_files::OpenFiles;
use super::port_throttles::PortThrottles;
use super::security::Security;
use super::settings::{http_settings, oidc_settings, throttle_settings};
use super::{Purpose, readiness, storage_health};
use crate::config::Config;
use crate::gateway::{self, CallGuards};

/// When the node stops, clients have this time to read their last responses. Without this limit, a client that does not
/// read could prevent the stop.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The last check of the start.
pub(super) const TASK_HUBS: &str = "task hubs";

#[derive(Clone, Copy)]
pub(super) struct Addresses {
    pub(super) grpc: SocketAddr,
    pub(super) http: SocketAddr,
    pub(super) peer: SocketAddr,
}

/// The two ports before they accept connections.
pub(super) struct BoundPorts {
    grpc: TcpListener,
    http: TcpListener,
    http_threads: DisklessThreads,
    addresses: Addresses,
}

impl BoundPorts {
    /// Also reserves the peer port.
    pub(super) fn bind(config: &Config) -> anyhow::Result<(BoundPorts, ReservedPort)> {
        let grpc = bind("grpc-addr", config.grpc_addr)?;
        let http_threads =
            DisklessThreads::start("http").context("start the threads of the HTTP port")?;
        let http = http_threads.enter(|| bind("http-addr", config.http_addr))?;
        let peer = reserve("peer-addr", config.peer_addr)?;
        let addresses =
            Addresses { grpc: grpc.local_addr()?, http: http.local_addr()?, peer: peer.addr() };
        Ok((BoundPorts { grpc, http, http_threads, addresses }, peer))
    }

    pub(super) fn serve(
        self,
        purpose: &Purpose,
        config: &Config,
        security: &Security,
        metrics: Metrics,
        clock: &Clock,
    ) -> Ports {
        let BoundPorts { grpc, http, http_threads, addresses } = self;
        let open_files = OpenFiles::raise_limit();
        let connections = PortThrottles::new(&config.limits, open_files);
        let health = Health::new(&[storage_health::STORAGE, readiness::PARTITIONS, TASK_HUBS]);
        let throttle = Throttle::new(throttle_settings(config), clock.clone());

        let http_state = Arc::new(http::HttpState {
            settings: http_settings(config, addresses.grpc),
            is_demo: matches!(purpose, Purpose::Demo(_)),
            health: health.clone(),
            authorizer: security.authorizer.clone(),
            oidc: oidc_settings(config).map(OidcClient::new),
            throttle: throttle.clone(),
            backend: Default::default(),
        });
        let (stop_http, stopped) = oneshot::channel::<()>();
        let stopped = async { stopped.await.unwrap_or(()) };
        let router = http::router(http_state.clone(), metrics.clone());
        let http_server = http_threads.enter(|| {
            let incoming =
                tls::accept(http, security.tls.http.clone(), connections.http.clone(), tls::HTTP1);
            tokio::spawn(http::serve(incoming, router, metrics, stopped))
        });

        let rejected = RejectedClients::default();
        let guards = CallGuards {
            ping_timeout: config.limits.ping_timeout,
            authorizer: security.authorizer.clone(),
            throttle: throttle.clone(),
            rejected: rejected.clone(),
            connection_streams: config.limits.connection_streams,
        };
        let grpc =
            tls::accept(grpc, security.tls.grpc.clone(), connections.grpc.clone(), tls::HTTP2);
        let services = gateway::Services::new(health.clone());
        let (grpc_state, mut state) = watch::channel(PortState::Open);
        let closed = async move {
            let _ = state.wait_for(|state| *state != PortState::Open).await;
        };
        let grpc_server =
            tokio::spawn(gateway::serve(grpc, services.clone(), guards, health.clone(), closed));

        Ports {
            addresses,
            open_files,
            connections,
            throttle,
            rejected,
            health,
            services,
            grpc_state,
            grpc_server,
            http_state,
            stop_http,
            http_server,
        }
    }
}

/// The two ports while they accept connections. They also close when this value is dropped.
pub(super) struct Ports {
    pub(super) addresses: Addresses,
    pub(super) open_files: OpenFiles,
    pub(super) connections: PortThrottles,
    pub(super) throttle: Throttle,
    pub(super) rejected: RejectedClients,
    pub(super) health: Health,
    pub(super) services: gateway::Services,
    pub(super) grpc_state: watch::Sender<PortState>,
    grpc_server: JoinHandle<anyhow::Result<()>>,
    pub(super) http_state: Arc<http::HttpState>,
    stop_http: oneshot::Sender<()>,
    http_server: JoinHandle<()>,
}

impl Ports {
    /// Waiting calls fail after the time `grace`.
    pub(super) async fn close_grpc(&mut self, grace: Duration) -> anyhow::Result<()> {
        for (state, limit) in [(PortState::Closing, grace), (PortState::Closed, CLOSE_TIMEOUT)] {
            self.grpc_state.send_replace(state);
            if let Ok(served) = tokio::time::timeout(limit, &mut self.grpc_server).await {
                return served?.context("the gRPC server failed");
            }
        }
        tracing::warn!("the node stops although some clients have not read their last responses");
        Ok(())
    }

    pub(super) async fn close_http(self) -> anyhow::Result<()> {
        let _ = self.stop_http.send(());
        Ok(self.http_server.await?)
    }
}
