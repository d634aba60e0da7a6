//! Operations on entities (contract section 2.14): signals, reads, lists and deletion.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use durahub_base::admission::throttle::RequestReservation;
use durahub_engine::command::{DeleteEntity, PurgeEntities, RequestKey, SignalEntity};
use durahub_engine::read::{EntityListFilter, EntitySlice, GetEntity, ListEntities, ListedEntity};
use durahub_engine::state::entity_id;
use durahub_engine::time::nanos;
use durahub_engine::{Command, HubId, InstanceKey, ListCursor, Rejection, Reply};
use durahub_proto::{Text, wire};
use prost::Message as _;
use tonic::{Response, Status};

use crate::endings::purge::purged_count;
use crate::instances::keyed_requests::{id_from_key, with_key};
use crate::model::DeletedEntity;
use crate::pages::{Slice, SliceQuery, page_size, wrong_token};
use crate::{Api, open_partition, status};

/// If the ids of a signal and of its entity are longer together, a hash replaces that of the signal.
const SIGNAL_IDS_BYTES: usize = 2000;

impl Api {
    pub async fn signal_entity(
        &self,
        hub: HubId,
        mut request: wire::SignalEntityRequest,
        key: Option<RequestKey>,
    ) -> Result<(), Status> {
        request.instance_id = self.check_entity(&request.instance_id)?;
        Api::check_id_bytes("instanceId", &request.instance_id)?;
        // Durable Functions allows an empty name. Its provider then sends a note (R10.2).
        if request.name.is_empty() && request.note.is_empty() {
            return Err(Status::invalid_argument("name: must name the operation"));
        }
        let limits = self.limits();
        limits.check_name("name", &request.name).map_err(Status::invalid_argument)?;
        limits.check_name("requestId", &request.request_id).map_err(Status::invalid_argument)?;
        self.check_payload("input", request.input.as_ref())?;
        if !request.note.is_empty() {
            limits.check_note(&request.note).map_err(Status::invalid_argument)?;
        }
        // Older replicas put both ids into one key, which needs two bytes for a NUL.
        let ids = [&request.instance_id, &request.request_id]
            .map(|id| id.len() + id.matches('\0').count());
        if !request.request_id.is_empty() && ids[0] + ids[1] > SIGNAL_IDS_BYTES {
            request.request_id = id_from_key(request.request_id.as_bytes());
        }
        let entity = request.instance_id.clone();
        let command = Command::SignalEntity(SignalEntity { hub, request });
        self.propose(hub, &entity, with_key(hub, &entity, command, key)).await.map(drop)
    }

    /// Deletes the state of an entity that is not locked. `instance` is its stored id.
    pub(crate) async fn delete_entity(
        &self,
        hub: HubId,
        instance: &str,
        ends_operations: bool,
    ) -> Result<DeletedEntity, Status> {
        let command = DeleteEntity { at: InstanceKey::new(hub, instance), ends_operations };
        let mut response = DeletedEntity::default();
        loop {
            match self.submit(hub, instance, Command::DeleteEntity(command.clone())).await? {
                Ok(Reply::EntityDeleted { had_state, ended, has_more }) => {
                    response.had_state |= had_state;
                    response.ended_operations += ended;
                    if !has_more {
                        break;
                    }
                }
                // A waiting orchestration has got the lock between two commands.
                Err(Rejection::EntityLocked { .. }) if response.ended_operations > 0 => {
                    response.has_operations = true;
                    break;
                }
                Err(rejection) => return Err(status::from_rejection(rejection)),
                Ok(_) => return Err(Status::internal("the deletion has an unexpected reply")),
            }
        }
        tracing::info!(
            hub = %self.0.dispatch.hub_name(hub),
            instance,
            ended_operations = response.ended_operations,
            "entity deleted"
        );
        Ok(response)
    }

    /// Returns an entity. For clients, an entity without a state does not exist (R2.101).
    pub async fn get_entity(
        &self,
        hub: HubId,
        request: &wire::GetEntityRequest,
        reservation: &RequestReservation,
    ) -> Result<Response<wire::GetEntityResponse>, Status> {
        let instance = self.check_entity(&request.instance_id)?;
        let (at, state) = (InstanceKey::new(hub, instance), request.include_state);
        let partition = self.0.partitions.of(hub, &at.instance).clone();
        let executing = self.0.dispatch.leaders().leased_operation_count(hub, &at.instance).await;
        let executing = executing.map_err(status::from_completion_error)?;
        let reader = open_partition(&partition).await?;
        let reserved = self.reserve_response(reservation).await?;
        let answer = reader.read(GetEntity { at, state }).await;
        let answer = answer.map_err(status::from_cluster_error)?;
        let Some(mut entity) = answer.entity else {
            return Ok(Response::new(Default::default()));
        };
        self.hide_ended_owners(hub, std::slice::from_mut(&mut entity)).await;
        // The response counts only waiting operations, not those that a worker is executing (R5.9).
        let executing = i32::try_from(executing).unwrap_or(i32::MAX);
        entity.backlog_queue_size = entity.backlog_queue_size.saturating_sub(executing).max(0);
        let (bytes, limit) = (entity.encoded_len(), self.send_limit(reservation));
        if bytes > limit {
            return Err(Status::resource_exhausted(format!(
                "the state of this entity takes {bytes} bytes, the limit of a message is {limit} \
                 (limits.worker_message_bytes); read the entity without its state"
            )));
        }
        Ok(reserved.respond(wire::GetEntityResponse { exists: true, entity: Some(entity) }))
    }

