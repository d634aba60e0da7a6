//! Random commands on the rows of an older version, during their indexing, and through restores into other partitions.
//!
//! Each search must find what a check of all records finds. No deletion may leave a row, or take that of another history.

use super::*;
use crate::command::{
    Purge, PurgeTarget, Repair, RepairOptions, Restart, Revision, SendEvent, Sweep,
};
use crate::state::history::is_keyed_by_generation;
use crate::state::tables::{CHILD_INDEX, INSTANCES, TERM_INDEX};
use crate::tests::index_checks::{check_index, stored_histories};
use crate::tests::partition::Rows;
use crate::tests::repartition::{metadata, placement, repartition};
use crate::tests::seeds::{Counts, Random, run_cases};

const NAMES: [&str; 6] = ["Order", "Order", "order", "Ärger", "ärger", "a=b"];
const KEYS: [&str; 4] = ["a", "A", "a=b", ":a"];

fn random_value(random: &mut Random) -> String {
    match random.below(4) {
        0 => format!("{}{}", "ü".repeat(1100), random.below(3)),
        1 => random.below(8).to_string(),
        _ => random.pick(&["", "b", "B", "b=b", "\0"]).to_string(),
    }
}

fn random_tags(random: &mut Random) -> BTreeMap<String, String> {
    let filler = *random.pick(&[0, 20, 20, 31]);
    let mut tags: BTreeMap<_, _> = (0..filler).map(|it| (it.to_string(), String::new())).collect();
    for _ in 0..random.below(4) {
        tags.insert(random.pick(&KEYS).to_string(), random_value(random));
    }
    tags
}

fn purge(instance: &str) -> Command {
    let targets = vec![PurgeTarget { instance: instance.into(), generation: 0 }];
    Command::Purge(Purge { hub: HUB, targets, ..Default::default() })
}

fn random_command(random: &mut Random, partition: &TestPartition, id: &str) -> Command {
    use OrchestrationStatus::{Completed, ContinuedAsNew, Failed};
    let name = random.pick(&NAMES).to_string();
    let request =
        wire::CreateInstanceRequest { name, tags: random_tags(random), ..start_request(id) };
    let Some(record) = read::head(&partition.rows, &key(id)) else { return start(request) };
    if let Some(turn) = partition.next_turn(id).filter(|_| !random.one_in(5)) {
        let end = completion(*random.pick(&[Completed, Failed, Failed, ContinuedAsNew]), None);
        let end = wire::CompleteOrchestrationAction { tags: request.tags, ..end };
        return complete_turn(turn.id, vec![action(1, Action::CompleteOrchestration(end))]);
    }
    match random.below(12) {
        // This id collects more executions than a record keeps.
        0..3 if id == "0" => Command::Sweep(Sweep {}),
        0 => start(request),
        1 => Command::Restart(Restart { hub: HUB, instance: id.into(), is_retry: false }),
        2 => purge(id),
        3 => Command::Sweep(Sweep {}),
        // A long history makes a purge leave a tombstone.
        4 if random.one_in(10) => raise_event(id, "e", Some("x".repeat(1 << 20).into())),
        4..8 => Command::SendEvent(SendEvent {
            hub: HUB,
            request: wire::RaiseEventRequest { instance_id: id.into(), ..Default::default() },
            key: None,
            start: Some(Box::new(request)),
            ..Default::default()
        }),
        _ => Command::Repair(Repair {
            hub: HUB,
            instance: id.into(),
            revision: Revision::of(&record),
            options: Some(RepairOptions::default()),
            ..Default::default()
        }),
    }
}

fn random_filter(random: &mut Random, now: i64) -> ListFilter {
    let order = *random.pick(&ORDERS);
    let mut list = ListFilter { hub: HUB, order: order.into(), ..Default::default() };
    for _ in 0..=random.below(3) {
        let (key, value) = (*random.pick(&KEYS), random_value(random));
        let time = Some(SECOND + random.below((now - SECOND + 1) as u64) as i64);
        let other = *random.pick(&["b", "ORDER", "1", "*r"]);
        match random.below(10) {
            0 => list.name = random.pick(&NAMES).to_string(),
            1 => list.texts.push(condition(
                TextField::Name,
                "",
                &[*random.pick(&NAMES), other],
                random.one_in(2),
            )),
            2 | 3 => {
                list.texts.push(condition(TextField::Tag, key, &[&value, other], random.one_in(5)))
            }
            4 => {
                list.statuses =
                    vec![OrchestrationStatus::Failed.into(), OrchestrationStatus::Running.into()]
            }
            5 => list.from = time,
            6 => list.before = time,
            7 if order == ListOrder::Id => list.prefix = "1".into(),
            _ => list.tags.extend([(key.to_owned(), value)]),
        }
    }
    list
}

