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

/// What an open step is doing.
#[derive(Clone, Copy)]
enum OpenState {
    WaitsForRetry,
    WaitsForLimit,
    WaitsForWorker,
    /// A timer, or a lock that is not granted yet.
    Waits,
    HoldsLock,
    Runs,
    Unknown,
}

impl OpenState {
    fn of(step: &Step) -> OpenState {
        match step.kind {
            _ if step.server_retries.as_ref().is_some_and(|it| it.next_attempt_at.is_some()) => {
                OpenState::WaitsForRetry
            }
            _ if step.waits_for_limit => OpenState::WaitsForLimit,
            _ if step.waits_for_worker => OpenState::WaitsForWorker,
            StepKind::Lock if step.started_at.is_some() => OpenState::HoldsLock,
            StepKind::Lock | StepKind::Timer => OpenState::Waits,
            _ if step.started_at.is_some() => OpenState::Runs,
            _ => OpenState::Unknown,
        }
    }

    fn name(self) -> &'static str {
        match self {
            OpenState::WaitsForRetry => "waiting for its next attempt",
            OpenState::WaitsForLimit => "waiting for a limit",
            OpenState::WaitsForWorker => "waiting for a worker",
            OpenState::Waits => "waiting",
            OpenState::HoldsLock => "held",
            OpenState::Runs => "running",
            OpenState::Unknown => "open",
        }
    }

    fn class(self) -> &'static str {
        match self {
            OpenState::WaitsForRetry
            | OpenState::WaitsForLimit
            | OpenState::WaitsForWorker
            | OpenState::Waits => "pending",
            OpenState::HoldsLock | OpenState::Runs | OpenState::Unknown => "running",
        }
    }
}

pub(super) fn state_name(step: &Step) -> &'static str {
    match (step.state, step.kind) {
        (StepState::Open, _) => OpenState::of(step).name(),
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
        (StepState::Open, _) => OpenState::of(step).class(),
        (StepState::Queued, _) => "pending",
        (StepState::Completed, _) if step.is_unfollowed_event => "pending",
        (StepState::Completed, _) => "completed",
        (StepState::Failed, _) => "failed",
        (StepState::Unneeded | StepState::TooLate | StepState::Dropped, _) => "unneeded",
    }
}
