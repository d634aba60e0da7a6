//! What a repair, a rewind or a reset leaves for the next turns of its new generation.

use std::collections::BTreeMap;

use crate::state::RepairTurn;

/// The methods with the same names explain the fields.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RepairState {
    pub(super) is_rewinding: bool,
    pub(super) lacks_requests: bool,
    /// The least durations in nanoseconds, by the ids of the timers.
    pub(super) renewed_timers: BTreeMap<i32, i64>,
    /// Whether a child has a [`deferred`](crate::state::ChildRecord::deferred) message.
    pub(super) has_deferred_children: bool,
    /// Set if a stop has come before the verdict of the repair.
    pub(super) postponed_turn: Option<Box<RepairTurn>>,
}

impl RepairState {
    /// Whether the inbox contains `executionRewound`. This event starts a turn, but the worker does not receive it (R4.83).
    pub fn is_rewinding(&self) -> bool {
        self.is_rewinding
    }

    /// Whether the repair has removed requests from the history, and the code has neither made them again nor gone on without them.
    pub(crate) fn lacks_requests(&self) -> bool {
        self.lacks_requests
    }

    /// The least duration of a timer that the first turn after a reset creates again, in nanoseconds.
    pub(crate) fn renewed_time(&self, timer_id: i32) -> Option<i64> {
        self.renewed_timers.get(&timer_id).copied()
    }

    /// `executionRewound` has joined the inbox.
    pub(crate) fn begin_rewinding(&mut self) {
        self.is_rewinding = true;
    }

    /// `executionRewound` has left the inbox.
    pub(crate) fn end_rewinding(&mut self) {
        self.is_rewinding = false;
    }

    /// A stop takes the place of this turn. With `None`, the code has given its verdict after all.
    pub(crate) fn postpone_turn(&mut self, turn: Option<Box<RepairTurn>>) {
        self.postponed_turn = turn;
    }

    pub(crate) fn requests_removed(&mut self) {
        self.lacks_requests = true;
    }

    pub(crate) fn requests_settled(&mut self) {
        self.lacks_requests = false;
    }

    /// A reset has forgotten these timers, which get new time when the code creates them again.
    pub(crate) fn renew_timers(&mut self, durations: BTreeMap<i32, i64>) {
        self.renewed_timers = durations;
    }

    /// A turn has created its timers.
    pub(crate) fn timers_created(&mut self) {
        self.renewed_timers.clear();
    }

    /// The message to a child waits for the first turn.
    pub(crate) fn child_deferred(&mut self) {
        self.has_deferred_children = true;
    }

    /// Returns whether messages to children have waited. The caller must send them.
    pub(crate) fn take_deferred_children(&mut self) -> bool {
        std::mem::take(&mut self.has_deferred_children)
    }
}
