//! Which requests an orchestration takes in each of its [states](super::instance).
//!
//! An operator has cancelled an order, which waits for its running payment. It still takes an event, but a rewind gets an error,
//! and its deadline changes nothing. [`Phase::verdict`] has the one table for all such questions. A suspension, a hold and a
//! rewind do not change the phase.
//!
//! The table does not show what a failed orchestration stores for a repair: events, and a [`LateStop`](super::LateStop).
//!
//! A request that runs the steps a second time must also pass the gate in `rerun.rs`.
//!
//! The log contains commands whose results depend on this table. So a changed entry needs a new `Feature`.

use durahub_proto::wire::OrchestrationStatus;

use super::{InstanceRecord, Phase};

/// Something that a worker, a client, an operator or the clock wants of an orchestration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// The commit of a turn.
    Turn,
    /// An event of an SDK or of an orchestration. After a failure or a termination, it is kept for a repair.
    Event,
    /// An event whose sender wants to know if nobody will read it.
    CheckedEvent,
    /// An event that starts the next run after an end. The reuse policy can refuse this run.
    StartingEvent,
    /// A suspension. It changes nothing if there is one already.
    Suspend,
    /// The end of a suspension, if there is one.
    Resume,
    /// A cancel. A further one can only shorten the grace.
    Cancel,
    /// A termination. During a cancel, it ends the grace. Its command has a way of its own for each phase, so only jobs, buttons
    /// and warnings ask this row.
    Terminate,
    /// The passing of the deadline.
    Deadline,
    /// A start with the same id, if its reuse policy allows it. A termination that needs a compensation also refuses it.
    Replace,
    /// A new start with the same id and input.
    Restart,
    /// A rewind. The history can refuse it too.
    Rewind,
    /// A reset. The history can refuse it too.
    Reset,
    /// The server retries a failed activity. A refusal passes the failure on.
    Retry,
    /// An operator sends an activity again, or fires a timer.
    RunStep,
    /// An operator completes or fails an activity.
    AnswerStep,
    /// A purge.
    Purge,
}

/// What becomes of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The phase does not prevent it.
    Accepted,
    /// It succeeds, and the orchestration stays in its phase.
    Ignored,
    /// Its sender gets an error.
    Refused,
}

impl Phase {
    /// Says what becomes of a request in this phase.
    pub(crate) fn verdict(self, request: Request) -> Verdict {
        use Verdict::{Accepted as YES, Ignored as IGN, Refused as NO};
        #[rustfmt::skip]
        let row: [Verdict; 9] = match request {
            //                         Active
            //                         |    Terminating
            //                         |    |    Cancelling
            //                         |    |    |    Stopping
            //                         |    |    |    |    Compensating
            //                         |    |    |    |    |    Completed
            //                         |    |    |    |    |    |    Failed
            //                         |    |    |    |    |    |    |    Terminated
            //                         |    |    |    |    |    |    |    |    Cancelled
            Request::Turn =>          [YES, YES, NO,  NO,  NO,  NO,  NO,  NO,  NO ],
            Request::Event =>         [YES, YES, YES, YES, YES, IGN, IGN, IGN, IGN],
            Request::CheckedEvent =>  [YES, YES, YES, YES, NO,  NO,  NO,  NO,  NO ],
            Request::StartingEvent => [YES, NO,  NO,  NO,  NO,  YES, YES, YES, NO ],
            Request::Suspend =>       [YES, YES, YES, IGN, IGN, IGN, IGN, IGN, IGN],
            Request::Resume =>        [YES, YES, YES, IGN, IGN, IGN, IGN, IGN, IGN],
            Request::Cancel =>        [YES, NO,  YES, YES, IGN, NO,  NO,  NO,  IGN],
            Request::Terminate =>     [YES, YES, YES, YES, IGN, IGN, IGN, IGN, IGN],
            Request::Deadline =>      [YES, IGN, IGN, IGN, IGN, IGN, IGN, IGN, IGN],
            Request::Replace =>       [YES, YES, NO,  NO,  NO,  YES, YES, YES, YES],
            Request::Restart =>       [NO,  NO,  NO,  NO,  NO,  YES, YES, YES, YES],
            Request::Rewind =>        [NO,  NO,  NO,  NO,  NO,  NO,  YES, NO,  NO ],
            Request::Reset =>         [YES, NO,  NO,  NO,  NO,  YES, YES, YES, YES],
            Request::Retry =>         [YES, NO,  NO,  NO,  NO,  NO,  NO,  NO,  NO ],
            Request::RunStep =>       [YES, YES, NO,  NO,  NO,  NO,  NO,  NO,  NO ],
            Request::AnswerStep =>    [YES, YES, YES, YES, YES, NO,  NO,  NO,  NO ],
            Request::Purge =>         [IGN, IGN, IGN, IGN, IGN, YES, YES, YES, YES],
        };
        row.get(self as usize).copied().unwrap_or(NO)
    }

