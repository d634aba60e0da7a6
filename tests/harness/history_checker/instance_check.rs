//! Compares the history of one instance with the recorded requests.

use std::collections::BTreeMap;

use bytes::Bytes;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{HistoryEvent, OrchestrationState, OrchestrationStatus};
use prost::Message;
use prost_types::Timestamp;

use super::recorded_history::{Attempt, EVENT, Record, Servers, Step, activity_input, child};
use super::worker::{later, output};

/// All violations of one instance: in its history, between its history and the record, and in its state.
pub fn check_instance(
    instance: &str,
    record: &Record,
    state: &OrchestrationState,
    encoded: &[Bytes],
) -> Vec<String> {
    let mut violations = Vec::new();
    let decoded: Result<Vec<_>, _> =
        encoded.iter().map(|event| HistoryEvent::decode(event.clone())).collect();
    let Ok(events) = decoded else {
        return vec!["an event of its history cannot be read (S3)".to_owned()];
    };
    let as_past: Vec<_> = encoded.iter().map(crate::history::as_past_event).collect();
    if !as_past.starts_with(&record.past) {
        violations
            .push("its history differs from the history that a worker received (S3)".to_owned());
    }
    let mut check = InstanceCheck {
        instance,
        record,
        violations,
        results: Vec::new(),
        answers: Vec::new(),
        events: Vec::new(),
        completed: None,
    };
    check.read(&events);
    check.compare_with_steps(&events);
    check.compare_results();
    check.compare_events();
    check.compare_state(state);
    check.violations
}

/// The events of an instance that are compared with the record.
struct InstanceCheck<'a> {
    instance: &'a str,
    record: &'a Record,
    violations: Vec<String>,
    results: Vec<(i32, String)>,
    answers: Vec<String>,
    events: Vec<String>,
    completed: Option<String>,
}

/// The part of a turn in which an event may stand (R4.5).
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum TurnPart {
    Beginning,
    Inbox,
    Actions,
    End,
}

