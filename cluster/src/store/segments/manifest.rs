//! The file `manifest` names the segments of the log. With this file, a start finds out that a segment is missing.

use std::hash::{BuildHasher as _, RandomState};
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};

use crate::hash::mix;
use crate::store::damaged;
use crate::store::files::{has_content, replace_file};

const NAME: &str = "manifest";

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// Numbers of the oldest and of the newest segment.
    pub(super) first: u64,
    pub(super) last: u64,
    /// Minimum length of each segment file.
    pub(super) segment_bytes: usize,
    /// Random number for the tags of the frames.
    salt: u64,
}

impl Manifest {
    pub(super) fn new(segment_bytes: usize) -> Self {
        Self { first: 1, last: 1, segment_bytes, salt: RandomState::new().hash_one(()) }
    }

    pub(super) fn read(folder: &Path) -> io::Result<Self> {
        let path = folder.join(NAME);
        match serde_json::from_slice::<(Self, u64)>(&fs::read(&path)?) {
            Ok((manifest, checksum)) if checksum == manifest.checksum() => Ok(manifest),
            _ => Err(damaged(format!("the file {} is damaged", path.display()))),
        }
    }

    pub(super) fn write(&self, folder: &Path) -> io::Result<()> {
        replace_file(folder, NAME, &serde_json::to_vec(&(self, self.checksum()))?)
    }

    fn checksum(&self) -> u64 {
        mix(self.tag(self.first, self.segment_bytes) ^ self.last)
    }

    /// The tag of the frame that begins at `offset` in a segment.
    pub(super) fn tag(&self, segment: u64, offset: usize) -> u64 {
        mix(mix(self.salt ^ segment) ^ offset as u64)
    }
}

pub(super) fn segment_path(folder: &Path, number: u64) -> PathBuf {
    folder.join(format!("{number:010}.segment"))
}

/// Returns the first missing file of the log in `folder`. Changes nothing.
pub(crate) fn missing_file(folder: &Path) -> io::Result<Option<PathBuf>> {
    if !has_content(&folder.join(NAME))? {
        return Ok(Some(folder.join(NAME)));
    }
    let manifest = Manifest::read(folder)?;
    for path in (manifest.first..=manifest.last).map(|number| segment_path(folder, number)) {
        if !has_content(&path)? {
            return Ok(Some(path));
        }
    }
    Ok(None)
}
