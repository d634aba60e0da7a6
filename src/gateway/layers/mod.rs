//! The steps that every gRPC call passes before it reaches its service: metrics, authorization, deadline and limits.

mod call_metrics;
mod deadline;

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

use durahub_api::Api;
use durahub_base::admission::fair_queue::FairQueue;
use durahub_base::admission::throttle;
use durahub_base::auth::{CallRule, DEFAULT_HUB, Requirement, rpc};
use durahub_base::clock;
use durahub_base::tls::ConnectionInfo;
use durahub_engine::HubId;
use durahub_proto::ErrorReason;
use durahub_proto::peer::RejectedClient;
use futures::TryFutureExt as _;
use futures::future::BoxFuture;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderValue, Request, Response};
use tonic::service::Routes;
use tonic::{Code, Status};

use super::completions::CompletionMethod;
use super::{CallGuards, Services};
use call_metrics::CallMetrics;

/// The gRPC services. Every call passes metrics, authorization, deadline and limits before it reaches its service.
pub(crate) struct GuardedRoutes {
    guards: CallGuards,
    metrics: CallMetrics,
    /// The results of workers have a queue of their own.
    calls: FairQueue,
    services: Services,
    /// Health checks and reflection, which also work while the node starts.
    general: Routes,
}

impl GuardedRoutes {
    pub(crate) fn new(guards: CallGuards, services: Services, general: Routes) -> GuardedRoutes {
        GuardedRoutes {
            guards,
            metrics: CallMetrics::new(),
            calls: FairQueue::default(),
            services,
            general,
        }
    }
}

/// The gRPC services, as one connection uses them.
pub(crate) struct GuardedConnection {
    pub(crate) routes: Arc<GuardedRoutes>,
    pub(crate) info: ConnectionInfo,
}

impl GuardedConnection {
    pub(crate) fn call(
        self: Arc<Self>,
        request: Request<Body>,
    ) -> BoxFuture<'static, Response<Body>> {
        let GuardedRoutes { guards, services, .. } = &*self.routes;
        let (rule, headers) = (rpc(request.uri().path()), request.headers());
        // All denied calls take the general path, which writes their errors and audit lines.
        if let Some(rule) = rule
            && let Some(method) = CompletionMethod::of(rule, headers)
            && let Some(hub) = services.known_hub(headers)
            && guards.authorizer.allows_without_audit(rule, headers, &self.info)
        {
            return self.call_completion(rule, method, hub, request);
        }
        Box::pin(self.call_service(rule, request))
    }

    /// Handles an authorized completion of a worker.
    fn call_completion(
        self: Arc<Self>,
        rule: &'static CallRule,
        method: CompletionMethod,
        (api, hub): (Api, HubId),
        request: Request<Body>,
    ) -> BoxFuture<'static, Response<Body>> {
        let (began, time) = (Instant::now(), deadline::remaining_time(request.headers()));
        let (header_bytes, body) = (throttle::header_bytes(request.headers()), request.into_body());
        Box::pin(async move {
            let GuardedRoutes { guards, metrics, .. } = &*self.routes;
            let commit = async {
                let mut ids = method.id_fields();
                let skim = |piece: &[u8]| ids.push(piece);
                let (message, reservation) =
                    guards.throttle.read_completion(&self.info, header_bytes, body, skim).await?;
                method.commit(&api, hub, (message, ids), reservation).await
            };
            let mut response =
                deadline::end_after(time, pin!(commit.unwrap_or_else(Status::into_http))).await;
            add_reason(&mut response);
            metrics.of_method(rule.path).count(&response, began);
            response
        })
    }

    async fn call_service(
        self: Arc<Self>,
        rule: Option<&'static CallRule>,
        mut request: Request<Body>,
    ) -> Response<Body> {
        let GuardedRoutes { guards, metrics, calls, services, general } = &*self.routes;
        let CallGuards { authorizer, throttle, rejected, .. } = guards;
        let (began, meter) = (Instant::now(), metrics.of_method(request.uri().path()));
        let hub = request.headers().get("taskhub").cloned();
        // A person at a terminal sees the error, so a typo needs no line on the pages of other people.
        let agent = request.headers().get("x-user-agent");
        let is_command_line = agent.is_some_and(|it| it.as_bytes().starts_with(b"durahub-cli/"));
        request.extensions_mut().insert(self.info.clone());
        let respond = async |request: Request<Body>| {
            // The limits come first, so that they bound the memory of the waiting calls.
            if rule.is_some_and(waits_during_overload) {
                let headers = request.headers();
                calls.wait(|| services.known_hub(headers).map(|(_, hub)| hub)).await;
            }
            let routes = match rule {
                Some(rule) if rule.path.starts_with("/grpc.") => Ok(general.clone()),
                _ => services.get(rule).await,
            };
            match routes {
                Ok(mut routes) => {
                    let Ok(response) = routes.call(request).await;
                    response
                }
                Err(status) => status.into_http(),
            }
        };
        // The future is large. Without the box, `authorize_call` would need space for several copies of it.
        let limited = |request: Request<Body>| {
            Box::pin(async move {
                let time = deadline::remaining_time(request.headers())
                    .map(|time| time.saturating_sub(began.elapsed()));
                deadline::end_after(time, pin!(throttle.limit(rule, request, respond))).await
            })
        };
        let mut response = match rule {
            None if request.uri().path().starts_with("/durahub.v1.") => other_version().into_http(),
            _ => authorizer.authorize_call(rule, request, limited).await,
        };
        // A proxy also answers `UNAVAILABLE` if the node has executed the call (R10.7).
        if response.headers().get("grpc-status").is_some_and(|code| code == "14") {
            response.headers_mut().insert("durahub-not-executed", HeaderValue::from_static("1"));
        }
        add_reason(&mut response);
        meter.count(&response, began);
        if let Some(client) = rejected_client(rule, hub, self.info.remote.ip(), &response)
            && !is_command_line
        {
            rejected.record(client);
        }
        response
    }
}

