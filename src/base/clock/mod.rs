//! Source of wall-clock time and randomness for everything that is stored or replicated.
//!
//! The leader of a partition adds the time ([`Clock::now`]) and a random number ([`Clock::entropy`]) to each command,
//! as a stamp. Replicas use the stamp and never read a clock themselves. Times are nanoseconds since the Unix epoch
//! in an `i64`, which is enough until the year 2262. The wall clock may jump forwards or backwards; the partition
//! ensures that the times of its stamps never go backwards.
//!
//! Tests use a manual clock, which moves only when the test advances it. Timeouts and metrics use tokio's clock,
//! because their times are never stored. A server without a data directory has a movable clock, for the tests of its users.

mod durations;

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::sync::watch;
use tokio::time::Instant;

pub use durations::{approximate, duration, exact_duration, rough_duration};

/// Maximum duration of one tokio sleep. A longer wait consists of several sleeps. After each one, the wall clock is
/// read again, because someone may have changed it.
const MAX_SLEEP: Duration = Duration::from_secs(1);

/// Nanoseconds since the Unix epoch. 0 if the wall clock is set to a time before 1970.
#[must_use]
pub fn now() -> i64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    i64::try_from(elapsed.as_nanos()).unwrap_or(i64::MAX)
}

/// The clock of this process, if it is movable.
static MOVABLE: OnceLock<Clock> = OnceLock::new();

/// Like [`now`], but includes the time that this process has skipped. Use it to show the age of stored times.
#[must_use]
pub fn scheduler_now() -> i64 {
    MOVABLE.get().map_or_else(now, Clock::now)
}

/// Returns the instant `limit` from now, or `None` (no deadline) if that overflows.
///
/// Use this function for timeouts from requests, because `Instant + Duration` panics on overflow.
#[must_use]
pub fn deadline(limit: Duration) -> Option<Instant> {
    Instant::now().checked_add(limit)
}

/// Returns 64 random bits that other machines cannot predict. They differ between calls, threads and nodes.
///
/// The bits come from the standard library's hasher, which gets its keys from the operating system.
#[must_use]
pub fn entropy() -> u64 {
    static CALLS: AtomicU64 = AtomicU64::new(0);
    RandomState::new().hash_one(CALLS.fetch_add(1, Ordering::Relaxed))
}

/// Source of time and entropy: the system, or an adjustable clock for tests. Clones show the same time.
#[derive(Clone, Debug, Default)]
pub struct Clock {
    /// `None` for the system clock.
    adjustable: Option<Arc<Adjustable>>,
}

#[derive(Debug)]
struct Adjustable {
    /// The time of the clock, without the time of `source`.
    base: watch::Sender<i64>,
    source: TimeSource,
    entropy_calls: AtomicU64,
}

/// The time that passes for an adjustable clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TimeSource {
    None,
    TokioSince(Instant),
    System,
}

impl TimeSource {
    fn passed(self) -> i64 {
        match self {
            TimeSource::None => 0,
            TimeSource::TokioSince(start) => start.elapsed().as_nanos() as i64,
            TimeSource::System => now(),
        }
    }
}

impl Clock {
    /// Creates a clock that uses the time and the entropy of this machine.
    #[must_use]
    pub fn system() -> Clock {
        Clock::default()
    }

    /// Creates a clock for tests. It shows `start` (nanoseconds since the epoch) until the test advances it. Its
    /// entropy is the same in every run.
    #[must_use]
    pub fn manual(start: i64) -> Clock {
        Clock::adjustable(start, TimeSource::None)
    }

    /// Creates a clock that begins at `start` (nanoseconds since the epoch) and runs with tokio's clock. A caller can
    /// move it, unlike the clock of the system.
    #[must_use]
    pub fn running_from(start: i64) -> Clock {
        Clock::adjustable(start, TimeSource::TokioSince(Instant::now()))
    }

    /// Returns the one clock of this process that follows the system's clock, and that users can move ahead of it.
    #[must_use]
    pub fn movable() -> Clock {
        MOVABLE.get_or_init(|| Clock::adjustable(0, TimeSource::System)).clone()
    }

    /// Whether this clock comes from [`Clock::movable`].
    #[must_use]
    pub fn is_movable(&self) -> bool {
        self.adjustable.as_ref().is_some_and(|clock| clock.source == TimeSource::System)
    }

