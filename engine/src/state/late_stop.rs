//! A cancellation or a termination that arrives after a failure (invariant S27).
//!
//! An order has failed, and its customer then cancels it. The order already runs no code, and its status cannot change (R2.49). But
//! a repair would continue it, so the record stores the request.

use super::{EndRules, InstanceRecord, Phase};

/// The request. A reset begins a new generation, which does not inherit it.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct LateStop {
    /// Time of the request, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "1")]
    pub time: i64,
    /// False for a termination, and for the deadline of an ancestor.
    #[prost(bool, tag = "2")]
    pub is_cancellation: bool,
    /// Whether only the termination of an ancestor has reached the orchestration.
    #[prost(bool, tag = "3")]
    pub is_from_ancestor: bool,
    /// Whether only the deadline of an ancestor has reached it. That is no stop by a client.
    #[prost(bool, tag = "4")]
    pub is_deadline: bool,
}

impl InstanceRecord {
    /// Whether the own failure, or that of an ancestor, has stopped the code.
    pub(crate) fn is_stopped_by_failure(&self) -> bool {
        match self.requested_cancel() {
            Some(cancel) => cancel.request.follows_failure,
            None if self.phase().is_being_undone() => !self.is_being_terminated(),
            None => self.phase() == Phase::Failed,
        }
    }

    /// Whether a person, a program or a deadline has asked for the end.
    pub(crate) fn is_stopped_on_purpose(&self) -> bool {
        let has_stopped = !matches!(self.phase(), Phase::Active | Phase::Completed);
        self.late_stop().is_some() || (has_stopped && !self.is_stopped_by_failure())
    }

    /// Whether a client has cancelled the orchestration or an ancestor.
    pub(crate) fn is_cancelled_by_client(&self) -> bool {
        let request = self.requested_cancel().map(|it| &it.request);
        request.is_some_and(|it| !it.follows_failure && !it.is_deadline)
            || self.late_stop().is_some_and(|it| it.is_cancellation)
    }

    /// Whether a termination, or the cancellation of a client, has stopped the code. A deadline is no such stop.
    pub fn is_stopped_by_client(&self) -> bool {
        self.is_being_terminated()
            || self.phase() == Phase::Terminated
            || self.is_cancelled_by_client()
            || self.has_late_termination()
    }

    /// Whether the orchestration was terminated after its failure, and not cancelled.
    pub(crate) fn has_late_termination(&self) -> bool {
        self.late_stop().is_some_and(|it| !it.is_cancellation && !it.is_deadline)
    }

    pub(crate) fn has_late_termination_of_ancestor(&self) -> bool {
        self.late_stop().is_some_and(|it| it.is_from_ancestor)
    }

    /// Whether a client's cancellation, or else its termination, would change [`InstanceRecord::late_stop`].
    pub fn takes_late_stop(&self, is_cancellation: bool) -> bool {
        let is_weaker = |it: LateStop| {
            it.is_deadline || it.is_from_ancestor || (is_cancellation && !it.is_cancellation)
        };
        self.late_stop().is_none_or(is_weaker) && self.is_stopped_by_failure()
    }
}

impl EndRules {
    /// Whether the cancellation of a failed orchestration would promise a handler that can no longer start.
    pub fn needs_handler_after_failure(&self, record: &InstanceRecord) -> bool {
        let Some(rule) = self.handler_for(record.name(), true) else { return false };
        let is_same = self.handler_for(record.name(), false).is_some_and(|it| it.name == rule.name);
        let has_run = record.handler().is_some_and(|it| it.undoes || is_same);
        record.phase() == Phase::Failed && record.handler_of().is_none() && !has_run
    }
}
