//! Retention times of ended instances.

use std::time::Duration;

use durahub_base::input::duration;
use durahub_engine::state::{HubRecord, RetentionRecord};
use durahub_proto::wire::OrchestrationStatus;

/// Retention times: how long instances are kept after their end, by status. `None` means forever.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Retention {
    /// Retention time of completed instances.
    pub completed: Option<Duration>,
    /// Retention time of failed instances.
    pub failed: Option<Duration>,
    /// Retention time of terminated instances.
    pub terminated: Option<Duration>,
}

/// Reads a retention time in milliseconds. `off` is 0, and `default` is `None`.
pub fn parse_retention(text: &str) -> Result<Option<u64>, &'static str> {
    const FORMS: &str = "write a time such as 12h or 30d, off or default";
    match &*text.trim().to_lowercase() {
        "default" => Ok(None),
        "off" => Ok(Some(0)),
        _ => match duration::milliseconds(duration::parse_or(text, FORMS)?) {
            0 => Err(FORMS),
            time => Ok(Some(time)),
        },
    }
}

/// Formats a retention time, so that [`parse_retention`] reads it. `None` means forever.
pub(super) fn retention_text(time: Option<Duration>) -> String {
    time.map_or_else(|| "off".to_owned(), duration::format)
}

impl Retention {
    /// Returns the retention times of a task hub, using `self` as the defaults.
    #[must_use]
    pub fn for_hub(&self, hub: &HubRecord) -> Retention {
        let RetentionRecord { completed, failed, terminated } = hub.retention.unwrap_or_default();
        let with_default = |own: Option<u64>, default| match own {
            Some(0) => None,
            Some(milliseconds) => Some(Duration::from_millis(milliseconds)),
            None => default,
        };
        Retention {
            completed: with_default(completed, self.completed),
            failed: with_default(failed, self.failed),
            terminated: with_default(terminated, self.terminated),
        }
    }

    /// Returns the statuses with a limited retention time.
    pub(crate) fn expiring_statuses(
        &self,
    ) -> impl Iterator<Item = (OrchestrationStatus, Duration)> {
        let all = [
            (OrchestrationStatus::Completed, self.completed),
            (OrchestrationStatus::Failed, self.failed),
            (OrchestrationStatus::Terminated, self.terminated),
        ];
        all.into_iter().filter_map(|(status, time)| Some((status, time?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_times_of_a_task_hub_override_the_defaults() {
        let hour = Duration::from_secs(3600);
        let defaults = Retention { completed: Some(hour), failed: Some(hour), terminated: None };
        assert_eq!(defaults.for_hub(&HubRecord::default()), defaults);
        let own = RetentionRecord { completed: Some(5), failed: Some(0), terminated: None };
        let hub = HubRecord { retention: Some(own), ..Default::default() };
        let completed = Some(Duration::from_millis(5));
        assert_eq!(defaults.for_hub(&hub), Retention { completed, failed: None, terminated: None });
    }
}
