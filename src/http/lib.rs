//! The HTTP port: dashboard, REST API, health probes and metrics.
//!
//! | Path | Response |
//! | --- | --- |
//! | `/livez` | 200 while the process answers; does not depend on the storage or a quorum |
//! | `/readyz` | 200 if the node accepts work, otherwise 503; one line for each health check |
//! | `/health` | the same as JSON, with the version |
//! | `/metrics` | metrics in the text format of Prometheus |
//! | `/api/v1/…` | the REST API ([`rest`]) |
//! | all others | the [`dashboard`] |
//!
//! The probes `/livez`, `/readyz` and `/health` never need authentication. `/metrics` needs none if `auth.open_metrics`
//! is set. The dashboard and the REST API reach data only through a [`caller`], who must have the role for each read
//! and for each [change](durahub_api::changes). [`protection`] refuses requests that other web sites have forged.
//!
//! The port answers from the start of the node until the end of the drain. It closes connections that do not send the
//! headers of a request in time.

// Only the other packages of this binary use these items. A comment is needed where a name does not say enough.
#![allow(missing_docs)]
// The futures of calls are deeply nested. The default limit of the compiler is 128 levels, which is not enough.
#![recursion_limit = "256"]

mod caller;
mod cookies;
mod dashboard;
mod export;
mod parameters;
mod protection;
mod rest;

#[path = "../../tests/harness/wait.rs"]
#[cfg(test)]
mod wait;

