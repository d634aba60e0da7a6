//! A partition in memory for the unit tests of the engine's modules. It counts the rows that queries read and the rows
//! that commands change.

use std::cell::Cell;
use std::ops::ControlFlow;

use bytes::Bytes;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::{self, OrchestrationStatus};
use prost::Message as _;

pub(crate) use super::SECOND;
use super::builders::{action, complete_turn, completion, raise_event, start, start_request};
pub(crate) use super::partition::encoded_history;
use super::partition::{Rows, apply_command, next_turn};
use crate::command::{Deliver, Delivery};
use crate::state::message::MessageBody;
use crate::state::{FORMAT, MessageRecord, Position};
use crate::{Command, CommandResult, Stamp, View};

/// A partition in memory. Its time in nanoseconds is the number of commands that it has applied.
#[derive(Default)]
pub(crate) struct CountingPartition {
    pub(crate) rows: Rows,
    commands: u64,
    /// Number of rows that queries and commands have read.
    pub(crate) read: Cell<usize>,
}

impl View for CountingPartition {
    fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.read.set(self.read.get() + 1);
        View::get(&self.rows, key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) {
        View::scan(&self.rows, from, to, &mut |key, value| {
            self.read.set(self.read.get() + 1);
            visit(key, value)
        });
    }
}

impl CountingPartition {
    /// Applies a command. Returns its result and the number of rows that it changed.
    pub(crate) fn apply(&mut self, command: Command) -> (CommandResult, usize) {
        self.commands += 1;
        let sequence = self.commands << 16;
        let stamp = Stamp { now: self.commands as i64, seed: sequence, sequence };
        let (outcome, _) = apply_command(
            &mut self.rows,
            stamp,
            &command.into_bytes(0, &crate::InstanceSizes::DEFAULT),
        );
        (outcome.result, outcome.changed_rows)
    }

    fn apply_ok(&mut self, command: Command) {
        self.apply(command).0.expect("the command is accepted");
    }

    pub(crate) fn start(&mut self, id: &str) {
        let request = wire::CreateInstanceRequest { input: Some("in".into()), ..start_request(id) };
        self.apply_ok(start(request));
    }

    /// Runs the next turn of an instance. The turn ends the instance.
    pub(crate) fn end(&mut self, id: &str, status: OrchestrationStatus) {
        self.turn(id, vec![Action::CompleteOrchestration(completion(status, Some("out")))]);
    }

    /// Commits the next turn of an instance.
    pub(crate) fn turn(&mut self, id: &str, actions: Vec<Action>) {
        let turn = next_turn(&self.rows, id, 0).expect("the instance has a turn").id;
        let actions = (1..).zip(actions).map(|(id, of)| action(id, of)).collect();
        self.apply_ok(complete_turn(turn, actions));
    }

    /// Raises an external event for an instance.
    pub(crate) fn raise(&mut self, id: &str) {
        self.apply_ok(raise_event(id, "e", None));
    }

    /// Number of stored rows. Two kinds of rows do not count, because they are never deleted: the positions of received
    /// messages (key prefix 0x17) and the marks of deleted task hubs (key prefix 0x1a).
    pub(crate) fn count(&self) -> usize {
        self.rows.keys().filter(|key| !matches!(key[0], 0x17 | 0x1a)).count()
    }
}

/// Delivers a message to an instance. `number` is both the position of the message and its time in seconds, so each
/// call needs a larger number than the previous one.
pub(crate) fn deliver_message(rows: &mut Rows, number: u64, to: &str, body: MessageBody) {
    let (hub, instance) = (super::HUB, to.to_owned());
    let message =
        MessageRecord { format: FORMAT, hub, instance, body: Some(body), ..Default::default() };
    let position = Position { sequence: number, sub: 0 };
    let message = Delivery::new(position, message.encode_to_vec().into());
    let deliver = Command::Deliver(Deliver { from: 9, messages: vec![message] });
    let stamp = Stamp { now: number as i64 * SECOND, seed: number, sequence: number << 16 };
    apply_command(rows, stamp, &deliver.into_bytes(0, &crate::InstanceSizes::DEFAULT));
}

/// The rows of a partition, with a counter of the rows that the engine has read.
pub(crate) struct CountedRows<'a> {
    rows: &'a Rows,
    reads: Cell<usize>,
}

impl<'a> CountedRows<'a> {
    pub(crate) fn new(rows: &'a Rows) -> CountedRows<'a> {
        CountedRows { rows, reads: Cell::new(0) }
    }

    /// Number of rows that were read or visited so far.
    pub(crate) fn reads(&self) -> usize {
        self.reads.get()
    }
}

impl View for CountedRows<'_> {
    fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.reads.set(self.reads.get() + 1);
        View::get(self.rows, key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) {
        View::scan(self.rows, from, to, &mut |key, value| {
            self.reads.set(self.reads.get() + 1);
            visit(key, value)
        });
    }
}
