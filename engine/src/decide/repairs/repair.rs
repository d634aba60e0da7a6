//! `Repair` continues an orchestration in a new generation, with the history that [`crate::repair`] computes. The old
//! history stays readable.

use std::collections::BTreeMap;

use bytes::Bytes;
use durahub_proto::Text;
use durahub_proto::wire;
use durahub_proto::wire::history_event::EventType;
use prost::Message as _;

use super::new_history::{ExecutionIds, append_all, replace_execution_ids};
use super::step_control::next_attempt;
use crate::command::{Feature, PlannedChild, Repair, RepairOptions, Revision, StepResult};
use crate::decide::Plan;
use crate::decide::endings::generation_end::Ending;
use crate::decide::instances::continue_as_new::reserve_suspension;
use crate::decide::instances::outgoing::start_child;
use crate::decide::instances::retries::overtaken_before_repair;
use crate::decide::instances::start::start_by_message;
use crate::decide::legacy::take_back::earlier_attempt;
use crate::event::{EventCategory, EventExtension, NO_ID, failure, history, is_external, time_of};
use crate::repair::{
    ChildNeed, ExpectedTurn, History, Mode, RESET_TAG, Rewrite, Step, StepKind, StepRef, Subject,
    TERMINATED, TimerShift,
};
use crate::reply::{CommandResult, Rejection, Reply};
use crate::rerun::Rerun;
use crate::state::message::{ChildRef, MessageBody, Parent, RewindMessage};
use crate::state::{
    ActionKey, ChildRecord, InstanceKey, InstanceRecord, NextAttempt, Phase, RepairTurn, Request,
    SkipReason, TimerKind, TimerRecord,
};
use crate::time::{nanos, timestamp};
use crate::{Event, read};

/// The parts of a repair that its command, its job or its parent chooses.
pub(crate) struct RepairRequest<'a> {
    pub(crate) goal: Goal<'a>,
    pub(crate) reason: Option<Text>,
    pub(crate) options: Option<&'a RepairOptions>,
    pub(crate) completes: Option<StepResult>,
}

/// Where a repair lets an orchestration continue.
pub(crate) enum Goal<'a> {
    /// Before a step, or with [`RepairOptions::to_end`] before its termination. Without a step, before its failure.
    ResetOrRewind(Option<&'a StepRef>),
    /// Before the failures of its last steps. The map has the children that go on, by the numbers of their records.
    Family(BTreeMap<u64, PlannedChild>),
}

pub(crate) fn repair(plan: &mut Plan<'_>, command: Repair) -> CommandResult {
    let Repair { hub, instance, step, reason, revision, options, completes } = command;
    let at = InstanceKey::new(hub, instance);
    let record = plan.existing(&at)?;
    let (goal, options) = (Goal::ResetOrRewind(step.as_ref()), options.as_ref());
    let request = RepairRequest { goal, reason, options, completes };
    let is_done =
        Revision::of(&record) == revision && by_operator(plan, &at, record, request).is_ok();
    is_done.then_some(Reply::Done).ok_or(Rejection::InstanceChanged { instance: at.instance })
}

/// Resets or rewinds the orchestration that an operator or a job has chosen. A refusal adds nothing to `plan`.
pub(crate) fn by_operator(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    mut record: InstanceRecord,
    request: RepairRequest<'_>,
) -> Result<(), SkipReason> {
    match request.options.filter(|it| it.to_end && plan.has(Feature::FinalStops)) {
        Some(options) if record.has_late_termination() => {
            plan.remove_late_termination(at, &mut record, options, request.reason.as_ref());
            plan.write(at, record);
            Ok(())
        }
        _ => apply(plan, at, record, request),
    }
}

