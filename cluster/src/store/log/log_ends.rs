//! Records how far each Raft log was synced, in a small file beside the database.
//!
//! If the last frames of the log files are damaged, a start drops them. That looks like a normal crash, which loses
//! only unsynced writes. The `log-ends` file reveals when synced log entries were lost too. The node may already have
//! acknowledged those entries.
//!
//! The file is written after each sync of the log, and is not synced itself. So after a power failure, it may name an
//! earlier end than the log has. It never names a later end.
//!
//! Older versions delete this file when they open the database. So if the file exists, no older version has changed the
//! rows since their checksums were written ([`StateRows::verify`](crate::store::state::rows::StateRows::verify)).

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _};
use std::path::Path;

use crate::hash::mix;
use crate::host;
use crate::platform::FileExt as _;
use crate::store::damaged;
use crate::store::files::{self, sync_dir};

/// Bytes per group in the file. A slot holds two little-endian numbers: the index after the last synced log entry, and
/// a checksum of that index.
const SLOT: usize = 16;

/// How far the Raft log of each group was synced. Without a file, the values are kept only in memory.
#[derive(Default)]
pub(crate) struct LogEnds {
    /// Content of the file: one slot per group. A slot with a wrong check value means that the end is unknown.
    slots: Vec<u8>,
    file: Option<File>,
}

impl LogEnds {
    /// Reads the file `path` if it exists.
    pub(crate) fn open(&mut self, path: &Path) -> io::Result<()> {
        match files::open(path, OpenOptions::new().read(true).write(true)) {
            Ok(mut file) => {
                self.slots.clear();
                file.read_to_end(&mut self.slots)?;
                self.file = Some(file);
                Ok(())
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Creates the file `path` if it does not exist. Before this call, the rows of all groups must have checksums, and
    /// the database must be synced.
    pub(crate) fn create(&mut self, path: &Path) -> io::Result<()> {
        if self.file.is_none() {
            self.file = Some(File::create(path)?);
            self.write()?;
            self.sync()?;
            path.parent().map_or(Ok(()), sync_dir)?;
        }
        Ok(())
    }

    /// Whether the file exists.
    pub(crate) fn has_file(&self) -> bool {
        self.file.is_some()
    }

    /// Fails if a starting replica has lost synced log entries. `end` is the index after the last entry that the
    /// replica has in its log or has applied.
    pub(crate) fn check(&mut self, group: u32, end: u64) -> io::Result<()> {
        let synced = self.get(group);
        if end < synced {
            let text = format!("the log entries {end} to {} are missing", synced - 1);
            return Err(damaged(text));
        }
        self.set(group, end);
        Ok(())
    }

    /// Stores the new ends of some logs. Each pair is a group and the log index after its last entry. These entries must
    /// be synced already.
    pub(crate) fn record(&mut self, ends: &[(u32, u64)]) -> io::Result<()> {
        ends.iter().for_each(|(group, end)| self.set(*group, *end));
        if ends.is_empty() { Ok(()) } else { self.write() }
    }

    /// Forgets the end of a log. Must be called before the last entries of the log are deleted.
    pub(crate) fn forget(&mut self, group: u32) -> io::Result<()> {
        if self.get(group) == 0 {
            return Ok(());
        }
        self.set(group, 0);
        self.write()?;
        self.sync()
    }

    /// Returns the stored end of a log, or 0 if it is unknown.
    fn get(&self, group: u32) -> u64 {
        let (slots, _) = self.slots.as_chunks::<SLOT>();
        let slot = slots.get(group as usize).copied().unwrap_or_default();
        let end = u128::from_le_bytes(slot) as u64;
        if slot == encode(group, end) { end } else { 0 }
    }

    fn set(&mut self, group: u32, end: u64) {
        let at = group as usize * SLOT;
        if self.slots.len() < at + SLOT {
            self.slots.resize(at + SLOT, 0);
        }
        self.slots[at..at + SLOT].copy_from_slice(&encode(group, end));
    }

    fn write(&self) -> io::Result<()> {
        self.file.as_ref().map_or(Ok(()), |file| file.write_all_at(&self.slots, 0))
    }

    fn sync(&self) -> io::Result<()> {
        self.file.as_ref().map_or(Ok(()), host::sync_data)
    }
}

fn encode(group: u32, end: u64) -> [u8; SLOT] {
    let check = mix(end ^ u64::from(group + 1) << 40);
    (u128::from(check) << 64 | u128::from(end)).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(path: &Path) -> LogEnds {
        let mut ends = LogEnds::default();
        ends.open(path).unwrap();
        ends
    }

    #[test]
    fn shorter_logs_are_found_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ends");
        let mut ends = open(&path);
        assert!(!ends.has_file());
        // `create` also writes the log ends that were set before the file existed.
        ends.check(1, 5).unwrap();
        ends.create(&path).unwrap();
        ends.record(&[(3, 7), (1, 6)]).unwrap();

        let mut ends = open(&path);
        assert!(ends.has_file());
        let error = ends.check(1, 4).unwrap_err();
        assert!(crate::store::is_damaged(&error));
        assert_eq!(error.to_string(), "the log entries 4 to 5 are missing");
        ends.check(1, 6).unwrap();
        ends.check(2, 0).unwrap();
        ends.check(3, 9).unwrap();
        ends.forget(1).unwrap();
        open(&path).check(1, 0).unwrap();
    }

    #[test]
    fn damaged_slot_means_that_the_end_is_unknown() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ends");
        let mut ends = LogEnds::default();
        ends.create(&path).unwrap();
        ends.record(&[(0, 7), (1, 7)]).unwrap();
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[1] ^= 1;
        std::fs::write(&path, &bytes).unwrap();
        let mut ends = open(&path);
        ends.check(0, 0).unwrap();
        ends.check(1, 0).unwrap_err();
        // A copy of the file can be incomplete.
        std::fs::write(&path, &bytes[..20]).unwrap();
        open(&path).check(1, 0).unwrap();
    }
}
