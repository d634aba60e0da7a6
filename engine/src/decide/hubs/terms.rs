//! `IndexTerms` adds existing orchestrations to the search index, a few with each command.
//!
//! A partition has no index before the first of these commands. So replicas of older versions have the same rows until all
//! nodes are upgraded.

use bytes::Bytes;

use crate::Event;
use crate::decide::Plan;
use crate::reply::{CommandResult, Reply};
use crate::state::TermIndex;
use crate::state::tables::{INSTANCES, TERM_INDEX};
use crate::state::terms::term_rows;
use crate::view::continue_if;

/// A command reads no further records after it has added this number of rows, or read this number of bytes.
const ROWS: usize = 512;
const BYTES: usize = 1 << 20;

pub(crate) fn index_terms(plan: &mut Plan<'_>) -> CommandResult {
    let mut index = match TERM_INDEX.get(plan.view, ()) {
        Some(TermIndex { through: None, .. }) => return Ok(Reply::Progress { done: true }),
        index => index.unwrap_or_default(),
    };
    let mut rows = Vec::new();
    let mut bytes = 0;
    INSTANCES.with(()).after(index.through.take()).visit(plan.view, |at, record| {
        bytes += record.stored_bytes();
        rows.extend(term_rows(&at, &record));
        index.scanned += 1;
        index.through = (rows.len() >= ROWS || bytes >= BYTES).then_some(at);
        continue_if(index.through.is_none())
    });
    let done = index.through.is_none();
    for key in rows {
        plan.push(Event::RowWritten { key, row: Some(Bytes::new()) });
    }
    plan.put(&TERM_INDEX, (), &index);
    Ok(Reply::Progress { done })
}
