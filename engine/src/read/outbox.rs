//! Reads the outbox, and the position of the last applied message from each sending partition.

use bytes::Bytes;
use prost::Message as _;

use crate::state::tables::{DELIVERED, OUTBOX};
use crate::state::{DeliveredRecord, InstanceKey, Position};
use crate::view::{View, continue_if};

/// Receiver of a message. This type has only some fields of `MessageRecord`, so that a scan of the outbox does not
/// decode the content of the messages.
#[derive(Clone, PartialEq, prost::Message)]
struct MessageHeader {
    #[prost(uint32, tag = "2")]
    hub: u32,
    #[prost(string, tag = "3")]
    instance: String,
    #[prost(uint32, tag = "40")]
    partition: u32,
}

/// Returns the positions and receivers of at most `limit` outbox messages after the position `after`, the oldest
/// first.
pub fn outbox_after(
    view: &dyn View,
    after: Option<Position>,
    limit: usize,
) -> Vec<(Position, InstanceKey)> {
    outbox_receivers(view, after, limit)
        .into_iter()
        .map(|(position, to, _)| (position, to))
        .collect()
}

/// Like [`outbox_after`], with the number of the partition for each message that is addressed to a whole partition.
pub fn outbox_receivers(
    view: &dyn View,
    after: Option<Position>,
    limit: usize,
) -> Vec<(Position, InstanceKey, Option<u32>)> {
    let mut waiting = Vec::new();
    OUTBOX.with(()).after(after).scan(view, &mut |key, value| {
        let head = MessageHeader::decode(value).expect("a stored record is valid");
        let partition = Some(head.partition).filter(|partition| *partition > 0);
        let to = InstanceKey::new(head.hub, head.instance);
        waiting.extend(OUTBOX.parse(key).map(|position| (position, to, partition)));
        continue_if(waiting.len() < limit)
    });
    waiting
}

/// Returns the encoded message at a position of the outbox. `None` if the message was delivered and deleted.
pub fn message(view: &dyn View, position: Position) -> Option<Bytes> {
    view.get(&OUTBOX.key(position))
}

/// Returns the position of the last applied message from the partition `from`.
pub fn delivered(view: &dyn View, from: u32) -> Option<Position> {
    DELIVERED.get(view, from).map(DeliveredRecord::position)
}
