//! Starts the handler of an orchestration that has not completed, and follows the status of this handler.

use std::collections::BTreeMap;

use bytes::Bytes;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::{self, OrchestrationStatus};

use super::waiting_parent::forbid_retry;
use crate::command::Feature;
use crate::decide::Plan;
use crate::decide::instances::start::hash_seed;
use crate::repair::History;
use crate::report::{self, INPUT_BYTES, Report};
use crate::state::keys::Raw;
use crate::state::message::{ChildRef, HandlerMessage, MessageBody, StartMessage};
use crate::state::tables::{CHILDREN, END_RULES, KEPT_EVENTS};
use crate::state::{
    Ancestors, EndRules, HANDLER_TAG, HandlerRef, HandlerRule, InstanceKey, InstanceRecord,
};
use crate::work_class::inherit_tags;
use crate::{Effect, Event, read};

/// The id of a handler begins with this many characters of its instance's id. The ids of its children need room too.
const ID_PREFIX_LENGTH: usize = 48;

impl Plan<'_> {
    /// Starts the handler of an orchestration that ends, unless it has none or has started it.
    ///
    /// Returns its handler, which the caller must store, and the report for its parent.
    pub(crate) fn start_handler(
        &mut self,
        at: &InstanceKey,
        record: &InstanceRecord,
        end: &wire::ExecutionCompletedEvent,
    ) -> (Option<HandlerRef>, Option<Box<Report>>) {
        let mut handler = record.handler().cloned();
        let Some(rules) = self.rules_for_end(at, record, end.orchestration_status()) else {
            return (handler, None);
        };
        let has_completed = end.orchestration_status() == OrchestrationStatus::Completed;
        let needs_handler = !has_completed && !record.awaits_handler();
        let rule = if needs_handler { rules.handler_at_end(record) } else { None };
        if rule.is_none() && record.parent().is_none() {
            return (handler, None);
        }
        let history = self.final_history(at, record);
        let mut report = self.report(&history, record);
        if let Some(HandlerRule { name, undoes }) = rule {
            let mut tags = BTreeMap::from([(HANDLER_TAG.to_owned(), at.instance.clone())]);
            inherit_tags(&mut tags, record.tags());
            let request = wire::CreateInstanceRequest {
                name: name.to_owned(),
                version: record.version().cloned(),
                input: Some(
                    report.clone().into_input(report::summary(&history, record, end)).into(),
                ),
                tags,
                parent_trace_context: record.parent_trace().cloned(),
                ..Default::default()
            };
            let instance = handler_id(at, record.generation(), self.stamp.seed);
            let ancestors = undoes.then(|| {
                Box::new(Ancestors { await_compensation: true, ..Ancestors::below(record) })
            });
            self.send(
                at.hub,
                &instance,
                MessageBody::Start(StartMessage { request, ancestors, ..Default::default() }),
            );
            let status = OrchestrationStatus::Running.into();
            handler = Some(HandlerRef { instance, status, undoes, ..Default::default() });
        }
        report.handler.clone_from(&handler);
        report.shrink(None, INPUT_BYTES);
        (handler, Some(Box::new(report)))
    }

    /// Returns the report of a child that has ended earlier, for its repaired parent.
    pub(crate) fn stored_report(
        &self,
        at: &InstanceKey,
        record: &InstanceRecord,
    ) -> Option<Box<Report>> {
        self.rules_for_end(at, record, record.status())?;
        let mut report = self.report(&History::read(self.view, at, record), record);
        report.handler = record.handler().cloned();
        report.shrink(None, INPUT_BYTES);
        Some(Box::new(report))
    }

    fn report(&self, history: &History, record: &InstanceRecord) -> Report {
        let omits_unstarted = self.has(Feature::UnstartedChildren);
        let mut report = report::collect(history, record, omits_unstarted);
        if self.has(Feature::AllDescendants) || record.phase().is_being_undone() {
            report.count_unreported(history, record, omits_unstarted);
        }
        report
    }

    /// Returns `None` if no handler can need a report of this end.
    fn rules_for_end(
        &self,
        at: &InstanceKey,
        record: &InstanceRecord,
        status: OrchestrationStatus,
    ) -> Option<EndRules> {
        let is_completed_root =
            status == OrchestrationStatus::Completed && record.parent().is_none();
        if is_completed_root || record.handler_of().is_some() {
            return None;
        }
        // The parent must hear of an unfinished compensation, even if its rule was removed meanwhile.
        let is_due = self.has(Feature::AwaitedCompensations) && record.due_handler().is_some();
        END_RULES
            .get(self.view, at.hub)
            .filter(|it| is_due || it.on_cancel.len() + it.on_failure.len() > 0)
    }

    /// Returns the history with the last turn and the kept events, which have no rows yet.
    fn final_history(&self, at: &InstanceKey, record: &InstanceRecord) -> History {
        let mut encoded =
            read::events(self.view, at, record.generation(), record.history().events());
        let mut kept = Vec::<Bytes>::new();
        if record.awaits_handler() {
            kept.extend(KEPT_EVENTS.with(at).values(self.view).into_iter().map(|Raw(event)| event));
        }
        for event in &self.events {
            match event {
                Event::HistoryAppended { at: owner, first, events, .. } if owner == at => {
                    // The end after a compensation replaces the last row.
                    if record.phase().is_being_undone() {
                        encoded.truncate(*first as usize);
                    }
                    encoded.extend_from_slice(events)
                }
                Event::EventKept { at: owner, event, .. } if owner == at => {
                    kept.push(event.clone())
                }
                _ => {}
            }
        }
        let stored = encoded.len();
        encoded.extend(kept);
        History::of(at, encoded, stored, read::children(self.view, at, record.generation()))
    }

    /// Returns [`InstanceRecord::handler_of`] for a new orchestration. The tag also survives the restart of a handler.
    pub(crate) fn handled_instance(
        &self,
        at: &InstanceKey,
        tags: &BTreeMap<String, String>,
    ) -> Option<String> {
        let instance = tags.get(HANDLER_TAG)?;
        if !self.has(Feature::Cancels) && !END_RULES.contains(self.view, at.hub) {
            return None;
        }
        Some(instance.clone())
    }

    /// Sets [`InstanceRecord::has_begun_step`] for an action of a turn.
    pub(crate) fn note_step_of_handler(&self, record: &mut InstanceRecord, action: &Action) {
        let is_known = self.has(Feature::Compensations) || record.ancestors().is_some();
        if is_known
            && !matches!(action, Action::CreateTimer(_))
            && let Some(role) = record.handler_role_mut()
        {
            role.step_begun();
        }
    }

    /// If the orchestration is a handler, tells its new status to the instance that it handles.
    pub(crate) fn report_handler_status(
        &mut self,
        at: &InstanceKey,
        record: &InstanceRecord,
        status: OrchestrationStatus,
    ) {
        let Some(handled) = record.handler_of() else { return };
        if record.parent().is_some() {
            return;
        }
        let handler = HandlerRef {
            instance: at.instance.clone(),
            status: status.into(),
            has_begun_step: record.has_begun_step(),
            ..Default::default()
        };
        self.send(
            at.hub,
            handled,
            MessageBody::HandlerChanged(HandlerMessage { handler, ..Default::default() }),
        );
        let leaves_compensation_due =
            status == OrchestrationStatus::Terminated && self.is_compensation(at, record);
        if (status == OrchestrationStatus::Failed || leaves_compensation_due) && !record.is_waived()
        {
            self.emit(Effect::HandlerFailed { at: at.clone() });
        }
    }
}

