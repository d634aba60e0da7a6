//! When the steps of an orchestration may run a second time.
//!
//! A payout has failed, and so has the handler that should reverse its payment. A restart, a reset or the retry of its parent would
//! pay twice. So each of them asks one table, after the table of [`Phase::verdict`].
//!
//! The log contains commands whose results depend on this table. So a changed entry needs a new `Feature`.

use super::{EndRules, InstanceRecord, Phase, SkipReason};
use crate::command::{COMMAND_SET, Feature};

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

impl InstanceRecord {
    /// Says why the steps must not run a second time in this way, whatever the phase allows.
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
            (self.due_handler().is_some(), SkipReason::DueCompensation),
            (self.is_waived(), SkipReason::Waived),
            // The instance would not hear of the copy, and could continue beside it.
            (rules.is_compensation(self), SkipReason::CopyOfHandler),
            (runs_once && !has_stopped, SkipReason::RunsOnce),
            // It may have paid before its failure.
            (runs_once && has_stopped && !self.has_completed_compensation(), SkipReason::RunsOnce),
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
}
