//! `TaskHubSidecarService`, the gRPC service of the SDKs. Each method finds the task hub of the call and calls a method
//! of [`Api`].

use durahub_api::{Api, WaitCondition, WorkKind, call_spans};
use durahub_base::auth::AuditSubject;
use durahub_proto::wire::task_hub_sidecar_service_server::TaskHubSidecarService;
use durahub_proto::{ErrorReason, KEY_HEADER, wire};
use futures::StreamExt as _;
use futures::stream::Empty;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use super::completions::sdk_habits;
use super::encoded_streams::Messages;
use super::{RpcResult, call_key, empty_response, hub_name, key_in, open_call, resolve_hub};

/// Implements `TaskHubSidecarService`, the gRPC service of the SDKs.
pub(super) struct SidecarService(pub(super) Api);

/// Adds the id of a request's instance, schedule or limit to the audit record of the call.
pub(super) fn audit_subject<T>(request: &Request<T>, id: impl FnOnce(&T) -> &str) -> AuditSubject {
    let subject = AuditSubject::of(request.extensions());
    subject.set_instance(id(request.get_ref()));
    subject
}

/// Returns the W3C trace context that an instrumented gRPC client sends as a header.
fn trace_header(headers: &MetadataMap) -> Option<&str> {
    headers.get("traceparent").and_then(|value| value.to_str().ok())
}

/// Whether the gRPC library of the client has sent this call before.
fn is_retry(headers: &MetadataMap) -> bool {
    headers.contains_key("grpc-previous-rpc-attempts")
}

/// Waits for an instance. The result for a missing instance depends on the SDK (R2.36).
///
/// The .NET SDK gets `NOT_FOUND`, because it cannot handle a response without a state. All other SDKs get a response
/// with `exists: false`, because one of them would retry an error forever.
async fn wait_for_instance(
    api: &Api,
    request: Request<wire::GetInstanceRequest>,
    condition: WaitCondition,
) -> RpcResult<wire::GetInstanceResponse> {
    let habits = sdk_habits(request.metadata().as_ref());
    let (hub, request, reservation) = open_call(api, request).await?;
    let instance = habits.needs_error_for_missing_instance.then(|| request.instance_id.clone());
    let response = api.wait(hub, request, condition, &reservation).await?;
    match instance {
        Some(instance) if !response.get_ref().exists => Err(ErrorReason::InstanceNotFound
            .error(format!("orchestration instance not found: {instance}"))),
        _ => Ok(response),
    }
}

/// Answers `StreamInstanceHistory` with encoded chunks.
pub(super) async fn stream_history(
    api: Api,
    request: Request<wire::StreamInstanceHistoryRequest>,
) -> RpcResult<Messages<Vec<u8>>> {
    let (hub, request, reservation) = open_call(&api, request).await?;
    Ok(Response::new(api.history(hub, request, &reservation).await?.boxed()))
}

#[tonic::async_trait]
impl TaskHubSidecarService for SidecarService {
    async fn hello(&self, _: Request<()>) -> RpcResult<()> {
        let mut response = Response::new(());
        self.0.extensions().announce(&mut response);
        let headers = response.metadata_mut();
        headers.insert(durahub_proto::ENTITY_ID_LENGTH_HEADER, self.0.entity_id_length().into());
        headers.insert(durahub_proto::KNOWS_KEYS_HEADER, 1.into());
        Ok(response)
    }

    async fn start_instance(
        &self,
        request: Request<wire::CreateInstanceRequest>,
    ) -> RpcResult<wire::CreateInstanceResponse> {
        let subject = audit_subject(&request, |request| &request.instance_id);
        let hub = resolve_hub(&self.0, request.metadata()).await?;
        let key = call_key(&self.0, "start", &request)?;
        let span = self.0.start_span(hub, request.get_ref(), trace_header(request.metadata()));
        let is_retry = is_retry(request.metadata());
        let response = self.0.start(hub, request.into_inner(), key, is_retry).await;
        call_spans::end(span, &response, |response| Some(&response.instance_id));
        let response = response?;
        subject.set_instance(&response.instance_id);
        Ok(Response::new(response))
    }

    async fn get_instance(
        &self,
        request: Request<wire::GetInstanceRequest>,
    ) -> RpcResult<wire::GetInstanceResponse> {
        let (hub, request, reservation) = open_call(&self.0, request).await?;
        self.0.get(hub, &request, &reservation).await
    }

    async fn wait_for_instance_start(
        &self,
        request: Request<wire::GetInstanceRequest>,
    ) -> RpcResult<wire::GetInstanceResponse> {
        wait_for_instance(&self.0, request, WaitCondition::Started).await
    }

