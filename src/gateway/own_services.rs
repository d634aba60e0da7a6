//! Durahub's own gRPC services. The command line calls them.

use std::sync::Arc;
use std::time::Duration;

use durahub_proto::own;
use durahub_proto::own::entity_repair_service_server::EntityRepairService;
use durahub_proto::own::entity_service_server::EntityService;
use durahub_proto::own::handler_service_server::HandlerService;
use durahub_proto::own::hold_service_server::HoldService;
use durahub_proto::own::instance_control_service_server::InstanceControlService;
use durahub_proto::own::instance_service_server::InstanceService;
use durahub_proto::own::retry_service_server::RetryService;
use durahub_proto::own::rule_service_server::RuleService;
use durahub_proto::own::schedule_service_server::ScheduleService;
use durahub_proto::own::task_hub_file_service_server::TaskHubFileService;
use durahub_proto::own::task_hub_health_service_server::TaskHubHealthService;
use durahub_proto::own::task_hub_service_server::TaskHubService;
use durahub_proto::own::time_service_server::TimeService;
use futures::FutureExt as _;
use serde::de::DeserializeOwned;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use super::sidecar::audit_subject;
use super::{RpcResult, empty_response, hub_name, idempotency_key, open_call};
use crate::admission::throttle::RequestReservation;
use crate::api::Api;
use crate::api::actions::{ActionRequest, CancelOptions, ResetOptions};
use crate::api::changes::{
    Actor, CallEntity, CallRequest, ControlStep, DeleteEntity, Done, InstanceAction, Operation,
    ResendActivities, SendEvent, WaiveHandler, step_subject,
};
use crate::api::hub_settings::retention_values;
use crate::api::hubs::hub_file::NewSchedules;
use crate::api::instances::keyed_requests::IdempotencyKey;
use crate::api::model::{EntityDetails, HubView, Items, StepAction, StepRequest, excerpt};
use crate::auth::{AuditSubject, Identity};

/// Implements all of Durahub's own services.
#[derive(Clone)]
pub(super) struct OwnServices(pub(super) Api);

/// Maximum number of steps in a response.
const STEPS_MAX: usize = 1000;

impl OwnServices {
    /// Opens the task hub of a call whose role may read payloads.
    pub(super) async fn view<T>(
        &self,
        request: Request<T>,
    ) -> Result<(HubView, T, RequestReservation), Status> {
        let name = hub_name(request.metadata())?.to_owned();
        let (_, request, reservation) = open_call(&self.0, request).await?;
        Ok((self.0.view(&name, true).await?, request, reservation))
    }

    /// Makes the change that `describe` reads from the message of a call. The layers have already checked the role.
    pub(super) async fn apply<T, O: Operation>(
        &self,
        request: Request<T>,
        describe: impl FnOnce(T) -> Result<O, Status>,
    ) -> Result<(HubView, Done<O::Output>, RequestReservation), Status> {
        let (headers, extensions, message) = request.into_parts();
        let change = describe(message)?;
        AuditSubject::of(&extensions).set_instance(&change.call().1);
        let user = extensions.get::<Arc<Identity>>().cloned();
        let (hub, (), reservation) =
            self.view(Request::from_parts(headers, extensions, ())).await?;
        let name = user.as_ref().map_or("", |it| &it.name);
        let cluster =
            || Err(Status::permission_denied("this connection cannot change the cluster"));
        let actor = Actor { api: &self.0, name, hub: &hub.name, cluster: &cluster };
        let done = change.execute(actor).boxed().await?;
        Ok((hub, done, reservation))
    }

    pub(super) async fn respond_with_json(
        &self,
        reservation: &RequestReservation,
        answer: impl Future<Output = Result<impl serde::Serialize, Status>>,
    ) -> RpcResult<own::JsonResponse> {
        let reserved = self.0.reserve_response(reservation).await?;
        Ok(reserved
            .respond(own::JsonResponse { json: serde_json::json!(answer.await?).to_string() }))
    }
}

/// Reads a field that contains the body of a request to the REST API.
pub(super) fn parse_json<T: DeserializeOwned>(json: &str) -> Result<T, Status> {
    let invalid = |error: serde_json::Error| {
        Status::invalid_argument(format!("json: {}", excerpt(&error.to_string())))
    };
    serde_json::from_str(json).map_err(invalid)
}

/// Returns the idempotency key from the field of a message, or else from the headers. Only a field can contain any text.
fn key_of(field: Option<&str>, headers: &MetadataMap) -> Result<Option<IdempotencyKey>, Status> {
    match field {
        Some(key) => IdempotencyKey::new(key.as_bytes()).map(Some),
        None => idempotency_key(headers),
    }
}

