//! The gate: whether the steps of an orchestration may run a second time (invariant S27).
//!
//! A customer has cancelled an order after its failure. The retry of its parent, a rewind and a repair would each charge the card
//! again. So each of them asks [`Gate::pass`], and [`Obstacle::refuses`] is the one table with all answers.
//!
//! No code can go around the gate, because a record gives way to a new generation or a new run only for a [`Clearance`].
//!
//! The log contains commands whose results depend on the table. So a changed entry needs a new `Feature`.

use crate::command::{BASELINE_COMMAND_SET, Feature};
use crate::read;
use crate::repair::History;
use crate::state::{EndRules, InstanceKey, InstanceRecord, Phase, SkipReason};
use crate::view::View;

/// A way in which the steps of an orchestration run a second time. A job has the way of its action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rerun {
    // The same run goes on.
    /// A rewind, also through the parent or by `step complete`.
    Rewind,
    /// The repair of a family continues the orchestration.
    Repair,
    /// The repair of a family gives it a new first turn, as the operator has asked.
    StartOver,
    /// The repair of a family gives a handler a new first turn, although nobody has asked for that.
    HandlerAgain,
    /// The rewind of an ancestor starts it from its beginning.
    ChildOfRewind,
    /// Its parent starts it again, as a retry policy does.
    ParentRetry,
    /// Its parent starts it again, because the parent has been retried.
    AncestorRetry,
    /// An operator sends one activity again.
    Resend,

    // An operator takes something back.
    /// A reset to a step.
    Reset,
    /// A reset that takes a termination back.
    ResetToEnd,
    /// The reset of an ancestor forgets it.
    ChildOfReset,
    /// Its parent starts it again after such a reset.
    AfterReset,

    // A new run takes the id, or copies the input.
    /// A client, an entity or a starting event uses the id again.
    NewStart,
    /// Its parent uses the id again after continue-as-new, as a loop does with generated ids.
    NextRound,
    /// Another parent uses the id for a child.
    OtherParent,
    /// A restart, also that of an ancestor.
    Restart,
    /// A restart with a new id, also that of an ancestor.
    Copy,
}

/// Something about an orchestration that forbids some ways. The first one that applies gives the reason.
#[derive(Clone, Copy)]
enum Obstacle {
    /// A cancellation, a termination or the deadline of an ancestor has reached it after its failure.
    LateStop,
    /// A client has cancelled or terminated it, before or after a failure.
    Stop,
    /// It has ended, and the compensation of an ancestor includes its steps.
    CompensatedByAncestor,
    /// It has failed, and its compensation has begun a step.
    Compensated,
    /// Its handler has begun a step. Even a notice may have told the customer that the order is void.
    HandlerHasBegun,
    RunningHandler,
    /// Its compensation has neither completed, nor is it waived.
    UnfinishedCompensation,
    /// A person has settled its compensation.
    SettledByPerson,
    /// It is a waived handler.
    Waived,
    /// It is a compensation handler, or a descendant of one.
    PartOfCompensation,
    /// It has a step that has completed, such as one of three refunds.
    CompletedStep,
    /// It has the rule `once`, and runs or has completed.
    Once,
    /// It has the rule `once`, and has stopped without a compensation. It may have paid.
    OnceUncompensated,
    /// It has the rule `once`, and a client has cancelled it.
    OnceCancelled,
}

/// Since when an obstacle refuses a way.
enum Since {
    Never,
    Always,
    /// Since the table exists, and only in a task hub with rules.
    Rules,
    Feature(Feature),
}

impl Obstacle {
    const ALL: [Obstacle; 14] = [
        Obstacle::LateStop,
        Obstacle::Stop,
        Obstacle::CompensatedByAncestor,
        Obstacle::Compensated,
        Obstacle::HandlerHasBegun,
        Obstacle::RunningHandler,
        Obstacle::UnfinishedCompensation,
        Obstacle::SettledByPerson,
        Obstacle::Waived,
        Obstacle::PartOfCompensation,
        Obstacle::CompletedStep,
        Obstacle::Once,
        Obstacle::OnceUncompensated,
        Obstacle::OnceCancelled,
    ];

