//! What a repair stores for the turn that follows it. `decide/repairs/repair_turn.rs` explains that turn.

use durahub_proto::wire;

/// The state of an orchestration between its repair and that turn.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct RepairTurn {
    /// The requests that the code is expected to make, if it still waits for the same steps.
    #[prost(message, repeated, tag = "1")]
    pub(crate) steps: Vec<RepeatedStep>,
    /// The sequence number of the repair. The events that it has put into the inbox have it in their positions.
    #[prost(uint64, tag = "2")]
    pub(crate) sequence: u64,
    /// Whether nothing has failed or arrived since the steps began. A fixed bug may then begin further steps beside them.
    #[prost(bool, tag = "3")]
    pub(crate) is_after_bug: bool,
    /// Whether the code may have ended meanwhile, so that only an SDK that reports this can let the steps run.
    #[prost(bool, tag = "4")]
    pub(crate) needs_reported_end: bool,
    /// Whether a timer has fired since the steps began.
    #[prost(bool, tag = "5")]
    pub(crate) is_overtaken: bool,
    /// The ids of the open timers that began with the steps. Each may be their timeout.
    #[prost(int32, repeated, tag = "6")]
    pub(crate) timeouts: Vec<i32>,
    /// The ids of the open timers of retry policies, which win no race.
    #[prost(int32, repeated, tag = "7")]
    pub(crate) backoffs: Vec<i32>,
}

/// A request that the repair has removed from the history, or the next attempt of a retry policy.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct RepeatedStep {
    /// The id of the request.
    #[prost(int32, tag = "1")]
    pub(crate) id: i32,
    /// Hash of its kind and name.
    #[prost(fixed64, tag = "2")]
    pub(crate) name_hash: u64,
    /// Hash of its input.
    #[prost(fixed64, tag = "3")]
    pub(crate) input_hash: u64,
    /// The value for `EventExtension::turn`.
    #[prost(uint32, tag = "4")]
    pub(crate) turn: u32,
    /// What the code gets if the step does not run. Unset if it runs in any case, as a lock or a next attempt does.
    #[prost(message, optional, tag = "5")]
    pub(crate) failure: Option<wire::TaskFailureDetails>,
    /// The field `EventExtension::attempts` of that failure.
    #[prost(uint32, tag = "6")]
    pub(crate) attempts: u32,
    /// Beginning of its name, for previews.
    #[prost(string, tag = "7")]
    pub(crate) name: String,
}
