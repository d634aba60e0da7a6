//! Joins the attempts of a step that the code retries. In the history, each attempt and each timer between two attempts is a step of
//! its own.

use std::borrow::Cow;

use durahub_engine::repair::{find_retries, waiting_retries};

use super::{Execution, Step, StepKind, StepState};

/// A step with all its attempts.
pub struct JoinedStep<'a> {
    /// The last attempt, from the beginning of the first one. It is open while a further attempt is planned.
    pub whole: Cow<'a, Step>,
    /// The attempts and their timers, in order.
    pub parts: Vec<&'a Step>,
}

impl<'a> JoinedStep<'a> {
    fn new(parts: Vec<&'a Step>) -> JoinedStep<'a> {
        let [first, .., last] = parts[..] else {
            return JoinedStep { whole: Cow::Borrowed(parts[0]), parts };
        };
        let attempt = if last.kind == StepKind::Timer { parts[parts.len() - 2] } else { last };
        let whole = Step {
            turn: first.turn,
            scheduled_at: first.scheduled_at,
            started_at: None,
            state: if last.state == StepState::Open { StepState::Open } else { attempt.state },
            ended_at: last.ended_at,
            due_at: last.due_at,
            ..attempt.clone()
        };
        JoinedStep { whole: Cow::Owned(whole), parts }
    }

    pub fn attempts(&self) -> usize {
        let calls = self.parts.iter().filter(|it| it.kind == self.whole.kind);
        calls.map(|it| it.attempts.unwrap_or(1) as usize).sum()
    }

    /// Whether the code or the server has retried the step.
    pub fn is_retried(&self) -> bool {
        self.attempts() > 1 || self.parts.len() > 1 || self.whole.server_retries.is_some()
    }

    pub fn last_failure(&self) -> Option<&'a Step> {
        self.parts.iter().copied().rfind(|it| it.state == StepState::Failed)
    }
}

impl Execution {
    /// Returns the steps in the order of their first attempts.
    pub fn joined_steps(&self) -> Vec<JoinedStep<'_>> {
        let (steps, outlines) = (self.steps(), &self.summary.outlines);
        let retries = find_retries(outlines);
        let mut parts: Vec<_> = steps.iter().map(|step| vec![step]).collect();
        let mut first_attempts: Vec<_> = (0..steps.len()).collect();
        let repeated = retries
            .iter()
            .flat_map(|it| it.timer.into_iter().chain([it.step]).map(|next| (it.failed, next)));
        // After a single failure, a timer can as well be the next step of code that has caught the error.
        let mut waiting = waiting_retries(outlines, &retries);
        waiting.retain(|failed, _| retries.binary_search_by_key(failed, |it| it.step).is_ok());
        for (failed, next) in repeated.chain(waiting) {
            first_attempts[next] = first_attempts[failed];
            parts[next].clear();
            parts[first_attempts[next]].push(&steps[next]);
        }
        parts.into_iter().filter(|it| !it.is_empty()).map(JoinedStep::new).collect()
    }
}
