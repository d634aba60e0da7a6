//! Random orchestrators, and a worker that replays them as the SDKs do. The worker panics if a history does not fit.

use std::collections::BTreeMap;

use bytes::Bytes;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::{self, OrchestrationStatus};

use crate::tests::builders::{action, completion, decode_event};
use crate::tests::seeds::Random;
use crate::time::{nanos, timestamp};

/// An activity or a child, with its maximum number of attempts. Each call of a case has its own name.
#[derive(Clone, Debug)]
pub(super) struct Call {
    name: String,
    is_child: bool,
    attempts: u32,
}

#[derive(Clone, Debug)]
pub(super) enum Statement {
    All(Vec<Call>),
    /// Runs the second call if the first one fails.
    Fallback(Call, Call),
    /// Like `Fallback`, but then raises the first error again.
    Compensate(Call, Call),
    /// Wraps the error of the call in another one.
    Wrap(Call),
    Timer,
    Event,
    /// Waits for an event or a timer.
    Race,
    /// Raises an exception until the code is mended.
    Bug,
}

/// The orchestrators of one case by name, and the habits of their SDK.
#[derive(Debug, Default)]
pub(super) struct Programs {
    by_name: BTreeMap<String, Vec<Statement>>,
    /// Python gives a retry the id of the first attempt.
    reuses_ids: bool,
    /// .NET creates one more timer after the last attempt of a retry policy.
    closes_retries: bool,
    /// Whether a fan-out ends with its first failure.
    fails_fast: bool,
    pub(super) has_bugs: bool,
}

impl Programs {
    /// The repairs of older versions do not know the last timer of .NET.
    pub(super) fn generate(random: &mut Random, includes_dotnet: bool) -> Programs {
        let (reuses_ids, fails_fast) = (random.one_in(2), random.one_in(2));
        let closes_retries = includes_dotnet && !reuses_ids && random.one_in(2);
        let mut programs = Programs {
            reuses_ids,
            closes_retries,
            fails_fast,
            has_bugs: true,
            ..Default::default()
        };
        programs.add(random, "root", 2);
        programs
    }

    fn add(&mut self, random: &mut Random, name: &str, depth: u32) {
        let mut calls = 0;
        let mut call = |random: &mut Random| {
            calls += 1;
            let (name, is_child) = (format!("{name}.{calls}"), depth > 0 && random.one_in(5));
            if is_child {
                self.add(random, &name, depth - 1);
            }
            Call { name, is_child, attempts: *random.pick(&[1, 1, 2, 3]) }
        };
        let statements = (0..=random.below(u64::from(depth) + 3)).map(|_| match random.below(12) {
            0..=1 => Statement::All(vec![call(random)]),
            2..=4 => Statement::All((0..2 + random.below(3)).map(|_| call(random)).collect()),
            5 => Statement::Fallback(call(random), call(random)),
            6 => Statement::Compensate(call(random), call(random)),
            7 => Statement::Wrap(call(random)),
            8 => Statement::Timer,
            9 => Statement::Event,
            10 => Statement::Race,
            _ => Statement::Bug,
        });
        let statements = statements.collect();
        self.by_name.insert(name.to_owned(), statements);
    }

    /// Replays `events`. Returns the new actions, and the names of the children that have completed.
    pub(super) fn run(
        &self,
        name: &str,
        events: &[Bytes],
    ) -> (Vec<wire::OrchestratorAction>, Vec<String>) {
        let mut run = Run { programs: self, rest: &self.by_name[name], state: State::default() };
        events.iter().map(decode_event).for_each(|event| run.process(event));
        let State { pending, end, completed_children, next_id, .. } = run.state;
        let end = end.map(|end| (next_id + 1, Action::CompleteOrchestration(end)));
        (
            pending.into_iter().chain(end).map(|(id, it)| action(id, it)).collect(),
            completed_children,
        )
    }
}

