//! Tests that a query has the same result on the local node and on another node.

use std::collections::BTreeMap;
use std::fmt::Debug;

use wire::OrchestrationStatus::Completed;

use super::*;
use crate::read::{ListFilter, ListOrder};
use crate::state::ChildRecord;
use crate::state::keys::Value;
use crate::state::tables::CHILDREN;
use crate::tests::counting_partition::CountingPartition;
use crate::{ActionKey, read};

/// Answers a query directly and in its encoded form. Checks that both results are equal, and returns the result.
fn ask<Q: Query<Answer: PartialEq + Debug>>(
    rows: &BTreeMap<Vec<u8>, Bytes>,
    query: Q,
) -> Q::Answer {
    let here = query.run(rows);
    let there = answer(rows, &query.into_bytes()).expect("a known query");
    assert_eq!(Q::Answer::decode(there).expect("an answer"), here);
    here
}

#[test]
fn local_and_remote_queries_have_the_same_result() {
    let mut partition = CountingPartition::default();
    for number in 0..9 {
        partition.start(&format!("i{number}"));
    }
    partition.end("i3", Completed);
    let (rows, at) = (&partition.rows, InstanceKey::new(1, "i3"));
    let head = ask(rows, GetHead { at: at.clone(), steps: true });
    assert!(head.steps.is_some());
    let head = head.record.expect("is there");
    assert_eq!(head.status(), Completed);
    assert_eq!(ask(rows, GetHead { at: InstanceKey::new(2, "i3"), steps: true }).record, None);
    let query = GetState { at: at.clone(), payloads: true, limit: 1 << 20 };
    let state = ask(rows, query).state.expect("is there");
    assert_eq!(state.output, Some("out".into()));
    let past = GetHistoryPart { at, generation: head.generation, from: 0, end: 9, bytes: 1 << 20 };
    let part = ask(rows, past).part.expect("is there");
    assert_eq!((part.events.len() as u32, part.next), (head.history_events, head.history_events));

    let ended = ListFilter {
        hub: 1,
        order: ListOrder::Ended.into(),
        statuses: vec![Completed.into()],
        from: Some(0),
        before: Some(i64::MAX),
        ..Default::default()
    };
    let created = ListFilter {
        order: ListOrder::Created.into(),
        statuses: Vec::new(),
        from: None,
        ..ended.clone()
    };
    let by_id = ListFilter {
        order: ListOrder::Id.into(),
        prefix: "i".into(),
        before: None,
        ..created.clone()
    };
    for (list, count) in [(ended, 1), (created, 9), (by_id, 9)] {
        let slice = ask(
            rows,
            ListInstances { list: list.clone(), after: None, limit: 20, newest_first: false },
        );
        assert_eq!((slice.cursors.len(), slice.reached), (count, None), "{list:?}");
        let listed = GetListedStates {
            list: list.clone(),
            cursors: slice.cursors,
            payloads: true,
            excerpts: false,
        };
        assert_eq!(ask(rows, listed).states.len(), count);
        let first = ask(
            rows,
            ListInstances { list: list.clone(), after: None, limit: 4, newest_first: false },
        );
        let rest =
            ask(rows, ListInstances { list, after: first.reached, limit: 20, newest_first: false });
        assert!(count == 1 || first.cursors.len() + rest.cursors.len() == count);
    }
    let known = ["i3", "i4", "nobody"].map(|id| TreeNodeRef::root(id.to_owned())).to_vec();
    let seen = ask(rows, GetTreeNodes { hub: 1, known, from: 0, in_parts: true }).seen;
    assert_eq!(seen.iter().map(|seen| seen.ended).collect::<Vec<_>>(), [true, false]);
    assert!(ask(rows, GetHubUsage { hub: 1 }).has_instances);
    assert!(!ask(rows, GetHubUsage { hub: 2 }).has_instances);
    assert_eq!(ask(rows, CountRuns { hub: 1, ..Default::default() }).count, 0);
    assert_eq!(ask(rows, GetEntity { at: InstanceKey::new(1, "@a@1"), state: true }).entity, None);
    let list = EntityListFilter { hub: 1, ..Default::default() };
    assert_eq!(ask(rows, ListEntities { list, after: None, limit: 9 }), EntitySlice::default());
    assert!(ask(rows, ListLocks { hub: 1, limit: 9, ..Default::default() }).locks.is_empty());
}

