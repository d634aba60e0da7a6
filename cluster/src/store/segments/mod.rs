//! The files of the Raft log: a key-value store that only appends, so that a commit costs one write and one sync.
//!
//! A sync appends all new changes as one [`frame`] to the newest segment file. An [`index`] in memory finds the values.
//! The [`manifest`] names the segments, and [`recovery`] reads them at the start.
//!
//! Raft deletes log entries in about the order in which it wrote them. So the oldest segment soon contains few current
//! values, such as votes and the entries of idle groups. The log appends these values again and deletes the segment.
//! It never deletes a newer segment first, because the deletions in that segment would be lost.

mod frame;
mod index;
mod manifest;
mod recovery;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use self::frame::FrameBuilder;
use self::index::{Index, Location};
pub(crate) use self::manifest::missing_file;
use self::manifest::{Manifest, segment_path};
use self::recovery::SegmentEnd;
use super::files::{self, sync_dir};
use super::{RowVisitor, WriteBatch, check_limits, closed, corrupt, keys};
use crate::host;
use crate::platform::{self, FileExt as _};

/// A segment is full when its frames have this size.
pub(crate) const SEGMENT_BYTES: usize = 8 << 20;

/// The log writes this many zeros ahead of its frames. A sync is faster if the file system allocates no blocks.
const PREALLOCATION_BYTES: usize = 256 << 10;

/// Number of keys that a scan copies while it holds the lock.
const SCAN_KEYS: usize = 256;

/// An ordered key-value store in append-only files. After a failed sync, all calls fail.
pub(crate) struct SegmentLog {
    /// `None` after the log was closed.
    open: Mutex<Option<OpenLog>>,
    /// Allows one sync at a time. Reads and writes continue while a sync waits for the disk.
    syncing: Mutex<()>,
}

struct OpenLog {
    directory: PathBuf,
    manifest: Manifest,
    index: Index,
    newest: Arc<File>,
    /// The older segment that was read last, and its number. The other segments use no file descriptor.
    last_read: Option<(u64, File)>,
    /// Offset of the next frame in the newest segment.
    end: usize,
    /// The blocks of the newest segment are allocated up to this offset.
    allocated: usize,
    /// The changes since the last sync.
    next_frame: FrameBuilder,
    /// The segments up to this number must go, however many current values they have.
    replaced_up_to: Option<u64>,
}

