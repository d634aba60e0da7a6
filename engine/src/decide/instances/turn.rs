//! `CompleteTurn` commits a turn of a worker. `FailTurn` fails an orchestration whose turn cannot be sent (contract
//! sections 4.1 to 4.8).
//!
//! The engine rejects a turn if the history or the inbox events of the turn have changed since the worker received
//! them. Otherwise one command appends these events to the history: `orchestratorStarted`, the processed inbox events,
//! the events of the actions, and `executionCompleted` if the orchestration ends.

use bytes::Bytes;
use durahub_proto::Text;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::{self, OrchestrationStatus};

use super::actions::{self, GenerationEnd, SortedActions};
use super::lost_steps::{Reaction, Rivals, overtaken_by_timer};
use super::send_event::NextRun;
use super::sizes::IdLimit;
use super::{backlog, sizes, suspend};
use crate::command::{CompleteTurn, FailTurn, Feature, TurnId};
use crate::decide::Plan;
use crate::decide::endings::generation_end::Ending;
use crate::decide::endings::terminate::cascade_in;
use crate::decide::entities::entity_calls;
use crate::decide::repairs::repair_turn::RepairVerdict;
use crate::event::{
    EarlyEnd, NO_ID, failure, history, is_failed_step, orchestrator_started, without_start,
};
use crate::reply::{CommandResult, Rejection, Reply};
use crate::state::{
    ActionKey, ChildRecord, FORMAT, InstanceKey, InstanceRecord, NextAttempt, Position, TaskRecord,
    TimerKind, TimerRecord,
};
use crate::time::{nanos, timestamp};
use crate::{Effect, Event, read};

/// A completed history up to this size in bytes becomes one row. One row needs fewer writes than one row per turn, and
/// compresses better. The number must not change, because it decides which rows a command in the log writes.
const MERGED_HISTORY_BYTES: u64 = 3800;

/// Commits a turn.
pub(crate) fn complete_turn(plan: &mut Plan<'_>, command: CompleteTurn) -> CommandResult {
    let Some(mut turn) = TurnCommit::begin(plan, &command.turn, command.processed)? else {
        return Ok(Reply::Done);
    };
    turn.id_limit = plan.id_limit(command.id_length, command.names_id_setting);
    turn.merges_history = command.merges_history;
    turn.inherits_tags = command.inherits_tags;
    turn.resends_events = command.resends_events;
    turn.kept_generations = command.kept_generations;
    turn.next_custom_status = command.next_custom_status;
    turn.record.note_worker(command.reports_ends, command.keeps_activities);
    turn.message_bytes = command.message_bytes;
    let has_new_status = turn.take_custom_status(plan, command.custom_status, &command.actions);
    turn.reaction = match () {
        () if !command.actions.is_empty() => Reaction::NewAction,
        () if has_new_status || !command.reports_ends => Reaction::Unclear,
        () => Reaction::None,
    };
    if !command.actions.is_empty() || has_new_status {
        // The first event is `orchestratorStarted`.
        backlog::note_reaction(&mut turn.record, &turn.appended[1..]);
    }

    // If the worker returns no tracing span, the instance record keeps the previous one (R6.6).
    if let Some(span) =
        command.span.filter(|span| span.span_id.as_ref().is_some_and(|id| !id.is_empty()))
    {
        turn.record.continue_span(span);
    }
    let entity_ids = plan.entity_id_limit(turn.id_limit);
    let sorted = actions::sort(command.actions)
        .inspect(|sorted| turn.find_rivals(plan, sorted, has_new_status))
        .map(|sorted| turn.judge_repair(plan, sorted))
        .and_then(|sorted| entity_calls::check(&turn.record, sorted, entity_ids))
        .and_then(|sorted| sizes::check(plan, &mut turn.record, &turn.appended, sorted));
    turn.execute(plan, sorted);
    Ok(Reply::Done)
}

/// Fails an orchestration whose turn cannot be sent to a worker.
pub(crate) fn fail_turn(plan: &mut Plan<'_>, command: FailTurn) -> CommandResult {
    if let Some(turn) = TurnCommit::begin(plan, &command.turn, None)? {
        turn.execute(plan, Err(command.reason));
    }
    Ok(Reply::Done)
}

