//! File operations that survive a crash.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::path::Path;

use crate::{host, platform};

/// Syncs a directory, so that created and renamed files in it survive a crash.
pub(crate) fn sync_dir(path: &Path) -> io::Result<()> {
    host::sync_all(&platform::open_for_sync(path)?)
}

/// Opens a file for changes. On Windows, this waits for other programs that read the file.
pub(crate) fn open(path: &Path, options: &OpenOptions) -> io::Result<File> {
    platform::when_released(path, || options.open(path))
}

/// Creates or empties a file, and waits like [`open`].
pub(crate) fn create(path: &Path) -> io::Result<File> {
    open(path, File::options().read(true).write(true).create(true).truncate(true))
}

/// Writes and syncs a file. After a crash, the file has its old or its new content.
pub(crate) fn replace_file(directory: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    let temporary = directory.join(name).with_extension("tmp");
    let mut file = create(&temporary)?;
    file.write_all(content)?;
    host::sync_all(&file)?;
    platform::rename(&temporary, directory.join(name))?;
    #[cfg(feature = "testing")]
    if crate::testing::Mistake::SkipDirectorySync.is_on() {
        return Ok(());
    }
    sync_dir(directory)
}

/// Whether a file exists and is not empty.
pub(crate) fn has_content(file: &Path) -> io::Result<bool> {
    match fs::metadata(file) {
        Ok(found) => Ok(found.len() > 0),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}
