//! Operations on orchestrations (contract sections 2.1 to 2.6).

use std::time::Duration;

use durahub_cluster::Error;
use durahub_proto::wire;
use prost::Message as _;
use tonic::{Response, Status};

use super::{Api, open_partition, status, stopping_status};
use crate::admission::throttle::{RequestReservation, ResponseReservation};
use crate::engine::command::{Feature, RaiseEvent, Resume, Start, Suspend, Terminate};
use crate::engine::read::{self, GetHead, GetState, StateAnswer};
use crate::engine::state::is_entity;
use crate::engine::{Command, HubId, InstanceKey, Reply};
use crate::partition::reader;
use crate::partition::state_machine::{EngineView, VersionGate as _};
use crate::partition::watch::WaitCondition;

/// Maximum time that a client's call waits for an instance that does not exist (R2.36).
const UNKNOWN_WAIT: Duration = Duration::from_secs(30);
/// A call that waits for an instance needs the leader of the instance's partition. If the partition has no leader at
/// the moment, the call looks for a leader again after this pause.
const LEADER_PAUSE: Duration = Duration::from_millis(200);
/// Interval at which a call that waits for an instance reads the instance again from the local replica. Normally a
/// change notifies the call, but a replica that catches up from a snapshot sends no notifications.
const REREAD_INTERVAL: Duration = Duration::from_secs(5);

impl Api {
    pub(crate) async fn start(
        &self,
        hub: HubId,
        mut request: wire::CreateInstanceRequest,
    ) -> Result<wire::CreateInstanceResponse, Status> {
        if request.instance_id.is_empty() {
            request.instance_id = self.new_id();
        }
        self.check_id("instanceId", &request.instance_id)?;
        if is_entity(&request.instance_id) {
            return Err(Status::invalid_argument(
                "instanceId: '@name@key' is the id of an entity; choose another id for the orchestration",
            ));
        }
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
        self.limits().check_start(&request).map_err(Status::invalid_argument)?;
        let instance = request.instance_id.clone();
        let is_repeatable =
            request.execution_id.is_some() && self.0.metadata.supports(Feature::Extensions);
        let command = Command::Start(Start { hub, request, is_repeatable });
        match self.propose(hub, &instance, command).await? {
            Reply::Started { instance } => {
                Ok(wire::CreateInstanceResponse { instance_id: instance })
            }
            other => Err(Status::internal(format!("unexpected reply: {other:?}"))),
        }
    }

    pub(crate) async fn get(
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
        let limit = self.0.settings.send_bytes as u64;
        let answer = reader.read_inline(GetState { at, payloads, limit }).await;
        state_response(answer.map_err(status::from_cluster_error)?, reserved, limit)
    }

