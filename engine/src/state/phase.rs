//! How far an orchestration is from its end, and which requests it takes on the way.
//!
//! An operator cancels an order while its payment runs. The order is now `Cancelling`: it takes the result of the payment, but no
//! worker gets a turn of it. Then its handler refunds the payment, and the order is `Undoing`. At last it is `Cancelled`.
//!
//! ```text
//! Active ─┬─ completes, fails, or is terminated ───────────────► Completed, Failed, Terminated
//!         ├─► Terminating ─────────────────────────────────────►          ▲
//!         │        │ with a handler that undoes                           │
//!         ├────────┴─► Stopping ───► Undoing ─────────────────────────────┘
//!         │                            ▲  │
//!         └─► Cancelling ──────────────┴──┴────────────────────► Cancelled
//! ```
//!
//! The record does not store the phase. [`InstanceRecord::phase`] derives it from the fields that several releases have added, and
//! [`Phase::verdict`] has the one table of requests. A suspension, a hold and a rewind are flags beside the phase.
//!
//! The table does not show what a failed orchestration stores for a repair: events, and a [`LateStop`](super::LateStop).
//!
//! A request that runs the steps a second time must also pass the table of [`InstanceRecord::obstacle`].
//!
//! The log contains commands whose results depend on these tables. So a changed entry needs a new `Feature`.

use durahub_proto::wire::OrchestrationStatus;

use super::{CancelRecord, EndRules, InstanceRecord, SkipReason};
use crate::command::{COMMAND_SET, Feature};

/// How far an orchestration is from its end. Within one generation, the phase never goes back to an earlier variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Its code runs, or waits for a step, an event or its start time.
    Active,
    /// A termination waits in the inbox for the last turn.
    Terminating,
    /// A cancel waits for the running steps and the descendants.
    Cancelling,
    /// It has failed or was terminated. Its handler undoes, so the running steps and the descendants must stop first.
    Stopping,
    /// It waits for the end of its handler, which undoes.
    Undoing,
    /// It has ended with a result.
    Completed,
    /// It has ended with an error.
    Failed,
    /// It has ended after a termination.
    Terminated,
    /// It has ended after a cancel or a deadline. Clients see the status `Terminated`.
    Cancelled,
}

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
    /// A start with the same id, if its reuse policy allows it. A termination that needs an undoing also refuses it.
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

/// A way in which the steps of an orchestration run a second time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rerun {
    /// A client, an entity or a starting event uses the id again.
    NewStart,
    /// The parent starts this child again, as its retry policy does.
    OwnParent,
    /// The own parent uses the id again after continue-as-new, as a loop does with generated ids.
    NextRound,
    /// Another parent uses the id for a child.
    OtherParent,
    /// A restart. Also a repair of an ancestor that starts the orchestration from its beginning.
    Restart,
    /// A restart with a new id, also that of an ancestor.
    Copy,
    Reset,
    /// A rewind waives a handler that has begun no step. After such a step, the history refuses the rewind.
    Rewind,
}

/// What becomes of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The phase does not prevent it.
    Accepted,
    /// It succeeds, and the orchestration stays in its phase.
    Ignored,
    /// Its sender gets an error.
    Refused,
}

