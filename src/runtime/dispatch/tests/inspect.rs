//! What operators see of a queue: the state of work items, and work that no worker accepts.

use durahub_proto::wire;

use super::*;
use crate::dispatch::queue::WorkItemFilter;

fn named(name: &str) -> WorkClass {
    WorkClass::new(name, "")
}

/// A worker stream that accepts only the activity `name`.
fn stream_for(hub: &mut HubQueue, id: u64, name: &str) {
    let activities = vec![wire::ActivityFilter { name: name.into(), ..Default::default() }];
    let filters = wire::WorkItemFilters { activities, ..Default::default() };
    let (filter, credit) = (WorkItemFilter::new(Some(filters)), [1; WorkKind::COUNT]);
    hub.open_stream(id, StreamOffer { filter, credit, ..Default::default() });
}

#[test]
fn work_that_no_stream_accepts_is_found_with_its_age() {
    let mut hub = hub();
    hub.mark_ready(activity(1), named("Ship"), WallTime(7));
    hub.mark_ready(activity(2), named("ship"), WallTime(5));
    hub.mark_ready(activity(3), named("Charge"), WallTime(3));
    hub.mark_ready(turn("a"), named("Order"), WallTime(9));
    let groups = |hub: &HubQueue, limit| -> Vec<_> {
        let groups = hub.unclaimed(limit).into_iter();
        groups.map(|group| (group.class.name, group.waiting, group.since.0)).collect()
    };
    let group = |name: &str, waiting, since| (name.to_owned(), waiting, since);
    let all = [group("charge", 1, 3), group("ship", 2, 5), group("order", 1, 9)];
    assert_eq!(groups(&hub, 9), all, "no worker is connected");
    assert_eq!(groups(&hub, 1), all[..1]);
    for id in [1, 2] {
        stream_for(&mut hub, id, "Charge");
    }
    assert_eq!(groups(&hub, 9), all[1..]);
    stream(&mut hub, 3, 1);
    assert_eq!(groups(&hub, 9), []);
}

#[test]
fn the_status_of_an_item_names_its_worker_stream() {
    let mut hub = hub();
    assert_eq!(hub.item_status(&activity(1)), None);
    hub.mark_ready(activity(1), named("Ship"), WallTime(5));
    stream_for(&mut hub, 1, "Charge");
    let status = hub.item_status(&activity(1)).unwrap();
    assert_eq!((status.leased_to, status.since.0, status.accepting), (None, 5, 0));
    stream_for(&mut hub, 2, "Ship");
    assert_eq!(assign(&mut hub, 8, 1), Some((activity(1), 2)));
    let status = hub.item_status(&activity(1)).unwrap();
    assert_eq!((status.leased_to, status.since.0, status.accepting), (Some(2), 8, 1));
    hub.at(9).end_delivery(&activity(1), 1, Cause::Abandoned);
    let status = hub.item_status(&activity(1)).unwrap();
    assert_eq!((status.leased_to, status.since.0, status.abandoned), (None, 5, 1));
}
