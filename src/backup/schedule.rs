//! Stores backups at an interval, and deletes the old ones.
//!
//! The newest backup in the location says when the next one is due, so a restart or a new leader does not change the interval.
//! If the archiver has no base, the schedule stores an *extra* backup before that time.

use std::sync::Arc;
use std::time::Duration;

use durahub_base::clock::Clock;
use durahub_base::telemetry::metrics::{BACKUP_FAILURES, BACKUP_GAPS, BACKUP_TIMESTAMP};
use durahub_cluster::admin::AdminService;
use metrics::{counter, gauge};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::continuous::archiver::Archiver;
use super::continuous::chain::Chain;
use super::continuous::coverage::{Coverage, Streak};
use super::location::Location;
use super::manifest::{BackupKind, BaseMark, CHECKSUMS, CLOCK_TOLERANCE_MILLIS, ChainLink};
use super::origin::Origin;
use super::pace::{Pace, doubling_pause};
use super::retention::{KeptBackup, Retention, read_manifest};
use super::write::{WriteOptions, write_with_retries};

/// After this many intervals of the archiver, the node checks again that the newest restore points have all their files.
const BASE_CHECK_INTERVALS: u32 = 10;
/// Listing a long chain is costly, so the pause is also this many times as long as the check.
const BASE_CHECK_IDLE_FACTOR: u32 = 100;
/// Longest pause after a failed backup.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_secs(60);
/// A waiting schedule reads the clock this often.
const CLOCK_PAUSE_MILLIS: i64 = 1000;

/// The scheduled backups of a cluster.
pub struct BackupSchedule {
    pub location: Location,
    pub interval: Duration,
    /// Number of complete backups that retention keeps.
    pub keep: usize,
    pub cluster: Arc<dyn AdminService>,
    pub clock: Clock,
    /// `None` if continuous backups are off.
    pub archiver: Option<Archiver>,
}

impl BackupSchedule {
    pub(crate) fn pace(&self) -> Pace {
        Pace::new(self.interval, self.shortest_pause())
    }

    /// Without a base, no restore point can be restored. So with an archiver, the first pauses are short.
    fn shortest_pause(&self) -> Duration {
        let of_archiver = self.archiver.as_ref().map_or(RETRY_PAUSE, |it| it.interval);
        of_archiver.min(self.interval).min(RETRY_PAUSE)
    }

    /// Runs until the future is dropped.
    pub(crate) async fn run(&self, origin: &Origin, pace: &mut Pace) {
        let coverage = watch::Sender::new(Coverage::new(self.archiver.is_some()));
        let archive = async {
            if let Some(archiver) = &self.archiver {
                Box::pin(archiver.run(self, origin.number, &coverage)).await;
            }
        };
        tokio::join!(archive, self.write_regularly(origin, pace, &coverage));
    }

    async fn write_regularly(
        &self,
        origin: &Origin,
        pace: &mut Pace,
        coverage: &watch::Sender<Coverage>,
    ) {
        let mut retention = Retention::new(&self.location, origin, self.keep);
        let mut pause = self.shortest_pause();
        loop {
            let Err(error) = self.write_next(&mut retention, pace, coverage).await else {
                pause = self.shortest_pause();
                continue;
            };
            counter!(BACKUP_FAILURES).increment(1);
            let error = format!("{error:#}");
            tracing::warn!(error, "a scheduled backup has failed; the node will try again");
            sleep(pause).await;
            pause = self.interval.min(RETRY_PAUSE).min(pause * 2);
        }
    }

    /// Waits until the next backup is due, and stores it. Returns early if that time must be computed again.
    async fn write_next(
        &self,
        retention: &mut Retention<'_>,
        pace: &mut Pace,
        coverage: &watch::Sender<Coverage>,
    ) -> anyhow::Result<()> {
        // Only a backup that begins after a streak can be its base.
        let mut changes = coverage.subscribe();
        let streak = changes.wait_for(|coverage| !coverage.is_starting).await?.streak.clone();
        let may_be_current = |chain: &str| {
            self.archiver.is_some()
                && coverage.borrow().streak.as_ref().is_none_or(|streak| streak.chain == chain)
        };
        let kept = retention.apply(may_be_current).await?;

        // Without a backup, the times are long past.
        let newest = self.time_of_newest(kept.iter().collect()).await;
        let newest_regular = match kept.first() {
            Some(backup) if backup.is_extra() || newest.is_none() => {
                self.time_of_newest(kept.iter().filter(|it| !it.is_extra()).collect()).await
            }
            _ => newest,
        };
        let regular_time = newest_regular.map_or(0, |time| time + millis(self.interval));
        if let Some(newest) = newest {
            gauge!(BACKUP_TIMESTAMP).set(newest as f64 / 1e3);
        }

        let mut due = regular_time;
        let mut base = None;
        if let (Some(archiver), Some(streak)) = (&self.archiver, &streak) {
            base = self.find_base(archiver, streak, &kept).await;
            if base.is_none() {
                // A location that is too slow for the log loses streak after streak, and full backups make it slower still.
                let extras = kept.iter().take_while(|backup| backup.is_extra()).count();
                let pause = millis(doubling_pause(archiver.interval, extras));
                due = due.min(newest.map_or(0, |time| time + pause));
            }
            coverage.send_modify(|coverage| {
                coverage.set_base(base.and_then(KeptBackup::mark).cloned())
            });
        }
        let is_due = tokio::select! {
            is_due = self.wait_until(due, pace) => is_due,
            _ = changes.wait_for(|coverage| coverage.streak != streak) => false,
            lost = self.wait_for_loss(base) => return lost,
        };
        if is_due {
            let began = Instant::now();
            self.write(coverage, self.clock.now_millis() < regular_time).await?;
            pace.add(began);
        }
        Ok(())
    }

