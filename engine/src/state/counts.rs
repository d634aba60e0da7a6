//! Stored numbers of orchestrations. They let a reader count a task hub without reading its instances.

use durahub_proto::wire::OrchestrationStatus;

use super::InstanceKey;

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
    /// Changes the number of orchestrations with a status.
    pub fn add(&mut self, status: OrchestrationStatus, change: i64) {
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
    pub through: Option<InstanceKey>,
}

impl CountCursor {
    /// Whether the stored counts include an orchestration.
    pub(crate) fn covers(&self, at: &InstanceKey) -> bool {
        self.through.as_ref().is_none_or(|through| at <= through)
    }
}