#[tonic::async_trait]
impl TaskHubService for OwnServices {
    async fn list_task_hubs(
        &self,
        request: Request<own::ListTaskHubsRequest>,
    ) -> RpcResult<own::ListTaskHubsResponse> {
        // The caller sees only task hubs in which it has a role.
        let identity = request.extensions().get::<Arc<Identity>>().cloned();
        let is_visible = |hub: &str| identity.as_ref().is_some_and(|it| it.has_role_in(hub));
        let reservation = RequestReservation::of(request.extensions());
        self.0.list_task_hubs(request.into_inner(), &reservation, is_visible).await
    }

    async fn set_retention(
        &self,
        request: Request<own::SetRetentionRequest>,
    ) -> RpcResult<own::SetRetentionResponse> {
        let own::SetRetentionRequest { completed, failed, terminated } = *request.get_ref();
        let values =
            retention_values([completed, failed, terminated].map(|it| Some(it?.milliseconds)));
        let task_hub = Some(self.0.set_settings(hub_name(request.metadata())?, &values).await?);
        Ok(Response::new(own::SetRetentionResponse { task_hub }))
    }

    async fn set_settings(
        &self,
        request: Request<own::SetSettingsRequest>,
    ) -> RpcResult<own::TaskHub> {
        // The call uses only the name of the task hub. A lookup of its number could create a missing task hub.
        let name = hub_name(request.metadata())?;
        self.0.set_settings(name, &request.get_ref().values).await.map(Response::new)
    }

    async fn preview_settings(
        &self,
        request: Request<own::SetSettingsRequest>,
    ) -> RpcResult<own::JsonResponse> {
        let hub = self.0.view(hub_name(request.metadata())?, false).await?;
        let reservation = RequestReservation::of(request.extensions());
        self.respond_with_json(&reservation, hub.count_expiring(&request.get_ref().values)).await
    }

    async fn list_limits(
        &self,
        request: Request<own::ListLimitsRequest>,
    ) -> RpcResult<own::ListLimitsResponse> {
        self.0.list_limits(hub_name(request.metadata())?).await.map(Response::new)
    }

    async fn set_limit(&self, request: Request<own::Limit>) -> RpcResult<own::ListLimitsResponse> {
        audit_subject(&request, |it| &it.name);
        let name = hub_name(request.metadata())?.to_owned();
        let keeps_pause = request.metadata().contains_key(durahub_proto::KEEPS_PAUSE_HEADER);
        self.0.set_limit(&name, request.into_inner(), keeps_pause).await.map(Response::new)
    }
}

#[tonic::async_trait]
impl TaskHubFileService for OwnServices {
    async fn diff_file(&self, request: Request<own::TaskHubFile>) -> RpcResult<own::JsonResponse> {
        let report = self.0.diff_file(hub_name(request.metadata())?, request.get_ref()).boxed();
        self.respond_with_json(&RequestReservation::of(request.extensions()), report).await
    }

    async fn apply_file(&self, request: Request<own::TaskHubFile>) -> RpcResult<own::JsonResponse> {
        let hub = hub_name(request.metadata())?;
        let report = self.0.apply_file(hub, request.get_ref(), NewSchedules::Active).boxed();
        self.respond_with_json(&RequestReservation::of(request.extensions()), report).await
    }

    async fn export_file(
        &self,
        request: Request<own::ExportFileRequest>,
    ) -> RpcResult<own::TaskHubFile> {
        let reserved =
            self.0.reserve_response(&RequestReservation::of(request.extensions())).await?;
        let text = self.0.export_file(hub_name(request.metadata())?).await?;
        Ok(reserved.respond(own::TaskHubFile { text, ..Default::default() }))
    }
}

#[tonic::async_trait]
impl RuleService for OwnServices {
    async fn list_rules(
        &self,
        request: Request<own::ListRulesRequest>,
    ) -> RpcResult<own::JsonResponse> {
        let target = request.get_ref().target.as_ref();
        let rules = self.0.list_rules(hub_name(request.metadata())?, target).boxed();
        self.respond_with_json(&RequestReservation::of(request.extensions()), rules).await
    }

    async fn preview_rule(
        &self,
        request: Request<own::ChangeRuleRequest>,
    ) -> RpcResult<own::JsonResponse> {
        let report = self.0.preview_rule(hub_name(request.metadata())?, request.get_ref()).boxed();
        self.respond_with_json(&RequestReservation::of(request.extensions()), report).await
    }

