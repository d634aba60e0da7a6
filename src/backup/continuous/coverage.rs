//! What can be restored by now. The archiver knows the restore points and the schedule knows the bases, and a restore needs both.

use std::time::Duration;

use durahub_base::clock::Clock;
use durahub_base::telemetry::metrics::BACKUP_RESTORE_POINT_AGE;
use durahub_cluster::backup::log_source::LogSource;
use durahub_proto::peer::ContinuousBackup;
use metrics::gauge;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::manifest::{BaseMark, LastFile};

const REPORT_PAUSE: Duration = Duration::from_secs(1);

/// A part of a chain that lacks no entry.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Streak {
    pub(crate) chain: String,
    /// A base must contain this file. The streak begins with it, or the keys have changed after it.
    pub(crate) first_file: u64,
    pub(crate) earlier_chains: Vec<LastFile>,
    /// The latest time of the streak before this one.
    pub(crate) time_before: Option<i64>,
}

impl Streak {
    /// Whether a backup is a base of this streak, which must be the last one of its chain.
    pub(crate) fn continues(&self, base: &BaseMark) -> bool {
        base.chain == self.chain && base.after_file >= self.first_file
    }
}

/// The knowledge of one leader. All times are milliseconds since the Unix epoch.
#[derive(Clone, Debug, Default)]
pub(crate) struct Coverage {
    /// True during the first attempt of the archiver to continue its chain, and while it begins another.
    pub(crate) is_starting: bool,
    /// `None` until the archiver has checked that the log of the cluster continues this streak, and while the chain is missing.
    pub(crate) streak: Option<Streak>,
    pub(crate) last_file: u64,
    /// The newest complete base.
    base: Option<BaseMark>,
    /// The streak has all changes up to this time.
    archived_until: Option<i64>,
    /// The newest state that can be restored was still current at this time.
    pub(super) newest_restore_point: Option<i64>,
}

impl Coverage {
    pub(crate) fn new(has_archiver: bool) -> Coverage {
        Coverage { is_starting: has_archiver, ..Coverage::default() }
    }

    pub(crate) fn set_base(&mut self, base: Option<BaseMark>) {
        self.base = base;
        self.update();
    }

    pub(super) fn set_archived_until(&mut self, millis: i64) {
        self.archived_until = Some(millis);
        self.update();
    }

    fn update(&mut self) {
        if let (Some(streak), Some(base)) = (&self.streak, &self.base)
            && streak.continues(base)
        {
            self.newest_restore_point = self.archived_until.or(self.newest_restore_point);
        }
    }
}

/// Shows the age of the newest restore point in the status and in a metric, until the future is dropped.
pub(super) async fn report(coverage: &watch::Sender<Coverage>, source: &LogSource, clock: &Clock) {
    let _end = EndOfReports(source);
    let began = Instant::now();
    loop {
        let age = |millis: i64| (clock.now_millis() - millis).max(0) as u64 / 1000;
        let restore_point_age = coverage.borrow().newest_restore_point.map(age);
        source.report(Some(ContinuousBackup { moment_age: restore_point_age }));
        // The alert must also fire if there never was a restore point.
        gauge!(BACKUP_RESTORE_POINT_AGE)
            .set(restore_point_age.unwrap_or_else(|| began.elapsed().as_secs()) as f64);
        tokio::time::sleep(REPORT_PAUSE).await;
    }
}

struct EndOfReports<'a>(&'a LogSource);

impl Drop for EndOfReports<'_> {
    fn drop(&mut self) {
        self.0.report(None);
        gauge!(BACKUP_RESTORE_POINT_AGE).set(0.0);
    }
}
