//! Tests of the external events that wait until the history has room (R4.52a).

mod random;

use OrchestrationStatus::{ContinuedAsNew, Failed, Terminated};
use durahub_proto::wire::send_entity_message_action::EntityMessageType;

use super::requests::raised_names;
use super::*;

pub(super) fn timer(id: i32, due: i64) -> wire::OrchestratorAction {
    action(
        id,
        Action::CreateTimer(wire::CreateTimerAction { fire_at: Some(crate::time::timestamp(due)) }),
    )
}

pub(super) fn child(id: i32) -> wire::OrchestratorAction {
    let child = wire::CreateSubOrchestrationAction {
        instance_id: "child".into(),
        name: "C".into(),
        ..Default::default()
    };
    action(id, Action::CreateSubOrchestration(child))
}

pub(super) fn call(id: i32) -> wire::OrchestratorAction {
    let call = wire::EntityOperationCalledEvent {
        target_instance_id: Some("@e@1".into()),
        ..Default::default()
    };
    let entity_message_type = Some(EntityMessageType::EntityOperationCalled(call));
    action(id, Action::SendEntityMessage(wire::SendEntityMessageAction { entity_message_type }))
}

/// An orchestration that has begun `step`. Of its events of 100 kB, 20 fit into half of a work item.
fn with_backlog(events: usize, step: wire::OrchestratorAction) -> TestPartition {
    with_events((0..events).map(|number| number.to_string()), vec![step])
}

fn with_events(
    names: impl IntoIterator<Item = String>,
    steps: Vec<wire::OrchestratorAction>,
) -> TestPartition {
    let mut partition = TestPartition::default();
    partition.start(start_request("o"));
    for name in names {
        partition.propose(raise_event("o", &name, Some("x".repeat(100_000).into())));
    }
    let turn = partition.next_turn("o").unwrap();
    assert_eq!(raised_names(&turn.new_events).len(), 20);
    partition.complete_turn(&turn.id, steps);
    partition
}

/// Runs turns without actions. Returns the names of their external events, and "timer" for each timer.
fn arrivals(partition: &mut TestPartition) -> Vec<String> {
    let mut names = Vec::new();
    while let Some(turn) = partition.next_turn("o") {
        names.extend(turn.new_events.iter().filter_map(|event| match event_type(event) {
            EventType::EventRaised(raised) => Some(raised.name),
            EventType::TimerFired(_) => Some("timer".to_owned()),
            _ => None,
        }));
        assert!(partition.complete_turn(&turn.id, Vec::new()).is_ok());
        index_checks::check_index(&partition.rows);
    }
    names
}

#[test]
fn a_timer_follows_the_events_that_were_in_time() {
    let mut partition = with_backlog(25, timer(1, 2 * SECOND));
    partition.wait(1);
    partition.raise_event("o", "late");
    assert_eq!(arrivals(&mut partition), ["20", "21", "22", "23", "24", "timer", "late"]);
}

#[test]
fn the_timeout_of_an_open_step_arrives_in_time_and_after_the_events_if_they_fit() {
    for (events, earlier) in [(30, 10), (50, 0)] {
        let mut partition = with_events(
            vec!["e".to_owned(); events],
            vec![schedule_activity(1), timer(2, 2 * SECOND)],
        );
        partition.wait(1);
        assert_eq!(arrivals(&mut partition), [vec!["e"; earlier], vec!["timer"]].concat());
    }
}

#[test]
fn events_of_one_name_leave_room_for_retries() {
    let mut partition = with_events(vec!["e".to_owned(); 38], vec![schedule_activity(1)]);
    partition.wait(10);
    assert_eq!(arrivals(&mut partition).len(), 2);
}

#[test]
fn events_that_fit_wait_ten_seconds_for_a_step() {
    for step in [schedule_activity(1), child(1), call(1)] {
        let mut partition = with_backlog(38, step);
        partition.wait(9);
        assert_eq!(arrivals(&mut partition).len(), 0);
        assert!(
            read::open_work(&partition.rows)
                .iter()
                .all(|it| !matches!(it.effect, Effect::TurnReady { .. }))
        );
        partition.wait(1);
        assert_eq!(arrivals(&mut partition).len(), 18);
        partition.raise_event("o", "cancel");
        assert_eq!(arrivals(&mut partition), ["cancel"]);
        assert_eq!(read::next_due(&partition.rows), None);
    }
}

