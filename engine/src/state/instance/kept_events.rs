//! Counts the events that a generation keeps for a repair, once its inbox is closed. `decide/repairs/kept.rs` has the rules.

/// The methods with the same names explain the fields.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct KeptEvents {
    pub(super) count: u32,
    pub(super) bytes: u64,
    pub(super) dropped: u32,
    pub(super) keeps_results: bool,
    pub(super) given_to_handler: Option<u32>,
}

impl KeptEvents {
    /// Number of the kept events.
    pub(crate) fn count(&self) -> u32 {
        self.count
    }

    /// Size of the kept events.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Number of the external events for which there was no room.
    pub(crate) fn dropped(&self) -> u32 {
        self.dropped
    }

    /// Whether the orchestration has failed or was terminated, and keeps the results that arrive after its end.
    pub(crate) fn keeps_results(&self) -> bool {
        self.keeps_results
    }

    /// Number of the kept events when the compensation began. Its handler has got these, and no later ones.
    pub(crate) fn given_to_handler(&self) -> Option<u32> {
        self.given_to_handler
    }

    pub(crate) fn inbox_closed(&mut self, keeps_results: bool) {
        self.keeps_results = keeps_results;
    }

    /// Returns the number for the row of a further event.
    pub(crate) fn add(&mut self, event: &[u8]) -> u32 {
        self.bytes += event.len() as u64;
        self.count += 1;
        self.count - 1
    }

    pub(crate) fn event_did_not_fit(&mut self) {
        self.dropped = self.dropped.saturating_add(1);
    }

    /// A repair then sends each step without a result again.
    pub(crate) fn result_did_not_fit(&mut self) {
        self.keeps_results = false;
    }

    pub(crate) fn compensation_began(&mut self) {
        self.given_to_handler = Some(self.count);
    }
}