/// Handles the message of a repaired parent that needs a result from its child (R4.77).
pub(crate) fn repair_by_parent(plan: &mut Plan<'_>, at: &InstanceKey, message: RewindMessage) {
    let need = message.need();
    let RewindMessage { start, previous_link, reason, options, .. } = message;
    let Some(Parent { info, link }) = start.parent.clone() else { return };
    let parent = start.parent.as_ref().map_or("", Parent::instance);
    let Some(old) = read::head(plan.view, at).filter(|it| it.is_child(parent, previous_link))
    else {
        if need != ChildNeed::Continuation {
            return start_by_message(plan, at, start);
        }
        // The child was purged or replaced after the check of the reset. A new start would repeat its steps.
        let text =
            format!("sub-orchestration {} was terminated, and no longer exists", at.instance);
        return plan.fail_child(at.hub, &Parent { info, link }, failure(TERMINATED, text));
    };
    let deferred_at = options.as_ref().and_then(|it| it.deferred_at);
    let has_ended_later = deferred_at.is_some_and(|time| old.completed() > Some(time));
    let is_repeated = need == ChildNeed::NewResult && !has_ended_later;
    if is_repeated
        && matches!(old.phase(), Phase::Terminated | Phase::Cancelled)
        && plan.gate(at).pass(&old, Rerun::ChildOfRewind).is_ok()
    {
        return start_by_message(plan, at, start);
    }
    // The ancestors continue, so they were not undone, or a reset has accepted that.
    let mut record = old;
    record.follow_parent(Parent { info, link });
    record.leave_compensation();
    // A child can fail after its parent was checked. If its rewind is not safe, the parent gets the failure.
    let continues = need == ChildNeed::Continuation && !has_ended_later;
    if let Some(options) =
        options.as_ref().filter(|_| continues && record.has_late_termination_of_ancestor())
    {
        plan.remove_late_termination(at, &mut record, options, reason.as_ref());
    }
    let step = continues.then(StepRef::default);
    let (goal, options) = (Goal::ResetOrRewind(step.as_ref()), options.as_ref());
    let request = RepairRequest { goal, reason, options, completes: None };
    if (continues || (is_repeated && record.accepts(Request::Rewind)))
        && apply(plan, at, record.clone(), request).is_ok()
    {
        return;
    }
    report_to_parent(plan, at, record);
}

/// Stores a child with its new reference. If it has ended, its repaired parent gets this end again.
pub(super) fn report_to_parent(plan: &mut Plan<'_>, at: &InstanceKey, record: InstanceRecord) {
    if let Some(end) = read::completion(plan.view, at, &record)
        && record.is_terminal()
    {
        let report = plan.stored_report(at, &record);
        plan.send_result_to_parent(at, &record, end, report);
    }
    plan.write(at, record);
}

