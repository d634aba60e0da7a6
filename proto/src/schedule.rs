//! Reads the settings of a schedule, and describes them for people.

use crate::own::{Overlap, ScheduleSpec};

const DEFAULT_CATCH_UP_SECONDS: u32 = 3600;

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

impl Overlap {
    /// All values.
    pub const ALL: [Overlap; 4] =
        [Overlap::Skip, Overlap::Wait, Overlap::Allow, Overlap::Terminate];

    /// The word for the command line and the REST API.
    pub fn name(self) -> &'static str {
        ["skip", "wait", "allow", "terminate"][self as usize]
    }

    /// Returns the value with this word.
    pub fn named(name: &str) -> Option<Overlap> {
        Overlap::ALL.into_iter().find(|overlap| overlap.name() == name)
    }
}