/// Collects the changes of a turn before the engine commits them.
#[derive(Default)]
pub(crate) struct TurnCommit {
    pub(crate) at: InstanceKey,
    pub(crate) record: InstanceRecord,
    /// Position of the last inbox event that the turn processes.
    pub(crate) processed: Option<Position>,
    /// Position of the last inbox event that the worker has received.
    received: Option<Position>,
    /// Events to append to the history.
    pub(crate) appended: Vec<Bytes>,
    /// Timers that the turn has created. They are stored only if the generation continues.
    timers: Vec<(ActionKey, TimerRecord)>,
    /// Children that the turn has started. Their records are stored unless the orchestration continues as new.
    pub(crate) children: Vec<(ActionKey, ChildRecord)>,
    /// The results that are known at once: failures of children that cannot start, and results from operators.
    pub(crate) results: Vec<Bytes>,
    /// The results that operators have given to the attempts that this turn may begin.
    pub(crate) due_attempts: Vec<NextAttempt>,
    /// Messages that the turn sends to its own instance.
    pub(crate) to_self: Vec<Bytes>,
    /// Whether `to_self` contains a termination.
    pub(crate) terminates_self: bool,
    pub(crate) id_limit: IdLimit,
    merges_history: bool,
    /// See [`TimerRecord::is_backoff`].
    begins_backoff: bool,
    /// See [`TimerRecord::limited_steps`].
    limited_steps: u64,
    pub(crate) inherits_tags: bool,
    pub(crate) resends_events: bool,
    pub(crate) next_custom_status: Option<Text>,
    pub(crate) kept_generations: Option<u32>,
    message_bytes: u64,
    /// Whether the code waited for a step before this turn, or a repair repeats one.
    pub(super) had_open_steps: bool,
    pub(crate) rivals: Rivals,
    pub(crate) reaction: Reaction,
    pub(crate) repair: RepairVerdict,
    pub(crate) now: i64,
}

impl TurnCommit {
    /// Checks that the turn is current, and removes its inbox events. After its deadline, cancels the orchestration instead,
    /// and returns `None`.
    fn begin(
        plan: &mut Plan<'_>,
        id: &TurnId,
        processed: Option<u32>,
    ) -> Result<Option<TurnCommit>, Rejection> {
        let at = id.at();
        let (mut record, mut waiting) =
            read::current_turn(plan.view, id).ok_or(Rejection::StaleTurn)?;
        if plan.cancel_if_overdue(&at, &record) {
            return Ok(None);
        }
        let received = waiting.last().map(|(position, _)| *position);
        if let Some(processed) = processed {
            // `processed` counts only events that the worker received, so it does not include a hidden
            // `executionRewound` event.
            waiting.truncate(processed as usize + usize::from(record.repair().is_rewinding()));
        }
        let steps = record.steps();
        let had_open_steps =
            steps.pending() > 0 || steps.open_calls() > 0 || record.awaits_repair_turn();
        let mut appended = Vec::with_capacity(waiting.len() + 4);
        appended.push(orchestrator_started(id.clock));
        let processed = waiting.last().map(|(position, _)| *position);
        for (position, event) in waiting {
            plan.push(Event::EventTaken { at: at.clone(), position });
            sizes::count_processed_event(&mut record, &event);
            if record.repair().is_rewinding() && read::is_rewound(&event) {
                record.repair_mut().end_rewinding();
                record.history_mut().hide_next(appended.len());
            }
            appended.push(without_start(&event).unwrap_or(event));
        }
        if record.is_terminating()
            && let Some(cascade) = cascade_in(&appended)
        {
            // The children are terminated when this orchestration ends (R2.51).
            record.cascade_termination(Some(cascade));
        }
        let now = plan.stamp.now.max(id.clock);
        record.begin_turn(id.clock, now);
        Ok(Some(TurnCommit {
            at,
            record,
            processed,
            received,
            appended,
            had_open_steps,
            now,
            ..Default::default()
        }))
    }

    /// Begins a turn of the engine itself, which takes nothing from the inbox.
    pub(crate) fn without_events(
        at: InstanceKey,
        mut record: InstanceRecord,
        now: i64,
    ) -> TurnCommit {
        record.touch(now.max(record.updated()));
        TurnCommit { at, now: record.updated(), record, ..Default::default() }
    }

