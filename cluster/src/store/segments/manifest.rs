//! The file `manifest` names the segments of the log. With this file, a start finds out that a segment is missing.
//!
//! No frame can be read without the random number in this file. So each start stores a copy, which replaces a lost or
//! damaged manifest.

use std::hash::{BuildHasher as _, RandomState};
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};

use crate::hash::mix;
use crate::store::damaged;
use crate::store::files::{has_content, replace_file};

const NAME: &str = "manifest";
const COPY: &str = "manifest.copy";

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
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

    pub(super) fn read(directory: &Path) -> io::Result<Self> {
        Self::read_file(&directory.join(NAME))
            .or_else(|error| Self::from_copy(directory).ok_or(error))
    }

    fn read_file(path: &Path) -> io::Result<Self> {
        match serde_json::from_slice::<(Self, u64)>(&fs::read(path)?) {
            Ok((manifest, checksum)) if checksum == manifest.checksum() => Ok(manifest),
            _ => Err(damaged(format!("the file {} is damaged", path.display()))),
        }
    }

    /// The copy names the segments of the last start. The directory shows which segments exist now.
    fn from_copy(directory: &Path) -> Option<Self> {
        let copy = Self::read_file(&directory.join(COPY)).ok()?;
        let number = |name: &str| name.strip_suffix(".segment")?.parse().ok();
        let files = fs::read_dir(directory).ok()?;
        let numbers: Vec<u64> =
            files.filter_map(|file| number(file.ok()?.file_name().to_str()?)).collect();
        let (first, last) = (*numbers.iter().min()?, *numbers.iter().max()?);
        Some(Self { first: first.max(copy.first), last: last.max(copy.last), ..copy })
    }

    pub(super) fn write(&self, directory: &Path) -> io::Result<()> {
        self.write_file(directory, NAME)
    }

    /// Writes the manifest and its copy, if they differ from this value.
    pub(super) fn repair(&self, directory: &Path) -> io::Result<()> {
        let differs = |name: &&str| Self::read_file(&directory.join(name)).ok() != Some(*self);
        [NAME, COPY]
            .into_iter()
            .filter(differs)
            .try_for_each(|name| self.write_file(directory, name))
    }

    fn write_file(&self, directory: &Path, name: &str) -> io::Result<()> {
        replace_file(directory, name, &serde_json::to_vec(&(self, self.checksum()))?)
    }

    fn checksum(&self) -> u64 {
        mix(self.tag(self.first, self.segment_bytes) ^ self.last)
    }

    /// The tag of the frame that begins at `offset` in a segment.
    pub(super) fn tag(&self, segment: u64, offset: usize) -> u64 {
        mix(mix(self.salt ^ segment) ^ offset as u64)
    }
}

pub(super) fn segment_path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:010}.segment"))
}

/// Returns the first missing file of the log in `directory`. Changes nothing.
pub(crate) fn missing_file(directory: &Path) -> io::Result<Option<PathBuf>> {
    let manifest = match Manifest::read(directory) {
        Err(_) if !has_content(&directory.join(NAME))? => return Ok(Some(directory.join(NAME))),
        manifest => manifest?,
    };
    for path in (manifest.first..=manifest.last).map(|number| segment_path(directory, number)) {
        if !has_content(&path)? {
            return Ok(Some(path));
        }
    }
    Ok(None)
}