    /// The table. All that it does not list may run.
    #[rustfmt::skip]
    #[allow(clippy::enum_glob_use, clippy::match_same_arms, reason = "it must read as a table")]
    fn refuses(self, rerun: Rerun) -> Since {
        use self::{Obstacle::*, Rerun::*};
        use Feature::{AwaitedCompensations, CompensationsFirst, FinalStops};
        match (self, rerun) {
            // A stop is final. Only a reset takes it back, and any other start of the id is a new run.
            (LateStop, Repair | StartOver | HandlerAgain) => Since::Always,
            (Stop, Rewind | StartOver | ChildOfRewind | ParentRetry | AncestorRetry | Resend) => Since::Feature(FinalStops),

            // A run cannot go on, if a handler may have undone its steps.
            (CompensatedByAncestor, Rewind | Repair | ResetToEnd) => Since::Always,
            (Compensated, Rewind | Repair) => Since::Always,
            (HandlerHasBegun, ResetToEnd) => Since::Always,
            (SettledByPerson, Repair | StartOver | HandlerAgain) => Since::Always,

            // A compensation comes first. A way that continues the run waives a handler that has begun no step. A loop may go on,
            // because Python and Go generate the same ids in each round.
            (RunningHandler, Rewind | Repair | ChildOfRewind | Reset | ResetToEnd | ChildOfReset) => Since::Always,
            (UnfinishedCompensation, StartOver | HandlerAgain | ChildOfRewind | ParentRetry | AncestorRetry) => Since::Rules,
            (UnfinishedCompensation, Reset | ChildOfReset | AfterReset | OtherParent | Restart | Copy) => Since::Rules,
            (UnfinishedCompensation, NewStart) => Since::Feature(AwaitedCompensations),

            // A handler refunds nothing twice. Its instance would not hear of a copy.
            (Waived, Rewind | Repair | StartOver | HandlerAgain | ChildOfRewind) => Since::Rules,
            (Waived, Reset | ResetToEnd | ChildOfReset | Restart | Copy) => Since::Rules,
            (PartOfCompensation, Copy) => Since::Rules,
            (CompletedStep, HandlerAgain) => Since::Feature(CompensationsFirst),

            // The rule `once` forbids a new first turn, except for a parent's retry after a failure.
            (Once, ParentRetry | AfterReset) => Since::Rules,
            (Once | OnceUncompensated, StartOver | HandlerAgain | ChildOfRewind | AncestorRetry | ChildOfReset) => Since::Rules,
            (Once | OnceUncompensated, NewStart | NextRound | OtherParent | Restart) => Since::Rules,
            (OnceCancelled, NextRound) => Since::Rules,
            (OnceCancelled, StartOver | HandlerAgain | ChildOfRewind | ParentRetry | AncestorRetry) => Since::Feature(AwaitedCompensations),
            (OnceCancelled, ChildOfReset | AfterReset | NewStart | OtherParent | Restart) => Since::Feature(AwaitedCompensations),

            _ => Since::Never,
        }
    }

    fn reason(self) -> SkipReason {
        match self {
            Obstacle::LateStop | Obstacle::Stop => SkipReason::Stopped,
            Obstacle::CompensatedByAncestor => SkipReason::UndoneAncestor,
            Obstacle::Compensated => SkipReason::Undone,
            Obstacle::HandlerHasBegun => SkipReason::HandlerHasBegun,
            Obstacle::RunningHandler => SkipReason::RunningHandler,
            Obstacle::UnfinishedCompensation => SkipReason::DueCompensation,
            Obstacle::SettledByPerson | Obstacle::Waived => SkipReason::Waived,
            Obstacle::PartOfCompensation => SkipReason::CopyOfHandler,
            Obstacle::CompletedStep => SkipReason::NeedsStartOver,
            Obstacle::Once | Obstacle::OnceUncompensated | Obstacle::OnceCancelled => {
                SkipReason::RunsOnce
            }
        }
    }
}