    /// Terminates an orchestration immediately, in a turn without a worker.
    pub(crate) fn terminate_without_worker(
        plan: &mut Plan<'_>,
        at: InstanceKey,
        mut record: InstanceRecord,
        event: wire::ExecutionTerminatedEvent,
    ) {
        let clock = plan.stamp.now.max(record.clock().saturating_add(1));
        let mut appended = vec![orchestrator_started(clock)];
        if record.history().events() == 0 {
            // Each history contains `executionStarted` (R3.25).
            appended.extend(read::first_event(plan.view, &at));
        }
        // The repair has removed steps from the history. Without its event, a handler would trust the remaining ones.
        if record.repair().is_rewinding()
            && plan.has(Feature::RepairTurns)
            && let Some((_, rewound)) =
                read::inbox_one_by_one(plan.view, &at, None).find(|(_, it)| read::is_rewound(it))
        {
            record.history_mut().hide_next(appended.len());
            appended.push(rewound);
        }
        if plan.has(Feature::ResetsToEnd) {
            appended.extend(suspend::unrecorded_events(plan, &at, &record));
        }
        let end = wire::ExecutionCompletedEvent {
            orchestration_status: OrchestrationStatus::Terminated.into(),
            result: event.input.clone(),
            failure_details: None,
        };
        appended.push(history(NO_ID, clock, EventType::ExecutionTerminated(event)));
        record.begin_turn(clock, clock);
        plan.postpone_verdict(&mut record);
        record.end_wait_for_start();
        record.repair_mut().end_rewinding();
        let turn = TurnCommit { at, record, appended, now: clock, ..Default::default() };
        turn.end(plan, NO_ID, end);
    }

    /// Executes the actions of a worker. An error says why they cannot be executed, and fails the orchestration.
    fn execute(mut self, plan: &mut Plan<'_>, answer: Result<SortedActions, String>) {
        self.take_due_attempts();
        match self.apply_termination(plan, answer) {
            Ok(sorted) => {
                let ends = sorted.outcome.is_some();
                let (received, first_step) = (self.appended.len(), self.record.next_number());
                self.classify_timers(plan, &sorted);
                for (id, action) in sorted.actions {
                    self.apply_action(plan, id, action, ends);
                    self.mark_repeated_request(id);
                }
                self.record.repair_mut().timers_created();
                self.finish_repair(plan);
                if !ends {
                    self.decide_retries(plan, received, first_step);
                }
                self.commit(plan, sorted.outcome);
            }
            Err(problem) => self.fail(plan, problem),
        }
    }

    fn decide_retries(&mut self, plan: &mut Plan<'_>, received: usize, first_step: u64) {
        // A command can state a lower command set than the one that has held the retries.
        if plan.has(Feature::TimerAnswers) || self.record.retries().await_turn() {
            return self.answer_rivals(plan, received, first_step);
        }
        let events = &self.appended[1..received];
        if let Some(next) = overtaken_by_timer(events, first_step, self.record.next_number()) {
            plan.end_retries(&self.at, &mut self.record, next, EarlyEnd::Timer);
        }
    }

    /// The protocol does not say what a timer is for, so the rest of its turn must show it.
    fn classify_timers(&mut self, plan: &Plan<'_>, sorted: &SortedActions) {
        if !plan.has(Feature::Backlogs) {
            return;
        }
        if sorted.actions.iter().all(|(_, action)| matches!(action, Action::CreateTimer(_))) {
            self.begins_backoff = self.appended.iter().any(|event| is_failed_step(event));
        } else {
            self.limited_steps = self.record.next_number() + 1;
        }
    }

    /// Executes an action that does not end the generation.
    fn apply_action(&mut self, plan: &mut Plan<'_>, id: i32, action: Action, ends: bool) {
        plan.note_step_of_handler(&mut self.record, &action);
        match action {
            Action::ScheduleTask(action) => self.schedule_activity(plan, id, action),
            Action::CreateTimer(action) => self.create_timer(plan, id, action, ends),
            Action::CreateSubOrchestration(action) => self.create_child(plan, id, action),
            Action::SendEvent(action) => self.send_event(plan, id, action),
            Action::TerminateOrchestration(action) => self.terminate_other(plan, action),
            Action::SendEntityMessage(action) => self.send_entity_message(plan, id, action),
            // `actions::sort` rejects all other actions.
            _ => {}
        }
    }

