//! The part of an instance record for the activities that were open when their generation ended.

/// The activities that an orchestration has not awaited.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Unawaited {
    /// Number of the open activities that have outlasted a continue-as-new.
    #[prost(uint32, tag = "1")]
    pub carried: u32,
    /// None of them is older than this generation. Older activities with this instance id belong to another run.
    #[prost(uint64, tag = "2")]
    pub since: u64,
    /// Task ids of the dropped activities of the current generation.
    #[prost(int32, repeated, tag = "3")]
    pub dropped: Vec<i32>,
    /// Number of the dropped activities of all generations.
    #[prost(uint64, tag = "4")]
    pub dropped_count: u64,
}
