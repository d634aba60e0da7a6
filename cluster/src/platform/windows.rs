//! File operations on Windows.
//!
//! While a virus scanner or an indexer reads a file, Windows may refuse to change, replace or delete this file, and to
//! rename its directory. A refused operation has no effect, so it can be repeated. A failed write or sync is never repeated.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::windows::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

const ACCESS_DENIED: i32 = 5;
const SHARING_VIOLATION: i32 = 32;
const DIR_NOT_EMPTY: i32 = 145;
const USER_MAPPED_FILE: i32 = 1224;
/// The errors that another program causes when a file is opened or resized. Here, a denied access means a missing right.
const CONTENT_IN_USE: &[i32] = &[SHARING_VIOLATION, USER_MAPPED_FILE];
/// The errors that another program causes in a rename or a deletion.
const NAME_IN_USE: &[i32] = &[SHARING_VIOLATION, ACCESS_DENIED, DIR_NOT_EMPTY];

const FILE_FLAG_BACKUP_SEMANTICS: u32 = 0x0200_0000;
const FILE_FLAG_DELETE_ON_CLOSE: u32 = 0x0400_0000;

/// Time limit for another program to close a file.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(60);
/// A shorter wait is usual, and is not logged.
const USUAL_WAIT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Reads and writes at an offset. Unlike on Unix, both move the cursor of the file.
pub(crate) trait FileExt {
    fn read_exact_at(&self, bytes: &mut [u8], at: u64) -> io::Result<()>;
    fn write_all_at(&self, bytes: &[u8], at: u64) -> io::Result<()>;
}

impl FileExt for File {
    fn read_exact_at(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
        transfer_all(bytes.len(), |done| self.seek_read(&mut bytes[done..], at + done as u64))
    }

    fn write_all_at(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        transfer_all(bytes.len(), |done| self.seek_write(&bytes[done..], at + done as u64))
    }
}

fn transfer_all(total: usize, mut step: impl FnMut(usize) -> io::Result<usize>) -> io::Result<()> {
    let mut done = 0;
    while done < total {
        match step(done)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            bytes => done += bytes,
        }
    }
    Ok(())
}

/// Returns the free and the total bytes of the file system that contains `path`.
///
/// # Errors
/// If the system does not provide the numbers.
pub fn disk_space(path: &Path) -> io::Result<(u64, u64)> {
    // Windows would answer for the drive of a missing path.
    fs::metadata(path)?;
    let disk = fs2::statvfs(std::path::absolute(path)?)?;
    Ok((disk.available_space(), disk.total_space()))
}

pub(crate) fn occupied_bytes(path: &Path) -> io::Result<u64> {
    // No other program can forbid a handle without access to the content.
    fs2::FileExt::allocated_size(&File::options().access_mode(0).open(path)?)
}

/// NTFS sets space aside for the whole length of a file, unless the file is sparse or compressed.
pub(crate) fn allocate(file: &File, _from: u64, to: u64) -> io::Result<bool> {
    file.set_len(to)?;
    Ok(fs2::FileExt::allocated_size(file)? >= to)
}

/// Opens a file or a directory, so that it can be synced.
///
/// # Errors
/// If the path does not exist, or the user may not write to it.
pub fn open_for_sync(path: &Path) -> io::Result<File> {
    // A directory opens only with this flag.
    let open = || File::options().write(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path);
    when_released(path, open)
}

/// A file has the access rights of its directory, which the operator chooses.
pub(crate) fn make_private(_: &Path) -> io::Result<bool> {
    Ok(false)
}

/// The file keeps its name while it is open, so each one needs its own.
pub(crate) fn create_temporary(path: &Path) -> io::Result<File> {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let path = path.with_extension(NEXT.fetch_add(1, Ordering::Relaxed).to_string());
    let mut options = File::options();
    options.create(true).read(true).write(true).truncate(true);
    options.custom_flags(FILE_FLAG_DELETE_ON_CLOSE).open(path)
}