    async fn write(
        &self,
        coverage: &watch::Sender<Coverage>,
        is_extra: bool,
    ) -> anyhow::Result<()> {
        let Coverage { streak, last_file, .. } = coverage.borrow().clone();
        let link = streak.map(|streak| ChainLink {
            chain: streak.chain,
            after_file: last_file,
            extra: is_extra,
            earlier_chains: streak.earlier_chains,
            time_before_streak: streak.time_before,
            ..ChainLink::default()
        });
        let options = WriteOptions { kind: BackupKind::Scheduled, keys: None, link };
        let warn = |error: &anyhow::Error| {
            tracing::info!(error = format!("{error:#}"), "a scheduled backup starts again");
        };
        let begin = || self.cluster.backup(false);
        let (directory, manifest) =
            write_with_retries(&self.location, &options, begin, warn).await?;
        tracing::info!(backup = %directory, bytes = manifest.bytes, "stored a scheduled backup");
        Ok(())
    }

    /// The time of the first of these backups that is not in the future.
    ///
    /// Say that the clock was a day ahead. Then one backup has a time of tomorrow, and so have the names of all backups until
    /// then. If the schedule counted from such a time, it would store nothing for a day.
    async fn time_of_newest(&self, backups: Vec<&KeptBackup>) -> Option<i64> {
        let now = self.clock.now_millis();
        let latest = now + CLOCK_TOLERANCE_MILLIS.min(millis(self.interval));
        for backup in backups {
            let time = match read_manifest(&backup.directory).await {
                Some(manifest) => manifest.millis(),
                None => backup.millis.min(now),
            };
            if time <= latest {
                return Some(time.min(now));
            }
        }
        None
    }

    /// Waits for a time, and for the pause that the recent backups need. Returns false if the clock has jumped meanwhile.
    async fn wait_until(&self, due: i64, pace: &Pace) -> bool {
        let pause = pace.remaining_pause();
        if !pause.is_zero() && self.clock.now_millis() + millis(pause) > due + CLOCK_PAUSE_MILLIS {
            tracing::warn!(
                backups = pace.count(),
                pause_seconds = pause.as_secs(),
                "the node stores more full backups than backup.every asks for, so it delays the next one; look for \
                 earlier warnings, and check that the location keeps its files"
            );
        }
        loop {
            let before = self.clock.now_millis();
            let remaining = (due - before).max(millis(pace.remaining_pause()));
            if remaining <= 0 {
                return true;
            }
            sleep(Duration::from_millis(remaining.min(CLOCK_PAUSE_MILLIS) as u64)).await;
            if (self.clock.now_millis() - before).abs() > CLOCK_TOLERANCE_MILLIS {
                return false;
            }
        }
    }

    /// Returns the newest base of a streak, if it can be read, has the keys of the settings, and lacks no later file.
    async fn find_base<'a>(
        &self,
        archiver: &Archiver,
        streak: &Streak,
        kept: &'a [KeptBackup],
    ) -> Option<&'a KeptBackup> {
        let base =
            kept.iter().find(|backup| backup.mark().is_some_and(|it| streak.continues(it)))?;
        let has_same_keys =
            read_manifest(&base.directory).await?.encrypted_for == archiver.keys.texts();
        let lacks_file = self.lacks_file(&base.directory, base.mark()?).await.unwrap_or(true);
        (has_same_keys && !lacks_file).then_some(base)
    }

    /// Returns when someone has deleted the base or a file after it, as a lifecycle rule of a bucket may do.
    async fn wait_for_loss(&self, base: Option<&KeptBackup>) -> anyhow::Result<()> {
        let mark = base.and_then(KeptBackup::mark);
        let (Some(archiver), Some(base), Some(mark)) = (&self.archiver, base, mark) else {
            return std::future::pending().await;
        };
        let shortest_pause = archiver.interval * BASE_CHECK_INTERVALS;
        let mut pause = shortest_pause;
        loop {
            sleep(pause).await;
            let began = Instant::now();
            if self.lacks_file(&base.directory, mark).await? {
                counter!(BACKUP_GAPS).increment(1);
                tracing::warn!(backup = %base.directory, "this backup or a later file of its chain has disappeared");
                return Ok(());
            }
            pause = shortest_pause.max(began.elapsed() * BASE_CHECK_IDLE_FACTOR);
        }
    }

    /// If the whole chain is missing, the location may only be away. The archiver deals with that.
    async fn lacks_file(&self, base: &Location, mark: &BaseMark) -> anyhow::Result<bool> {
        let is_complete = base.lists(CHECKSUMS).await?;
        let chain = Chain::open(self.location.child(&mark.chain)).await?;
        Ok(chain.last() > 0 && (!is_complete || chain.first_missing(mark.after_file).is_some()))
    }
}

fn millis(time: Duration) -> i64 {
    time.as_millis() as i64
}
