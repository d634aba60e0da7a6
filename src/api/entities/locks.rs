//! The list of locked entities, for operators. For each entity, the list names the orchestration that owns the lock and
//! the orchestrations that wait for the lock.

use durahub_engine::ListCursor;
use durahub_engine::read::{self, EntityLock, ListLocks, LocksAnswer};
use futures::FutureExt as _;
use serde::{Deserialize, Serialize};
use tonic::Status;
use utoipa::ToSchema;

use super::view::stored_prefix;
use crate::model::{HubView, Items, Time};
use crate::pages::{Slice, SliceQuery};

/// The lock of an entity.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Lock {
    pub entity_id: String,
    /// Null while the entity executes operations that arrived before the first lock request.
    pub owner: Option<LockParty>,
    pub waiting_count: u32,
    /// The first waiting orchestrations, in the order in which they get the lock.
    pub waiting: Vec<LockParty>,
    /// Number of operations that wait for the entity, including those of the owner.
    pub waiting_operations: u32,
}

/// An orchestration that owns a lock or waits for it.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct LockParty {
    pub instance_id: String,
    /// The id that the worker has chosen.
    pub critical_section_id: String,
    pub since: Option<Time>,
}

impl HubView {
    /// Returns the locks of the entities whose ids begin with `prefix`, in the order of these ids.
    pub async fn locks(
        &self,
        prefix: &str,
        page: &str,
        limit: usize,
    ) -> Result<Items<Lock>, Status> {
        let query = ListLocks { hub: self.id, prefix: stored_prefix(prefix), ..Default::default() };
        let after = (!page.is_empty()).then(|| cursor(page));
        let page = self.api.read_page(query, after, limit).boxed().await?;
        let owners = page.entries.iter().flat_map(|it| &it.owner).map(|it| it.instance.clone());
        let ended = self.api.ended_owners(self.id, owners.collect()).boxed().await;
        let locks = page.entries.into_iter().map(|lock| Lock {
            entity_id: lock.entity,
            owner: lock.owner.filter(|it| !ended.contains(&it.instance)).map(party),
            waiting_count: lock.waiting,
            waiting: lock.first.into_iter().map(party).collect(),
            waiting_operations: lock.operations,
        });
        let items = locks.filter(|it| it.owner.is_some() || it.waiting_count > 0).collect();
        Ok(Items { items, next: page.next.map(|cursor| cursor.instance) })
    }
}

impl SliceQuery for ListLocks {
    type Entry = EntityLock;

    fn next(&self, after: Option<ListCursor>, limit: u32) -> ListLocks {
        let after = after.map_or_else(String::new, |cursor| cursor.instance);
        ListLocks { hub: self.hub, prefix: self.prefix.clone(), after, limit }
    }

    fn slice(answer: LocksAnswer) -> Slice<EntityLock> {
        // A partition does not report whether it has more locks. So only an empty slice marks the end.
        let reached = answer.locks.last().map(|lock| cursor(&lock.entity));
        let rows = answer.locks.len() as u64;
        let entry = |lock: EntityLock| (cursor(&lock.entity), lock);
        Slice { entries: answer.locks.into_iter().map(entry).collect(), reached, rows }
    }
}

/// Returns the cursor of an entity. The next page or slice can begin after this cursor.
fn cursor(entity: &str) -> ListCursor {
    ListCursor { time: 0, instance: entity.to_owned() }
}

fn party(party: read::LockParty) -> LockParty {
    let since = (party.since > 0).then_some(Time(party.since));
    LockParty { instance_id: party.instance, critical_section_id: party.section, since }
}
