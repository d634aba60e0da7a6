//! Lists of entities (R2.102).
//!
//! A list is ordered by entity id. If the filter contains a time range, the list is ordered by the time of the last
//! change. The engine returns a list in slices, so that one query reads a limited number of rows.
//!
//! In a list by time, an entity that changes moves to the end of the list. A client that reads the list page by page
//! can therefore receive an entity twice, but never misses one.

use std::ops::ControlFlow;

use durahub_proto::{Text, wire};

use super::entity::{entity, entity_state};
use super::query::ListEntities;
use crate::state::keys::TextPrefix;
use crate::state::tables::{ENTITIES, ENTITIES_BY_CHANGE};
use crate::state::{EntityRecord, InstanceKey, ListCursor};
use crate::time::{seconds, timestamp};
use crate::view::{View, continue_if};

/// Maximum number of rows that a slice reads.
const SLICE_ROWS: u64 = 512;
/// A slice ends when its entity states have reached this size in bytes.
const SLICE_BYTES: usize = 1 << 20;

/// Conditions for a list of entities. An entity must meet all of them.
#[derive(Clone, PartialEq, prost::Message)]
pub struct EntityListFilter {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// Prefix of the entity ids.
    #[prost(string, tag = "2")]
    pub prefix: String,
    /// Lists only entities whose last change was at this time or later, in nanoseconds since the Unix epoch.
    #[prost(int64, optional, tag = "3")]
    pub from: Option<i64>,
    /// Lists only entities whose last change was at this time or earlier, in nanoseconds since the Unix epoch.
    #[prost(int64, optional, tag = "4")]
    pub to: Option<i64>,
    /// Whether the list also contains entities without a state.
    #[prost(bool, tag = "5")]
    pub include_stateless: bool,
    /// Whether the list contains the states of the entities.
    #[prost(bool, tag = "6")]
    pub include_states: bool,
}

impl EntityListFilter {
    /// Whether the list is ordered by the time of the last change. Otherwise it is ordered by id.
    pub fn is_by_time(&self) -> bool {
        self.from.is_some() || self.to.is_some()
    }

    fn matches(&self, at: &InstanceKey, record: &EntityRecord) -> bool {
        (record.has_state || self.include_stateless)
            && at.instance.starts_with(&self.prefix)
            && self.from.is_none_or(|from| record.modified >= from)
            && self.to.is_none_or(|to| record.modified <= to)
    }
}

/// A part of a list of entities.
#[derive(Clone, PartialEq, prost::Message)]
pub struct EntitySlice {
    /// The entities, in the order of the list.
    #[prost(message, repeated, tag = "1")]
    pub entities: Vec<ListedEntity>,
    /// The next slice begins after this cursor. `None` if the list has no further entities.
    #[prost(message, optional, tag = "2")]
    pub reached: Option<ListCursor>,
    /// Number of rows that the query has read. State rows do not count.
    #[prost(uint64, tag = "3")]
    pub rows: u64,
}

/// An entity in a list.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ListedEntity {
    /// Position of the entity in the list: its id and, in a list by time, the time of its last change in seconds.
    #[prost(message, required, tag = "1")]
    pub cursor: ListCursor,
    /// The entity as clients see it.
    #[prost(message, required, tag = "2")]
    pub entity: wire::EntityMetadata,
}

impl ListEntities {
    pub(super) fn answer(&self, view: &dyn View) -> EntitySlice {
        let ListEntities { list, after, limit } = self;
        let (after, limit) = (after.as_ref(), *limit as usize);
        let (mut slice, mut bytes) = (EntitySlice::default(), 0);
        let mut read = |cursor: ListCursor, at: &InstanceKey, record: &EntityRecord, rows: u64| {
            slice.rows += rows;
            if list.matches(at, record) {
                let entity = metadata(view, at, record, list.include_states);
                bytes += entity.serialized_state.as_ref().map_or(0, Text::len);
                slice.entities.push(ListedEntity { cursor: cursor.clone(), entity });
            }
            let is_full =
                slice.entities.len() >= limit || slice.rows >= SLICE_ROWS || bytes >= SLICE_BYTES;
            slice.reached = is_full.then_some(cursor);
            continue_if(!is_full)
        };
        if list.is_by_time() {
            let mut rows =
                ENTITIES_BY_CHANGE.with(list.hub).after(after.map(|after| (list.hub, after)));
            if let Some(from) = list.from {
                rows = rows.from((list.hub, seconds(from)));
            }
            if let Some(to) = list.to {
                rows = rows.through((list.hub, seconds(to)));
            }
            rows.visit(view, |(hub, cursor), ()| {
                let at = InstanceKey::new(hub, cursor.instance.clone());
                let Some(record) = entity(view, &at) else { return ControlFlow::Continue(()) };
                read(cursor, &at, &record, 2)
            });
        } else {
            let rows = ENTITIES.with((list.hub, TextPrefix(&list.prefix)));
            rows.after(after.map(|after| (list.hub, &after.instance))).visit(view, |at, record| {
                read(ListCursor { time: 0, instance: at.instance.clone() }, &at, &record, 1)
            });
        }
        slice
    }
}

