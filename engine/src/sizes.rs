//! Limits for the size of one instance.
//!
//! The engine checks these limits, because they depend on stored rows. Limits for a single request, such as the size of
//! a payload, are checked before the command is created.
//!
//! Each command contains the limits that apply to it. Therefore all replicas decide alike, even if their configurations
//! differ.

/// Limits for one instance. 0 means no limit.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct InstanceSizes {
    /// Maximum number of events in the history of a generation (R4.11).
    #[prost(uint32, tag = "1")]
    pub history_events: u32,
    /// Maximum size of the history of a generation, in bytes.
    #[prost(uint64, tag = "2")]
    pub history_bytes: u64,
    /// Maximum number of external events in the inbox of an orchestration, or of operations in the queue of an
    /// entity.
    #[prost(uint32, tag = "3")]
    pub waiting_events: u32,
    /// Maximum number of activities, timers and children that a generation waits for at the same time.
    #[prost(uint32, tag = "4")]
    pub pending: u32,
}

impl InstanceSizes {
    /// Limits for a command that contains no limits. These values must never change, because stored log entries depend
    /// on them.
    pub const DEFAULT: InstanceSizes = InstanceSizes {
        history_events: 100_000,
        history_bytes: 64 << 20,
        waiting_events: 100_000,
        pending: 100_000,
    };

    /// Whether `number` is greater than `limit`. A `limit` of 0 is never exceeded.
    pub(crate) fn exceeds(limit: impl Into<u64>, number: u64) -> bool {
        let limit = limit.into();
        limit > 0 && number > limit
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    /// If the default limits changed, replicas with different versions would apply different limits to the same stored
    /// command.
    #[test]
    fn the_default_limits_never_change() {
        let bytes = InstanceSizes::DEFAULT.encode_to_vec();
        assert_eq!(
            bytes,
            [8, 0xa0, 0x8d, 6, 16, 0x80, 0x80, 0x80, 0x20, 24, 0xa0, 0x8d, 6, 32, 0xa0, 0x8d, 6]
        );
    }

    #[test]
    fn a_limit_of_zero_means_no_limit() {
        assert!(!InstanceSizes::exceeds(0u32, u64::MAX));
        assert!(!InstanceSizes::exceeds(3u32, 3) && InstanceSizes::exceeds(3u32, 4));
    }
}
