//! A worker that opens a second stream, and may no longer read the first one (R1.43).

use super::super::queue::StreamOrigin;
use super::ended_streams::record_run;
use super::*;

fn open(hub: &mut HubQueue, id: u64, (client, opened): (&str, i64), credit: usize) {
    let origin = Some(StreamOrigin { client: client.into(), opened });
    hub.at(SECOND)
        .open_stream(id, StreamOffer { credit: [credit; 3], origin, ..Default::default() });
}

fn send(hub: &mut HubQueue, number: u64, second: i64) {
    hub.mark_ready(activity(number), class(), WallTime(0));
    assert!(lease_next_item(hub, second * SECOND, number, number as i32).is_some());
}

#[test]
fn the_older_stream_of_a_client_ends_when_its_item_is_overdue() {
    for (second, is_doubted) in [(("c", 6), true), (("c", 4), false), (("other", 6), false)] {
        for is_sent_first in [true, false] {
            let mut hub = hub();
            open(&mut hub, 1, ("c", 5), 1);
            record_run(&mut hub, 1);
            if is_sent_first {
                send(&mut hub, 1, 1);
            }
            open(&mut hub, 2, second, 0);
            if !is_sent_first {
                send(&mut hub, 1, 1);
            }
            assert_eq!(hub.deadline(), is_doubted.then_some(61 * SECOND));
            hub.at(61 * SECOND).process_deadlines();
            assert_eq!(hub.events.len(), usize::from(is_doubted));
            assert!(hub.events.iter().all(|it| matches!(it, Event::UnreadStream(1))));
            assert_eq!(assign(&mut hub, 61 * SECOND, 9), None, "the stream gets nothing more");
        }
    }
}

#[test]
fn only_the_result_of_a_later_item_ends_the_doubt() {
    let mut hub = hub();
    open(&mut hub, 1, ("c", 0), 1);
    send(&mut hub, 1, 0);
    open(&mut hub, 2, ("c", 1), 0);
    for (number, is_doubted) in [(1, true), (2, false)] {
        hub.claim(&activity(number), number);
        hub.at(2 * SECOND).end_delivery(&activity(number), number, Cause::Done);
        send(&mut hub, number + 1, 2);
        assert_eq!(hub.deadline().is_some(), is_doubted);
    }
}
