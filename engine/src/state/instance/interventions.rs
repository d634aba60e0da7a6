//! The changes that operators have made to the steps of a generation. `decide/repairs/step_control.rs` makes them.

use durahub_proto::{Text, wire};

use crate::command::StepControl;

/// Maximum number of interventions that a generation remembers.
pub(crate) const INTERVENTIONS_MAX: usize = 100;

/// What operators have done, and what they have prepared.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Interventions {
    pub(super) made: Vec<Intervention>,
    /// The results that operators have given to attempts that have not begun.
    pub(super) next_attempts: Vec<NextAttempt>,
}

/// A change that an operator has made to a step.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Intervention {
    /// Number of the step.
    #[prost(uint32, tag = "1")]
    pub step: u32,
    /// The change.
    #[prost(enumeration = "StepControl", tag = "2")]
    pub control: i32,
    /// Time of the change, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "3")]
    pub time: i64,
}

/// The result of an activity's next attempt. When the orchestrator requests this attempt, no worker runs it.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct NextAttempt {
    /// Name of the activity.
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    /// Hash of its input.
    #[prost(fixed64, tag = "2")]
    pub(crate) input_hash: u64,
    /// The result.
    #[prost(message, optional, tag = "3")]
    pub(crate) result: Option<Text>,
    /// Set if the attempt fails.
    #[prost(message, optional, tag = "4")]
    pub(crate) failure: Option<wire::TaskFailureDetails>,
    /// Id of the timer of the retry. Only the turn in which it fires can use the result. Without a timer, only the next turn.
    #[prost(int32, optional, tag = "5")]
    pub(crate) timer_id: Option<i32>,
    /// Id of the failed attempt. New code can give the next attempt another input, but a rewind and Python keep the id.
    #[prost(int32, tag = "6")]
    pub(crate) task_id: i32,
}

impl Interventions {
    /// The last changes, the oldest first.
    pub fn made(&self) -> &[Intervention] {
        &self.made
    }

    pub(crate) fn next_attempts(&self) -> &[NextAttempt] {
        &self.next_attempts
    }

    pub(crate) fn remember(&mut self, intervention: Intervention) {
        if self.made.len() >= INTERVENTIONS_MAX {
            self.made.remove(0);
        }
        self.made.push(intervention);
    }

    /// An operator has given a result to an attempt. It replaces an earlier result for the same timer.
    pub(crate) fn answer_next_attempt(&mut self, attempt: NextAttempt) {
        let is_replaced =
            |it: &NextAttempt| it.timer_id.is_some() && it.timer_id == attempt.timer_id;
        self.next_attempts.retain(|it| !is_replaced(it));
        self.next_attempts.push(attempt);
    }

    /// Removes and returns the results that a turn with these fired timers can use.
    pub(crate) fn take_due_attempts(
        &mut self,
        has_fired: impl Fn(i32) -> bool,
    ) -> Vec<NextAttempt> {
        self.next_attempts.extract_if(.., |it| it.timer_id.is_none_or(&has_fired)).collect()
    }

    /// No further attempt begins, because no further turn comes.
    pub(crate) fn drop_next_attempts(&mut self) {
        self.next_attempts.clear();
    }
}