fn handler_id(at: &InstanceKey, generation: u64, seed: u64) -> String {
    // One command can end several orchestrations with the same seed.
    let hash = hash_seed(hash_seed(seed) ^ generation) ^ read::hash_event(at.instance.as_bytes());
    format!("{:.ID_PREFIX_LENGTH$}:handler:{hash:016x}", at.instance)
}

pub(crate) fn receive_handler_status(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    message: HandlerMessage,
) {
    let HandlerMessage { mut handler, child, is_stopped } = message;
    let Some(mut record) = read::head(plan.view, at) else { return };
    if let Some(link) = child {
        return update_child(plan, at, record, link, handler, is_stopped);
    }
    let Some(known) = record.handler().filter(|known| is_news(known, &handler)) else {
        return;
    };
    handler.undoes = known.undoes;
    // A restarted handler has forgotten its steps.
    handler.has_begun_step |= known.has_begun_step;
    handler.is_waived |= known.is_waived;
    if let Some(parent) = record.parent_ref() {
        let is_stopped = plan.is_stopped_late(&record);
        let message =
            HandlerMessage { handler: handler.clone(), child: Some(parent.link), is_stopped };
        plan.send(at.hub, parent.instance, MessageBody::HandlerChanged(message));
    }
    record.update_handler(handler);
    plan.changed_cancels.extend(record.awaits_handler().then(|| at.clone()));
    plan.push(Event::InstanceWritten { at: at.clone(), record: Box::new(record) });
}

fn update_child(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    mut record: InstanceRecord,
    link: ChildRef,
    handler: HandlerRef,
    is_stopped: bool,
) {
    // A repair moves the record of a child to the new generation, but keeps its number.
    let item = ChildRef { generation: record.generation(), ..link }.item(at.clone());
    let Some(mut child) = CHILDREN.get(plan.view, &item) else { return };
    let known = child.report.as_mut().and_then(|report| report.handler.as_mut());
    let Some(known) = known.filter(|known| is_news(known, &handler)) else { return };
    if let Some(cancel) = record.open_cancel() {
        cancel.open_handlers += u32::from(handler.is_running());
        cancel.open_handlers = cancel.open_handlers.saturating_sub(known.is_running().into());
        plan.write(at, record.clone());
    }
    // The repair that wanted to start the child over has ended with this handler.
    if handler.is_due() && !handler.is_running() {
        child.start_over = None;
    }
    *known = handler;
    if is_stopped && !child.handler().is_some_and(HandlerRef::is_due) {
        child.delayed_failure.iter_mut().for_each(|failure| forbid_retry(failure));
    }
    plan.release_if_settled(&item, &mut record, &mut child);
    plan.push(Event::ChildWritten { item, child });
}

fn is_news(known: &HandlerRef, reported: &HandlerRef) -> bool {
    let is_new_waiver = reported.is_waived && !known.is_waived;
    known.instance == reported.instance && (known.status != reported.status || is_new_waiver)
}
