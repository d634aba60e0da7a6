//! The requests that the tables in `state/phase.rs` refuse, and their rejections.

use super::Plan;
use crate::command::Feature;
use crate::read;
use crate::reply::Rejection;
use crate::state::{InstanceKey, InstanceRecord, Phase, Rerun, SkipReason};

impl Plan<'_> {
    /// See [`InstanceRecord::obstacle`].
    pub(crate) fn obstacle(
        &self,
        at: &InstanceKey,
        record: &InstanceRecord,
        rerun: Rerun,
    ) -> Option<SkipReason> {
        let rules = read::end_rules_of(self.view, at.hub)?;
        // A rule `once` exists only when all nodes know this table, even if a later command states a lower command set.
        let knows_table = !self.predates(Feature::Waivers) || !rules.once.is_empty();
        record.obstacle_in_set(self.command_set, rerun, &rules).filter(|_| knows_table)
    }

    /// Whether an orchestration is a handler that undoes, or a descendant of one. False before [`Feature::Waivers`].
    pub(crate) fn is_compensation(&self, at: &InstanceKey, record: &InstanceRecord) -> bool {
        !self.predates(Feature::Waivers) && read::is_compensation(self.view, at.hub, record)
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
