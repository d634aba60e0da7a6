//! The end of a lock simulation: all work finishes, or the task hub is deleted while instances run.

use std::collections::BTreeSet;

use durahub_proto::wire;

use super::{HUB, LockSimulation, accounts, key, tellers};
use crate::command::{ClearHub, CompleteBatch, Sweep};
use crate::{Command, Reply, read};

impl LockSimulation {
    pub(super) fn finish_all_work(&mut self) {
        self.is_draining = true;
        self.now += 1_000_000_000;
        self.fire_timers();
        for _ in 0..1000 {
            let mut is_busy = self.deliver_all();
            for account in accounts() {
                self.state.batches.clear();
                while self.take_batch(&account) {
                    is_busy = true;
                    let batch = self.state.batches.pop().expect("the worker has a batch");
                    let count = batch.count;
                    self.commit_batch(batch, count);
                }
            }
            for teller in tellers() {
                while self.run_turn(&teller) {
                    is_busy = true;
                }
                // An orchestration that waits for a lock gets a turn when the lock is granted. Any other running
                // orchestration needs an event, so that it gets a turn.
                let head = read::head(self.rows_of(&teller), &key(&teller));
                if !is_busy
                    && head.is_some_and(|it| {
                        !it.is_terminal() && it.steps().critical_section().is_none()
                    })
                {
                    self.wake(&teller);
                    is_busy = true;
                }
            }
            if !is_busy {
                return;
            }
        }
        panic!("the work does not end (L1)");
    }

    pub(super) fn check_results(&self) {
        let mut sum = 0;
        for account in accounts() {
            let (rows, at) = (self.rows_of(&account), key(&account));
            let Some(record) = read::entity(rows, &at) else { continue };
            assert_eq!(record.lock, None, "{account}: the lock outlives its owner (S10)");
            let waiting =
                (record.priority_operations, record.main_operations, record.lock_requests);
            assert_eq!(waiting, (0, 0, 0), "{account}: operations or lock requests wait");
            sum += read::entity_state(rows, &at).map_or(0, |it| it.as_str().parse().unwrap());
        }
        assert_eq!(sum, self.state.paid_in, "transfers do not change the sum");
        assert_eq!(self.state.sent, self.state.ran, "operations that were sent and that ran (S7)");
        let delayed = &self.state.delayed;
        assert!(delayed.is_empty(), "delayed operations that never ran: {delayed:?}");
        self.check_idle();
        for teller in tellers() {
            let head = read::head(self.rows_of(&teller), &key(&teller));
            assert!(head.is_none_or(|it| it.is_terminal()), "{teller} has not ended (L1)");
        }
    }

    /// Deletes the task hub in small steps while its instances and entities run. No row of the task hub may remain
    /// (S11).
    pub(super) fn delete_hub(&mut self) {
        self.counts.add("hub deleted", 1);
        self.state.is_hub_deleted = true;
        let mut unfinished: BTreeSet<u32> = self.partitions().collect();
        for round in 0.. {
            assert!(round < 10_000, "the deletion does not end");
            let partition = self.random_partition();
            let clear = Command::ClearHub(ClearHub { hub: HUB });
            match self.apply(partition, clear).expect("the command is accepted") {
                Reply::Progress { done: true } => unfinished.remove(&partition),
                _ => unfinished.insert(partition),
            };
            if unfinished.is_empty() {
                break;
            }
            // Turns, batches and messages from before the deletion can still arrive during the deletion.
            let teller = self.random_teller();
            match self.random.below(6) {
                0 => drop(self.run_turn(&teller)),
                1 => self.commit_late_batch(),
                2 => self.fire_timers(),
                3 => drop(self.apply(partition, Command::Sweep(Sweep {}))),
                _ => self.random_delivery_step(7),
            }
        }
        // The delivery of a message can create another message, so one round of deliveries is not enough.
        for _ in 0..4 {
            self.deliver_all();
        }
        for partition in self.partitions() {
            let rows = self.rows(partition).keys().filter(|key| !is_kept(key));
            let rows: Vec<_> = rows.collect();
            assert!(rows.is_empty(), "partition {partition} keeps {rows:?}");
        }
    }

    /// Commits a batch of an entity whose task hub is being deleted. The engine may accept or reject the batch.
    fn commit_late_batch(&mut self) {
        if let Some(batch) = self.state.batches.pop() {
            let instance = batch.instance.clone();
            let results = vec![wire::OperationResult::default(); batch.count as usize];
            let complete =
                CompleteBatch { batch, results, state: Some("1".into()), ..Default::default() };
            let _ = self.send(&instance, Command::CompleteBatch(complete));
        }
    }
}

/// Whether a row may remain after the deletion of a task hub: the mark of the deleted task hub (key prefix 0x1a), the
/// positions of received messages (0x17), and the states of the index of children (0x26) and of the search index (0x2f).
fn is_kept(key: &[u8]) -> bool {
    matches!(key[0], 0x17 | 0x1a | 0x26 | 0x2f)
}
