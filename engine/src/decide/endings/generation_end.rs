//! The duties at the end of a generation. `state/instance/successors.rs` says what its successor takes over.
//!
//! The order of the messages decides their positions in the outbox, so it must not change.

use durahub_proto::wire::{self, OrchestrationStatus};

use crate::command::Feature;
use crate::decide::Plan;
use crate::event::failure;
use crate::rerun::Clearance;
use crate::runs::EndedRuns;
use crate::state::Successor::{NextRun, RepeatedChild, Replacement};
use crate::state::tables::TIMERS;
use crate::state::{
    ActionKey, ChildRecord, EarlierExecutions, InstanceKey, InstanceRecord, Successor,
};
use crate::{Effect, Event, read};

/// Why a generation ends, or why a generation that has ended gets a successor.
pub(crate) enum Ending<'a> {
    /// The orchestration completes, fails or is terminated. Its history stays.
    Result {
        end: &'a wire::ExecutionCompletedEvent,
        time: i64,
        /// The children that the last turn has started. They have no rows yet.
        new_children: &'a [(ActionKey, ChildRecord)],
        /// Whether a timer has fired in the last turn, and may have won a race against the open activities.
        follows_timer: bool,
    },
    ContinueAsNew,
    /// A rewind, a reset, or the repair of a family.
    Repair,
    /// A new orchestration takes the id.
    Successor(Successor),
}

impl Plan<'_> {
    /// Ends the orchestration that has an id, if there is one. Returns the executions that its successor lists.
    pub(crate) fn make_way_for(
        &mut self,
        at: &InstanceKey,
        existing: Option<InstanceRecord>,
        successor: Successor,
        clearance: Clearance,
    ) -> EarlierExecutions {
        let Some(mut old) = existing else { return EarlierExecutions::default() };
        self.end_generation(at, &mut old, &Ending::Successor(successor));
        old.into_executions_for(successor, clearance)
    }

    /// Ends a generation. After a result, the caller must write `record`. Otherwise it must begin the next generation.
    ///
    /// After a result, continue-as-new and a next run, the caller handles the inbox, because some of its events stay.
    pub(crate) fn end_generation(
        &mut self,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        ending: &Ending<'_>,
    ) {
        let activities = self.end_activities(at, record, ending);
        self.end_open_work(at, record, ending);
        self.release_locks(at, record);
        self.emit(record.is_held().then(|| Effect::HoldEnded { at: at.clone() }));
        self.discard_history(at, record, ending);
        for (item, task) in activities {
            self.push(Event::TaskOpened { item, task: Box::new(task) });
        }
        self.report_end(at, record, ending);
        if matches!(ending, Ending::Successor(Replacement | NextRun)) {
            self.emit(Effect::InstanceGone { at: at.clone() });
        }
        if matches!(ending, Ending::ContinueAsNew | Ending::Repair) {
            record.note_first_generation(read::first_generation(self.view, at, record));
        } else {
            self.return_receipts(at.hub, record.take_receipts());
        }
    }

    fn end_open_work(
        &mut self,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        ending: &Ending<'_>,
    ) {
        match *ending {
            Ending::Result { new_children, .. } => {
                self.clear_timers(at, record);
                if let Some(cascade) = record.take_termination_cascade() {
                    let children = read::children(self.view, at, record.generation());
                    self.terminate_children(
                        at,
                        record,
                        children.iter().chain(new_children),
                        &cascade,
                        &mut None,
                    );
                }
            }
            Ending::ContinueAsNew => {}
            Ending::Repair | Ending::Successor(Replacement | RepeatedChild) => {
                self.clear_events(at, record)
            }
            Ending::Successor(NextRun) => self.clear_kept_events(at, record),
        }
    }

    pub(crate) fn clear_timers(&mut self, at: &InstanceKey, record: &InstanceRecord) {
        for (item, timer) in TIMERS.with((at, record.generation())).rows(self.view) {
            self.push(Event::TimerCleared { item, due: timer.due });
        }
    }

    /// Also deletes the activities, timers and child records. The sweeper skips a history that the next record lists.
    fn discard_history(
        &mut self,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        ending: &Ending<'_>,
    ) {
        match ending {
            Ending::Result { .. } => {}
            Ending::Successor(Replacement) => {
                self.remember_replaced(record);
                match record.earlier().all().is_empty() {
                    true => self.discard(at, record),
                    false => self.discard_all(at, record),
                }
            }
            Ending::ContinueAsNew => self.discard_continued(at, record),
            // The old history says why a repair was needed.
            Ending::Repair | Ending::Successor(RepeatedChild) => {
                self.remember_repaired(record);
                self.discard_all(at, record);
            }
            // Nobody may have read the result of the old run yet.
            Ending::Successor(NextRun) => {
                self.remember_run(record);
                self.discard_all(at, record);
            }
        }
    }

    /// After a result, marks the record as ended, starts the handler, and tells all who wait for the orchestration.
    fn report_end(&mut self, at: &InstanceKey, record: &mut InstanceRecord, ending: &Ending<'_>) {
        match *ending {
            Ending::Result { end, time, .. } => {
                let status = end.orchestration_status();
                let (handler, report) = self.start_handler(at, record, end);
                record.end(status, time, handler);
                self.send_result_to_parent(at, record, end.clone(), report);
                self.report_run_end(at.hub, record.scheduled_run(), Some(status));
                self.report_handler_status(at, record, status);
                let is_compensation = self.is_compensation(at, record);
                if let Some(role) = record.handler_role_mut() {
                    role.ended(is_compensation);
                }
                let nanos = time.saturating_sub(record.created());
                self.emit(Effect::InstanceEnded { hub: at.hub, status, nanos });
                self.emit(EndedRuns::of_orchestration(at, record.name(), nanos, end));
            }
            // The new orchestration has no parent, so the parent would wait for ever (R4.44).
            Ending::Successor(Replacement) if !record.is_terminal() => {
                self.report_run_end(
                    at.hub,
                    record.scheduled_run(),
                    Some(OrchestrationStatus::Terminated),
                );
                self.report_handler_status(at, record, OrchestrationStatus::Terminated);
                // In older command sets, the parent was not told.
                if let Some(parent) = record.parent().filter(|_| self.has(Feature::Families)) {
                    let text =
                        format!("sub-orchestration {} was replaced by a new start", at.instance);
                    self.fail_child(at.hub, parent, failure("SubOrchestrationTerminated", text));
                }
            }
            // These have reported their end before.
            Ending::Successor(_) => self.outdate_handler(at, record),
            Ending::Repair => {
                self.report_handler_status(at, record, OrchestrationStatus::Running);
                if let Some(handler) = record.due_handler() {
                    self.waive_handler(at, handler);
                    self.reopen_in_parent(at, record);
                }
            }
            Ending::ContinueAsNew => {
                self.emit(Effect::ContinuedAsNew { at: at.clone(), name: record.name().to_owned() })
            }
        }
    }
}
