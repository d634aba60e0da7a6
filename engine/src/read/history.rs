//! Reads the history of an orchestration.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;

use super::query::{GetHistoryPart, HistoryPartAnswer};
use crate::state::{ChunkEvents, HistoryRows, InstanceKey, InstanceRecord};
use crate::view::{View, continue_if};

/// Returns the encoded history events of a generation. `count` is their number.
pub fn events(view: &dyn View, at: &InstanceKey, generation: u64, count: u32) -> Vec<Bytes> {
    let mut events = Vec::with_capacity(count as usize);
    HistoryRows::of(at, generation).read_events(view, 0, &mut events);
    events
}

/// Returns the encoded history events of a generation that have these indices. Returns fewer if rows are missing, and reads no
/// further row once it has `bytes` bytes.
pub fn first_events_in(
    view: &dyn View,
    at: &InstanceKey,
    generation: u64,
    indices: Range<u32>,
    bytes: u32,
) -> Vec<Bytes> {
    let (from, end) = (indices.start, indices.end);
    let query = GetHistoryPart { at: at.clone(), generation, from, end, bytes };
    let part = (from < end).then(|| query.answer(view).part).flatten();
    part.map(|part| part.events).unwrap_or_default()
}

/// A part of a history.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct HistoryPart {
    /// The encoded history events.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub events: Vec<Bytes>,
    /// Index of the first event after this part of the history.
    #[prost(uint32, tag = "2")]
    pub next: u32,
}

impl GetHistoryPart {
    pub(super) fn answer(&self, view: &dyn View) -> HistoryPartAnswer {
        // The rows may have been merged since the caller has read the previous part.
        let part = self.read_rows(view, self.from).or_else(|| self.read_rows(view, 0));
        HistoryPartAnswer { part }
    }

    /// Reads the requested events from the rows that begin with the event `next`.
    fn read_rows(&self, view: &dyn View, mut next: u32) -> Option<HistoryPart> {
        let GetHistoryPart { at, generation, from, end, bytes } = self;
        let (mut events, mut size) = (Vec::new(), 0);
        HistoryRows::of(at, *generation).visit(view, next..*end, |first, row| {
            // If the indices of the events have a gap, the sweeper has already deleted the missing events.
            if first != next {
                return ControlFlow::Break(());
            }
            for event in ChunkEvents::of(Bytes::copy_from_slice(row)).take((end - first) as usize) {
                events.extend((next >= *from).then_some(event));
                next += 1;
            }
            // Rows before `from` do not count.
            size += if events.is_empty() { 0 } else { row.len() };
            continue_if(next <= *from || size < *bytes as usize)
        });
        (next > *from).then_some(HistoryPart { events, next })
    }
}

/// Returns the events in the last row of a history. A missing row has no events.
pub(super) fn last_row(view: &dyn View, at: &InstanceKey, record: &InstanceRecord) -> ChunkEvents {
    let row = HistoryRows::of(at, record.generation()).row(view, record.history().last_chunk());
    ChunkEvents::of(row.unwrap_or_default())
}

/// Returns about the last 256 events of a history, or fewer if they have more than about 256 KiB. Jobs replicate a result that
/// depends on this choice.
pub(crate) fn last_events(
    view: &dyn View,
    at: &InstanceKey,
    record: &InstanceRecord,
) -> Vec<Bytes> {
    last_events_at_least(view, at, record, 16)
}

/// Like [`last_events`]. However large the events are, it returns `least` of them if the history has as many.
pub(super) fn last_events_at_least(
    view: &dyn View,
    at: &InstanceKey,
    record: &InstanceRecord,
    least: u64,
) -> Vec<Bytes> {
    let average =
        record.history().bytes().checked_div(record.history().events().into()).unwrap_or(1).max(1);
    let count = ((256 << 10) / average).clamp(least, 256) as u32;
    let from = record.history().events().saturating_sub(count).min(record.history().last_chunk());
    let mut events = Vec::new();
    HistoryRows::of(at, record.generation()).read_events(view, from, &mut events);
    events
}
