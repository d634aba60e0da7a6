//! The requests that the tables in `state/phase.rs` refuse, and their rejections.

use super::Plan;
use crate::command::Feature;
use crate::read;
use crate::reply::Rejection;
use crate::rerun::Gate;
use crate::state::{InstanceKey, InstanceRecord, Phase};

impl Plan<'_> {
    /// Returns the gate that decides whether the steps of an orchestration may run a second time.
    pub(crate) fn gate<'g>(&'g self, at: &'g InstanceKey) -> Gate<'g> {
        Gate::of_command(self.view, at, self.command_set)
    }

    /// Whether an orchestration is a handler that undoes, or a descendant of one. False before [`Feature::Waivers`].
    pub(crate) fn is_compensation(&self, at: &InstanceKey, record: &InstanceRecord) -> bool {
        self.has(Feature::Waivers) && read::is_compensation(self.view, at.hub, record)
    }
}

/// Returns the rejection that names the phase of an orchestration.
pub(crate) fn refusal(at: &InstanceKey, phase: Phase) -> Rejection {
    let instance = at.instance.clone();
    let status = match phase {
        Phase::Active => return Rejection::NotEnded { instance },
        Phase::Terminating => return Rejection::Terminating { instance },
        Phase::Cancelling => return Rejection::Cancelling { instance },
        Phase::Stopping | Phase::Compensating => return Rejection::Compensating { instance },
        Phase::Completed => "Completed",
        Phase::Failed => "Failed",
        Phase::Terminated | Phase::Cancelled => "Terminated",
    };
    Rejection::Ended { instance, status: status.into() }
}
