//! Tests that commands of limited size delete instances of any size completely (invariant S11).

use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::{self, OrchestrationStatus};

use crate::command::{ClearHub, Purge, PurgeTarget, Start, Sweep};
use crate::tests::counting_partition::{CountingPartition, encoded_history};
use crate::{Command, InstanceKey, Reply, read};

/// Maximum number of rows that one command may change in these tests.
const BOUND: usize = 2500;

fn purge(ids: impl IntoIterator<Item = String>) -> Command {
    let target = |instance| PurgeTarget { instance, generation: 0 };
    let targets = ids.into_iter().map(target).collect();
    Command::Purge(Purge { hub: 1, targets, ..Default::default() })
}

fn task() -> Action {
    Action::ScheduleTask(wire::ScheduleTaskAction { name: "T".to_owned(), ..Default::default() })
}

fn timer() -> Action {
    Action::CreateTimer(wire::CreateTimerAction { fire_at: Some(crate::time::timestamp(1 << 60)) })
}

fn child(n: i32) -> Action {
    Action::CreateSubOrchestration(wire::CreateSubOrchestrationAction {
        instance_id: format!("child{n}"),
        name: "C".to_owned(),
        ..Default::default()
    })
}

/// Creates an instance with `turns` turns. Each turn adds a history row.
fn long(partition: &mut CountingPartition, id: &str, turns: usize) {
    partition.start(id);
    partition.turn(id, Vec::new());
    for _ in 0..turns {
        partition.raise(id);
        partition.turn(id, Vec::new());
    }
}

/// Applies `Sweep` commands until no tombstone remains. Checks that each command changes few rows. Returns the number
/// of commands.
fn sweep(partition: &mut CountingPartition) -> usize {
    let mut sweeps = 0;
    while read::sweep_due(&partition.rows) {
        let (answer, changed) = partition.apply(Command::Sweep(Sweep {}));
        assert_eq!(answer, Ok(Reply::Done));
        assert!(changed > 0 && changed <= BOUND, "a sweep changed {changed} rows");
        sweeps += 1;
    }
    sweeps
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn a_long_history_is_deleted_in_small_commands() {
    let mut partition = CountingPartition::default();
    long(&mut partition, "long", 3000);
    partition.raise("long");
    partition.end("long", OrchestrationStatus::Completed);
    let (answer, changed) = partition.apply(purge(["long".to_owned()]));
    assert_eq!(answer, Ok(Reply::Purged { count: 1 }));
    assert!(changed < 10, "the head and its index rows, {changed}");
    assert!(read::state(&partition.rows, &InstanceKey::new(1, "long"), true).is_none());

    // The id of a purged instance can be used again at once. The sweeper does not delete rows of the new instance.
    long(&mut partition, "long", 2);
    assert!(sweep(&mut partition) >= 3001 / super::ROWS as usize);
    let history = encoded_history(&partition.rows, &InstanceKey::new(1, "long"));
    assert_eq!(history.len(), 2 + 2 * 2);
    partition.raise("long");
    partition.end("long", OrchestrationStatus::Completed);
    partition.apply(purge(["long".to_owned()])).0.expect("purged");
    assert_eq!(partition.count(), 0, "all rows are deleted");
}

#[test]
fn many_instances_share_the_budget_of_a_command() {
    let mut partition = CountingPartition::default();
    let ids: Vec<String> = (0..64).map(|n| format!("i{n}")).collect();
    for id in &ids {
        long(&mut partition, id, 20);
        partition.raise(id);
        partition.end(id, OrchestrationStatus::Failed);
    }
    let (answer, changed) = partition.apply(purge(ids));
    assert_eq!(answer, Ok(Reply::Purged { count: 64 }));
    assert!(changed <= BOUND, "{changed} rows");
    assert!(read::sweep_due(&partition.rows), "one command cannot delete all rows");
    sweep(&mut partition);
    assert_eq!(partition.count(), 0, "all rows are deleted");
}

/// One command may delete only a limited number of bytes, even if they are in few rows.
#[test]
fn a_large_history_is_deleted_in_small_commands() {
    let mut partition = CountingPartition::default();
    partition.start("o1");
    let task = Action::ScheduleTask(wire::ScheduleTaskAction {
        input: Some("x".repeat(300 << 10).into()),
        ..Default::default()
    });
    for _ in 0..6 {
        partition.raise("o1");
        partition.turn("o1", vec![task.clone()]);
    }
    partition.raise("o1");
    partition.end("o1", OrchestrationStatus::Completed);
    partition.apply(purge(["o1".to_owned()])).0.expect("purged");
    assert!(sweep(&mut partition) >= 2, "1.8 MiB exceed the limit of one command");
    assert_eq!(partition.count(), 0);
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn continue_as_new_deletes_a_long_history_in_small_commands() {
    let mut partition = CountingPartition::default();
    long(&mut partition, "o1", 2000);
    partition.raise("o1");
    let anew = wire::CompleteOrchestrationAction {
        orchestration_status: OrchestrationStatus::ContinuedAsNew.into(),
        ..Default::default()
    };
    // This turn schedules an activity and ends the generation. A worker must still run the activity (R4.26).
    partition.turn("o1", vec![task(), Action::CompleteOrchestration(anew)]);
    assert!(read::sweep_due(&partition.rows));
    assert!(encoded_history(&partition.rows, &InstanceKey::new(1, "o1")).is_empty());
    sweep(&mut partition);
    let kept = |kind: u8| partition.rows.keys().filter(|key| key[0] == kind).count();
    assert_eq!((kept(0x12), kept(0x13)), (0, 1), "no history, one task");
    partition.end("o1", OrchestrationStatus::Completed);
    partition.apply(purge(["o1".to_owned()])).0.expect("purged");
    assert_eq!(partition.count(), 0, "the task of the generation before goes too");
}

/// R2.97: A task hub with active instances is deleted in small commands, and no new instances appear.
#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn a_task_hub_is_deleted_in_small_commands() {
    let mut partition = CountingPartition::default();
    long(&mut partition, "history", 1500);
    partition.start("inbox");
    (0..5000).for_each(|_| partition.raise("inbox"));
    partition.start("items");
    let items = (0..700).flat_map(|n| [task(), timer(), child(n)]);
    partition.turn("items", items.collect());
    (0..300).for_each(|n| partition.start(&format!("i{n}")));
    // The test removes the outbox messages, because the deletion of a task hub does not delete them.
    partition.rows.retain(|key, _| key[0] != 0x16);

    let mut steps = 0;
    loop {
        let (answer, changed) = partition.apply(Command::ClearHub(ClearHub { hub: 1 }));
        assert!(changed <= BOUND, "a step changed {changed} rows");
        steps += 1;
        assert!(steps < 100, "the deletion ends");
        sweep(&mut partition);
        match answer {
            Ok(Reply::Progress { done: true }) => break,
            Ok(Reply::Progress { done: false }) => {}
            other => panic!("{other:?}"),
        }
        let request =
            wire::CreateInstanceRequest { instance_id: "new".into(), ..Default::default() };
        let (answer, _) =
            partition.apply(Command::Start(Start { hub: 1, request, ..Default::default() }));
        assert!(answer.is_err(), "a deleted task hub has no new instances");
    }
    assert!(steps > 300 / 64, "{steps}");
    assert_eq!(partition.count(), 0, "all rows are deleted");
}