/// The size of a response is limited, even if the query requests more data.
#[test]
fn a_response_contains_at_least_one_state_and_has_a_limited_size() {
    let mut partition = CountingPartition::default();
    let long = "x".repeat(STATES_BYTES / 3);
    for id in ["a", "b", "c", "d", "e"] {
        let request = wire::CreateInstanceRequest {
            instance_id: id.to_owned(),
            name: "A".to_owned(),
            input: Some(long.as_str().into()),
            ..Default::default()
        };
        let start = crate::command::Start { hub: 1, request, ..Default::default() };
        partition.apply(crate::Command::Start(start)).0.expect("started");
    }
    let list = ListFilter { hub: 1, order: ListOrder::Created.into(), ..Default::default() };
    let cursors = ListInstances { list: list.clone(), after: None, limit: 9, newest_first: false }
        .run(&partition.rows)
        .cursors;
    assert_eq!(cursors.len(), 5);
    let all = GetListedStates { list, cursors: cursors.clone(), payloads: true, excerpts: false };
    assert_eq!(all.run(&partition.rows).states.len(), 3);
    let without = GetListedStates { payloads: false, ..all.clone() };
    assert_eq!(without.run(&partition.rows).states.len(), 5);
    let rest = GetListedStates { excerpts: false, cursors: cursors[3..].to_vec(), ..all };
    assert_eq!(rest.run(&partition.rows).states.len(), 2);
}

/// A state that exceeds the limit of the query is not sent.
#[test]
fn a_state_above_the_limit_is_not_sent() {
    let mut partition = CountingPartition::default();
    partition.start("a");
    let (rows, at) = (&partition.rows, InstanceKey::new(1, "a"));
    let query = GetState { at, payloads: true, limit: 0 };
    let bytes = ask(rows, query.clone()).state.expect("no limit").encoded_len() as u64;
    let fits = ask(rows, GetState { limit: bytes, ..query.clone() });
    assert!(fits.state.is_some() && fits.too_large.is_none());
    let large = ask(rows, GetState { limit: bytes - 1, ..query });
    assert_eq!(large, StateAnswer { too_large: Some(bytes), ..Default::default() });
}

/// Children are returned in parts, ordered by number.
#[test]
fn a_tree_is_returned_in_parts_of_limited_size() {
    let mut partition = CountingPartition::default();
    for id in ["a", "b"] {
        partition.start(id);
    }
    let at = InstanceKey::new(1, "a");
    let generation = read::head(&partition.rows, &at).expect("is there").generation();
    let count = 3 * TREE_BYTES as u64 / 1000;
    for number in 0..count {
        let item = ActionKey { at: at.clone(), generation, number };
        let child = ChildRecord { instance: format!("{number:0>1000}"), ..Default::default() };
        partition.rows.insert(CHILDREN.key(&item), child.to_row());
    }
    let known = ["a", "b"].map(|id| TreeNodeRef::root(id.to_owned())).to_vec();
    let mut query = GetTreeNodes { hub: 1, known, from: 0, in_parts: true };
    let mut children = Vec::new();
    loop {
        let tree = ask(&partition.rows, query.clone());
        assert!(tree.encoded_len() < TREE_BYTES + 2000);
        let [seen] = &tree.seen[..] else { panic!("{} instances", tree.seen.len()) };
        children.extend(seen.children.clone());
        let Some(from) = seen.more else { break };
        let not_all = (query.known.len() > 1).then_some(1);
        assert_eq!(tree.covered, not_all, "the response is full before the second orchestration");
        query = GetTreeNodes { from, known: query.known[..1].to_vec(), ..query };
    }
    let numbers = children.iter().map(|it| it.instance.parse::<u64>().unwrap());
    assert!(numbers.eq(0..count));
}

#[test]
fn queries_of_newer_versions_are_not_answered() {
    let rows = BTreeMap::new();
    let newer =
        Envelope { version: VERSION + 1, query: Some(AnyQuery::Hub(GetHubUsage { hub: 1 })) };
    assert_eq!(answer(&rows, &newer.encode_to_vec().into()), None);
    assert_eq!(
        answer(&rows, &Envelope { version: VERSION, query: None }.encode_to_vec().into()),
        None
    );
    assert_eq!(answer(&rows, &Bytes::from_static(&[0xff; 5])), None);

    let list = ListFilter { hub: 1, order: 1, ..Default::default() };
    let ask = |list: ListFilter| {
        let listed = GetListedStates {
            list: list.clone(),
            cursors: Vec::new(),
            payloads: false,
            excerpts: false,
        };
        let slice = ListInstances { list, after: None, limit: 9, newest_first: false };
        [slice.into_bytes(), listed.into_bytes()].map(|query| answer(&rows, &query).is_some())
    };
    assert_eq!(ask(list.clone()), [true, true]);
    assert_eq!(ask(ListFilter { order: 4, ..list.clone() }), [false, false]);
    assert_eq!(ask(ListFilter { statuses: vec![0, 99], ..list }), [false, false]);
}

/// The envelope repeats the tags, and skips a query whose tag it lacks.
#[test]
fn the_envelope_has_the_tag_of_each_query() {
    for tag in TAGS {
        let mut bytes = Vec::new();
        prost::encoding::message::encode(tag.parse().unwrap(), &(), &mut bytes);
        assert!(Envelope::decode(&bytes[..]).unwrap().query.is_some(), "{tag}");
    }
}
