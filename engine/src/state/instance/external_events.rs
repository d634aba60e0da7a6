//! Counts the external events of a generation. `decide/instances/backlog.rs` decides which of them must wait.

use bytes::Bytes;

use crate::state::Backlog;

/// The methods with the same names explain the fields.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ExternalEvents {
    pub(super) unprocessed: u32,
    pub(super) bytes: u64,
    pub(super) backlog: Option<Box<Backlog>>,
}

impl ExternalEvents {
    /// Number of the events in the inbox, with its backlog.
    pub fn unprocessed(&self) -> u32 {
        self.unprocessed
    }

    /// Size of the events in the history and in the inbox, without those in the backlog.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Set if events of this generation have had to wait.
    pub(crate) fn backlog(&self) -> Option<&Backlog> {
        self.backlog.as_deref()
    }

    pub(crate) fn backlog_mut(&mut self) -> Option<&mut Backlog> {
        self.backlog.as_deref_mut()
    }

    /// Number of the events in the backlog.
    pub fn in_backlog(&self) -> u32 {
        self.backlog().map_or(0, |backlog| backlog.events)
    }

    /// Events have joined the inbox, or have stayed there from the last generation.
    pub(crate) fn arrived(&mut self, count: u32) {
        self.unprocessed = self.unprocessed.saturating_add(count);
    }

    /// Events of this size have joined the history, or the inbox before its backlog.
    pub(crate) fn count_bytes(&mut self, bytes: u64) {
        self.bytes += bytes;
    }

    pub(crate) fn joined_backlog(&mut self, event: &Bytes) {
        self.arrived(1);
        self.backlog.get_or_insert_default().add(event);
    }

    /// The generation has taken over the backlog of its predecessor. [`ExternalEvents::arrived`] must count its events.
    pub(crate) fn inherit_backlog(&mut self, backlog: Backlog) {
        self.backlog = Some(Box::new(backlog));
    }

    /// An event has left the inbox for a turn, or has left the backlog and will arrive again.
    pub(crate) fn taken(&mut self) {
        self.unprocessed = self.unprocessed.saturating_sub(1);
    }

    /// An operator has deleted an event from the inbox.
    pub(crate) fn dropped(&mut self, event: &[u8]) {
        self.taken();
        self.bytes = self.bytes.saturating_sub(event.len() as u64);
    }

    /// The inbox is empty, because no further turn comes.
    pub(crate) fn close(&mut self) {
        self.unprocessed = 0;
        self.backlog = None;
    }
}
