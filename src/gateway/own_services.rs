//! Durahub's own gRPC services: the REST API, and the few calls that also have messages of their own.

use std::sync::Arc;

use durahub_api::Api;
use durahub_api::actions::FamilyOptions;
use durahub_api::endings::waivers::Waiver;
use durahub_api::hubs::hub_file::NewSchedules;
use durahub_api::model::{HubView, excerpt};
use durahub_base::admission::throttle::RequestReservation;
use durahub_base::auth::Identity;
use durahub_http::RestForwarder;
use durahub_proto::own;
use durahub_proto::own::handler_service_server::HandlerService;
use durahub_proto::own::repair_service_server::RepairService;
use durahub_proto::own::rest_service_server::RestService;
use durahub_proto::own::task_hub_file_service_server::TaskHubFileService;
use futures::FutureExt as _;
use tonic::{Code, Request, Response, Status};

use super::sidecar::audit_subject;
use super::{RpcResult, hub_name, resolve_hub};

#[derive(Clone)]
pub(super) struct OwnServices {
    pub(super) api: Api,
    pub(super) rest: RestForwarder,
}

impl OwnServices {
    /// Opens the task hub of a call whose role may read payloads.
    async fn view<T: Sync>(&self, request: &Request<T>) -> Result<HubView, Status> {
        resolve_hub(&self.api, request.metadata()).await?;
        self.api.view(hub_name(request.metadata())?, true).await
    }

    async fn respond_with_json<T: Sync>(
        &self,
        request: &Request<T>,
        answer: impl Future<Output = Result<impl serde::Serialize, Status>>,
    ) -> RpcResult<own::JsonResponse> {
        let reserved =
            self.api.reserve_response(&RequestReservation::of(request.extensions())).await?;
        let json = serde_json::json!(answer.await?).to_string();
        Ok(reserved.respond(own::JsonResponse { json }))
    }
}

#[tonic::async_trait]
impl RestService for OwnServices {
    async fn call(&self, request: Request<own::RestRequest>) -> RpcResult<own::RestResponse> {
        // As in the calls of the SDKs, the header can create a task hub (`dynamic_task_hubs`).
        let (hub, identity) =
            (hub_name(request.metadata())?, request.extensions().get::<Arc<Identity>>());
        let names_hub = request.metadata().contains_key("taskhub");
        let mut missing_hub = None;
        if names_hub && identity.is_some_and(|it| it.may_read(hub)) {
            match self.api.resolve_hub(hub).await {
                Err(status) if status.code() == Code::NotFound => missing_hub = Some(status),
                resolved => _ = resolved?,
            }
        }
        // The route must audit an attempt in a missing task hub, but only this error says what to do.
        let explain =
            |status: Status| missing_hub.filter(|it| it.code() == status.code()).unwrap_or(status);
        let reservation = RequestReservation::of(request.extensions());
        let reserve = self.api.reserve_response(&reservation);
        // A wait must not keep the other calls of its connection from their responses.
        let (reserved, response) = if request.get_ref().wait_milliseconds.is_some() {
            let response = self.rest.forward(request).await.map_err(explain)?;
            (reserve.await?, response)
        } else {
            (reserve.await?, self.rest.forward(request).await.map_err(explain)?)
        };
        Ok(reserved.respond(response))
    }
}

#[tonic::async_trait]
impl TaskHubFileService for OwnServices {
    async fn diff_file(&self, request: Request<own::TaskHubFile>) -> RpcResult<own::JsonResponse> {
        let report = self.api.diff_file(hub_name(request.metadata())?, request.get_ref());
        self.respond_with_json(&request, report.boxed()).await
    }

    async fn apply_file(&self, request: Request<own::TaskHubFile>) -> RpcResult<own::JsonResponse> {
        let hub = hub_name(request.metadata())?;
        let report = self.api.apply_file(hub, request.get_ref(), NewSchedules::Active);
        self.respond_with_json(&request, report.boxed()).await
    }
}

#[tonic::async_trait]
impl RepairService for OwnServices {
    async fn plan_repair(
        &self,
        request: Request<own::RepairInstanceRequest>,
    ) -> RpcResult<own::JsonResponse> {
        let (hub, options) = (self.view(&request).await?, options_in(request.get_ref())?);
        let plan = hub.plan_repair(&request.get_ref().instance_id, &options);
        self.respond_with_json(&request, plan.boxed()).await
    }

    async fn repair_instance(
        &self,
        request: Request<own::RepairInstanceRequest>,
    ) -> RpcResult<own::JsonResponse> {
        audit_subject(&request, |it| &it.instance_id);
        let (hub, options) = (self.view(&request).await?, options_in(request.get_ref())?);
        let pass = self.api.repair_family(&hub, &request.get_ref().instance_id, &options);
        self.respond_with_json(&request, pass.boxed()).await
    }
}

fn options_in(request: &own::RepairInstanceRequest) -> Result<FamilyOptions, Status> {
    serde_json::from_str(&request.json)
        .map_err(|error| Status::invalid_argument(format!("json: {}", excerpt(&error.to_string()))))
}

#[tonic::async_trait]
impl HandlerService for OwnServices {
    async fn waive_handler(
        &self,
        request: Request<own::WaiveHandlerRequest>,
    ) -> RpcResult<own::WaiveHandlerResponse> {
        audit_subject(&request, |it| &it.instance_id);
        let hub = self.view(&request).await?;
        let Waiver { handler: handler_id, was_waived, warning } =
            self.api.waive(&hub, &request.get_ref().instance_id).boxed().await?;
        let warnings = Vec::from_iter(warning);
        Ok(Response::new(own::WaiveHandlerResponse { handler_id, was_waived, warnings }))
    }
}
