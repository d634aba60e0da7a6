//! Holds back gRPC calls until their services have started. The port opens before the node has loaded its data.
//!
//! An early call waits, because startup usually takes less than a second. If startup is blocked by missing nodes, the
//! call fails at once with `UNAVAILABLE`, and the error names these nodes. The service for operators needs no quorum,
//! so it works even while nodes are missing.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use durahub_api::Api;
use durahub_base::auth::CallRule;
use durahub_base::auth::call_authorization::hub;
use durahub_base::telemetry::health::Health;
use durahub_engine::HubId;
use durahub_http::RestForwarder;
use durahub_proto::own::handler_service_server::HandlerServiceServer;
use durahub_proto::own::repair_service_server::RepairServiceServer;
use durahub_proto::own::rest_service_server::RestServiceServer;
use durahub_proto::own::task_hub_file_service_server::TaskHubFileServiceServer;
use durahub_proto::scaler::external_scaler_server::ExternalScalerServer;
use durahub_proto::wire::task_hub_sidecar_service_server::TaskHubSidecarServiceServer;
use hyper::HeaderMap;
use tokio::sync::watch;
use tonic::Status;
use tonic::service::Routes;

use super::operators::OperatorRequests;
use super::own_services::OwnServices;
use super::scaler::ScalerService;
use super::sidecar::{SidecarService, stream_history};
use super::{encoded_streams, work_items};

/// Maximum time for which a call waits while the node starts.
const START_TIMEOUT: Duration = Duration::from_secs(5);

/// The services that need the data of the node. Clones share the same services.
#[derive(Clone)]
pub(crate) struct Services {
    /// The service for operators. `None` until the node has opened its data directory.
    operators: watch::Sender<Option<Routes>>,
    /// All other services. `None` until the metadata and the partitions work.
    routes: watch::Sender<Option<Routes>>,
    api: Arc<OnceLock<Api>>,
    health: Health,
}

impl Services {
    /// Creates the services of a starting node. Calls wait until [`Services::start`].
    pub(crate) fn new(health: Health) -> Services {
        let (operators, routes) = (watch::Sender::new(None), watch::Sender::new(None));
        Services { operators, routes, api: Arc::default(), health }
    }

    /// Starts the service for operators, which needs no quorum.
    pub(crate) fn start_operators(&self, requests: OperatorRequests) {
        self.operators.send_replace(Some(Routes::new(requests.service()).prepare()));
    }

    /// Starts all other services.
    pub(crate) fn start(&self, api: Api, rest: RestForwarder) {
        let _ = self.api.set(api.clone());
        self.routes.send_replace(Some(routes(api, rest)));
    }

    /// Returns the number of a call's task hub, if the services have started and this node knows the task hub.
    pub(super) fn known_hub(&self, headers: &HeaderMap) -> Option<(Api, HubId)> {
        let api = self.api.get()?;
        Some((api.clone(), api.known_hub(hub(headers))?))
    }

    /// Returns the services for a call. While the node starts, this function waits for them.
    ///
    /// # Errors
    /// `UNAVAILABLE` if the node waits for other nodes, or if its start takes long.
    pub(super) async fn get(&self, rule: Option<&CallRule>) -> Result<Routes, Status> {
        let is_of_operators = rule.is_some_and(CallRule::is_of_operators);
        let routes = if is_of_operators { &self.operators } else { &self.routes };
        if let Some(routes) = &*routes.borrow() {
            return Ok(routes.clone());
        }
        let (mut started, mut health) = (routes.subscribe(), self.health.subscribe());
        let started = async { started.wait_for(Option::is_some).await.ok()?.clone() };
        let obstacle = async {
            let report = health.wait_for(|report| report.obstacle().is_some()).await;
            report.ok().and_then(|report| report.obstacle()).unwrap_or_default()
        };
        let reason = tokio::select! {
            Some(routes) = started => return Ok(routes),
            obstacle = obstacle => obstacle,
            () = tokio::time::sleep(START_TIMEOUT) => "the node is still starting".to_owned(),
        };
        Err(Status::unavailable(format!("this node cannot answer calls yet: {reason}")))
    }
}

/// Creates the services for clients, workers and autoscalers.
pub(crate) fn routes(api: Api, rest: RestForwarder) -> Routes {
    // tonic does not limit the size of messages here. The throttle limits all requests (R1.24, R1.25), and the
    // `api` module limits responses.
    let sidecar = TaskHubSidecarServiceServer::new(SidecarService(api.clone()))
        .max_decoding_message_size(usize::MAX)
        .max_encoding_message_size(usize::MAX);
    let own = OwnServices { api: api.clone(), rest };
    let routes = Routes::new(sidecar)
        .add_service(RestServiceServer::new(own.clone()).max_decoding_message_size(usize::MAX))
        .add_service(
            TaskHubFileServiceServer::new(own.clone()).max_decoding_message_size(usize::MAX),
        )
        .add_service(RepairServiceServer::new(own.clone()).max_decoding_message_size(usize::MAX))
        .add_service(HandlerServiceServer::new(own).max_decoding_message_size(usize::MAX))
        .add_service(
            ExternalScalerServer::new(ScalerService(api.clone()))
                .max_decoding_message_size(usize::MAX),
        );
    let items = encoded_streams::route(api.clone(), |api, it| Box::pin(work_items::open(api, it)));
    let history = encoded_streams::route(api, |api, it| Box::pin(stream_history(api, it)));
    let router = routes
        .into_axum_router()
        .route("/TaskHubSidecarService/GetWorkItems", items)
        .route("/TaskHubSidecarService/StreamInstanceHistory", history);
    Routes::from(router).prepare()
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;
    use crate::wait::within;
    use durahub_base::auth::rpc;

    #[tokio::test]
    async fn call_waits_for_a_normal_start_and_fails_at_once_if_other_nodes_are_missing() {
        let health = Health::new(&["partitions"]);
        let services = Services::new(health.clone());
        let waiting = services.clone();
        let waiting = tokio::spawn(async move { waiting.get(None).await });
        services.routes.send_replace(Some(Routes::default()));
        assert!(within("the call continues", waiting).await.unwrap().is_ok());

        services.routes.send_replace(None);
        health.fail("partitions", "no answer from node 2");
        let refused = within("the call fails", services.get(None)).await.unwrap_err();
        assert_eq!(refused.code(), Code::Unavailable);
        assert!(refused.message().ends_with("yet: no answer from node 2"), "{refused}");

        services.operators.send_replace(Some(Routes::default()));
        let status = rpc("/durahub.peer.v1.Admin/Status");
        assert!(services.get(status).await.is_ok(), "operators need no quorum");
    }
}