/// Proves that the gate has let a way pass.
#[must_use]
pub(crate) struct Clearance(());

impl Clearance {
    /// For the commands of releases that had no gate.
    pub(crate) fn of_old_command() -> Clearance {
        Clearance(())
    }
}

/// Answers for one orchestration. Commands and previews use the same gate.
#[derive(Clone, Copy)]
pub(crate) struct Gate<'a> {
    pub(crate) view: &'a dyn View,
    at: &'a InstanceKey,
    command_set: u32,
}

impl<'a> Gate<'a> {
    pub(crate) fn of_command(view: &'a dyn View, at: &'a InstanceKey, command_set: u32) -> Self {
        Gate { view, at, command_set }
    }

    /// The query of the last release states no command set.
    pub(crate) fn of_query(view: &'a dyn View, at: &'a InstanceKey, command_set: u32) -> Self {
        Gate { view, at, command_set: command_set.max(BASELINE_COMMAND_SET) }
    }

    /// Whether the command has a feature, or the previewed command would have it.
    pub(crate) fn has(self, feature: Feature) -> bool {
        self.command_set >= feature.command_set()
    }

    /// Lets the steps of `record` run a second time, or says why not. A free id has no record, and always passes.
    pub(crate) fn pass<'r>(
        self,
        record: impl Into<Option<&'r InstanceRecord>>,
        rerun: Rerun,
    ) -> Result<Clearance, SkipReason> {
        let Some(record) = record.into() else { return Ok(Clearance(())) };
        let rules = read::end_rules_of(self.view, self.at.hub);
        // A rule `once` exists only when all nodes know the table, even if a later command states a lower command set.
        let has_rules =
            rules.as_ref().is_some_and(|it| self.has(Feature::Waivers) || !it.once.is_empty());
        let rules = rules.unwrap_or_default();
        let refuses = |obstacle: &Obstacle| match obstacle.refuses(rerun) {
            Since::Never => false,
            Since::Always => true,
            Since::Rules => has_rules,
            Since::Feature(feature) => self.has(feature),
        };
        let mut obstacles = Obstacle::ALL.into_iter().filter(refuses);
        obstacles
            .find(|it| self.finds(*it, record, &rules))
            .map_or(Ok(Clearance(())), |it| Err(it.reason()))
    }

    fn finds(self, obstacle: Obstacle, record: &InstanceRecord, rules: &EndRules) -> bool {
        let runs_once = || rules.runs_once_in_set(self.command_set, record);
        let has_stopped = record.phase() > Phase::Completed;
        match obstacle {
            Obstacle::LateStop => record.late_stop().is_some(),
            Obstacle::Stop => record.is_stopped_by_client(),
            Obstacle::CompensatedByAncestor => has_stopped && !record.undone_with().is_empty(),
            Obstacle::Compensated => record.is_undone(),
            Obstacle::HandlerHasBegun => record.handler().is_some_and(|it| it.has_begun_step),
            Obstacle::RunningHandler => record.has_running_handler(),
            Obstacle::UnfinishedCompensation => record.due_handler().is_some(),
            Obstacle::SettledByPerson => record.handler().is_some_and(|it| it.is_waived),
            Obstacle::Waived => record.is_waived(),
            Obstacle::PartOfCompensation => rules.is_compensation(record),
            Obstacle::CompletedStep => {
                History::read(self.view, self.at, record).has_completed_side_effect()
            }
            Obstacle::Once => runs_once() && !has_stopped,
            Obstacle::OnceUncompensated => {
                runs_once() && has_stopped && !record.has_completed_compensation()
            }
            Obstacle::OnceCancelled => runs_once() && record.is_cancelled_by_client(),
        }
    }
}
