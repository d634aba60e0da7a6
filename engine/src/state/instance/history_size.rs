//! The size of a generation's history. The events themselves are in [`HistoryRows`](crate::state::HistoryRows).

use bytes::Bytes;

/// The methods with the same names explain the fields.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HistorySize {
    pub(super) events: u32,
    pub(super) bytes: u64,
    pub(super) last_chunk: u32,
    pub(super) hidden: Vec<u32>,
    pub(super) dropped: Vec<u32>,
    /// Size of the inputs of activities and children.
    pub(super) omitted_bytes: u64,
}

impl HistorySize {
    /// Number of the events.
    pub fn events(&self) -> u32 {
        self.events
    }

    /// Size of the events.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Size of the events in a turn, which lacks the inputs of the activities and children (R3.24).
    pub fn sent_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.omitted_bytes)
    }

    /// Index of the first event in the last row.
    pub fn last_chunk(&self) -> u32 {
        self.last_chunk
    }

    /// Indices of the events that workers do not receive, in ascending order (R4.82).
    pub fn hidden(&self) -> &[u32] {
        &self.hidden
    }

    /// Indices of the external events that an operator has dropped. They are hidden too.
    pub fn dropped(&self) -> &[u32] {
        &self.dropped
    }

    pub(crate) fn event_dropped(&mut self, index: u32) {
        self.dropped.push(index);
        self.hidden.insert(self.hidden.partition_point(|it| *it < index), index);
    }

    /// The history gets the inputs of activities or children.
    pub(crate) fn count_inputs(&mut self, bytes: u64) {
        self.omitted_bytes += bytes;
    }

    pub(crate) fn row_appended(&mut self, row: &[Bytes]) {
        self.last_chunk = self.events;
        self.events += row.len() as u32;
        self.bytes += bytes_of(row);
    }

    /// The last row will be appended again, with further events.
    pub(crate) fn last_row_reopened(&mut self, row: &[Bytes]) {
        self.events = self.last_chunk;
        self.bytes -= bytes_of(row);
    }

    /// All rows have become one.
    pub(crate) fn rows_merged(&mut self) {
        self.last_chunk = 0;
    }

    /// No worker may see an event that will be appended, after `earlier` other ones.
    pub(crate) fn hide_next(&mut self, earlier: usize) {
        self.hidden.push(self.events + earlier as u32);
    }
}

fn bytes_of(row: &[Bytes]) -> u64 {
    row.iter().map(|event| event.len() as u64).sum()
}
