//! Lists the locked entities for operators, with the owner of each lock and the orchestrations that wait for it.
//!
//! The query reads an index that contains only entities with a lock or a waiting lock request. So its cost does not
//! depend on the number of other entities.

use super::entity::{entity, lock_request_at};
use super::query::{ListLocks, LocksAnswer};
use crate::state::keys::TextPrefix;
use crate::state::tables::{CONTENDED_ENTITIES, LOCK_REQUEST, LOCK_REQUESTS};
use crate::state::{InstanceKey, LockOwner};
use crate::view::View;

/// Maximum number of lock requests that a query reads for each entity.
const READ_REQUESTS: usize = 64;
/// Maximum number of lock requests that a query returns for each entity.
const RETURNED_REQUESTS: usize = 8;

/// An orchestration that owns a lock or waits for it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct LockParty {
    /// Instance id of the orchestration.
    #[prost(string, tag = "1")]
    pub instance: String,
    /// Id that the worker gave to the critical section.
    #[prost(string, tag = "2")]
    pub section: String,
    /// Time at which the orchestration got the lock or began to wait for it, in nanoseconds since the Unix epoch. 0
    /// if the time is unknown.
    #[prost(int64, tag = "3")]
    pub since: i64,
}

/// An entity that is locked or has waiting lock requests.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct EntityLock {
    /// Id of the entity.
    #[prost(string, tag = "1")]
    pub entity: String,
    /// Owner of the lock. Unset if the entity is not locked.
    #[prost(message, optional, tag = "2")]
    pub owner: Option<LockParty>,
    /// Number of waiting lock requests.
    #[prost(uint32, tag = "3")]
    pub waiting: u32,
    /// The oldest waiting lock requests, in queue order. The query examines only 64 requests per entity. If more are
    /// waiting, some of the oldest may be missing here.
    #[prost(message, repeated, tag = "4")]
    pub first: Vec<LockParty>,
    /// Number of waiting operations.
    #[prost(uint32, tag = "5")]
    pub operations: u32,
}

impl ListLocks {
    pub(super) fn answer(&self, view: &dyn View) -> LocksAnswer {
        let rows = CONTENDED_ENTITIES.with((self.hub, TextPrefix(&self.prefix)));
        let rows = rows.after(Some((self.hub, &self.after))).limit(self.limit as usize);
        LocksAnswer { locks: rows.keys(view).into_iter().filter_map(|at| lock(view, at)).collect() }
    }
}

fn lock(view: &dyn View, at: InstanceKey) -> Option<EntityLock> {
    let record = entity(view, &at)?;
    let operations = record.backlog();
    let party = |LockOwner { orchestration, section, .. }, since| LockParty {
        instance: orchestration.instance,
        section,
        since,
    };
    let requests = LOCK_REQUESTS.with((&at, LOCK_REQUEST)).limit(READ_REQUESTS);
    let mut positions = requests.values(view);
    positions.sort_unstable();
    positions.truncate(RETURNED_REQUESTS);
    let first = positions.into_iter().filter_map(|position| lock_request_at(view, &at, position));
    Some(EntityLock {
        first: first.map(|request| party(request.owner, request.since)).collect(),
        entity: at.instance,
        owner: record.lock.map(|lock| party(lock.owner, lock.since)),
        waiting: record.lock_requests,
        operations,
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::state::message::{MessageBody, ReleaseMessage};
    use crate::state::{GenerationRef, LockRequest};
    use crate::tests::counting_partition::{CountedRows, SECOND, deliver_message};

    fn entity_locks(
        view: &dyn View,
        hub: u32,
        prefix: &str,
        after: &str,
        limit: u32,
    ) -> Vec<EntityLock> {
        let (prefix, after) = (prefix.to_owned(), after.to_owned());
        ListLocks { hub, prefix, after, limit }.answer(view).locks
    }

    fn request(instance: &str, entity: &str) -> LockRequest {
        let owner = GenerationRef { instance: instance.into(), generation: 1 };
        let owner =
            LockOwner { orchestration: owner, section: format!("s-{instance}"), request: 1 };
        LockRequest { owner, set: vec![entity.into()], ..Default::default() }
    }

    #[test]
    fn locks_are_listed_with_owners_and_waiting_orchestrations() {
        let mut rows = BTreeMap::new();
        let party = |instance: &str, since| LockParty {
            instance: instance.into(),
            section: format!("s-{instance}"),
            since: since * SECOND,
        };
        // The lock requests arrive in an order that differs from the order of the instance ids. The list must show them
        // in the order of arrival.
        for (number, instance) in (1..).zip(["o1", "z", "y"]) {
            deliver_message(
                &mut rows,
                number,
                "@a@1",
                MessageBody::Lock(request(instance, "@a@1")),
            );
        }
        deliver_message(&mut rows, 4, "@b@1", MessageBody::Lock(request("o2", "@b@1")));
        let locks = entity_locks(&rows, 1, "", "", 9);
        let a = EntityLock {
            entity: "@a@1".into(),
            owner: Some(party("o1", 1)),
            waiting: 2,
            first: vec![party("z", 2), party("y", 3)],
            operations: 0,
        };
        assert_eq!((locks.len(), &locks[0]), (2, &a));
        assert_eq!(entity_locks(&rows, 1, "", "", 1), [a]);
        assert_eq!(entity_locks(&rows, 1, "", "@a@1", 9), locks[1..]);
        assert_eq!(entity_locks(&rows, 1, "@b", "", 9), locks[1..]);
        assert_eq!(entity_locks(&rows, 1, "@a", "@b", 9), []);
        assert_eq!(entity_locks(&rows, 2, "", "", 9), []);

        for (number, instance) in (5..).zip(["o1", "z"]) {
            let LockRequest { owner, set, index, .. } = request(instance, "@a@1");
            let release = ReleaseMessage { owner, set, index };
            deliver_message(&mut rows, number, "@a@1", MessageBody::Release(release));
        }
        let [lock, _] = entity_locks(&rows, 1, "", "", 9).try_into().expect("both are held");
        assert_eq!((lock.owner, lock.waiting, lock.first), (Some(party("y", 6)), 0, vec![]));
        for (number, (instance, entity)) in (7..).zip([("y", "@a@1"), ("o2", "@b@1")]) {
            let LockRequest { owner, set, index, .. } = request(instance, entity);
            let release = ReleaseMessage { owner, set, index };
            deliver_message(&mut rows, number, entity, MessageBody::Release(release));
        }
        let counted = CountedRows::new(&rows);
        assert_eq!((entity_locks(&counted, 1, "", "", 9), counted.reads()), (vec![], 0));
    }
}