/// What a result belongs to.
enum Waiter {
    /// An attempt of a call, with its number.
    Attempt(Call, u32),
    /// The timer after a failed attempt, with the id of that attempt.
    Retry(Call, u32, i32),
    /// The timer after the last attempt, with the error of that attempt.
    Closing(Call, String),
    /// The timer of the statement that had this many successors.
    Timer(usize),
}

#[derive(Default)]
struct State {
    next_id: i32,
    /// Time of the current turn, in nanoseconds.
    clock: i64,
    /// The actions that the history has not confirmed.
    pending: BTreeMap<i32, Action>,
    waiters: BTreeMap<i32, Waiter>,
    /// The final results of calls. An error is its message.
    results: BTreeMap<String, Result<(), String>>,
    /// Number of the calls or timers that the current statement has begun.
    phase: u32,
    has_timer_fired: bool,
    events: u32,
    end: Option<wire::CompleteOrchestrationAction>,
    completed_children: Vec<String>,
}

struct Run<'a> {
    programs: &'a Programs,
    /// The current statement and its successors.
    rest: &'a [Statement],
    state: State,
}

impl Run<'_> {
    fn process(&mut self, event: wire::HistoryEvent) {
        let mut confirm = |name: &str| {
            let pending = self.state.pending.remove(&event.event_id);
            let own = match &pending {
                Some(Action::ScheduleTask(it)) => it.name.as_str(),
                Some(Action::CreateSubOrchestration(it)) => &it.name,
                Some(_) => "timer",
                None => "nothing",
            };
            assert_eq!(own, name, "the replay diverges at action {}", event.event_id);
        };
        let message =
            |it: Option<wire::TaskFailureDetails>| Err(it.unwrap_or_default().error_message);
        match event.event_type.expect("an event has a type") {
            EventType::TaskScheduled(it) => return confirm(&it.name),
            EventType::SubOrchestrationInstanceCreated(it) => return confirm(&it.name),
            EventType::TimerCreated(_) => return confirm("timer"),
            EventType::TaskCompleted(it) => self.receive(it.task_scheduled_id, Ok(())),
            EventType::SubOrchestrationInstanceCompleted(it) => {
                self.receive(it.task_scheduled_id, Ok(()))
            }
            EventType::TaskFailed(it) => {
                self.receive(it.task_scheduled_id, message(it.failure_details))
            }
            EventType::SubOrchestrationInstanceFailed(it) => {
                self.receive(it.task_scheduled_id, message(it.failure_details))
            }
            EventType::TimerFired(it) => self.receive(it.timer_id, Ok(())),
            EventType::EventRaised(_) => self.state.events += 1,
            EventType::ExecutionStarted(_) => {}
            EventType::OrchestratorStarted(_) => {
                self.state.clock = event.timestamp.as_ref().map_or(0, nanos);
                return;
            }
            other => panic!("a worker cannot process {other:?}"),
        }
        while self.state.end.is_none() && self.advance() {
            (self.rest, self.state.phase, self.state.has_timer_fired) = (&self.rest[1..], 0, false);
        }
    }

    fn receive(&mut self, id: i32, result: Result<(), String>) {
        assert!(!self.state.pending.contains_key(&id), "a result precedes its request");
        match self.state.waiters.remove(&id).expect("each result has one request") {
            // A worker ignores everything after the end of the orchestrator.
            _ if self.state.end.is_some() => {}
            Waiter::Attempt(call, attempt) if result.is_err() && attempt < call.attempts => {
                self.request(None, self.timer(1), Waiter::Retry(call, attempt, id));
            }
            Waiter::Attempt(call, 2..) if self.programs.closes_retries && result.is_err() => {
                let waiter = Waiter::Closing(call, result.err().unwrap_or_default());
                self.request(None, self.timer(0), waiter);
            }
            Waiter::Closing(call, error) => drop(self.state.results.insert(call.name, Err(error))),
            Waiter::Attempt(call, _) => {
                self.state
                    .completed_children
                    .extend((call.is_child && result.is_ok()).then(|| call.name.clone()));
                self.state.results.insert(call.name, result);
            }
            Waiter::Retry(call, attempt, id) => {
                self.attempt(self.programs.reuses_ids.then_some(id), &call, attempt + 1)
            }
            Waiter::Timer(successors) => {
                self.state.has_timer_fired |= successors == self.rest.len()
            }
        }
    }

    /// Returns a timer that is due `delay` nanoseconds after the current turn.
    fn timer(&self, delay: i64) -> Action {
        Action::CreateTimer(wire::CreateTimerAction {
            fire_at: Some(timestamp(self.state.clock + delay)),
        })
    }

    fn request(&mut self, id: Option<i32>, action: Action, waiter: Waiter) {
        self.state.next_id += i32::from(id.is_none());
        let id = id.unwrap_or(self.state.next_id);
        self.state.pending.insert(id, action);
        self.state.waiters.insert(id, waiter);
    }

    fn attempt(&mut self, id: Option<i32>, call: &Call, attempt: u32) {
        let name = call.name.clone();
        let action = match call.is_child {
            true => Action::CreateSubOrchestration(wire::CreateSubOrchestrationAction {
                instance_id: name.clone(),
                name,
                ..Default::default()
            }),
            false => Action::ScheduleTask(wire::ScheduleTaskAction { name, ..Default::default() }),
        };
        self.request(id, action, Waiter::Attempt(call.clone(), attempt));
    }

    /// Returns the result of the `phase`-th call of the current statement, and begins this call if necessary.
    fn call(&mut self, phase: u32, call: &Call) -> Option<Result<(), String>> {
        if self.state.phase == phase {
            self.state.phase += 1;
            self.attempt(None, call, 1);
        }
        self.state.results.get(&call.name).cloned()
    }

    /// Returns whether the current statement has ended without an error.
    fn advance(&mut self) -> bool {
        let Some(statement) = self.rest.first() else {
            self.state.end = Some(completion(OrchestrationStatus::Completed, None));
            return false;
        };
        let Some(result) = self.execute(statement) else { return false };
        let Err(error_message) = result else { return true };
        let is_own = matches!(statement, Statement::Bug | Statement::Wrap(_));
        let error_type = if is_own { "ValueError" } else { "TaskFailedError" }.to_owned();
        let failure_details =
            Some(wire::TaskFailureDetails { error_type, error_message, ..Default::default() });
        self.state.end = Some(wire::CompleteOrchestrationAction {
            failure_details,
            ..completion(OrchestrationStatus::Failed, None)
        });
        false
    }

    /// Returns `None` while the statement waits.
    fn execute(&mut self, statement: &Statement) -> Option<Result<(), String>> {
        match statement {
            Statement::All(calls) => {
                let results: Vec<_> =
                    (0..).zip(calls).map(|(phase, call)| self.call(phase, call)).collect();
                let error = results.iter().flatten().find(|it| it.is_err()).cloned();
                let is_done = results.iter().all(Option::is_some)
                    || (self.programs.fails_fast && error.is_some());
                is_done.then(|| error.unwrap_or(Ok(())))
            }
            Statement::Fallback(first, second) | Statement::Compensate(first, second) => {
                let Err(error) = self.call(0, first)? else { return Some(Ok(())) };
                let result = self.call(1, second)?;
                Some(if matches!(statement, Statement::Compensate(..)) {
                    result.and(Err(error))
                } else {
                    result
                })
            }
            Statement::Wrap(call) => {
                Some(self.call(0, call)?.map_err(|error| format!("the order has failed: {error}")))
            }
            Statement::Bug => {
                Some(if self.programs.has_bugs { Err("a bug".to_owned()) } else { Ok(()) })
            }
            Statement::Timer | Statement::Event | Statement::Race => {
                if !matches!(statement, Statement::Event)
                    && std::mem::replace(&mut self.state.phase, 1) == 0
                {
                    self.request(None, self.timer(1), Waiter::Timer(self.rest.len()));
                }
                let has_event = !matches!(statement, Statement::Timer) && self.state.events > 0;
                self.state.events -= u32::from(has_event);
                (has_event || self.state.has_timer_fired).then_some(Ok(()))
            }
        }
    }
}
