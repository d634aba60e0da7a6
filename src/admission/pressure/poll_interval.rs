//! Computes when the free disk space must be measured again. Pure: no I/O.
//!
//! A small disk can fill up within a second. So the pause between two measurements becomes shorter when the disk fills
//! quickly, and when little space is left above the next watermark.

use std::time::Duration;

use super::{Capacity, Watermarks};

/// Longest and shortest pause between two measurements.
const MAX_PAUSE: Duration = Duration::from_secs(1);
const MIN_PAUSE: Duration = Duration::from_millis(50);

/// How fast the disk fills, according to the last measurements.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PollInterval {
    /// Free bytes at the last measurement. `None` before the first one.
    free: Option<u64>,
    /// Speed at which the disk fills, in bytes per second. From one measurement to the next, this value falls at most
    /// by half. So it remains above 0 during a short pause between two bursts of writes.
    speed: f64,
}

impl PollInterval {
    /// Records a measurement, and returns the pause until the next one. `elapsed` is the time since the last
    /// measurement.
    ///
    /// The pause is a quarter of the estimated time until the free space reaches the next watermark. This leaves a
    /// margin for a disk that suddenly fills faster.
    pub(crate) fn pause(
        &mut self,
        capacity: Capacity,
        elapsed: Duration,
        watermarks: &Watermarks,
    ) -> Duration {
        let used = self.free.map_or(0, |before| before.saturating_sub(capacity.free));
        self.free = Some(capacity.free);
        self.speed = (used as f64 / elapsed.as_secs_f64().max(1e-3)).max(self.speed / 2.0);
        let levels = [watermarks.low_bytes(capacity), watermarks.critical_bytes(capacity), 0];
        let next = levels.into_iter().find(|watermark| capacity.free > *watermark).unwrap_or(0);
        let seconds = (capacity.free - next) as f64 / 2.0 / (2.0 * self.speed);
        // If the disk does not fill, the speed is 0, and the division results in infinity or NaN. `Duration` cannot
        // represent these values, so the maximum pause applies.
        Duration::try_from_secs_f64(seconds).unwrap_or(MAX_PAUSE).clamp(MIN_PAUSE, MAX_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::super::Watermark;
    use super::*;

    const MIB: u64 = 1 << 20;
    const SECOND: Duration = Duration::from_secs(1);

    fn capacity(free: u64) -> Capacity {
        Capacity { free: free * MIB, total: 1000 * MIB }
    }

    fn watermarks() -> Watermarks {
        Watermarks { low: Watermark::Bytes(100 * MIB), critical: Watermark::Bytes(20 * MIB) }
    }

    #[test]
    fn a_disk_that_does_not_fill_is_measured_once_a_second() {
        for free in [500, 101, 50, 0] {
            let mut poll_interval = PollInterval::default();
            for _ in 0..3 {
                assert_eq!(
                    poll_interval.pause(capacity(free), SECOND, &watermarks()),
                    SECOND,
                    "{free}"
                );
            }
        }
        // A disk is measured once a second while its free space grows.
        let mut poll_interval = PollInterval { free: Some(101 * MIB), speed: 0.0 };
        assert_eq!(poll_interval.pause(capacity(102), SECOND, &watermarks()), SECOND);
        assert_eq!(
            PollInterval::default().pause(Capacity::default(), SECOND, &Watermarks::default()),
            SECOND
        );
    }

    #[test]
    fn the_pause_becomes_shorter_near_the_next_watermark() {
        let mut poll_interval = PollInterval { free: Some(600 * MIB), speed: 0.0 };
        // The disk fills at 100 MiB/s. Its free space is 400 MiB above the low watermark.
        assert_eq!(poll_interval.pause(capacity(500), SECOND, &watermarks()), SECOND);
        // The disk fills at 200 MiB/s. Its free space is 200 MiB above the low watermark.
        assert_eq!(
            poll_interval.pause(capacity(300), SECOND, &watermarks()),
            Duration::from_millis(250)
        );
        assert_eq!(poll_interval.pause(capacity(250), SECOND / 4, &watermarks()).as_millis(), 187);
        assert_eq!(poll_interval.pause(capacity(110), SECOND / 5, &watermarks()), MIN_PAUSE);
        // If the free space is below the low watermark, the pause depends on the space above the critical watermark.
        // Below both watermarks, the pause depends on all free space.
        let mut poll_interval = PollInterval { free: Some(170 * MIB), speed: 0.0 };
        assert_eq!(poll_interval.pause(capacity(90), SECOND, &watermarks()).as_millis(), 218);
        let mut poll_interval = PollInterval { free: Some(30 * MIB), speed: 0.0 };
        assert_eq!(poll_interval.pause(capacity(20), SECOND, &watermarks()), SECOND / 2);
    }

    #[test]
    fn the_pause_grows_slowly_when_writes_stop() {
        let mut poll_interval = PollInterval { free: Some(200 * MIB), speed: 0.0 };
        let pauses: Vec<_> = [120, 120, 120, 120, 120]
            .map(|free| poll_interval.pause(capacity(free), SECOND, &watermarks()).as_millis())
            .into();
        assert_eq!(pauses, [62, 125, 250, 500, 1000]);
    }

    /// The disk fills faster and faster, but the speed never doubles between two measurements. The node must measure
    /// the disk soon after the free space falls below the low watermark: before half of the space between the two
    /// watermarks is used.
    #[test]
    fn a_disk_that_fills_faster_and_faster_is_measured_near_its_watermark() {
        let (mut poll_interval, mut free, mut speed) = (PollInterval::default(), 900.0, 1.0);
        let mut pause = SECOND;
        while free > 100.0 {
            let before = free;
            // `speed` is in MiB per second.
            free -= speed * pause.as_secs_f64();
            speed *= 1.3;
            assert!(free > 60.0, "{before} MiB, then {free}");
            let measured =
                Capacity { free: (free.max(0.0) * MIB as f64) as u64, total: 1000 * MIB };
            pause = poll_interval.pause(measured, pause, &watermarks());
        }
    }
}
