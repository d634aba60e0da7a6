//! The list of locked entities, for operators. For each entity, the list names the orchestration that owns the lock and
//! the orchestrations that wait for the lock.

use durahub_proto::own;
use tonic::{Response, Status};

use crate::admission::throttle::RequestReservation;
use crate::api::Api;
use crate::api::pages::{PAGE, Slice, SliceQuery, own_page_size};
use crate::engine::read::{EntityLock, ListLocks, LockParty, LocksAnswer};
use crate::engine::state::entity_id;
use crate::engine::{HubId, ListCursor};

impl Api {
    /// Returns a page of the entities that are locked or that have waiting lock requests, ordered by id.
    pub(crate) async fn list_entity_locks(
        &self,
        hub: HubId,
        request: own::ListEntityLocksRequest,
        reservation: &RequestReservation,
    ) -> Result<Response<own::ListEntityLocksResponse>, Status> {
        let own::ListEntityLocksRequest { after, page_size, prefix } = request;
        let count = own_page_size(page_size, PAGE)?;
        // The request contains a complete entity id, or its beginning. Stored ids contain the name of the entity in
        // lower case (R5.3). Therefore a complete id is converted to the stored form. An incomplete id stays unchanged.
        let prefix = entity_id(&prefix).unwrap_or(prefix);
        let reserved = self.reserve_response(reservation).await?;
        let query = ListLocks { hub, prefix, ..Default::default() };
        let after = (!after.is_empty()).then(|| cursor(&after));
        let mut page = self.read_page(query, after, count).await?;
        let owners = page.entries.iter().flat_map(|it| &it.holder).map(|it| it.instance_id.clone());
        let ended = self.ended_owners(hub, owners.collect()).await;
        page.entries.retain_mut(|lock| {
            lock.holder.take_if(|owner| ended.contains(&owner.instance_id));
            lock.holder.is_some() || lock.waiting > 0
        });
        Ok(reserved.respond(own::ListEntityLocksResponse {
            locks: page.entries,
            next_after: page.next.map_or_else(String::new, |cursor| cursor.instance),
        }))
    }
}

impl SliceQuery for ListLocks {
    type Entry = own::EntityLock;

    fn next(&self, after: Option<ListCursor>, limit: u32) -> ListLocks {
        let after = after.map_or_else(String::new, |cursor| cursor.instance);
        ListLocks { hub: self.hub, prefix: self.prefix.clone(), after, limit }
    }

    fn slice(answer: LocksAnswer) -> Slice<own::EntityLock> {
        // A partition does not report whether it has more locks. So only an empty slice marks the end.
        let reached = answer.locks.last().map(|lock| cursor(&lock.entity));
        let rows = answer.locks.len() as u64;
        let entry = |lock: EntityLock| (cursor(&lock.entity), lock_response(lock));
        Slice { entries: answer.locks.into_iter().map(entry).collect(), reached, rows }
    }
}

/// Returns the cursor of an entity. The next page or slice can begin after this cursor.
fn cursor(entity: &str) -> ListCursor {
    ListCursor { time: 0, instance: entity.to_owned() }
}

fn lock_response(lock: EntityLock) -> own::EntityLock {
    own::EntityLock {
        entity_id: lock.entity,
        holder: lock.owner.map(party_response),
        waiting: lock.waiting,
        first_waiting: lock.first.into_iter().map(party_response).collect(),
        operations: lock.operations,
    }
}

fn party_response(party: LockParty) -> own::LockParty {
    own::LockParty {
        instance_id: party.instance,
        critical_section_id: party.section,
        since: party.since,
    }
}
