//! `CountInstances` adds existing orchestrations to the stored counts, a few with each command.
//!
//! A partition stores no counts before the first of these commands. So replicas of older versions have the same rows
//! until all nodes are upgraded.

use crate::Event;
use crate::decide::Plan;
use crate::reply::{CommandResult, Reply};
use crate::state::CountCursor;
use crate::state::tables::{COUNT_CURSOR, INSTANCES};
use crate::view::continue_if;

/// Maximum number of records that one command reads.
const RECORDS: usize = 256;

/// A command reads no further records after this number of bytes.
const BYTES: usize = 1 << 20;

pub(crate) fn count_instances(plan: &mut Plan<'_>) -> CommandResult {
    let after = match COUNT_CURSOR.get(plan.view, ()) {
        Some(CountCursor { through: None }) => return Ok(Reply::Progress { done: true }),
        cursor => cursor.and_then(|cursor| cursor.through),
    };
    let (mut instances, mut through, mut bytes) = (Vec::new(), None, 0);
    INSTANCES.with(()).after(after).visit(plan.view, |at, record| {
        bytes += record.stored_bytes();
        if !at.is_entity() {
            instances.push((at.hub, record.status(), record.name().to_owned()));
        }
        through = (instances.len() >= RECORDS || bytes >= BYTES).then_some(at);
        continue_if(through.is_none())
    });
    let done = through.is_none();
    plan.push(Event::InstancesCounted { instances, cursor: CountCursor { through } });
    Ok(Reply::Progress { done })
}
