//! Tests that the checker accepts a valid history and detects each violation.

use bytes::Bytes;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{HistoryEvent, OrchestrationState, OrchestrationStatus};
use prost::Message;
use prost_types::Timestamp;

use durahub_proto::wire::{
    EventRaisedEvent, ExecutionCompletedEvent, ExecutionStartedEvent, OrchestratorStartedEvent,
    SubOrchestrationInstanceCompletedEvent, SubOrchestrationInstanceCreatedEvent,
    TaskCompletedEvent, TaskScheduledEvent, TimerCreatedEvent, TimerFiredEvent,
};

use harness::history_checker::instance_check::check_instance;
use harness::history_checker::linearizability::{self, Operation, OperationKind};
use harness::history_checker::recorded_history::{
    Attempt, EVENT, Kind, Record, SentEvent, Servers, Step, activity_input, child,
};
use harness::history_checker::worker::output;

fn at(seconds: i64) -> Timestamp {
    Timestamp { seconds, nanos: 0 }
}

/// A valid history of this kind, with the record and the state of the instance.
fn valid_history(kind: Kind) -> (Record, OrchestrationState, Vec<HistoryEvent>) {
    let mut record = Record::new(kind, "\"in\"", Servers::One);
    let mut events: Vec<HistoryEvent> = Vec::new();
    let (mut results, mut answers) = (Vec::new(), Vec::new());
    let mut clock = 100;
    let mut push = |id: i32, clock: i64, event: EventType| {
        events.push(HistoryEvent {
            event_id: id,
            timestamp: Some(at(clock)),
            event_type: Some(event),
        });
    };
    push(-1, clock, EventType::OrchestratorStarted(OrchestratorStartedEvent {}));
    let started = ExecutionStartedEvent {
        name: kind.name().into(),
        input: Some("\"in\"".into()),
        ..Default::default()
    };
    push(0, clock, EventType::ExecutionStarted(started));
    for (id, step) in (1..).zip(kind.steps()) {
        let due = clock + 5;
        match step {
            Step::Activity => {
                let input = Some(activity_input("i", id).into());
                push(
                    id,
                    clock,
                    EventType::TaskScheduled(TaskScheduledEvent { input, ..Default::default() }),
                );
            }
            Step::Timer(_) => push(
                id,
                clock,
                EventType::TimerCreated(TimerCreatedEvent { fire_at: Some(at(due)) }),
            ),
            Step::Child => {
                let (instance_id, input) = child("i", id);
                let created = SubOrchestrationInstanceCreatedEvent {
                    instance_id,
                    input: Some(input.into()),
                    ..Default::default()
                };
                push(id, clock, EventType::SubOrchestrationInstanceCreated(created));
            }
            Step::Events(_) => {}
        }
        clock += 10;
        push(-1, clock, EventType::OrchestratorStarted(OrchestratorStartedEvent {}));
        match step {
            Step::Activity => {
                let result = format!("\"result {id}\"");
                let attempt = Attempt {
                    result: result.clone(),
                    server_run: 0,
                    dispatched: 1,
                    acknowledged: Some((2, 0)),
                };
                record.tasks.insert(id, vec![attempt]);
                results.push(result.clone());
                let completed =
                    TaskCompletedEvent { task_scheduled_id: id, result: Some(result.into()) };
                push(-1, clock, EventType::TaskCompleted(completed));
            }
            Step::Timer(_) => {
                push(
                    -1,
                    clock,
                    EventType::TimerFired(TimerFiredEvent { fire_at: Some(at(due)), timer_id: id }),
                );
            }
            Step::Child => {
                let answer = SubOrchestrationInstanceCompletedEvent {
                    task_scheduled_id: id,
                    result: Some("[]".into()),
                };
                answers.push("[]".to_owned());
                push(-1, clock, EventType::SubOrchestrationInstanceCompleted(answer));
            }
            Step::Events(count) => {
                for number in 0..*count {
                    let payload = format!("\"event {number}\"");
                    record.events.push(SentEvent { payload: payload.clone(), sends: 1 });
                    let raised =
                        EventRaisedEvent { name: EVENT.into(), input: Some(payload.into()) };
                    push(-1, clock, EventType::EventRaised(raised));
                }
            }
        }
    }
    let output = output(results.iter().chain(&answers).map(String::as_str));
    let completed = ExecutionCompletedEvent {
        orchestration_status: OrchestrationStatus::Completed.into(),
        result: Some(output.as_str().into()),
        ..Default::default()
    };
    push(kind.steps().len() as i32 + 1, clock, EventType::ExecutionCompleted(completed));
    let state = OrchestrationState {
        name: kind.name().to_owned(),
        input: Some("\"in\"".into()),
        output: Some(output.into()),
        orchestration_status: OrchestrationStatus::Completed.into(),
        ..Default::default()
    };
    (record, state, events)
}