    async fn wait_for_instance_completion(
        &self,
        request: Request<wire::GetInstanceRequest>,
    ) -> RpcResult<wire::GetInstanceResponse> {
        wait_for_instance(&self.0, request, WaitCondition::Completed).await
    }

    async fn raise_event(
        &self,
        request: Request<wire::RaiseEventRequest>,
    ) -> RpcResult<wire::RaiseEventResponse> {
        let hub = resolve_hub(&self.0, request.metadata()).await?;
        match key_in(request.metadata(), KEY_HEADER)? {
            Some(key) => Box::pin(self.0.raise_once(hub, request.into_inner(), key)).await,
            None => self.0.raise(hub, request.into_inner()).await,
        }
        .map(empty_response)
    }

    async fn terminate_instance(
        &self,
        request: Request<wire::TerminateRequest>,
    ) -> RpcResult<wire::TerminateResponse> {
        audit_subject(&request, |request| &request.instance_id);
        let hub = resolve_hub(&self.0, request.metadata()).await?;
        let key = call_key(&self.0, "terminate", &request)?;
        self.0.terminate(hub, request.into_inner(), key).await.map(empty_response)
    }

    async fn suspend_instance(
        &self,
        request: Request<wire::SuspendRequest>,
    ) -> RpcResult<wire::SuspendResponse> {
        audit_subject(&request, |request| &request.instance_id);
        let hub = resolve_hub(&self.0, request.metadata()).await?;
        let key = call_key(&self.0, "suspend", &request)?;
        self.0.suspend(hub, request.into_inner(), key).await.map(empty_response)
    }

    async fn resume_instance(
        &self,
        request: Request<wire::ResumeRequest>,
    ) -> RpcResult<wire::ResumeResponse> {
        audit_subject(&request, |request| &request.instance_id);
        let hub = resolve_hub(&self.0, request.metadata()).await?;
        let key = call_key(&self.0, "resume", &request)?;
        self.0.resume(hub, request.into_inner(), key).await.map(empty_response)
    }

    type StreamInstanceHistoryStream = Empty<Result<wire::HistoryChunk, Status>>;

    /// The router sends this call to [`stream_history`].
    async fn stream_instance_history(
        &self,
        _: Request<wire::StreamInstanceHistoryRequest>,
    ) -> RpcResult<Self::StreamInstanceHistoryStream> {
        Err(Status::internal("the route of StreamInstanceHistory is missing"))
    }

    type GetWorkItemsStream = Empty<Result<wire::WorkItem, Status>>;

    /// The router sends this call to [`work_items`](super::work_items).
    async fn get_work_items(
        &self,
        _: Request<wire::GetWorkItemsRequest>,
    ) -> RpcResult<Self::GetWorkItemsStream> {
        Err(Status::internal("the route of GetWorkItems is missing"))
    }

    async fn complete_orchestrator_task(
        &self,
        request: Request<wire::OrchestratorResponse>,
    ) -> RpcResult<wire::CompleteTaskResponse> {
        let habits = sdk_habits(request.metadata().as_ref());
        let (hub, request, reservation) = open_call(&self.0, request).await?;
        self.0.complete_turn(hub, request, habits, reservation).await.map(empty_response)
    }

    async fn complete_activity_task(
        &self,
        request: Request<wire::ActivityResponse>,
    ) -> RpcResult<wire::CompleteTaskResponse> {
        let (hub, request, reservation) = open_call(&self.0, request).await?;
        self.0.complete_activity(hub, request, reservation).await.map(empty_response)
    }

    async fn abandon_task_activity_work_item(
        &self,
        request: Request<wire::AbandonActivityTaskRequest>,
    ) -> RpcResult<wire::AbandonActivityTaskResponse> {
        let hub = resolve_hub(&self.0, request.metadata()).await?;
        let token = &request.get_ref().completion_token;
        self.0.abandon(hub, WorkKind::Activity, token).await.map(empty_response)
    }

    async fn abandon_task_orchestrator_work_item(
        &self,
        request: Request<wire::AbandonOrchestrationTaskRequest>,
    ) -> RpcResult<wire::AbandonOrchestrationTaskResponse> {
        let hub = resolve_hub(&self.0, request.metadata()).await?;
        let token = &request.get_ref().completion_token;
        self.0.abandon(hub, WorkKind::Turn, token).await.map(empty_response)
    }

    async fn abandon_task_entity_work_item(
        &self,
        request: Request<wire::AbandonEntityTaskRequest>,
    ) -> RpcResult<wire::AbandonEntityTaskResponse> {
        let hub = resolve_hub(&self.0, request.metadata()).await?;
        let token = &request.get_ref().completion_token;
        self.0.abandon(hub, WorkKind::Entity, token).await.map(empty_response)
    }

