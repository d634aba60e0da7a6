//! Follows the logs, and ends each interval with a cut. The leader of the metadata group runs this task.

use std::convert::Infallible;
use std::time::Duration;

use durahub_base::telemetry::metrics::{
    BACKUP_CUT_SECONDS, BACKUP_LOG_FAILURES, BACKUP_RESTORE_POINT_INTERVAL,
};
use durahub_cluster::backup::log_source::{Cut, LogSource, PauseLimit};
use durahub_engine::command::{BASELINE_COMMAND_SET, COMMAND_SET};
use metrics::{counter, gauge, histogram};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::coverage::{self, Coverage};
use super::writer::Writer;
use crate::encryption::PublicKeys;
use crate::schedule::BackupSchedule;

/// Pause between two reads of the logs. A busy log would outgrow its bound within one interval.
const READ_PAUSE: Duration = Duration::from_secs(1);
/// Longest pause after an error.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// Repeated errors cause one warning in this time.
const WARNING_PAUSE: Duration = Duration::from_secs(60);
/// The pause after failed cuts doubles up to this many intervals.
const MAX_CUT_INTERVALS: u32 = 8;

/// The continuous backups of a cluster.
pub struct Archiver {
    pub source: LogSource,
    pub interval: Duration,
    pub keys: PublicKeys,
}

impl Archiver {
    /// Runs until the future is dropped.
    pub(crate) async fn run(
        &self,
        schedule: &BackupSchedule,
        origin: u32,
        coverage: &watch::Sender<Coverage>,
    ) {
        gauge!(BACKUP_RESTORE_POINT_INTERVAL).set(self.interval);
        tokio::join!(
            self.archive_with_retries(schedule, origin, coverage),
            coverage::report(coverage, &self.source, &schedule.clock)
        );
    }

    async fn archive_with_retries(
        &self,
        schedule: &BackupSchedule,
        origin: u32,
        coverage: &watch::Sender<Coverage>,
    ) {
        let mut cuts = CutTimes::new(self.interval);
        let mut warned: Option<Instant> = None;
        loop {
            let Err(error) = self.archive(schedule, origin, coverage, &mut cuts).await;
            coverage.send_modify(|coverage| coverage.is_starting = false);
            counter!(BACKUP_LOG_FAILURES).increment(1);
            if warned.is_none_or(|time| time.elapsed() >= WARNING_PAUSE) {
                warned = Some(Instant::now());
                let error = format!("{error:#}");
                tracing::warn!(error, "the continuous backup has failed; the node will try again");
            }
            sleep(RETRY_PAUSE.min(self.interval / 2)).await;
        }
    }

    async fn archive(
        &self,
        schedule: &BackupSchedule,
        origin: u32,
        coverage: &watch::Sender<Coverage>,
        cuts: &mut CutTimes,
    ) -> anyhow::Result<Infallible> {
        let mut writer = Writer::resume(self, schedule, origin, coverage).await?;
        loop {
            if Instant::now() >= cuts.next
                && let Some(cut) = self.cut(cuts).await?
            {
                writer.store_up_to(&cut).await?;
            }
            if writer.follow().await? {
                sleep_until(cuts.next.min(Instant::now() + READ_PAUSE)).await;
            }
        }
    }

    /// The newest command set that all nodes know.
    pub(super) fn command_set(&self) -> u32 {
        let common =
            (BASELINE_COMMAND_SET..=COMMAND_SET).rfind(|set| self.source.all_nodes_know(*set));
        common.unwrap_or(BASELINE_COMMAND_SET)
    }

    async fn cut(&self, cuts: &mut CutTimes) -> anyhow::Result<Option<Cut>> {
        let leaders = self.source.leaders().await?;
        let began = Instant::now();
        let cut = self.source.cut(&leaders, cuts.pause_limit).await;
        histogram!(BACKUP_CUT_SECONDS).record(began.elapsed());
        if let Err(error) = &cut {
            counter!(BACKUP_LOG_FAILURES).increment(1);
            // A single failure is normal when a leader changes.
            match cuts.intervals_after_failure {
                1 => tracing::info!(%error, "the continuous backup has skipped a restore point"),
                _ => {
                    tracing::warn!(%error, "the continuous backup has skipped another restore point")
                }
            }
        }
        cuts.plan_next(began, cut.is_ok());
        Ok(cut.ok())
    }
}

/// A cut pauses commits, and one that fails pauses them longest. So it gets one attempt for each interval, and backs off.
struct CutTimes {
    interval: Duration,
    next: Instant,
    intervals_after_failure: u32,
    /// A slow disk or link needs a longer pause.
    pause_limit: PauseLimit,
}

impl CutTimes {
    fn new(interval: Duration) -> CutTimes {
        CutTimes {
            interval,
            next: Instant::now(),
            intervals_after_failure: 1,
            pause_limit: PauseLimit::Short,
        }
    }

    fn plan_next(&mut self, last: Instant, has_succeeded: bool) {
        if has_succeeded {
            self.next = last + self.interval;
            self.intervals_after_failure = 1;
            self.pause_limit = PauseLimit::after_success(last.elapsed());
        } else {
            self.next = last + self.interval * self.intervals_after_failure;
            self.intervals_after_failure = MAX_CUT_INTERVALS.min(self.intervals_after_failure * 2);
            self.pause_limit = PauseLimit::Long;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_cuts_back_off_until_one_succeeds() {
        let mut cuts = CutTimes::new(Duration::from_secs(10));
        let pauses = [true, false, false, false, false, false, true, false].map(|has_succeeded| {
            let last = cuts.next;
            cuts.plan_next(last, has_succeeded);
            (cuts.next - last).as_secs()
        });
        assert_eq!(pauses, [10, 10, 20, 40, 80, 80, 10, 10]);
    }
}