/// Resets or rewinds an orchestration. A refusal adds nothing to `plan`.
///
/// The SDKs know no repair, so the engine writes the history that they should replay. For example, `reserve` has completed and
/// `charge` has failed. The new generation has the events of `reserve` only, so the orchestrator calls `charge` again.
pub(crate) fn apply(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    mut old: InstanceRecord,
    request: RepairRequest<'_>,
) -> Result<(), SkipReason> {
    let mut past = History::read(plan.view, at, &old);
    let (gate, options) = (plan.gate(at), request.options);
    let subject = Subject { gate, history: &past, record: &old, options, now: plan.clock };
    let cleared = match &request.goal {
        Goal::ResetOrRewind(step) => subject.reset_or_rewind(*step),
        Goal::Family(children) => subject.go_on(&|number| children.contains_key(&number)),
    };
    let (mut rewrite, rerun, clearance) = cleared.map_err(|(reason, _)| reason)?;

    let shift = TimerShift::of(Subject { now: plan.stamp.now, ..subject });
    move_timers(&mut past, &shift);
    let renewed_timers = renew_timers(&mut past, &rewrite, plan.stamp.now);
    if rewrite.mode.ends_between_turns() {
        fire_overdue_timers(plan, &mut past, &mut rewrite);
    }
    renumber(&mut past, &rewrite);

    // A running parent that only takes failures back is not interrupted.
    let goes_on = matches!(request.goal, Goal::Family(_)) && !old.is_terminal();
    let kept = goes_on.then(|| (old.deadline(), old.interventions().next_attempts().to_vec()));
    // The result of an open entity call still names an old generation, and must be accepted.
    let has_open_call =
        past.steps.iter().any(|it| it.kind == StepKind::EntityCall && it.last.is_none());
    let calls_since = old.steps().calls_since().unwrap_or_else(|| old.generation());

    plan.end_generation(at, &mut old, &Ending::Repair);
    plan.note_run(&mut old, rerun);
    let mut record = old.repaired(plan.next_generation(plan.stamp.now), clearance);
    record.repair_mut().renew_timers(renewed_timers);
    if rewrite.keeps_calls && has_open_call {
        record.steps_mut().calls_kept_since(calls_since);
    }
    let source = Source { at, past: &past, rewrite: &rewrite };
    source.prepare_first_turn(plan, &mut record);
    plan.ask_handled_instance(at, &mut record);
    if let Some(StepResult { step, result }) = request.completes.clone()
        && let Some(attempt) = past.steps.get(step as usize).and_then(|it| next_attempt(&past, it))
    {
        // The operator has given the result, so the repeated step goes to no worker.
        record.interventions_mut().answer_next_attempt(NextAttempt { result, ..attempt });
    }
    source.write_history(plan, &mut record);
    if let Some(options) = request.options {
        plan.send_take_backs(at, &past, &rewrite.failed_children, options, request.reason.as_ref());
    }
    source.continue_steps(plan, &mut record, &request);
    source.fill_inbox(plan, &mut record, request.reason);

    let (deadline, next_attempts) = kept.unwrap_or_else(|| {
        let start_time = record.scheduled_start().filter(|_| !record.has_run());
        (plan.new_deadline(at, &record, start_time.as_ref().map_or(plan.clock, nanos)), Vec::new())
    });
    record.limit_time(deadline);
    for attempt in next_attempts {
        record.interventions_mut().answer_next_attempt(attempt);
    }
    plan.write(at, record);
    Ok(())
}

/// What the new generation of a repair is made from.
#[derive(Clone, Copy)]
struct Source<'a> {
    at: &'a InstanceKey,
    past: &'a History,
    rewrite: &'a Rewrite,
}

