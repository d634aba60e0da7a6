//! The two clocks of a queue.
//!
//! The wall clock can jump, for example when an administrator corrects it. A lease of a minute must last a minute
//! all the same, so every lease, pause and timeout uses [`Uptime`]. [`WallTime`] only orders the waiting items, whose times
//! come from the rows, and tells operators when something has happened.

use std::collections::BTreeSet;
use std::ops::{Add, Sub};
use std::time::Duration;

use super::WorkKey;

/// Nanoseconds since the start of this node, including the time that a test has skipped.
/// Negative for an earlier time, such as the delivery by a previous leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Uptime(pub i64);

/// Nanoseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WallTime(pub i64);

/// The same moment on both clocks.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClockReading {
    pub(crate) uptime: Uptime,
    pub(crate) wall: WallTime,
}

impl ClockReading {
    /// Returns another moment, assuming that the wall clock does not jump in between.
    pub(super) fn moved_to(self, uptime: Uptime) -> ClockReading {
        let distance = uptime.0.saturating_sub(self.uptime.0);
        ClockReading { uptime, wall: WallTime(self.wall.0.saturating_add(distance)) }
    }
}

impl Uptime {
    pub(crate) const NEVER: Uptime = Uptime(i64::MAX);

    /// Zero if `earlier` is not earlier.
    pub(crate) fn since(self, earlier: Uptime) -> Duration {
        duration(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Uptime {
    type Output = Uptime;

    fn add(self, time: Duration) -> Uptime {
        Uptime(self.0.saturating_add(nanos(time)))
    }
}

impl Sub<Duration> for Uptime {
    type Output = Uptime;

    fn sub(self, time: Duration) -> Uptime {
        Uptime(self.0.saturating_sub(nanos(time)))
    }
}

pub(crate) fn nanos(time: Duration) -> i64 {
    i64::try_from(time.as_nanos()).unwrap_or(i64::MAX)
}

/// Zero for a negative number.
pub(crate) fn duration(nanos: i64) -> Duration {
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(0))
}

pub(crate) fn doubled(time: Duration, times: u32) -> Duration {
    time.saturating_mul(1 << times.min(16))
}

/// Items in the order of a time.
#[derive(Default)]
pub(super) struct Timers(BTreeSet<(Uptime, WorkKey)>);

impl Timers {
    pub(super) fn add(&mut self, time: Option<Uptime>, key: &WorkKey) {
        if let Some(time) = time {
            self.0.insert((time, key.clone()));
        }
    }

    pub(super) fn remove(&mut self, time: Option<Uptime>, key: &WorkKey) {
        if let Some(time) = time {
            self.0.remove(&(time, key.clone()));
        }
    }

    pub(super) fn first(&self) -> Option<Uptime> {
        self.0.first().map(|(time, _)| *time)
    }

    pub(super) fn pop_due(&mut self, now: Uptime) -> Option<WorkKey> {
        if self.first()? > now {
            return None;
        }
        self.0.pop_first().map(|(_, key)| key)
    }

    /// # Panics
    /// Unless exactly these timers exist.
    pub(super) fn check<'a>(&self, expected: impl Iterator<Item = (Option<Uptime>, &'a WorkKey)>) {
        let expected = expected.filter_map(|(time, key)| Some((time?, key.clone())));
        assert_eq!(self.0, expected.collect(), "timers");
    }
}
