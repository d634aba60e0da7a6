//! The commands for task hubs.

use std::collections::BTreeMap;

/// Adds a task hub to the list in the metadata group.
#[derive(Clone, Eq, PartialEq, prost::Message)]
pub struct CreateHub {
    /// Name of the task hub.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Whether the command first deletes an existing task hub of the same name, with all its instances (R2.97).
    #[prost(bool, tag = "20")]
    pub recreate: bool,
    /// The first settings of the task hub, without rules for handlers.
    #[prost(btree_map = "string, string", tag = "21")]
    pub settings: BTreeMap<String, String>,
}

/// Deletes a task hub from the list in the metadata group. Later commands delete the instances of the task hub.
#[derive(Clone, Eq, PartialEq, prost::Message)]
pub struct DeleteHub {
    /// Name of the task hub.
    #[prost(string, tag = "1")]
    pub name: String,
}

/// Deletes some of the rows that this partition stores for a deleted task hub. After the first of these commands, the
/// partition rejects new instances of the task hub.
#[derive(Clone, Copy, Eq, PartialEq, prost::Message)]
pub struct ClearHub {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
}

/// Deletes the record of a deleted task hub from the metadata group.
#[derive(Clone, Copy, Eq, PartialEq, prost::Message)]
pub struct ForgetHub {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub id: u32,
}

/// Sets the retention time for the ended orchestrations of a task hub. The metadata group stores the retention time.
/// Unset fields do not change the stored values.
#[derive(Clone, Eq, PartialEq, prost::Message)]
pub struct SetRetention {
    /// Name of the task hub.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Retention time of completed orchestrations.
    #[prost(message, optional, tag = "2")]
    pub completed: Option<RetentionTime>,
    /// Retention time of failed orchestrations.
    #[prost(message, optional, tag = "3")]
    pub failed: Option<RetentionTime>,
    /// Retention time of terminated orchestrations.
    #[prost(message, optional, tag = "4")]
    pub terminated: Option<RetentionTime>,
}

/// Time between the end of an orchestration and its deletion.
#[derive(Clone, Copy, Eq, PartialEq, prost::Message)]
pub struct RetentionTime {
    /// Time in milliseconds. 0 keeps orchestrations forever. Unset means the time in the server's configuration.
    #[prost(uint64, optional, tag = "1")]
    pub milliseconds: Option<u64>,
}

/// Changes settings of a task hub in the metadata group.
#[derive(Clone, Eq, PartialEq, prost::Message)]
pub struct SetHubSettings {
    /// The task hub, and the changes of its retention.
    #[prost(message, required, tag = "1")]
    pub retention: SetRetention,
    /// New values of other settings, by name. An empty value removes the setting.
    #[prost(btree_map = "string, string", tag = "2")]
    pub values: BTreeMap<String, String>,
}

/// Freezes a task hub in one partition, or ends its freeze.
#[derive(Clone, Copy, Eq, PartialEq, prost::Message)]
pub struct SetFrozen {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// The new state.
    #[prost(bool, tag = "2")]
    pub is_frozen: bool,
}

/// Deletes the states of entities that are still idle. The reply has their number.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ExpireEntities {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// Ids of the entities.
    #[prost(string, repeated, tag = "2")]
    pub instances: Vec<String>,
    /// An entity with an operation from this time on stays. In nanoseconds since the Unix epoch.
    #[prost(int64, tag = "3")]
    pub idle_since: i64,
}
