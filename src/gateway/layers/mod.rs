//! The steps that every gRPC call passes before it reaches its service: metrics, authorization, deadline and limits.

mod call_metrics;
mod deadline;

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use futures::future::BoxFuture;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::service::Routes;

use super::{CallGuards, Services};
use crate::auth::rpc;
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
            let CallGuards { authorizer, throttle, .. } = &*guards;
            let path = request.uri().path();
            let (rule, meter) = (rpc(path), metrics.of_method(path));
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
            Ok(response)
        })
    }
}
