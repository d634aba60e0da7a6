//! If the handler of an orchestration undoes, the orchestration ends only after this handler (invariant S21).
//!
//! 1. The last turn goes into the history, but `executionCompleted` waits in the record.
//! 2. After a failure or a termination, a cancel stops the descendants and awaits the running steps. A cancelled
//!    orchestration has done this before its last turn.
//! 3. The locks are released, and the handler starts.
//! 4. The handler ends in any way, and then the orchestration ends.
//!
//! Until then, the orchestration is active. So its parent, its permit, its schedule and its clients wait without a rule of their own.
//!
//! A rule can say that its handler undoes only when all nodes know `Feature::Compensations`. So the rows decide here, and not `Plan::has`.

use durahub_proto::wire::{self, OrchestrationStatus};

use crate::command::Feature;
use crate::decide::Plan;
use crate::decide::instances::turn::TurnCommit;
use crate::state::{
    CancelRequest, ChunkEvents, DEFAULT_GRACE, HistoryRows, InstanceKey, InstanceRecord,
    PostponedEnd,
};
use crate::{Event, read};

impl Plan<'_> {
    /// Whether a handler that undoes would start, if the orchestration ended now without completing.
    pub(crate) fn needs_compensation(&self, at: &InstanceKey, record: &InstanceRecord) -> bool {
        let rules = read::end_rules_of(self.view, at.hub).unwrap_or_default();
        record.handler().is_none() && rules.handler_at_end(record).is_some_and(|it| it.undoes)
    }

    /// Whether any rule of a task hub has a handler that undoes.
    pub(crate) fn has_compensation_rule(&self, at: &InstanceKey) -> bool {
        read::end_rules_of(self.view, at.hub).is_some_and(|it| !it.compensation.is_empty())
    }

    /// Takes the next step for an orchestration that has had its last turn, and has nothing to wait for now.
    pub(crate) fn advance_compensation(&mut self, at: InstanceKey, record: InstanceRecord) {
        let Some(postponed) = record.postponed_end().cloned() else { return };
        let turn = TurnCommit::without_events(at, record, self.stamp.now);
        if self.needs_compensation(&turn.at, &turn.record) {
            turn.start_compensation(self, &postponed.end);
        } else {
            turn.end_after_compensation(self, postponed);
        }
    }
}

impl TurnCommit {
    /// Commits the last turn without its end.
    pub(crate) fn postpone_end(
        mut self,
        plan: &mut Plan<'_>,
        event_id: i32,
        end: wire::ExecutionCompletedEvent,
    ) {
        let appended = std::mem::take(&mut self.appended);
        plan.append(&self.at, &mut self.record, appended);
        let is_cancelled = self.record.is_cancelling();
        let postponed = PostponedEnd { end: end.clone(), event_id, since: self.now, is_cancelled };
        if is_cancelled {
            self.record.postpone_end(postponed);
            self.start_compensation(plan, &end);
        } else {
            self.stop_steps(plan, postponed);
        }
    }

    fn stop_steps(self, plan: &mut Plan<'_>, postponed: PostponedEnd) {
        let status = postponed.end.orchestration_status();
        let TurnCommit { at, mut record, children, results, to_self, .. } = self;
        record.last_turn_ended();
        // The activities of this turn have no rows yet, so they still run (R4.26).
        plan.stop_activities(&at, record.generation());
        if status == OrchestrationStatus::Terminated {
            plan.drop_unawaited(&at, &mut record);
        }
        for (item, child) in children {
            plan.push(Event::ChildWritten { item, child });
        }
        for event in results.into_iter().chain(to_self) {
            plan.add_to_inbox(&at, &mut record, event);
        }
        let cause =
            if status == OrchestrationStatus::Failed { "has failed" } else { "was terminated" };
        let request = CancelRequest {
            reason: Some(format!("its ancestor {} {cause}", at.instance)),
            until: plan.clock.saturating_add(DEFAULT_GRACE),
            follows_failure: true,
            ..Default::default()
        };
        plan.afterwards(|plan| plan.await_steps(&at, record, request, Some(postponed)));
    }

    fn start_compensation(mut self, plan: &mut Plan<'_>, end: &wire::ExecutionCompletedEvent) {
        self.close_inbox(plan, end.orchestration_status(), None);
        let TurnCommit { at, mut record, .. } = self;
        record.events_mut().close();
        plan.give_up_activities(&at, &mut record);
        plan.clear_timers(&at, &record);
        plan.release_locks(&at, &mut record);
        if let (Some(handler), _) = plan.start_handler(&at, &record, end) {
            record.begin_compensating(handler);
        }
        if plan.has(Feature::LateRequests) {
            record.kept_mut().compensation_began();
        }
        plan.write_with_new_end(&at, record);
    }

    /// Writes the last row of the history again, with the end. Reads look for the cause of an end in this row.
    fn end_after_compensation(mut self, plan: &mut Plan<'_>, postponed: PostponedEnd) {
        let record = &mut self.record;
        let row = HistoryRows::of(&self.at, record.generation())
            .row(plan.view, record.history().last_chunk());
        self.appended = row.into_iter().flat_map(ChunkEvents::of).collect();
        record.history_mut().last_row_reopened(&self.appended);
        self.end(plan, postponed.event_id, postponed.end);
    }
}
