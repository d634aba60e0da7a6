//! Ends a generation of an orchestration, and begins the next one (contract section 4.8).

use bytes::Bytes;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{self, OrchestrationStatus};

use super::start::execution_started;
use super::turn::TurnCommit;
use crate::decide::Plan;
use crate::decide::endings::generation_end::Ending;
use crate::event::{NO_ID, event_type, history};
use crate::state::{InstanceKey, InstanceRecord, Position, Suspension};
use crate::work_class::inherit_tags;
use crate::{Event, read};

impl TurnCommit {
    /// Starts a new generation with an empty history (contract section 4.8). Its inbox contains `executionStarted`,
    /// the events that the turn passes on, the events that arrived during the turn, and the backlog. Results that belong to
    /// the old generation are dropped.
    pub(crate) fn continue_as_new(
        mut self,
        plan: &mut Plan<'_>,
        mut action: wire::CompleteOrchestrationAction,
        carried: Vec<Bytes>,
    ) {
        if self.inherits_tags && !action.tags.is_empty() {
            inherit_tags(&mut action.tags, self.record.tags());
        }
        let passed_on = self.events_to_pass_on(plan, carried);
        let TurnCommit { at, record: mut old, processed, terminates_self, now, .. } = self;
        if let Some(count) = self.kept_generations {
            if count > 0 {
                // The history gets its last turn. `end_generation` leaves it, because it is listed as kept.
                self.appended.push(last_event(&action, now));
                plan.append(&at, &mut old, self.appended);
                old.keep_generation(now);
            }
            plan.trim_kept_generations(&at, &mut old, count);
        }
        plan.carry_children(&at, &mut old, self.children.len());
        let remaining = read::inbox(plan.view, &at, processed);
        for (position, _) in &remaining {
            plan.push(Event::EventTaken { at: at.clone(), position: *position });
        }
        let backlog = old.events().backlog().cloned();
        plan.end_generation(&at, &mut old, &Ending::ContinueAsNew);
        let next = plan.next_generation(now);
        let mut record =
            old.continued_as_new(next, action.new_version, action.tags, self.next_custom_status);
        let started = execution_started(&at, &record, now, action.result);
        plan.add_to_inbox(&at, &mut record, started);
        if terminates_self {
            record.begin_terminating();
        }
        for event in passed_on {
            plan.add_before_backlog(&at, &mut record, event);
        }
        carry_over(plan, &at, &mut record, remaining);
        if let Some(backlog) = &backlog {
            plan.inherit_backlog(&at, &mut record, backlog);
        }
        plan.write(&at, record);
    }
}

/// The end of a kept history. Its result is the input of the next generation.
fn last_event(action: &wire::CompleteOrchestrationAction, now: i64) -> Bytes {
    let end = wire::ExecutionCompletedEvent {
        orchestration_status: OrchestrationStatus::ContinuedAsNew.into(),
        result: action.result.clone(),
        failure_details: None,
    };
    history(NO_ID, now, EventType::ExecutionCompleted(end))
}

/// Moves events that arrived during the turn into the inbox of the new generation, in the same order. If the
/// orchestration is suspended, the suspension keeps its position among these events. The history of the new generation
/// will contain `executionSuspended` too.
fn carry_over(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    record: &mut InstanceRecord,
    remaining: Vec<(Position, Bytes)>,
) {
    let mut suspension_position = record.suspension().map(Suspension::position);
    for (position, event) in remaining {
        if let Some(old) = suspension_position.filter(|suspended| *suspended <= position) {
            suspension_position = None;
            let new = reserve_suspension(plan, record, old == position);
            if old == position {
                plan.insert_into_inbox(at, record, new, event);
                continue;
            }
        }
        match event_type(&event) {
            None
            | Some(
                EventType::TaskCompleted(_)
                | EventType::TaskFailed(_)
                | EventType::TimerFired(_)
                | EventType::SubOrchestrationInstanceCompleted(_)
                | EventType::SubOrchestrationInstanceFailed(_)
                | EventType::EntityOperationCompleted(_)
                | EventType::EntityOperationFailed(_)
                | EventType::EntityLockGranted(_),
            ) => continue,
            Some(EventType::ExecutionTerminated(_)) => record.begin_terminating(),
            Some(_) => {}
        }
        plan.add_before_backlog(at, record, event);
    }
    if suspension_position.is_some() {
        reserve_suspension(plan, record, false);
    }
}

/// Reserves two inbox positions in the new generation: one for `executionSuspended` and one for `executionResumed`.
pub(crate) fn reserve_suspension(
    plan: &mut Plan<'_>,
    record: &mut InstanceRecord,
    recorded: bool,
) -> Position {
    let (position, _for_the_resumption) = (plan.next_position(), plan.next_position());
    record.move_suspension(position, recorded);
    position
}
