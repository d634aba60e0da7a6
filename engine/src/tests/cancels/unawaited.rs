//! Tests of the activities that are open when their generation ends.

use super::*;
use crate::Effect;
use crate::state::tables::TASKS;

impl TestPartition {
    /// Begins an activity of `a`, and ends the generation in the next turn.
    fn leave_activity(&mut self, status: OrchestrationStatus, keeps_activities: bool) -> ActionKey {
        let mail = self.begin_activity("a", 7);
        self.raise_event("a", "go");
        let turn = self.next_turn("a").unwrap().id;
        let last = command::CompleteTurn {
            turn,
            actions: end(status),
            keeps_activities,
            ..Default::default()
        };
        assert!(self.propose(Command::CompleteTurn(last)).is_ok());
        mail
    }

    fn open_and_dropped(&self) -> (usize, u64) {
        (
            TASKS.with(()).keys(&self.rows).len(),
            self.record("a").unawaited().map_or(0, |it| it.dropped_count),
        )
    }
}

fn purge(is_retention: bool) -> Command {
    let targets = vec![command::PurgeTarget { instance: "a".into(), generation: 0 }];
    Command::Purge(command::Purge {
        hub: HUB,
        targets,
        ended_before: is_retention.then_some(i64::MAX),
        ..Default::default()
    })
}

#[test]
fn the_command_says_whether_they_run() {
    for (keeps, expected) in [(true, (2, 0)), (false, (0, 2))] {
        let mut partition = TestPartition::upgraded();
        partition.leave_activity(ContinuedAsNew, keeps);
        partition.leave_activity(Completed, keeps);
        assert_eq!(partition.open_and_dropped(), expected);
    }
}

#[test]
fn they_outlast_a_new_start_but_not_the_retention() {
    let mut partition = TestPartition::upgraded();
    let first = partition.leave_activity(Completed, true);
    partition.start(start_request("a"));
    let second = partition.leave_activity(ContinuedAsNew, true);
    partition.leave_activity(Failed, true);
    assert!(partition.complete_activity(&first, "").is_ok());
    assert!(partition.propose(purge(true)).has_changes());
    assert!(!partition.complete_activity(&second, "").is_ok());
}

#[test]
fn a_cancel_a_termination_and_a_purge_drop_and_count_them() {
    let cancel = Command::Cancel(Cancel { at: key("a"), reason: None, grace: SECOND });
    let force =
        command::ForceTerminate { hub: HUB, instances: vec!["a".into()], ..Default::default() };
    for (status, command) in [
        (ContinuedAsNew, cancel.clone()),
        (ContinuedAsNew, Command::ForceTerminate(force)),
        (Completed, cancel),
        (Completed, terminate("a", None, false)),
        (Completed, purge(false)),
    ] {
        let mut partition = TestPartition::upgraded();
        partition.leave_activity(ContinuedAsNew, true);
        partition.leave_activity(status, true);
        let mut effects = partition.propose(command).effects;
        effects.retain(|it| matches!(it, Effect::ActivitiesDropped { .. }));
        assert_eq!(
            effects,
            [Effect::ActivitiesDropped { at: key("a"), count: 2, exceeds_limit: false }]
        );
        assert!(TASKS.with(()).is_empty(&partition.rows));
    }
}

#[test]
fn a_loop_leaves_no_more_than_the_limit_for_open_steps() {
    let mut partition = TestPartition::upgraded();
    partition.limits.pending = 2;
    let mails = [(); 3].map(|()| partition.leave_activity(ContinuedAsNew, true));
    assert_eq!(partition.open_and_dropped(), (2, 1));
    partition.complete_activity(&mails[0], "");
    partition.leave_activity(ContinuedAsNew, true);
    assert_eq!(partition.open_and_dropped(), (2, 1));
}

#[test]
fn a_cancel_also_drops_an_activity_of_the_turn_that_has_continued_as_new() {
    let mut partition = TestPartition::upgraded();
    let turn = partition.next_turn("a").unwrap().id;
    let actions = [vec![schedule_activity(1)], end(ContinuedAsNew)].concat();
    partition.propose(Command::CompleteTurn(command::CompleteTurn {
        turn,
        actions,
        keeps_activities: true,
        ..Default::default()
    }));
    assert_eq!(partition.open_and_dropped(), (1, 0));
    partition.cancel("a", 60);
    assert_eq!(partition.open_and_dropped(), (0, 1));
}

#[test]
fn the_compensation_of_an_ancestor_drops_the_activities_of_a_failing_turn() {
    let mut partition = with_handler("n", true);
    partition.answer("a", vec![crate::tests::repairs::partition::child(1, "c")]);
    let last_turn = [vec![schedule_activity(1)], end(Failed)].concat();
    let charge = partition.answer("c", last_turn).ready_activities().remove(0);
    partition.answer("a", end(Failed));
    partition.handler_of("a");
    assert_eq!(read::task(&partition.rows, &charge), None);
}

#[test]
fn an_operator_resends_and_ends_an_activity_whose_generation_has_ended() {
    use command::StepControl::{Fail, Resend};
    for status in [Completed, ContinuedAsNew] {
        let mut partition = TestPartition::upgraded();
        let mut mail = partition.leave_activity(status, true);
        for (control, open) in [(Resend, 1), (Fail, 0)] {
            let step = command::ControlStep {
                hub: HUB,
                instance: "a".into(),
                control: control.into(),
                unawaited: Some(task_id(&mail)),
                ..Default::default()
            };
            let outcome = partition.propose(Command::ControlStep(step.clone()));
            assert!(outcome.is_ok() && !partition.propose(Command::ControlStep(step)).is_ok());
            assert_eq!(
                (outcome.ready_activities().len(), partition.open_and_dropped().0),
                (open, open)
            );
            mail = mail.next_attempt();
        }
        assert_eq!(partition.record("a").unawaited().map_or(0, |it| it.carried), 0);
    }
}
