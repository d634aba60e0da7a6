//! Changes with a key (R10.10), and the custom status after continue-as-new (R10.11).

use OrchestrationStatus::{Completed, ContinuedAsNew, Pending};

use super::*;
use crate::command::{CompleteTurn, Keyed, Purge, PurgeTarget};
use crate::tests::repartition::{metadata, repartition};
use crate::tests::seeds::{Counts, Random, run_cases};

fn keyed(change: Command, request_key: RequestKey) -> Command {
    Command::Keyed(Box::new(Keyed { at: key("o"), key: request_key, change: Some(change) }))
}

fn change(number: usize) -> Command {
    let targets = vec![PurgeTarget { instance: "o".into(), generation: 0 }];
    match number % 5 {
        0 => start(start_request("o")),
        1 => terminate("o", None, false),
        2 => suspend("o", None),
        3 => resume("o", None),
        _ => Command::Purge(Purge { hub: HUB, targets, ..Default::default() }),
    }
}

/// One partition gets repeated changes with keys. The other one gets each change until it has accepted it, without a key.
fn case(seed: u64) -> Counts {
    let mut random = Random(seed);
    let mut counts = Counts::default();
    let [mut with_keys, mut without_keys] = [partition(), partition()];
    let mut replies = BTreeMap::new();
    for _ in 0..100 {
        let number = random.index(40);
        let outcome =
            with_keys.propose(keyed(change(number), request_key(&number.to_string(), "")));
        if let Some(first) = replies.get(&number) {
            assert!(!outcome.has_changes());
            assert_eq!(outcome.result.as_ref(), Ok(first));
            counts.add("repeated purge", (*first == Reply::Purged { count: 1 }).into());
        } else {
            assert_eq!(outcome.result, without_keys.propose(change(number)).result);
            replies.extend(outcome.result.map(|reply| (number, reply)));
        }
        let end = *random.pick(&[None, Some(Completed), Some(ContinuedAsNew)]);
        let statuses = [&mut with_keys, &mut without_keys].map(|partition| {
            if partition.next_turn("o").is_some() {
                partition.run_turn("o", end);
            }
            read::head(&partition.rows, &key("o")).map(|it| it.status())
        });
        assert_eq!(statuses[0], statuses[1]);
        if random.below(30) == 0 {
            with_keys = repartition(&[&metadata(), &with_keys], 1, &[]).unwrap().remove(1);
            with_keys.command_set = command::COMMAND_SET;
        }
    }
    assert_eq!(with_keys.check_keys(), replies.len() as u64);
    with_keys.wait(61);
    assert_eq!(with_keys.check_keys(), 0);
    with_keys.check_replay();
    counts
}

#[test]
fn each_change_counts_once_and_never_reaches_a_later_run() {
    run_cases(100, &[("repeated purge", 50)], case);
}

#[test]
fn a_change_without_room_for_its_key_is_applied() {
    let mut partition = partition();
    for (id, number) in [("a", 0), ("b", 1), ("c", 0)] {
        let key = RequestKey { max_keys: 1, ..request_key(id, "") };
        assert!(partition.propose(keyed(change(number), key)).has_changes());
    }
    assert_eq!((partition.state("o").orchestration_status(), partition.check_keys()), (Pending, 1));
}

#[test]
fn a_frozen_task_hub_answers_only_a_known_key() {
    let mut partition = partition();
    let first = partition.propose(keyed(change(0), request_key("a", ""))).result;
    partition.propose(Command::SetFrozen(SetFrozen { hub: HUB, is_frozen: true }));
    assert_eq!(partition.propose(keyed(change(0), request_key("a", ""))).result, first);
    let other = partition.propose(keyed(change(1), request_key("b", ""))).result;
    assert_eq!(other, Err(Rejection::HubFrozen));
}

#[test]
fn the_next_custom_status_applies_only_to_a_first_turn_without_one() {
    let mut partition = partition();
    partition.start(start_request("o"));
    for (own, next, continues, expected) in [
        (Some("a"), Some("b"), true, Some("a")),
        (None, Some("ignored"), false, Some("b")),
        (None, None, false, None),
        (None, Some("b"), true, None),
        (Some("c"), None, true, Some("c")),
        (None, None, false, None),
    ] {
        partition.raise_event("o", "e");
        let turn = CompleteTurn {
            turn: partition.next_turn("o").unwrap().id,
            actions: continues.then(|| action(1, complete(ContinuedAsNew))).into_iter().collect(),
            custom_status: own.map(Into::into),
            next_custom_status: next.map(Into::into),
            ..Default::default()
        };
        assert!(partition.propose(Command::CompleteTurn(turn)).is_ok());
        assert_eq!(partition.state("o").custom_status, expected.map(Into::into));
    }
}
