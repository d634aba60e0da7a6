//! Simulated workers that execute entity batches. They commit some batches partly, late, twice or not at all.

use durahub_proto::wire;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::operation_result::ResultType;

use super::{LockSimulation, event_type, key};
use crate::command::{BatchId, CompleteBatch};
use crate::read::{self, BatchBudget};
use crate::state::Operation;
use crate::{Command, Rejection};

impl LockSimulation {
    /// Gives the next batch of an entity to a worker. Returns whether the entity had a batch.
    pub(super) fn take_batch(&mut self, account: &str) -> bool {
        let operations = 1 + self.random.index(4);
        let budget = BatchBudget { operations, operation_bytes: 1 << 20, bytes: 1 << 20 };
        let Some(batch) = read::batch(self.rows_of(account), &key(account), budget) else {
            return false;
        };
        self.state.batches.push(batch.expect("the batch fits into 1 MiB").id);
        true
    }

    /// Commits a random batch that a worker has received: completely, partly or as failed. The worker may keep the
    /// batch and commit it a second time later.
    pub(super) fn commit_random_batch(&mut self) {
        if self.state.batches.is_empty() {
            return;
        }
        let index = self.random.index(self.state.batches.len());
        let id = match self.random.below(4) {
            0 => self.state.batches[index].clone(),
            _ => self.state.batches.swap_remove(index),
        };
        let count = match self.random.below(8) {
            _ if self.is_draining => id.count,
            0 => 0,
            1 => 1 + self.random.below(id.count.into()) as u32,
            _ => id.count,
        };
        self.commit_batch(id, count);
    }

    /// Commits the results of the first `count` operations of a batch. If `count` is 0, the batch has failed.
    pub(super) fn commit_batch(&mut self, id: BatchId, count: u32) {
        let rows = self.rows_of(&id.instance);
        let record = read::entity(rows, &id.at());
        let current = record.as_ref().and_then(|record| read::operations_of(rows, record, &id));
        let mut balance: i64 = match read::entity_state(rows, &id.at()) {
            Some(state) => state.as_str().parse().unwrap(),
            None => 0,
        };
        let operations: Vec<Operation> = match &current {
            Some(operations) => operations.iter().map(|(_, operation)| operation.clone()).collect(),
            // The batch is stale, so the engine must reject it. The results do not matter, so the test sends default
            // values.
            None => vec![Operation::default(); count as usize],
        };
        let mut results = Vec::new();
        for operation in operations.iter().take(count as usize) {
            balance += amount_of(operation).unwrap_or(77);
            results.push(wire::OperationResult {
                result_type: Some(ResultType::Success(wire::OperationResultSuccess {
                    result: Some(balance.to_string().into()),
                    ..Default::default()
                })),
            });
        }
        let state = Some(balance.to_string().into());
        let complete = CompleteBatch { batch: id.clone(), results, state, ..Default::default() };
        let result = self.send(&id.instance, Command::CompleteBatch(complete));
        let Some(record) = record.filter(|_| current.is_some()) else {
            assert_eq!(result, Err(Rejection::StaleBatch));
            return self.counts.add("stale batch", 1);
        };
        result.expect("the batch is current");
        if count == 0 {
            self.counts.add("failed batch", 1);
            // The engine removes the operations from the queue after ten failed batches in a row. That never happens in
            // this test.
            let entity = read::entity(self.rows_of(&id.instance), &id.at());
            assert!(entity.is_some_and(|it| it.failures > 0), "no batch here fails ten times");
            return;
        }
        if count < id.count {
            self.counts.add("partial batch", 1);
        }
        for operation in operations.iter().take(count as usize) {
            if let Some(lock) = &record.lock {
                self.counts.add("operation of the lock owner", 1);
                let sender = operation.sender.as_ref();
                let owner = Some(&lock.owner.orchestration);
                assert_eq!(sender, owner, "only operations of the lock owner run (R5.30)");
            }
            self.check_order(&id.instance, operation);
        }
    }

    /// Checks that an entity executes each operation once, and the operations of a sender in the order of sending (S7).
    fn check_order(&mut self, account: &str, operation: &Operation) {
        let input = input_of(operation);
        let mut parts = input.split(' ');
        let (sender, number) = (parts.next().unwrap(), parts.next().unwrap());
        if number == "0" {
            assert!(self.state.delayed.remove(sender), "{sender} ran twice");
            return;
        }
        let last = self.state.ran.entry((sender.into(), account.into())).or_default();
        assert_eq!(
            number.parse(),
            Ok(*last + 1),
            "an operation from {sender} to {account} is repeated or out of order (S7)"
        );
        *last += 1;
    }
}

fn input_of(operation: &Operation) -> String {
    match event_type(&operation.event) {
        EventType::EntityOperationSignaled(it) => it.input.unwrap().as_str().to_owned(),
        EventType::EntityOperationCalled(it) => it.input.unwrap().as_str().to_owned(),
        other => panic!("a worker receives only signals and calls (R3.38), not {other:?}"),
    }
}

fn amount_of(operation: &Operation) -> Option<i64> {
    if operation.event.is_empty() {
        return None;
    }
    input_of(operation).rsplit(' ').next()?.parse().ok()
}
