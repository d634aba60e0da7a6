//! Serves the gRPC port. Every call passes the same steps ([`layers`](super::layers)), and then reaches one of the
//! services.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use durahub_base::admission::throttle::{self, Throttle};
use durahub_base::auth::Authorizer;
use durahub_base::telemetry::health::{Health, Phase};
use durahub_base::telemetry::rejections::RejectedClients;
use durahub_base::tls::{Connection, IncomingConnections};
use futures::{FutureExt as _, StreamExt as _};
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::body::Body;
use tonic::service::Routes;
use tonic::transport::server::Connected as _;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use super::joined_frames::JoinedFrames;
use super::layers::{GuardedConnection, GuardedRoutes};
use super::services::Services;

/// Interval between two HTTP/2 pings to an idle client.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
/// A connection without any call is closed after this time, because it would keep its place for the whole time limit of
/// a ping. A gRPC client connects again for its first call.
const FIRST_CALL_TIME: Duration = Duration::from_secs(15);
/// Time for a call that was on its way when the server began to close the connection.
const LAST_CALL_TIME: Duration = Duration::from_secs(5);
/// The server resets a stream if the client violates the protocol. After more than this number of such resets on a
/// connection, the server closes the connection.
const SERVER_RESETS_LIMIT: usize = 256;
/// Maximum size of a reflection request, in bytes. Such a request contains only a name. The library quotes an unknown name in its
/// error, which must fit into 4 KiB of headers (R10.14).
const MAX_REFLECTION_REQUEST: usize = 1 << 10;

/// Authorization and limits for all calls of the gRPC port.
pub(crate) struct CallGuards {
    pub(crate) authorizer: Authorizer,
    pub(crate) throttle: Throttle,
    pub(crate) rejected: RejectedClients,
    /// Maximum number of calls that one connection may have open.
    pub(crate) connection_streams: u32,
    /// Time limit for the answer to an HTTP/2 ping.
    pub(crate) ping_timeout: Duration,
}

/// Serves the gRPC port until the future `stopped` ends and all calls have ended.
///
/// # Errors
/// If the server fails.
pub(crate) async fn serve(
    incoming: IncomingConnections,
    services: Services,
    guards: CallGuards,
    health: Health,
    stopped: impl Future<Output = ()> + Send,
) -> anyhow::Result<()> {
    let (reporter, health_service) = tonic_health::server::health_reporter();
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(durahub_proto::DESCRIPTORS)
            .register_encoded_file_descriptor_set(durahub_proto::OWN_DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let reflection_v1 = reflection().build_v1()?.max_decoding_message_size(MAX_REFLECTION_REQUEST);
    // Older tools support only the version `v1alpha` of gRPC reflection.
    let reflection_v1alpha =
        reflection().build_v1alpha()?.max_decoding_message_size(MAX_REFLECTION_REQUEST);
    let (stream_window, connection_window) = throttle::windows(guards.connection_streams);
    let mut http2 = http2::Builder::new(TokioExecutor::new());
    http2
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .max_concurrent_streams(guards.connection_streams)
        .initial_stream_window_size(stream_window)
        .initial_connection_window_size(connection_window)
        .max_header_list_size(throttle::HEADER_BYTES)
        // These limits protect the server from two attacks: a client opens many streams and resets them at once, or it
        // causes the server to reset them. During a short stall of the node, all calls of a client can time out.
        .max_pending_accept_reset_streams(guards.connection_streams as usize)
        .max_local_error_reset_streams(SERVER_RESETS_LIMIT)
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(guards.ping_timeout);
    let general =
        Routes::new(health_service).add_service(reflection_v1).add_service(reflection_v1alpha);
    let routes = Arc::new(GuardedRoutes::new(guards, services, general.prepare()));
    let stopping = watch::Sender::new(());
    let serving = async {
        incoming
            .take_until(stopped)
            .for_each(async |connection| {
                if let Ok(connection) = connection {
                    tokio::spawn(serve_connection(
                        connection,
                        http2.clone(),
                        routes.clone(),
                        stopping.subscribe(),
                    ));
                }
            })
            .await;
        stopping.send_replace(());
        // Each connection holds a receiver.
        stopping.closed().await;
    };
    tokio::select! {
        () = serving => {}
        () = report_readiness(reporter, health) => {}
    }
    Ok(())
}

/// Serves one connection. After `stopping` has changed, the connection ends as soon as its calls have ended.
async fn serve_connection(
    connection: Connection,
    http2: http2::Builder<TokioExecutor>,
    routes: Arc<GuardedRoutes>,
    mut stopping: watch::Receiver<()>,
) {
    let client = Arc::new(GuardedConnection { routes, info: connection.connect_info() });
    let has_call = AtomicBool::new(false);
    let service = service_fn(|request: Request<Incoming>| {
        has_call.store(true, Ordering::Relaxed);
        client.clone().call(request.map(Body::new)).never_error()
    });
    let mut serving =
        pin!(http2.serve_connection(TokioIo::new(JoinedFrames::new(connection)), service));

    // tokio runs a woken task first, so the connection would write each response alone. After a yield, one write carries
    // many responses. On an idle node, the yield delays nothing.
    let mut was_waiting = false;
    let batched = poll_fn(|cx| {
        if std::mem::take(&mut was_waiting) && pin!(tokio::task::yield_now()).poll(cx).is_pending()
        {
            return Poll::Pending;
        }
        was_waiting = true;
        serving.as_mut().poll(cx)
    });
    let is_unused = sleep(FIRST_CALL_TIME).map(|()| !has_call.load(Ordering::Relaxed));
    let served = tokio::select! {
        biased;
        served = batched => served,
        true = is_unused => {
            serving.as_mut().graceful_shutdown();
            match timeout(LAST_CALL_TIME, serving.as_mut()).await {
                Err(_) if has_call.load(Ordering::Relaxed) => serving.await,
                ended => ended.unwrap_or(Ok(())),
            }
        }
        _ = stopping.changed() => {
            serving.as_mut().graceful_shutdown();
            serving.await
        }
    };
    let reason = match served {
        Ok(()) => "the connection was closed".to_owned(),
        Err(error) if error.is_timeout() => "no answer to a ping (limits.ping_timeout)".to_owned(),
        Err(error) => {
            tracing::debug!(client = %client.info.remote, %error, "a gRPC connection has failed");
            format!("{:#}", anyhow::Error::from(error))
        }
    };
    client.info.end.send_replace(Some(reason));
}

/// Reports the readiness of the node in the gRPC health service.
async fn report_readiness(reporter: HealthReporter, health: Health) {
    let mut reports = health.subscribe();
    loop {
        let is_ready = reports.borrow_and_update().phase == Phase::Ready;
        let status = if is_ready { ServingStatus::Serving } else { ServingStatus::NotServing };
        for service in ["", "TaskHubSidecarService"] {
            reporter.set_service_status(service, status).await;
        }
        if reports.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}
