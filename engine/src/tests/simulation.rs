//! Simulates several partitions and the outbox delivery between them. The delivery delays and repeats messages and
//! loses acknowledgements.
//!
//! The simulations of messages, locks and endings add their own instances and checks. A run depends only on its seed.

use std::collections::BTreeSet;

use durahub_proto::wire;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;

use super::HUB;
use super::builders::{action, key, rewind};
use super::index_checks::check_index;
use super::partition::{Outcome, Rows, TestPartition, outbox};
use super::repartition::{metadata, placement, repartition};
use super::seeds::{Counts, Random, command_set_of};
use crate::command::{
    Deliver, Delivery, IndexTerms, Repair, RepairOptions, Revision, TruncateOutbox,
};
use crate::decide::instances::start::hash_seed;
use crate::state::Position;
use crate::{Changes, Command, CommandResult, read, reply};

/// A partition and the state of its outbox delivery.
#[derive(Default)]
struct Sender {
    partition: TestPartition,
    /// Positions of the messages whose delivery was acknowledged. A new leader does not know them.
    delivered: BTreeSet<Position>,
    /// All commands that the outbox delivery has sent, each with the number of the receiving partition.
    sent: Vec<(u32, Command)>,
}

/// Hashes of all that the commands of a simulation have caused.
#[derive(Default)]
pub(crate) struct Hashes {
    /// Covers the changed rows and the replies.
    pub(crate) results: u64,
    pub(crate) effects: u64,
}

impl Hashes {
    fn add(&mut self, outcome: &Outcome, changes: &Changes) {
        let add = |hash: &mut u64, bytes: &[u8]| *hash = hash_seed(*hash ^ read::hash_event(bytes));
        for (key, value) in changes {
            add(&mut self.results, key);
            add(&mut self.results, value.as_deref().unwrap_or(b"deleted"));
        }
        add(&mut self.results, &reply::encode(&outcome.result));
        add(&mut self.effects, format!("{:?}", outcome.effects).as_bytes());
    }
}

/// Several partitions, and the state `S` of a specific simulation.
pub(crate) struct Simulation<S> {
    senders: Vec<Sender>,
    pub(crate) state: S,
    pub(crate) random: Random,
    pub(crate) counts: Counts,
    /// Time of all partitions, in nanoseconds. Each command increases it by one millisecond.
    pub(crate) now: i64,
    /// Number that the next action or request gets as its id.
    pub(crate) next_number: i32,
    /// Whether the simulation is near its end. In this phase instances start no new work, so that all work can finish.
    pub(crate) is_draining: bool,
    /// The command set of all commands.
    pub(crate) command_set: u32,
    /// Set if the simulation computes its hashes.
    pub(crate) hashes: Option<Hashes>,
    /// Function that checks a partition after each command.
    check: fn(&Simulation<S>, u32),
}

impl<S> Simulation<S> {
    pub(crate) fn new(
        seed: u64,
        partitions: u32,
        state: S,
        check: fn(&Simulation<S>, u32),
    ) -> Simulation<S> {
        Simulation {
            senders: (0..partitions).map(|_| Sender::default()).collect(),
            state,
            random: Random(seed),
            counts: Counts::default(),
            now: 0,
            next_number: 1,
            is_draining: false,
            command_set: command_set_of(seed),
            hashes: None,
            check,
        }
    }

    pub(crate) fn partitions(&self) -> std::ops::Range<u32> {
        0..self.senders.len() as u32
    }

    pub(crate) fn random_partition(&mut self) -> u32 {
        self.random.index(self.senders.len()) as u32
    }

    /// Returns the number of the partition that stores an instance.
    pub(crate) fn partition_of(&self, instance: &str) -> u32 {
        placement(HUB, instance, self.senders.len() as u32) - 1
    }

    pub(crate) fn rows(&self, partition: u32) -> &Rows {
        &self.senders[partition as usize].partition.rows
    }

    pub(crate) fn rows_of(&self, instance: &str) -> &Rows {
        self.rows(self.partition_of(instance))
    }

    /// Applies a command to the partition that stores an instance.
    pub(crate) fn send(&mut self, instance: &str, command: Command) -> CommandResult {
        self.apply(self.partition_of(instance), command)
    }

    /// Sends the rewind that a node with the simulation's command set would send. Nobody checks the descendants.
    pub(crate) fn send_rewind(&mut self, instance: &str) -> CommandResult {
        let command = match read::head(self.rows_of(instance), &key(instance)) {
            Some(record)
                if self.command_set > 0 && record.status() == wire::OrchestrationStatus::Failed =>
            {
                let (revision, options) = (Revision::of(&record), Some(RepairOptions::default()));
                Command::Repair(Repair {
                    hub: HUB,
                    instance: instance.into(),
                    revision,
                    options,
                    ..Default::default()
                })
            }
            _ => rewind(instance, None),
        };
        self.send(instance, command)
    }

