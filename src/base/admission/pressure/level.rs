//! Computes the pressure level of a resource from its free and total bytes. Pure: no I/O.

use durahub_cluster::AdmissionClass;

/// Default watermark of [`Level::Low`]. The first value is in bytes, the second is a percentage of the total size. The
/// smaller of the two applies.
const AUTO_LOW: (u64, u64) = (512 << 20, 10);
/// Default watermark of [`Level::Critical`]. The first value is in bytes, the second is a percentage of the total size.
/// The smaller of the two applies.
const AUTO_CRITICAL: (u64, u64) = (128 << 20, 4);
/// Hysteresis, as a fraction. A node enters a pressure level when its free bytes fall below the watermark, and leaves
/// the level at 6/5 of the watermark. This keeps the level from flapping.
const HYSTERESIS: (u64, u64) = (6, 5);

/// Pressure level of a node: shows how little disk space or memory is free.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// At the normal level, the node accepts all commands.
    #[default]
    Normal,
    /// At the low level, the node refuses new instances and new task hubs. Existing work continues.
    Low,
    /// At the critical level, the node refuses new instances and task hubs, and commands that add data to existing
    /// instances, such as events.
    Critical,
}

impl Level {
    /// Whether a node at this level refuses the commands of an admission class. An admission class is a group of
    /// commands, for example all commands that begin new work.
    #[must_use]
    pub(crate) fn refuses(self, class: AdmissionClass) -> bool {
        match class {
            AdmissionClass::Always => false,
            AdmissionClass::Growth => self >= Level::Critical,
            AdmissionClass::NewWork => self >= Level::Low,
        }
    }
}

/// Free and total bytes of a disk or of the memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Capacity {
    /// Bytes that this process can still use.
    pub free: u64,
    /// Size of the disk or of the memory, in bytes.
    pub total: u64,
}

/// Number of free bytes below which a pressure level begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Watermark {
    /// The default watermark: 512 MiB for `Low` and 128 MiB for `Critical`. On a small disk, a percentage of its size
    /// is used instead.
    #[default]
    Auto,
    /// A watermark in bytes. With 0, the pressure level never begins.
    Bytes(u64),
    /// A watermark as a percentage of the total size.
    Percent(u8),
}

impl Watermark {
    fn bytes(self, capacity: Capacity, auto: (u64, u64)) -> u64 {
        let percent = |share: u64| (u128::from(capacity.total) * u128::from(share) / 100) as u64;
        match self {
            Watermark::Auto => auto.0.min(percent(auto.1)),
            Watermark::Bytes(bytes) => bytes,
            Watermark::Percent(share) => percent(share.into()),
        }
    }
}

/// The watermarks of both pressure levels.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Watermarks {
    /// Watermark of [`Level::Low`]. If it is below `critical`, `critical` applies to both levels.
    pub low: Watermark,
    /// Watermark of [`Level::Critical`].
    pub critical: Watermark,
}

impl Watermarks {
    /// Number of free bytes below which [`Level::Low`] begins.
    #[must_use]
    pub(crate) fn low_bytes(&self, capacity: Capacity) -> u64 {
        self.low.bytes(capacity, AUTO_LOW).max(self.critical_bytes(capacity))
    }

    /// Number of free bytes below which [`Level::Critical`] begins.
    #[must_use]
    pub(crate) fn critical_bytes(&self, capacity: Capacity) -> u64 {
        self.critical.bytes(capacity, AUTO_CRITICAL)
    }

    /// Returns the pressure level for a measurement. `previous` is the level so far, which is needed for the
    /// hysteresis: a node leaves a level only when its free bytes are well above the watermark.
    #[must_use]
    pub(crate) fn level_for(&self, capacity: Capacity, previous: Level) -> Level {
        let is_below = |watermark: u64, level: Level| {
            let end = u128::from(watermark) * u128::from(HYSTERESIS.0) / u128::from(HYSTERESIS.1);
            // 6/5 of a high watermark can exceed the total size, and the node would never leave the level. So the
            // threshold is at most halfway between the watermark and the total size.
            let halfway = watermark.saturating_add(capacity.total.saturating_sub(watermark) / 2);
            let end = (end as u64).min(halfway);
            capacity.free < if previous >= level { end } else { watermark }
        };
        if is_below(self.critical_bytes(capacity), Level::Critical) {
            Level::Critical
        } else if is_below(self.low_bytes(capacity), Level::Low) {
            Level::Low
        } else {
            Level::Normal
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const GIB: u64 = 1 << 30;

    #[test]
    fn a_level_ends_at_more_free_bytes_than_it_begins() {
        let watermarks =
            Watermarks { low: Watermark::Bytes(1000), critical: Watermark::Percent(1) };
        let mut level = Level::Normal;
        let mut levels = Vec::new();
        for free in [1000, 999, 1000, 1199, 1200, 99, 100, 119, 120, 1199, 1200, 50, 5000] {
            level = watermarks.level_for(Capacity { free, total: 10_000 }, level);
            levels.push(level as u8);
        }
        assert_eq!(levels, [0, 1, 1, 1, 0, 2, 2, 2, 1, 1, 0, 2, 0]);
    }

    #[test]
    fn a_level_ends_even_if_its_watermark_is_close_to_the_total() {
        let watermarks = Watermarks { low: Watermark::Percent(90), critical: Watermark::Bytes(0) };
        let low = watermarks.level_for(Capacity { free: 899, total: 1000 }, Level::Normal);
        assert_eq!(low, Level::Low);
        assert_eq!(watermarks.level_for(Capacity { free: 949, total: 1000 }, low), Level::Low);
        assert_eq!(watermarks.level_for(Capacity { free: 950, total: 1000 }, low), Level::Normal);
    }

    #[test]
    fn the_default_watermarks_fit_large_and_small_disks() {
        let watermarks = Watermarks::default();
        let at = |free, total| watermarks.level_for(Capacity { free, total }, Level::Normal);
        // On a large disk, the levels begin at 512 MiB and 128 MiB.
        assert_eq!(at(GIB, 500 * GIB), Level::Normal);
        assert_eq!(at(511 * MIB, 500 * GIB), Level::Low);
        assert_eq!(at(127 * MIB, 500 * GIB), Level::Critical);
        // A small volume.
        assert_eq!(at(110 * MIB, GIB), Level::Normal);
        assert_eq!(at(102 * MIB, GIB), Level::Low);
        assert_eq!(at(40 * MIB, GIB), Level::Critical);
        // A node without a disk measures zero free bytes and zero total bytes. This does not count as a full disk.
        assert_eq!(at(0, 0), Level::Normal);
    }

    #[test]
    fn the_watermark_zero_is_never_reached() {
        let watermarks = Watermarks { low: Watermark::Bytes(0), critical: Watermark::Bytes(0) };
        assert_eq!(
            watermarks.level_for(Capacity { free: 0, total: GIB }, Level::Critical),
            Level::Normal
        );
    }

    #[test]
    fn the_low_watermark_is_never_below_the_critical_one() {
        let watermarks = Watermarks { low: Watermark::Bytes(1), critical: Watermark::Bytes(100) };
        assert_eq!(watermarks.low_bytes(Capacity::default()), 100);
    }

    #[test]
    fn commands_of_the_class_always_are_never_refused() {
        for level in [Level::Normal, Level::Low, Level::Critical] {
            assert!(!level.refuses(AdmissionClass::Always));
        }
    }
}
