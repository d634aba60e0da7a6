//! File operations on Linux and macOS.

use std::fs::{self, File, TryLockError};
pub(crate) use std::fs::{remove_dir_all, remove_file, rename};
use std::io;
pub(crate) use std::os::unix::fs::FileExt;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate};

/// Returns the free and the total bytes of the file system that contains `path`.
///
/// # Errors
/// If the system does not provide the numbers.
pub fn disk_space(path: &Path) -> io::Result<(u64, u64)> {
    let disk = rustix::fs::statvfs(path)?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    Ok((bytes(disk.f_bavail), bytes(disk.f_blocks)))
}

/// The disk space of a file. A sparse file occupies less than its length.
pub(crate) fn occupied_bytes(path: &Path) -> io::Result<u64> {
    Ok(fs::metadata(path)?.blocks() * 512)
}

/// Enlarges a file whose content does not matter. Returns false if only a write would occupy the space.
pub(crate) fn allocate(file: &File, mut from: u64, to: u64) -> io::Result<bool> {
    if cfg!(target_os = "macos") {
        // rustix asks for the whole new length, and macOS adds it to the space that the file has.
        file.set_len(0)?;
        from = 0;
    }
    match fallocate(file, FallocateFlags::empty(), from, to - from) {
        Ok(()) => Ok(true),
        Err(rustix::io::Errno::OPNOTSUPP) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Opens a file or a directory, so that it can be synced.
///
/// # Errors
/// If the path does not exist, or the user lacks the right.
pub fn open_for_sync(path: &Path) -> io::Result<File> {
    File::open(path)
}

/// Takes all rights to a file or a directory away from the group and from others. Returns whether they had any.
pub(crate) fn make_private(path: &Path) -> io::Result<bool> {
    let mode = fs::metadata(path)?.mode();
    let was_open = mode & 0o077 != 0;
    if was_open {
        fs::set_permissions(path, fs::Permissions::from_mode(mode & !0o077))?;
    }
    Ok(was_open)
}

/// Creates a file that disappears when it is closed. Only one call at a time may use `path`.
pub(crate) fn create_temporary(path: &Path) -> io::Result<File> {
    // All these files have the same name for a moment, so a crash leaves at most one empty file.
    let file = File::options().create(true).read(true).write(true).truncate(true).open(path)?;
    fs::remove_file(path)?;
    Ok(file)
}

pub(crate) fn try_lock(file: &File) -> Result<(), TryLockError> {
    file.try_lock()
}

/// On Unix, a program that reads a file cannot keep others from changing it.
///
/// # Errors
/// If the operation fails.
pub fn when_released<T>(
    _path: &Path,
    mut operation: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    operation()
}
