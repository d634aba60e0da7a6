//! Computes when the free disk space must be measured again. Pure: no I/O.
//!
//! A small disk can fill up within a second. The past does not show how fast a disk will fill: it stays constant while
//! the node refuses work, and all waiting clients return at once afterwards. So the pause assumes a fast disk.

use std::time::Duration;

use super::{Capacity, Watermarks};

/// Longest and shortest pause between two measurements.
pub(super) const MAX_PAUSE: Duration = Duration::from_secs(1);
const MIN_PAUSE: Duration = Duration::from_millis(50);
/// The assumed speed at which a node fills its disk.
const BYTES_PER_MILLISECOND: u64 = 1 << 20;

/// Returns the time in which the free space could reach the next watermark.
pub(super) fn pause(disk: Capacity, watermarks: &Watermarks) -> Duration {
    let levels = [watermarks.low_bytes(disk), watermarks.critical_bytes(disk)];
    let next = levels.into_iter().find(|watermark| disk.free >= *watermark).unwrap_or(0);
    Duration::from_millis((disk.free - next) / BYTES_PER_MILLISECOND).clamp(MIN_PAUSE, MAX_PAUSE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_is_short_just_above_each_watermark_and_one_second_on_an_empty_disk() {
        // The watermarks of this disk are 512 and 128 MiB.
        let milliseconds = |free: u64| {
            let disk = Capacity { free: free << 20, total: 100 << 30 };
            pause(disk, &Watermarks::default()).as_millis()
        };
        assert_eq!([90_000, 1512, 712, 520, 512].map(milliseconds), [1000, 1000, 200, 50, 50]);
        assert_eq!([500, 130, 120, 0].map(milliseconds), [372, 50, 120, 50]);
    }
}