/// The lock of a killed process can remain for a moment.
pub(crate) fn try_lock(file: &File) -> Result<(), TryLockError> {
    repeat(USUAL_WAIT, || file.try_lock(), |error| matches!(error, TryLockError::WouldBlock))
}

pub(crate) fn rename(from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
    wait_for_release(to.as_ref(), NAME_IN_USE, RELEASE_TIMEOUT, || fs::rename(&from, &to))
}

pub(crate) fn remove_file(path: impl AsRef<Path>) -> io::Result<()> {
    wait_for_release(path.as_ref(), NAME_IN_USE, RELEASE_TIMEOUT, || fs::remove_file(&path))
}

pub(crate) fn remove_dir_all(path: impl AsRef<Path>) -> io::Result<()> {
    wait_for_release(path.as_ref(), NAME_IN_USE, RELEASE_TIMEOUT, || fs::remove_dir_all(&path))
}

/// Runs an operation that opens or resizes a file, as soon as other programs allow it.
///
/// # Errors
/// If the operation fails for another reason, or the file stays in use for a minute.
pub fn when_released<T>(path: &Path, operation: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    wait_for_release(path, CONTENT_IN_USE, RELEASE_TIMEOUT, operation)
}

fn wait_for_release<T>(
    path: &Path,
    codes: &[i32],
    timeout: Duration,
    mut operation: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    let is_in_use = |error: &io::Error| error.raw_os_error().is_some_and(|it| codes.contains(&it));
    let remedy = "exclude the data directory from virus scanners and from programs that copy files";
    let path = path.display();
    match repeat(USUAL_WAIT, &mut operation, is_in_use) {
        Err(error) if is_in_use(&error) => {
            tracing::warn!(%path, %error, "the node waits until another program closes a file; {remedy}");
        }
        result => return result,
    }
    match repeat(timeout.saturating_sub(USUAL_WAIT), operation, is_in_use) {
        Err(error) if is_in_use(&error) => Err(io::Error::other(format!(
            "{path} is read-only, or another program has kept it open for {timeout:?} ({error}); {remedy}"
        ))),
        result => result,
    }
}

fn repeat<T, E>(
    timeout: Duration,
    mut operation: impl FnMut() -> Result<T, E>,
    is_temporary: impl Fn(&E) -> bool,
) -> Result<T, E> {
    let start = Instant::now();
    loop {
        match operation() {
            Err(error) if is_temporary(&error) && start.elapsed() < timeout => {
                std::thread::sleep(RETRY_PAUSE);
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Others may only read the file while the result is open.
    fn scan(path: &Path) -> File {
        const FILE_SHARE_READ: u32 = 1;
        fs::write(path, "old").unwrap();
        File::options().read(true).share_mode(FILE_SHARE_READ).open(path).unwrap()
    }

    fn close_soon(file: File) {
        std::thread::spawn(|| {
            std::thread::sleep(Duration::from_millis(200));
            drop(file);
        });
    }

    #[test]
    fn changes_wait_for_a_scanner() {
        let directory = tempfile::tempdir().unwrap();
        let (path, new) = (directory.path().join("file"), directory.path().join("new"));
        fs::write(&new, "new").unwrap();
        close_soon(scan(&path));
        rename(&new, &path).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        close_soon(scan(&path));
        open_for_sync(&path).unwrap().sync_all().unwrap();
        close_soon(scan(&path));
        remove_file(&path).unwrap();
        close_soon(scan(&path));
        remove_dir_all(&directory).unwrap();
        assert!(!directory.path().exists());
    }

    #[test]
    fn a_file_that_stays_open_is_named_with_the_remedy() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("manifest");
        let _open = scan(&path);
        let result = wait_for_release(&path, NAME_IN_USE, USUAL_WAIT, || fs::remove_file(&path));
        let text = result.unwrap_err().to_string();
        for part in ["manifest is read-only, or", "open for 2s", "exclude the data directory"] {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn a_lock_that_ends_in_a_moment_is_taken() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let first = File::open(&file).unwrap();
        first.try_lock().unwrap();
        close_soon(first);
        try_lock(file.as_file()).unwrap();
    }
}
