//! The words and the colours for the kinds and the states of steps.

use std::cmp::Reverse;

use durahub_api::model::{Execution, Step, StepKind, StepState};

/// The state of a step that was sent, but whose result the orchestration has not received.
pub(super) const UNUSED: &str = "result unused";

/// The state of a received event that the orchestrator may have ignored.
pub(super) const NOT_FOLLOWED: &str = "no step followed";

/// The step that most likely explains the failure of an instance. A failure that a retry has followed does not.
pub(super) fn failed_step(run: &Execution) -> Option<&Step> {
    let last_attempts = run.joined_steps().into_iter().map(|it| &run.steps()[it.whole.number]);
    let failed = last_attempts.filter(|step| step.state == StepState::Failed);
    failed.min_by_key(|step| (Reverse(step.turn), step.ended_at))
}

pub(super) fn kind_name(kind: StepKind) -> &'static str {
    match kind {
        StepKind::Activity => "activity",
        StepKind::Child => "child",
        StepKind::Timer => "timer",
        StepKind::EntityCall => "entity call",
        StepKind::Lock => "lock",
        StepKind::Suspension => "suspension",
        StepKind::EventReceived => "event",
        StepKind::EventSent => "sent event",
        StepKind::Signal => "signal",
        StepKind::Rewind => "rewind",
        StepKind::Termination => "termination",
    }
}

/// Returns the words for what an open step is doing, and its class.
fn open_state(step: &Step) -> (&'static str, &'static str) {
    let awaits_retry = step.server_retries.as_ref().is_some_and(|it| it.next_attempt_at.is_some());
    match step.kind {
        _ if awaits_retry => ("waiting for its next attempt", "pending"),
        _ if step.waits_for_limit => ("waiting for a limit", "pending"),
        _ if step.waits_for_worker => ("waiting for a worker", "pending"),
        StepKind::Lock if step.started_at.is_some() => ("held", "running"),
        // A timer, or a lock that is not granted yet.
        StepKind::Lock | StepKind::Timer => ("waiting", "pending"),
        _ if step.started_at.is_some() => ("running", "running"),
        _ => ("open", "running"),
    }
}

pub(super) fn state_name(step: &Step) -> &'static str {
    match (step.state, step.kind) {
        (StepState::Open, _) => open_state(step).0,
        (StepState::Queued, _) => "in the inbox",
        (StepState::TooLate, _) => "too late",
        (StepState::Dropped, _) => "dropped",
        (StepState::Completed, _) if step.is_unfollowed_event => NOT_FOLLOWED,
        (StepState::Completed, StepKind::EventReceived) => "delivered",
        (StepState::Completed, _) => "completed",
        (StepState::Failed, _) => "failed",
        (StepState::Unneeded, _) if step.is_dropped => "dropped",
        (StepState::Unneeded, StepKind::Activity | StepKind::Child | StepKind::EntityCall) => {
            UNUSED
        }
        (StepState::Unneeded, _) => "not needed",
    }
}

/// Returns the class of the symbol and the bar of a step.
pub(super) fn state_class(step: &Step) -> &'static str {
    match (step.state, step.kind) {
        (_, StepKind::Suspension) => "suspended",
        (_, StepKind::Termination) => "terminated",
        (StepState::Open, _) => open_state(step).1,
        (StepState::Queued, _) => "pending",
        (StepState::Completed, _) if step.is_unfollowed_event => "pending",
        (StepState::Completed, _) => "completed",
        (StepState::Failed, _) => "failed",
        (StepState::Unneeded | StepState::TooLate | StepState::Dropped, _) => "unneeded",
    }
}