    fn schedule_activity(
        &mut self,
        plan: &mut Plan<'_>,
        id: i32,
        action: wire::ScheduleTaskAction,
    ) {
        let trace =
            action.parent_trace_context.as_ref().or_else(|| self.record.parent_trace()).cloned();
        let item = self.record.next_key(&self.at);
        let filter_version = match &action.version {
            Some(version) => version.as_str(),
            None => self.record.filter_version(),
        }
        .to_owned();
        let scheduled = wire::TaskScheduledEvent {
            name: action.name.clone(),
            version: action.version.clone(),
            input: action.input.clone(),
            parent_trace_context: trace.clone(),
            tags: action.tags.clone(),
        };
        plan.count_input(&mut self.record, action.input.as_ref());
        self.appended.push(history(id, self.now, EventType::TaskScheduled(scheduled)));
        if self.withhold_activity(id) || self.answer_attempt(plan, id, &action) {
            return;
        }
        let task = TaskRecord {
            format: FORMAT,
            task_id: id,
            name: action.name,
            version: action.version,
            input: action.input,
            trace,
            tags: action.tags,
            execution_id: self.record.execution_id().to_owned(),
            filter_version,
            scheduled: self.now,
            ..Default::default()
        };
        plan.open_attempt(item, task, &self.record);
    }

    fn create_timer(
        &mut self,
        plan: &Plan<'_>,
        id: i32,
        action: wire::CreateTimerAction,
        ends: bool,
    ) {
        let mut fire_at = action.fire_at;
        if let Some(earliest) =
            self.record.repair().renewed_time(id).map(|it| self.record.clock().saturating_add(it))
            && fire_at.is_some_and(|due| nanos(&due) < earliest)
        {
            fire_at = Some(timestamp(earliest));
        }
        let created = EventType::TimerCreated(wire::TimerCreatedEvent { fire_at });
        self.appended.push(history(id, self.now, created));
        if ends {
            return;
        }
        let due = fire_at.as_ref().map_or(self.now, nanos);
        self.record.note_message_bytes(self.message_bytes);
        let timer = TimerRecord {
            format: FORMAT,
            kind: TimerKind::Timer.into(),
            due,
            may_be_part: plan.has(Feature::LostSteps) && self.may_be_timer_part(due),
            timer_id: id,
            fire_at,
            operation: None,
            is_backoff: self.begins_backoff,
            limited_steps: self.limited_steps,
            later_steps: 0,
        };
        let item = self.record.next_key(&self.at);
        self.timers.push((item, timer));
    }

    fn commit(self, plan: &mut Plan<'_>, outcome: Option<GenerationEnd>) {
        match outcome {
            None => self.continue_generation(plan),
            Some(GenerationEnd::End { id, action }) => {
                let end = wire::ExecutionCompletedEvent {
                    orchestration_status: action.orchestration_status,
                    result: action.result,
                    failure_details: action.failure_details,
                };
                self.end(plan, id, end);
            }
            Some(GenerationEnd::ContinueAsNew { action, carried }) => {
                self.continue_as_new(plan, action, carried)
            }
        }
    }

    /// Ends the orchestration as failed. The actions of the worker are not executed.
    fn fail(self, plan: &mut Plan<'_>, problem: String) {
        let end = wire::ExecutionCompletedEvent {
            orchestration_status: OrchestrationStatus::Failed.into(),
            result: None,
            failure_details: Some(failure("DurahubOrchestrationFailure", problem)),
        };
        self.end(plan, NO_ID, end);
    }