use std::convert::Infallible;
use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{StatusCode, Uri, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use durahub_api::Api;
use durahub_api::model::ClusterView;
use durahub_base::admission::throttle::Throttle;
use durahub_base::auth::oidc::OidcClient;
use durahub_base::auth::{Authorizer, Credentials, Denial};
use durahub_base::telemetry::health::{Health, Phase};
use durahub_base::telemetry::metrics::Metrics;
use durahub_base::threads::on_main_threads;
use durahub_base::tls::{Connection, ConnectionInfo, IncomingConnections};
use futures::{FutureExt as _, StreamExt as _};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;
use tonic::codegen::Service as _;
use tower_http::compression::{CompressionLayer, CompressionLevel};

pub use rest::RestForwarder;

/// These paths answer even while all main threads wait for the disk.
const PROBES: [&str; 3] = ["/livez", "/readyz", "/health"];
/// Time limit for the headers of a connection's first request.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for each later request. Google's load balancer reuses a connection for 600 s, and answers with 502 if the node
/// closes it at the same moment.
const IDLE_TIMEOUT: Duration = Duration::from_secs(620);
/// Time limit for running requests when the port closes.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval at which new measurements are added to the histograms. Without this, the measurements would fill the memory
/// if no scraper reads the metrics.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Settings of the dashboard and the REST API.
#[derive(Clone, Debug, Default)]
pub struct HttpSettings {
    /// Whether the port serves the dashboard and the REST API.
    pub dashboard: bool,
    /// Address under which browsers reach this port through a proxy.
    pub public_url: Option<Uri>,
    /// Web sites that may show the dashboard in a frame.
    pub frame_ancestors: Vec<String>,
    pub has_tls: bool,
    /// The dashboard needs these two values to show how to connect.
    pub grpc_has_tls: bool,
    pub grpc_port: u16,
}

impl HttpSettings {
    /// The path with which all links begin. It does not end with a slash, and is usually empty.
    fn base_path(&self) -> &str {
        self.public_url.as_ref().map_or("", |url| url.path().trim_end_matches('/'))
    }
}

/// Everything that the handlers of this port use.
pub struct HttpState {
    pub settings: HttpSettings,
    pub is_demo: bool,
    pub health: Health,

    pub authorizer: Authorizer,
    pub oidc: Option<OidcClient>,
    pub throttle: Throttle,
    /// Empty while the node starts.
    pub backend: OnceLock<Arc<Backend>>,
}

impl HttpState {
    fn links(&self) -> dashboard::Links {
        dashboard::Links::new(self.settings.base_path())
    }
}

/// Access to the data of a started node.
pub struct Backend {
    pub api: Api,
    pub cluster: ClusterView,
}

/// Creates the router for all paths of this port.
pub fn router(state: Arc<HttpState>, metrics: Metrics) -> Router {
    let probes = Router::new()
        .route("/livez", get(|| async { "alive\n" }))
        .route("/readyz", get(readyz))
        .route("/health", get(health))
        .route("/metrics", get(async move || render(&metrics)))
        .route_layer(middleware::from_fn_with_state(state.authorizer.clone(), authorize))
        .with_state(state.clone());
    if !state.settings.dashboard {
        return probes;
    }
    let pages = dashboard::router()
        .merge(rest::router())
        .layer(CompressionLayer::new().quality(CompressionLevel::Precise(4)))
        .layer(middleware::from_fn_with_state(state.clone(), protection::protect))
        .with_state(state.clone());
    match state.settings.base_path() {
        "" => probes.fallback_service(pages),
        // Some proxies remove their path from a request, and others keep it.
        base => probes.fallback_service(
            Router::new()
                .without_v07_checks()
                .nest_service(base, pages.clone())
                .fallback_service(pages),
        ),
    }
}

/// Returns a payload as a text file. A browser saves the file and never interprets it.
fn download(name: &str, text: impl Into<Body>) -> Response {
    let disposition = format!("attachment; filename={name}.txt");
    (
        [
            (header::CONTENT_TYPE, "text/plain; charset=utf-8"),
            (header::CONTENT_DISPOSITION, &disposition),
        ],
        text.into(),
    )
        .into_response()
}

async fn authorize(
    State(authorizer): State<Authorizer>,
    Extension(connection): Extension<ConnectionInfo>,
    request: Request,
    next: Next,
) -> Response {
    let authorization = request.headers().get(header::AUTHORIZATION).cloned();
    let credentials = Credentials {
        authorization: authorization.as_ref().map(|value| value.as_bytes()),
        certificate: connection.certificate.as_ref().map(|certificate| certificate.names()),
    };
    match authorizer.authorize_page(request.uri().path(), &credentials).await {
        Ok(()) => next.run(request).await,
        Err(denial @ Denial::Unauthenticated(_)) => {
            let challenge = [(header::WWW_AUTHENTICATE, "Bearer")];
            (StatusCode::UNAUTHORIZED, challenge, format!("{denial}\n")).into_response()
        }
        Err(denial @ Denial::Forbidden(_)) => {
            (StatusCode::FORBIDDEN, format!("{denial}\n")).into_response()
        }
    }
}

/// Answers requests until the future `shutdown` ends. Running requests then have one second to finish.
///
/// The port must also answer while the node drains. Therefore `shutdown` must end after the drain.
pub async fn serve(
    mut incoming: IncomingConnections,
    router: Router,
    metrics: Metrics,
    shutdown: impl Future<Output = ()> + Send + 'static,
) {
    let upkeep = tokio::spawn(async move {
        let mut ticks = tokio::time::interval(UPKEEP_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            metrics.run_upkeep();
        }
    });
    let (stop, stopping) = watch::channel(());
    let mut connections = JoinSet::new();
    let mut shutdown = pin!(shutdown);
    loop {
        tokio::select! {
            Some(Ok(connection)) = incoming.next() => {
                connections.spawn(serve_connection(connection, router.clone(), stopping.clone()));
            }
            Some(_) = connections.join_next() => {}
            () = &mut shutdown => break,
        }
    }
    drop((incoming, stop));
    let all_connections = async { while connections.join_next().await.is_some() {} };
    let _ = tokio::time::timeout(STOP_TIMEOUT, all_connections).await;
    upkeep.abort();
}

/// Answers the requests of one connection, one after the other, until the connection ends or the port closes.
async fn serve_connection(
    connection: Connection,
    router: Router,
    mut stopping: watch::Receiver<()>,
) {
    let info = connection.info().clone();
    let has_request = AtomicBool::new(false);
    let service = service_fn(|mut request: axum::http::Request<hyper::body::Incoming>| {
        has_request.store(true, Ordering::Relaxed);
        request.extensions_mut().insert(info.clone());
        answer(router.clone(), request)
    });
    let serving = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT)
        .serve_connection(TokioIo::new(connection), service);
    let mut serving = pin!(serving);
    let is_unused =
        tokio::time::sleep(FIRST_REQUEST_TIMEOUT).map(|()| !has_request.load(Ordering::Relaxed));
    let result = tokio::select! {
        result = serving.as_mut() => result,
        true = is_unused => return,
        _ = stopping.changed() => {
            serving.as_mut().graceful_shutdown();
            serving.await
        }
    };
    if let Err(error) = result {
        tracing::debug!(%error, "a connection to the HTTP port failed");
    }
}

