//! Syncs the *blobs* of a database: the files in which sled stores pages above 128 KiB. sled never syncs them.
//!
//! A leaf stays below this size. But an index page has up to 256 keys, so keys of 500 bytes are enough for a blob. If a
//! power failure empties a blob, sled drops all later writes.

use std::collections::HashMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use parking_lot::Mutex;

use crate::store::files::sync_dir;
use crate::{host, platform};

/// The length of each blob, and the time of its last write. The name is not enough: sled may still be writing a blob. And
/// a start deletes the blobs of an unfinished batch, whose repetition creates the same names and lengths.
type Versions = HashMap<PathBuf, (u64, SystemTime)>;

pub(super) struct Blobs {
    directory: PathBuf,
    /// The durable blobs, or the first failure. After a failure, a sync could succeed without the data.
    synced: Mutex<io::Result<Versions>>,
}

impl Blobs {
    pub(super) fn of(database: &Path) -> Self {
        Self { directory: database.join("blobs"), synced: Mutex::new(Ok(Versions::new())) }
    }

    /// Makes all blobs and their names durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        let mut synced = self.synced.lock();
        if let Ok(earlier) = &*synced {
            *synced = self.sync_changes(earlier);
        }
        synced.as_ref().map(drop).map_err(|error| io::Error::new(error.kind(), error.to_string()))
    }

    fn sync_changes(&self, earlier: &Versions) -> io::Result<Versions> {
        let mut versions = Versions::new();
        for entry in if_found(fs::read_dir(&self.directory))?.into_iter().flatten() {
            let path = entry?.path();
            let Some(metadata) = if_found(fs::metadata(&path))? else { continue };
            let version = (metadata.len(), metadata.modified()?);
            if earlier.get(&path) != Some(&version)
                && let Some(file) = if_found(platform::open_for_sync(&path))?
            {
                host::sync_data(&file)?;
            }
            versions.insert(path, version);
        }
        if versions != *earlier {
            if_found(sync_dir(&self.directory))?;
        }
        Ok(versions)
    }
}

/// sled can delete a blob at any time, and a new database has no directory for them yet.
fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn new_blob_with_an_old_name_and_length_is_synced_and_a_failure_stays() {
        let dir = tempfile::tempdir().unwrap();
        let blobs = Blobs::of(dir.path());
        let blob = blobs.directory.join("1");
        fs::create_dir(&blobs.directory).unwrap();
        fs::write(&blob, "").unwrap();
        blobs.sync().unwrap();

        // This device is empty too, and cannot be synced.
        fs::remove_file(&blob).unwrap();
        std::os::unix::fs::symlink("/dev/null", &blob).unwrap();
        blobs.sync().unwrap_err();
        fs::remove_file(&blob).unwrap();
        blobs.sync().unwrap_err();
    }
}
