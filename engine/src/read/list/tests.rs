//! Tests for lists of orchestrations: order, conditions, cost, and changes between two pages.

use super::time_scan::SCAN_ROWS;
use super::*;
use crate::state::message::{ChildRef, MessageBody, Parent, StartMessage};
use crate::tests::counting_partition::{CountingPartition, deliver_message};

impl CountingPartition {
    /// Returns the instance ids of all pages of a list. Each page has at most `limit` instances.
    fn pages(&self, list: &ListFilter, limit: usize) -> Vec<Vec<String>> {
        let (mut pages, mut after) = (Vec::new(), None);
        loop {
            let slice = super::list(self, list, after.as_ref(), limit);
            assert!(slice.cursors.is_sorted());
            pages.push(slice.cursors.into_iter().map(|cursor| cursor.instance).collect());
            after = slice.reached;
            if after.is_none() {
                return pages;
            }
        }
    }

    fn all(&self, list: &ListFilter) -> String {
        self.pages(list, 2).concat().join(" ")
    }
}

/// Returns the instance ids of all pages of a list that begins with the newest instance.
fn newest(partition: &CountingPartition, list: &ListFilter, limit: u32) -> Vec<String> {
    let (mut ids, mut after) = (Vec::new(), None);
    loop {
        let slice = ListInstances { list: list.clone(), after, limit, newest_first: true }
            .answer(partition);
        ids.extend(slice.cursors.into_iter().map(|cursor| cursor.instance));
        after = slice.reached;
        if after.is_none() {
            return ids;
        }
    }
}

fn everything(order: ListOrder) -> ListFilter {
    ListFilter { hub: 1, order: order.into(), ..Default::default() }
}

/// Creates the orchestrations b, a, c and d and the entity e at the times 1 to 5. Then c, a and b end at the times 6 to
/// 8.
fn some() -> CountingPartition {
    let mut partition = CountingPartition::default();
    ["b", "a", "c", "d", "@e@1"].iter().for_each(|id| partition.start(id));
    partition.end("c", OrchestrationStatus::Completed);
    partition.end("a", OrchestrationStatus::Failed);
    partition.end("b", OrchestrationStatus::Completed);
    partition
}

#[test]
fn lists_are_in_order_and_all_conditions_hold_together() {
    use OrchestrationStatus::{Canceled, Completed, Failed, Pending};
    let partition = some();
    let created = everything(ListOrder::Created);
    assert_eq!(partition.all(&created), "b a c d", "no entity (R2.79)");
    assert_eq!(
        partition.all(&ListFilter { from: Some(2), ..created.clone() }),
        "a c d",
        "inclusive"
    );
    assert_eq!(
        partition.all(&ListFilter { before: Some(3), ..created.clone() }),
        "b a",
        "exclusive"
    );
    let list = ListFilter {
        statuses: vec![Completed.into(), Failed.into(), Completed.into()],
        ..created.clone()
    };
    assert_eq!(partition.all(&list), "b a c");
    let list = ListFilter {
        from: Some(2),
        before: Some(4),
        statuses: vec![Completed.into()],
        ..created.clone()
    };
    assert_eq!(partition.all(&list), "c");
    let list = ListFilter { statuses: vec![Canceled.into()], ..created.clone() };
    assert_eq!(partition.all(&list), "", "a status that no instance can have");
    assert_eq!(partition.all(&ListFilter { hub: 2, ..created }), "");

    let ended = everything(ListOrder::Ended);
    assert_eq!(partition.all(&ended), "c a b");
    assert_eq!(partition.all(&ListFilter { statuses: vec![Pending.into()], ..ended.clone() }), "");
    assert_eq!(
        partition.all(&ListFilter { statuses: vec![Completed.into()], ..ended.clone() }),
        "c b"
    );
    assert_eq!(partition.all(&ListFilter { from: Some(7), before: Some(8), ..ended }), "a");

    let id = everything(ListOrder::Id);
    assert_eq!(partition.all(&id), "a b c d");
    assert_eq!(partition.all(&ListFilter { prefix: "c".into(), ..id.clone() }), "c");
    assert_eq!(partition.all(&ListFilter { prefix: "@".into(), ..id.clone() }), "");
    let list = ListFilter { statuses: vec![Completed.into()], from: Some(2), ..id };
    assert_eq!(partition.all(&list), "c");
}

