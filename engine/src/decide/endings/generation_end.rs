//! The duties at the end of a generation, and what its successor takes over.
//!
//! The order of the messages decides their positions in the outbox, so it must not change.

use durahub_proto::wire::{self, OrchestrationStatus};

use crate::command::Feature;
use crate::decide::Plan;
use crate::event::failure;
use crate::runs::EndedRuns;
use crate::state::tables::TIMERS;
use crate::state::{
    ActionKey, ChildRecord, EARLIER_EXECUTIONS_MAX, FORMAT, InstanceKey, InstanceRecord,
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
    },
    ContinueAsNew,
    /// A rewind, a reset, or the repair of a family.
    Repair,
    /// A new start has the same id.
    Replacement,
    /// A repaired parent starts its child from the beginning.
    RepeatedChild,
    /// A starting event begins the next run.
    NextRun,
}

impl Plan<'_> {
    /// Ends a generation. Returns the fields of its record that remain, which the caller must complete and write.
    ///
    /// After a result, continue-as-new and a next run, the caller handles the inbox, because some of its events stay.
    pub(crate) fn end_generation(
        &mut self,
        at: &InstanceKey,
        mut record: InstanceRecord,
        ending: &Ending<'_>,
    ) -> InstanceRecord {
        let activities = self.end_activities(at, &mut record, ending);
        self.end_open_work(at, &mut record, ending);
        self.release_locks(at, &mut record);
        self.emit(record.is_held().then(|| Effect::HoldEnded { at: at.clone() }));
        self.discard_history(at, &mut record, ending);
        for (item, task) in activities {
            self.push(Event::TaskOpened { item, task: Box::new(task) });
        }
        self.report_end(at, &mut record, ending);
        if matches!(ending, Ending::Replacement | Ending::NextRun) {
            self.emit(Effect::InstanceGone { at: at.clone() });
        }
        if matches!(ending, Ending::ContinueAsNew | Ending::Repair) {
            record.first_generation = read::first_generation(self.view, at, &record);
        } else {
            self.return_receipts(at.hub, std::mem::take(&mut record.receipts));
        }
        match *ending {
            Ending::Result { end, time, .. } => ended(record, end.orchestration_status(), time),
            _ => inherited(record, ending),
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
                if let Some(cascade) = record.termination_cascade.take() {
                    let children = read::children(self.view, at, record.generation);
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
            Ending::Repair | Ending::Replacement | Ending::RepeatedChild => {
                self.clear_events(at, record)
            }
            Ending::NextRun => self.clear_kept_events(at, record),
        }
    }

    pub(crate) fn clear_timers(&mut self, at: &InstanceKey, record: &InstanceRecord) {
        for (item, timer) in TIMERS.with((at, record.generation)).rows(self.view) {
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
            Ending::Replacement => {
                self.remember_replaced(record);
                match record.replaced_executions().is_empty() {
                    true => self.discard(at, record),
                    false => self.discard_all(at, record),
                }
            }
            Ending::ContinueAsNew => self.discard_continued(at, record),
            // The old history says why a repair was needed.
            Ending::Repair | Ending::RepeatedChild => {
                self.remember_repaired(record);
                self.discard_all(at, record);
            }
            // Nobody may have read the result of the old run yet.
            Ending::NextRun => {
                self.remember_run(record);
                self.discard_all(at, record);
            }
        }
    }

    /// Starts the handler, and tells all who wait for the orchestration.
    fn report_end(&mut self, at: &InstanceKey, record: &mut InstanceRecord, ending: &Ending<'_>) {
        match *ending {
            Ending::Result { end, time, .. } => {
                let status = end.orchestration_status();
                let report = self.start_handler(at, record, end);
                self.send_result_to_parent(at, record, end.clone(), report);
                self.report_run_end(at.hub, record.run.as_deref(), Some(status));
                self.report_handler_status(at, record, status);
                record.hears_of_waiver = self.is_undoing(at, record);
                let nanos = time.saturating_sub(record.created);
                self.emit(Effect::InstanceEnded { hub: at.hub, status, nanos });
                self.emit(EndedRuns::of_orchestration(at, &record.name, nanos, end));
            }
            // The new orchestration has no parent, so the parent would wait for ever (R4.44).
            Ending::Replacement if !record.is_terminal() => {
                self.report_run_end(
                    at.hub,
                    record.run.as_deref(),
                    Some(OrchestrationStatus::Terminated),
                );
                self.report_handler_status(at, record, OrchestrationStatus::Terminated);
                if self.predates(Feature::Families) {
                    // The parent was not told.
                } else if let Some(parent) = record.parent() {
                    let text =
                        format!("sub-orchestration {} was replaced by a new start", at.instance);
                    self.answer(
                        at.hub,
                        &parent,
                        None,
                        Some(failure("SubOrchestrationTerminated", text)),
                    );
                }
            }
            // These have reported their end before.
            Ending::Replacement | Ending::RepeatedChild | Ending::NextRun => {
                self.outdate_handler(at, record)
            }
            Ending::Repair => {
                self.report_handler_status(at, record, OrchestrationStatus::Running);
                if let Some(handler) = record.due_handler() {
                    self.waive_handler(at, handler);
                    self.reopen_in_parent(at, record);
                }
            }
            Ending::ContinueAsNew => {
                self.emit(Effect::ContinuedAsNew { at: at.clone(), name: record.name.clone() })
            }
        }
    }
}

