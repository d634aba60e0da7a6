//! Tests of what a next run takes over from the earlier one, and of the expiry of earlier runs.

use OrchestrationStatus::{Completed, Failed, Suspended};

use super::starts::{send, starting};
use super::*;

impl TestPartition {
    pub(super) fn expire_runs(&mut self, status: OrchestrationStatus, ended_before: i64) -> u32 {
        let expire = command::ExpireRuns { hub: HUB, status: status.into(), ended_before };
        let Ok(Reply::Purged { count }) = self.propose(Command::ExpireRuns(expire)).result else {
            panic!("the command has no count")
        };
        while read::sweep_due(&self.rows) {
            self.propose(Command::Sweep(command::Sweep {}));
        }
        count
    }

    fn whole_run(&mut self, event: &str) {
        assert_eq!(send(self, event, &[]), Ok(true));
        self.run_turn("o", Some(Completed));
        self.wait(10);
    }

    fn stores(&self, text: &str) -> bool {
        self.rows.values().any(|row| String::from_utf8_lossy(row).contains(text))
    }
}

#[test]
fn an_event_for_a_missing_instance_never_starts_a_next_run() {
    let mut partition = partition();
    let event =
        |name| Command::SendEvent(SendEvent { only_if_missing: true, ..starting("o", name, &[]) });
    assert_eq!(partition.propose(event("a")).result, Ok(Reply::EventSent { has_started: true }));
    let last_turn = partition.next_turn("o").unwrap();
    assert_eq!(partition.propose(event("b")).result, Ok(Reply::EventSent { has_started: false }));
    partition.complete_turn(&last_turn.id, vec![action(1, complete(Completed))]);
    assert!(matches!(partition.propose(event("c")).result, Err(Rejection::Ended { .. })));
}

#[test]
fn a_next_run_keeps_a_suspension_if_all_nodes_know_this() {
    for (command_set, is_suspended) in [(10, false), (command::COMMAND_SET, true)] {
        let mut partition = TestPartition { command_set, ..Default::default() };
        send(&mut partition, "a", &[]).unwrap();
        let last_turn = partition.next_turn("o").unwrap();
        partition.propose(suspend("o", None));
        send(&mut partition, "b", &[]).unwrap();
        partition.complete_turn(&last_turn.id, vec![action(1, complete(Completed))]);
        assert_eq!(partition.state("o").orchestration_status() == Suspended, is_suspended);
        assert_eq!(partition.next_turn("o").is_none(), is_suspended);
        partition.propose(resume("o", None));
        assert_eq!(partition.run_turn("o", Some(Completed)), ["b"]);
    }
}

#[test]
fn each_run_expires_after_its_own_end_even_one_of_an_older_version() {
    let mut partition = TestPartition { command_set: 10, ..Default::default() };
    partition.whole_run("first");
    let first_end = partition.now;
    partition.whole_run("second");
    assert_eq!(read::oldest_run(&partition.rows, HUB, Completed), None);
    partition.command_set = command::COMMAND_SET;
    partition.whole_run("third");
    assert_eq!(partition.expire_runs(Failed, i64::MAX), 0);
    assert_eq!(partition.expire_runs(Completed, first_end), 1);
    assert_eq!(["first", "second", "third"].map(|it| partition.stores(it)), [false, true, true]);
}

#[test]
fn an_execution_from_before_a_repair_outlasts_the_runs() {
    let mut partition = partition();
    partition.whole_run("repaired");
    let repaired = read::head(&partition.rows, &key("o")).unwrap();
    partition.reset_to_first_step("o");
    while partition.next_turn("o").is_some() {
        partition.run_turn("o", Some(Completed));
    }
    for _ in 0..30 {
        partition.whole_run("later");
        index_checks::check_index(&partition.rows);
    }
    assert_eq!(partition.expire_runs(Completed, i64::MAX), 19);
    let earlier = read::head(&partition.rows, &key("o")).unwrap().earlier().predecessors().to_vec();
    assert!(earlier.iter().map(|it| it.generation).eq([repaired.generation()]));
    index_checks::check_index(&partition.rows);
}
