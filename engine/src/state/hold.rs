//! The part of an instance record for a hold. `decide/instances/holds.rs` begins and ends it.

use durahub_proto::wire;

/// The state of an orchestration whose last turn has failed during the replay of its history, or because of a bug.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Hold {
    /// Time of the first such turn, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "1")]
    pub since: i64,
    /// The last error.
    #[prost(message, required, tag = "2")]
    pub failure: wire::TaskFailureDetails,
    /// The field `HoldTurn::is_bug` of the last turn.
    #[prost(bool, tag = "3")]
    pub is_bug: bool,
    /// Whether the index of held orchestrations has this one. Version 0.1.2 has no such index.
    #[prost(bool, tag = "4")]
    pub is_indexed: bool,
}

impl Hold {
    /// See [`type_name`].
    pub fn error_name(&self) -> &str {
        type_name(&self.failure.error_type)
    }
}

/// Removes the module and the outer class from the type of an error, so that `com.shop.Order$MissingRate` becomes `MissingRate`.
///
/// The index of held orchestrations depends on the result, so it must not change.
pub fn type_name(error_type: &str) -> &str {
    error_type.rsplit(['.', '$', '+']).next().unwrap_or_default()
}
