//! The commands for cancels, deadlines and handlers.

use crate::state::{EndRules, InstanceKey};

/// Cancels an orchestration and its descendants. A further cancel can only shorten the grace.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Cancel {
    /// The orchestration.
    #[prost(message, required, tag = "1")]
    pub at: InstanceKey,
    /// Plain text.
    #[prost(string, optional, tag = "2")]
    pub reason: Option<String>,
    /// Longest wait for the open steps, in nanoseconds.
    #[prost(int64, tag = "3")]
    pub grace: i64,
}

/// Tells a cancel which activities no worker has received. Only a leader knows this.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct WithdrawActivities {
    /// The orchestration.
    #[prost(message, required, tag = "1")]
    pub at: InstanceKey,
    /// The generation that is being cancelled.
    #[prost(uint64, tag = "2")]
    pub generation: u64,
    /// Numbers of the activities.
    #[prost(uint64, repeated, tag = "3")]
    pub activities: Vec<u64>,
}

/// Says that a person has settled what a handler has left undone.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Waive {
    /// The handler.
    #[prost(message, required, tag = "1")]
    pub at: InstanceKey,
    /// Id of the instance that it handles. This instance hears of the waiver even if the handler no longer exists.
    #[prost(string, tag = "2")]
    pub handled: String,
}

/// Stores the rules of the metadata group in a partition, unless it has newer ones.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct CopyEndRules {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// All its rules.
    #[prost(message, required, tag = "2")]
    pub rules: EndRules,
}
