//! Operations on orchestrations (contract sections 2.1 to 2.6).

use durahub_base::admission::throttle::{RequestReservation, ResponseReservation};
use durahub_engine::command::{Feature, RaiseEvent, RequestKey, Resume, Start, Suspend, Terminate};
use durahub_engine::read::{GetState, StateAnswer};
use durahub_engine::state::is_entity;
use durahub_engine::{Command, HubId, InstanceKey, Reply};
use durahub_proto::wire;
use prost::Message as _;
use tonic::{Response, Status};

use super::keyed_requests::with_key;
use crate::{Api, open_partition, status};

impl Api {
    pub async fn start(
        &self,
        hub: HubId,
        mut request: wire::CreateInstanceRequest,
        key: Option<RequestKey>,
        is_retry: bool,
    ) -> Result<wire::CreateInstanceResponse, Status> {
        if request.instance_id.is_empty() {
            request.instance_id = self.new_id();
        }
        self.check_start(hub, &request)?;
        self.check_repeating_start(hub, &request).await?;
        let is_repeatable = request.execution_id.is_some();
        // A key shows for certain whether an earlier attempt has arrived.
        let is_retry = is_retry && key.is_none() && self.supports(Feature::RetriedStarts);
        let start = Start { hub, request, is_repeatable, is_retry, ..Default::default() };
        match self.submit_start(start, key).await?.map_err(status::from_rejection)? {
            Reply::Started { instance } => {
                Ok(wire::CreateInstanceResponse { instance_id: instance })
            }
            other => Err(Status::internal(format!("unexpected reply: {other:?}"))),
        }
    }

    pub(crate) fn check_orchestration_id(&self, id: &str) -> Result<(), Status> {
        self.check_id("instanceId", id)?;
        Api::check_id_bytes("instanceId", id)?;
        if is_entity(id) {
            return Err(Status::invalid_argument(
                "instanceId: '@name@key' is the id of an entity; choose another id for the orchestration",
            ));
        }
        Ok(())
    }

    pub(crate) fn check_start(
        &self,
        hub: HubId,
        request: &wire::CreateInstanceRequest,
    ) -> Result<(), Status> {
        self.0.dispatch.task_queue_tag().check(hub, &request.tags);
        self.check_orchestration_id(&request.instance_id)?;
        if request.name.is_empty() {
            return Err(Status::invalid_argument(
                "name: is empty; set it to the name of the orchestration",
            ));
        }
        if let Some(execution) = &request.execution_id {
            // The length of the execution id is limited, because each work item of the instance contains this id
            // (R1.23).
            self.check_id("executionId", execution.as_str())?;
        }
        self.limits().check_start(request).map_err(Status::invalid_argument)
    }

    pub async fn get(
        &self,
        hub: HubId,
        request: &wire::GetInstanceRequest,
        reservation: &RequestReservation,
    ) -> Result<Response<wire::GetInstanceResponse>, Status> {
        // Calls for orchestrations never return entities (R2.104).
        if is_entity(&request.instance_id) {
            return Ok(no_instance());
        }
        let at = InstanceKey::new(hub, request.instance_id.clone());
        let payloads = request.get_inputs_and_outputs;
        let partition = self.0.partitions.of(hub, &at.instance);
        let reader = open_partition(partition).await?;
        let reserved = self.reserve_response(reservation).await?;
        let limit = self.send_limit(reservation) as u64;
        let answer = reader.read_inline(GetState { at, payloads, limit }).await;
        state_response(answer.map_err(status::from_cluster_error)?, reserved, limit)
    }

    pub async fn raise(&self, hub: HubId, request: wire::RaiseEventRequest) -> Result<(), Status> {
        self.check_event(&request)?;
        let instance = request.instance_id.clone();
        let command = Command::RaiseEvent(RaiseEvent { hub, request });
        self.propose(hub, &instance, command).await.map(drop)
    }

    pub(crate) fn check_event(&self, request: &wire::RaiseEventRequest) -> Result<(), Status> {
        if request.name.is_empty() {
            return Err(Status::invalid_argument(
                "name: is empty; set it to the name of the event",
            ));
        }
        self.limits().check_name("name", &request.name).map_err(Status::invalid_argument)?;
        self.check_payload("input", request.input.as_ref())
    }

    pub async fn terminate(
        &self,
        hub: HubId,
        request: wire::TerminateRequest,
        key: Option<RequestKey>,
    ) -> Result<(), Status> {
        self.check_payload("output", request.output.as_ref())?;
        let instance = request.instance_id.clone();
        let command = Command::Terminate(Terminate { hub, request });
        let command = with_key(hub, &instance, command, key);
        self.change(hub, &instance, command, "instance termination requested").await
    }

    pub async fn suspend(
        &self,
        hub: HubId,
        request: wire::SuspendRequest,
        key: Option<RequestKey>,
    ) -> Result<(), Status> {
        self.check_payload("reason", request.reason.as_ref())?;
        let instance = request.instance_id.clone();
        let command = Command::Suspend(Suspend { hub, request });
        let command = with_key(hub, &instance, command, key);
        self.change(hub, &instance, command, "instance suspended").await
    }

    pub async fn resume(
        &self,
        hub: HubId,
        request: wire::ResumeRequest,
        key: Option<RequestKey>,
    ) -> Result<(), Status> {
        self.check_payload("reason", request.reason.as_ref())?;
        let instance = request.instance_id.clone();
        let command = Command::Resume(Resume { hub, request });
        let command = with_key(hub, &instance, command, key);
        self.change(hub, &instance, command, "instance resumed").await
    }
}

/// Response for an instance that does not exist.
pub(crate) fn no_instance() -> Response<wire::GetInstanceResponse> {
    Response::new(wire::GetInstanceResponse::default())
}

/// Creates the response with the state of an instance. Fails if the state does not fit into a message (R1.23).
pub(crate) fn state_response(
    state: StateAnswer,
    reserved: ResponseReservation,
    limit: u64,
) -> Result<Response<wire::GetInstanceResponse>, Status> {
    let StateAnswer { state, too_large, .. } = state;
    let answer = wire::GetInstanceResponse { exists: state.is_some(), orchestration_state: state };
    let bytes = too_large.unwrap_or_else(|| answer.encoded_len() as u64);
    if bytes > limit {
        return Err(Status::resource_exhausted(format!(
            "the state of this instance takes {bytes} bytes, the limit of a message is {limit} \
             (limits.worker_message_bytes); read the instance without inputs and outputs"
        )));
    }
    Ok(reserved.respond(answer))
}