/// The error for one of Durahub's own calls that this version does not have.
fn other_version() -> Status {
    Status::unimplemented(
        "the server has another version than this client, and does not have this call; use the durahub binary of the server's \
         version, or the REST API",
    )
}

/// A probe and an operator need a quick answer most when the node is overloaded. A worker must not wait behind new work.
fn waits_during_overload(rule: &CallRule) -> bool {
    let is_of_worker = rule.needs == Requirement::Work || rule.name() == "StreamInstanceHistory";
    !is_of_worker && !rule.is_of_operators() && !rule.path.starts_with("/grpc.")
}

/// Gives an error without a reason the general reason of its code, and limits its size (R10.14).
fn add_reason(response: &mut Response<Body>) {
    if let Some(error) = Status::from_header_map(response.headers())
        && error.code() != Code::Ok
        && error.details().is_empty()
    {
        // This cannot fail, because each text is percent-encoded.
        let _ = ErrorReason::added_to(&error).add_header(response.headers_mut());
    }
}

/// Describes a call for the dashboard if its task hub is missing, or if the call is a worker stream without permission.
fn rejected_client(
    rule: Option<&CallRule>,
    hub: Option<HeaderValue>,
    remote: IpAddr,
    response: &Response<Body>,
) -> Option<RejectedClient> {
    let status = Status::from_header_map(response.headers())?;
    let is_worker = rule?.name() == "GetWorkItems";
    // KEDA names its task hub in the request, and not in the header.
    let is_scaler = rule?.path.starts_with("/externalscaler.");
    let is_hub_missing = ErrorReason::of(&status) == ErrorReason::HubNotFound && !is_scaler;
    let is_denied = matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied);
    if !(is_hub_missing || is_worker && is_denied) {
        return None;
    }
    Some(RejectedClient {
        hub: hub.as_ref().map_or(Ok(DEFAULT_HUB), HeaderValue::to_str).ok()?.to_owned(),
        address: remote.to_canonical().to_string(),
        is_worker,
        is_hub_missing,
        reason: status.message().to_owned(),
        time: clock::scheduler_now(),
    })
}
