//! The file that lists the cold files of a group. It has the name `cold-GROUP`, and lies in the directory of the group's database.
//!
//! It contains a CRC-32 and a [`Manifest`]. Without it, all cold rows of the group would be lost, so it has a copy.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use prost::Message as _;

use super::file::{ColdFile, FileRecord};
use super::runs::{ColdRows, Merge, Run};
use crate::platform;
use crate::store::damaged;
use crate::store::files::{replace_file, sync_dir};
use crate::store::state::checksum::RowSum;

/// The stored form of [`ColdRows`].
#[derive(prost::Message)]
struct Manifest {
    #[prost(message, repeated, tag = "1")]
    runs: Vec<RunRecord>,
    #[prost(bytes, tag = "2")]
    tables: Vec<u8>,
    #[prost(message, required, tag = "3")]
    live: RowSum,
    #[prost(uint64, optional, tag = "4")]
    first_death: Option<u64>,
}

/// The stored form of a [`Run`].
#[derive(prost::Message)]
struct RunRecord {
    #[prost(message, repeated, tag = "1")]
    files: Vec<FileRecord>,
    #[prost(bytes, tag = "2")]
    from: Vec<u8>,
    #[prost(message, optional, tag = "3")]
    merge: Option<Merge>,
}

/// The names of the manifest and of its copy.
fn names(group: u32) -> [String; 2] {
    [format!("cold-{group}"), format!("cold-{group}.copy")]
}

pub(super) fn paths(directory: &Path, group: u32) -> [PathBuf; 2] {
    names(group).map(|name| directory.join(name))
}

/// Reads the manifest, and opens its files. A group without a manifest has no cold rows.
pub(super) fn read(
    directory: &Path,
    group: u32,
    open: impl Fn(FileRecord) -> io::Result<ColdFile>,
) -> io::Result<ColdRows> {
    let Some(Manifest { runs, tables, live, first_death }) = read_either(directory, group)? else {
        return Ok(ColdRows::default());
    };
    let open_run = |RunRecord { files, from, merge }| {
        let files = files.into_iter().map(|record| open(record).map(Arc::new));
        Ok(Run { files: files.collect::<io::Result<_>>()?, from, merge })
    };
    let runs = runs.into_iter().map(open_run).collect::<io::Result<_>>()?;
    Ok(ColdRows { runs, tables: tables.into_iter().collect(), live, first_death })
}

fn read_either(directory: &Path, group: u32) -> io::Result<Option<Manifest>> {
    let mut broken = None;
    for path in paths(directory, group) {
        match platform::when_released(&path, || fs::read(&path)).map(|bytes| decode(&bytes)) {
            Ok(Some(manifest)) => return Ok(Some(manifest)),
            Ok(None) => broken = broken.or(Some(path)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    broken.map_or(Ok(None), |path| {
        Err(damaged(format!("the file {} and its copy are damaged", path.display())))
    })
}

fn decode(bytes: &[u8]) -> Option<Manifest> {
    let (crc, content) = bytes.split_first_chunk()?;
    let is_intact = !content.is_empty() && crc32fast::hash(content) == u32::from_le_bytes(*crc);
    is_intact.then(|| Manifest::decode(content).ok())?
}

/// Replaces the manifest and its copy, and syncs them. After an error, each of them can be the old or the new one.
pub(super) fn write(directory: &Path, group: u32, rows: &ColdRows) -> io::Result<()> {
    if rows.tables.is_empty() {
        return remove(directory, group);
    }
    let record = |Run { files, from, merge }: &Run| {
        let files = files.iter().map(|file| file.record.clone()).collect();
        RunRecord { files, from: from.clone(), merge: *merge }
    };
    let manifest = Manifest {
        runs: rows.runs.iter().map(record).collect(),
        tables: rows.tables.iter().copied().collect(),
        live: rows.live,
        first_death: rows.first_death,
    };
    let content = manifest.encode_to_vec();
    let bytes = [&crc32fast::hash(&content).to_le_bytes()[..], &content].concat();
    names(group).iter().try_for_each(|name| replace_file(directory, name, &bytes))
}

fn remove(directory: &Path, group: u32) -> io::Result<()> {
    for path in paths(directory, group) {
        if path.exists() {
            platform::remove_file(path)?;
            sync_dir(directory)?;
        }
    }
    Ok(())
}
