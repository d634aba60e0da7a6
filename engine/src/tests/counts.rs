//! Tests that the stored counts equal the instances, and that the reads of a dashboard page do not grow with them.

#![allow(clippy::disallowed_types, reason = "the test draws its commands from a fixed seed")]

use super::counting_partition::CountingPartition;
use super::*;
use crate::Reply;
use crate::command::{ClearHub, CountInstances, Purge, PurgeTarget, Restart};
use crate::read::{
    CountsAnswer, GetCounts, GetDetails, GetListedStates, ListFilter, ListInstances, ListOrder,
    Query as _,
};
use crate::state::tables::{HUB_COUNTS, INSTANCES, NAME_COUNTS};

/// Returns whether all instances are counted.
fn count_some(partition: &mut CountingPartition) -> bool {
    partition.apply(Command::CountInstances(CountInstances {})).0
        == Ok(Reply::Progress { done: true })
}

/// Starts, ends, suspends, rewinds, restarts and purges instances all over the range of ids.
fn change_instances(partition: &mut CountingPartition, rng: &mut fastrand::Rng) {
    use OrchestrationStatus::{Completed, ContinuedAsNew, Failed};
    for _ in 0..3000 {
        let instance = rng.u32(..1000).to_string();
        let command = match rng.u8(..11) {
            0..4 => start(wire::CreateInstanceRequest {
                name: format!("name-{}", rng.u8(..3)),
                ..start_request(&instance)
            }),
            4 => suspend(&instance, None),
            5 => terminate(&instance, None, false),
            6 => rewind(&instance, None),
            7 => Command::Restart(Restart { hub: HUB, instance, is_retry: false }),
            8 => Command::Purge(Purge {
                hub: HUB,
                targets: vec![PurgeTarget { instance, generation: 0 }],
                ..Default::default()
            }),
            _ => match partition::next_turn(&partition.rows, &instance, 0) {
                Some(turn) => complete_turn(
                    turn.id,
                    vec![action(1, complete([Completed, Failed, ContinuedAsNew][rng.usize(..3)]))],
                ),
                None => resume(&instance, None),
            },
        };
        let _ = partition.apply(command);
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn counts_are_exact_although_instances_change_during_the_first_scan() {
    let (mut partition, mut rng) = (CountingPartition::default(), fastrand::Rng::with_seed(1));
    change_instances(&mut partition, &mut rng);
    assert_eq!(
        GetCounts { hub: HUB }.run(&partition),
        CountsAnswer::default(),
        "older replicas must have the same rows"
    );
    let commands = (1..10).find(|_| {
        let is_done = count_some(&mut partition);
        change_instances(&mut partition, &mut rng);
        is_done
    });
    assert!(commands > Some(2), "the scan needs several commands: {commands:?}");
    assert!(count_some(&mut partition), "a further command counts nothing");

    let mut expected = CountsAnswer { is_complete: true, ..Default::default() };
    for record in INSTANCES.with(()).values(&partition) {
        expected.total.add(record.status(), 1);
        expected.names.entry(record.name().to_owned()).or_default().add(record.status(), 1);
    }
    assert_eq!(GetCounts { hub: HUB }.run(&partition), expected);

    while read::has_instances(&partition, HUB) {
        partition.apply(Command::ClearHub(ClearHub { hub: HUB })).0.unwrap();
    }
    assert!(
        HUB_COUNTS.with(()).is_empty(&partition) && NAME_COUNTS.with(()).is_empty(&partition),
        "S11"
    );
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn a_page_reads_about_as_many_rows_with_100_000_instances_as_with_1_000() {
    let mut partition = CountingPartition::default();
    count_some(&mut partition);
    let [few, many] = [0..1_000, 1_000..100_000].map(|numbers| {
        numbers.for_each(|number| partition.start(&number.to_string()));
        partition.read.set(0);
        GetCounts { hub: HUB }.run(&partition);
        GetDetails { at: key("7") }.run(&partition);
        let list = ListFilter {
            hub: HUB,
            order: ListOrder::Created.into(),
            is_root: Some(true),
            ..Default::default()
        };
        let cursors =
            ListInstances { list: list.clone(), after: None, limit: 50, newest_first: true }
                .run(&partition)
                .cursors;
        assert_eq!(
            GetListedStates { list, cursors, payloads: false, excerpts: true }
                .run(&partition)
                .states
                .len(),
            50
        );
        partition.read.get()
    });
    // The bisection for the newest instance needs seven more steps for a hundred times as many instances.
    assert!(few < 256 && many <= few + 7, "{few} and {many} rows");
}

#[test]
fn a_read_of_large_failures_ends_early() {
    let mut partition = CountingPartition::default();
    for id in ["a", "b", "c", "d"] {
        partition.start(id);
        let end = completion(OrchestrationStatus::Failed, Some(&"x".repeat(600_000)));
        partition.turn(id, vec![Action::CompleteOrchestration(end)]);
    }
    let list = ListFilter { hub: HUB, order: ListOrder::Created.into(), ..Default::default() };
    let by_error = ListFilter { error_type: Some("Other".into()), ..list.clone() };
    assert_eq!(read::list(&partition, &by_error, None, 50).reached.unwrap().instance, "b");
    let cursors = read::list(&partition, &list, None, 50).cursors;
    assert_eq!(
        GetListedStates { list, cursors, payloads: false, excerpts: true }
            .run(&partition)
            .states
            .len(),
        2
    );
}

#[test]
fn an_empty_hub_has_complete_counts_before_the_first_scan() {
    assert!(GetCounts { hub: HUB }.run(&CountingPartition::default()).is_complete);
}