    async fn change_rule(
        &self,
        request: Request<own::ChangeRuleRequest>,
    ) -> RpcResult<own::JsonResponse> {
        let name = request.get_ref().target.as_ref().map_or("", |it| &it.name);
        AuditSubject::of(request.extensions()).set_instance(&format!("{name:.200}"));
        let report = self.0.change_rule(hub_name(request.metadata())?, request.get_ref()).boxed();
        self.respond_with_json(&RequestReservation::of(request.extensions()), report).await
    }
}

#[tonic::async_trait]
impl TaskHubHealthService for OwnServices {
    async fn get_health(
        &self,
        request: Request<own::GetHealthRequest>,
    ) -> RpcResult<own::JsonResponse> {
        let (hub, request, reservation) = self.view(request).await?;
        self.respond_with_json(&reservation, hub.health(request.only.as_deref())).await
    }
}

#[tonic::async_trait]
impl InstanceService for OwnServices {
    async fn list_instances(
        &self,
        request: Request<own::ListInstancesRequest>,
    ) -> RpcResult<own::ListInstancesResponse> {
        let (hub, request, reservation) = open_call(&self.0, request).await?;
        self.0.list_instances(hub, request, &reservation).await
    }

    async fn count_instances(
        &self,
        request: Request<own::CountInstancesRequest>,
    ) -> RpcResult<own::JsonResponse> {
        let (hub, request, reservation) = self.view(request).await?;
        self.respond_with_json(&reservation, hub.count(&request.query, &request.page)).await
    }

    async fn group_failures(
        &self,
        request: Request<own::GroupFailuresRequest>,
    ) -> RpcResult<own::JsonResponse> {
        let (hub, request, reservation) = self.view(request).await?;
        self.respond_with_json(&reservation, hub.failures(&request.query, None)).await
    }

    async fn get_waiting_reasons(
        &self,
        request: Request<own::GetWaitingReasonsRequest>,
    ) -> RpcResult<own::GetWaitingReasonsResponse> {
        let (hub, request, reservation) = open_call(&self.0, request).await?;
        self.0.waiting_reasons(hub, &request, &reservation).await
    }

    async fn list_workers(
        &self,
        request: Request<own::ListWorkersRequest>,
    ) -> RpcResult<own::ListWorkersResponse> {
        let (hub, _, reservation) = open_call(&self.0, request).await?;
        self.0.list_workers(hub, &reservation).await
    }

    async fn list_steps(
        &self,
        request: Request<own::ListStepsRequest>,
    ) -> RpcResult<own::JsonResponse> {
        let (hub, request, reservation) = self.view(request).await?;
        let steps = async {
            let run =
                hub.execution_with_leases(&request.instance_id, &request.execution_id).await?;
            Ok(run.page(request.from as usize, STEPS_MAX, |_| true))
        };
        self.respond_with_json(&reservation, steps).await
    }

    async fn list_executions(
        &self,
        request: Request<own::ListExecutionsRequest>,
    ) -> RpcResult<own::JsonResponse> {
        let (hub, request, reservation) = self.view(request).await?;
        let executions = async { hub.executions(&request.instance_id).await.map(Items::from) };
        self.respond_with_json(&reservation, executions).await
    }

    async fn preview_repair(
        &self,
        request: Request<own::PreviewRepairRequest>,
    ) -> RpcResult<own::JsonResponse> {
        let (hub, request, reservation) = self.view(request).await?;
        let options = request.options.unwrap_or_default();
        self.respond_with_json(
            &reservation,
            hub.preview(&request.instance_id, request.to.as_deref(), &options),
        )
        .await
    }

    async fn reset_instance(
        &self,
        request: Request<own::ResetInstanceRequest>,
    ) -> RpcResult<own::ResetInstanceResponse> {
        audit_subject(&request, |it| &it.instance_id);
        let (hub, request, _reservation) = self.view(request).await?;
        hub.api
            .reset(&hub, request.instance_id.clone(), ResetOptions::from_wire(request))
            .await
            .map(drop)
            .map(empty_response)
    }

    async fn control_step(
        &self,
        request: Request<own::ControlStepRequest>,
    ) -> RpcResult<own::ControlStepResponse> {
        let own::ControlStepRequest { instance_id, step, action, .. } = request.get_ref();
        // A call with an unknown action is audited too.
        AuditSubject::of(request.extensions()).set_instance(&step_subject(
            instance_id,
            step,
            action,
        ));
        let describe = |it: own::ControlStepRequest| {
            Ok(ControlStep { request: step_request(&it)?, id: it.instance_id, step: it.step })
        };
        Ok(Response::new(self.apply(request, describe).await?.1.output))
    }

