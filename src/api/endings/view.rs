//! The cancel, the deadline and the handler of an orchestration.

use durahub_engine::read::EndState;
use durahub_engine::state::Phase;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::model::{InstanceStatus, Time};

/// The cancellation, the deadline and the handler of an orchestration.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Ending {
    /// `cancelled` or `deadline`, from the beginning of a cancellation on.
    pub cause: Option<String>,
    /// The reason of the cancellation.
    pub reason: Option<String>,
    pub cancelled_at: Option<Time>,
    pub grace_ends_at: Option<Time>,
    /// The orchestration is cancelled at this time, unless it ends earlier.
    pub deadline_at: Option<Time>,
    /// Whether the server's clock has passed the deadline, for example during a suspension.
    pub is_overdue: bool,
    /// The handler that the end has started.
    pub handler_instance_id: Option<String>,
    /// `running` until the handler has ended.
    pub handler_status: Option<InstanceStatus>,
    /// For a handler and its descendants: the instance that has ended.
    pub handler_of: Option<String>,
    /// Whether the rule has marked the handler as a compensation handler (`undoes`).
    #[serde(default)]
    pub handler_undoes: bool,
    /// Set while the orchestration waits for its compensation: the time of its last turn.
    #[serde(rename = "undoingSince")]
    pub compensation_since: Option<Time>,
    /// Whether a compensation has begun a step, or includes this child. The server then refuses a rewind.
    #[serde(default)]
    pub is_undone: bool,
    /// The ancestor whose compensation includes this child.
    pub undone_with: Option<String>,
    /// The handlers from before a rewind or a reset, the newest first.
    #[serde(default)]
    pub earlier_handler_instance_ids: Vec<String>,
    /// Whether activities still wait or run, although their execution has ended.
    #[serde(default)]
    pub has_unawaited_activities: bool,
    /// Number of such activities that were dropped.
    #[serde(default)]
    pub dropped_activities: u64,
    /// For a handler: whether it is waived. For an instance: whether its handler is.
    #[serde(default)]
    pub is_waived: bool,
    /// Whether this is a handler that has failed, or whose compensation was terminated, and that nobody has waived.
    #[serde(default)]
    pub is_due: bool,
    /// `cancelled` or `terminated`, if that was requested after a failure. The status stays, but no repair continues the instance.
    #[serde(default)]
    pub late_stop: Option<String>,
    pub late_stop_at: Option<Time>,
}

impl Ending {
    pub(crate) fn of(state: EndState, shows_payloads: bool) -> Ending {
        let EndState { cancel, deadline, handler, handler_of, undone_with, .. } = state;
        let compensation_handler = handler.as_ref().filter(|it| it.undoes);
        Ending {
            handler_undoes: compensation_handler.is_some(),
            compensation_since: state.compensation_since.map(Time),
            is_undone: compensation_handler.is_some_and(|it| it.has_begun_step)
                || !undone_with.is_empty(),
            undone_with: Some(undone_with).filter(|it| !it.is_empty()),
            earlier_handler_instance_ids: state.earlier_handlers,
            has_unawaited_activities: state.has_unawaited_activities,
            dropped_activities: state.dropped_activities,
            is_waived: state.is_waived || handler.as_ref().is_some_and(|it| it.is_waived),
            is_due: state.needs_person,
            late_stop: state
                .late_stop
                .map(|it| if it.is_cancellation { "cancelled" } else { "terminated" }.to_owned()),
            late_stop_at: state.late_stop.map(|it| Time(it.time)),
            cause: cancel.as_ref().map(|it| it.request.cause().to_owned()),
            cancelled_at: cancel.as_ref().map(|it| Time(it.since)),
            grace_ends_at: cancel.as_ref().map(|it| Time(it.request.until)),
            reason: if shows_payloads { cancel.and_then(|it| it.request.reason) } else { None },
            deadline_at: deadline.map(|it| Time(it.due)),
            is_overdue: deadline.is_some_and(|it| Time(it.due) <= Time::now()),
            handler_status: handler.as_ref().map(|it| it.status().into()),
            handler_instance_id: handler.map(|it| it.instance),
            handler_of,
        }
    }

    /// The phase as far as a client sees it. A termination that waits for its turn looks like [`Phase::Active`].
    pub(crate) fn phase(&self, status: InstanceStatus) -> Phase {
        match Phase::of_status(status.wire()) {
            _ if self.compensation_since.is_some() && self.handler_instance_id.is_some() => {
                Phase::Compensating
            }
            _ if self.compensation_since.is_some() => Phase::Stopping,
            Phase::Active if self.cause.is_some() => Phase::Cancelling,
            Phase::Terminated if self.cause.is_some() => Phase::Cancelled,
            phase => phase,
        }
    }

    /// The reason of a cancellation, for people.
    pub fn explanation(&self) -> Option<&str> {
        match self.cause.as_deref()? {
            "deadline" => Some("the deadline has passed"),
            _ => self.reason.as_deref(),
        }
    }

    /// Describes a cancellation or a termination after the failure, for people.
    pub fn late_stop_text(&self) -> Option<String> {
        Some(format!("{} after its failure, so no repair continues it", self.late_stop.as_ref()?))
    }

    /// Describes the activities that the orchestration has not awaited, for people.
    pub fn unawaited_text(&self) -> Option<String> {
        let open = self.has_unawaited_activities.then(|| "some still wait or run".to_owned());
        let dropped =
            (self.dropped_activities > 0).then(|| format!("{} dropped", self.dropped_activities));
        open.into_iter().chain(dropped).reduce(|open, dropped| format!("{open}, {dropped}"))
    }

    /// Returns a warning for the resume of the orchestration.
    pub fn resume_warning(&self) -> Option<&'static str> {
        if self.cause.is_some() {
            return Some("a resume does not end the cancellation of the instance");
        }
        self.is_overdue
            .then_some("the deadline of the instance has passed, so the resume cancels it")
    }
}
