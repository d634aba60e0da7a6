//! An orchestrator handles one event with a random step, and continues as new. Meanwhile come bursts of events, failures,
//! suspensions, long pauses and restores. It must handle each event once and in order, in whichever way its SDK returns the
//! unread ones (R4.56, R4.58). Each turn must fit into 4 MiB.

use std::collections::VecDeque;

use super::*;
use crate::state::tables::TASKS;
use crate::tests::partition::outbox;
use crate::tests::repartition::{metadata, repartition};
use crate::tests::seeds::{Counts, Random, run_cases};

const EVENTS: usize = 40;
const RETRY_TIMER: i32 = 2;

/// How an SDK returns its unread events.
#[derive(Clone, Copy, Default, PartialEq)]
enum Sdk {
    #[default]
    Python,
    Java,
    Dotnet,
}

#[derive(Default)]
struct Orchestrator {
    sdk: Sdk,
    unread: VecDeque<Bytes>,
    handled: Vec<String>,
    is_busy: bool,
    /// The timer of this generation that nothing awaits. Each generation has another id for it.
    idle_timer: i32,
}

impl Orchestrator {
    fn run(
        &mut self,
        events: &[Bytes],
        now: i64,
        random: &mut Random,
    ) -> Vec<wire::OrchestratorAction> {
        let mut actions = Vec::new();
        // The number of unread events when the step has ended.
        let mut unread_at_result = None;
        for event in events {
            match event_type(event) {
                EventType::ExecutionStarted(_) => {
                    self.idle_timer = 10 + self.handled.len() as i32;
                    actions.push(timer(self.idle_timer, now + 5 * SECOND));
                }
                EventType::EventRaised(_) => self.unread.push_back(event.clone()),
                EventType::TaskFailed(_) => actions.push(timer(RETRY_TIMER, now + 20 * SECOND)),
                EventType::TimerFired(it) if it.timer_id == RETRY_TIMER => {
                    actions.push(schedule_activity(1))
                }
                EventType::TimerFired(it) => assert_eq!(it.timer_id, self.idle_timer),
                EventType::TaskCompleted(_)
                | EventType::SubOrchestrationInstanceCompleted(_)
                | EventType::EntityOperationCompleted(_) => {
                    unread_at_result = Some(self.unread.len())
                }
                _ => {}
            }
        }
        if let Some(older) = unread_at_result {
            self.is_busy = false;
            actions.extend(self.continue_as_new(older, random));
        } else if !self.is_busy
            && let Some(event) = self.unread.pop_front()
        {
            self.is_busy = true;
            self.handled.extend(raised_names(&[event]));
            actions.push(random.pick(&[schedule_activity(1), child(1), call(1)]).clone());
        }
        actions
    }

    /// The first `older` unread events have arrived before the call.
    fn continue_as_new(
        &mut self,
        older: usize,
        random: &mut Random,
    ) -> Vec<wire::OrchestratorAction> {
        let mut carryover_events: Vec<_> = self.unread.drain(..).collect();
        let mut actions = Vec::new();
        match self.sdk {
            Sdk::Python => {}
            Sdk::Java => carryover_events.sort_by_cached_key(|_| random.below(1000)),
            Sdk::Dotnet => actions.extend(carryover_events.drain(..older).map(|it| resend(&it))),
        }
        let end = wire::CompleteOrchestrationAction {
            carryover_events,
            ..completion(ContinuedAsNew, None)
        };
        actions.push(action(3, Action::CompleteOrchestration(end)));
        actions
    }
}

fn resend(event: &Bytes) -> wire::OrchestratorAction {
    let EventType::EventRaised(raised) = event_type(event) else { panic!("no external event") };
    let instance = wire::OrchestrationInstance { instance_id: "o".into(), execution_id: None };
    let send =
        wire::SendEventAction { instance: Some(instance), name: raised.name, data: raised.input };
    action(2, Action::SendEvent(send))
}

/// Lets the open step make progress, whichever kind it has.
fn run_step(partition: &mut TestPartition, random: &mut Random) {
    let result = "r".repeat(*random.pick(&[10, 200_000]));
    let messages: Vec<_> = outbox(&partition.rows, |_, _| true).collect();
    let delivered = command::TruncateOutbox::new(messages.iter().map(command::Delivery::position));
    partition.propose(Command::Deliver(command::Deliver { from: 1, messages }));
    partition.propose(Command::TruncateOutbox(delivered));
    partition.run_batch("@e@1", &result);
    if partition.next_turn("child").is_some() {
        partition.run_turn("child", Some(OrchestrationStatus::Completed));
    }
    for item in TASKS.with(()).keys(&partition.rows) {
        let (task, failure) = (task_id(&item), random.one_in(2).then(Default::default));
        let result = Some(result.as_str().into());
        partition.propose(Command::CompleteActivity(command::CompleteActivity {
            task,
            result,
            failure,
            ..Default::default()
        }));
    }
}

fn case(seed: u64) -> Counts {
    let (mut random, mut counts) = (Random(seed), Counts::default());
    let mut partition = TestPartition::default();
    partition.start(start_request("o"));
    let sdk = [Sdk::Python, Sdk::Java, Sdk::Dotnet][seed as usize % 3];
    let mut orchestrator = Orchestrator { sdk, ..Default::default() };
    let (mut sent, mut open_turn) = (Vec::new(), None);
    for round in 0.. {
        assert!(round < 20_000, "the orchestration is stuck");
        match random.below(40) {
            _ if orchestrator.handled.len() == EVENTS => break,
            0 => {
                for number in (sent.len()..EVENTS).take(random.index(25)) {
                    let input = "x".repeat(*random.pick(&[10, 50_000, 200_000, 900_000]));
                    partition.propose(raise_event("o", &number.to_string(), Some(input.into())));
                    sent.push(number.to_string());
                }
            }
            1 => drop(partition.propose(suspend("o", None))),
            2..7 => drop(partition.propose(resume("o", None))),
            7..11 => partition.wait(*random.pick(&[1, 30, 600])),
            11..18 => run_step(&mut partition, &mut random),
            18 if random.one_in(10) => {
                partition.check_replay();
                let restored = repartition(&[&metadata(), &partition], 1, &[]).unwrap().remove(1);
                partition = TestPartition {
                    now: partition.now,
                    command_set: command::COMMAND_SET,
                    ..restored
                };
                open_turn = None;
            }
            _ => match open_turn.take() {
                None => open_turn = partition.next_turn("o"),
                Some(turn) => {
                    let actions = orchestrator.run(&turn.new_events, partition.now, &mut random);
                    let completion = command::CompleteTurn {
                        turn: turn.id,
                        actions,
                        resends_events: sdk == Sdk::Dotnet,
                        ..Default::default()
                    };
                    assert!(partition.propose(Command::CompleteTurn(completion)).is_ok());
                    index_checks::check_index(&partition.rows);
                    let backlog = read::head(&partition.rows, &key("o"))
                        .unwrap()
                        .events()
                        .backlog()
                        .cloned()
                        .unwrap_or_default();
                    counts.add("end of a pause", backlog.has_waited.into());
                    counts.add("timer in a backlog", (backlog.first_timer > 0).into());
                }
            },
        }
    }
    assert_eq!(orchestrator.handled, sent);
    counts
}

#[test]
fn an_orchestration_that_continues_as_new_handles_each_event_of_a_backlog() {
    run_cases(30, &[("end of a pause", 100), ("timer in a backlog", 100)], case);
}