    async fn send_event(
        &self,
        request: Request<own::SendEventRequest>,
    ) -> RpcResult<own::JsonResponse> {
        let key = key_of(request.get_ref().idempotency_key.as_deref(), request.metadata())?;
        let describe = |it: own::SendEventRequest| {
            Ok(SendEvent { request: parse_json(&it.json)?, id: it.instance_id, name: it.name, key })
        };
        let (_, sent, reservation) = self.apply(request, describe).await?;
        self.respond_with_json(&reservation, async { Ok(sent.output) }).await
    }
}

fn step_request(message: &own::ControlStepRequest) -> Result<StepRequest, Status> {
    Ok(StepRequest {
        result: message.result.clone(),
        error: message.error.clone(),
        no_retry: message.no_retry,
        revision: message.revision.clone(),
        ..StepRequest::of(StepAction::from_name(&message.action)?)
    })
}

#[tonic::async_trait]
impl InstanceControlService for OwnServices {
    async fn preview_step(
        &self,
        request: Request<own::ControlStepRequest>,
    ) -> RpcResult<own::JsonResponse> {
        let (hub, message, reservation) = self.view(request).await?;
        let request = step_request(&message)?;
        let preview = hub.preview_step(&message.instance_id, &message.step, &request).boxed();
        self.respond_with_json(&reservation, preview).await
    }

    async fn cancel_instance(
        &self,
        request: Request<own::CancelInstanceRequest>,
    ) -> RpcResult<own::CancelInstanceResponse> {
        let describe = |it: own::CancelInstanceRequest| {
            let id = it.instance_id.clone();
            Ok(InstanceAction { id, request: ActionRequest::Cancel(CancelOptions::from_wire(it)) })
        };
        let Done { warnings, no_effect, .. } = self.apply(request, describe).await?.1;
        Ok(Response::new(own::CancelInstanceResponse { warnings, was_over: no_effect.is_some() }))
    }
}

#[tonic::async_trait]
impl HoldService for OwnServices {
    async fn get_held_turn(
        &self,
        request: Request<own::GetHeldTurnRequest>,
    ) -> RpcResult<own::GetHeldTurnResponse> {
        let (hub, message, reservation) = self.view(request).await?;
        hub.held_turn(&message.instance_id, &reservation).boxed().await
    }
}

#[tonic::async_trait]
impl EntityService for OwnServices {
    async fn get_entity_details(
        &self,
        request: Request<own::GetEntityDetailsRequest>,
    ) -> RpcResult<own::JsonResponse> {
        let (hub, request, reservation) = self.view(request).await?;
        // The caller has the state from `GetEntity`. Its JSON can be several times as large as a response may be.
        let details = async {
            hub.entity(&request.entity_id).await.map(|it| EntityDetails { state: None, ..it })
        };
        self.respond_with_json(&reservation, details).await
    }

    async fn call_entity(
        &self,
        request: Request<own::CallEntityRequest>,
    ) -> RpcResult<own::JsonResponse> {
        let message = request.get_ref();
        let key = key_of(message.idempotency_key.as_deref(), request.metadata())?;
        let entity = message.entity_id.clone();
        let time = message.wait_milliseconds.map_or(Duration::MAX, Duration::from_millis);
        let describe = |it: own::CallEntityRequest| {
            let request = CallRequest { input: it.input };
            Ok(CallEntity { id: it.entity_id, operation: it.operation, request, key })
        };
        let (hub, queued, reservation) = self.apply(request, describe).await?;
        reservation.release_message();
        let call = hub.accepted_call(&entity, &queued.output.call_id, time).await?;
        self.respond_with_json(&reservation, async { Ok(hub.api.deliver_answer(call)) }).await
    }

    async fn list_entity_locks(
        &self,
        request: Request<own::ListEntityLocksRequest>,
    ) -> RpcResult<own::ListEntityLocksResponse> {
        let (hub, request, reservation) = open_call(&self.0, request).await?;
        self.0.list_entity_locks(hub, request, &reservation).await
    }
}

#[tonic::async_trait]
impl HandlerService for OwnServices {
    async fn waive_handler(
        &self,
        request: Request<own::WaiveHandlerRequest>,
    ) -> RpcResult<own::WaiveHandlerResponse> {
        let describe = |it: own::WaiveHandlerRequest| Ok(WaiveHandler { id: it.instance_id });
        let Done { output: handler_id, no_effect, warnings } =
            self.apply(request, describe).await?.1;
        let was_waived = no_effect.is_some();
        Ok(Response::new(own::WaiveHandlerResponse { handler_id, was_waived, warnings }))
    }
}

