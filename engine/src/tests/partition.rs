//! A partition in memory for engine tests: its rows, and the log of the commands that produced the rows.

use std::collections::BTreeMap;

use bytes::Bytes;
use durahub_proto::wire;

use super::SECOND;
use super::builders::{decode_event, key, raise_event, start, task_id};
use crate::command::{self, TurnId};
use crate::repair::StepRef;
use crate::state::long_keys::ID_BYTES;
use crate::state::{ActionKey, InstanceKey, Position};
use crate::{
    Changes, Command, CommandResult, Effect, Event, InstanceSizes, Stamp, apply, decode_answer,
    read,
};

pub(crate) type Rows = BTreeMap<Vec<u8>, Bytes>;

/// Result, events and effects of one command.
pub(crate) struct Outcome {
    pub(crate) result: CommandResult,
    pub(crate) events: Vec<Event>,
    pub(crate) effects: Vec<Effect>,
    /// Number of rows that the command wrote or deleted.
    pub(crate) changed_rows: usize,
}

impl Outcome {
    pub(crate) fn is_ok(&self) -> bool {
        self.result.is_ok()
    }

    pub(crate) fn has_changes(&self) -> bool {
        self.changed_rows > 0
    }

    /// Returns the activities that the command has made ready for a worker.
    pub(crate) fn ready_activities(&self) -> Vec<ActionKey> {
        let items = self.effects.iter().filter_map(|effect| match effect {
            Effect::ActivityReady { item, .. } => Some(item.clone()),
            _ => None,
        });
        items.collect()
    }
}

/// Applies an encoded command and writes its changes to the rows.
pub(crate) fn apply_command(rows: &mut Rows, stamp: Stamp, command: &Bytes) -> (Outcome, Changes) {
    let applied = apply(rows, stamp, stamp.now, command).expect("the command is known");
    write(rows, &applied.changes);
    let outcome = Outcome {
        result: decode_answer(applied.reply).expect("the reply of a command decodes"),
        events: applied.events,
        effects: applied.effects,
        changed_rows: applied.changes.len(),
    };
    (outcome, applied.changes)
}

/// The store accepts a row with a key of this size.
pub(super) const STORED_KEY_BYTES: usize = ID_BYTES + 64;

pub(super) fn write(rows: &mut Rows, changes: &Changes) {
    for (key, value) in changes {
        assert!(key.len() <= STORED_KEY_BYTES, "the store refuses a key of table {:#x}", key[0]);
        match value {
            Some(value) => rows.insert(key.clone(), value.clone()),
            None => rows.remove(key),
        };
    }
}

/// Returns the turn that a worker would receive now. Returns `None` if the instance has no turn to run.
pub(crate) fn next_turn(rows: &Rows, instance: &str, now: i64) -> Option<read::Turn> {
    let budget = read::TurnBudget { bytes: 4 << 20, history_bytes: None };
    let turn = read::turn(rows, &key(instance), now, budget, read::TurnEvents::Inbox)?;
    Some(turn.expect("the turn fits into 4 MiB"))
}

/// Returns the encoded history events of an instance. The result is empty if the instance does not exist.
pub(crate) fn encoded_history(rows: &Rows, at: &InstanceKey) -> Vec<Bytes> {
    let record = read::head(rows, at).unwrap_or_default();
    read::events(rows, at, record.generation(), record.history().events())
}

/// Returns the waiting messages for which `is_wanted` returns `true`, in the order of sending.
pub(crate) fn outbox(
    rows: &Rows,
    is_wanted: impl Fn(&Position, &InstanceKey) -> bool,
) -> impl Iterator<Item = command::Delivery> {
    let waiting = read::outbox_after(rows, None, usize::MAX).into_iter();
    waiting.filter(move |(position, receiver)| is_wanted(position, receiver)).map(
        |(position, _)| {
            let message = read::message(rows, position).expect("a waiting message has a row");
            command::Delivery::new(position, message)
        },
    )
}