    fn adjustable(start: i64, source: TimeSource) -> Clock {
        let (base, entropy_calls) = (watch::Sender::new(start), AtomicU64::new(0));
        Clock { adjustable: Some(Arc::new(Adjustable { base, source, entropy_calls })) }
    }

    /// Nanoseconds since the Unix epoch.
    #[must_use]
    pub fn now(&self) -> i64 {
        let Some(clock) = &self.adjustable else { return now() };
        clock.base.borrow().saturating_add(clock.source.passed())
    }

    /// Milliseconds since the Unix epoch.
    pub fn now_millis(&self) -> i64 {
        self.now().div_euclid(1_000_000)
    }

    /// Returns 64 bits of entropy, different for every call.
    #[must_use]
    pub fn entropy(&self) -> u64 {
        let manual = self.adjustable.as_ref().filter(|clock| clock.source == TimeSource::None);
        manual.map_or_else(entropy, |manual| {
            let call = manual.entropy_calls.fetch_add(1, Ordering::Relaxed);
            BuildHasherDefault::<DefaultHasher>::default().hash_one(call)
        })
    }

    /// Moves the clock and all its clones, and wakes the tasks that wait for the new time. A negative number moves it back.
    ///
    /// # Panics
    /// If this is the clock of the system.
    pub fn shift(&self, nanos: i64) {
        let Some(clock) = &self.adjustable else { panic!("the system clock cannot be moved") };
        clock.base.send_modify(|base| *base = base.saturating_add(nanos));
    }

    /// Moves the clock forward to `time`, unless it shows a later time. Concurrent calls do not add up.
    pub fn advance_to(&self, time: i64) {
        let Some(clock) = &self.adjustable else { panic!("the system clock cannot be moved") };
        clock
            .base
            .send_modify(|base| *base = (*base).max(time.saturating_sub(clock.source.passed())));
    }

    /// Waits until the clock shows `at` or a later time. Never returns early. If the wall clock is set forward during
    /// the wait, the function returns up to one second late.
    pub async fn sleep_until(&self, at: i64) {
        let mut moved = self.adjustable.as_ref().map(|clock| clock.base.subscribe());
        while let Ok(remaining @ 1..) = u64::try_from(at.saturating_sub(self.now())) {
            // Tokio rounds each sleep up to whole milliseconds. So the wait does not end with many very short sleeps.
            let pause = Duration::from_nanos(remaining).min(MAX_SLEEP);
            match &mut moved {
                Some(moved) => drop(tokio::time::timeout(pause, moved.changed()).await),
                None => tokio::time::sleep(pause).await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::wait::within;

    #[test]
    fn a_time_limit_that_the_clock_cannot_represent_is_none() {
        assert!(deadline(Duration::from_secs(1)).is_some_and(|at| at > Instant::now()));
        assert_eq!(deadline(Duration::MAX), None);
    }

    #[test]
    fn entropy_differs_between_calls_and_threads() {
        let threads: Vec<_> = (0..4)
            .map(|_| std::thread::spawn(|| (0..1000).map(|_| entropy()).collect::<Vec<_>>()))
            .collect();
        let all: BTreeSet<_> =
            threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect();
        assert_eq!(all.len(), 4000);
    }

    #[test]
    fn manual_clocks_repeat_their_entropy_and_move_only_when_advanced() {
        let (a, b) = (Clock::manual(5), Clock::manual(5));
        assert_eq!([a.entropy(), a.entropy()], [b.entropy(), b.entropy()]);
        let copy = a.clone();
        assert_eq!(copy.now(), 5);
        copy.shift(2);
        assert_eq!((a.now(), b.now()), (7, 5));
    }

    #[tokio::test]
    async fn sleep_ends_when_the_manual_clock_reaches_the_time() {
        let clock = Clock::manual(0);
        let sleeper = tokio::spawn({
            let clock = clock.clone();
            async move { clock.sleep_until(10).await }
        });
        clock.shift(9);
        tokio::task::yield_now().await;
        assert!(!sleeper.is_finished());
        clock.shift(1);
        within("the sleep ends", sleeper).await.unwrap();
    }

    #[tokio::test]
    async fn sleep_on_the_system_clock_never_ends_early() {
        let clock = Clock::system();
        let at = clock.now() + 3_000_000;
        clock.sleep_until(at).await;
        assert!(clock.now() >= at);
        clock.sleep_until(0).await;
    }
}
