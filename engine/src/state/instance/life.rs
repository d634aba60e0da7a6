//! The states of an orchestration, from its start to its end.
//!
//! An operator cancels an order while its payment runs. The order is now `Cancelling`: it takes the result of the payment, but no
//! worker gets a turn of it. Then its handler refunds the payment, and the order is `Compensating`. At last it is `Cancelled`.
//!
//! ```text
//! Active ─┬─ completes, fails, or is terminated ────────────────► Completed, Failed, Terminated
//!         ├─► Terminating ──────────────────────────────────────►          ▲
//!         │        │ with a compensation handler                           │
//!         ├────────┴─► Stopping ───► Compensating ─────────────────────────┘
//!         │                            ▲  │
//!         └─► Cancelling ──────────────┴──┴─────────────────────► Cancelled
//! ```
//!
//! If its handler is removed meanwhile, `Stopping` ends at once.
//!
//! Each state has only its own data, and takes only its own arrows. The table of [`Phase::verdict`] says
//! which requests each state takes.

use durahub_proto::wire::OrchestrationStatus;

use super::{InstanceRecord, Suspension};
use crate::state::{CancelRecord, HandlerRef, Hold, LateStop, PostponedEnd, RepairTurn};

/// The state of one generation. Each `time` is that of the end, in nanoseconds since the Unix epoch. A `late_stop` occurs only
/// after a failure.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Life {
    /// Its code runs, or waits for a step, an event or its start time.
    Active(Code),
    /// A termination waits in the inbox for the last turn. Workers receive it even during a suspension (R4.70).
    Terminating(Code),
    /// A cancellation waits for the running steps and the descendants.
    Cancelling {
        standing: Standing,
        cancel: Box<CancelRecord>,
        late_stop: Option<LateStop>,
    },
    /// The last turn is in the history. The running steps and the descendants must stop before the compensation.
    Stopping {
        cancel: Box<CancelRecord>,
        end: Box<PostponedEnd>,
        late_stop: Option<LateStop>,
    },
    /// It waits for the end of its compensation handler.
    Compensating {
        cancel: Box<CancelRecord>,
        end: Box<PostponedEnd>,
        handler: Box<HandlerRef>,
        late_stop: Option<LateStop>,
    },
    Completed {
        time: i64,
    },
    Failed {
        time: i64,
        handler: Option<Box<HandlerRef>>,
        late_stop: Option<LateStop>,
    },
    Terminated {
        time: i64,
        handler: Option<Box<HandlerRef>>,
    },
    /// It has ended after a cancellation or a deadline. Clients see the status `Terminated`.
    Cancelled {
        time: i64,
        cancel: Box<CancelRecord>,
        handler: Option<Box<HandlerRef>>,
        late_stop: Option<LateStop>,
    },
}

/// What an orchestration has only while its code can get a turn.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Code {
    pub(super) standing: Standing,
    /// Set while the workers cannot replay the history, or meet a bug.
    pub(super) hold: Option<Box<Hold>>,
    /// Set from the repair of a family until the turn that decides whether its steps run again.
    pub(super) repair_turn: Option<Box<RepairTurn>>,
}

/// The status that clients see before the last turn.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) enum Standing {
    Pending,
    #[default]
    Running,
    Suspended(Suspension),
}

/// The state of an orchestration without its data. Between the commands of one generation, it never goes back to an earlier variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "the variants of `Life` have the comments")]
pub enum Phase {
    Active,
    Terminating,
    Cancelling,
    Stopping,
    Compensating,
    Completed,
    Failed,
    Terminated,
    Cancelled,
}

impl Default for Life {
    fn default() -> Life {
        Life::with(Standing::Running)
    }
}

impl Life {
    /// The first state of a generation.
    pub(super) fn with(standing: Standing) -> Life {
        Life::Active(Code { standing, ..Default::default() })
    }

    fn code(&self) -> Option<&Code> {
        match self {
            Life::Active(code) | Life::Terminating(code) => Some(code),
            _ => None,
        }
    }

    fn code_mut(&mut self) -> Option<&mut Code> {
        match self {
            Life::Active(code) | Life::Terminating(code) => Some(code),
            _ => None,
        }
    }

    pub(super) fn standing(&self) -> Option<&Standing> {
        match self {
            Life::Cancelling { standing, .. } => Some(standing),
            other => other.code().map(|code| &code.standing),
        }
    }

    pub(super) fn standing_mut(&mut self) -> Option<&mut Standing> {
        match self {
            Life::Cancelling { standing, .. } => Some(standing),
            other => other.code_mut().map(|code| &mut code.standing),
        }
    }
}

