//! Finds the entities that retention may delete.

use super::entity;
use crate::state::tables::{ENTITIES_BY_CHANGE, TIMERS};
use crate::state::{InstanceKey, ListCursor};
use crate::time::seconds;
use crate::view::View;

/// Whether the state of an entity may expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Idleness {
    /// The state is old, and nothing needs it.
    Idle,
    /// The state is old, but a lock, or a waiting, running or delayed operation needs it.
    Needed,
    /// The state is newer, or does not exist.
    NoOldState,
}

/// `since` is in nanoseconds since the Unix epoch.
pub fn idleness(view: &dyn View, at: &InstanceKey, since: i64) -> Idleness {
    match entity(view, at).filter(|it| it.has_state && it.modified < since) {
        None => Idleness::NoOldState,
        Some(it) if it.is_contended() || it.backlog() > 0 || !TIMERS.with(at).is_empty(view) => {
            Idleness::Needed
        }
        Some(_) => Idleness::Idle,
    }
}

/// Returns the next entities whose last change was in an earlier second than `time`, the oldest first. Reads only the index.
pub fn entities_changed_before(
    view: &dyn View,
    hub: u32,
    time: i64,
    after: Option<&ListCursor>,
    limit: usize,
) -> Vec<ListCursor> {
    let rows = ENTITIES_BY_CHANGE.with(hub).after(after.map(|after| (hub, after)));
    let keys = rows.through((hub, seconds(time) - 1)).limit(limit).keys(view);
    keys.into_iter().map(|(_, cursor)| cursor).collect()
}
