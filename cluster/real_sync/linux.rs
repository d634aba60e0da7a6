//! The replacement, and the actions that it runs first.

use std::fs::File;
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::FromRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

type Action = Arc<dyn Fn() -> io::Result<()> + Send + Sync>;
/// The device and the inode.
type FileId = (u64, u64);

const EIO: i32 = 5;

static WAS_CALLED: AtomicBool = AtomicBool::new(false);
static FINISHED_SYNCS: AtomicU64 = AtomicU64::new(0);

/// How many of sled's syncs have ended in this process.
pub fn finished_syncs() -> u64 {
    FINISHED_SYNCS.load(Ordering::Relaxed)
}

/// Whether sled's writes are durable. The answer is valid after sled has written something.
pub fn is_in_effect() -> bool {
    WAS_CALLED.load(Ordering::Relaxed)
}

/// While this value exists, an action runs before sled syncs a file. If the action fails, the sync fails.
pub struct BeforeSync(Action);

impl BeforeSync {
    /// Registers the action for all descriptors of `file`.
    pub fn new(
        file: &File,
        action: impl Fn() -> io::Result<()> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let (id, action): (_, Action) = (id_of(file)?, Arc::new(action));
        actions().push((id, action.clone()));
        Ok(Self(action))
    }
}

impl Drop for BeforeSync {
    fn drop(&mut self) {
        actions().retain(|(_, action)| !Arc::ptr_eq(action, &self.0));
    }
}

fn actions() -> MutexGuard<'static, Vec<(FileId, Action)>> {
    static ACTIONS: Mutex<Vec<(FileId, Action)>> = Mutex::new(Vec::new());
    ACTIONS.lock().unwrap_or_else(PoisonError::into_inner)
}

fn id_of(file: &File) -> io::Result<FileId> {
    file.metadata().map(|it| (it.dev(), it.ino()))
}

fn sync(file: &File) -> io::Result<()> {
    let id = id_of(file)?;
    let found = actions().iter().find(|(other, _)| *other == id).cloned();
    if let Some((_, action)) = found {
        action()?;
    }
    file.sync_data()?;
    FINISHED_SYNCS.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

#[unsafe(no_mangle)]
extern "C" fn sync_file_range(file: i32, _offset: i64, _bytes: i64, _flags: u32) -> i32 {
    unsafe extern "C" {
        fn __errno_location() -> *mut i32;
    }
    WAS_CALLED.store(true, Ordering::Relaxed);
    // SAFETY: the caller keeps the descriptor open during the call, and this function does not close it.
    let file = ManuallyDrop::new(unsafe { File::from_raw_fd(file) });
    let Err(error) = sync(&file) else { return 0 };
    // SAFETY: the pointer is that of this thread's `errno`.
    unsafe { *__errno_location() = error.raw_os_error().unwrap_or(EIO) };
    -1
}
