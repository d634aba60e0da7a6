//! Table of the encodings for the search index, and the stored form of its rows and of the histories by generation.

use super::commands::{HUB, command};
use super::{Entry, bytes, record};
use crate::command::IndexTerms;
use crate::read::{
    CountByName, CountByNameAnswer, ListFilter, ListNotes, RetriedStep, StateAnswer,
};
use crate::state::history::KEYED_BY_GENERATION;
use crate::state::keys::Value as _;
use crate::state::terms::term_rows;
use crate::state::tombstone::TombstoneRecord;
use crate::state::{HistoryRows, StoredInstance, TermIndex};
use crate::{Command, InstanceKey};

pub(super) fn commands() -> Vec<Entry> {
    vec![command(Command::IndexTerms, IndexTerms {}, &["0801920800"])]
}

pub(super) fn records() -> Vec<Entry> {
    let through = Some(InstanceKey::new(HUB, "o1"));
    vec![
        record(TermIndex { through, scanned: 3 }, &["0a06080712026f31 1003"]),
        record(CountByName::default(), &["0a021001"]),
        record(CountByNameAnswer { count: Some(0) }, &["0800"]),
        record(
            ListFilter {
                tests_inner_errors: true,
                causes: vec!["a".into()],
                steps: vec![Default::default()],
                ..Default::default()
            },
            &["1001 a80101 b2010161 ba0100"],
        ),
        record(ListFilter { is_handler: Some(true), ..Default::default() }, &["1001 ca01020801"]),
        record(ListFilter { is_handler: Some(false), ..Default::default() }, &["1001 ca0100"]),
        record(StateAnswer { notes: Some(Box::default()), ..Default::default() }, &["2200"]),
        record(
            ListNotes {
                cause: Some("a".into()),
                reason: Some("b".into()),
                retry: Some(Default::default()),
                hold: None,
            },
            &["0a0161 120162 1a021200"],
        ),
        record(RetriedStep { name: "a".into(), ..Default::default() }, &["0a0161 1200"]),
    ]
}

#[test]
fn keys_and_tombstones_never_change() {
    let at = InstanceKey::new(HUB, "o1");
    let record = StoredInstance {
        name: "N".into(),
        status: durahub_proto::wire::OrchestrationStatus::Completed.into(),
        created: 1,
        completed: Some(2),
        ..Default::default()
    };
    let terms = Vec::from_iter(term_rows(&at, &record.into()));
    let tombstone = |whole, histories| TombstoneRecord { whole, histories }.to_row().to_vec();
    for (stored, expected) in [
        (terms[0].clone(), "30 00000007 3a6e0000 00 8000000000000001 6f310000"),
        (terms[1].clone(), "30 00000007 3a6e0000 01 8000000000000002 6f310000"),
        (HistoryRows::of(&at, 5).key(3), "12 00000007 6f310000 0000000000000005 00000003"),
        (
            HistoryRows::of(&at, 5 | KEYED_BY_GENERATION).key(3),
            "31 4000000000000005 00000007 6f310000 00000003",
        ),
        (tombstone(true, [].into()), "01"),
        (tombstone(false, [5].into()), "00 0000000000000005"),
    ] {
        assert_eq!(stored, bytes::parse(expected), "{expected}");
    }
}
