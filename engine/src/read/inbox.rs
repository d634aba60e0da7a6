//! Reads the inbox of an orchestration.

use bytes::Bytes;

use crate::state::keys::{Raw, Rows};
use crate::state::tables::{INBOX, KEPT_EVENTS};
use crate::state::{InstanceKey, InstanceRecord, Position};
use crate::view::View;

/// Events of an inbox, in order.
pub(crate) type InboxEvents = Vec<(Position, Bytes)>;

/// Returns the events of an inbox after the position `after`, without its backlog.
pub(crate) fn inbox(view: &dyn View, at: &InstanceKey, after: Option<Position>) -> InboxEvents {
    events(view, &before_backlog(at, after))
}

/// Like [`inbox`], with the backlog. Reads one event at a time, because an inbox can be larger than the memory of a command.
pub(crate) fn inbox_one_by_one(
    view: &dyn View,
    at: &InstanceKey,
    after: Option<Position>,
) -> impl Iterator<Item = (Position, Bytes)> {
    let positions = rows_after(at, after).keys(view).into_iter();
    positions.filter_map(|(at, position)| Some((position, INBOX.get(view, (at, position))?.0)))
}

/// Returns the inbox of an active orchestration, or the kept events of an ended one.
pub(crate) fn unprocessed_events(
    view: &dyn View,
    at: &InstanceKey,
    record: &InstanceRecord,
) -> Vec<Bytes> {
    match record.kept().count() {
        0 => INBOX.with(at).values(view).into_iter().map(|Raw(event)| event).collect(),
        _ => KEPT_EVENTS.with(at).values(view).into_iter().map(|Raw(event)| event).collect(),
    }
}

/// Returns the events of an inbox up to the position `through`, including it.
pub(crate) fn inbox_through(view: &dyn View, at: &InstanceKey, through: Position) -> InboxEvents {
    // The position comes from a worker.
    events(view, &INBOX.with(at).through((at, through.min(Position::BEFORE_BACKLOG))))
}

/// Returns the positions of the first `limit` events of an inbox.
pub(crate) fn inbox_positions(view: &dyn View, at: &InstanceKey, limit: usize) -> Vec<Position> {
    let keys = INBOX.with(at).limit(limit).keys(view).into_iter();
    keys.map(|(_, position)| position).collect()
}

/// Returns the first event of an inbox, unless it is in the backlog.
pub(crate) fn first_event(view: &dyn View, at: &InstanceKey) -> Option<Bytes> {
    before_backlog(at, None).first(view).map(|(_, Raw(event))| event)
}

/// Returns the position of the first inbox event after the position `after`, unless it is in the backlog.
pub(crate) fn first_position(
    view: &dyn View,
    at: &InstanceKey,
    after: Option<Position>,
) -> Option<Position> {
    before_backlog(at, after).first_key(view).map(|(_, position)| position)
}

type InboxRows = Rows<(InstanceKey, Position), Raw>;

/// The rows that a turn can contain.
pub(super) fn before_backlog(at: &InstanceKey, after: Option<Position>) -> InboxRows {
    rows_after(at, after).through((at, Position::BEFORE_BACKLOG))
}

fn rows_after(at: &InstanceKey, after: Option<Position>) -> InboxRows {
    INBOX.with(at).after(after.map(|position| (at, position)))
}

fn events(view: &dyn View, rows: &InboxRows) -> InboxEvents {
    rows.rows(view).into_iter().map(|((_, position), Raw(event))| (position, event)).collect()
}
