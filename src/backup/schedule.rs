//! Stores backups at an interval, and deletes the old ones. The leader of the metadata group runs this task.
//!
//! The task keeps no state. The newest backup in the location says when the next one is due, so a restart or a new
//! leader does not change the interval.

use std::sync::Arc;
use std::time::Duration;

use durahub_cluster::Leadership;
use durahub_cluster::admin::AdminService;
use metrics::{counter, gauge};
use tokio::sync::watch;

use super::location::Location;
use super::manifest::{BackupKind, BackupName, CHECKSUMS, short_origin};
use super::{list, write_with_retries};
use crate::clock::Clock;
use crate::telemetry::metrics::{BACKUP_DELETE_FAILURES, BACKUP_FAILURES, BACKUP_TIMESTAMP};

/// Longest pause after a failed backup.
const RETRY_PAUSE: Duration = Duration::from_secs(60);

/// The scheduled backups of a cluster.
pub(crate) struct BackupSchedule {
    pub(crate) location: Location,
    pub(crate) interval: Duration,
    /// Number of complete backups that retention keeps.
    pub(crate) keep: usize,
    pub(crate) cluster: Arc<dyn AdminService>,
    pub(crate) clock: Clock,
}

impl BackupSchedule {
    /// Runs until the future is dropped. `leadership` belongs to the metadata group.
    pub(crate) async fn run(self, mut leadership: watch::Receiver<Leadership>) {
        let leads = |now: &Leadership| matches!(now, Leadership::Leader { .. });
        while leadership.wait_for(leads).await.is_ok() {
            tokio::select! {
                () = self.run_as_leader() => {}
                _ = leadership.wait_for(|now| !leads(now)) => {}
            }
        }
    }

    async fn run_as_leader(&self) {
        loop {
            if let Err(error) = self.write_next().await {
                counter!(BACKUP_FAILURES).increment(1);
                let error = format!("{error:#}");
                tracing::warn!(error, "a scheduled backup has failed; the node will try again");
                tokio::time::sleep(self.interval.min(RETRY_PAUSE)).await;
            }
        }
    }

    /// Waits until the next backup is due, and stores it.
    async fn write_next(&self) -> anyhow::Result<()> {
        if let Some(newest) = self.apply_retention().await? {
            gauge!(BACKUP_TIMESTAMP).set(newest as f64 / 1e9);
            // The time of a backup can come from a clock that is ahead. Such a time must not stop all backups.
            let last = newest.min(self.clock.now());
            self.clock.sleep_until(last.saturating_add(self.interval.as_nanos() as i64)).await;
        }
        let warn = |error: &anyhow::Error| {
            tracing::info!(error = format!("{error:#}"), "a scheduled backup starts again");
        };
        let (kind, begin) = (BackupKind::Scheduled, || self.cluster.backup(false));
        let (folder, manifest) =
            write_with_retries(&self.location, kind, None, begin, warn).await?;
        tracing::info!(backup = %folder, bytes = manifest.bytes, "stored a scheduled backup");
        Ok(())
    }

    /// Deletes old and incomplete backups, and returns the time of the newest one that remains.
    ///
    /// Only the scheduled backups of this cluster count. So an empty cluster that replaces a lost one cannot delete the
    /// backups of the lost cluster.
    async fn apply_retention(&self) -> anyhow::Result<Option<i64>> {
        let origin = short_origin(self.cluster.origin());
        let is_own =
            |name: &BackupName| name.origin == origin && name.kind == BackupKind::Scheduled;
        let (mut newest, mut kept) = (None, 0);
        for folder in list(&self.location).await?.iter().rev() {
            let Some(name) = BackupName::parse(folder.name()).filter(is_own) else { continue };
            if kept < self.keep && folder.read(CHECKSUMS).await?.is_some() {
                kept += 1;
                newest = newest.max(Some(name.millis.saturating_mul(1_000_000)));
            } else if kept > 0
                && let Err(error) = folder.delete(CHECKSUMS).await
            {
                counter!(BACKUP_DELETE_FAILURES).increment(1);
                // A bucket may forbid deletions. New backups matter more than the free space.
                tracing::warn!(error = format!("{error:#}"), "an old backup remains");
            }
        }
        Ok(newest)
    }
}