impl Source<'_> {
    /// Stores what the first turn of the new generation must decide, or must wait for.
    fn prepare_first_turn(self, plan: &mut Plan<'_>, record: &mut InstanceRecord) {
        let Source { at, past, rewrite } = self;
        let sequence = plan.stamp.sequence;
        let turn = match &rewrite.mode {
            Mode::Continuation(expected) => Some(plan.repair_turn(past, expected)),
            _ => rewrite.due_turn.clone().map(|it| RepairTurn { sequence, ..it }),
        };
        if let Some(turn) = turn {
            if turn.steps.iter().any(|it| it.failure.is_some()) {
                record.repair_mut().requests_removed();
            }
            record.expect_repair_turn(Box::new(turn));
        } else if plan.has(Feature::ServerRetries) {
            record.retries_mut().overtaken_before_repair(overtaken_before_repair(past, rewrite));
        }
        if let Mode::ResetToEnd { .. } = rewrite.mode {
            plan.restore_standstill(at, record, past, rewrite);
        }
    }

    /// Copies the events that stay into the history of the new generation.
    fn write_history(self, plan: &mut Plan<'_>, record: &mut InstanceRecord) {
        let Source { at, past, rewrite } = self;
        let mut events = Vec::with_capacity(rewrite.end);
        for index in (0..rewrite.end).filter(|it| rewrite.keeps(*it)) {
            if let Some(EventType::ExecutionRewound(_)) = past.event(index) {
                record.history_mut().hide_next(events.len());
            }
            plan.count_input(record, past.omitted_input(index));
            events.push(copy_event(past, index, record));
        }
        if plan.has(Feature::Backlogs) {
            let external = events.iter().filter(|it| is_external(it));
            record.events_mut().count_bytes(external.map(|it| it.len() as u64).sum());
        }
        append_all(plan, at, record, events);
    }

    /// Gives the new generation the event of the repair, and the events that arrive again.
    fn fill_inbox(self, plan: &mut Plan<'_>, record: &mut InstanceRecord, reason: Option<Text>) {
        let Source { at, past, rewrite } = self;
        let is_start =
            |index: &usize| matches!(past.event(*index), Some(EventType::ExecutionStarted(_)));
        if rewrite.mode.ends_between_turns()
            && let Some(index) = (rewrite.end..past.events.len()).find(is_start)
        {
            // The first turn runs again, and each generation begins with `executionStarted`.
            let started = copy_event(past, index, record);
            plan.add_to_inbox(at, record, started);
        }
        let tag = rewrite.mode.reset_step().map(|step| (RESET_TAG.to_owned(), step.to_string()));
        let rewound = wire::ExecutionRewoundEvent {
            reason,
            parent_execution_id: parent_execution(record).cloned(),
            instance_id: Some(at.instance.as_str().into()),
            tags: tag.into_iter().collect(),
            ..Default::default()
        };
        let rewound = history(NO_ID, plan.stamp.now, EventType::ExecutionRewound(rewound));
        if record.is_suspended() {
            reserve_suspension(plan, record, false);
        }
        if let Mode::RewindOfChildren = rewrite.mode {
            // The orchestrator would have nothing to do in a turn, so the event goes straight into the history.
            record.history_mut().hide_next(0);
            plan.append(at, record, vec![rewound]);
        } else if record.has_run() {
            record.repair_mut().begin_rewinding();
            plan.add_to_inbox(at, record, rewound);
        }
        let skips_backlog = rewrite.mode.expected_turn().is_some_and(|it| it.needs_all_events)
            || rewrite.due_turn.is_some();
        for event in rewrite.inbox.iter().map(|index| past.encoded[*index].clone()) {
            record.steps_mut().begun(u32::from(EventCategory::of(&event) == EventCategory::Answer));
            match skips_backlog {
                true => plan.add_before_backlog(at, record, event),
                false => plan.add_to_inbox(at, record, event),
            }
        }
    }

    /// Moves the children and the open timers of the new history to the new generation.
    fn continue_steps(
        self,
        plan: &mut Plan<'_>,
        record: &mut InstanceRecord,
        request: &RepairRequest<'_>,
    ) {
        let Source { at, past, rewrite } = self;
        let needs: BTreeMap<_, _> = rewrite.children.iter().copied().collect();
        let turn = rewrite.mode.expected_turn();
        let defers_children =
            turn.is_some() || request.options.is_some_and(|it| it.defers_children);
        let options = request.options.map(|it| RepairOptions {
            deferred_at: it.deferred_at.or_else(|| it.defers_children.then_some(plan.stamp.now)),
            ..it.of_child()
        });
        // The open timers get their numbers first, and then the requests of the next turn.
        let is_open_timer = |it: &&Step| it.kind == StepKind::Timer && it.last.is_none();
        let timers = past.steps.iter().filter(is_open_timer).filter(|it| rewrite.keeps(it.first));
        let first_request = record.next_number() + timers.count() as u64;
        let later_steps = |timer: &Step, turn: &ExpectedTurn| match timer.turn < turn.last_turn {
            true => first_request,
            false => first_request + (turn.repeated.len() + turn.harmless.len()) as u64,
        };
        for (number, step) in
            past.steps.iter().enumerate().filter(|(_, it)| rewrite.keeps(it.first))
        {
            match (past.event(step.first), &step.child) {
                (Some(EventType::TimerCreated(created)), _) if step.last.is_none() => {
                    let due = created.fire_at.as_ref().map_or(plan.stamp.now, nanos);
                    let timer = TimerRecord {
                        timer_id: past.events[step.first].event_id,
                        fire_at: created.fire_at,
                        later_steps: turn.map_or(0, |turn| later_steps(step, turn)),
                        ..TimerRecord::new(TimerKind::Timer, due)
                    };
                    plan.store_timer(record.next_key(at), timer);
                    record.steps_mut().begun(1);
                }
                (Some(EventType::SubOrchestrationInstanceCreated(created)), Some((old, child))) => {
                    let item = ActionKey { generation: record.generation(), ..old.clone() };
                    let task_id = past.events[step.first].event_id;
                    // The code may have given up a child from before the last steps.
                    let may_go_on =
                        turn.is_none() || needs.get(&number) == Some(&ChildNeed::NewResult);
                    let planned = match &request.goal {
                        Goal::Family(all) => Some(all.get(&item.number).filter(|_| may_go_on)),
                        Goal::ResetOrRewind(_) => None,
                    };
                    let link = ChildRef::of(&item);
                    let failure = planned.and_then(|_| past.failure(step).flatten());
                    let earlier = planned
                        .filter(|_| turn.is_none())
                        .and_then(|_| earlier_attempt(past, step));
                    let own_plan =
                        planned.map(|it| it.map(|it| it.plan.clone()).unwrap_or_default());
                    let message = needs.get(&number).map(|need| RewindMessage {
                        start: start_child(plan, at, record, task_id, link, created.clone()),
                        previous_link: child.link(old),
                        reason: request.reason.clone(),
                        need: Some(rewrite.need_of(child, *need).into()),
                        options: options.clone(),
                        failure: failure.cloned().map(Box::new),
                        earlier_link: earlier.map(|(_, link)| link),
                        plan: own_plan.map(Box::new),
                    });
                    record.steps_mut().begun(u32::from(message.is_some()));
                    // A running parent that takes other failures back still waits for this compensation.
                    let is_unplanned = matches!(planned, Some(None));
                    let child = ChildRecord {
                        task_id,
                        has_result: message.is_none(),
                        report: if message.is_none() { child.report.clone() } else { None },
                        previous_link: Some(child.link(old)),
                        deferred: message.map(Box::new),
                        delayed_failure: None,
                        start_over: child.start_over.clone().filter(|_| is_unplanned),
                        ..child.clone()
                    };
                    if child.deferred.is_some() && defers_children {
                        record.repair_mut().child_deferred();
                        plan.push(Event::ChildWritten { item, child });
                    } else {
                        plan.continue_child(item, child);
                    }
                }
                _ => {}
            }
        }
    }
}

