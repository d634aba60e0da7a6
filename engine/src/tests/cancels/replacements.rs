//! A start that replaces an orchestration between the request of its termination and its last turn (R2.18).

use super::*;

/// Returns whether the start has succeeded.
fn replace(partition: &mut TestPartition, statuses: &[OrchestrationStatus]) -> bool {
    let mut request = start_request("o");
    let policy = request.orchestration_id_reuse_policy.insert(Default::default());
    statuses.iter().for_each(|status| policy.push_replaceable_status(*status));
    partition.start(request).is_ok()
}

/// The inbox of `o` has the result of an activity, and a termination. Its child runs.
fn terminating(is_recursive: bool) -> TestPartition {
    let (mut partition, open) = with_steps("n", vec![schedule_activity(1), child(2)]);
    partition.take_turn("child", Vec::new());
    partition.complete_activity(&open[0], "1");
    partition.propose(terminate("o", Some("\"fraud\"".into()), is_recursive));
    partition
}

#[test]
fn the_termination_reaches_the_child_and_starts_the_handler_once() {
    for is_recursive in [true, false] {
        let mut partition = terminating(is_recursive);
        let last_turn = partition.next_turn("o").unwrap();
        assert!(replace(&mut partition, &[Running, Terminated]));
        let late = partition.complete_turn(&last_turn.id, Vec::new());
        assert_eq!(late.result, Err(Rejection::StaleTurn));

        assert_eq!(partition.settled("child").is_terminating(), is_recursive);
        assert_eq!(partition.instance_names(), ["C", "N", "tell"]);
        let handler = INSTANCES.with(()).keys(&partition.rows).pop().unwrap();
        let input = String::from(partition.state(&handler.instance).input.unwrap());
        assert!(input.contains("fraud"), "{input}");
        assert_eq!(statuses(&serde_json::from_str(&input).unwrap())[0], "completed");

        let new = partition.settled("o");
        assert!(!new.is_terminating() && new.handler().is_none() && new.kept().count() == 0);
        assert_eq!(partition.next_turn("o").unwrap().new_events.len(), 2, "only its start");
        partition.propose(Command::Sweep(command::Sweep {}));
        let [run] = new.earlier().replaced_runs() else { panic!("{new:?}") };
        assert_eq!((run.generation, run.status()), (last_turn.id.generation, Terminated));
        let events = read::events(&partition.rows, &key("o"), run.generation, 99);
        assert_eq!(events.len() as u32, run.history_events);
        partition.check_replay();
    }
}

#[test]
fn the_new_run_can_use_the_id_of_the_terminated_child() {
    let mut partition = terminating(true);
    let old_child = partition.settled("child").generation();
    assert!(replace(&mut partition, &[Running, Terminated]));
    partition.take_turn("o", vec![child(1)]);
    let new = partition.settled("child");
    assert!(new.generation() > old_child && !new.is_terminating() && !new.is_terminal());
    assert!(partition.next_turn("o").is_none(), "the new run has no failure");
}

#[test]
fn a_refused_start_leaves_the_termination_to_the_worker() {
    let mut partition = terminating(true);
    assert!(!replace(&mut partition, &[Terminated]));
    assert!(partition.settled("o").is_terminating());
}

#[test]
fn a_start_in_a_log_of_set_11_drops_the_termination() {
    let mut partition = terminating(true);
    partition.command_set = 11;
    assert!(replace(&mut partition, &[Running, Terminated]));
    assert!(!partition.settled("child").is_terminating());
    assert_eq!(partition.instance_names(), ["C", "N"]);
}