/// The port runs on diskless threads, which answer only the probes themselves. They also poll the body of each response, so
/// a body that reads data must use [`on_main_threads`] too.
async fn answer(
    mut router: Router,
    request: Request<hyper::body::Incoming>,
) -> Result<Response, Infallible> {
    if PROBES.contains(&request.uri().path()) {
        return router.call(request).await;
    }
    on_main_threads(async move { router.call(request).await }).await
}

async fn readyz(State(node): State<Arc<HttpState>>) -> Response {
    let report = node.health.report();
    let mut text = format!("{}\n", report.phase);
    for check in &report.checks {
        text += &format!("{}: {check}\n", check.name);
    }
    (status(report.phase), text).into_response()
}

async fn health(State(node): State<Arc<HttpState>>) -> Response {
    let report = node.health.report();
    let checks: serde_json::Map<_, _> = report
        .checks
        .iter()
        .map(|check| (check.name.to_owned(), check.to_string().into()))
        .collect();
    let body = serde_json::json!({
        "status": report.phase.to_string(),
        "version": env!("CARGO_PKG_VERSION"),
        "checks": checks,
    });
    (status(report.phase), [(header::CONTENT_TYPE, "application/json")], format!("{body}\n"))
        .into_response()
}

fn render(metrics: &Metrics) -> Response {
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], metrics.render())
        .into_response()
}

fn status(phase: Phase) -> StatusCode {
    match phase {
        Phase::Ready => StatusCode::OK,
        Phase::Starting | Phase::Unready | Phase::Draining => StatusCode::SERVICE_UNAVAILABLE,
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::sync::oneshot;

    use super::*;
    use crate::wait::within;
    use durahub_base::auth::{AuditLog, AuthSettings};
    use durahub_base::clock::Clock;

    /// Sends a GET request, and returns the status line and the body of the response.
    async fn get(addr: SocketAddr, path: &str) -> (String, String) {
        let mut stream = TcpStream::connect(addr).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        let read = stream.read_to_string(&mut response);
        within(format!("the server answers {path}"), read).await.unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        (head.lines().next().unwrap().to_owned(), body.to_owned())
    }

    #[tokio::test]
    async fn readiness_depends_on_the_health_checks_and_liveness_does_not() {
        let health = Health::new(&["storage"]);
        let metrics = Metrics::detached().unwrap();
        let node = HttpState {
            health: health.clone(),
            settings: HttpSettings::default(),
            is_demo: false,
            oidc: None,
            throttle: Throttle::new(Default::default(), Clock::system()),
            backend: OnceLock::new(),
            authorizer: Authorizer::start(
                AuthSettings::default(),
                AuditLog::default(),
                Clock::system(),
            )
            .await
            .unwrap(),
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let (stop, stopped) = oneshot::channel::<()>();
        let serving = tokio::spawn(serve(
            durahub_base::tls::accept(listener, None, Default::default(), durahub_base::tls::HTTP1),
            router(Arc::new(node), metrics.clone()),
            metrics,
            async { stopped.await.unwrap_or(()) },
        ));

        let alive = ("HTTP/1.1 200 OK".to_owned(), "alive\n".to_owned());
        let unavailable = "HTTP/1.1 503 Service Unavailable".to_owned();
        assert_eq!(
            get(addr, "/readyz").await,
            (unavailable.clone(), "starting\nstorage: starting\n".to_owned())
        );
        assert_eq!(get(addr, "/livez").await, alive);

        health.pass("storage");
        assert_eq!(get(addr, "/readyz").await.1, "ready\nstorage: ok\n");
        let (line, body) = get(addr, "/health").await;
        let body: serde_json::Value = serde_json::from_str(&body).unwrap();
        assert_eq!(line, "HTTP/1.1 200 OK");
        assert_eq!((&body["status"], &body["checks"]["storage"]), (&"ready".into(), &"ok".into()));
        assert_eq!(get(addr, "/").await.0, "HTTP/1.1 404 Not Found", "the dashboard is off");
        assert_eq!(get(addr, "/metrics").await.0, "HTTP/1.1 200 OK");
        assert_eq!(get(addr, "/nothing").await.0, "HTTP/1.1 404 Not Found");

        health.drain();
        assert_eq!(get(addr, "/readyz").await, (unavailable, "draining\nstorage: ok\n".to_owned()));
        assert_eq!(get(addr, "/livez").await, alive);
        stop.send(()).unwrap();
        within("the server stops", serving).await.unwrap();
    }
}