fn check_damaged(
    kind: Kind,
    damage: impl FnOnce(&mut Record, &mut OrchestrationState, &mut Vec<HistoryEvent>),
) -> String {
    let (mut record, mut state, mut events) = valid_history(kind);
    damage(&mut record, &mut state, &mut events);
    let encoded: Vec<_> = events.iter().map(|event| Bytes::from(event.encode_to_vec())).collect();
    check_instance("i", &record, &state, &encoded).join("\n")
}

fn position_of(events: &[HistoryEvent], wanted: fn(&EventType) -> bool) -> usize {
    events.iter().position(|event| event.event_type.as_ref().is_some_and(wanted)).expect("is there")
}

#[test]
fn accepts_valid_histories() {
    for kind in Kind::ALL {
        assert_eq!(check_damaged(kind, |_, _, _| {}), "", "{kind:?}");
    }
}

#[test]
fn detects_a_lost_result() {
    let seen = check_damaged(Kind::Sequence, |record, _, _| {
        let attempts = record.tasks.get_mut(&2).expect("task 2");
        attempts[0].result = "\"mine\"".into();
        attempts.push(Attempt {
            result: "\"result 2\"".into(),
            server_run: 1,
            dispatched: 3,
            acknowledged: None,
        });
    });
    assert!(seen.contains("acknowledged and lost"), "{seen}");
}

#[test]
fn accepts_a_completion_that_came_second() {
    let seen = check_damaged(Kind::Sequence, |record, _, _| {
        let attempts = record.tasks.get_mut(&2).expect("task 2");
        attempts[0] = Attempt {
            result: "\"mine\"".into(),
            server_run: 0,
            dispatched: 1,
            acknowledged: Some((4, 0)),
        };
        attempts.push(Attempt {
            result: "\"result 2\"".into(),
            server_run: 0,
            dispatched: 2,
            acknowledged: Some((3, 0)),
        });
    });
    assert_eq!(seen, "");
}

#[test]
fn detects_a_completed_task_that_is_sent_again() {
    let seen = check_damaged(Kind::Sequence, |record, _, _| {
        let attempts = record.tasks.get_mut(&2).expect("task 2");
        attempts.push(Attempt {
            result: "\"again\"".into(),
            server_run: 1,
            dispatched: 3,
            acknowledged: None,
        });
    });
    assert!(seen.contains("sent again"), "{seen}");
}

#[test]
fn detects_duplicate_and_missing_results() {
    let result = |event: &EventType| matches!(event, EventType::TaskCompleted(_));
    let seen = check_damaged(Kind::Sequence, |_, _, events| {
        let at = position_of(events, result);
        events.insert(at, events[at].clone());
    });
    assert!(seen.contains("second result"), "{seen}");
    let seen = check_damaged(Kind::Sequence, |_, _, events| {
        events.remove(position_of(events, result));
    });
    assert!(seen.contains("have no result"), "{seen}");
}

#[test]
fn detects_an_early_timer() {
    let seen = check_damaged(Kind::Timed, |_, _, events| {
        let fired = position_of(events, |event| matches!(event, EventType::TimerFired(_)));
        events[fired - 1].timestamp = events[fired - 3].timestamp.map(|time| at(time.seconds + 1));
    });
    assert!(seen.contains("(S6)"), "{seen}");
}

#[test]
fn detects_lost_duplicate_reordered_and_unknown_events() {
    let raised = |event: &EventType| matches!(event, EventType::EventRaised(_));
    let lost = check_damaged(Kind::Eventful, |_, _, events| {
        events.remove(position_of(events, raised));
    });
    assert!(lost.contains("arrived 0 times"), "{lost}");
    let doubled = check_damaged(Kind::Eventful, |_, _, events| {
        let at = position_of(events, raised);
        events.insert(at, events[at].clone());
    });
    assert!(doubled.contains("arrived 2 times"), "{doubled}");
    let swapped = check_damaged(Kind::Eventful, |_, _, events| {
        let at = position_of(events, raised);
        events.swap(at, at + 1);
    });
    assert!(swapped.contains("before one sent earlier"), "{swapped}");
    let foreign = check_damaged(Kind::Eventful, |record, _, _| {
        record.events.pop();
    });
    assert!(foreign.contains("no client sent it"), "{foreign}");
}

#[test]
fn detects_changed_histories_and_wrong_order() {
    let changed = check_damaged(Kind::Sequence, |record, _, _| {
        record.past.push(Bytes::from_static(b"other"))
    });
    assert!(changed.contains("(S3)"), "{changed}");
    let start_with_events = check_damaged(Kind::Sequence, |_, _, events| {
        let at = position_of(events, |event| matches!(event, EventType::TaskCompleted(_)));
        events.swap(at, at + 1);
    });
    assert!(start_with_events.contains("(R4.5)"), "{start_with_events}");
}

