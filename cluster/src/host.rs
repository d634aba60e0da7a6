//! Blocking threads and disk syncs. A simulation replaces both, so all code that it runs must use these functions.

use std::fs::File;
use std::io;

use tokio::task::JoinHandle;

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

/// Syncs the content and the length of a file.
pub(crate) fn sync_data(file: &File) -> io::Result<()> {
    #[cfg(feature = "testing")]
    if let Some(host) = crate::testing::simulated_host() {
        return host.sync(file);
    }
    file.sync_data()
}

/// Syncs a file with all its metadata, or the names in a folder.
pub(crate) fn sync_all(file: &File) -> io::Result<()> {
    #[cfg(feature = "testing")]
    if let Some(host) = crate::testing::simulated_host() {
        return host.sync(file);
    }
    file.sync_all()
}
