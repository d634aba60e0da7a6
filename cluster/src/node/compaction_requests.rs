//! Answers `durahub cluster compact`: afterwards, no file of the rows or of the log has anything that was deleted before the request.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::store_tasks::StoreTasks;
use crate::partition::Partition;
use crate::store::{KeySpace, keys};

/// Time between two looks for a request.
const CHECK_PAUSE: Duration = Duration::from_millis(250);
/// Longest wait for the purge of the logs, beside the wait for a continuous backup.
const PURGE_TIMEOUT: Duration = Duration::from_secs(30);

impl StoreTasks {
    /// `archive_interval` is the time for which the logs usually keep their entries for a continuous backup.
    pub(crate) async fn compact_on_request(self: Arc<Self>, archive_interval: Duration) {
        loop {
            let report = self.reports.store.lock().clone();
            if !report.is_compacting() {
                sleep(CHECK_PAUSE).await;
                continue;
            }
            let result = self.compact_all(archive_interval + PURGE_TIMEOUT).await;
            let mut now = self.reports.store.lock();
            // A request that has arrived meanwhile gets its own compaction.
            now.answered_requests = report.compaction_requests;
            now.failure = result.err().map(|error| error.to_string()).unwrap_or_default();
        }
    }

    async fn compact_all(self: &Arc<Self>, purge_timeout: Duration) -> io::Result<()> {
        // A follower may not have applied the last purge yet. Without a quorum, it compacts what it has.
        join_all(self.groups.iter().map(Partition::prepare_read)).await;
        let applied: Vec<_> = self.groups.iter().map(|it| it.progress().applied_index).collect();
        self.store_rows(true).await;
        // The next call purges the log up to the position of this one.
        self.shorten_logs().await;
        let compacted = self.with_space(|space| space.compact_all()).await.unwrap_or(Ok(()));
        let purged = self.purge_logs(&applied, Instant::now() + purge_timeout).await;
        self.engine.replace_log_files();
        self.delete_log_files().await;
        self.with_space(|_| Ok(())).await;
        compacted.and(purged)
    }

    /// Waits until the log of no group has an entry up to its index in `applied`.
    async fn purge_logs(&self, applied: &[Option<u64>], deadline: Instant) -> io::Result<()> {
        loop {
            self.shorten_logs().await;
            let Some(group) = self.group_with_entries(applied)? else { return Ok(()) };
            if Instant::now() > deadline {
                return Err(io::Error::other(format!(
                    "partition {group} keeps old log entries for a continuous backup or for another node: check that the \
                     backup works, and repeat the command when no node is catching up"
                )));
            }
        }
    }

    fn group_with_entries(&self, applied: &[Option<u64>]) -> io::Result<Option<u32>> {
        for (group, index) in (0..).zip(applied) {
            for range in index.iter().flat_map(|index| keys::log_entries(group, 0, *index)) {
                if !self.engine.keys(KeySpace::Log, &range, 1)?.is_empty() {
                    return Ok(Some(group));
                }
            }
        }
        Ok(None)
    }
}
