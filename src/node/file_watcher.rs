//! Detects when a running node must read its files again: after a file has changed, and at SIGHUP.
//!
//! The watcher compares the modification times and sizes of the files once per second. Notifications of the file system
//! would not be enough: when a Kubernetes secret changes, Kubernetes does not write to the files, but replaces a
//! symbolic link in their path.

use std::fs::Metadata;
use std::future::Future;
use std::path::PathBuf;
use std::time::Duration;

use durahub_base::platform::ReloadSignal;
use tokio::time::{Instant, MissedTickBehavior};

/// Interval between two checks of the files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after the first failed attempt to reload files. The pause doubles after each further failure, up to
/// `RETRY_PAUSE_MAX`.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);

/// Reason why the node reads its files again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReloadCause {
    /// The process has received SIGHUP.
    Signal,
    /// A file has changed.
    Change,
    /// The node could not use some files at the last attempt. It tries again even if the files look unchanged, because
    /// they may have been incomplete or unreadable.
    Again,
}

/// Identifies a version of a file by its modification time since the Unix epoch and its size in bytes. `None` if the
/// file is missing.
type Version = Option<(Duration, u64)>;

/// Files that the node reads again when they change, with the versions that it has read.
#[derive(Clone, Debug, Default)]
pub(crate) struct WatchedFiles {
    paths: Vec<PathBuf>,
    versions: Vec<Version>,
}

impl WatchedFiles {
    /// Records the current versions of the files at `paths`. Call this function before the files are read: otherwise
    /// the watcher misses a change between the reading and this call.
    pub(crate) fn before_reading(paths: Vec<PathBuf>) -> WatchedFiles {
        let versions = paths.iter().map(|path| version(std::fs::metadata(path))).collect();
        WatchedFiles { paths, versions }
    }

    /// Adds the watched files of `other` to this list.
    pub(crate) fn merge(mut self, other: WatchedFiles) -> WatchedFiles {
        self.paths.extend(other.paths);
        self.versions.extend(other.versions);
        self
    }
}

/// Calls `reload` at every SIGHUP and after a file has changed. After a change, the watcher waits until two checks in a
/// row find the same file versions, because a certificate and its key are not replaced at the same moment. If `reload`
/// returns false, some files could not be used, and the watcher calls `reload` again after a pause.
///
/// # Errors
/// If the process cannot receive SIGHUP.
pub(crate) fn watch_files(
    files: WatchedFiles,
    mut reload: impl FnMut(ReloadCause) -> bool + Send + 'static,
) -> std::io::Result<impl Future<Output = ()> + Send> {
    let mut sighup = ReloadSignal::listen()?;
    Ok(async move {
        let mut ticks = tokio::time::interval(CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let WatchedFiles { paths, versions: mut last_read } = files;
        let mut last_seen = last_read.clone();
        // Time of the next attempt after a failed reload, and the length of the pause before this attempt.
        let mut retry: Option<(Instant, Duration)> = None;
        loop {
            let cause = tokio::select! {
                () = sighup.next() => {
                    last_read = read_versions(&paths).await;
                    last_seen = last_read.clone();
                    ReloadCause::Signal
                }
                _ = ticks.tick() => {
                    let now = read_versions(&paths).await;
                    let is_stable = now == last_seen;
                    last_seen = now;
                    if !is_stable {
                        continue;
                    }
                    if last_seen != last_read {
                        last_read = last_seen.clone();
                        ReloadCause::Change
                    } else if retry.is_some_and(|(at, _)| at <= Instant::now()) {
                        ReloadCause::Again
                    } else {
                        continue;
                    }
                }
            };
            // `reload` may block this thread while it reads files. `block_in_place` moves the other tasks of this
            // thread to other threads.
            let is_complete = tokio::task::block_in_place(|| reload(cause));
            retry = match (is_complete, retry) {
                (true, _) => None,
                (false, Some((_, pause))) if cause == ReloadCause::Again => {
                    let pause = (2 * pause).min(RETRY_PAUSE_MAX);
                    Some((Instant::now() + pause, pause))
                }
                (false, _) => Some((Instant::now() + RETRY_PAUSE, RETRY_PAUSE)),
            };
        }
    })
}

async fn read_versions(paths: &[PathBuf]) -> Vec<Version> {
    let mut versions = Vec::with_capacity(paths.len());
    for path in paths {
        versions.push(version(tokio::fs::metadata(path).await));
    }
    versions
}

fn version(metadata: std::io::Result<Metadata>) -> Version {
    let metadata = metadata.ok()?;
    let modified = metadata.modified().ok()?.duration_since(std::time::UNIX_EPOCH).ok()?;
    Some((modified, metadata.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file may change after the node has read it and before the file watcher starts. The watcher must report this
    /// change.
    #[tokio::test(flavor = "multi_thread")]
    async fn change_before_the_watcher_starts_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("tokens.toml");
        std::fs::write(&path, "old").unwrap();
        let files = WatchedFiles::before_reading(vec![path.clone()]);
        std::fs::write(&path, "newer").unwrap();
        let (sender, mut causes) = tokio::sync::mpsc::unbounded_channel();
        let watcher = watch_files(files, move |cause| sender.send(cause).is_ok()).unwrap();
        let watcher = tokio::spawn(watcher);
        let cause = tokio::time::timeout(Duration::from_secs(30), causes.recv()).await;
        assert_eq!(cause.expect("the watcher reports a change"), Some(ReloadCause::Change));
        watcher.abort();
    }
}
