//! Reads the file of a shard in order, just before a start checks its rows.
//!
//! The check follows the keys, but sled stores its pages in the order of their writes. On a cloud disk with 500 operations per
//! second, each page would cost two milliseconds. After one pass through the file, the pages come from the system's page cache.
//! So only as many shards are checked at the same time as fit into that cache, and at least one.
//!
//! The cores are a second limit. More shards gain no time, but cost memory: they would all reach their small index rows together,
//! and these take several times their size in sled's cache.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use parking_lot::{Condvar, Mutex};

use crate::platform::FileExt as _;

const READ_BYTES: usize = 1 << 20;
/// Even with one core, one shard can wait for the disk while another is checked.
const MIN_SHARDS: usize = 2;

#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    state: Mutex<State>,
    has_room: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// `None` if the size of the memory is unknown.
    cache_bytes: Option<u64>,
    files: BTreeMap<PathBuf, FileInUse>,
}

/// Several partitions can share a file.
#[derive(Debug, Default)]
struct FileInUse {
    bytes: u64,
    users: usize,
    read: Arc<OnceLock<()>>,
}

/// Keeps the room of a file in the page cache.
pub(super) struct CachedFile<'a> {
    owner: &'a ReadAhead,
    path: PathBuf,
}

impl State {
    fn fits(&self, path: &Path, bytes: u64) -> bool {
        let used: u64 = self.files.values().map(|file| file.bytes).sum();
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let has_core = self.files.len() < cores.max(MIN_SHARDS);
        let has_cache = self.cache_bytes.is_none_or(|size| used + bytes <= size);
        self.files.is_empty() || self.files.contains_key(path) || (has_core && has_cache)
    }
}

impl ReadAhead {
    pub(super) fn set_cache_bytes(&self, bytes: Option<u64>) {
        self.state.lock().cache_bytes = bytes;
    }

    /// Waits for room, and reads a file. Returns `None` at once if most of the file would leave the cache again.
    pub(super) fn load(&self, path: PathBuf) -> Option<CachedFile<'_>> {
        let bytes = path.metadata().map_or(0, |it| it.len());
        let mut state = self.state.lock();
        if state.cache_bytes.is_some_and(|size| bytes / 2 > size) {
            return None;
        }
        self.has_room.wait_while(&mut state, |state| !state.fits(&path, bytes));
        let file = state.files.entry(path.clone()).or_default();
        file.bytes = bytes;
        file.users += 1;
        let read = Arc::clone(&file.read);
        drop(state);
        read.get_or_init(|| {
            // Windows refuses to read a file that sled has locked. Any real fault will show in the check.
            if let Err(error) = read_in_order(&path, bytes) {
                tracing::debug!(path = %path.display(), %error, "cannot read a database ahead of its check");
            }
        });
        Some(CachedFile { owner: self, path })
    }
}

impl Drop for CachedFile<'_> {
    fn drop(&mut self) {
        let mut state = self.owner.state.lock();
        state.files.entry(self.path.clone()).and_modify(|file| file.users -= 1);
        state.files.retain(|_, file| file.users > 0);
        self.owner.has_room.notify_all();
    }
}

fn read_in_order(path: &Path, bytes: u64) -> io::Result<()> {
    let (file, mut buffer) = (File::open(path)?, vec![0; READ_BYTES]);
    for offset in (0..bytes).step_by(READ_BYTES) {
        let length = (bytes - offset).min(READ_BYTES as u64) as usize;
        file.read_exact_at(&mut buffer[..length], offset)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_wait_for_a_core_even_if_the_cache_has_room() {
        let cores = std::thread::available_parallelism().unwrap().get().max(2);
        let cache = ReadAhead::default();
        let mut users: Vec<_> = (0..cores).map(|it| cache.load(format!("{it}").into())).collect();
        assert!(!cache.state.lock().fits("next".as_ref(), 0));
        users.pop();
        assert!(cache.state.lock().fits("next".as_ref(), 0));
    }

    #[test]
    fn a_file_waits_until_all_users_of_a_large_one_have_finished() {
        let directory = tempfile::tempdir().unwrap();
        let [large, small] = [("large", 200), ("small", 50)].map(|(name, bytes)| {
            std::fs::write(directory.path().join(name), vec![0; bytes]).unwrap();
            directory.path().join(name)
        });
        let cache = ReadAhead::default();
        cache.set_cache_bytes(Some(99));
        assert!(cache.load(large.clone()).is_none());
        cache.set_cache_bytes(Some(100));
        let users = [0; 2].map(|_| cache.load(large.clone()));
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| cache.load(small.clone()));
            for user in users {
                assert!(!cache.state.lock().fits(&small, 50));
                drop(user);
            }
            let _small = waiting.join().unwrap();
            assert_eq!([50, 51].map(|bytes| cache.state.lock().fits(&large, bytes)), [true, false]);
        });
    }
}
