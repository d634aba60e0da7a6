//! Stored records of task hubs. Only the metadata group stores them.

use std::collections::BTreeMap;

/// Number of a task hub.
pub type HubId = u32;

/// Record of a task hub. Numbers of task hubs are never reused, so a new task hub cannot see the rows of a deleted
/// one with the same name.
#[derive(Clone, PartialEq, prost::Message)]
pub struct HubRecord {
    /// Format version of this record.
    #[prost(uint32, tag = "1")]
    pub format: u32,
    /// Number of the task hub. It is part of the keys of all its instances.
    #[prost(uint32, tag = "2")]
    pub id: u32,
    /// Time of creation, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "3")]
    pub created: i64,
    /// Retention times of ended orchestrations. Unset means the times in the server's configuration.
    #[prost(message, optional, tag = "4")]
    pub retention: Option<RetentionRecord>,
    /// The other settings, by name.
    #[prost(btree_map = "string, string", tag = "5")]
    pub settings: BTreeMap<String, String>,
}

impl HubRecord {
    /// Name of the setting that only a frozen task hub has.
    pub const FROZEN: &str = "frozen";

    /// Whether an operator has frozen the task hub.
    pub fn is_frozen(&self) -> bool {
        self.settings.contains_key(HubRecord::FROZEN)
    }
}

/// Time in milliseconds between the end of an orchestration and its deletion, for each terminal status. 0 keeps
/// orchestrations forever. Unset means the time in the server's configuration.
#[derive(Clone, Copy, Eq, PartialEq, prost::Message)]
pub struct RetentionRecord {
    /// Retention time of completed orchestrations.
    #[prost(uint64, optional, tag = "1")]
    pub completed: Option<u64>,
    /// Retention time of failed orchestrations.
    #[prost(uint64, optional, tag = "2")]
    pub failed: Option<u64>,
    /// Retention time of terminated orchestrations.
    #[prost(uint64, optional, tag = "3")]
    pub terminated: Option<u64>,
}

/// Record of a deleted task hub. It exists until all partitions have deleted the instances of the task hub.
#[derive(Clone, PartialEq, prost::Message)]
pub struct DeletedHubRecord {
    /// Format version of this record.
    #[prost(uint32, tag = "1")]
    pub format: u32,
    /// Number of the task hub.
    #[prost(uint32, tag = "2")]
    pub id: u32,
    /// Former name of the task hub.
    #[prost(string, tag = "3")]
    pub name: String,
    /// Time of the deletion, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "4")]
    pub deleted: i64,
}
