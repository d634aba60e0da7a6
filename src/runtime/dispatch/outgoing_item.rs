//! A work item on its way to a worker.
//!
//! The beginning of a long history is already encoded, in a few blocks. Copying a block costs much less than encoding
//! its events again for each turn.

use bytes::{BufMut, Bytes};
use durahub_proto::wire;
use durahub_proto::wire::work_item::Request;
use prost::Message as _;
use prost::encoding::{self, WireType};

/// The field `WorkItem.orchestratorRequest`.
const TURN_FIELD: u32 = 1;
/// The field `OrchestratorRequest.pastEvents`.
const PAST_EVENTS_FIELD: u32 = 3;

/// A work item, and the encoded beginning of its history.
pub struct OutgoingItem {
    pub(crate) message: Box<wire::WorkItem>,
    /// Results of [`encode_events`]. Their events precede the past events of `message`. Only a turn has blocks.
    pub(crate) blocks: Vec<Bytes>,
}

/// Encodes history events as past events of a turn.
pub(super) fn encode_events(events: &[Bytes], block: &mut Vec<u8>) {
    encoding::bytes::encode_repeated(PAST_EVENTS_FIELD, events, block);
}

/// Returns each event of a block with its length prefix, but without the key of its field.
pub(super) fn split_events(mut block: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (_key, field) = block.split_first()?;
        let length = prost::decode_length_delimiter(field).expect("a block is valid");
        let (event, rest) = field.split_at(prost::length_delimiter_len(length) + length);
        block = rest;
        Some(event)
    })
}

/// The number of bytes that [`encode_events`] writes.
pub(super) fn encoded_events_len(events: &[Bytes]) -> usize {
    encoding::bytes::encoded_len_repeated(PAST_EVENTS_FIELD, events)
}

impl From<wire::WorkItem> for OutgoingItem {
    fn from(message: wire::WorkItem) -> Self {
        OutgoingItem { message: Box::new(message), blocks: Vec::new() }
    }
}

impl OutgoingItem {
    /// Returns the turn, and its encoded length with the blocks. `None` if the item has no blocks.
    fn turn_with_blocks(&self) -> Option<(&wire::OrchestratorRequest, usize)> {
        match &self.message.request {
            Some(Request::OrchestratorRequest(turn)) if !self.blocks.is_empty() => {
                Some((turn, turn.encoded_len() + self.blocks.iter().map(Bytes::len).sum::<usize>()))
            }
            _ => None,
        }
    }

    /// Whether the worker must request the history separately.
    pub(super) fn streams_history(&self) -> bool {
        matches!(&self.message.request, Some(Request::OrchestratorRequest(turn)) if turn.requires_history_streaming)
    }

    /// Whether the worker should have the history in memory (R10.18).
    pub(super) fn continues_session(&self) -> bool {
        matches!(&self.message.request, Some(Request::OrchestratorRequest(turn)) if !turn.previous_token.is_empty())
    }

    pub fn encoded_len(&self) -> usize {
        let with_prefix = |length: usize| length + prost::length_delimiter_len(length);
        let of_blocks = self
            .turn_with_blocks()
            .map_or(0, |(turn, length)| with_prefix(length) - with_prefix(turn.encoded_len()));
        self.message.encoded_len() + of_blocks
    }

    /// Writes one `WorkItem`. It has a single field for the turn, because some SDKs do not merge repeated messages.
    pub fn encode(mut self, buffer: &mut impl BufMut) {
        if let Some((turn, length)) = self.turn_with_blocks() {
            encoding::encode_key(TURN_FIELD, WireType::LengthDelimited, buffer);
            encoding::encode_varint(length as u64, buffer);
            self.blocks.iter().for_each(|block| buffer.put_slice(block));
            turn.encode_raw(buffer);
            self.message.request = None;
        }
        self.message.encode_raw(buffer);
    }

    pub(super) fn into_bytes(self) -> Bytes {
        let mut bytes = Vec::with_capacity(self.encoded_len());
        self.encode(&mut bytes);
        bytes.into()
    }

    /// Returns the message with its whole history.
    pub(super) fn into_message(self) -> wire::WorkItem {
        if self.blocks.is_empty() {
            return *self.message;
        }
        wire::WorkItem::decode(self.into_bytes()).expect("an encoded item is valid")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn turn(past_events: &[Bytes]) -> wire::WorkItem {
        let request = wire::OrchestratorRequest {
            instance_id: "a".into(),
            past_events: past_events.to_vec(),
            new_events: vec!["new".into()],
            ..wire::OrchestratorRequest::for_worker()
        };
        let request = Some(Request::OrchestratorRequest(request));
        wire::WorkItem { request, completion_token: "token".into() }
    }

    #[test]
    fn blocks_give_the_same_message_as_single_events() {
        let block = |events: &[Bytes]| {
            let mut block = Vec::new();
            encode_events(events, &mut block);
            assert_eq!(block.len(), encoded_events_len(events));
            Bytes::from(block)
        };
        // The length of the turn needs one, two and three bytes.
        for size in [1, 100, 10_000] {
            let events: Vec<Bytes> = (0..5).map(|index| vec![index; size].into()).collect();
            let blocks = vec![block(&events[..2]), block(&events[2..4])];
            let item = OutgoingItem { blocks, ..turn(&events[4..]).into() };
            let length = item.encoded_len();
            let bytes = item.into_bytes();
            assert_eq!([length, bytes.len()], [turn(&events).encoded_len(); 2]);
            assert_eq!(wire::WorkItem::decode(bytes), Ok(turn(&events)));
        }
    }
}
