//! Counts the steps of a generation whose results its code has not seen.

use crate::state::CriticalSection;

/// The methods with the same names explain the fields.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PendingSteps {
    pub(super) pending: u32,
    pub(super) open_calls: u32,
    pub(super) calls_since: Option<u64>,
    pub(super) critical_section: Option<CriticalSection>,
}

impl PendingSteps {
    /// Number of the activities, timers and children that have no result, or whose result still waits in the inbox.
    pub fn pending(&self) -> u32 {
        self.pending
    }

    /// Number of the entity calls for which a backlog waits.
    pub(crate) fn open_calls(&self) -> u32 {
        self.open_calls
    }

    /// Set if repairs have left entity calls open: the first generation whose calls this generation still waits for.
    pub(crate) fn calls_since(&self) -> Option<u64> {
        self.calls_since
    }

    /// The critical section that the generation has requested and not yet left (R5.31).
    pub fn critical_section(&self) -> Option<&CriticalSection> {
        self.critical_section.as_ref()
    }

    pub(crate) fn critical_section_mut(&mut self) -> &mut Option<CriticalSection> {
        &mut self.critical_section
    }

    /// Activities, timers or children have begun, or a repair has kept them open.
    pub(crate) fn begun(&mut self, count: u32) {
        self.pending = self.pending.saturating_add(count);
    }

    /// A turn has processed the result of an activity, a timer or a child.
    pub(crate) fn answered(&mut self) {
        self.pending = self.pending.saturating_sub(1);
    }

    pub(crate) fn call_sent(&mut self) {
        self.open_calls += 1;
    }

    pub(crate) fn call_answered(&mut self) {
        self.open_calls = self.open_calls.saturating_sub(1);
    }

    /// The code has reacted to an event while calls were open, so it does not await them.
    pub(crate) fn calls_left_behind(&mut self) {
        self.open_calls = 0;
    }

    /// A repair has left the calls open that were sent since this generation.
    pub(crate) fn calls_kept_since(&mut self, generation: u64) {
        self.calls_since = Some(generation);
    }
}
