//! The rejections for the requests that a phase refuses. [`Phase::verdict`] says which these are.

use crate::reply::Rejection;
use crate::state::{InstanceKey, Phase};

/// Returns the rejection that names the phase of an orchestration.
pub(crate) fn refusal(at: &InstanceKey, phase: Phase) -> Rejection {
    let instance = at.instance.clone();
    let status = match phase {
        Phase::Active => return Rejection::NotEnded { instance },
        Phase::Terminating => return Rejection::Terminating { instance },
        Phase::Cancelling => return Rejection::Cancelling { instance },
        Phase::Stopping | Phase::Undoing => return Rejection::Undoing { instance },
        Phase::Completed => "Completed",
        Phase::Failed => "Failed",
        Phase::Terminated | Phase::Cancelled => "Terminated",
    };
    Rejection::Ended { instance, status: status.into() }
}
