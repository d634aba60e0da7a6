//! The steps that every gRPC call passes before it reaches its service: metrics, authorization, deadline and limits.

mod call_metrics;
mod deadline;

use std::convert::Infallible;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use durahub_proto::peer::RejectedClient;
use futures::future::BoxFuture;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderValue, Request, Response};
use tonic::service::Routes;
use tonic::{Code, Status};

use super::{CallGuards, Services};
use crate::auth::{CallRule, DEFAULT_HUB, rpc};
use crate::clock;
use crate::tls::ConnectionInfo;
use call_metrics::CallMetrics;

/// The gRPC services. Every call passes metrics, authorization, deadline and limits before it reaches its service.
#[derive(Clone)]
pub(crate) struct GuardedRoutes {
    guards: Arc<CallGuards>,
    metrics: Arc<CallMetrics>,
    services: Services,
    /// Health checks and reflection, which also work while the node starts.
    general: Routes,
}

impl GuardedRoutes {
    /// Returns a function that adds metrics, authorization, deadline and limits to the gRPC services.
    pub(crate) fn around(
        guards: CallGuards,
        services: Services,
    ) -> impl Fn(Routes) -> GuardedRoutes + Clone {
        let (guards, metrics) = (Arc::new(guards), Arc::new(CallMetrics::new()));
        move |general| GuardedRoutes {
            guards: guards.clone(),
            metrics: metrics.clone(),
            services: services.clone(),
            general,
        }
    }
}

impl Service<Request<Body>> for GuardedRoutes {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let GuardedRoutes { guards, metrics, services, general } = self.clone();
        let began = Instant::now();
        Box::pin(async move {
            let CallGuards { authorizer, throttle, rejected, .. } = &*guards;
            let path = request.uri().path();
            let (rule, meter) = (rpc(path), metrics.of_method(path));
            let hub = request.headers().get("taskhub").cloned();
            let remote = request.extensions().get::<ConnectionInfo>().map(|it| it.remote.ip());
            let respond = async |request| {
                let routes = match rule {
                    Some(rule) if rule.path.starts_with("/grpc.") => Ok(general),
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
            let limited = |request: Request<Body>| async move {
                let time = deadline::remaining_time(request.headers());
                // The future is large. Without `pin!`, `end_after` would need space for two copies of it.
                deadline::end_after(time, pin!(throttle.limit(rule, request, respond))).await
            };
            let response = authorizer.authorize_call(rule, request, limited).await;
            meter.count(&response, began);
            if let Some(client) = rejected_client(rule, hub, remote, &response) {
                rejected.record(client);
            }
            Ok(response)
        })
    }
}

/// Describes a call for the dashboard if its task hub is missing, or if the call is a worker stream without permission.
fn rejected_client(
    rule: Option<&CallRule>,
    hub: Option<HeaderValue>,
    remote: Option<IpAddr>,
    response: &Response<Body>,
) -> Option<RejectedClient> {
    let status = Status::from_header_map(response.headers())?;
    let is_worker = rule?.name() == "GetWorkItems";
    // The contract prescribes the beginning of this message (R1.9).
    let is_hub_missing =
        status.code() == Code::NotFound && status.message().starts_with("Task hub not found");
    let is_denied = matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied);
    if !(is_hub_missing || is_worker && is_denied) {
        return None;
    }
    Some(RejectedClient {
        hub: hub.as_ref().map_or(Ok(DEFAULT_HUB), HeaderValue::to_str).ok()?.to_owned(),
        address: remote?.to_canonical().to_string(),
        is_worker,
        is_hub_missing,
        reason: status.message().to_owned(),
        time: clock::now(),
    })
}