/// Returns the matches without the help of any index.
fn scan(rows: &Rows, list: &ListFilter, newest_first: bool) -> Vec<ListCursor> {
    let mut found = Vec::new();
    for (at, record) in INSTANCES.with(()).rows(rows) {
        if list.matches(rows, &at, &record) {
            let time = match list.order() {
                ListOrder::Created => record.created(),
                ListOrder::Ended => record.completed().unwrap(),
                ListOrder::Id => 0,
            };
            found.push(ListCursor { time, instance: at.instance });
        }
    }
    found.sort_by_key(|it| if newest_first { -it.time } else { it.time });
    found
}

fn check(random: &mut Random, partition: &TestPartition, counts: &mut Counts) {
    let rows = &partition.rows;
    check_index(rows);
    let kind = match TERM_INDEX.get(rows, ()) {
        None => "matches without an index",
        Some(index) if index.through.is_some() => "matches during the indexing",
        Some(_) => "matches with an index",
    };
    for _ in 0..10 {
        let list = random_filter(random, partition.now);
        let newest_first = random.one_in(2);
        let found = search(rows, &list, newest_first, *random.pick(&[1, 3, 100]));
        assert_eq!(found, scan(rows, &list, newest_first), "{list:?}");
        counts.add(kind, found.len() as u64);
    }
    for record in INSTANCES.with(()).values(rows) {
        let layouts: Vec<_> = record.stored_generations().map(is_keyed_by_generation).collect();
        counts.add("record with both layouts", (layouts.first() != layouts.last()).into());
    }
    let mut generations: Vec<_> = stored_histories(rows).iter().map(|it| it.1).collect();
    generations.sort_unstable();
    let shared =
        generations.windows(2).filter(|it| it[0] == it[1] && is_keyed_by_generation(it[0]));
    counts.add("shared generation", shared.count() as u64);
}

fn delete_all(partition: &mut TestPartition) {
    for at in INSTANCES.with(()).keys(&partition.rows) {
        let instances = vec![at.instance.clone()];
        let end = command::ForceTerminate { hub: HUB, instances, ..Default::default() };
        partition.propose(Command::ForceTerminate(end));
        partition.propose(purge(&at.instance));
    }
    while read::sweep_due(&partition.rows) {
        partition.propose(Command::Sweep(Sweep {}));
    }
}

fn run_case(seed: u64) -> Counts {
    let mut random = Random(seed);
    let mut counts = Counts::default();
    let new = |_| TestPartition::default();
    let mut partitions: Vec<_> = (0..3).map(new).collect();
    for step in 0..1500 {
        let ids = *random.pick(&[3, 120, 120]);
        let id = random.below(ids).to_string();
        let number = placement(HUB, &id, partitions.len() as u32) - 1;
        let partition = &mut partitions[number as usize];
        partition.now += random.below(2) as i64;
        partition.propose(random_command(&mut random, partition, &id));
        if step > 400 && random.one_in(40) {
            partition.propose(INDEX);
        }
        if random.one_in(60) {
            check(&mut random, partition, &mut counts);
        }
        if step > 400 && random.one_in(400) {
            let metadata = metadata();
            let groups: Vec<_> = std::iter::once(&metadata).chain(&partitions).collect();
            partitions =
                repartition(&groups, 1 + random.below(3) as u32, &[]).unwrap().split_off(1);
        }
    }
    for mut partition in partitions {
        check(&mut random, &partition, &mut counts);
        delete_all(&mut partition);
        let cursors = [CHILD_INDEX.key(()), TERM_INDEX.key(())];
        assert_eq!(partition.rows.keys().find(|it| !cursors.contains(it)), None, "S11");
    }
    counts
}

#[test]
fn searches_equal_scans_and_deletions_take_exactly_their_rows() {
    let required = [
        ("matches without an index", 1000),
        ("matches during the indexing", 1000),
        ("matches with an index", 1000),
        ("record with both layouts", 100),
        ("shared generation", 100),
    ];
    run_cases(20, &required, run_case);
}
