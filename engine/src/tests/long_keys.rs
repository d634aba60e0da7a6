//! Ids and tags that are too long for a key, alone or together. Each test partition checks the size of all keys.

use durahub_proto::wire::operation_action::OperationActionType;
use durahub_proto::wire::send_entity_message_action::EntityMessageType;

use super::*;
use crate::command::{COMMAND_SET, CompleteBatch, IndexChildren, SignalEntity};
use crate::read::{EarlierGenerations, GetChildren, Query as _};
use crate::state::keys::KEY_BYTES;
use crate::state::long_keys::{ID_BYTES, child_key, hash_text, lock_request_key};
use crate::state::tables::{
    CHILDREN_BY_PARENT, ENTITIES, INSTANCES, LIMIT_COUNTERS, LOCK_REQUESTS,
};
use crate::state::{CounterKey, GenerationRef, LockOwner};

/// The command set of the last release without a limit for the bytes of an id.
const OLDER_SET: u32 = 10;

fn padded(beginning: &str, bytes: usize) -> String {
    format!("{beginning:x<bytes$}")
}

fn partition_with(instance: &str, command_set: u32) -> TestPartition {
    let mut partition = TestPartition { command_set, ..Default::default() };
    partition.start(start_request(instance));
    partition
}

fn index_children(partition: &mut TestPartition) {
    while !read::children_are_indexed(&partition.rows) {
        partition.propose(Command::IndexChildren(IndexChildren { partitions: 1 }));
    }
}

fn child(id: i32, instance: &str) -> wire::OrchestratorAction {
    let (instance_id, name) = (instance.into(), "C".into());
    let child = wire::CreateSubOrchestrationAction { instance_id, name, ..Default::default() };
    action(id, Action::CreateSubOrchestration(child))
}

#[test]
fn keys_that_fit_are_those_of_older_versions() {
    let at = key("a");
    let owner = |section| LockOwner {
        orchestration: GenerationRef { instance: "o".into(), generation: 1 },
        section,
        request: 1,
    };
    let keys: [&dyn Fn(String) -> Vec<u8>; 3] = [
        &|text| CHILDREN_BY_PARENT.key(child_key(&text, &at)),
        &|text| LOCK_REQUESTS.key(lock_request_key(&at, &owner(text))),
        &|value| LIMIT_COUNTERS.key((HUB, CounterKey { limit: 1, value })),
    ];
    for key_with in keys {
        let room = KEY_BYTES - key_with(String::new()).len();
        assert_eq!(key_with("x".repeat(room)).len(), KEY_BYTES);
        let [first, second] = ["1", "2"].map(|end| key_with("x".repeat(room) + end));
        assert!(first.len() < 200 && first != second);
    }
    let longest = key(&padded("@e@", ID_BYTES));
    let longest = LOCK_REQUESTS.key(lock_request_key(&longest, &owner("s".repeat(99))));
    assert!(longest.len() <= partition::STORED_KEY_BYTES);
    assert_eq!(hash_text("a"), "af63dc4c8601ec8c");
}

#[test]
fn a_recursive_termination_finds_children_with_long_and_short_ids() {
    let parent = padded("parent", ID_BYTES);
    // One query reads fewer children than those of each size.
    let children: Vec<_> =
        (0..300).map(|number| padded(&number.to_string(), [5, ID_BYTES][number % 2])).collect();
    for is_indexed_at_first in [true, false] {
        let mut partition = partition_with(&parent, COMMAND_SET);
        if is_indexed_at_first {
            index_children(&mut partition);
        }
        let starts = (1..).zip(&children).map(|(id, instance)| child(id, instance));
        partition.answer(&parent, starts.collect());
        let stranger = hash_text(&parent);
        partition.start(start_request(&stranger));
        partition.answer(&stranger, vec![child(1, "unrelated")]);
        partition.answer(&parent, vec![action(301, complete(OrchestrationStatus::ContinuedAsNew))]);
        partition.answer(&parent, Vec::new());
        index_children(&mut partition);

        partition.propose(terminate(&parent, None, true));
        partition.answer(&parent, vec![action(1, complete(OrchestrationStatus::Terminated))]);
        let has_ended = |id: &str| read::head(&partition.rows, &key(id)).unwrap().is_terminal();
        assert!(children.iter().all(|id| has_ended(id)));
        assert!(!has_ended("unrelated"));
    }
}