impl SegmentLog {
    /// Creates an empty log, and deletes the segments of an earlier one. Keeps other files, because an operator may have
    /// used the name of the directory for log messages.
    pub(crate) fn create(directory: &Path, segment_bytes: usize) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        for file in fs::read_dir(directory)? {
            let path = file?.path();
            if path.extension().is_some_and(|extension| extension == "segment") {
                platform::remove_file(path)?;
            }
        }
        create_newest_segment(directory, &Manifest::new(segment_bytes))?;
        directory.parent().map_or(Ok(()), sync_dir)?;
        Self::open(directory)
    }

    /// Opens an existing log. If the log is damaged, this function fails and changes nothing.
    pub(crate) fn open(directory: &Path) -> io::Result<Self> {
        let manifest = Manifest::read(directory)?;
        let (mut index, mut end) = (Index::default(), SegmentEnd::default());
        for number in manifest.first..=manifest.last {
            end = recovery::read_segment(directory, &manifest, number, &mut index)?;
        }
        let newest = files::open(
            &segment_path(directory, manifest.last),
            File::options().read(true).write(true),
        )?;
        let SegmentEnd { last_frame, torn } = end;
        // After a failed sync, Linux may keep the last frame in its cache and never write it. A new write repairs that.
        newest.write_all_at(&last_frame, (torn.start - last_frame.len()) as u64)?;
        write_zeros(&newest, torn.clone())?;
        // A killed process may have written a frame or the manifest without a sync.
        host::sync_data(&newest)?;
        sync_dir(directory)?;
        manifest.repair(directory)?;
        // A crash may have interrupted the deletion of a segment.
        let _ = fs::remove_file(segment_path(directory, manifest.first - 1));
        let open = OpenLog {
            directory: directory.to_owned(),
            manifest,
            index,
            newest: Arc::new(newest),
            last_read: None,
            end: torn.start,
            allocated: torn.end,
            next_frame: FrameBuilder::default(),
            replaced_up_to: None,
        };
        Ok(Self { open: Mutex::new(Some(open)), syncing: Mutex::default() })
    }

    fn lock(&self) -> io::Result<MappedMutexGuard<'_, OpenLog>> {
        MutexGuard::try_map(self.open.lock(), Option::as_mut).map_err(|_| closed())
    }

    pub(crate) fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let mut log = self.lock()?;
        log.index.get(key).map(|location| log.read(location)).transpose()
    }

    /// Returns the first keys with `from <= key < to`, and reads no file.
    pub(crate) fn keys(&self, from: &[u8], to: &[u8], limit: usize) -> io::Result<Vec<Vec<u8>>> {
        Ok(self.lock()?.index.keys(from, to, limit))
    }

    pub(crate) fn scan(&self, from: &[u8], to: &[u8], visit: RowVisitor<'_>) -> io::Result<()> {
        let mut page = self.keys(from, to, SCAN_KEYS)?;
        while let Some(last) = page.last() {
            for key in &page {
                if let Some(value) = self.get(key)?
                    && visit(key, &value)?.is_break()
                {
                    return Ok(());
                }
            }
            page = self.keys(&keys::next(last), to, SCAN_KEYS)?;
        }
        Ok(())
    }

    /// Adds changes to the next frame. Reads see them at once, and the next sync makes them durable.
    pub(crate) fn write(&self, batch: WriteBatch) -> io::Result<()> {
        check_limits(&batch)?;
        let mut log = self.lock()?;
        batch.into_iter().for_each(|(key, value)| log.push(key, value.as_deref()));
        Ok(())
    }

    /// Makes all earlier writes durable. Also deletes the oldest segment if most of its values are obsolete.
    pub(crate) fn sync(&self) -> io::Result<()> {
        let _syncing = self.syncing.lock();
        self.write_and_sync().inspect_err(|_| *self.open.lock() = None)
    }

    fn write_and_sync(&self) -> io::Result<()> {
        let mut log = self.lock()?;
        let deletes_oldest = log.should_delete_oldest();
        if deletes_oldest {
            log.copy_oldest()?;
        }
        let has_changes = !log.next_frame.is_empty();
        if has_changes {
            log.write_frame()?;
        }
        let is_full = has_changes && log.end >= log.manifest.segment_bytes;
        if is_full || log.is_replaced(log.manifest.last) {
            log.begin_segment()?;
        } else if has_changes {
            let file = Arc::clone(&log.newest);
            drop(log);
            host::sync_data(&file)?;
            log = self.lock()?;
        }
        if deletes_oldest { log.delete_oldest() } else { Ok(()) }
    }

    /// Makes the next sync begin a new segment, and the following ones delete all others.
    pub(crate) fn replace_segments(&self) {
        if let Ok(mut log) = self.lock() {
            log.replaced_up_to = Some(log.manifest.last);
        }
    }

    pub(crate) fn is_replacing_segments(&self) -> bool {
        self.lock().is_ok_and(|log| log.is_replaced(log.manifest.first))
    }

    pub(crate) fn size_on_disk(&self) -> io::Result<u64> {
        let directory = self.lock()?.directory.clone();
        let files = fs::read_dir(directory)?;
        Ok(files.filter_map(|file| platform::occupied_bytes(&file.ok()?.path()).ok()).sum())
    }

    /// Closes the files. Writes since the last sync are lost.
    pub(crate) fn close(&self) {
        let _syncing = self.syncing.lock();
        *self.open.lock() = None;
    }
}