    /// Commits a turn after which the generation continues.
    fn continue_generation(mut self, plan: &mut Plan<'_>) {
        let appended = std::mem::take(&mut self.appended);
        plan.append(&self.at, &mut self.record, appended);
        let later_steps =
            if plan.has(Feature::TimerAnswers) { self.record.next_number() } else { 0 };
        for (item, timer) in std::mem::take(&mut self.timers) {
            plan.store_timer(item, TimerRecord { later_steps, ..timer });
        }
        for (item, child) in std::mem::take(&mut self.children) {
            plan.push(Event::ChildWritten { item, child });
        }
        if !self.record.awaits_repair_turn() {
            plan.send_deferred_messages(&self.at, &mut self.record, false);
        }
        let remaining = read::first_position(plan.view, &self.at, self.processed);
        self.record.begin_running();
        self.record.repair_mut().postpone_turn(None);
        plan.record_suspension(&self.at, &mut self.record, remaining);
        if remaining.is_some() {
            plan.emit(Effect::turn_ready(&self.at, &self.record));
        }
        if self.terminates_self {
            self.record.begin_terminating();
        }
        for event in self.results.into_iter().chain(self.to_self) {
            plan.add_to_inbox(&self.at, &mut self.record, event);
        }
        plan.write(&self.at, self.record);
    }

    /// Ends the orchestration, unless it must first be undone. Activities that this turn has scheduled are still executed (R4.26).
    pub(crate) fn end(mut self, plan: &mut Plan<'_>, id: i32, end: wire::ExecutionCompletedEvent) {
        let status = end.orchestration_status();
        if status != OrchestrationStatus::Completed
            && plan.needs_compensation(&self.at, &self.record)
        {
            return self.postpone_end(plan, id, end);
        }
        self.appended.push(history(id, self.now, EventType::ExecutionCompleted(end.clone())));
        let appended = std::mem::take(&mut self.appended);
        plan.append(&self.at, &mut self.record, appended);
        // Other statuses keep their rows, because reads look for the cause of the end in the last turn.
        if self.merges_history
            && status == OrchestrationStatus::Completed
            && self.record.history().last_chunk() > 0
            && self.record.history().bytes() <= MERGED_HISTORY_BYTES
        {
            self.record.history_mut().rows_merged();
            plan.push(Event::HistoryMerged {
                at: self.at.clone(),
                generation: self.record.generation(),
            });
        }
        let mut next_run = self.next_run(plan, status);
        self.close_inbox(plan, status, next_run.as_mut());
        let ending = Ending::Result {
            end: &end,
            time: self.now,
            new_children: &self.children,
            follows_timer: !self.rivals.timers.is_empty(),
        };
        plan.end_generation(&self.at, &mut self.record, &ending);
        if let Some(next_run) = next_run {
            return next_run.start(plan, &self.at, self.record);
        }
        for (item, child) in self.children {
            plan.push(Event::ChildWritten { item, child });
        }
        plan.write(&self.at, self.record);
    }

    /// Only a completion has a next run, and not after a request to terminate.
    fn next_run(&self, plan: &Plan<'_>, status: OrchestrationStatus) -> Option<NextRun> {
        let may_follow = status == OrchestrationStatus::Completed && !self.record.is_terminating();
        if !may_follow || self.record.events().unprocessed() == 0 {
            return None;
        }
        NextRun::find(plan, &self.at, &self.record, self.received?)
    }

    /// Empties the inbox of an orchestration that ends, and keeps the events that a repair can use (R4.52).
    pub(crate) fn close_inbox(
        &mut self,
        plan: &mut Plan<'_>,
        status: OrchestrationStatus,
        mut next_run: Option<&mut NextRun>,
    ) {
        let (view, at) = (plan.view, self.at.clone());
        if !plan.has(Feature::KeptEvents) && next_run.is_none() && !self.record.is_cancelling() {
            return plan.clear_inbox(&at);
        }
        // Before a compensation, the inbox was closed once, and a result may not have fitted.
        if !self.record.awaits_handler() {
            self.record.kept_mut().inbox_closed(status != OrchestrationStatus::Completed);
        }
        for (position, event) in read::inbox_one_by_one(view, &at, self.processed) {
            if next_run.as_mut().is_some_and(|run| run.takes(position, &event)) {
                continue;
            }
            plan.push(Event::EventTaken { at: at.clone(), position });
            if self.record.is_terminating() && !self.record.has_termination_cascade() {
                self.record.cascade_termination(cascade_in([&event]));
            }
            plan.keep_event(&at, &mut self.record, event);
        }
        for event in self.results.drain(..).chain(self.to_self.drain(..)) {
            plan.keep_event(&at, &mut self.record, event);
        }
        self.record.interventions_mut().drop_next_attempts();
    }
}
