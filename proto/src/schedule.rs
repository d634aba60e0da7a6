//! Reads the settings and the gap of a schedule, and describes them for people.

use crate::own::{Overlap, Schedule, ScheduleGap, ScheduleSpec};

const DEFAULT_CATCH_UP_SECONDS: u32 = 3600;
/// The gap of a night must still show in the morning. In nanoseconds.
const GAP_LIFETIME: i64 = 86_400_000_000_000;

impl ScheduleSpec {
    /// How late a run may start, in seconds.
    pub fn catch_up(&self) -> u32 {
        self.catch_up_seconds.unwrap_or(DEFAULT_CATCH_UP_SECONDS)
    }

    /// The name of the time zone.
    pub fn zone_name(&self) -> &str {
        if self.zone.is_empty() { "UTC" } else { &self.zone }
    }
}

impl ScheduleGap {
    /// A gap is long from this length on, in nanoseconds. Replicas store the result, so a change needs a new feature.
    pub const LONG: i64 = 15 * 60 * 1_000_000_000;

    /// Whether people must still hear of this gap. `now` is in nanoseconds since the Unix epoch.
    pub fn needs_attention(&self, now: i64) -> bool {
        self.is_open || now.saturating_sub(self.last) < GAP_LIFETIME
    }

    /// For example, `skipped 2 runs`.
    pub fn summary(&self) -> String {
        let runs = |count: u64| format!("{count} {}", if count == 1 { "run" } else { "runs" });
        match (self.skipped, self.missed) {
            _ if self.waiting > 0 => format!("delayed {}", runs(self.waiting)),
            (skipped, 0) => format!("skipped {}", runs(skipped)),
            (0, missed) => format!("missed {}", runs(missed)),
            (skipped, missed) => format!("skipped {} and missed {missed}", runs(skipped)),
        }
    }
}

impl Schedule {
    /// Lets `gap` be what people must hear of now: lost runs, or a queue that has stood still for long.
    pub fn choose_gap(&mut self, now: i64) {
        let lost = self.gap.take().filter(|gap| gap.needs_attention(now));
        let wait =
            self.wait.clone().filter(|wait| now.saturating_sub(wait.since) >= ScheduleGap::LONG);
        self.gap = match lost {
            Some(lost) if lost.is_open => Some(lost),
            lost => wait.or(lost),
        };
    }
}

impl Overlap {
    /// The rule of a new schedule that names none. It loses no run.
    pub const FOR_NEW_SCHEDULES: Overlap = Overlap::Wait;

    /// All values.
    pub const ALL: [Overlap; 4] =
        [Overlap::Skip, Overlap::Wait, Overlap::Allow, Overlap::Terminate];

    /// The word for the command line and the REST API.
    pub fn name(self) -> &'static str {
        ["skip", "wait", "allow", "terminate"][self as usize]
    }
}
