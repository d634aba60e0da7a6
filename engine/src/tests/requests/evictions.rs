//! Tests of the keys that make room for a new one.

use super::*;
use crate::command::{DeliveredAnswer, Keyed, MarkDelivered};
use crate::state::KeyKind;

const DAY_SECONDS: i64 = 24 * 3600;

/// A key of four days, for a partition with room for five.
fn limited(id: &str, kind: KeyKind) -> RequestKey {
    RequestKey {
        kind: kind.into(),
        lifetime: 4 * DAY_SECONDS * SECOND,
        max_keys: 5,
        ..request_key(id, "")
    }
}

fn keyed_start(id: &str) -> Command {
    let change = Some(start(start_request(id)));
    Command::Keyed(Box::new(Keyed { at: key(id), key: limited(id, KeyKind::Start), change }))
}

/// Returns the ids of the evicted keys.
fn evicted_by(partition: &mut TestPartition, command: Command) -> Result<Vec<String>, Rejection> {
    let outcome = partition.propose(command);
    partition.check_keys();
    let ids = outcome.events.into_iter().filter_map(|event| match event {
        crate::Event::KeyExpired { id, .. } => Some(id),
        _ => None,
    });
    outcome.result.map(|_| ids.collect())
}

#[test]
fn delivered_answers_starts_and_old_keys_are_evicted_in_this_order_and_no_others() {
    let partition = &mut partition();
    let send = |id, kind| Command::SendEvent(event("o", "e", Some(limited(id, kind))));
    partition.propose(keyed_start("o"));
    partition.propose(send("fixed", KeyKind::Fixed));
    partition.propose(send("old", KeyKind::Extended));
    for id in ["undelivered", "delivered"] {
        partition.propose(call(ENTITY, limited(id, KeyKind::Generated)));
    }
    partition.run_batch(ENTITY, "answer");
    let expires = partition.now + 4 * DAY_SECONDS * SECOND;
    let answers = vec![DeliveredAnswer { at: key(ENTITY), id: "delivered".into(), expires }; 2];
    partition.propose(Command::MarkDelivered(MarkDelivered { answers }));

    partition.wait(DAY_SECONDS - 1);
    assert_eq!(evicted_by(partition, send("a", KeyKind::Extended)).unwrap(), ["delivered"]);
    assert_eq!(evicted_by(partition, send("b", KeyKind::Extended)).unwrap(), ["o"]);
    assert_eq!(evicted_by(partition, send("c", KeyKind::Extended)), Err(Rejection::TooManyKeys));
    partition.wait(1);
    assert_eq!(evicted_by(partition, keyed_start("other")), Ok(Vec::new()));
    assert_eq!(evicted_by(partition, send("c", KeyKind::Extended)).unwrap(), ["old"]);
    assert_eq!(evicted_by(partition, send("d", KeyKind::Extended)), Err(Rejection::TooManyKeys));

    partition.wait(3 * DAY_SECONDS + 2);
    assert_eq!(partition.check_keys(), 3);
    for _ in 0..3 {
        partition.propose(Command::ClearHub(ClearHub { hub: HUB }));
    }
    assert_eq!(partition.check_keys(), 0);
}