impl InstanceCheck<'_> {
    fn report(&mut self, what: impl Into<String>) {
        self.violations.push(what.into());
    }

    /// Checks order and ids of the events, one terminal event per task, and the times of timers (R4.1 to R4.6, S5,
    /// S6).
    fn read(&mut self, events: &[HistoryEvent]) {
        let types: Vec<_> = events.iter().map(|event| event.event_type.as_ref()).collect();
        if !matches!(
            types.as_slice(),
            [Some(EventType::OrchestratorStarted(_)), Some(EventType::ExecutionStarted(_)), ..]
        ) {
            self.report("does not begin with orchestratorStarted, executionStarted (R4.1)");
        }
        if !matches!(types.last(), Some(Some(EventType::ExecutionCompleted(_)))) {
            self.report("does not end with executionCompleted (R4.1)");
        }
        let mut clock: Option<Timestamp> = None;
        let mut turn_part = TurnPart::End;
        let mut started = false;
        let mut open_tasks = Vec::new();
        let mut open_children = Vec::new();
        let mut timers: BTreeMap<i32, Timestamp> = BTreeMap::new();
        for event in events {
            let Some(time) = event.timestamp else {
                return self.report("an event without a timestamp (R4.6)");
            };
            let Some(kind) = event.event_type.as_ref() else {
                return self.report("an event without a type (R4.12)");
            };
            let (part, id) = match kind {
                EventType::OrchestratorStarted(_) => {
                    if clock.as_ref().is_some_and(|clock| !later(&time, clock)) {
                        self.report(format!(
                            "the clock of turns goes from {clock:?} to {time} (R3.27)"
                        ));
                    }
                    clock = Some(time);
                    turn_part = TurnPart::Beginning;
                    (TurnPart::Beginning, Some(-1))
                }
                EventType::ExecutionStarted(start) => {
                    if std::mem::replace(&mut started, true) {
                        self.report("executionStarted a second time (R4.1)");
                    }
                    if start.name != self.record.kind.name()
                        || text(&start.input) != Some(&self.record.input)
                    {
                        self.report("executionStarted is not what was sent (R4.7)");
                    }
                    (TurnPart::Inbox, Some(0))
                }
                EventType::TaskScheduled(task) => {
                    if text(&task.input) != Some(&activity_input(self.instance, event.event_id)) {
                        self.report(format!("task {} has a wrong input", event.event_id));
                    }
                    open_tasks.push(event.event_id);
                    (TurnPart::Actions, None)
                }
                EventType::TaskCompleted(task) => {
                    let before = open_tasks.len();
                    open_tasks.retain(|open| *open != task.task_scheduled_id);
                    if open_tasks.len() == before {
                        self.report(format!(
                            "task {} has a second result, or one without a task (S5)",
                            task.task_scheduled_id
                        ));
                    }
                    self.results.push((
                        task.task_scheduled_id,
                        text(&task.result).unwrap_or_default().to_owned(),
                    ));
                    (TurnPart::Inbox, Some(-1))
                }
                EventType::TimerCreated(timer) => {
                    timers.insert(event.event_id, timer.fire_at.unwrap_or_default());
                    (TurnPart::Actions, None)
                }
                EventType::TimerFired(timer) => {
                    match timers.remove(&timer.timer_id) {
                        None => self.report(format!(
                            "timer {} fired twice, or was never set (S6)",
                            timer.timer_id
                        )),
                        Some(due) if timer.fire_at != Some(due) => {
                            self.report("a timer fired with another fireAt (R4.6)")
                        }
                        Some(due) if clock.as_ref().is_none_or(|clock| later(&due, clock)) => {
                            self.report(format!(
                                "a timer due {due} fired in the turn at {clock:?} (S6)"
                            ));
                        }
                        Some(_) => {}
                    }
                    (TurnPart::Inbox, Some(-1))
                }
                EventType::SubOrchestrationInstanceCreated(created) => {
                    let (id, input) = child(self.instance, event.event_id);
                    if created.instance_id != id || text(&created.input) != Some(&input) {
                        self.report(format!("child {} has a wrong id or input", event.event_id));
                    }
                    open_children.push(event.event_id);
                    (TurnPart::Actions, None)
                }
                EventType::SubOrchestrationInstanceCompleted(answer) => {
                    let before = open_children.len();
                    open_children.retain(|open| *open != answer.task_scheduled_id);
                    if open_children.len() == before {
                        self.report(format!(
                            "child {} answered twice, or was never started (S9)",
                            answer.task_scheduled_id
                        ));
                    }
                    self.answers.push(text(&answer.result).unwrap_or_default().to_owned());
                    (TurnPart::Inbox, Some(-1))
                }
                EventType::EventRaised(raised) => {
                    if raised.name != EVENT {
                        self.report(format!("an event named {} (R2.42)", raised.name));
                    }
                    self.events.push(text(&raised.input).unwrap_or_default().to_owned());
                    (TurnPart::Inbox, Some(-1))
                }
                EventType::ExecutionCompleted(completed) => {
                    if completed.orchestration_status() != OrchestrationStatus::Completed {
                        self.report(format!(
                            "ended {:?}: {:?}",
                            completed.orchestration_status(),
                            completed.failure_details
                        ));
                    }
                    self.completed = text(&completed.result).map(str::to_owned);
                    (TurnPart::End, None)
                }
                other => {
                    return self.report(format!("unexpected event: {other:?}"));
                }
            };
            if part < turn_part {
                self.report(format!(
                    "event {} is in the wrong part of its turn (R4.5)",
                    event.event_id
                ));
            }
            turn_part = part;
            if id.is_some_and(|id| id != event.event_id) {
                self.report(format!("event id {} instead of {id:?} (R4.3)", event.event_id));
            }
        }
        if !open_tasks.is_empty() {
            self.report(format!("tasks {open_tasks:?} have no result (S5)"));
        }
        if !open_children.is_empty() {
            self.report(format!("children {open_children:?} never answered (S9)"));
        }
        if !timers.is_empty() {
            self.report(format!("timers {:?} never fired (S6)", timers.keys()));
        }
    }

    /// Checks that the orchestration carried out each of its steps once and in order.
    fn compare_with_steps(&mut self, events: &[HistoryEvent]) {
        let steps = self.record.kind.steps();
        let mut expected: Vec<_> = (1..)
            .zip(steps)
            .filter(|(_, step)| !matches!(step, Step::Events(_)))
            .map(|(id, _)| id)
            .collect();
        expected.push(steps.len() as i32 + 1);
        let done: Vec<_> = events.iter().map(|event| event.event_id).filter(|id| *id > 0).collect();
        if done != expected {
            self.report(format!("its actions are {done:?} instead of {expected:?}"));
        }
    }

    /// Checks that no acknowledged result is lost, that a worker returned each result, and that no completed task was
    /// sent again (S1, S5).
    fn compare_results(&mut self) {
        for (task, result) in self.results.clone() {
            let attempts = self.record.tasks.get(&task).map(Vec::as_slice).unwrap_or_default();
            let Some(accepted) = attempts.iter().position(|attempt| attempt.result == result)
            else {
                self.report(format!("task {task} has a result that no worker returned: {result}"));
                continue;
            };
            for (number, attempt) in attempts.iter().enumerate() {
                let Some(at) = attempt.surely_acknowledged() else { continue };
                if number == accepted {
                    // The old leader of a cluster may still send an item that was already on its way.
                    if self.record.servers == Servers::One
                        && attempts.iter().any(|other| other.dispatched > at)
                    {
                        self.report(format!(
                            "task {task} was sent again after its result was acknowledged (S5)"
                        ));
                    }
                    continue;
                }
                // Two attempts may run at the same time, and the first completion wins (R3.50). The winning attempt
                // either began later but before this completion, or belongs to an earlier run of the server and
                // completed late. In a cluster any attempt may win that began before this completion.
                let rivals = |other: &Attempt| match self.record.servers {
                    Servers::Many => other.dispatched < at,
                    Servers::One => {
                        (attempt.dispatched < other.dispatched && other.dispatched < at)
                            || other.server_run < attempt.server_run
                    }
                };
                if !rivals(&attempts[accepted]) {
                    self.report(format!(
                        "task {task}: result {} was acknowledged and lost; the history contains {result} (S1)",
                        attempt.result
                    ));
                }
            }
        }
    }

    /// Checks that every event arrived in the order of its sender, and not more often than it was sent (S7).
    fn compare_events(&mut self) {
        let mut last = None;
        for sent in &self.record.events {
            let times = self.events.iter().filter(|payload| **payload == sent.payload).count();
            if times == 0 || times > sent.sends as usize {
                self.violations.push(format!(
                    "event {} arrived {times} times, sent {} times (S7)",
                    sent.payload, sent.sends
                ));
            }
            let first = self.events.iter().position(|payload| *payload == sent.payload);
            if first.is_some() && first < last {
                self.violations
                    .push(format!("event {} arrived before one sent earlier (S7)", sent.payload));
            }
            last = first.or(last);
        }
        for payload in &self.events {
            if !self.record.events.iter().any(|sent| sent.payload == *payload) {
                self.violations
                    .push(format!("event {payload} arrived, but no client sent it (S7)"));
            }
        }
    }

    /// Checks that state and history match (R2.25, R4.51).
    fn compare_state(&mut self, state: &OrchestrationState) {
        let results = self.results.iter().map(|(_, result)| result.as_str());
        let expected = output(results.chain(self.answers.iter().map(String::as_str)));
        if state.orchestration_status() != OrchestrationStatus::Completed {
            self.report(format!("its status is {:?}", state.orchestration_status()));
        }
        if self.completed.as_ref() != Some(&expected) || text(&state.output) != Some(&expected) {
            self.report(format!(
                "its output is {:?} and {:?} in history, not {expected}",
                text(&state.output),
                self.completed
            ));
        }
        if state.name != self.record.kind.name() || text(&state.input) != Some(&self.record.input) {
            self.report("its name or input is not what was sent (R2.25)");
        }
        if state.failure_details.is_some() {
            self.report("failure details on a completed instance (R2.27)");
        }
    }
}

fn text(payload: &Option<durahub_proto::Text>) -> Option<&str> {
    payload.as_ref().map(durahub_proto::Text::as_str)
}
