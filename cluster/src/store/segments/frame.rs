//! Format of a frame: the changes that one sync makes durable.
//!
//! ```text
//! frame    tag:u64 length:u32 crc:u32, then `length` bytes of changes
//! change   key length:u16 value length:u16 key value       (the value length 0xffff deletes the key)
//! ```
//!
//! Numbers are little-endian. The CRC-32 covers tag, length and changes. The tag is a hash of the frame's position and
//! of a random number of the log. So a frame is valid only at its own position, and a payload cannot imitate a frame.

use std::io;
use std::ops::Range;

use bytes::Buf as _;

use crate::store::corrupt;

pub(super) const HEADER_BYTES: usize = 16;
const CRC_OFFSET: usize = 12;
const DELETED: u16 = u16::MAX;

/// Collects the changes of one frame.
pub(super) struct FrameBuilder(Vec<u8>);

impl Default for FrameBuilder {
    fn default() -> Self {
        let mut frame = Vec::with_capacity(8 << 10);
        frame.resize(HEADER_BYTES, 0);
        Self(frame)
    }
}

impl FrameBuilder {
    pub(super) fn is_empty(&self) -> bool {
        self.0.len() == HEADER_BYTES
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// Adds a change. Returns the position of the value in the frame, or `None` for a deletion.
    pub(super) fn push(&mut self, key: &[u8], value: Option<&[u8]>) -> Option<Range<usize>> {
        self.0.extend((key.len() as u16).to_le_bytes());
        self.0.extend(value.map_or(DELETED, |value| value.len() as u16).to_le_bytes());
        self.0.extend_from_slice(key);
        let start = self.0.len();
        self.0.extend_from_slice(value?);
        Some(start..self.0.len())
    }

    pub(super) fn finish(self, tag: u64) -> Vec<u8> {
        let mut frame = self.0;
        let length = (frame.len() - HEADER_BYTES) as u32;
        frame[..8].copy_from_slice(&tag.to_le_bytes());
        frame[8..CRC_OFFSET].copy_from_slice(&length.to_le_bytes());
        let crc = checksum(&frame);
        frame[CRC_OFFSET..HEADER_BYTES].copy_from_slice(&crc.to_le_bytes());
        frame
    }
}

fn checksum(frame: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&frame[..CRC_OFFSET]);
    crc.update(&frame[HEADER_BYTES..]);
    crc.finalize()
}

/// Returns the frame at the beginning of `bytes`, if the frame is complete and has this tag.
pub(super) fn read(bytes: &[u8], tag: u64) -> Option<&[u8]> {
    let mut header = bytes.get(..HEADER_BYTES)?.strip_prefix(&tag.to_le_bytes())?;
    let frame = bytes.get(..HEADER_BYTES + header.get_u32_le() as usize)?;
    (checksum(frame) == header.get_u32_le()).then_some(frame)
}

/// Visits the key of each change, together with the result that [`FrameBuilder::push`] had for this change.
pub(super) fn visit_changes(
    frame: &[u8],
    mut visit: impl FnMut(&[u8], Option<Range<usize>>),
) -> io::Result<()> {
    let mut end = HEADER_BYTES;
    let mut take = |length: u16| {
        let range = end..end + usize::from(length);
        end = range.end;
        if end <= frame.len() { Ok(range) } else { Err(corrupt("log frame")) }
    };
    while let Ok(lengths) = take(4) {
        let mut lengths = &frame[lengths];
        let key = take(lengths.get_u16_le())?;
        let value = Some(lengths.get_u16_le()).filter(|length| *length != DELETED);
        visit(&frame[key], value.map(&mut take).transpose()?);
    }
    Ok(())
}