    /// Whether a request is neither ignored nor refused in this phase.
    pub fn accepts(self, request: Request) -> bool {
        self.verdict(request) == Verdict::Accepted
    }

    /// The phase as far as a status shows it. Jobs and the dashboard's buttons know only the status.
    pub fn of_status(status: OrchestrationStatus) -> Phase {
        match status {
            OrchestrationStatus::Completed => Phase::Completed,
            OrchestrationStatus::Failed => Phase::Failed,
            OrchestrationStatus::Terminated | OrchestrationStatus::Canceled => Phase::Terminated,
            _ => Phase::Active,
        }
    }

    /// Whether clients see the end.
    pub(crate) fn has_ended(self) -> bool {
        self >= Phase::Completed
    }

    /// Whether the code runs no more, and the end waits for running steps or for the handler.
    pub(crate) fn is_cancelling(self) -> bool {
        matches!(self, Phase::Cancelling | Phase::Stopping | Phase::Compensating)
    }

    /// Whether the last turn is in the history, and the end waits for a handler that undoes.
    pub fn is_being_undone(self) -> bool {
        matches!(self, Phase::Stopping | Phase::Compensating)
    }
}

impl InstanceRecord {
    /// See [`Phase::accepts`].
    pub fn accepts(&self, request: Request) -> bool {
        self.phase().accepts(request)
    }

    /// Whether the orchestration has ended.
    pub fn is_terminal(&self) -> bool {
        self.phase().has_ended()
    }

    /// Whether the phase is [`Phase::Terminating`].
    pub fn is_terminating(&self) -> bool {
        self.phase() == Phase::Terminating
    }

    /// See [`Phase::is_cancelling`].
    pub fn is_cancelling(&self) -> bool {
        self.phase().is_cancelling()
    }

    /// Whether the phase is [`Phase::Compensating`].
    pub(crate) fn awaits_handler(&self) -> bool {
        self.phase() == Phase::Compensating
    }

    /// Whether the workers cannot replay the history, or meet a bug.
    pub fn is_held(&self) -> bool {
        self.hold().is_some()
    }

    /// Whether a worker may receive the waiting events. A scheduled start, a suspension or a cancel prevents it (R2.6, R4.64).
    pub(crate) fn is_dispatchable(&self) -> bool {
        // A termination passes a suspension (R4.70).
        let is_paused = (self.is_suspended() || self.awaits_consent()) && !self.is_terminating();
        self.accepts(Request::Turn) && !self.awaits_start_time() && !is_paused
    }

    /// Whether the orchestration is active, but will end as terminated.
    pub fn is_being_terminated(&self) -> bool {
        let end = self.postponed_end().map(|it| it.end.orchestration_status());
        self.is_terminating() || end == Some(OrchestrationStatus::Terminated)
    }

    /// The end of the grace, or else the deadline. A deadline waits for the end of a suspension.
    pub(crate) fn end_due(&self) -> Option<i64> {
        match self.phase() {
            Phase::Active | Phase::Terminating if !self.is_suspended() => {
                Some(self.deadline()?.due)
            }
            Phase::Cancelling | Phase::Stopping => {
                let cancel = self.cancel().filter(|it| !it.has_no_time_limit)?;
                Some(cancel.children_until.unwrap_or(cancel.request.until))
            }
            _ => None,
        }
    }

    /// Checks the few rules that the types of the record cannot express. The error names the broken rule.
    ///
    /// Only tests run this check. In the product, a panic would end all replicas.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn check_phase(&self) -> Result<(), &'static str> {
        let is_cancelled = self.postponed_end().is_some_and(|it| it.is_cancelled);
        let rules = [
            (!is_cancelled || self.awaits_handler(), "a cancellation has stopped the steps"),
            (!self.repair().is_rewinding() || self.has_run(), "a rewind follows a turn"),
            (
                self.late_stop().is_none() || self.is_stopped_by_failure(),
                "a late stop follows a failure",
            ),
        ];
        rules.into_iter().try_for_each(|(holds, rule)| if holds { Ok(()) } else { Err(rule) })
    }
}

/// Whether a status is terminal. Only a restart, id reuse, rewind or reset changes a terminal status.
pub fn is_terminal(status: OrchestrationStatus) -> bool {
    Phase::of_status(status).has_ended()
}