/// A partition in memory. Tests can replay the log of its commands.
pub(crate) struct TestPartition {
    pub(crate) rows: Rows,
    /// All commands, and the row changes of each command.
    pub(super) log: Vec<(Stamp, Bytes, Changes)>,
    /// The rows and the log index with which the log begins.
    pub(super) restored: (Rows, u64),
    /// Time of the next command, in nanoseconds.
    pub(crate) now: i64,
    /// Instance limits that the test adds to the next command.
    pub(crate) limits: InstanceSizes,
    /// The command set that the next command states. With 0, the engine behaves as for a command of an older version.
    pub(crate) command_set: u32,
    /// Whether the next turn comes from a worker that reports an end while a step is open.
    pub(crate) reports_ends: bool,
    /// The field `CompleteTurn::kept_generations` of the next turn.
    pub(crate) kept_generations: Option<u32>,
}

impl Default for TestPartition {
    fn default() -> TestPartition {
        let limits = InstanceSizes::DEFAULT;
        TestPartition {
            rows: Rows::new(),
            log: Vec::new(),
            restored: Default::default(),
            now: SECOND,
            limits,
            command_set: command::COMMAND_SET,
            reports_ends: false,
            kept_generations: None,
        }
    }
}

impl TestPartition {
    pub(crate) fn propose(&mut self, command: Command) -> Outcome {
        self.apply(command.into_bytes(self.command_set, &self.limits), None)
    }

    /// Applies an encoded command. If `seed` is `None`, the sequence number of the command serves as the seed.
    pub(crate) fn apply(&mut self, command: Bytes, seed: Option<u64>) -> Outcome {
        let sequence = (self.last_index() + 1) << 16;
        let stamp = Stamp { now: self.now, seed: seed.unwrap_or(sequence), sequence };
        let (outcome, changes) = apply_command(&mut self.rows, stamp, &command);
        self.log.push((stamp, command, changes));
        outcome
    }

    pub(super) fn last_index(&self) -> u64 {
        self.restored.1 + self.log.len() as u64
    }

    /// Replays the log. Each command must produce the same row changes as before (S13).
    pub(crate) fn check_replay(&self) {
        let mut rows = self.restored.0.clone();
        for (stamp, command, changes) in &self.log {
            let (_, replayed) = apply_command(&mut rows, *stamp, command);
            assert!(replayed == *changes, "a replayed command changes other rows (S13)");
        }
        assert!(rows == self.rows, "the log produces other rows than the partition has (S13)");
    }

    pub(crate) fn start(&mut self, request: wire::CreateInstanceRequest) -> Outcome {
        self.propose(start(request))
    }

    pub(crate) fn raise_event(&mut self, instance: &str, name: &str) -> Outcome {
        self.propose(raise_event(instance, name, None))
    }

    pub(crate) fn next_turn(&self, instance: &str) -> Option<read::Turn> {
        next_turn(&self.rows, instance, self.now)
    }

    pub(crate) fn complete_turn(
        &mut self,
        turn: &TurnId,
        actions: Vec<wire::OrchestratorAction>,
    ) -> Outcome {
        let (turn, reports_ends) = (turn.clone(), self.reports_ends);
        let complete = command::CompleteTurn {
            turn,
            actions,
            reports_ends,
            kept_generations: self.kept_generations,
            merges_history: true,
            ..Default::default()
        };
        self.propose(Command::CompleteTurn(complete))
    }

    pub(crate) fn complete_activity(&mut self, item: &ActionKey, result: &str) -> Outcome {
        let (task, result) = (task_id(item), Some(result.into()));
        let complete = command::CompleteActivity {
            task,
            result,
            failure: None,
            run_micros: None,
            time: None,
            retry_for: None,
            task_id: None,
        };
        self.propose(Command::CompleteActivity(complete))
    }

    pub(crate) fn reset_to_first_step(&mut self, instance: &str) {
        let reset = command::Repair {
            hub: super::HUB,
            instance: instance.into(),
            step: Some(StepRef { number: Some(0), ..Default::default() }),
            revision: command::Revision::of(&read::head(&self.rows, &key(instance)).unwrap()),
            options: Some(Default::default()),
            ..Default::default()
        };
        assert!(self.propose(Command::Repair(reset)).is_ok());
    }

    pub(crate) fn fire_timers(&mut self) -> Outcome {
        self.propose(Command::FireTimers(command::FireTimers { up_to: self.now }))
    }

    pub(crate) fn history(&self, instance: &str) -> Vec<wire::HistoryEvent> {
        encoded_history(&self.rows, &key(instance)).iter().map(decode_event).collect()
    }

    pub(crate) fn state(&self, instance: &str) -> wire::OrchestrationState {
        read::state(&self.rows, &key(instance), true).expect("the instance exists")
    }
}
