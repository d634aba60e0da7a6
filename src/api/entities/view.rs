//! Entities, their queues and their locks.

use std::collections::BTreeMap;
use std::time::Duration;

use durahub_base::admission::throttle::RequestReservation;
use durahub_base::input::choice::most_similar;
use durahub_engine::read::{EntityListFilter, ListEntities};
use durahub_engine::state::{CLIENT_CALLER, entity_id};
use durahub_proto::wire::history_event::EventType;
use durahub_proto::{ErrorReason, Text, wire};
use durahub_runtime::policy::idle_entities::{self, IdleRules};
use futures::FutureExt as _;
use prost::Message as _;
use serde::{Deserialize, Serialize};
use tonic::Status;
use utoipa::ToSchema;

use crate::model::{Count, HubView, Items, Lock, Time, excerpt};
use crate::pages::wrong_token;
use crate::read_partition;

/// Time limit and page size of the search for a misspelt name.
const SPELLING_TIME: Duration = Duration::from_secs(1);
const SPELLING_SAMPLE: usize = 10;

pub use durahub_engine::state::entity_name;

/// Maximum number of queued operations in an answer.
const OPERATIONS_MAX: usize = 50;

/// A count reads at most this many slices of each partition.
const COUNTED_SLICES: usize = 20;

/// An entity.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Entity {
    /// The id has the form `@name@key`.
    pub entity_id: String,
    /// Null if the entity has no state.
    pub state_bytes: Option<usize>,
    /// Null before the first operation has run.
    pub last_modified_at: Option<Time>,
    /// Number of operations that wait or run.
    pub waiting_operations: i32,
    /// The orchestration that owns the lock.
    pub locked_by: Option<String>,
}

/// An entity with its state, its queue and its lock.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct EntityDetails {
    pub entity: Entity,
    pub state: Option<String>,
    /// The first 50 operations in the order of their execution. Delayed signals come last.
    pub operations: Vec<QueuedOperation>,
    pub lock: Option<Lock>,
    /// Null if no signal has failed.
    pub failed_signals: Option<FailedSignals>,
    /// Sentences for people: which worker executes the first operation, or why none does. Null if no operation can run.
    pub waiting_reason: Option<String>,
}

/// The number of failed signals of an entity, and the last one. A signal has no caller that could receive its error.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct FailedSignals {
    pub count: u64,
    pub last_at: Time,
    pub operation: String,
    pub error_type: String,
    /// Beginning of the message. Null if the caller may not see payloads.
    pub error_message: Option<String>,
}

/// An operation that waits for an entity.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct QueuedOperation {
    pub name: String,
    /// Beginning of the input.
    pub input: Option<String>,
    /// The orchestration that waits for the result. Null for a signal, and for the call of a client.
    pub caller: Option<String>,
    /// Set if a client has called the operation.
    pub call_id: Option<String>,
    pub sent_at: Time,
    /// Time before which a delayed signal does not run.
    pub due_at: Option<Time>,
}

/// The result of a deletion.
#[derive(Default, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeletedEntity {
    pub had_state: bool,
    pub ended_operations: u32,
    /// Whether operations still wait. They can create a new state.
    pub has_operations: bool,
}

impl From<&wire::EntityMetadata> for Entity {
    fn from(entity: &wire::EntityMetadata) -> Entity {
        Entity {
            entity_id: entity.instance_id.clone(),
            state_bytes: entity.serialized_state.as_ref().map(Text::len),
            last_modified_at: entity.last_modified_time.map(Time::from).filter(|time| time.0 > 0),
            waiting_operations: entity.backlog_queue_size,
            locked_by: entity.locked_by.clone().map(String::from),
        }
    }
}

impl HubView {
    /// Returns the entities whose ids begin with `prefix`, in the order of their ids.
    pub async fn entities(
        &self,
        prefix: &str,
        page: &str,
        limit: usize,
    ) -> Result<Items<Entity>, Status> {
        let Items { items, next } = self.entities_with_states(prefix, page, limit).await?;
        Ok(Items { items: items.iter().map(Entity::from).collect(), next })
    }

    pub(crate) async fn entities_with_states(
        &self,
        prefix: &str,
        page: &str,
        limit: usize,
    ) -> Result<Items<wire::EntityMetadata>, Status> {
        let query = Some(wire::EntityQuery {
            instance_id_starts_with: Some(stored_prefix(prefix).into()),
            include_state: true,
            include_transient: true,
            page_size: Some(limit as i32),
            continuation_token: Some(page.into()),
            ..Default::default()
        });
        let reservation = RequestReservation::default();
        let answer = match self
            .api
            .query_entities(self.id, wire::QueryEntitiesRequest { query }, &reservation)
            .boxed()
            .await
        {
            Err(status) if status.code() == tonic::Code::InvalidArgument => {
                return Err(wrong_token("page"));
            }
            answer => answer?.into_inner(),
        };
        Ok(Items { items: answer.entities, next: answer.continuation_token.map(String::from) })
    }

    /// Warns if new settings give a time to a name without entities, and a similar name has some.
    pub(crate) async fn misspelt_entities(
        &self,
        changes: &BTreeMap<String, String>,
    ) -> Vec<String> {
        let names = changes.iter().filter(|(_, time)| !time.is_empty());
        let names = names.filter_map(|(setting, _)| setting.strip_prefix(idle_entities::PREFIX));
        let mut warnings = Vec::new();
        for name in names.filter(|name| !name.contains('*')) {
            // A partition without a leader must not prevent the change.
            if let Ok(Some(similar)) =
                tokio::time::timeout(SPELLING_TIME, self.similar_entity_name(name)).await
            {
                warnings.push(format!("no entity has the name {name}; did you mean {similar}?"));
            }
        }
        warnings
    }

