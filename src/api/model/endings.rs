//! The cancel, the deadline and the handler of an orchestration.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{HubView, InstanceStatus, StepKind, StepState, Time, excerpt};
use crate::engine::read::EndState;
use crate::engine::state::HANDLER_TAG;
use crate::input::words::exactly;

/// The warnings of a repair name this many handlers.
const NAMED_HANDLERS: usize = 3;

/// The cancel, the deadline and the handler of an orchestration.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Ending {
    /// `cancelled` or `deadline`, from the beginning of a cancel on.
    pub(crate) cause: Option<String>,
    /// The reason of the cancel.
    pub(crate) reason: Option<String>,
    pub(crate) cancelled_at: Option<Time>,
    pub(crate) grace_ends_at: Option<Time>,
    /// The orchestration is cancelled at this time, unless it ends earlier.
    pub(crate) deadline_at: Option<Time>,
    /// Whether the server's clock has passed the deadline, for example during a suspension.
    pub(crate) is_overdue: bool,
    /// The handler that the end has started.
    pub(crate) handler_instance_id: Option<String>,
    /// `running` until the handler has ended.
    pub(crate) handler_status: Option<InstanceStatus>,
    /// For a handler and its descendants: the instance that has ended.
    pub(crate) handler_of: Option<String>,
}

impl Ending {
    pub(crate) fn of(state: EndState, shows_payloads: bool) -> Ending {
        let EndState { cancel, deadline, handler, handler_of } = state;
        Ending {
            cause: cancel.as_ref().map(|it| it.request.cause().to_owned()),
            cancelled_at: cancel.as_ref().map(|it| Time(it.since)),
            grace_ends_at: cancel.as_ref().map(|it| Time(it.request.until)),
            reason: cancel.and_then(|it| it.request.reason).filter(|_| shows_payloads),
            deadline_at: deadline.map(|it| Time(it.due)),
            is_overdue: deadline.is_some_and(|it| Time(it.due) <= Time::now()),
            handler_status: handler.as_ref().map(|it| it.status().into()),
            handler_instance_id: handler.map(|it| it.instance),
            handler_of,
        }
    }

    /// The reason of a cancel, for people.
    pub(crate) fn explanation(&self) -> Option<&str> {
        match self.cause.as_deref()? {
            "deadline" => Some("the deadline has passed"),
            _ => self.reason.as_deref(),
        }
    }

    /// Returns a warning for the resume of the orchestration.
    pub(crate) fn resume_warning(&self) -> Option<&'static str> {
        if self.cause.is_some() {
            return Some("a resume does not end the cancel of the instance");
        }
        self.is_overdue
            .then_some("the deadline of the instance has passed, so the resume cancels it")
    }
}

impl HubView {
    /// Returns the filter for the failed handlers. `None` if the task hub has no handlers.
    pub(super) fn failed_handlers_filter(&self) -> Option<String> {
        let rules = self.end_rules();
        // With the names, the search uses an index.
        let names: BTreeSet<_> = rules
            .on_cancel
            .values()
            .chain(rules.on_failure.values())
            .map(|it| exactly(it))
            .collect();
        let names = Vec::from_iter(names).join(",");
        (!names.is_empty())
            .then(|| format!("status:failed root:yes name:{names} tag:{HANDLER_TAG}=*"))
    }

    /// Says what the handlers of earlier ends have done, for the preview of a repair.
    pub(in crate::api) async fn handler_warnings(&self, handlers: &[String]) -> Vec<String> {
        use StepKind::{Activity, Child, EntityCall, EventSent, Signal};
        let mut warnings = Vec::new();
        for id in handlers.iter().take(NAMED_HANDLERS) {
            let run = self.execution(id).await.ok();
            let steps = run.iter().flat_map(|run| run.steps()).filter(|step| {
                step.state != StepState::Failed
                    && matches!(step.kind, Activity | Child | EntityCall | EventSent | Signal)
            });
            let names = Vec::from_iter(BTreeSet::from_iter(steps.map(|step| step.name.as_str())))
                .join(", ");
            let names = if names.is_empty() { names } else { format!(" ({})", excerpt(&names)) };
            warnings.push(format!(
                "the steps of the handler {id}{names} stay in effect; if it has undone a step, reset to the first such step"
            ));
        }
        if handlers.len() > NAMED_HANDLERS {
            warnings.push(format!("in all, {} handlers have run", handlers.len()));
        }
        warnings
    }
}
