//! Tests of idempotency keys and of the calls of clients. [`starts`] has the events that start their orchestration.

mod changes;
mod evictions;
mod random;
mod runs;
mod starts;

use durahub_proto::wire::operation_result::ResultType;

use super::*;
use crate::command::{
    CallEntity, ClearHub, CompleteBatch, FailBatch, RequestKey, SendEvent, SetFrozen,
};
use crate::state::tables::{EVICTABLE_KEYS, EXPIRING_KEYS, KEY_USAGE, REQUEST_KEYS};
use crate::{Rejection, Reply};

const ENTITY: &str = "@a@b";

fn partition() -> TestPartition {
    TestPartition::default()
}

/// A key that expires a minute after its answer. `content` stands for the hash of its request.
fn request_key(id: &str, content: &str) -> RequestKey {
    let fingerprint = content.to_owned().into();
    RequestKey { id: id.into(), fingerprint, lifetime: 60 * SECOND, ..Default::default() }
}

fn event(instance: &str, name: &str, key: Option<RequestKey>) -> SendEvent {
    let request =
        wire::RaiseEventRequest { instance_id: instance.into(), name: name.into(), input: None };
    SendEvent { hub: HUB, request, key, ..Default::default() }
}

fn keyed_event(instance: &str, id: &str) -> Command {
    Command::SendEvent(event(instance, id, Some(request_key(id, id))))
}

fn call(entity: &str, key: RequestKey) -> Command {
    let (instance, operation) = (entity.into(), key.id.clone());
    Command::CallEntity(CallEntity { hub: HUB, instance, operation, input: None, key })
}

fn delete(entity: &str) -> Command {
    Command::DeleteEntity(command::DeleteEntity { at: key(entity), ends_operations: true })
}

pub(super) fn raised_names(events: &[Bytes]) -> Vec<String> {
    let name = |event| match event_type(event) {
        EventType::EventRaised(raised) => Some(raised.name),
        _ => None,
    };
    events.iter().filter_map(name).collect()
}

impl TestPartition {
    /// Runs the next turn, and returns the names of its external events.
    pub(super) fn run_turn(
        &mut self,
        instance: &str,
        end: Option<OrchestrationStatus>,
    ) -> Vec<String> {
        let turn = self.next_turn(instance).unwrap();
        let actions = end.map(|status| action(1, complete(status)));
        assert!(self.complete_turn(&turn.id, actions.into_iter().collect()).is_ok());
        raised_names(&turn.new_events)
    }

    fn next_batch(&self, entity: &str) -> Option<read::Batch> {
        let budget =
            read::BatchBudget { operations: 100, operation_bytes: 1 << 20, bytes: 4 << 20 };
        read::batch(&self.rows, &key(entity), budget).map(Result::unwrap)
    }

    /// Answers each waiting operation with `output`, and returns the names of these operations.
    pub(super) fn run_batch(&mut self, entity: &str, output: &str) -> Vec<String> {
        let Some(batch) = self.next_batch(entity) else { return Vec::new() };
        let success =
            wire::OperationResultSuccess { result: Some(output.into()), ..Default::default() };
        let result = wire::OperationResult { result_type: Some(ResultType::Success(success)) };
        let results = vec![result; batch.operations.len()];
        let complete = CompleteBatch { batch: batch.id, results, ..Default::default() };
        assert!(self.propose(Command::CompleteBatch(complete)).is_ok());
        let name = |event| match event_type(event) {
            EventType::EntityOperationCalled(call) => call.operation,
            other => panic!("{other:?}"),
        };
        batch.operations.iter().map(name).collect()
    }

    pub(super) fn wait(&mut self, seconds: i64) {
        self.now += seconds * SECOND;
        while read::next_due(&self.rows).is_some_and(|due| due <= self.now) {
            self.fire_timers();
        }
    }