/// The data of the states.
impl InstanceRecord {
    /// The state without its data.
    pub fn phase(&self) -> Phase {
        match self.life {
            Life::Active(_) => Phase::Active,
            Life::Terminating(_) => Phase::Terminating,
            Life::Cancelling { .. } => Phase::Cancelling,
            Life::Stopping { .. } => Phase::Stopping,
            Life::Compensating { .. } => Phase::Compensating,
            Life::Completed { .. } => Phase::Completed,
            Life::Failed { .. } => Phase::Failed,
            Life::Terminated { .. } => Phase::Terminated,
            Life::Cancelled { .. } => Phase::Cancelled,
        }
    }

    /// The status that clients see. It is never `CONTINUED_AS_NEW` or `CANCELED` (R2.31).
    pub fn status(&self) -> OrchestrationStatus {
        match (&self.life, self.life.standing()) {
            (Life::Completed { .. }, _) => OrchestrationStatus::Completed,
            (Life::Failed { .. }, _) => OrchestrationStatus::Failed,
            (Life::Terminated { .. } | Life::Cancelled { .. }, _) => {
                OrchestrationStatus::Terminated
            }
            (_, Some(Standing::Pending)) => OrchestrationStatus::Pending,
            (_, Some(Standing::Suspended(_))) => OrchestrationStatus::Suspended,
            (_, Some(Standing::Running) | None) => OrchestrationStatus::Running,
        }
    }

    /// Time at which the orchestration has ended, in nanoseconds since the Unix epoch.
    pub fn completed(&self) -> Option<i64> {
        match self.life {
            Life::Completed { time }
            | Life::Failed { time, .. }
            | Life::Terminated { time, .. }
            | Life::Cancelled { time, .. } => Some(time),
            _ => None,
        }
    }

    /// Set while the workers cannot replay the history, or meet a bug.
    pub fn hold(&self) -> Option<&Hold> {
        self.life.code()?.hold.as_deref()
    }

    /// Whether the next turn decides whether the steps of a repair run again.
    pub(crate) fn awaits_repair_turn(&self) -> bool {
        self.repair_turn().is_some()
    }

    pub(crate) fn repair_turn(&self) -> Option<&RepairTurn> {
        self.life.code()?.repair_turn.as_deref()
    }

    /// The wait for the running steps and the descendants. See also [`InstanceRecord::requested_cancel`].
    pub fn cancel(&self) -> Option<&CancelRecord> {
        match &self.life {
            Life::Cancelling { cancel, .. }
            | Life::Stopping { cancel, .. }
            | Life::Compensating { cancel, .. }
            | Life::Cancelled { cancel, .. } => Some(cancel),
            _ => None,
        }
    }

    /// Like [`InstanceRecord::cancel`], until the end. After the end, nothing changes it.
    pub(crate) fn open_cancel(&mut self) -> Option<&mut CancelRecord> {
        match &mut self.life {
            Life::Cancelling { cancel, .. }
            | Life::Stopping { cancel, .. }
            | Life::Compensating { cancel, .. } => Some(cancel),
            _ => None,
        }
    }

    /// The cancellation that a user, a deadline or an ancestor has requested. A compensation after a failure or a termination has
    /// a [`CancelRecord`] too, but only to stop the steps.
    pub(crate) fn requested_cancel(&self) -> Option<&CancelRecord> {
        self.cancel().filter(|_| self.postponed_end().is_none_or(|end| end.is_cancelled))
    }

    /// The end that waits for the compensation.
    pub fn postponed_end(&self) -> Option<&PostponedEnd> {
        match &self.life {
            Life::Stopping { end, .. } | Life::Compensating { end, .. } => Some(end),
            _ => None,
        }
    }

    /// The handler that the end of this generation has started.
    pub fn handler(&self) -> Option<&HandlerRef> {
        match &self.life {
            Life::Compensating { handler, .. } => Some(handler),
            Life::Failed { handler, .. }
            | Life::Terminated { handler, .. }
            | Life::Cancelled { handler, .. } => handler.as_deref(),
            _ => None,
        }
    }

    /// Set if a client has cancelled or terminated the orchestration after a failure had already stopped it.
    pub(crate) fn late_stop(&self) -> Option<LateStop> {
        match self.life {
            Life::Cancelling { late_stop, .. }
            | Life::Stopping { late_stop, .. }
            | Life::Compensating { late_stop, .. }
            | Life::Failed { late_stop, .. }
            | Life::Cancelled { late_stop, .. } => late_stop,
            _ => None,
        }
    }
}

/// The changes within a state.
impl InstanceRecord {
    /// A turn was discarded, so that the orchestration waits for other code.
    pub(crate) fn begin_hold(&mut self, hold: Hold) {
        if let Some(code) = self.life.code_mut() {
            code.hold = Some(Box::new(hold));
        }
    }

    /// Returns the hold that has ended.
    pub(crate) fn end_hold(&mut self) -> Option<Box<Hold>> {
        self.life.code_mut()?.hold.take()
    }

    pub(crate) fn expect_repair_turn(&mut self, turn: Box<RepairTurn>) {
        if let Some(code) = self.life.code_mut() {
            code.repair_turn = Some(turn);
        }
    }

