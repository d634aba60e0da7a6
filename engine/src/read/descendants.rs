//! Finds the children of an orchestration's earlier generations, with the index of children by parent.

use super::inbox::first_event;
use super::{TreeNodeRef, head};
use crate::event::time_of;
use crate::state::long_keys::{child_key, hash_text};
use crate::state::tables::{CHILD_INDEX, CHILDREN_BY_PARENT};
use crate::state::{ChunkEvents, HistoryRows, InstanceKey, InstanceRecord};
use crate::view::{View, continue_if};

/// Maximum number of children that one query checks.
const ROWS: usize = 128;

/// The generations of an orchestration from its start to its current one, without the current one. A restart, or a new
/// instance with the same id, is another orchestration.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct EarlierGenerations {
    /// Id of the orchestration.
    #[prost(string, tag = "1")]
    pub(crate) instance: String,
    /// The first generation. 0 if an older version has not stored it.
    #[prost(uint64, tag = "2")]
    pub(crate) first: u64,
    /// The current generation.
    #[prost(uint64, tag = "3")]
    pub(crate) current: u64,
    /// Time of creation, in nanoseconds since the Unix epoch. It replaces an unknown `first`.
    #[prost(int64, tag = "4")]
    pub(crate) created: i64,
}

/// Requests the children in one partition that belong to earlier generations of their parent.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct GetChildren {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// The parent.
    #[prost(message, required, tag = "2")]
    pub parent: EarlierGenerations,
    /// The response begins after this id.
    #[prost(string, tag = "3")]
    pub after: String,
}

/// Response to [`GetChildren`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct ChildrenAnswer {
    /// The children, ordered by id.
    #[prost(message, repeated, tag = "1")]
    pub children: Vec<TreeNodeRef>,
    /// Value of `after` for the next query. It stays the same until the partition has built its index.
    #[prost(string, optional, tag = "2")]
    pub next: Option<String>,
}

impl GetChildren {
    pub(super) fn answer(&self, view: &dyn View) -> ChildrenAnswer {
        if !children_are_indexed(view) {
            return ChildrenAnswer { children: Vec::new(), next: Some(self.after.clone()) };
        }
        let EarlierGenerations { instance: parent, first, current, created } = &self.parent;
        let mut ids = self.ids_under(view, parent);
        ids.extend(self.ids_under(view, &hash_text(parent)));
        ids.sort();
        let next = ids.get(ROWS - 1).cloned();
        let children = ids.into_iter().take(ROWS).filter_map(|instance| {
            let record = head(view, &InstanceKey::new(self.hub, &instance))
                .filter(|record| record.parent_instance() == Some(parent))?;
            let link = record
                .parent()
                .map(|it| it.link)
                .filter(|link| (*first..*current).contains(&link.generation))?;
            (*first > 0 || record.created() >= *created).then_some(TreeNodeRef {
                instance,
                parent: Some(parent.clone()),
                link,
            })
        });
        ChildrenAnswer { children: children.collect(), next }
    }

    /// Returns the next children whose keys have `in_key` for the parent. Beside a long id, this is a hash.
    fn ids_under(&self, view: &dyn View, in_key: &str) -> Vec<String> {
        let mut ids = Vec::new();
        let rows = CHILDREN_BY_PARENT.with((self.hub, in_key));
        rows.after(Some((self.hub, in_key, &self.after))).visit(view, |(hub, _, id), ()| {
            // Another parent can have the hash as its id. Its rows must not change the pages of older versions.
            let child = InstanceKey::new(hub, id);
            if child_key(&self.parent.instance, &child).1 == in_key {
                ids.push(child.instance);
            }
            continue_if(ids.len() < ROWS)
        });
        ids
    }
}

/// Whether the index contains all children of the partition.
pub fn children_are_indexed(view: &dyn View) -> bool {
    CHILD_INDEX.get(view, ()).is_some_and(|index| index.through.is_none())
}

/// Returns the first generation of an orchestration, for the record of its next generation. `None` until all nodes know
/// this field.
pub(crate) fn first_generation(
    view: &dyn View,
    at: &InstanceKey,
    record: &InstanceRecord,
) -> Option<u64> {
    record.first_generation().or_else(|| {
        let is_unchecked = CHILD_INDEX.get(view, ())?.through.is_some_and(|through| *at > through);
        Some(if is_unchecked && has_earlier_generations(view, at, record) {
            0
        } else {
            record.generation()
        })
    })
}

/// Returns `None` if the orchestration is in its first generation.
pub(crate) fn earlier_generations(
    view: &dyn View,
    at: &InstanceKey,
    record: &InstanceRecord,
) -> Option<EarlierGenerations> {
    let first = first_generation(view, at, record).filter(|first| *first != record.generation())?;
    let (instance, current) = (at.instance.clone(), record.generation());
    Some(EarlierGenerations { instance, first, current, created: record.created() })
}

/// Whether an older version has rewound an orchestration or continued it as new. Only the first generation begins at
/// the time of creation.
pub(crate) fn has_earlier_generations(
    view: &dyn View,
    at: &InstanceKey,
    record: &InstanceRecord,
) -> bool {
    let started = match HistoryRows::of(at, record.generation()).row(view, 0) {
        Some(row) => ChunkEvents::of(row).nth(1),
        None => first_event(view, at),
    };
    record.is_rewound() || started.is_some_and(|event| time_of(&event) > record.created())
}
