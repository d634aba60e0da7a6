//! Measures the time in which the engine applies commands. The rows are in memory, so disk and network have no
//! influence.
//!
//! Run the benchmark with `cargo bench --bench apply`.

use std::collections::BTreeMap;

use bytes::Bytes;
use divan::Bencher;
use durahub_engine::command::{COMMAND_SET, CompleteActivity, CompleteTurn, Start, TaskId};
use durahub_engine::{Command, InstanceKey, InstanceSizes, Stamp, apply, read};
use durahub_proto::wire;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;

/// Every turn contains all its events.
const NO_LIMIT: read::TurnBudget = read::TurnBudget { bytes: u64::MAX, history_bytes: None };

fn main() {
    divan::main();
}

/// Measures one step of an orchestration that runs activities one after the other. `steps_before` is the number of
/// steps in the history before the measurement.
#[divan::bench(args = [0, 100, 1000])]
fn sequential_step(bencher: Bencher<'_, '_>, steps_before: i32) {
    let mut partition = Partition::default();
    partition.apply(Command::Start(Start {
        hub: 1,
        request: wire::CreateInstanceRequest {
            instance_id: "a".into(),
            name: "Bench".into(),
            ..Default::default()
        },
        ..Default::default()
    }));
    for step in 0..steps_before {
        partition.step(step);
    }
    let mut step = steps_before;
    bencher.bench_local(|| {
        partition.step(step);
        step += 1;
    });
}

/// Rows of a partition in memory.
#[derive(Default)]
struct Partition {
    rows: BTreeMap<Vec<u8>, Bytes>,
    sequence: u64,
}

impl Partition {
    fn apply(&mut self, command: Command) {
        self.sequence += 1 << 16;
        let stamp =
            Stamp { now: self.sequence as i64, seed: self.sequence, sequence: self.sequence };
        let command = command.into_bytes(COMMAND_SET, &InstanceSizes::DEFAULT);
        let applied = apply(&self.rows, stamp, stamp.now, &command).expect("the command is known");
        for (key, value) in applied.changes {
            match value {
                Some(value) => self.rows.insert(key, value),
                None => self.rows.remove(&key),
            };
        }
    }

    /// Completes a turn that schedules an activity, and then the activity.
    fn step(&mut self, id: i32) {
        let at = InstanceKey::new(1, "a");
        let turn =
            read::turn(&self.rows, &at, self.sequence as i64, NO_LIMIT, read::TurnEvents::Inbox);
        let Some(Ok(turn)) = turn else { return };
        let generation = turn.id.generation;
        let schedule = wire::ScheduleTaskAction {
            name: "Step".into(),
            input: Some("x".repeat(100).into()),
            ..Default::default()
        };
        self.apply(Command::CompleteTurn(CompleteTurn {
            turn: turn.id,
            actions: vec![wire::OrchestratorAction {
                id,
                orchestrator_action_type: Some(Action::ScheduleTask(schedule)),
            }],
            ..Default::default()
        }));
        self.apply(Command::CompleteActivity(CompleteActivity {
            task: TaskId { hub: 1, instance: "a".into(), generation, number: id as u64 },
            result: Some("x".repeat(100).into()),
            ..Default::default()
        }));
    }
}
