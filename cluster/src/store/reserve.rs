//! The file `reserve` occupies the disk space that a start, a compaction or a snapshot needs, so that nothing else can take it.
//!
//! The space of the file does not count as free. So a node refuses new work early enough, whatever its watermarks are.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::platform::{self, FileExt as _};

const NAME: &str = "reserve";
const MIB: u64 = 1 << 20;
/// The start of a node with few rows needs less than this.
const MIN_BYTES: u64 = 16 * MIB;

/// Free and total bytes of the file system that contains the data directory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Disk {
    pub(crate) free: u64,
    pub(crate) total: u64,
}

impl Disk {
    /// Free bytes that are enough for one batch of rows, and for the log in the meantime.
    pub(crate) fn margin(self) -> u64 {
        (64 * MIB).min(self.total / 16)
    }

    /// Free bytes that a copy of the rows never takes.
    pub(crate) fn last_bytes(self) -> u64 {
        self.margin() / 8
    }

    /// Free bytes that are enough for a start.
    pub(crate) fn start_bytes(self) -> u64 {
        MIN_BYTES.min(self.margin())
    }
}

/// The reserve of one data directory.
#[derive(Default)]
pub(crate) struct Reserve {
    directory: PathBuf,
    /// Held while the size of the file changes.
    resizing: Mutex<()>,
    /// The size at which [`Reserve::resize`] has last aimed.
    wanted: AtomicU64,
    /// Bytes that [`Reserve::resize`] leaves in the file on a full disk.
    kept: AtomicU64,
    /// The part of the kept bytes that batches of rows and finished compactions have taken nevertheless.
    borrowed: AtomicU64,
}

impl Reserve {
    pub(crate) fn new(directory: &Path) -> Self {
        Self { directory: directory.to_owned(), ..Self::default() }
    }

    pub(crate) fn disk(&self) -> io::Result<Disk> {
        platform::disk_space(&self.directory).map(|(free, total)| Disk { free, total })
    }

    /// Disk space of the file. A copy of the file may have its length without its space.
    pub(crate) fn bytes(&self) -> u64 {
        let length = fs::metadata(self.path()).map_or(0, |file| file.len());
        length.min(platform::occupied_bytes(&self.path()).unwrap_or(0))
    }

    /// Bytes that the file will take from the free space at the next [`Reserve::resize`], if it can.
    pub(crate) fn shortfall(&self) -> u64 {
        self.wanted.load(Ordering::Relaxed).saturating_sub(self.bytes())
    }

    /// Frees the whole reserve if the disk may be too full for a start. Must be called before the start writes a file.
    pub(crate) fn release_for_start(&self) -> io::Result<()> {
        match self.bytes() > 0 && self.disk()?.free < self.bytes() {
            true => platform::remove_file(self.path()),
            false => Ok(()),
        }
    }

    /// Frees `bytes` for a compaction or a snapshot, and more if the disk is almost full.
    ///
    /// # Errors
    /// The disk is too full for the next step of a compaction.
    pub(crate) fn lend(&self, bytes: u64) -> io::Result<()> {
        let _resizing = self.resizing.lock();
        let (disk, reserved) = (self.disk()?, self.bytes());
        // Other writes wait below the whole margin, so they do not take this space.
        let bytes = bytes.max((disk.margin() / 2).saturating_sub(disk.free)).min(reserved);
        if bytes > 0 {
            open_with_length(&self.path(), reserved - bytes)?;
        }
        match disk.free + bytes < disk.last_bytes() {
            true => Err(io::Error::other("the disk has too little space for a copy of the rows")),
            false => Ok(()),
        }
    }

    /// Frees the space for one batch of rows on a full disk.
    ///
    /// Rows need several times the space of their log entries, and a follower writes them seconds after it has accepted
    /// the entries. It cannot refuse them then. A part of the file stays for a start, because another program may take all
    /// that is freed.
    pub(crate) fn lend_for_rows(&self) -> io::Result<()> {
        let _resizing = self.resizing.lock();
        let (disk, reserved) = (self.disk()?, self.bytes());
        let kept = self.kept.load(Ordering::Relaxed);
        let smallest = kept.saturating_sub(disk.margin()).max(disk.start_bytes() / 2);
        let lacking = (disk.margin() / 2).saturating_sub(disk.free);
        let bytes = reserved.saturating_sub(lacking).max(smallest);
        if bytes < reserved {
            self.count_as_borrowed(reserved, bytes);
            open_with_length(&self.path(), bytes)?;
        }
        Ok(())
    }

    /// Keeps log entries out of the kept bytes that became free when the file shrank from `before` to `after` bytes.
    pub(crate) fn count_as_borrowed(&self, before: u64, after: u64) {
        let kept = self.kept.load(Ordering::Relaxed);
        self.borrowed.fetch_add(kept.min(before).saturating_sub(after), Ordering::Relaxed);
    }

    /// Free bytes for new log entries. The borrowed space does not count, because the rows of these entries need it.
    pub(crate) fn free_for_entries(&self, disk: Disk) -> u64 {
        disk.free.saturating_sub(self.borrowed.load(Ordering::Relaxed))
    }

