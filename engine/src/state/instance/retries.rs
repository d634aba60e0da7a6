//! Which activities of a generation the server may still retry. `decide/instances/lost_steps.rs` has the rules.
//!
//! An order races `pay` against a timeout. When the timer fires, all retries wait. The turn of that timer then ends the retries of
//! `pay`, because the code may have given it up.

/// Each number is that of a step (`ActionKey::number`).
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Retries {
    /// A timer or an event may have won a race against the steps with lower numbers, so the server does not retry them.
    pub(super) ended_below: u64,
    pub(super) is_ended_by_event: bool,
    /// Task ids of the activities that a repair has sent again, although a timer may have won a race against them.
    pub(super) overtaken_tasks: Vec<i32>,
    pub(super) unanswered_timer: Option<u64>,
    pub(super) overtaken_below: u64,
}

impl Retries {
    /// The retries of the activities with lower numbers have ended.
    pub(crate) fn ended_below(&self) -> u64 {
        self.ended_below
    }

    /// Whether the code is still interested in a further attempt of this activity.
    pub(crate) fn allow(&self, number: u64, task_id: i32) -> bool {
        number >= self.ended_below && !self.overtaken_tasks.contains(&task_id)
    }

    /// Whether all retries wait for the turn of a timer that has fired.
    pub(crate) fn await_turn(&self) -> bool {
        self.unanswered_timer.is_some()
    }

    /// The turn of the fired timers ends the retries of the activities below this number.
    pub fn unanswered_timer(&self) -> Option<u64> {
        self.unanswered_timer
    }

    /// A timer has fired beside the activities with lower numbers. When the code next begins a step or changes its custom
    /// status, their retries end.
    pub(crate) fn overtaken_below(&self) -> u64 {
        self.overtaken_below
    }

    /// A timer has fired that may be the timeout of the activities below this number.
    pub(crate) fn timer_fired(&mut self, ends_below: u64) {
        self.unanswered_timer = self.unanswered_timer.max(Some(ends_below));
    }

    /// No fired timer waits for its turn any more.
    pub(crate) fn timer_answered(&mut self) {
        self.unanswered_timer = None;
    }

    /// The code has seen a timer beside the activities below this number, and has begun nothing.
    pub(crate) fn overtaken(&mut self, below: u64) {
        self.overtaken_below = below;
    }

    /// A repair sends these activities again, although a timer had fired beside them.
    pub(crate) fn overtaken_before_repair(&mut self, task_ids: Vec<i32>) {
        self.overtaken_tasks = task_ids;
    }

    /// Whether an event has last ended retries, and not a timer.
    pub(crate) fn is_ended_by_event(&self) -> bool {
        self.is_ended_by_event
    }

    pub(crate) fn end_below(&mut self, number: u64, is_event: bool) {
        (self.ended_below, self.is_ended_by_event) = (number, is_event);
    }
}