    /// Checks the usage, the index and the timer against the keys. Returns the number of keys.
    fn check_keys(&self) -> u64 {
        let keys = REQUEST_KEYS.with(()).rows(&self.rows);
        let usage = KEY_USAGE.get(&self.rows, HUB).unwrap_or_default();
        let bytes = keys.iter().map(|((at, id), record)| record.size(&at.instance, id)).sum();
        assert_eq!((usage.keys, usage.bytes), (keys.len() as u64, bytes));
        let expiring = keys
            .iter()
            .filter_map(|((at, id), it)| Some((HUB, it.expires?, at.instance.clone(), id.clone())));
        let expiring = Vec::from_iter(std::collections::BTreeSet::from_iter(expiring));
        let mut indexed = EXPIRING_KEYS.with(()).keys(&self.rows);
        let evictable = EVICTABLE_KEYS.with(()).keys(&self.rows).into_iter();
        indexed.extend(evictable.map(|((hub, _), time, instance, id)| (hub, time, instance, id)));
        indexed.sort();
        assert_eq!(indexed, expiring);
        if let Some((_, first, ..)) = expiring.first() {
            assert!(read::next_due(&self.rows).unwrap() <= first + SECOND);
        }
        usage.keys
    }
}

#[test]
fn a_key_outlives_continue_as_new_the_end_and_the_purge_but_not_its_lifetime() {
    let mut partition = partition();
    let accepted = Ok(Reply::EventSent { has_started: false });
    partition.start(start_request("o"));
    assert_eq!(partition.propose(keyed_event("o", "paid")).result, accepted);
    assert_eq!(partition.run_turn("o", Some(OrchestrationStatus::ContinuedAsNew)), ["paid"]);
    let repeat = |partition: &mut TestPartition| {
        let outcome = partition.propose(keyed_event("o", "paid"));
        assert!(outcome.result == accepted && !outcome.has_changes());
    };
    repeat(&mut partition);
    assert!(partition.run_turn("o", Some(OrchestrationStatus::Completed)).is_empty());
    repeat(&mut partition);
    let targets = vec![command::PurgeTarget { instance: "o".into(), generation: 0 }];
    partition.propose(Command::Purge(command::Purge { hub: HUB, targets, ..Default::default() }));
    partition.wait(59);
    repeat(&mut partition);
    partition.wait(2);
    assert!(partition.rows.is_empty(), "{:?}", partition.rows);
    partition.check_replay();
}

#[test]
fn a_key_belongs_to_one_instance_and_one_content_and_a_refused_request_leaves_it_free() {
    let mut partition = partition();
    let not_found = Err(Rejection::NotFound { instance: "a".into() });
    assert_eq!(partition.propose(keyed_event("a", "k")).result, not_found);
    for instance in ["a", "b"] {
        partition.start(start_request(instance));
        assert!(partition.propose(keyed_event(instance, "k")).has_changes());
    }
    let other = Command::SendEvent(event("a", "k", Some(request_key("k", "other"))));
    assert_eq!(partition.propose(other).result, Err(Rejection::KeyReused { instance: "a".into() }));
    assert_eq!(partition.run_turn("a", Some(OrchestrationStatus::Failed)), ["k"]);
    let ended = Rejection::Ended { instance: "a".into(), status: "Failed".into() };
    assert_eq!(partition.propose(keyed_event("a", "late")).result, Err(ended));
    assert_eq!(partition.check_keys(), 2);
}

#[test]
fn a_call_runs_once_and_its_lifetime_begins_with_its_answer() {
    let mut partition = partition();
    let record = |partition: &TestPartition| read::request_key(&partition.rows, &key(ENTITY), "k");
    for _ in 0..2 {
        assert!(partition.propose(call(ENTITY, request_key("k", ""))).is_ok());
        partition.wait(1000);
    }
    assert!(!record(&partition).unwrap().is_answered());
    assert_eq!(partition.run_batch(ENTITY, "7"), ["k"]);
    partition.wait(59);
    assert!(!partition.propose(call(ENTITY, request_key("k", ""))).has_changes());
    assert_eq!(record(&partition).unwrap().output, Some("7".into()));
    partition.wait(2);
    assert!(partition.rows.is_empty());
}