/// Returns an entity as clients see it (R2.100). The number of waiting operations includes those that a worker is
/// executing. If `state` is `true`, the result contains the state.
pub(crate) fn metadata(
    view: &dyn View,
    at: &InstanceKey,
    record: &EntityRecord,
    state: bool,
) -> wire::EntityMetadata {
    let lock = record.lock.as_ref();
    wire::EntityMetadata {
        instance_id: at.instance.clone(),
        last_modified_time: Some(timestamp(record.modified)),
        backlog_queue_size: i32::try_from(record.backlog()).unwrap_or(i32::MAX),
        locked_by: lock.map(|lock| lock.owner.orchestration.instance.as_str().into()),
        serialized_state: if state && record.has_state { entity_state(view, at) } else { None },
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;

    use super::*;
    use crate::read::{deletable_rows, entity_ranges};
    use crate::state::keys::Raw;
    use crate::state::tables::{ENTITY_STATES, REQUEST_IDS};
    use crate::tests::counting_partition::CountedRows;
    use crate::view::Changes;

    fn write(changes: Changes) -> BTreeMap<Vec<u8>, Bytes> {
        changes.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
    }

    fn rows() -> BTreeMap<Vec<u8>, Bytes> {
        let mut rows = Changes::new();
        for (number, (id, has_state)) in
            [("@a@", true), ("@a@1", true), ("@a@2", false), ("@a@3", true), ("@b@1", true)]
                .into_iter()
                .enumerate()
        {
            for hub in [1, 2] {
                let at = InstanceKey::new(hub, id);
                let modified = number as i64 * 1_000_000_010;
                let record = EntityRecord { has_state, modified, ..Default::default() };
                ENTITIES.put(&mut rows, &at, &record);
                ENTITY_STATES.put(&mut rows, &at, &Raw(Bytes::from(id.as_bytes())));
                REQUEST_IDS.put(&mut rows, (hub, 1u32, id, "r"), &());
                ENTITIES_BY_CHANGE.put(&mut rows, (hub, seconds(modified), id), &());
            }
        }
        write(rows)
    }

    fn entities(
        view: &dyn View,
        list: &EntityListFilter,
        after: Option<&ListCursor>,
        limit: u32,
    ) -> EntitySlice {
        ListEntities { list: list.clone(), after: after.cloned(), limit }.answer(view)
    }

    fn ids(slice: &EntitySlice) -> Vec<&str> {
        slice.entities.iter().map(|it| it.entity.instance_id.as_str()).collect()
    }

    #[test]
    fn a_list_contains_the_matching_entities_in_the_order_of_ids() {
        let (rows, list) = (rows(), EntityListFilter { hub: 1, ..Default::default() });
        let all = |list: &EntityListFilter| {
            let slice = entities(&rows, list, None, 100);
            assert_eq!(slice.reached, None);
            ids(&slice).join(" ")
        };
        assert_eq!(all(&list), "@a@ @a@1 @a@3 @b@1");
        assert_eq!(
            all(&EntityListFilter { include_stateless: true, ..list.clone() }),
            "@a@ @a@1 @a@2 @a@3 @b@1"
        );
        assert_eq!(
            all(&EntityListFilter { prefix: "@a@".into(), hub: 1, ..Default::default() }),
            "@a@ @a@1 @a@3"
        );
        assert_eq!(
            all(&EntityListFilter { prefix: "@A@".into(), hub: 1, ..Default::default() }),
            ""
        );
        let (from, to) = (Some(1_000_000_010), Some(3_000_000_030));
        assert_eq!(all(&EntityListFilter { from, to, ..list.clone() }), "@a@1 @a@3", "inclusive");
        let with =
            entities(&rows, &EntityListFilter { include_states: true, ..list.clone() }, None, 1);
        assert_eq!(with.entities[0].entity.serialized_state, Some("@a@".into()));
        assert_eq!(entities(&rows, &list, None, 1).entities[0].entity.serialized_state, None);
    }

    #[test]
    fn the_next_slice_begins_after_the_cursor() {
        let cursor = |id: &str| ListCursor { time: 0, instance: id.to_owned() };
        let (rows, list) =
            (rows(), EntityListFilter { hub: 1, prefix: "@a@".into(), ..Default::default() });
        let first = entities(&rows, &list, None, 1);
        assert_eq!((ids(&first), first.reached.clone()), (vec!["@a@"], Some(cursor("@a@"))));
        let second = entities(&rows, &list, Some(&cursor("@a@")), 2);
        let reached = Some(cursor("@a@3"));
        assert_eq!((ids(&second), second.reached.clone()), (vec!["@a@1", "@a@3"], reached));
        let last = entities(&rows, &list, Some(&cursor("@a@3")), 2);
        assert_eq!((ids(&last).len(), last.reached), (0, None));
        let before = entities(&rows, &list, Some(&cursor("@")), 9);
        assert_eq!(ids(&before).len(), 3, "a token from before the prefix");
    }

    /// The cost of a page depends on the size of the page and not on the number of entities in the task hub.
    #[test]
    fn a_page_by_time_reads_about_as_many_rows_as_it_returns() {
        const MILLI: i64 = 1_000_000;
        let mut rows = Changes::new();
        for number in 0..20_000_i64 {
            // The ids are assigned so that the order by id differs from the order by time. There are 20 entities per
            // second.
            let at = InstanceKey::new(1, format!("@a@{:05}", number * 7_919 % 20_000));
            let modified = number * 50 * MILLI;
            let record = EntityRecord { has_state: true, modified, ..Default::default() };
            ENTITIES.put(&mut rows, &at, &record);
            ENTITIES_BY_CHANGE.put(&mut rows, (at.hub, seconds(modified), &at.instance), &());
        }
        let rows = write(rows);
        let list = EntityListFilter {
            hub: 1,
            from: Some(500_025 * MILLI),
            to: Some(510_025 * MILLI),
            ..Default::default()
        };
        let (mut after, mut found, mut reads) = (None, Vec::new(), 0);
        loop {
            let counted = CountedRows::new(&rows);
            let slice = entities(&counted, &list, after.as_ref(), 50);
            reads += counted.reads();
            // Besides the returned entities, a query reads only entities from the first and the last second of the time
            // range.
            assert!(counted.reads() <= 2 * (slice.entities.len() + 40), "{}", counted.reads());
            found.extend(slice.entities.into_iter().map(|it| it.cursor));
            after = slice.reached;
            if after.is_none() {
                break;
            }
        }
        assert_eq!(found.len(), 200, "ten seconds of them, the ends inclusive");
        assert!(found.is_sorted_by(|a, b| a < b), "each once, by second and id");
        assert!(reads <= 2 * (200 + 40), "{reads}");

        let none = EntityListFilter { from: Some(2_000_000 * MILLI), ..list };
        let counted = CountedRows::new(&rows);
        assert_eq!(entities(&counted, &none, None, 50), EntitySlice::default());
        assert_eq!(counted.reads(), 0);
    }

    #[test]
    fn the_rows_of_a_task_hub_are_found_in_parts() {
        let mut rows = rows();
        let find = |rows: &BTreeMap<Vec<u8>, Bytes>| {
            deletable_rows(rows, &entity_ranges(1), 3, usize::MAX).keys
        };
        for _ in 0..7 {
            let found = find(&rows);
            assert!(found.len() <= 3);
            found.iter().for_each(|key| drop(rows.remove(key)));
        }
        assert_eq!(find(&rows), Vec::<Vec<u8>>::new());
        assert_eq!(rows.len(), 20, "the other hub keeps its own");
    }
}