    pub(crate) fn apply(&mut self, partition: u32, command: Command) -> CommandResult {
        self.now += 1_000_000;
        let this = &mut self.senders[partition as usize].partition;
        this.now = self.now;
        // The layout of the histories changes in the middle of a run, at another time in each partition.
        if self.command_set > 0 && this.log.len() == 20 * partition as usize {
            this.propose(Command::IndexTerms(IndexTerms {}));
        }
        let outcome = this
            .apply(command.into_bytes(self.command_set, &this.limits), Some(self.random.next()));
        if let (Some(hashes), Some((_, _, changes))) = (&mut self.hashes, this.log.last()) {
            hashes.add(&outcome, changes);
        }
        (self.check)(self, partition);
        outcome.result
    }

    pub(crate) fn next_action(&mut self, of: Action) -> wire::OrchestratorAction {
        self.next_number += 1;
        action(self.next_number - 1, of)
    }

    /// Executes one random step of an outbox delivery: a delivery, a repeated command, a truncation or a change of the
    /// leader. A delivery has the probability `deliveries / (deliveries + 5)`.
    pub(crate) fn random_delivery_step(&mut self, deliveries: u64) {
        let from = self.random_partition();
        let step = self.random.below(deliveries + 5);
        if step < deliveries {
            let to = self.random_partition();
            let count = 1 + self.random.index(4);
            let is_acknowledged = self.random.below(3) > 0;
            self.deliver(from, to, count, is_acknowledged);
        } else if step < deliveries + 2 {
            // The outbox delivery repeats an earlier command, which may be old.
            let sent = &self.senders[from as usize].sent;
            if !sent.is_empty() {
                let (to, command) = self.random.pick(sent).clone();
                self.counts.add("repeated delivery", 1);
                self.apply(to, command).expect("a repeated command is accepted");
            }
        } else if step < deliveries + 4 {
            self.truncate_outbox(from);
        } else {
            self.counts.add("new leader", 1);
            self.senders[from as usize].delivered.clear();
        }
    }

    /// Restores the rows into a random number of partitions, as from a backup of this moment.
    pub(crate) fn repartition(&mut self) {
        let (metadata, count) = (metadata(), 1 + self.random.below(5) as u32);
        let old = self.senders.iter().map(|it| &it.partition).inspect(|it| it.check_replay());
        let new = repartition(&Vec::from_iter(std::iter::once(&metadata).chain(old)), count, &[]);
        let sender = |partition| Sender { partition, ..Default::default() };
        self.senders = new.unwrap().into_iter().skip(1).map(sender).collect();
        self.partitions().for_each(|partition| (self.check)(self, partition));
        self.counts.add("repartition", 1);
    }

    /// Delivers all messages and truncates the outboxes. Returns whether there were messages.
    pub(crate) fn deliver_all(&mut self) -> bool {
        let mut any = false;
        for from in self.partitions() {
            for to in self.partitions() {
                while self.deliver(from, to, 7, true) {
                    any = true;
                }
            }
            self.truncate_outbox(from);
        }
        any
    }

    /// Delivers the first `count` messages from one partition to another. Returns whether there were messages. If
    /// `is_acknowledged` is `false`, the delivery will be repeated.
    fn deliver(&mut self, from: u32, to: u32, count: usize, is_acknowledged: bool) -> bool {
        let sender = &self.senders[from as usize];
        let waiting = outbox(&sender.partition.rows, |position, receiver| {
            self.partition_of(&receiver.instance) == to && !sender.delivered.contains(position)
        });
        let messages: Vec<Delivery> = waiting.take(count).collect();
        if messages.is_empty() {
            return false;
        }
        let positions: Vec<Position> = messages.iter().map(Delivery::position).collect();
        let command = Command::Deliver(Deliver { from: from + 1, messages });
        self.apply(to, command.clone()).expect("a delivery is accepted");
        let sender = &mut self.senders[from as usize];
        sender.sent.push((to, command));
        match is_acknowledged {
            true => sender.delivered.extend(positions),
            false => self.counts.add("lost acknowledgement", 1),
        }
        true
    }

    /// Deletes messages from the outbox after their delivery was acknowledged.
    fn truncate_outbox(&mut self, partition: u32) {
        let sender = &mut self.senders[partition as usize];
        let positions = std::mem::take(&mut sender.delivered);
        let command = Command::TruncateOutbox(TruncateOutbox::new(positions));
        sender.sent.push((partition, command.clone()));
        self.apply(partition, command).expect("a truncation is accepted");
    }

    /// Checks that no partition has waiting work or undelivered messages, and that a replay of each log produces the
    /// same rows (S13).
    pub(crate) fn check_idle(&self) {
        for (number, Sender { partition, .. }) in self.senders.iter().enumerate() {
            assert!(
                read::open_work(&partition.rows).is_empty(),
                "partition {number} has open work"
            );
            assert_eq!(read::outbox_after(&partition.rows, None, 1), [], "outbox of {number}");
            let is_queued = partition.rows.keys().any(|key| key[0] == 0x1f);
            assert!(!is_queued, "partition {number} has rows of entity queues");
            check_index(&partition.rows);
            partition.check_replay();
        }
    }
}