impl OpenLog {
    fn push(&mut self, key: Vec<u8>, value: Option<&[u8]>) {
        let position = self.next_frame.push(&key, value).zip(value);
        let location = position
            .map(|(at, value)| Location::of(value, self.manifest.last, self.end + at.start));
        self.index.set(key, location);
    }

    fn read(&mut self, location: Location) -> io::Result<Bytes> {
        let Location { segment, offset, length, crc } = location;
        let mut value = vec![0; length.into()];
        if segment != self.manifest.last {
            let file = match self.last_read.take() {
                Some((number, file)) if number == segment => file,
                _ => File::open(segment_path(&self.directory, segment))?,
            };
            file.read_exact_at(&mut value, offset as u64)?;
            self.last_read = Some((segment, file));
        } else if offset <= self.end {
            self.newest.read_exact_at(&mut value, offset as u64)?;
        } else {
            value.copy_from_slice(&self.next_frame.bytes()[offset - self.end..][..length.into()]);
        }
        if crc32fast::hash(&value) == crc { Ok(value.into()) } else { Err(corrupt("log record")) }
    }

    fn write_frame(&mut self) -> io::Result<()> {
        let tag = self.manifest.tag(self.manifest.last, self.end);
        let frame = std::mem::take(&mut self.next_frame).finish(tag);
        self.newest.write_all_at(&frame, self.end as u64)?;
        self.end += frame.len();
        if self.end > self.allocated {
            self.allocated =
                self.end.next_multiple_of(PREALLOCATION_BYTES).min(self.manifest.segment_bytes);
            write_zeros(&self.newest, self.end..self.allocated)?;
        }
        Ok(())
    }

    /// Syncs the newest segment, ends it with an empty frame, and continues in a new segment.
    fn begin_segment(&mut self) -> io::Result<()> {
        host::sync_data(&self.newest)?;
        self.write_frame()?;
        host::sync_data(&self.newest)?;
        self.manifest.last += 1;
        self.newest = Arc::new(create_newest_segment(&self.directory, &self.manifest)?);
        (self.end, self.allocated) = (0, 0);
        Ok(())
    }

    /// The oldest segment is deleted if the copy of its values is cheap. A segment with many current values is deleted
    /// only if more than half of all full segments is obsolete. This rule bounds the size of the log.
    fn should_delete_oldest(&self) -> bool {
        let Manifest { first, last, segment_bytes, .. } = self.manifest;
        let full = (last - first) as usize;
        let is_cheap = self.index.live_bytes_in(first) < segment_bytes / 32;
        (full > 0 && (is_cheap || self.is_replaced(first)))
            || (full > 2 && self.index.live_bytes_before(last) < full * segment_bytes / 2)
    }

    fn is_replaced(&self, segment: u64) -> bool {
        Some(segment) <= self.replaced_up_to
    }

    fn copy_oldest(&mut self) -> io::Result<()> {
        for (key, location) in self.index.values_in(self.manifest.first) {
            let value = self.read(location)?;
            self.push(key, Some(&value));
        }
        Ok(())
    }

    fn delete_oldest(&mut self) -> io::Result<()> {
        self.last_read = None;
        self.manifest.first += 1;
        self.manifest.write(&self.directory)?;
        platform::remove_file(segment_path(&self.directory, self.manifest.first - 1))
    }
}

/// Creates the last segment of `manifest`, and then stores the manifest.
fn create_newest_segment(directory: &Path, manifest: &Manifest) -> io::Result<File> {
    let file = files::create(&segment_path(directory, manifest.last))?;
    // The file has its full length from the beginning, so that a start recognizes a shortened file.
    file.set_len(manifest.segment_bytes as u64)?;
    host::sync_all(&file)?;
    sync_dir(directory)?;
    manifest.write(directory)?;
    Ok(file)
}

fn write_zeros(file: &File, range: Range<usize>) -> io::Result<()> {
    file.write_all_at(&vec![0; range.len()], range.start as u64)
}