/// An older replica reads no rows under the hash, and must get the same pages.
#[test]
fn a_parent_with_the_hash_as_its_id_does_not_change_the_pages_of_children() {
    let stranger = hash_text("parent");
    let mut partition = partition_with(&stranger, COMMAND_SET);
    index_children(&mut partition);
    partition.answer(&stranger, (1..200).map(|id| child(id, &id.to_string())).collect());
    let has_second_page = |instance: &str| {
        let parent = EarlierGenerations { instance: instance.into(), ..Default::default() };
        GetChildren { hub: HUB, parent, after: String::new() }.run(&partition.rows).next.is_some()
    };
    assert!(has_second_page(&stranger));
    assert!(!has_second_page("parent"));
}

#[test]
fn a_turn_cannot_create_an_id_above_the_limit_after_an_upgrade() {
    let signal = EntityMessageType::EntityOperationSignaled(wire::EntityOperationSignaledEvent {
        target_instance_id: Some(padded("@e@", ID_BYTES + 1).into()),
        ..Default::default()
    });
    let signal = wire::SendEntityMessageAction { entity_message_type: Some(signal) };
    for creation in
        [child(1, &padded("\0", ID_BYTES)), action(1, Action::SendEntityMessage(signal))]
    {
        for (command_set, is_refused) in [(OLDER_SET, false), (COMMAND_SET, true)] {
            let mut partition = partition_with("a", command_set);
            partition.answer("a", vec![creation.clone()]);
            if partition.next_turn("a").is_some() {
                partition.answer("a", Vec::new());
            }
            let history = format!("{:?}", partition.history("a"));
            assert_eq!(history.contains("2049 bytes in UTF-8, the limit is 2048"), is_refused);
            assert_eq!(count_instances(&partition), if is_refused { 1 } else { 2 });
        }
    }
}

#[test]
fn an_entity_cannot_create_an_id_above_the_limit_after_an_upgrade() {
    let actions = [
        OperationActionType::SendSignal(wire::SendSignalAction {
            instance_id: padded("@e@", ID_BYTES + 1),
            ..Default::default()
        }),
        OperationActionType::StartNewOrchestration(wire::StartNewOrchestrationAction {
            instance_id: padded("", ID_BYTES + 1),
            ..Default::default()
        }),
    ];
    let actions =
        actions.map(|it| wire::OperationAction { id: 0, operation_action_type: Some(it) });
    for (command_set, dropped) in [(OLDER_SET, 0), (COMMAND_SET, 2)] {
        let mut partition = TestPartition { command_set, ..Default::default() };
        let request =
            wire::SignalEntityRequest { instance_id: "@e@1".into(), ..Default::default() };
        partition.propose(Command::SignalEntity(SignalEntity { hub: HUB, request }));
        let budget = read::BatchBudget { operations: 1, operation_bytes: 1 << 20, bytes: 1 << 20 };
        let outcome = partition.propose(Command::CompleteBatch(CompleteBatch {
            batch: read::batch(&partition.rows, &key("@e@1"), budget).unwrap().unwrap().id,
            results: vec![wire::OperationResult::default()],
            actions: actions.to_vec(),
            state: Some("1".into()),
            ..Default::default()
        }));
        partition.deliver_messages();
        let is_report = |it: &&Effect| matches!(it, Effect::EntityActionDropped { .. });
        assert_eq!(outcome.effects.iter().filter(is_report).count(), dropped);
        assert_eq!(count_instances(&partition), 3 - dropped);
    }
}

#[test]
fn a_signal_with_a_long_request_id_counts_once() {
    let mut partition = TestPartition::default();
    for end in ["1", "2", "1"] {
        let (instance_id, request_id) = ("@e@1".into(), "注".repeat(999) + end);
        let request = wire::SignalEntityRequest { instance_id, request_id, ..Default::default() };
        partition.propose(Command::SignalEntity(SignalEntity { hub: HUB, request }));
    }
    assert_eq!(read::entity(&partition.rows, &key("@e@1")).unwrap().main_operations, 2);
}

fn count_instances(partition: &TestPartition) -> usize {
    INSTANCES.with(()).keys(&partition.rows).len() + ENTITIES.with(()).keys(&partition.rows).len()
}
