//! Answers `durahub cluster compact`: afterwards, no file of the rows or of the log has anything that was deleted before the request.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::store_tasks::StoreTasks;
use crate::backup::log_source::has_program_commands;
use crate::host::spawn_blocking;
use crate::partition::Partition;
use crate::store::{KeySpace, keys};

/// Time between two looks for a request.
const CHECK_PAUSE: Duration = Duration::from_millis(250);
/// Longest wait for a replica that is behind.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
/// Longest wait for the purge of the logs, beside the wait for a continuous backup.
const PURGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Size of the log entries that are read at once.
const READ_BYTES: usize = 1 << 20;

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

    /// A step that fails does not prevent the others, because the operator may only need the space.
    async fn compact_all(self: &Arc<Self>, purge_timeout: Duration) -> io::Result<()> {
        let caught_up: io::Result<()> =
            join_all(self.groups.iter().map(catch_up)).await.into_iter().collect();
        let applied: Vec<_> = self.groups.iter().map(|it| it.progress().applied_index).collect();
        self.store_rows(true).await;
        // The next call purges the log up to the position of this one.
        self.shorten_logs().await;
        let compacted = self.with_space(|space| space.compact_all()).await.unwrap_or(Ok(()));
        let purged = self.purge_logs(&applied, Instant::now() + purge_timeout).await;
        self.engine.replace_log_files();
        self.delete_log_files().await;
        self.with_space(|_| Ok(())).await;
        caught_up.and(compacted).and(purged)
    }

    /// Waits until the log of no group has a payload up to its index in `applied`.
    async fn purge_logs(&self, applied: &[Option<u64>], deadline: Instant) -> io::Result<()> {
        self.shorten_logs().await;
        for (partition, index) in self.groups.iter().zip(applied) {
            let Some(index) = *index else { continue };
            let look = || {
                let partition = partition.clone();
                spawn_blocking(move || has_payloads(&partition, index))
            };
            while look().await?? {
                if Instant::now() > deadline {
                    return Err(io::Error::other(format!(
                        "partition {} keeps old log entries for a continuous backup or for another node: check that the \
                         backup works, and repeat the command when no node is catching up",
                        partition.id()
                    )));
                }
                self.shorten_logs().await;
            }
        }
        Ok(())
    }
}

/// Waits until the replica of this node, if there is one, has applied all purges that were acknowledged before the call.
async fn catch_up(partition: &Partition) -> io::Result<()> {
    let problem = match partition.group() {
        Err(_) if !partition.is_damaged() => return Ok(()),
        Ok(group) if !group.is_quarantined() => match partition.committed_index().await {
            Ok((_, index)) if group.wait_applied(index, CATCH_UP_TIMEOUT).await => return Ok(()),
            Ok(_) => "is behind: repeat the command when the node has caught up",
            Err(_) => "has no leader: repeat the command when the other nodes run",
        },
        _ => "is stopped: see `durahub cluster status`",
    };
    Err(io::Error::other(format!("its replica of partition {} {problem}", partition.id())))
}

/// Whether the log has a command of the application up to this index. Other entries may stay, because the continuous backup of an
/// idle cluster stores nothing, and so never releases them.
fn has_payloads(partition: &Partition, index: u64) -> io::Result<bool> {
    let Ok(group) = partition.group() else { return Ok(false) };
    let mut after = group.progress().purged_index.unwrap_or(0).min(index);
    // The flusher deletes purged entries gradually.
    for range in keys::log_entries(partition.id().0, 1, after) {
        if !partition.inner.context.engine.keys(KeySpace::Log, &range, 1)?.is_empty() {
            return Ok(true);
        }
    }
    while after < index {
        let mut entries = group.applied_entries(after, READ_BYTES)?.unwrap_or_default();
        entries.retain(|entry| entry.index <= index);
        match entries.last() {
            Some(last) if !entries.iter().any(has_program_commands) => after = last.index,
            // There are no entries if a purge has just taken them.
            _ => return Ok(true),
        }
    }
    Ok(false)
}