    async fn complete_entity_task(
        &self,
        request: Request<wire::EntityBatchResult>,
    ) -> RpcResult<wire::CompleteTaskResponse> {
        let (hub, request, reservation) = open_call(&self.0, request).await?;
        self.0.complete_batch(hub, request, reservation).await.map(empty_response)
    }

    async fn rewind_instance(
        &self,
        request: Request<wire::RewindInstanceRequest>,
    ) -> RpcResult<wire::RewindInstanceResponse> {
        audit_subject(&request, |request| &request.instance_id);
        let hub = resolve_hub(&self.0, request.metadata()).await?;
        self.0.rewind(hub, request.into_inner()).await.map(drop).map(empty_response)
    }

    async fn restart_instance(
        &self,
        request: Request<wire::RestartInstanceRequest>,
    ) -> RpcResult<wire::RestartInstanceResponse> {
        audit_subject(&request, |request| &request.instance_id);
        let hub = resolve_hub(&self.0, request.metadata()).await?;
        let is_retry = is_retry(request.metadata());
        self.0.restart(hub, request.into_inner(), is_retry).await.map(Response::new)
    }

    async fn query_instances(
        &self,
        request: Request<wire::QueryInstancesRequest>,
    ) -> RpcResult<wire::QueryInstancesResponse> {
        let (hub, request, reservation) = open_call(&self.0, request).await?;
        self.0.query(hub, request, &reservation).await
    }

    async fn list_instance_ids(
        &self,
        request: Request<wire::ListInstanceIdsRequest>,
    ) -> RpcResult<wire::ListInstanceIdsResponse> {
        let (hub, request, reservation) = open_call(&self.0, request).await?;
        self.0.list_ids(hub, request, &reservation).await
    }

    async fn purge_instances(
        &self,
        request: Request<wire::PurgeInstancesRequest>,
    ) -> RpcResult<wire::PurgeInstancesResponse> {
        audit_subject(&request, |request| match &request.request {
            Some(wire::purge_instances_request::Request::InstanceId(id)) => id,
            _ => "",
        });
        let hub = resolve_hub(&self.0, request.metadata()).await?;
        let key = call_key(&self.0, "purge", &request)?;
        self.0.purge(hub, request.into_inner(), key).await.map(Response::new)
    }

    async fn create_task_hub(
        &self,
        request: Request<wire::CreateTaskHubRequest>,
    ) -> RpcResult<wire::CreateTaskHubResponse> {
        let name = hub_name(request.metadata())?;
        self.0.create_task_hub(name, request.get_ref().recreate_if_exists).await.map(empty_response)
    }

    async fn delete_task_hub(
        &self,
        request: Request<wire::DeleteTaskHubRequest>,
    ) -> RpcResult<wire::DeleteTaskHubResponse> {
        let name = hub_name(request.metadata())?;
        self.0.delete_task_hub(name).await.map(empty_response)
    }

    async fn signal_entity(
        &self,
        request: Request<wire::SignalEntityRequest>,
    ) -> RpcResult<wire::SignalEntityResponse> {
        let hub = resolve_hub(&self.0, request.metadata()).await?;
        let key = call_key(&self.0, "signal", &request)?;
        let span = self.0.signal_span(hub, request.get_ref(), trace_header(request.metadata()));
        let response = self.0.signal_entity(hub, request.into_inner(), key).await;
        call_spans::end(span, &response, |_| None);
        response.map(empty_response)
    }

    async fn get_entity(
        &self,
        request: Request<wire::GetEntityRequest>,
    ) -> RpcResult<wire::GetEntityResponse> {
        let (hub, request, reservation) = open_call(&self.0, request).await?;
        self.0.get_entity(hub, &request, &reservation).await
    }

    async fn query_entities(
        &self,
        request: Request<wire::QueryEntitiesRequest>,
    ) -> RpcResult<wire::QueryEntitiesResponse> {
        let (hub, request, reservation) = open_call(&self.0, request).await?;
        self.0.query_entities(hub, request, &reservation).await
    }

    async fn clean_entity_storage(
        &self,
        request: Request<wire::CleanEntityStorageRequest>,
    ) -> RpcResult<wire::CleanEntityStorageResponse> {
        resolve_hub(&self.0, request.metadata()).await?;
        // The server deletes empty entities and releases locks immediately, so there is nothing to clean (R2.103).
        Ok(Response::new(wire::CleanEntityStorageResponse::default()))
    }

    async fn skip_graceful_orchestration_terminations(
        &self,
        request: Request<wire::SkipGracefulOrchestrationTerminationsRequest>,
    ) -> RpcResult<wire::SkipGracefulOrchestrationTerminationsResponse> {
        let hub = resolve_hub(&self.0, request.metadata()).await?;
        self.0.force_terminate(hub, request.into_inner()).await.map(Response::new)
    }
}