#[test]
fn a_list_by_parent_contains_only_its_children() {
    let mut partition = some();
    for (number, child, parent) in [(100, "z", "a"), (101, "y", "a"), (102, "x", "b")] {
        let instance =
            wire::OrchestrationInstance { instance_id: parent.into(), ..Default::default() };
        let info = wire::ParentInstanceInfo {
            orchestration_instance: Some(instance),
            ..Default::default()
        };
        let parent = Some(Parent { info, link: ChildRef::default() });
        let start = StartMessage { parent, ..Default::default() };
        deliver_message(&mut partition.rows, number, child, MessageBody::Start(start));
    }
    let children = |order, parent: &str| {
        partition.all(&ListFilter { parent: parent.into(), ..everything(order) })
    };
    assert_eq!(children(ListOrder::Created, "a"), "z y");
    assert_eq!(children(ListOrder::Id, "a"), "y z");
    assert_eq!(children(ListOrder::Created, "b"), "x");
    assert_eq!(children(ListOrder::Ended, "a"), "", "no child has ended");
    assert_eq!(children(ListOrder::Created, "c"), "", "no children");
}

#[test]
fn newest_first_lists_have_the_same_instances_in_the_opposite_order() {
    let mut partition = some();
    for order in [ListOrder::Created, ListOrder::Ended] {
        let all = everything(order);
        let statuses = vec![OrchestrationStatus::Completed.into()];
        for list in [
            ListFilter { from: Some(2), ..all.clone() },
            ListFilter { before: Some(7), ..all.clone() },
            ListFilter { from: Some(7), before: Some(8), ..all.clone() },
            ListFilter { updated_before: Some(7), ..all.clone() },
            ListFilter { statuses, ..all.clone() },
            ListFilter { hub: 2, ..all.clone() },
            all,
        ] {
            let mut expected = partition.pages(&list, 9).concat();
            expected.reverse();
            for limit in 1..5 {
                assert_eq!(newest(&partition, &list, limit), expected, "{list:?}");
            }
        }
    }
    assert_eq!(newest(&partition, &everything(ListOrder::Id), 2).join(" "), "a b c d", "by id");

    // Instances that were created at the same time are ordered by id, even if they fill several blocks.
    for number in 0..3 * SCAN_ROWS {
        let cursor = ListCursor { time: 100, instance: format!("same{number:02}") };
        let status = OrchestrationStatus::Running as u32;
        partition
            .rows
            .insert(INSTANCES_BY_CREATION.key((1u32, status, cursor)), Default::default());
    }
    for limit in [1, 5, 100] {
        let ids = newest(&partition, &everything(ListOrder::Created), limit);
        assert!(ids[..3 * SCAN_ROWS].is_sorted() && ids[0] == "same00", "{ids:?}");
        assert_eq!(ids[3 * SCAN_ROWS..], ["d", "c", "a", "b"]);
    }
}

/// The newest instances are found by bisection, so the cost depends on the logarithm of the number of instances.
#[test]
fn a_page_of_the_newest_instances_reads_few_rows() {
    const SECOND: i64 = 1_000_000_000;
    let status = OrchestrationStatus::Running as u32;
    let mut most = Vec::new();
    for count in [100, 100_000] {
        let mut partition = CountingPartition::default();
        for number in 0..count {
            // The instances arrive in groups, with long pauses between the groups.
            let time = 1_700_000_000 * SECOND + number / 1000 * 3600 * SECOND + number % 1000 * 999;
            let cursor = ListCursor { time, instance: format!("i{number:06}") };
            let row = INSTANCES_BY_CREATION.key((1u32, status, cursor));
            partition.rows.insert(row, Default::default());
        }
        let list = everything(ListOrder::Created);
        let (mut after, mut next, mut rows) = (None, count, 0);
        for _page in 0..4 {
            partition.read.set(0);
            let slice = ListInstances { list: list.clone(), after, limit: 25, newest_first: true }
                .answer(&partition);
            assert_eq!(slice.rows as usize, partition.read.get(), "the slice says what it read");
            for cursor in &slice.cursors {
                next -= 1;
                assert_eq!(cursor.instance, format!("i{next:06}"));
            }
            rows = rows.max(slice.rows);
            after = slice.reached;
        }
        most.push(rows);
    }
    assert!(most.iter().all(|rows| *rows < 100), "{most:?}");
}

#[test]
fn a_cursor_has_a_state_only_while_the_instance_keeps_its_position() {
    let mut partition = some();
    let list = ListFilter {
        statuses: vec![OrchestrationStatus::Pending.into()],
        ..everything(ListOrder::Created)
    };
    let cursor = super::list(&partition, &list, None, 9).cursors.remove(0);
    let state = listed_state(&partition, &list, &cursor, true).expect("stands there");
    assert_eq!((state.instance_id.as_str(), state.input), ("d", Some("in".into())));
    assert!(listed_state(&partition, &list, &cursor, false).expect("stands").input.is_none());
    partition.end("d", OrchestrationStatus::Completed);
    assert_eq!(listed_state(&partition, &list, &cursor, true), None, "another status");
    let list = everything(ListOrder::Created);
    assert!(listed_state(&partition, &list, &cursor, true).is_some());
    partition.start("d");
    assert_eq!(listed_state(&partition, &list, &cursor, true), None, "begun anew, further on");
}