#[test]
fn a_batch_that_cannot_run_answers_its_calls_with_a_failure() {
    let mut partition = partition();
    partition.propose(call(ENTITY, request_key("k", "")));
    let batch = partition.next_batch(ENTITY).unwrap().id;
    let failed = FailBatch { batch, reason: "too large".into(), records_failed_signals: true };
    let effects = partition.propose(Command::FailBatch(failed)).effects;
    assert!(effects.contains(&Effect::CallAnswered { at: key(ENTITY), id: "k".into() }));
    let record = read::request_key(&partition.rows, &key(ENTITY), "k").unwrap();
    assert_eq!(record.failure.unwrap().error_message, "too large");
}

#[test]
fn at_a_limit_new_keys_are_refused_and_none_is_forgotten() {
    let limits = [(2, 0, Rejection::TooManyKeys), (0, 1000, Rejection::KeysTooLarge)];
    for (max_keys, max_bytes, rejection) in limits {
        let mut partition = partition();
        let limited = |id| call(ENTITY, RequestKey { max_keys, max_bytes, ..request_key(id, "") });
        assert!(partition.propose(limited("a")).is_ok() && partition.propose(limited("b")).is_ok());
        partition.run_batch(ENTITY, &"x".repeat(500));
        assert_eq!(partition.propose(limited("c")).result, Err(rejection));
        assert!(partition.propose(limited("a")).is_ok() && partition.next_batch(ENTITY).is_none());
        partition.wait(61);
        assert!(partition.propose(limited("c")).has_changes());
    }
}

#[test]
fn a_short_lifetime_ends_before_the_long_ones_that_began_earlier() {
    let mut partition = partition();
    for number in 0..1200 {
        let lifetime = if number < 100 { 900 } else { 5 } * SECOND;
        partition
            .propose(call(ENTITY, RequestKey { lifetime, ..request_key(&number.to_string(), "") }));
    }
    while !partition.run_batch(ENTITY, "").is_empty() {}
    partition.wait(6);
    assert_eq!(partition.check_keys(), 100);
    assert_eq!(read::next_due_of_instances(&partition.rows), None);
}

#[test]
fn a_frozen_task_hub_answers_repetitions_and_a_deleted_one_keeps_no_key() {
    let mut partition = partition();
    partition.start(start_request("o"));
    let requests = |id| [keyed_event("o", id), call(ENTITY, request_key(id, ""))];
    requests("old").into_iter().for_each(|it| drop(partition.propose(it)));
    partition.propose(Command::SetFrozen(SetFrozen { hub: HUB, is_frozen: true }));
    for (old, new) in requests("old").into_iter().zip(requests("new")) {
        assert!(partition.propose(old).is_ok());
        assert_eq!(partition.propose(new).result, Err(Rejection::HubFrozen));
    }
    let clear = || Command::ClearHub(ClearHub { hub: HUB });
    while partition.propose(clear()).result != Ok(Reply::Progress { done: true }) {}
    for request in requests("new") {
        assert_eq!(partition.propose(request).result, Err(Rejection::HubDeleted));
    }
    assert_eq!(partition.rows.len(), 1, "only the number of the task hub stays");
}

#[test]
fn a_deletion_ends_a_long_queue_and_delayed_signals_in_steps_and_leaves_no_row() {
    let mut partition = partition();
    for number in 0..1001 {
        partition.propose(call(ENTITY, request_key(&number.to_string(), "")));
    }
    let request = wire::SignalEntityRequest {
        instance_id: ENTITY.into(),
        scheduled_time: Some(crate::time::timestamp(100 * SECOND)),
        ..Default::default()
    };
    partition.propose(Command::SignalEntity(command::SignalEntity { hub: HUB, request }));
    let running = partition.next_batch(ENTITY).unwrap().id;
    for (ended, has_more) in [(1000, true), (2, false)] {
        let reply = Reply::EntityDeleted { had_state: false, ended, has_more };
        assert_eq!(partition.propose(delete(ENTITY)).result, Ok(reply));
        assert!(!read::batch_is_current(&partition.rows, &running));
    }
    assert!(read::request_key(&partition.rows, &key(ENTITY), "1000").unwrap().is_answered());
    assert_eq!(partition.check_keys(), 1001);
    (0..3).for_each(|_| partition.wait(3600));
    assert!(partition.rows.is_empty(), "{:?}", partition.rows.keys());
    partition.check_replay();
}