    /// Brings the file close to `wanted` bytes. The file grows only as long as `kept_free(total bytes)` remain free.
    ///
    /// If less than `needed_free` bytes are free, up to half of the reserve keeps the node running.
    pub(crate) fn resize(
        &self,
        wanted: u64,
        kept_free: &dyn Fn(u64) -> u64,
        needed_free: u64,
    ) -> io::Result<()> {
        let _resizing = self.resizing.lock();
        let (disk, reserved) = (self.disk()?, self.bytes());
        let wanted = wanted.max(disk.start_bytes()).next_multiple_of(MIB);
        let spare = disk.free.saturating_sub(kept_free(disk.total).max(disk.margin()));
        let mut bytes = wanted.min(reserved + spare / MIB * MIB);
        let lacking = needed_free.saturating_sub(disk.free);
        let kept = wanted / 2;
        bytes = bytes.saturating_sub(lacking).max(bytes.min(kept));
        self.wanted.store(wanted, Ordering::Relaxed);
        self.kept.store(kept, Ordering::Relaxed);
        self.borrowed.fetch_min(kept.saturating_sub(bytes), Ordering::Relaxed);
        if bytes > reserved {
            // A file that cannot grow takes no free space.
            enlarge(&self.path(), reserved, bytes, platform::allocate)
                .inspect_err(|_| self.wanted.store(reserved, Ordering::Relaxed))
        } else if bytes < reserved {
            open_with_length(&self.path(), bytes).map(drop)
        } else {
            Ok(())
        }
    }

    /// Creates a file on the same disk that disappears when it is closed.
    pub(crate) fn scratch_file(&self) -> io::Result<File> {
        let _only_user = self.resizing.lock();
        platform::create_temporary(&self.directory.join("scratch"))
    }

    fn path(&self) -> PathBuf {
        self.directory.join(NAME)
    }
}

fn open_with_length(path: &Path, bytes: u64) -> io::Result<File> {
    platform::when_released(path, || {
        let file = File::options().create(true).write(true).truncate(false).open(path)?;
        file.set_len(bytes)?;
        Ok(file)
    })
}

/// Enlarges a file from `from` to `to` bytes with `allocate`, and checks that the new part occupies space.
fn enlarge(
    path: &Path,
    from: u64,
    to: u64,
    allocate: fn(&File, u64, u64) -> io::Result<bool>,
) -> io::Result<()> {
    let file = open_with_length(path, from)?;
    // Some network file systems cannot reserve space without a write.
    if !allocate(&file, from, to)? {
        let zeros = vec![0; MIB as usize];
        let start = from.min(file.metadata()?.len());
        (start..to).step_by(zeros.len()).try_for_each(|at| file.write_all_at(&zeros, at))?;
    }
    // ZFS reports success, and leaves a sparse file.
    match platform::occupied_bytes(path)? < from.midpoint(to) {
        true => Err(io::Error::other(format!(
            "the file system sets no space aside for the file `{NAME}`; keep {} MiB of the disk free of other files",
            to.div_ceil(MIB)
        ))),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_follows_the_wanted_size_and_leaves_the_kept_space_free() {
        let dir = tempfile::tempdir().unwrap();
        let reserve = Reserve::new(dir.path());
        let resized = |wanted, kept_free: fn(u64) -> u64| {
            reserve.resize(wanted * MIB, &kept_free, 0).unwrap();
            reserve.bytes() / MIB
        };
        assert_eq!(resized(40, |total| total), 0);
        assert_eq!(reserve.shortfall(), 40 * MIB);
        assert_eq!(resized(40, |_| 0), 40);
        reserve.lend(5 * MIB).unwrap();
        assert_eq!(reserve.shortfall(), 5 * MIB);
        assert_eq!(resized(40, |total| total), 35);
        assert_eq!(resized(0, |_| 0), 16);

        assert_eq!(resized(24, |_| 0), 24);
        assert_eq!(platform::occupied_bytes(&reserve.path()).unwrap() / MIB, 24);
    }

    #[test]
    #[cfg_attr(windows, ignore = "needs sparse files")]
    fn a_sparse_copy_of_the_file_gets_its_space_again() {
        let dir = tempfile::tempdir().unwrap();
        let reserve = Reserve::new(dir.path());
        File::create(reserve.path()).unwrap().set_len(16 * MIB).unwrap();
        assert_eq!(reserve.bytes(), 0);
        reserve.resize(0, &|_| 0, 0).unwrap();
        assert_eq!(reserve.bytes(), 16 * MIB);
    }

    #[test]
    #[cfg_attr(windows, ignore = "needs sparse files")]
    fn a_file_system_that_only_changes_the_length_of_the_file_causes_an_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let pretend = |file: &File, _, to| file.set_len(to).map(|()| true);
        let error = enlarge(file.path(), 0, 16 * MIB, pretend).unwrap_err();
        assert!(error.to_string().ends_with("keep 16 MiB of the disk free of other files"));
    }

    #[test]
    fn scratch_files_are_separate_and_disappear() {
        let dir = tempfile::tempdir().unwrap();
        let reserve = Reserve::new(dir.path());
        let first = reserve.scratch_file().unwrap();
        first.write_all_at(b"first", 0).unwrap();
        reserve.scratch_file().unwrap().write_all_at(b"other", 0).unwrap();
        let mut read = [0; 5];
        first.read_exact_at(&mut read, 0).unwrap();
        assert_eq!(&read, b"first");
        drop(first);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
    }
}
