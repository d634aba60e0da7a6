//! Tests that the cost of a search or a count does not grow with the orchestrations that it does not find.

mod random;

use super::counting_partition::CountingPartition;
use super::*;
use crate::command::{CountInstances, IndexTerms};
use crate::read::{
    CountByName, ListFilter, ListInstances, ListOrder, Query as _, TextCondition, TextField,
    TextPattern,
};
use crate::{ListCursor, View};

const INDEX: Command = Command::IndexTerms(IndexTerms {});
const ORDERS: [ListOrder; 3] = [ListOrder::Created, ListOrder::Ended, ListOrder::Id];

/// Reads all slices of a list.
fn search(view: &dyn View, list: &ListFilter, newest_first: bool, limit: u32) -> Vec<ListCursor> {
    let mut query = ListInstances { list: list.clone(), after: None, limit, newest_first };
    let mut found = Vec::new();
    loop {
        let slice = query.run(view);
        assert!(slice.cursors.len() <= limit as usize);
        found.extend(slice.cursors);
        query.after = slice.reached;
        if query.after.is_none() {
            return found;
        }
    }
}

fn condition(field: TextField, tag: &str, texts: &[&str], ignores_case: bool) -> TextCondition {
    let pattern =
        |it: &&str| TextPattern { parts: it.split('*').map(Into::into).collect(), ignores_case };
    TextCondition {
        field: field.into(),
        tag: tag.into(),
        patterns: texts.iter().map(pattern).collect(),
    }
}

fn tags(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect()
}

fn indexed_partition() -> CountingPartition {
    let mut partition = CountingPartition::default();
    partition.apply(Command::CountInstances(CountInstances {})).0.unwrap();
    partition.apply(INDEX).0.unwrap();
    partition
}

/// Runs orders in one region. Only the first 20 fail, and only number 250 has the name `YearEnd`.
fn add_orders(partition: &mut CountingPartition, numbers: std::ops::Range<u32>) {
    for number in numbers {
        let id = number.to_string();
        let name = if number == 250 { "YearEnd" } else { "Order" }.to_owned();
        let tags = tags(&[("region", "eu"), ("order", &id)]);
        let request = wire::CreateInstanceRequest { name, tags, ..start_request(&id) };
        partition.apply(start(request)).0.unwrap();
        let status =
            if number < 20 { OrchestrationStatus::Failed } else { OrchestrationStatus::Completed };
        partition.end(&id, status);
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn a_search_reads_few_rows_among_many_orchestrations() {
    let mut partition = indexed_partition();
    add_orders(&mut partition, 0..5000);
    let by_name = condition(TextField::Name, "", &["yearend", "other"], true);
    let by_orders = condition(TextField::Tag, "order", &["250", "251"], false);
    let region = ListFilter { hub: HUB, tags: tags(&[("region", "eu")]), ..Default::default() };
    for list in [
        ListFilter { tags: tags(&[("order", "250")]), ..region.clone() },
        ListFilter { name: "YearEnd".into(), ..region.clone() },
        ListFilter { texts: vec![by_name], ..region.clone() },
        ListFilter { texts: vec![by_orders], name: "Order".into(), ..region.clone() },
    ] {
        for (order, newest_first) in ORDERS.iter().flat_map(|it| [(*it, false), (*it, true)]) {
            let list = ListFilter { order: order.into(), ..list.clone() };
            partition.read.set(0);
            assert_eq!(search(&partition, &list, newest_first, 50).len(), 1, "{list:?}");
            assert!(partition.read.get() < 150, "{} rows for {list:?}", partition.read.get());
        }
    }

    // A tag that all have adds only the records of the matches, and a few rows.
    let statuses = vec![OrchestrationStatus::Failed.into()];
    let [plain, tagged] = [BTreeMap::new(), region.tags.clone()].map(|tags| {
        let list = ListFilter { tags, statuses: statuses.clone(), ..region.clone() };
        partition.read.set(0);
        assert_eq!(search(&partition, &list, true, 50).len(), 20);
        partition.read.get()
    });
    assert!(tagged <= plain + 20 + 3, "{tagged} rows instead of {plain}");

    // The first rows suggest that the tag is rare, but it has too many candidates for a sort.
    (0..20).for_each(|number| partition.start(&format!("-{number}")));
    let by_id = ListFilter { order: ListOrder::Id.into(), ..region };
    assert_eq!(search(&partition, &by_id, false, 128).len(), 5000);
}

#[test]
fn a_count_by_name_reads_one_row_for_each_name() {
    let mut partition = indexed_partition();
    let mut add = |id: u32, name: String| {
        let request = wire::CreateInstanceRequest { name, ..start_request(&id.to_string()) };
        partition.apply(start(request)).0.unwrap();
    };
    (0..900).for_each(|id| add(id, format!("Flow{:03}", id % 300)));
    add(900, "flow299".into());
    partition.end("900", OrchestrationStatus::Failed);

    let all = ListFilter { hub: HUB, ..Default::default() };
    let named =
        |it| ListFilter { texts: vec![condition(TextField::Name, "", it, true)], ..all.clone() };
    for (list, expected) in [
        (named(&["FLOW299"]), 4),
        (named(&["flow29*", "flow299"]), 31),
        (ListFilter { name: "Flow299".into(), ..all.clone() }, 3),
        (
            ListFilter {
                statuses: vec![OrchestrationStatus::Failed.into()],
                ..named(&["Flow299"])
            },
            1,
        ),
        (named(&["Flow"]), 0),
    ] {
        partition.read.set(0);
        assert_eq!(
            CountByName::of(&list).unwrap().run(&partition).count,
            Some(expected),
            "{list:?}"
        );
        assert!(partition.read.get() <= 302);
    }
    assert_eq!(CountByName::of(&ListFilter { from: Some(1), ..named(&["a"]) }), None);
    assert_eq!(CountByName::of(&all).unwrap().run(&CountingPartition::default()).count, None);
}

#[test]
fn new_histories_follow_all_others_and_an_orchestration_has_few_terms() {
    let mut partition = indexed_partition();
    for id in ["c", "a", "b"] {
        let tags = (0..5000).map(|number| (number.to_string(), String::new())).collect();
        let (_, rows) =
            partition.apply(start(wire::CreateInstanceRequest { tags, ..start_request(id) }));
        assert!(rows < 10, "{rows} rows");
        partition.end(id, OrchestrationStatus::Completed);
    }
    let histories = crate::state::tables::HISTORY_BY_GENERATION.with(()).keys(&partition);
    assert_eq!(Vec::from_iter(histories.iter().map(|it| &it.1.instance)), ["c", "a", "b"]);
}

#[test]
fn the_longest_names_tags_and_ids_fit_into_keys() {
    let mut partition = indexed_partition();
    let name = "🙂".repeat(1000);
    let tags = tags(&[(&name, &name.repeat(15))]);
    for id in ["short".to_owned(), "ü".repeat(1000)] {
        let request = wire::CreateInstanceRequest {
            name: name.clone(),
            tags: tags.clone(),
            ..start_request(&id)
        };
        partition.apply(start(request)).0.unwrap();
    }
    assert!(partition.rows.keys().all(|key| key.len() <= crate::state::keys::KEY_BYTES));
    let by_name = ListFilter { hub: HUB, name, ..Default::default() };
    assert_eq!(CountByName::of(&by_name).unwrap().run(&partition).count, None);
    for list in [by_name, ListFilter { hub: HUB, tags, ..Default::default() }] {
        assert_eq!(search(&partition, &list, false, 9).len(), 2);
    }
}
