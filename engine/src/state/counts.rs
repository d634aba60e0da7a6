//! Stored numbers of orchestrations. They let a reader count a task hub without reading its instances.

use std::borrow::Cow;

use durahub_proto::wire::OrchestrationStatus;

use super::InstanceKey;
use super::keys::KEY_BYTES;
use super::tables::NAME_COUNTS;

/// The end of a name that [`counted_name`] has shortened.
pub(crate) const SHORTENED: char = '…';

/// Returns the name under which an orchestration is counted. The limit for names counts characters, so a name can be too
/// long for a key.
pub(crate) fn counted_name(name: &str) -> Cow<'_, str> {
    const SHORT: usize = 500;
    match name.len() <= SHORT || NAME_COUNTS.key((0u32, name)).len() <= KEY_BYTES {
        true => name.into(),
        false => name.chars().take(SHORT).chain([SHORTENED]).collect(),
    }
}

/// Numbers of orchestrations by status.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct CountsRecord {
    /// Orchestrations that have not run yet.
    #[prost(uint64, tag = "1")]
    pub pending: u64,
    /// Running orchestrations.
    #[prost(uint64, tag = "2")]
    pub running: u64,
    /// Suspended orchestrations.
    #[prost(uint64, tag = "3")]
    pub suspended: u64,
    /// Completed orchestrations.
    #[prost(uint64, tag = "4")]
    pub completed: u64,
    /// Failed orchestrations.
    #[prost(uint64, tag = "5")]
    pub failed: u64,
    /// Terminated orchestrations.
    #[prost(uint64, tag = "6")]
    pub terminated: u64,
}

impl CountsRecord {
    /// Adds up the statuses for which `is_included` returns `true`.
    pub(crate) fn sum(&self, is_included: impl Fn(OrchestrationStatus) -> bool) -> u64 {
        let counts = [
            (OrchestrationStatus::Pending, self.pending),
            (OrchestrationStatus::Running, self.running),
            (OrchestrationStatus::Suspended, self.suspended),
            (OrchestrationStatus::Completed, self.completed),
            (OrchestrationStatus::Failed, self.failed),
            (OrchestrationStatus::Terminated, self.terminated),
        ];
        counts.into_iter().filter(|(status, _)| is_included(*status)).map(|(_, count)| count).sum()
    }

    /// Changes the number of orchestrations with a status.
    pub(crate) fn add(&mut self, status: OrchestrationStatus, change: i64) {
        let count = match status {
            OrchestrationStatus::Pending => &mut self.pending,
            OrchestrationStatus::Running | OrchestrationStatus::ContinuedAsNew => &mut self.running,
            OrchestrationStatus::Suspended => &mut self.suspended,
            OrchestrationStatus::Completed => &mut self.completed,
            OrchestrationStatus::Failed => &mut self.failed,
            OrchestrationStatus::Terminated | OrchestrationStatus::Canceled => &mut self.terminated,
        };
        *count = count.saturating_add_signed(change);
    }
}

/// Progress of the scan that counts the orchestrations which an older version has stored.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct CountCursor {
    /// The last orchestration that the scan has counted. Unset after the end of the scan.
    #[prost(message, optional, tag = "1")]
    pub(crate) through: Option<InstanceKey>,
}

impl CountCursor {
    /// Whether the stored counts include an orchestration.
    pub(crate) fn covers(&self, at: &InstanceKey) -> bool {
        self.through.as_ref().is_none_or(|through| at <= through)
    }
}
