//! Operations on entities.

use durahub_base::input::payload;
use durahub_proto::{Text, wire};
use futures::FutureExt as _;
use serde::{Deserialize, Serialize};
use tonic::Status;
use utoipa::ToSchema;

use super::{Actor, Done, Operation, input_warnings};
use crate::Call;
use crate::actions::PurgeOptions;
use crate::instances::keyed_requests::IdempotencyKey;
use crate::model::{DeletedEntity, SCHEDULE_PREFIX, ScheduleChange, Time};

/// A call of an entity.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CallRequest {
    /// The input as text. The SDKs expect JSON in this text. A value that is no string stands for its own JSON.
    #[serde(default, deserialize_with = "payload::text_or_json")]
    pub input: Option<String>,
}

/// A signal for an entity.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SignalRequest {
    /// The input as text. The SDKs expect JSON in this text. A value that is no string stands for its own JSON.
    #[serde(default, deserialize_with = "payload::text_or_json")]
    pub input: Option<String>,
    /// The operation does not run before this time.
    pub scheduled_at: Option<Time>,
}

/// Queues an operation whose answer the entity stores.
#[derive(Clone, Debug)]
pub struct CallEntity {
    pub id: String,
    pub operation: String,
    pub request: CallRequest,
    pub key: Option<IdempotencyKey>,
}

impl Operation for CallEntity {
    /// The id of the call.
    type Output = String;

    fn call(&self) -> (Call, String) {
        (Call::CallEntity, format!("{}, {}", self.id, self.operation))
    }

    fn warnings(&self) -> Vec<String> {
        input_warnings(&self.request.input)
    }

    async fn execute(self, actor: Actor<'_>) -> Result<Done<String>, Status> {
        let hub = actor.view().await?.id;
        let input = self.request.input.map(Text::from);
        let call = actor.api.call_entity(hub, &self.id, self.operation, input, self.key);
        call.boxed().await.map(Done::new)
    }
}

#[derive(Clone, Debug)]
pub struct SignalEntity {
    pub id: String,
    pub operation: String,
    pub request: SignalRequest,
    /// The entity ignores a second signal with the same id, unless it is empty.
    pub request_id: String,
}

impl Operation for SignalEntity {
    type Output = ();

    fn call(&self) -> (Call, String) {
        (Call::SignalEntity, self.id.clone())
    }

    fn warnings(&self) -> Vec<String> {
        input_warnings(&self.request.input)
    }

    async fn execute(self, actor: Actor<'_>) -> Result<Done<()>, Status> {
        let signal = wire::SignalEntityRequest {
            instance_id: self.id,
            name: self.operation,
            input: self.request.input.map(Text::from),
            request_id: self.request_id,
            scheduled_time: self.request.scheduled_at.map(Into::into),
            ..Default::default()
        };
        actor.api.signal_entity(actor.view().await?.id, signal, None).await?;
        Ok(Done::new(()))
    }
}

/// A schedule of the SDKs is an entity.
#[derive(Clone, Debug)]
pub struct ChangeSdkSchedule {
    pub id: String,
    pub change: ScheduleChange,
}

impl Operation for ChangeSdkSchedule {
    type Output = ();

    fn call(&self) -> (Call, String) {
        (Call::SignalEntity, self.id.clone())
    }

    async fn execute(self, actor: Actor<'_>) -> Result<Done<()>, Status> {
        let hub = actor.view().await?;
        for operation in hub.schedule_operations(&self.id, self.change).await? {
            let signal = wire::SignalEntityRequest {
                instance_id: format!("{SCHEDULE_PREFIX}{}", self.id),
                name: operation.to_owned(),
                ..Default::default()
            };
            actor.api.signal_entity(hub.id, signal, None).await?;
        }
        Ok(Done::new(()))
    }
}

pub struct PurgeEntity {
    pub id: String,
}

impl Operation for PurgeEntity {
    type Output = ();

    fn call(&self) -> (Call, String) {
        (Call::PurgeInstances, self.id.clone())
    }

    async fn execute(self, actor: Actor<'_>) -> Result<Done<()>, Status> {
        let hub = actor.view().await?;
        let stored_id = hub.entity(&self.id).await?.entity.entity_id;
        let request = PurgeOptions { recursive: false }.into_wire(stored_id);
        actor.api.purge(hub.id, request, None).boxed().await?;
        Ok(Done::new(()))
    }
}

/// Unlike a purge, this refuses a locked entity. With `waiting`, it also ends the operations.
#[derive(Clone, Debug)]
pub struct DeleteEntity {
    pub id: String,
    pub waiting: bool,
}

impl Operation for DeleteEntity {
    type Output = DeletedEntity;

    fn call(&self) -> (Call, String) {
        (Call::DeleteEntity, format!("{}{}", self.id, if self.waiting { ", waiting" } else { "" }))
    }

    async fn execute(self, actor: Actor<'_>) -> Result<Done<Self::Output>, Status> {
        let hub = actor.view().await?;
        let found = hub.entity(&hub.api.check_entity(&self.id)?).await?;
        let deleted = hub.api.delete_entity(hub.id, &found.entity.entity_id, self.waiting).await?;
        let mut done = Done::new(deleted);
        done.output.has_operations |= !self.waiting && !found.operations.is_empty();
        if done.output.has_operations {
            let text = "operations still wait, and can create a new state; waiting=true ends them";
            done.warnings.push(text.to_owned());
        }
        Ok(done)
    }
}
