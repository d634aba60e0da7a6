//! Reads the settings of a limit, and describes them for people.

use std::fmt;
use std::time::Duration;

use crate::own::{Limit, WorkKind};

const DEFAULT_GRACE: Duration = Duration::from_secs(30);

impl Limit {
    /// This timeout or deadline exempts a name from that of a more general limit.
    pub const NEVER: u64 = 0;
    /// With this time, the retries of an activity have no end.
    pub const FOREVER: i64 = -1;

    /// Whether both limits apply to the same work, so that one replaces the other.
    pub fn has_same_target(&self, other: &Limit) -> bool {
        (self.kind, &self.per_tag) == (other.kind, &other.per_tag)
            && self.name.to_lowercase() == other.name.to_lowercase()
    }

    /// Whether the limit has a number. A limit without a number is removed.
    pub fn is_set(&self) -> bool {
        self.needs_permits()
            || self.lease_milliseconds.is_some()
            || self.timeout_milliseconds.is_some()
            || self.batch.is_some()
            || self.deadline_milliseconds.is_some()
            || self.once.is_some()
            || self.has_retry_option()
    }

    /// Whether the limit says anything about retries.
    pub fn has_retry_option(&self) -> bool {
        self.retry_for_milliseconds.is_some() || !self.retry_except.is_empty()
    }

    /// Whether the limit can delay the start of work.
    pub fn needs_permits(&self) -> bool {
        self.concurrent.is_some() || self.per_second.is_some()
    }

    /// Whether the limit lets no work start.
    pub fn is_paused(&self) -> bool {
        self.concurrent == Some(0)
    }

    /// Returns the limit after a pause or a resume. A resume restores the number from before the pause.
    #[must_use]
    pub fn with_pause(self, is_paused: bool) -> Limit {
        match (self.is_paused(), is_paused) {
            (false, true) => Limit { concurrent: Some(0), resumes_with: self.concurrent, ..self },
            (true, false) => Limit { concurrent: self.resumes_with, resumes_with: None, ..self },
            _ => self,
        }
    }

    /// Returns what remains when the limit is lifted. Without `once`, the next run of a payout could pay again.
    #[must_use]
    pub fn lifted(self) -> Limit {
        let Limit { kind, name, per_tag, once, .. } = self;
        Limit { kind, name, per_tag, once: once.filter(|it| *it), ..Default::default() }
    }

    /// Time after which an activity without a result is sent again.
    pub fn lease(&self) -> Option<Duration> {
        self.lease_milliseconds.map(Duration::from_millis)
    }

    /// Time after which an attempt of an activity fails.
    pub fn timeout(&self) -> Option<Duration> {
        self.timeout_milliseconds.map(Duration::from_millis)
    }

    /// Time after which an orchestration is cancelled.
    pub fn deadline(&self) -> Option<Duration> {
        self.deadline_milliseconds.map(Duration::from_millis)
    }

    /// Time for which lost work counts as running.
    pub fn grace(&self) -> Duration {
        self.grace_milliseconds.map_or(DEFAULT_GRACE, Duration::from_millis)
    }

    /// The kind of work, as the flags of the command line name it.
    pub fn kind_name(&self) -> &'static str {
        match self.kind() {
            WorkKind::Orchestrator => "orchestration",
            WorkKind::Activity => "activity",
            WorkKind::Entity => "entity",
        }
    }
}

/// Writes a text such as `charge-*: 5 at a time and 10 per second, for each tenant`.
impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.name)?;
        match (self.concurrent, self.per_second) {
            (Some(0), _) => return f.write_str("stopped"),
            (None, None) => return f.write_str("no limit"),
            (Some(count), None) => write!(f, "{count} at a time")?,
            (None, Some(rate)) => write!(f, "{rate} per second")?,
            (Some(count), Some(rate)) => write!(f, "{count} at a time and {rate} per second")?,
        }
        match self.per_tag.as_str() {
            "" => Ok(()),
            tag => write!(f, ", for each {tag}"),
        }
    }
}