fn parent_execution(record: &InstanceRecord) -> Option<&Text> {
    record.parent()?.info.orchestration_instance.as_ref()?.execution_id.as_ref()
}

/// Returns an event for the new generation, which has new execution ids.
fn copy_event(past: &History, index: usize, record: &InstanceRecord) -> Bytes {
    let event = &past.events[index];
    let Some(EventType::ExecutionStarted(started)) = &event.event_type else {
        return past.encoded[index].clone();
    };
    let parent = parent_execution(record).map(Text::as_str);
    let ids = ExecutionIds { execution: record.execution_id(), parent };
    replace_execution_ids(event.event_id, event.timestamp, started.clone(), &ids)
}

/// Puts the overdue timers into the new inbox, so that the next turn has them. An event that came in time stays before its timer.
fn fire_overdue_timers(plan: &Plan<'_>, past: &mut History, rewrite: &mut Rewrite) {
    let mut overdue = Vec::new();
    for number in past.select(|_, step| step.last.is_none() && rewrite.keeps(step.first)) {
        let due = past.due(&past.steps[number]).filter(|due| *due <= plan.clock);
        overdue.extend(due.map(|due| (due, number)));
    }
    overdue.sort_unstable();
    let mut events = std::mem::take(&mut rewrite.inbox).into_iter().peekable();
    for (due, number) in overdue {
        let is_earlier =
            |event: &usize| *event < past.stored || time_of(&past.encoded[*event]) <= due;
        rewrite.inbox.extend(std::iter::from_fn(|| events.next_if(is_earlier)));
        rewrite.inbox.push(past.fire_timer(number, plan.stamp.now));
    }
    rewrite.inbox.extend(events);
}