#[test]
fn detects_a_wrong_state() {
    let seen = check_damaged(Kind::Sequence, |_, state, _| state.output = Some("\"else\"".into()));
    assert!(seen.contains("output"), "{seen}");
    let seen = check_damaged(Kind::Sequence, |_, state, _| {
        state.orchestration_status = OrchestrationStatus::Failed.into()
    });
    assert!(seen.contains("status"), "{seen}");
}

#[test]
fn cluster_accepts_any_attempt_that_began_before_the_completion() {
    let two = |second: u64| {
        check_damaged(Kind::Sequence, |record, _, _| {
            record.servers = Servers::Many;
            let attempts = record.tasks.get_mut(&2).expect("task 2");
            let accepted = attempts.pop().expect("one");
            let attempt = |result: &str, dispatched, acknowledged| Attempt {
                result: result.into(),
                server_run: 0,
                dispatched,
                acknowledged,
            };
            attempts.push(attempt("\"mine\"", 5, Some((9, 0))));
            attempts.push(attempt(&accepted.result, second, None));
        })
    };
    assert_eq!(two(2), "");
    assert_eq!(two(7), "");
    assert!(two(10).contains("acknowledged and lost"));
}

#[test]
fn detects_duplicate_and_missing_child_results() {
    let answer =
        |event: &EventType| matches!(event, EventType::SubOrchestrationInstanceCompleted(_));
    let twice = check_damaged(Kind::Family, |_, _, events| {
        let at = position_of(events, answer);
        events.insert(at, events[at].clone());
    });
    assert!(twice.contains("answered twice"), "{twice}");
    let never = check_damaged(Kind::Family, |_, _, events| {
        events.remove(position_of(events, answer));
    });
    assert!(never.contains("never answered"), "{never}");
}

/// Operations as begin, end (0 if unknown), and kind: `w1` writes 1, `r1` reads 1.
fn check_operations(operations: &[(u64, u64, &str)]) -> Option<String> {
    let operations = operations.iter().map(|(begin, end, kind)| {
        let value = kind[1..].parse().expect("a value");
        let kind = if kind.starts_with('w') {
            OperationKind::Write(value)
        } else {
            OperationKind::Read(value)
        };
        Operation { begin: *begin, end: (*end > 0).then_some(*end), kind, through: 1 }
    });
    linearizability::violation(&operations.collect::<Vec<_>>())
}

#[test]
fn accepts_linearizable_operations() {
    assert_eq!(check_operations(&[(1, 2, "r0"), (3, 4, "w1"), (5, 6, "r1")]), None);
    // A read at the same time as a write may return either value.
    assert_eq!(check_operations(&[(1, 2, "w1"), (3, 10, "w2"), (4, 5, "r1"), (6, 7, "r2")]), None);
    // Two writes at the same time may take effect in either order.
    assert_eq!(check_operations(&[(1, 4, "w1"), (2, 3, "w2"), (5, 6, "r2")]), None);
    assert_eq!(check_operations(&[(1, 4, "w1"), (2, 3, "w2"), (5, 6, "r1")]), None);
    // A write with an unknown outcome may take effect late, or never.
    assert_eq!(
        check_operations(&[(1, 2, "w1"), (3, 0, "w2"), (4, 5, "r1"), (6, 7, "w3"), (8, 9, "r2")]),
        None
    );
    assert_eq!(check_operations(&[(1, 0, "w1"), (2, 3, "w2"), (4, 5, "r2")]), None);
}

#[test]
fn detects_stale_reads_lost_writes_and_unknown_values() {
    let stale = check_operations(&[(1, 2, "w1"), (3, 4, "w2"), (5, 6, "r1")]);
    assert!(stale.is_some_and(|text| text.contains("Read(1)")));
    // After a read of the new value, no read returns the old one.
    assert!(check_operations(&[(1, 2, "w1"), (3, 10, "w2"), (4, 5, "r2"), (6, 7, "r1")]).is_some());
    // Each side of a split brain reads its own value.
    assert!(check_operations(&[(1, 3, "w1"), (2, 4, "w2"), (5, 6, "r1"), (7, 8, "r2")]).is_some());
    // A write with an unknown outcome takes effect at most once, and not before its begin.
    assert!(
        check_operations(&[(1, 0, "w1"), (2, 3, "r1"), (4, 5, "w2"), (6, 7, "r2"), (8, 9, "r1")])
            .is_some()
    );
    assert!(check_operations(&[(1, 2, "r1"), (3, 0, "w1")]).is_some());
    // A read of a value that no recorded operation has written.
    assert!(check_operations(&[(1, 2, "w1"), (3, 4, "r7")]).is_some());
    // An acknowledged write is lost.
    assert!(check_operations(&[(1, 2, "w1"), (3, 4, "r0")]).is_some());
}
