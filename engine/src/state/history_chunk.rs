//! Format of history rows. A row is a list of encoded history events. The length of each event stands before the event.
//!
//! A turn appends one row. The engine sends the events of a row to workers without decoding them. When an orchestration
//! with a short history completes, the engine concatenates its rows.

use bytes::{Buf, Bytes};
use prost::encoding::{decode_varint, encode_varint};

/// Encodes a history row.
pub(crate) fn encode_chunk(events: &[Bytes]) -> Bytes {
    let length = |event: &Bytes| prost::length_delimiter_len(event.len()) + event.len();
    let mut row = Vec::with_capacity(events.iter().map(length).sum());
    for event in events {
        encode_varint(event.len() as u64, &mut row);
        row.extend_from_slice(event);
    }
    row.into()
}

/// Iterates over the encoded events of a history row, without copying them.
pub(crate) struct ChunkEvents(Bytes);

impl ChunkEvents {
    /// Creates an iterator over the events of `row`.
    pub(crate) fn of(row: Bytes) -> ChunkEvents {
        ChunkEvents(row)
    }
}

impl Iterator for ChunkEvents {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if self.0.is_empty() {
            return None;
        }
        let length = decode_varint(&mut self.0).expect("a stored history row is complete") as usize;
        Some(self.0.copy_to_bytes(length))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_come_back_in_order() {
        let events = [Bytes::from_static(b"one"), Bytes::new(), Bytes::from(vec![7; 300])];

        assert_eq!(ChunkEvents::of(encode_chunk(&events)).collect::<Vec<_>>(), events);
        assert_eq!(ChunkEvents::of(Bytes::new()).next(), None);
    }
}
