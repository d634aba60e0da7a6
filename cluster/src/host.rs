//! Blocking threads and disk syncs. A simulation replaces both, so all code that it runs must use these functions.

use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::JoinHandle;

static FINISHED_SYNCS: AtomicU64 = AtomicU64::new(0);

/// Runs a function on a thread that may wait for the disk.
pub fn spawn_blocking<T: Send + 'static>(
    function: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    #[cfg(feature = "testing")]
    if let Some(host) = crate::testing::simulated_host() {
        return tokio::spawn(async move {
            host.wait_for_disk().await;
            function()
        });
    }
    tokio::task::spawn_blocking(function)
}

/// Runs a function that waits for long. If the runtime has several threads, another one takes over the tasks of this one.
pub(crate) fn block_in_place<T>(function: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(function),
        _ => function(),
    }
}

/// Syncs the content and the length of a file.
pub(crate) fn sync_data(file: &File) -> io::Result<()> {
    #[cfg(feature = "testing")]
    if let Some(host) = crate::testing::simulated_host() {
        return host.sync(file);
    }
    file.sync_data().map(|()| count_sync())
}

/// Syncs a file with all its metadata, or the names in a directory.
pub(crate) fn sync_all(file: &File) -> io::Result<()> {
    #[cfg(feature = "testing")]
    if let Some(host) = crate::testing::simulated_host() {
        return host.sync(file);
    }
    file.sync_all().map(|()| count_sync())
}

fn count_sync() {
    FINISHED_SYNCS.fetch_add(1, Ordering::Relaxed);
}

/// How many syncs have ended in this process, including those of sled.
pub(crate) fn finished_syncs() -> u64 {
    FINISHED_SYNCS.load(Ordering::Relaxed) + durahub_real_sync::finished_syncs()
}