#[tonic::async_trait]
impl RetryService for OwnServices {
    async fn resend_activities(
        &self,
        request: Request<own::ResendActivitiesRequest>,
    ) -> RpcResult<own::ResendActivitiesResponse> {
        let describe = |it: own::ResendActivitiesRequest| Ok(ResendActivities { name: it.name });
        let count = self.apply(request, describe).await?.1.output.count;
        Ok(Response::new(own::ResendActivitiesResponse { count }))
    }
}

#[tonic::async_trait]
impl EntityRepairService for OwnServices {
    async fn delete_entity(
        &self,
        request: Request<own::DeleteEntityRequest>,
    ) -> RpcResult<own::DeleteEntityResponse> {
        let describe = |it: own::DeleteEntityRequest| {
            Ok(DeleteEntity { id: it.entity_id, waiting: it.waiting })
        };
        Ok(Response::new(self.apply(request, describe).await?.1.output))
    }
}

#[tonic::async_trait]
impl ScheduleService for OwnServices {
    async fn put_schedule(
        &self,
        request: Request<own::PutScheduleRequest>,
    ) -> RpcResult<own::Schedule> {
        audit_subject(&request, |it| &it.name);
        let (hub, request, reservation) = open_call(&self.0, request).await?;
        let reserved = self.0.reserve_response(&reservation).await?;
        Ok(reserved.respond(self.0.put_schedule(hub, request).await?))
    }

    async fn get_schedule(&self, request: Request<own::ScheduleName>) -> RpcResult<own::Schedule> {
        let (hub, request, reservation) = open_call(&self.0, request).await?;
        let reserved = self.0.reserve_response(&reservation).await?;
        Ok(reserved.respond(self.0.get_schedule(hub, &request.name).await?))
    }

    async fn list_schedules(
        &self,
        request: Request<own::ListSchedulesRequest>,
    ) -> RpcResult<own::ListSchedulesResponse> {
        let (hub, request, reservation) = open_call(&self.0, request).await?;
        let reserved = self.0.reserve_response(&reservation).await?;
        Ok(reserved.respond(self.0.list_schedules(hub, request).await?))
    }

    async fn pause_schedule(
        &self,
        request: Request<own::ScheduleName>,
    ) -> RpcResult<own::Schedule> {
        audit_subject(&request, |it| &it.name);
        let (hub, request, reservation) = open_call(&self.0, request).await?;
        let reserved = self.0.reserve_response(&reservation).await?;
        Ok(reserved.respond(self.0.pause_schedule(hub, &request.name, true).await?))
    }

    async fn resume_schedule(
        &self,
        request: Request<own::ScheduleName>,
    ) -> RpcResult<own::Schedule> {
        audit_subject(&request, |it| &it.name);
        let (hub, request, reservation) = open_call(&self.0, request).await?;
        let reserved = self.0.reserve_response(&reservation).await?;
        Ok(reserved.respond(self.0.pause_schedule(hub, &request.name, false).await?))
    }

    async fn trigger_schedule(
        &self,
        request: Request<own::TriggerScheduleRequest>,
    ) -> RpcResult<own::AddedRuns> {
        audit_subject(&request, |it| &it.name);
        let (hub, request, _reservation) = open_call(&self.0, request).await?;
        self.0.trigger_schedule(hub, request).await.map(Response::new)
    }

    async fn backfill_schedule(
        &self,
        request: Request<own::BackfillScheduleRequest>,
    ) -> RpcResult<own::AddedRuns> {
        audit_subject(&request, |it| &it.name);
        let (hub, request, _reservation) = open_call(&self.0, request).await?;
        self.0.backfill_schedule(hub, request).await.map(Response::new)
    }

    async fn delete_schedule(
        &self,
        request: Request<own::ScheduleName>,
    ) -> RpcResult<own::DeleteScheduleResponse> {
        audit_subject(&request, |it| &it.name);
        let (hub, request, _reservation) = open_call(&self.0, request).await?;
        self.0.delete_schedule(hub, &request.name).await.map(empty_response)
    }
}

#[tonic::async_trait]
impl TimeService for OwnServices {
    async fn advance_time(
        &self,
        request: Request<own::AdvanceTimeRequest>,
    ) -> RpcResult<own::AdvanceTimeResponse> {
        self.0.advance_time(request.into_inner()).await.map(Response::new)
    }
}