    /// Returns a page of entities. If the query has a time range, the list is ordered by the time of the last change,
    /// otherwise by id.
    pub async fn query_entities(
        &self,
        hub: HubId,
        request: wire::QueryEntitiesRequest,
        reservation: &RequestReservation,
    ) -> Result<Response<wire::QueryEntitiesResponse>, Status> {
        let query = request.query.unwrap_or_default();
        let count = page_size("query.pageSize", query.page_size.unwrap_or_default())?;
        let list = EntityListFilter {
            hub,
            prefix: query.instance_id_starts_with.as_ref().map_or("", Text::as_str).to_owned(),
            from: query.last_modified_from.as_ref().map(nanos),
            to: query.last_modified_to.as_ref().map(nanos),
            include_stateless: query.include_transient,
            include_states: query.include_state,
        };
        Api::check_prefix("query.instanceIdStartsWith", &list.prefix)?;
        let by_time = list.is_by_time();
        let token = query.continuation_token.filter(|token| !token.is_empty());
        let after = token.map(|token| {
            parse_token(token.as_str(), by_time)
                .ok_or_else(|| wrong_token("query.continuationToken"))
        });
        let after = after.transpose()?;
        let reserved = self.reserve_response(reservation).await?;
        let query = ListEntities { list, ..Default::default() };
        let mut page = self.read_page(query, after, count).await?;
        page.check_size(self.send_limit(reservation), |it| &it.instance_id)?;
        self.hide_ended_owners(hub, &mut page.entries).await;
        Ok(reserved.respond(wire::QueryEntitiesResponse {
            entities: page.entries,
            continuation_token: page.next.map(|next| write_token(&next, by_time).into()),
        }))
    }

    /// Deletes the states of entities, and returns the number of deleted states (R2.90). Ignores the ids of
    /// orchestrations.
    pub(crate) async fn purge_entities(&self, hub: HubId, ids: &[String]) -> Result<usize, Status> {
        let mut count = 0;
        let ids = ids.iter().filter_map(|id| entity_id(id));
        for (partition, instances) in self.group_by_partition(hub, ids, String::as_str) {
            let command = Command::PurgeEntities(PurgeEntities { hub, instances });
            count += purged_count(crate::propose(&partition, command).await?)?;
        }
        Ok(count)
    }

    /// Converts an entity id to its stored form. Fails if the id is too long or is not an entity id.
    pub(crate) fn check_entity(&self, id: &str) -> Result<String, Status> {
        Api::check_length("instanceId", id, self.entity_id_length())?;
        entity_id(id).ok_or_else(|| {
            Status::invalid_argument(
                "instanceId: is not the id of an entity; use the form @name@key",
            )
        })
    }
}

impl SliceQuery for ListEntities {
    type Entry = wire::EntityMetadata;

    fn next(&self, after: Option<ListCursor>, limit: u32) -> ListEntities {
        ListEntities { list: self.list.clone(), after, limit }
    }

    fn slice(answer: EntitySlice) -> Slice<wire::EntityMetadata> {
        let entry = |it: ListedEntity| (it.cursor, it.entity);
        let entries = answer.entities.into_iter().map(entry).collect();
        Slice { entries, reached: answer.reached, rows: answer.rows }
    }
}

/// Creates the page token from the cursor at which the next page begins. If the list is ordered by id, the token
/// contains the entity id. If the list is ordered by time, the token contains a zero byte, the time in seconds and the
/// entity id. This format must not change, because a node of another version may receive the token.
fn write_token(cursor: &ListCursor, by_time: bool) -> String {
    let time = [&[0], cursor.time.to_be_bytes().as_slice()].concat();
    let time = if by_time { time.as_slice() } else { &[] };
    URL_SAFE_NO_PAD.encode([time, cursor.instance.as_bytes()].concat())
}

/// Decodes a page token. Returns `None` if the token belongs to a list with a different order.
fn parse_token(text: &str, by_time: bool) -> Option<ListCursor> {
    let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    let (time, id) = match (by_time, bytes.split_first()?) {
        (true, (0, rest)) => {
            let (time, id) = rest.split_first_chunk()?;
            (i64::from_be_bytes(*time), id)
        }
        (false, (1.., _)) => (0, bytes.as_slice()),
        _ => return None,
    };
    Some(ListCursor { time, instance: String::from_utf8(id.to_vec()).ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_valid_only_for_lists_with_the_same_order() {
        let cursor = |time, id: &str| ListCursor { time, instance: id.to_owned() };
        for time in [i64::MIN, -1, 0, 1_700_000_000] {
            let token = write_token(&cursor(time, "@a@\u{e9}"), true);
            assert_eq!(parse_token(&token, true), Some(cursor(time, "@a@\u{e9}")));
            assert_eq!(parse_token(&token, false), None);
        }
        let token = write_token(&cursor(7, "@a@b"), false);
        assert_eq!(parse_token(&token, false), Some(cursor(0, "@a@b")));
        assert_eq!(parse_token(&token, true), None);
        for broken in ["", "!", "AA", "AAAAAAAAAAA", "____"] {
            assert_eq!(parse_token(broken, true), None, "{broken}");
        }
    }
}