/// An ended orchestration keeps its record, without the fields about what it waits for.
fn ended(record: InstanceRecord, status: OrchestrationStatus, time: i64) -> InstanceRecord {
    InstanceRecord {
        status: status.into(),
        completed: Some(time),
        suspension: None,
        terminating: false,
        raised_events: 0,
        backlog: None,
        cancel: record.requested_cancel().cloned().map(Box::new),
        undoing: None,
        starts_no_handler: false,
        unanswered_timer: None,
        repair_turn: None,
        ..record
    }
}

/// Returns the fields that a successor takes over. The pattern names all fields, so a new one needs a decision here. Check
/// [`ended`] for it too.
fn inherited(old: InstanceRecord, ending: &Ending<'_>) -> InstanceRecord {
    let InstanceRecord {
        // Each successor keeps this field.
        replaced_runs,
        // Each successor but a replacement keeps this field.
        earlier,
        // A next run does not keep this one either, because it is another orchestration.
        kept_generations,
        // Continue-as-new and a repair keep these.
        name,
        version,
        created,
        scheduled_start,
        tags,
        parent,
        link,
        run,
        parent_trace,
        start_id,
        start_hash,
        first_generation,
        last_job,
        last_repair,
        custom_status,
        suspension,
        clock,
        has_run,
        reports_ends,
        handler_of,
        ancestors,
        has_begun_step,
        is_waived,
        is_outdated,
        starts_no_handler,
        receipts,
        earlier_children,
        mut unawaited,
        mut waived_handlers,
        // Only continue-as-new keeps these. A repair begins a new span (R6.8) and a new deadline.
        span,
        deadline,
        // Only a repair keeps these.
        format,
        start_timer,
        next_number,
        next_custom_status,
        terminating,
        termination_cascade,
        is_counted_as_held,
        indexed_status,
        handler,
        mut earlier_handlers,
        report_bytes,
        // These belong to one generation.
        cancel: _,
        undoing: _,
        awaits_consent: _,
        hears_of_waiver: _,
        undone_with: _,
        keeps_activities: _,
        retries_from: _,
        overtaken_tasks: _,
        overtaken_below: _,
        unanswered_timer: _,
        late_stop: _,
        events_of_handler: _,
        repair_turn: _,
        lacks_requests: _,
        status: _,
        updated: _,
        completed: _,
        execution_id: _,
        generation: _,
        history_events: _,
        history_bytes: _,
        last_chunk: _,
        hidden: _,
        rewinding: _,
        critical_section: _,
        raised_events: _,
        event_bytes: _,
        backlog: _,
        pending: _,
        open_calls: _,
        calls_since: _,
        hold: _,
        interventions: _,
        next_attempts: _,
        renewed_timers: _,
        kept_events: _,
        kept_bytes: _,
        dropped_events: _,
        keeps_results: _,
        has_deferred_children: _,
    } = old;
    let waived = handler.as_ref().filter(|it| it.undoes && !it.has_begun_step);
    waived_handlers.splice(..0, waived.map(|it| it.instance.clone()));
    waived_handlers.truncate(EARLIER_EXECUTIONS_MAX);
    earlier_handlers.splice(..0, handler.map(|it| it.instance));
    earlier_handlers.truncate(EARLIER_EXECUTIONS_MAX);
    unawaited.iter_mut().for_each(|it| it.dropped.clear());
    let own = match ending {
        Ending::Result { .. } | Ending::Replacement => {
            return InstanceRecord { replaced_runs, ..Default::default() };
        }
        Ending::NextRun => return InstanceRecord { replaced_runs, earlier, ..Default::default() },
        Ending::RepeatedChild => {
            return InstanceRecord {
                replaced_runs,
                earlier,
                kept_generations,
                ..Default::default()
            };
        }
        Ending::ContinueAsNew => {
            InstanceRecord { format: FORMAT, span, deadline, ..Default::default() }
        }
        Ending::Repair => InstanceRecord {
            format,
            start_timer,
            next_number,
            next_custom_status,
            terminating,
            termination_cascade,
            is_counted_as_held,
            // The index of due ends has a row for the old deadline.
            indexed_status: if deadline.is_some() { None } else { indexed_status },
            earlier_handlers,
            report_bytes,
            ..Default::default()
        },
    };
    InstanceRecord {
        replaced_runs,
        earlier,
        kept_generations,
        name,
        version,
        created,
        scheduled_start,
        tags,
        parent,
        link,
        run,
        parent_trace,
        start_id,
        start_hash,
        first_generation,
        last_job,
        last_repair,
        custom_status,
        suspension,
        clock,
        has_run,
        reports_ends,
        handler_of,
        ancestors,
        has_begun_step,
        is_waived,
        is_outdated,
        starts_no_handler,
        receipts,
        earlier_children,
        unawaited,
        waived_handlers,
        ..own
    }
}