#[test]
fn a_backlog_that_does_not_fit_advances_once_a_day() {
    let mut partition = with_backlog(50, schedule_activity(1));
    for (seconds, count) in [(10, 2), (24 * 3600 - 1, 0), (1, 2), (24 * 3600, 2)] {
        partition.wait(seconds);
        assert_eq!(arrivals(&mut partition).len(), count);
    }
}

#[test]
fn events_do_not_wait_for_a_child_that_runs_beside_their_loop() {
    let mut partition = with_backlog(41, child(1));
    partition.wait(10);
    let turn = partition.next_turn("o").unwrap();
    let handler = partition.complete_turn(&turn.id, vec![schedule_activity(2)]).ready_activities();
    assert_eq!(arrivals(&mut partition).len(), 0);
    partition.complete_activity(&handler[0], "");
    assert_eq!(arrivals(&mut partition).len(), 19);
}

#[test]
fn a_termination_overtakes_the_backlog_and_a_reset_delivers_it() {
    let mut partition = with_backlog(30, schedule_activity(1));
    partition.propose(terminate("o", None, false));
    assert_eq!(arrivals(&mut partition).len(), 0);
    assert_eq!(partition.state("o").orchestration_status(), Terminated);
    partition.reset_to_first_step("o");
    assert_eq!(read::head(&partition.rows, &key("o")).unwrap().events().in_backlog(), 10);
    assert_eq!(arrivals(&mut partition), Vec::from_iter((0..30).map(|it| it.to_string())));
}

#[test]
fn continue_as_new_leaves_the_events_in_their_rows_and_deletes_the_timers() {
    let mut partition = with_backlog(50, timer(1, 2 * SECOND));
    partition.wait(1);
    let turn = partition.next_turn("o").unwrap();
    let outcome = partition.complete_turn(&turn.id, vec![action(2, complete(ContinuedAsNew))]);
    assert!(outcome.changed_rows < 20, "{}", outcome.changed_rows);
    assert_eq!(arrivals(&mut partition), Vec::from_iter((22..50).map(|it| it.to_string())));
}

#[test]
fn a_resume_does_not_overwrite_an_event_that_has_left_the_backlog_with_the_suspension() {
    let mut partition = with_backlog(30, timer(1, 2 * SECOND));
    partition.run_turn("o", Some(ContinuedAsNew));
    partition.propose(suspend("o", None));
    partition.propose(resume("o", None));
    assert_eq!(arrivals(&mut partition).len(), 8);
}

#[test]
fn commands_of_an_older_version_begin_no_backlog() {
    let mut partition = TestPartition { command_set: 10, ..Default::default() };
    partition.start(start_request("o"));
    for _ in 0..3 {
        partition.propose(raise_event("o", "e", Some("x".repeat(1 << 20).into())));
    }
    assert_eq!(read::head(&partition.rows, &key("o")).unwrap().events().bytes(), 0);
    assert_eq!(partition.run_turn("o", Some(Failed)).len(), 3);
}

/// A portion arrives at the end of a message. The next messages must not get its positions.
#[test]
fn the_messages_of_one_delivery_overwrite_no_event_that_has_left_the_backlog() {
    let mut partition = with_events((0..20).map(|it| it.to_string()), Vec::new());
    partition.start(start_request("sender"));
    let event = |id: i32| {
        let instance =
            Some(wire::OrchestrationInstance { instance_id: "o".into(), execution_id: None });
        let data = (id == 0).then(|| "x".repeat(200_000).into());
        action(
            id,
            Action::SendEvent(wire::SendEventAction { instance, name: id.to_string(), data }),
        )
    };
    let termination = |id| {
        let of_o =
            wire::TerminateOrchestrationAction { instance_id: "o".into(), ..Default::default() };
        action(id, Action::TerminateOrchestration(of_o))
    };
    partition.answer("sender", vec![event(0), termination(1), termination(2), termination(3)]);
    assert_eq!(raised_names(&partition.next_turn("o").unwrap().new_events), ["0"]);
}