    /// No index lists the names. So this looks at the first entities that share a beginning with `name`, the longest one first.
    async fn similar_entity_name(&self, name: &str) -> Option<String> {
        let ends = name.char_indices().map(|(end, _)| end).chain([name.len()]).rev();
        for prefix in
            std::iter::once(format!("@{name}@")).chain(ends.map(|end| format!("@{}", &name[..end])))
        {
            let found = self.entities_with_states(&prefix, "", SPELLING_SAMPLE).await.ok()?.items;
            if let Some(similar) =
                most_similar(name, found.iter().filter_map(|it| entity_name(&it.instance_id)))
            {
                return (similar != name).then(|| similar.to_owned());
            }
        }
        None
    }

    /// Counts the entities that new settings would delete at once. It includes those that a delayed signal keeps.
    ///
    /// For example, a change from 30 to 7 days counts the entities whose last use was between these two times.
    pub(crate) async fn count_idle_entities(
        &self,
        changes: &BTreeMap<String, String>,
    ) -> Result<Count, Status> {
        let settings = self.api.read_hub(&self.name).await?.unwrap_or_default().settings;
        let (old, new) = (IdleRules::of(&settings), IdleRules::after(&settings, changes));
        let mut total = Count::default();
        if old == new {
            return Ok(total);
        }
        // No rule deletes an entity that was used within the shortest time, so the list can omit it.
        let Some(shortest) = new.times().pop_first() else {
            return Ok(total);
        };
        let now = self.api.now();
        let before = |time: Duration| now.saturating_sub(time.as_nanos() as i64);
        let expires = |rules: &IdleRules, entity: &wire::EntityMetadata| {
            let modified = Time::from(entity.last_modified_time.unwrap_or_default()).0;
            let is_unused = entity.backlog_queue_size == 0 && entity.locked_by.is_none();
            is_unused
                && rules.time_of(&entity.instance_id).is_some_and(|time| modified < before(time))
        };
        for partition in self.api.0.partitions.all() {
            let list =
                EntityListFilter { hub: self.id, to: Some(before(shortest)), ..Default::default() };
            let mut query = ListEntities { list, after: None, limit: u32::MAX };
            for _ in 0..COUNTED_SLICES {
                let slice = read_partition(partition, query.clone()).await?;
                let entities = slice.entities.iter().map(|it| &it.entity);
                total.count +=
                    entities.filter(|it| expires(&new, it) && !expires(&old, it)).count() as u64;
                query.after = slice.reached;
                if query.after.is_none() {
                    break;
                }
            }
            // This count has no further pages. The field only says that it is incomplete.
            total.next = total.next.or_else(|| query.after.map(|_| String::new()));
        }
        Ok(total)
    }

    pub async fn entity(&self, id: &str) -> Result<EntityDetails, Status> {
        let missing = || {
            ErrorReason::EntityNotFound.error(format!(
                "entity {} does not exist in task hub {}",
                excerpt(id),
                self.name
            ))
        };
        let id = entity_id(id).ok_or_else(missing)?;
        let details = self.details(&id).await?;
        if details.entity.is_none() && details.waiting.is_empty() {
            return Err(missing());
        }
        // An entity with only delayed signals has no record yet.
        let mut entity =
            wire::EntityMetadata { instance_id: id.clone(), ..details.entity.unwrap_or_default() };
        self.api.hide_ended_owners(self.id, std::slice::from_mut(&mut entity)).await;
        let operations =
            details.waiting.into_iter().take(OPERATIONS_MAX).filter_map(|it| self.operation(it));
        let operations: Vec<_> = operations.collect();
        let waiting_reason = match operations.first() {
            Some(first) if entity.backlog_queue_size > 0 => {
                self.api.explain_entity(self.id, &id, &first.name).boxed().await
            }
            _ => None,
        };
        Ok(EntityDetails {
            operations,
            waiting_reason,
            lock: self.locks(&id, "", 1).await?.items.pop().filter(|lock| lock.entity_id == id),
            entity: Entity::from(&entity),
            state: self.visible(entity.serialized_state),
            failed_signals: details.failed_signals.map(|it| FailedSignals {
                count: it.count,
                last_at: Time(it.time),
                operation: it.operation,
                error_type: it.error_type,
                error_message: self.visible(Some(it.error_message)),
            }),
        })
    }

    fn operation(&self, event: bytes::Bytes) -> Option<QueuedOperation> {
        let event = wire::HistoryEvent::decode(event).ok()?;
        let (name, input, due, caller, call_id) = match event.event_type? {
            EventType::EntityOperationSignaled(it) => {
                (it.operation, it.input, it.scheduled_time, None, None)
            }
            EventType::EntityOperationCalled(it) => {
                let caller = it.parent_instance_id.filter(|id| id.as_str() != CLIENT_CALLER);
                let call_id = if caller.is_none() { it.parent_execution_id } else { None };
                (it.operation, it.input, it.scheduled_time, caller, call_id)
            }
            _ => return None,
        };
        Some(QueuedOperation {
            name: excerpt(&name).to_owned(),
            input: self.visible(input.as_ref().map(|input| excerpt(input.as_str()))),
            caller: caller.map(String::from),
            call_id: call_id.map(String::from),
            sent_at: event.timestamp.unwrap_or_default().into(),
            due_at: due.map(Time::from),
        })
    }
}

/// Converts `Account`, `@Acc` or `@Account@4` to the beginning of a stored id, whose name is in lower case (R5.3).
pub(super) fn stored_prefix(prefix: &str) -> String {
    let prefix = format!("@{}", prefix.strip_prefix('@').unwrap_or(prefix));
    entity_id(&prefix).unwrap_or_else(|| prefix.to_lowercase())
}