    pub(crate) fn take_repair_turn(&mut self) -> Option<Box<RepairTurn>> {
        self.life.code_mut()?.repair_turn.take()
    }

    /// The handler has reported a new status, or its waiver.
    pub(crate) fn update_handler(&mut self, reported: HandlerRef) {
        if let Life::Compensating { handler, .. }
        | Life::Failed { handler: Some(handler), .. }
        | Life::Terminated { handler: Some(handler), .. }
        | Life::Cancelled { handler: Some(handler), .. } = &mut self.life
        {
            **handler = reported;
        }
    }

    /// The code gets no further turn, so a reset must give the verdict of the last repair another one.
    pub(crate) fn postpone_repair_turn(&mut self) {
        if let Some(turn) = self.take_repair_turn() {
            self.generation.repair.postpone_turn(Some(turn));
        }
    }

    /// What the last repair expects of a turn, until one has given the verdict.
    pub(crate) fn due_repair_turn(&self) -> Option<&RepairTurn> {
        let next = self.life.code().and_then(|code| code.repair_turn.as_deref());
        next.or(self.generation.repair.postponed_turn.as_deref())
    }

    /// A cancellation or a termination has arrived after a failure.
    pub(crate) fn stop_late(&mut self, stop: LateStop) {
        self.set_late_stop(Some(stop));
    }

    /// A reset to the end has taken that termination back.
    pub(crate) fn take_late_stop_back(&mut self) {
        self.set_late_stop(None);
    }

    fn set_late_stop(&mut self, stop: Option<LateStop>) {
        if let Life::Cancelling { late_stop, .. }
        | Life::Stopping { late_stop, .. }
        | Life::Compensating { late_stop, .. }
        | Life::Failed { late_stop, .. }
        | Life::Cancelled { late_stop, .. } = &mut self.life
        {
            *late_stop = stop;
        }
    }
}

/// The arrows of the diagram.
impl InstanceRecord {
    /// A termination has joined the inbox.
    pub(crate) fn begin_terminating(&mut self) {
        self.life = match std::mem::take(&mut self.life) {
            Life::Active(code) => Life::Terminating(code),
            other => other,
        };
    }

    /// A cancellation has arrived.
    pub(crate) fn begin_cancelling(&mut self, cancel: CancelRecord) {
        self.life = match std::mem::take(&mut self.life) {
            Life::Active(Code { standing, .. }) => {
                Life::Cancelling { standing, cancel: Box::new(cancel), late_stop: None }
            }
            other => other,
        };
    }

    /// The last turn is in the history, so no suspension or termination waits any more. The same command begins to stop the steps.
    pub(crate) fn last_turn_ended(&mut self) {
        if self.life.code().is_some() {
            self.life = Life::with(Standing::Running);
            self.round.termination_cascade = None;
        }
    }

    /// The code has failed or was terminated, and needs a compensation. `cancel` stops its steps.
    pub(crate) fn begin_stopping(&mut self, cancel: CancelRecord, end: PostponedEnd) {
        if self.life.code().is_some() {
            self.life =
                Life::Stopping { cancel: Box::new(cancel), end: Box::new(end), late_stop: None };
        }
    }

    /// A cancellation has stopped all steps, and needs a compensation. The same command starts its handler.
    pub(crate) fn postpone_end(&mut self, end: PostponedEnd) {
        self.life = match std::mem::take(&mut self.life) {
            Life::Cancelling { cancel, late_stop, .. } => {
                Life::Stopping { cancel, end: Box::new(end), late_stop }
            }
            other => other,
        };
        self.round.termination_cascade = None;
    }

    /// The compensation handler was started.
    pub(crate) fn begin_compensating(&mut self, handler: HandlerRef) {
        self.life = match std::mem::take(&mut self.life) {
            Life::Stopping { cancel, end, late_stop } => {
                Life::Compensating { cancel, end, handler: Box::new(handler), late_stop }
            }
            other => other,
        };
    }

    /// The orchestration has ended, and waits for nothing any more. `handler` is the one that has run, or that starts now.
    pub(crate) fn end(
        &mut self,
        status: OrchestrationStatus,
        time: i64,
        handler: Option<HandlerRef>,
    ) {
        let (handler, late_stop) = (handler.map(Box::new), self.late_stop());
        self.life = match (status, self.requested_cancel()) {
            (OrchestrationStatus::Completed, _) => Life::Completed { time },
            (OrchestrationStatus::Failed, _) => Life::Failed { time, handler, late_stop },
            (_, None) => Life::Terminated { time, handler },
            (_, Some(cancel)) => {
                Life::Cancelled { time, cancel: Box::new(cancel.clone()), handler, late_stop }
            }
        };
        self.generation.events.close();
        self.generation.retries.timer_answered();
        self.progress.starts_no_handler = false;
    }
}