impl Phase {
    /// Says what becomes of a request in this phase.
    pub fn verdict(self, request: Request) -> Verdict {
        use Verdict::{Accepted as YES, Ignored as IGN, Refused as NO};
        #[rustfmt::skip]
        let row: [Verdict; 9] = match request {
            //                         Active    Cancelling Undoing   Failed    Cancelled
            //                              Terminating Stopping Completed Terminated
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
    pub fn has_ended(self) -> bool {
        self >= Phase::Completed
    }

    /// Whether the code runs no more, and the end waits for running steps or for the handler.
    pub fn is_cancelling(self) -> bool {
        matches!(self, Phase::Cancelling | Phase::Stopping | Phase::Undoing)
    }

    /// Whether the last turn is in the history, and the end waits for a handler that undoes.
    pub fn is_being_undone(self) -> bool {
        matches!(self, Phase::Stopping | Phase::Undoing)
    }
}

impl InstanceRecord {
    /// Derives the phase. [`InstanceRecord::check_phase`] says which combinations of the fields occur.
    pub fn phase(&self) -> Phase {
        let of_status = Phase::of_status(self.status());
        if self.cancel.is_none() {
            let is_terminating = of_status == Phase::Active && self.terminating;
            return if is_terminating { Phase::Terminating } else { of_status };
        }
        match of_status {
            Phase::Active if self.undoing.is_none() => Phase::Cancelling,
            Phase::Active if self.handler.is_none() => Phase::Stopping,
            Phase::Active => Phase::Undoing,
            Phase::Terminated => Phase::Cancelled,
            other => other,
        }
    }

    /// See [`Phase::accepts`].
    pub fn accepts(&self, request: Request) -> bool {
        self.phase().accepts(request)
    }

    /// Says why the steps must not run a second time in this way, whatever the phase allows.
    ///
    /// For example, a payout has failed, and so has the handler that should reverse its payment. A restart would pay twice.
    pub(crate) fn obstacle(&self, rerun: Rerun, rules: &EndRules) -> Option<SkipReason> {
        self.obstacle_in_set(COMMAND_SET, rerun, rules)
    }

    /// Like [`InstanceRecord::obstacle`], for a command that states a command set.
    pub(crate) fn obstacle_in_set(
        &self,
        command_set: u32,
        rerun: Rerun,
        rules: &EndRules,
    ) -> Option<SkipReason> {
        // Each cell has the first command set that refuses.
        const OK: u32 = u32::MAX;
        const NO: u32 = 0;
        const NEW: u32 = Feature::AwaitedCompensations.command_set();
        let has_stopped = self.phase() > Phase::Completed;
        let runs_once = rules.runs_once_in_set(command_set, self);
        let columns = [
            (self.due_handler().is_some(), SkipReason::DueUndoing),
            (self.is_waived, SkipReason::Waived),
            // The instance would not hear of the copy, and could continue beside it.
            (rules.is_undoing(self), SkipReason::CopyOfHandler),
            (runs_once && !has_stopped, SkipReason::RunsOnce),
            // It may have paid before its failure.
            (runs_once && has_stopped && !self.has_completed_undoing(), SkipReason::RunsOnce),
            (runs_once && self.is_cancelled_by_client(), SkipReason::RunsOnce),
        ];
        #[rustfmt::skip]
        let row = match rerun {
            //                     compensation is unfinished
            //                     |    handler is waived
            //                     |    |   belongs to a compensation
            //                     |    |   |   once, and runs or has completed
            //                     |    |   |   |   once, and has stopped without a compensation
            //                     |    |   |   |   |   once, and a client has cancelled it
            Rerun::NewStart =>    [NEW, OK, OK, NO, NO, NEW],
            Rerun::OwnParent =>   [NO,  OK, OK, NO, OK, NEW],
            Rerun::NextRound =>   [OK,  OK, OK, NO, NO, NO ],
            Rerun::OtherParent => [NO,  OK, OK, NO, NO, NEW],
            Rerun::Restart =>     [NO,  NO, OK, NO, NO, NEW],
            Rerun::Copy =>        [NO,  NO, NO, OK, OK, OK ],
            Rerun::Reset =>       [NO,  NO, OK, OK, OK, OK ],
            Rerun::Rewind =>      [OK,  NO, OK, OK, OK, OK ],
        };
        let mut cells = columns.into_iter().zip(row);
        cells.find_map(|((holds, reason), since)| (holds && command_set >= since).then_some(reason))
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

    /// Whether the phase is [`Phase::Undoing`].
    pub fn awaits_handler(&self) -> bool {
        self.phase() == Phase::Undoing
    }

    /// Whether later events wait for a resume.
    pub fn is_suspended(&self) -> bool {
        self.suspension.is_some()
    }

    /// Whether the workers cannot replay the history, or meet a bug.
    pub fn is_held(&self) -> bool {
        self.hold.is_some()
    }

    /// Whether a rewind has begun the current generation.
    pub fn is_rewound(&self) -> bool {
        self.rewinding || !self.hidden.is_empty()
    }

    /// Whether a worker may receive the waiting events. A scheduled start, a suspension or a cancel prevents it (R2.6, R4.64).
    pub fn is_dispatchable(&self) -> bool {
        // A termination passes a suspension (R4.70).
        let is_paused = (self.is_suspended() || self.awaits_consent) && !self.is_terminating();
        self.accepts(Request::Turn) && self.start_timer.is_none() && !is_paused
    }

    /// The cancel that a user, a deadline or an ancestor has requested. An undoing after a failure or a termination has a cancel
    /// too, but only to stop the steps.
    pub fn requested_cancel(&self) -> Option<&CancelRecord> {
        match &self.undoing {
            Some(undoing) if !undoing.is_cancelled => None,
            _ => self.cancel.as_deref(),
        }
    }

    /// Whether the orchestration is active, but will end as terminated.
    pub fn is_being_terminated(&self) -> bool {
        let end = self.undoing.as_ref().map(|it| it.end.orchestration_status());
        self.is_terminating() || end == Some(OrchestrationStatus::Terminated)
    }

    /// The end of the grace, or else the deadline. A deadline waits for the end of a suspension.
    pub(crate) fn end_due(&self) -> Option<i64> {
        match self.phase() {
            Phase::Active | Phase::Terminating if !self.is_suspended() => Some(self.deadline?.due),
            Phase::Cancelling | Phase::Stopping => {
                let cancel = self.cancel.as_ref().filter(|it| !it.has_no_time_limit)?;
                Some(cancel.children_until.unwrap_or(cancel.request.until))
            }
            _ => None,
        }
    }

    /// Checks that the fields have a combination that a command may leave behind. The error names the broken rule.
    ///
    /// Only tests run this check. In the product, a panic would end all replicas.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn check_phase(&self) -> Result<(), &'static str> {
        let phase = self.phase();
        let has_suspended_status = self.status() == OrchestrationStatus::Suspended;
        let may_have_cancel = phase.is_cancelling() || phase == Phase::Cancelled;
        let may_have_handler = phase >= Phase::Undoing && phase != Phase::Completed;
        let is_cancelled_undoing = self.undoing.as_ref().is_some_and(|it| it.is_cancelled);
        let rules = [
            (self.completed.is_some() == phase.has_ended(), "exactly an end has a time"),
            (
                self.terminating == (phase == Phase::Terminating),
                "only `Terminating` is terminating",
            ),
            (self.cancel.is_some() == may_have_cancel, "exactly the phases of a cancel have one"),
            (
                self.undoing.is_some() == phase.is_being_undone(),
                "exactly an undoing postpones the end",
            ),
            (self.handler.is_none() || may_have_handler, "only an undoing or an end has a handler"),
            (!is_cancelled_undoing || phase == Phase::Undoing, "a cancel has stopped the steps"),
            (self.is_suspended() == has_suspended_status, "the status shows a suspension"),
            (!self.is_suspended() || phase.accepts(Request::Resume), "a suspension can be resumed"),
            (!self.is_held() || phase.accepts(Request::Turn), "a turn can end a hold"),
            (!self.rewinding || self.has_run, "a rewind follows a turn"),
            (
                self.late_stop.is_none() || self.is_stopped_by_failure(),
                "a late stop follows a failure",
            ),
            (self.repair_turn.is_none() || phase.accepts(Request::Turn), "a turn can end a repair"),
        ];
        rules.into_iter().try_for_each(|(holds, rule)| if holds { Ok(()) } else { Err(rule) })
    }
}

/// Whether a status is terminal. Only a restart, id reuse, rewind or reset changes a terminal status.
pub fn is_terminal(status: OrchestrationStatus) -> bool {
    Phase::of_status(status).has_ended()
}
