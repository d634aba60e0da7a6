//! Reads a segment at the start of the node, and distinguishes a torn write from damage.
//!
//! The log writes a frame only after the previous frame is synced. So a crash can tear only the last frame of the
//! newest segment, and no client was told that this frame is durable. Every other invalid frame is damage. The node
//! then refuses to start, because the frame may have contained a vote.

use std::ops::Range;
use std::path::Path;
use std::{fs, io};

use super::frame;
use super::index::{Index, Location};
use super::manifest::{Manifest, segment_path};
use crate::store::damaged;

/// The end of a segment.
#[derive(Default)]
pub(super) struct SegmentEnd {
    pub(super) last_frame: Vec<u8>,
    /// The bytes of a torn write. The range begins after the last frame, and is empty if no write is torn.
    pub(super) torn: Range<usize>,
}

/// Adds the changes in a segment to `index`.
pub(super) fn read_segment(
    directory: &Path,
    manifest: &Manifest,
    number: u64,
    index: &mut Index,
) -> io::Result<SegmentEnd> {
    let path = segment_path(directory, number);
    let bytes = fs::read(&path)?;
    let frame_at = |offset| frame::read(&bytes[offset..], manifest.tag(number, offset));
    let (mut end, mut last_frame) = (0, &[][..]);
    while let Some(frame) = frame_at(end).filter(|frame| frame.len() > frame::HEADER_BYTES) {
        frame::visit_changes(frame, |key, value| {
            let location = value.map(|at| Location::of(&frame[at.clone()], number, end + at.start));
            index.set(key.to_vec(), location);
        })?;
        (end, last_frame) = (end + frame.len(), frame);
    }
    let torn = end..end + written_length(&bytes[end..]);
    let is_intact = match number == manifest.last {
        true => {
            bytes.len() >= manifest.segment_bytes
                && torn.clone().skip(1).all(|at| frame_at(at).is_none())
        }
        // An empty frame ends each older segment.
        false => frame_at(end).is_some(),
    };
    if !is_intact {
        return Err(damaged(format!("the file {} is damaged after byte {end}", path.display())));
    }
    Ok(SegmentEnd { last_frame: last_frame.to_vec(), torn })
}

/// Length of `bytes` without the pages of zeros at the end.
fn written_length(bytes: &[u8]) -> usize {
    static ZEROS: [u8; 4096] = [0; 4096];
    let last = bytes.chunks(ZEROS.len()).rposition(|page| !ZEROS.starts_with(page));
    last.map_or(0, |page| bytes.len().min((page + 1) * ZEROS.len()))
}
