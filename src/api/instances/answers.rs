//! Results for which a caller can wait: the end of an orchestration, and the answer of an entity.

use std::time::Duration;

use durahub_base::admission::throttle::RequestReservation;
use durahub_engine::InstanceKey;
use durahub_engine::command::DeliveredAnswer;
use durahub_engine::read::{GetRequestKey, GetState};
use durahub_engine::state::{KeyKind, KeyRecord};
use durahub_proto::ErrorReason;
use futures::FutureExt as _;
use serde::{Deserialize, Serialize};
use tonic::{Code, Status};
use utoipa::ToSchema;

use super::started_run::StartedRun;
use crate::model::{Failure, HubView, Instance, excerpt};
use crate::{Api, PortState, WaitCondition, read_partition};

/// A call of an entity's operation.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct EntityCall {
    pub entity_id: String,
    /// Random, or a hash of the header `Idempotency-Key`.
    pub call_id: String,
    pub status: CallStatus,
    /// The result of a completed operation.
    pub output: Option<String>,
    /// The error of a failed operation.
    pub failure: Option<Failure>,
    /// Size of the output in bytes, also if it is hidden.
    #[serde(skip)]
    pub output_bytes: Option<usize>,
    /// Set if the partition may evict the answer after its delivery.
    #[serde(skip)]
    evictable: Option<DeliveredAnswer>,
}

/// Status of a call. `waiting`: the operation is queued, or a worker is executing it.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, ToSchema, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub enum CallStatus {
    Waiting,
    Completed,
    Failed,
}

/// An event that the server has accepted.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SentEvent {
    pub instance_id: String,
    /// Whether this event has started the orchestration.
    pub has_started: bool,
    /// Sentences about effects that the sender may not expect, such as dropped events. Missing if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

fn no_call(query: &GetRequestKey) -> Status {
    ErrorReason::CallNotFound.error(format!(
        "entity {} has no call {}; its answer may have expired (retention.idempotency_keys), or its task hub was deleted",
        excerpt(&query.at.instance),
        excerpt(&query.id)
    ))
}

impl HubView {
    /// Returns an orchestration as soon as it has ended. `None` if the time is over first, or if the node stops. With `run`, an
    /// orchestration that has replaced this run counts as missing.
    pub async fn result(
        &self,
        id: &str,
        run: Option<&StartedRun>,
        time: Duration,
    ) -> Result<Option<Instance>, Status> {
        let query = GetState { at: InstanceKey::new(self.id, id), payloads: true, limit: 0 };
        let reservation = RequestReservation::default();
        let wait = self.api.wait_for_state(
            &query,
            WaitCondition::Completed,
            run,
            Duration::ZERO,
            &reservation,
        );
        let Some(answer) = self.within(time, wait.boxed()).await else { return Ok(None) };
        let instance = answer?.and_then(|(answer, _)| self.answered_instance(answer));
        instance.map(Some).ok_or_else(|| self.no_instance(id))
    }

    /// Like [`HubView::result`], but returns the present state. `None` if that cannot be read within `time`.
    pub async fn present_state(
        &self,
        id: &str,
        run: Option<&StartedRun>,
        time: Duration,
    ) -> Result<Option<Instance>, Status> {
        let read = async {
            let instance = self.instance(id).await?;
            let Some(run) = run else { return Ok(Some(instance)) };
            match self.api.record(self.id, id).await? {
                Some(record) if run.is_current(&record) => Ok(Some(instance)),
                _ => self.result(id, Some(run), time).await,
            }
        };
        tokio::time::timeout(time, read.boxed()).await.unwrap_or(Ok(None))
    }

    /// Returns a call. While it has no answer, waits up to `time`.
    pub async fn call(&self, entity: &str, id: &str, time: Duration) -> Result<EntityCall, Status> {
        let query = self.query_call(entity, id)?;
        // A short wait can end before its first read, so this read decides whether the call exists and has its answer.
        let partition = self.api.0.partitions.of(self.id, &query.at.instance);
        let mut record = read_partition(partition, query.clone()).boxed().await?.record;
        if record.as_ref().is_some_and(|it| !it.is_answered())
            && let Some(answered) =
                self.within(time, self.api.wait_for_answer(&query).boxed()).await
        {
            record = answered?;
        }
        let record = record.ok_or_else(|| no_call(&query))?;
        Ok(self.call_of(query, record))
    }

    /// Like [`HubView::call`], for a call that was just accepted. An error would make the caller think that it was not,
    /// so a failed read counts as a call that still waits.
    pub async fn accepted_call(
        &self,
        entity: &str,
        id: &str,
        time: Duration,
    ) -> Result<EntityCall, Status> {
        match self.call(entity, id, time).await {
            Err(error) if error.code() != Code::NotFound => {
                Ok(self.call_of(self.query_call(entity, id)?, KeyRecord::default()))
            }
            call => call,
        }
    }

    fn query_call(&self, entity: &str, id: &str) -> Result<GetRequestKey, Status> {
        let at = InstanceKey::new(self.id, self.api.check_entity(entity)?);
        Ok(GetRequestKey { at, id: id.to_owned() })
    }

    /// Whether the node has begun to stop.
    pub fn is_stopping(&self) -> bool {
        *self.api.0.port.borrow() != PortState::Open
    }

    /// Ends a wait after `time`, or when the node begins to stop, so that the caller can continue at another node.
    pub(crate) async fn within<T>(
        &self,
        time: Duration,
        wait: impl Future<Output = T>,
    ) -> Option<T> {
        tokio::select! {
            biased;
            () = self.api.wait_until_closing() => None,
            result = wait => Some(result),
            () = tokio::time::sleep(time) => None,
        }
    }

    fn call_of(&self, query: GetRequestKey, record: KeyRecord) -> EntityCall {
        let is_generated = record.kind == KeyKind::Generated as i32;
        let expires = if is_generated && self.shows_payloads { record.expires } else { None };
        EntityCall {
            evictable: expires.map(|expires| DeliveredAnswer {
                at: query.at.clone(),
                id: query.id.clone(),
                expires,
            }),
            entity_id: query.at.instance,
            call_id: query.id,
            status: match record.failure {
                Some(_) => CallStatus::Failed,
                None if record.is_answered() => CallStatus::Completed,
                None => CallStatus::Waiting,
            },
            output_bytes: record.output.as_ref().map(|it| it.len()),
            output: self.visible(record.output),
            failure: record.failure.map(|failure| self.failure_of(failure)),
        }
    }
}

impl Api {
    /// Notes that the caller gets this answer now.
    pub fn deliver_answer(&self, mut call: EntityCall) -> EntityCall {
        if let Some(answer) = call.evictable.take() {
            self.add_delivered_answer(answer);
        }
        call
    }
}