    /// Waits until an instance has started or ended. The wait for an existing instance ends at the client's deadline
    /// (R2.34). The wait for the creation of an instance ends after `UNKNOWN_WAIT`.
    ///
    /// The call fails if the partition has no leader at the beginning. If the partition loses its leader later, the
    /// call continues to wait.
    pub(crate) async fn wait(
        &self,
        hub: HubId,
        request: wire::GetInstanceRequest,
        condition: WaitCondition,
        reservation: &RequestReservation,
    ) -> Result<Response<wire::GetInstanceResponse>, Status> {
        if is_entity(&request.instance_id) {
            return Ok(no_instance());
        }
        let at = InstanceKey::new(hub, request.instance_id.clone());
        let partition = self.0.partitions.of(hub, &at.instance);
        let mut shutdown = std::pin::pin!(self.wait_for_shutdown());
        let mut unknown_timeout = std::pin::pin!(tokio::time::sleep(UNKNOWN_WAIT));
        let payloads = request.get_inputs_and_outputs;
        let (mut has_begun, mut was_known) = (false, false);
        // After a notification, the local rows contain the change. The next read then needs no new request to the leader.
        let mut last_reader = None;
        loop {
            // The call registers for notifications before it reads the instance. Otherwise it could miss a change
            // between the read and the registration.
            let mut waiter = self.0.dispatch.watchers.register(&at, condition);
            let mut is_local = false;
            let reading = async {
                let reader = match last_reader {
                    Some(reader) => reader,
                    None => reader::linearizable_reader(partition).await?,
                };
                is_local = reader.is_here();
                last_reader = is_local.then_some(reader);
                let head =
                    reader.read_inline(GetHead { at: at.clone(), steps: false }).await?.record;
                let status = head.map(|head| head.status());
                if !status.is_some_and(|status| condition.is_met_by(status)) {
                    return Ok((status, None));
                }
                let Ok(reserved) = self.reserve_response(reservation).await else {
                    return Err(Error::Stopping);
                };
                let query =
                    GetState { at: at.clone(), payloads, limit: self.0.settings.send_bytes as u64 };
                let state = reader.read_inline(query).await?;
                // Check the status again: the orchestration may have restarted or continued as new while this call was
                // waiting in `reserve_response`.
                let is_met = match &state.state {
                    Some(state) => condition.is_met_by(state.orchestration_status()),
                    // `GetState` omits a state that is too large for a message, so read the status separately.
                    None if state.too_large.is_some() => {
                        let head = reader
                            .read_inline(GetHead { at: at.clone(), steps: false })
                            .await?
                            .record;
                        head.is_some_and(|head| condition.is_met_by(head.status()))
                    }
                    // The instance was purged (R2.37).
                    None => true,
                };
                Ok((status, is_met.then_some((state, reserved))))
            };
            let is_leader_missing = match reading.await {
                Ok((_, Some((state, reserved)))) => {
                    return state_response(state, reserved, self.0.settings.send_bytes as u64);
                }
                // The instance existed at an earlier read and is now missing, so it was purged (R2.37).
                Ok((None, None)) if was_known => return Ok(no_instance()),
                Ok((status, None)) => {
                    (has_begun, was_known) = (true, was_known | status.is_some());
                    false
                }
                // The partition has no leader at the moment. The call continues to wait, because the partition will
                // elect a new leader.
                Err(Error::NotLeader { .. }) if has_begun => true,
                Err(error) => return Err(status::from_cluster_error(error)),
            };
            let change = async {
                if is_leader_missing {
                    return tokio::time::sleep(LEADER_PAUSE).await;
                }
                let status_of = |rows: &dyn durahub_cluster::Rows| {
                    read::head(&EngineView(rows), &at).map(|record| record.status())
                };
                // This node has no replica of the partition that stays up to date. Therefore the partition's leader must
                // report changes of the instance.
                if !is_local || !partition.is_voter() {
                    return self
                        .0
                        .dispatch
                        .leader_client
                        .wait_at_leader(&at, condition, was_known)
                        .await;
                }
                loop {
                    let pause = tokio::time::sleep(REREAD_INTERVAL);
                    tokio::select! {
                        () = pause => {}
                        // The replica of the partition was removed from this node, so it no longer reports changes. The
                        // call then waits for a report from the partition's leader.
                        () = partition.replica_removed() => return,
                    }
                    let Some(status) = partition.try_read_stale(status_of) else { return };
                    if !partition.is_voter()
                        || status.map_or(was_known, |status| condition.is_met_by(status))
                    {
                        return;
                    }
                }
            };
            tokio::select! {
                () = waiter.notified() => {}
                () = change => last_reader = None,
                () = &mut unknown_timeout, if !was_known => return Ok(no_instance()),
                () = &mut shutdown => return Err(stopping_status()),
            }
        }
    }

    pub(crate) async fn raise(
        &self,
        hub: HubId,
        request: wire::RaiseEventRequest,
    ) -> Result<(), Status> {
        if request.name.is_empty() {
            return Err(Status::invalid_argument(
                "name: is empty; set it to the name of the event",
            ));
        }
        self.limits().check_name("name", &request.name).map_err(Status::invalid_argument)?;
        self.check_payload("input", request.input.as_ref())?;
        let instance = request.instance_id.clone();
        let command = Command::RaiseEvent(RaiseEvent { hub, request });
        self.propose(hub, &instance, command).await.map(drop)
    }

    pub(crate) async fn terminate(
        &self,
        hub: HubId,
        request: wire::TerminateRequest,
    ) -> Result<(), Status> {
        self.check_payload("output", request.output.as_ref())?;
        let instance = request.instance_id.clone();
        let command = Command::Terminate(Terminate { hub, request });
        self.change(hub, &instance, command, "instance termination requested").await
    }

    /// Whether a recursive termination of an ended orchestration would reach a descendant that runs.
    pub(crate) async fn terminates_descendants(
        &self,
        hub: HubId,
        instance: &str,
    ) -> Result<bool, Status> {
        let (active, _) = Box::pin(self.count_descendants(hub, instance, usize::MAX)).await?;
        if active > 0 {
            self.check_upgraded(
                Feature::Families,
                "terminations of the children of an ended instance",
            )?;
        }
        Ok(active > 0)
    }

    pub(crate) async fn suspend(
        &self,
        hub: HubId,
        request: wire::SuspendRequest,
    ) -> Result<(), Status> {
        self.check_payload("reason", request.reason.as_ref())?;
        let instance = request.instance_id.clone();
        let command = Command::Suspend(Suspend { hub, request });
        self.change(hub, &instance, command, "instance suspended").await
    }

    pub(crate) async fn resume(
        &self,
        hub: HubId,
        request: wire::ResumeRequest,
    ) -> Result<(), Status> {
        self.check_payload("reason", request.reason.as_ref())?;
        let instance = request.instance_id.clone();
        let command = Command::Resume(Resume { hub, request });
        self.change(hub, &instance, command, "instance resumed").await
    }
}

/// Response for an instance that does not exist.
fn no_instance() -> Response<wire::GetInstanceResponse> {
    Response::new(wire::GetInstanceResponse::default())
}

/// Creates the response with the state of an instance. Fails if the state does not fit into a message (R1.23).
fn state_response(
    state: StateAnswer,
    reserved: ResponseReservation,
    limit: u64,
) -> Result<Response<wire::GetInstanceResponse>, Status> {
    let StateAnswer { state, too_large } = state;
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
