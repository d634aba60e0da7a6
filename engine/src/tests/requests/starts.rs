//! Tests of the events that start their orchestration.

use OrchestrationStatus::{Completed, Failed, Pending, Terminated};

use super::*;
use crate::command::{CompleteActivity, TaskId};
use crate::read::{GetCompletedRun, GetState, Query as _};
use crate::state::tables::{KEPT_EVENTS, TASKS};

pub(super) fn starting(instance: &str, name: &str, replace: &[OrchestrationStatus]) -> SendEvent {
    let replaceable_status = replace.iter().map(|status| *status as i32).collect();
    let start = wire::CreateInstanceRequest {
        input: Some(format!("start of {name}").into()),
        orchestration_id_reuse_policy: Some(wire::OrchestrationIdReusePolicy {
            replaceable_status,
            ..Default::default()
        }),
        ..start_request(instance)
    };
    SendEvent { start: Some(Box::new(start)), ..event(instance, name, None) }
}

fn schedule(name: &str) -> Action {
    Action::ScheduleTask(wire::ScheduleTaskAction { name: name.into(), ..Default::default() })
}

impl TestPartition {
    /// Returns the name of the activity.
    fn complete_last_activity(&mut self) -> String {
        let (item, record) = TASKS.with(()).rows(&self.rows).pop().unwrap();
        let task = TaskId {
            hub: HUB,
            instance: item.at.instance,
            generation: item.generation,
            number: item.number,
        };
        assert!(
            self.propose(Command::CompleteActivity(CompleteActivity {
                task,
                ..Default::default()
            }))
            .is_ok()
        );
        record.name
    }
}

pub(super) fn send(
    partition: &mut TestPartition,
    name: &str,
    replace: &[OrchestrationStatus],
) -> Result<bool, Rejection> {
    let outcome = partition.propose(Command::SendEvent(starting("o", name, replace)));
    outcome.result.map(|reply| reply != Reply::EventSent { has_started: false })
}

#[test]
fn only_the_first_event_starts_and_no_worker_or_history_gets_the_start_of_another() {
    let mut partition = partition();
    assert_eq!(["a", "b"].map(|name| send(&mut partition, name, &[])), [Ok(true), Ok(false)]);
    assert_eq!(partition.run_turn("o", None), ["a"]);
    let sent = partition.next_turn("o").unwrap().new_events;
    assert_eq!(partition.run_turn("o", None), ["b"]);
    let all = [sent, encoded_history(&partition.rows, &key("o"))].concat().concat();
    assert!(!String::from_utf8_lossy(&all).contains("start of b"));
}

#[test]
fn events_that_the_completed_run_has_not_seen_move_to_the_next_run() {
    let mut partition = partition();
    send(&mut partition, "a", &[]).unwrap();
    partition.run_turn("o", None);
    let since = read::head(&partition.rows, &key("o")).unwrap().generation();
    partition.raise_event("o", "checkout");
    let turn = partition.next_turn("o").unwrap();
    partition.raise_event("o", "for the old run");
    send(&mut partition, "b", &[]).unwrap();
    partition.raise_event("o", "plain");
    assert_eq!(raised_names(&turn.new_events), ["checkout"]);
    send(&mut partition, "c", &[]).unwrap();
    let end = Action::CompleteOrchestration(completion(Completed, Some("total")));
    let effects = partition.complete_turn(&turn.id, vec![action(1, end)]).effects;

    assert!(effects.contains(&Effect::InstanceChanged { at: key("o"), status: Completed }));
    let next = partition.state("o");
    assert_eq!(read::head(&partition.rows, &key("o")).unwrap().events().unprocessed(), 3);
    assert_eq!((next.orchestration_status(), next.input), (Pending, Some("start of b".into())));
    let state = GetState { at: key("o"), payloads: true, limit: 0 };
    let old = GetCompletedRun { state, since }.run(&partition.rows).state.unwrap();
    assert_eq!((old.input, old.output), (Some("start of a".into()), Some("total".into())));
    // Each run takes one event, even if it completes at once. So the runs come to an end.
    assert_eq!(partition.run_turn("o", Some(Completed)), ["b", "plain"]);
    assert_eq!(partition.run_turn("o", Some(Completed)), ["c"]);
    assert_eq!(partition.state("o").orchestration_status(), Completed);
    assert_eq!(send(&mut partition, "d", &[]), Ok(true));
    index_checks::check_index(&partition.rows);
    partition.check_replay();
}

/// R4.26
#[test]
fn the_next_run_keeps_the_last_activity_of_the_completed_run_and_gets_none_of_its_results() {
    for is_early in [true, false] {
        let mut partition = partition();
        send(&mut partition, "a", &[]).unwrap();
        let turn = partition.next_turn("o").unwrap();
        partition.complete_turn(&turn.id, vec![action(1, schedule("Slow"))]);
        partition.raise_event("o", "checkout");
        let turn = partition.next_turn("o").unwrap();
        if is_early {
            send(&mut partition, "b", &[]).unwrap();
        }
        partition.complete_last_activity();
        let actions = vec![action(2, schedule("Receipt")), action(3, complete(Completed))];
        partition.complete_turn(&turn.id, actions);
        if !is_early {
            send(&mut partition, "b", &[]).unwrap();
        }
        assert_eq!(partition.complete_last_activity(), "Receipt");
        let events = partition.next_turn("o").unwrap().new_events;
        // `orchestratorStarted`, `executionStarted` and the event.
        assert_eq!((events.len(), raised_names(&events)), (3, vec!["b".to_owned()]));
        assert!(KEPT_EVENTS.with(()).is_empty(&partition.rows));
        index_checks::check_index(&partition.rows);
        partition.check_replay();
    }
}

#[test]
fn after_a_failure_or_a_termination_only_the_option_starts_a_new_run() {
    for (status, name, other) in
        [(Failed, "Failed", Terminated), (Terminated, "Terminated", Failed)]
    {
        let mut partition = partition();
        send(&mut partition, "a", &[]).unwrap();
        send(&mut partition, "unseen", &[status]).unwrap();
        partition.run_turn("o", Some(status));
        assert_eq!(partition.state("o").orchestration_status(), status);
        let ended = Rejection::Ended { instance: "o".into(), status: name.into() };
        assert_eq!(send(&mut partition, "b", &[other]), Err(ended));
        assert_eq!(send(&mut partition, "b", &[status]), Ok(true));
    }
}

#[test]
fn a_requested_termination_prevents_the_next_run() {
    let mut partition = partition();
    send(&mut partition, "a", &[]).unwrap();
    partition.run_turn("o", None);
    partition.raise_event("o", "checkout");
    let turn = partition.next_turn("o").unwrap();
    send(&mut partition, "b", &[]).unwrap();
    partition.propose(terminate("o", None, false));
    let refusal = Rejection::Terminating { instance: "o".into() };
    assert_eq!(send(&mut partition, "c", &[Terminated]), Err(refusal));
    partition.complete_turn(&turn.id, vec![action(1, complete(Completed))]);
    assert_eq!(partition.state("o").orchestration_status(), Completed);
}
