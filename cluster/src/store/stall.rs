//! Tells a stuck call of the store from a slow one.
//!
//! A sync of all rows can need twenty syncs of the disk. If each takes two seconds, the call is slow, but a restart would only
//! make things worse. So a call is stuck if the disk finishes no sync for a whole period. There are also reports of deadlocks in
//! sled, during which the log would go on. So no call gets more than [`PERIODS_MAX`] periods.

use std::io;
use std::time::Duration;

use tokio::task::{JoinError, JoinHandle};
use tokio::time::{Instant, timeout};

use super::KeyValueEngine;
use crate::host::spawn_blocking;

pub(super) const PERIOD: Duration = Duration::from_secs(30);
const PERIODS_MAX: u32 = 10;
pub(super) const CHECKS_PER_PERIOD: u32 = 6;

/// Follows the progress of the disk.
pub(super) struct StallWatch {
    period: Duration,
    syncs: u64,
    last_progress: Instant,
}

impl StallWatch {
    pub(super) fn new(period: Duration, syncs: u64) -> StallWatch {
        StallWatch { period, syncs, last_progress: Instant::now() }
    }

    /// Judges a call that is still running. `syncs` is [`KeyValueEngine::finished_syncs`].
    pub(super) fn is_stuck(&mut self, began: Instant, now: Instant, syncs: u64) -> bool {
        if std::mem::replace(&mut self.syncs, syncs) != syncs {
            self.last_progress = now;
        }
        now >= began.max(self.last_progress) + self.period
            || now >= began + self.period * PERIODS_MAX
    }
}

/// Runs a write or a sync of the database on a thread that may block. Fails if the call is stuck.
pub(super) async fn run_unless_stuck<T: Send + 'static>(
    engine: &dyn KeyValueEngine,
    call: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<io::Result<T>, JoinError> {
    wait_unless_stuck(engine, spawn_blocking(call)).await
}

/// Waits for a task that needs the store. Fails if the task is stuck.
pub(crate) async fn wait_unless_stuck<T>(
    engine: &dyn KeyValueEngine,
    mut running: JoinHandle<io::Result<T>>,
) -> Result<io::Result<T>, JoinError> {
    let began = Instant::now();
    let mut watch = StallWatch::new(PERIOD, engine.finished_syncs());
    while !watch.is_stuck(began, Instant::now(), engine.finished_syncs()) {
        if let Ok(result) = timeout(PERIOD / CHECKS_PER_PERIOD, &mut running).await {
            return result;
        }
    }
    Ok(Err(io::Error::other(format!(
        "the database has been stuck for {}s",
        began.elapsed().as_secs()
    ))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_stuck_thirty_seconds_after_the_last_sync_or_after_five_minutes() {
        for (last_sync, end) in [(0, 30), (100, 130), (9999, 300)] {
            let (mut watch, began) = (StallWatch::new(PERIOD, 0), Instant::now());
            // Each sync takes twenty seconds.
            let is_stuck = |second: &u64| {
                watch.is_stuck(
                    began,
                    began + Duration::from_secs(*second),
                    last_sync.min(*second) / 20,
                )
            };
            assert_eq!((0..999).find(is_stuck), Some(end));
        }
    }
}