/// R2.78: A client that reads all pages receives each instance exactly once, even if other instances change.
#[test]
fn pages_contain_each_instance_once_while_instances_change() {
    let mut partition = CountingPartition::default();
    let id = |n: i32| format!("i{n:03}");
    (0..100).for_each(|n| partition.start(&id(n)));
    let list = everything(ListOrder::Created);
    let (mut seen, mut after, mut step) = (Vec::new(), None, 0);
    loop {
        let slice = super::list(&partition, &list, after.as_ref(), 7);
        seen.extend(slice.cursors.into_iter().map(|cursor| cursor.instance));
        after = slice.reached;
        if after.is_none() {
            break;
        }
        // Between two pages, instances before and after the cursor end, new instances are created, and an ended one is
        // started again.
        if step < 12 {
            partition.end(&id(step * 3), OrchestrationStatus::Completed);
            partition.end(&id(99 - step * 3), OrchestrationStatus::Failed);
            partition.start(&format!("new{step}"));
            partition.start(&id(99 - step * 3));
            step += 1;
        }
    }
    for n in 0..100 {
        let times = seen.iter().filter(|seen| **seen == id(n)).count();
        let anew = (0..step).any(|step| 99 - step * 3 == n);
        assert!(times == 1 || (anew && times == 2), "{} was listed {times} times", id(n));
    }
}

/// The number of rows that a page reads depends on its size and not on the number of stored instances.
#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn a_page_reads_about_as_many_rows_as_it_returns() {
    use OrchestrationStatus::{Completed, Failed};
    let mut partition = CountingPartition::default();
    let id = |n: usize| format!("i{n:05}");
    for n in 0..10_000 {
        partition.start(&id(n));
        if n % 5 != 0 {
            partition.end(&id(n), if n % 100 == 1 { Failed } else { Completed });
        }
    }
    let lists = [
        everything(ListOrder::Created),
        ListFilter { statuses: vec![Failed.into()], ..everything(ListOrder::Created) },
        ListFilter { from: Some(9_000), ..everything(ListOrder::Created) },
        everything(ListOrder::Ended),
        ListFilter { statuses: vec![Failed.into()], ..everything(ListOrder::Ended) },
        ListFilter { prefix: "i05".into(), ..everything(ListOrder::Id) },
    ];
    for list in lists {
        let mut after = None;
        for _page in 0..3 {
            partition.read.set(0);
            let slice = super::list(&partition, &list, after.as_ref(), 25);
            assert_eq!(slice.cursors.len(), 25, "{list:?}");
            assert_eq!(slice.rows as usize, partition.read.get(), "the slice says what it read");
            // The query reads ahead at most one block of rows for each of the six statuses.
            assert!(slice.rows as usize <= 25 + 6 * SCAN_ROWS, "{list:?} read {} rows", slice.rows);
            for cursor in &slice.cursors {
                assert!(listed_state(&partition, &list, cursor, true).is_some());
            }
            // For each state, the query reads the instance record and the first and the last history row.
            let rows = partition.read.get();
            assert!(rows <= 25 * 4 + 6 * SCAN_ROWS, "{list:?} read {rows} rows with states");
            after = slice.reached;
        }
    }
    // If few instances match the conditions, the slice ends early and returns a cursor.
    let list = ListFilter {
        prefix: "i".into(),
        statuses: vec![Failed.into()],
        ..everything(ListOrder::Id)
    };
    let slice = super::list(&partition, &list, None, 25);
    assert!(slice.rows <= 100 && slice.cursors.len() < 25 && slice.reached.is_some());
    assert_eq!(partition.pages(&list, 25).concat().len(), 100);
}

/// The index has no names, tags or parents. Therefore a slice reads a limited number of records, even if no instance
/// matches.
#[test]
fn a_list_by_name_tag_or_parent_reads_few_records_at_a_time() {
    let mut partition = CountingPartition::default();
    (0..300).for_each(|n| partition.start(&format!("i{n:03}")));
    let (_, record) = listed_record(
        &partition,
        &everything(ListOrder::Id),
        &ListCursor { time: 0, instance: "i000".into() },
    )
    .expect("exists");
    for order in [ListOrder::Created, ListOrder::Id] {
        let with = |name: &str| ListFilter { name: name.into(), ..everything(order) };
        assert_eq!(partition.pages(&with(record.name()), 100).concat().len(), 300);
        let tags = [("team".to_owned(), "blue".to_owned())].into();
        let by_tag = ListFilter { tags, ..everything(order) };
        let by_parent = ListFilter { parent: "i000".into(), ..everything(order) };
        for other in [with("Other"), by_tag, by_parent] {
            assert_eq!(partition.all(&other), "");
            partition.read.set(0);
            let slice = super::list(&partition, &other, None, 9);
            assert!(slice.reached.is_some(), "the list continues after this slice");
            assert!(partition.read.get() <= RECORDS_MAX * 2 + 6 * SCAN_ROWS);
        }
    }
}