/// Changes the due times of the open timers.
fn move_timers(past: &mut History, shift: &TimerShift) {
    let moves = |timer: &Step| past.due(timer).is_some_and(|due| shift.moved(due) != due);
    for number in past.select(|_, step| step.last.is_none() && moves(step)) {
        change_due(past, number, |due| shift.moved(due));
    }
}

/// Opens the renewed timers that the history keeps. Returns the durations of the others, by their ids.
fn renew_timers(past: &mut History, rewrite: &Rewrite, now: i64) -> BTreeMap<i32, i64> {
    let mut forgotten = BTreeMap::new();
    for (&number, &time) in &rewrite.renewed_timers {
        let created = past.steps[number].first;
        if rewrite.keeps(created) {
            past.steps[number].last = None;
            change_due(past, number, |_| now.saturating_add(time));
        } else {
            forgotten.insert(past.events[created].event_id, time);
        }
    }
    forgotten
}

/// Changes a step if it is a timer. The history shows the new time, so it also holds after a further repair.
fn change_due(past: &mut History, step: usize, change: impl FnOnce(i64) -> i64) {
    let index = past.steps[step].first;
    let event = &mut past.events[index];
    if let Some(EventType::TimerCreated(wire::TimerCreatedEvent { fire_at: Some(due) })) =
        &mut event.event_type
    {
        *due = timestamp(change(nanos(due)));
        past.encoded[index] = event.encode_to_vec().into();
    }
}

/// Gives the requests and their results the ids that the orchestrator will use ([`Rewrite::unused_ids`]).
fn renumber(past: &mut History, rewrite: &Rewrite) {
    for (event, encoded) in past.events.iter_mut().zip(&mut past.encoded) {
        let id = match &mut event.event_type {
            Some(EventType::TaskCompleted(it)) => &mut it.task_scheduled_id,
            Some(EventType::TaskFailed(it)) => &mut it.task_scheduled_id,
            Some(EventType::SubOrchestrationInstanceCompleted(it)) => &mut it.task_scheduled_id,
            Some(EventType::SubOrchestrationInstanceFailed(it)) => &mut it.task_scheduled_id,
            Some(EventType::TimerFired(it)) => &mut it.timer_id,
            _ => &mut event.event_id,
        };
        if rewrite.new_id(*id) != *id {
            *id = rewrite.new_id(*id);
            let extension = EventExtension::decode(&encoded[..]).unwrap_or_default();
            *encoded = Bytes::from([event.encode_to_vec(), extension.encode_to_vec()].concat());
        }
    }
}

impl Plan<'_> {
    /// Notes which children the next generation of `record` would retry, if it started them again.
    pub(super) fn note_run(&self, record: &mut InstanceRecord, rerun: Rerun) {
        if self.has(Feature::FinalStops) {
            let first = match rerun {
                Rerun::Reset => self.new_generation(),
                _ => record.first_generation_of_run(),
            };
            record.continue_run_since(first);
        }
    }

    /// Stores the record of a child, and sends its deferred message.
    pub(crate) fn continue_child(&mut self, item: ActionKey, mut child: ChildRecord) {
        self.send_deferred_message(&item, &mut child);
        self.push(Event::ChildWritten { item, child });
    }

    /// The message gives the child its new reference. The caller must write `child`.
    pub(crate) fn send_deferred_message(&mut self, item: &ActionKey, child: &mut ChildRecord) {
        if let Some(message) = child.deferred.take() {
            self.send(item.at.hub, child.instance.clone(), MessageBody::Rewind(*message));
            child.previous_link = None;
        }
    }

    /// Sends the messages that have waited for the first turn after a repair. If `is_stopped`, the children only report their ends.
    pub(crate) fn send_deferred_messages(
        &mut self,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        is_stopped: bool,
    ) {
        if !record.repair_mut().take_deferred_children() {
            return;
        }
        for (item, mut child) in read::children(self.view, at, record.generation()) {
            let Some(message) = &mut child.deferred else { continue };
            if is_stopped {
                message.drop_plan();
            }
            self.continue_child(item, child);
        }
    }
}
