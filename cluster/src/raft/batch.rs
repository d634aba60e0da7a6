//! The content of one log entry: a batch of commands, with the time and the random seed of the leader that created it.
//!
//! The leader encodes a batch once, as a protobuf message. The log, the replication and the state machine use the same
//! bytes. Later versions of the binary must be able to read old batches, so they may only add fields. A replica stops
//! when it finds a batch with an unknown version number.

use bytes::Bytes;
use prost::Message;

use crate::hash::mix;
use crate::machine::Stamp;

/// Version number of a batch that contains only commands of the state machine, without proposal ids.
pub(crate) const VERSION: u32 = 1;
/// Version number of a batch that contains proposal ids, or commands of the cluster itself. Old versions of the binary
/// do not know these fields and refuse the batch.
pub(crate) const CLUSTER_VERSION: u32 = 2;

/// The position of a command in its batch must fit into this many low bits of [`Stamp::sequence`].
const SEQUENCE_BITS: u32 = 16;

/// Commands that share a log entry.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Batch {
    #[prost(uint32, tag = "1")]
    pub(crate) version: u32,
    /// Clock of the leader when it created the batch, in nanoseconds since the Unix epoch.
    #[prost(sfixed64, tag = "2")]
    pub(crate) now: i64,
    #[prost(fixed64, tag = "3")]
    pub(crate) seed: u64,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub(crate) commands: Vec<Bytes>,
    /// True if the batch contains commands of the cluster itself, for example the registration of a node. False if it
    /// contains commands of the state machine.
    #[prost(bool, tag = "5")]
    pub(crate) system: bool,
    /// Proposal id of each command. The list is empty if no command has an id.
    #[prost(message, repeated, tag = "6")]
    pub(crate) proposal_ids: Vec<ProposalId>,
}

/// Identifies a proposed command, so that a command that is proposed twice is applied only once. Session 0 means that
/// the command has no id.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct ProposalId {
    /// Random number that a node chooses at each start.
    #[prost(fixed64, tag = "1")]
    pub(crate) session: u64,
    /// Number of the command within its session and Raft group.
    #[prost(uint64, tag = "2")]
    pub(crate) sequence: u64,
    /// The node will not repeat any command with a sequence number below this value. So the replicas can delete the
    /// stored replies to these commands.
    #[prost(uint64, tag = "3")]
    pub(crate) settled_below: u64,
}

impl Batch {
    /// Decodes a log entry. The decoded commands refer to the bytes of the entry and are not copied.
    pub(crate) fn read(entry: Bytes) -> std::io::Result<Self> {
        let batch = Self::decode(entry).map_err(std::io::Error::other)?;
        if batch.version != VERSION && batch.version != CLUSTER_VERSION {
            return Err(std::io::Error::other(format!(
                "a log entry has batch version {}; this build supports only {VERSION} and {CLUSTER_VERSION}",
                batch.version
            )));
        }
        Ok(batch)
    }

    /// Proposal id of the command at `position` in the batch. `None` if the command has no id.
    pub(crate) fn proposal_id(&self, position: usize) -> Option<ProposalId> {
        self.proposal_ids.get(position).copied().filter(|id| id.session != 0)
    }

    /// Returns the stamp (time, random seed and number) of the command at `position` in the log entry `index`.
    /// `group_time` is the time of the last applied command. The time of the new stamp is never earlier.
    pub(crate) fn stamp(&self, index: u64, position: usize, group_time: i64) -> Stamp {
        Stamp {
            now: self.now.max(group_time),
            seed: mix(self
                .seed
                .wrapping_add((position as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15))),
            sequence: index << SEQUENCE_BITS | position as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn encoding_never_changes() {
        let batch = Batch {
            version: 1,
            now: 0x0102,
            seed: 3,
            commands: vec![Bytes::from_static(b"ab"), Bytes::new(), Bytes::from_static(b"c")],
            ..Batch::default()
        };
        let bytes = batch.encode_to_vec();
        assert_eq!(
            bytes,
            b"\x08\x01\x11\x02\x01\0\0\0\0\0\0\x19\x03\0\0\0\0\0\0\0\x22\x02ab\x22\0\x22\x01c"
        );
        assert_eq!(Batch::read(Bytes::from(bytes)).unwrap(), batch);
        let id = ProposalId { session: 1, sequence: 2, settled_below: 3 };
        let commands = vec![Bytes::from_static(b"c")];
        let batch = Batch { version: 2, commands, system: true, proposal_ids: vec![id], ..batch };
        let bytes = batch.encode_to_vec();
        assert_eq!(bytes[..20], b"\x08\x02\x11\x02\x01\0\0\0\0\0\0\x19\x03\0\0\0\0\0\0\0"[..]);
        assert_eq!(
            bytes[20..],
            b"\x22\x01c\x28\x01\x32\x0d\x09\x01\0\0\0\0\0\0\0\x10\x02\x18\x03"[..]
        );
        assert_eq!(Batch::read(Bytes::from(bytes)).unwrap(), batch);
    }

    #[test]
    fn newer_batch_is_refused() {
        let bytes = Batch { version: 3, ..Batch::default() }.encode_to_vec();
        assert!(Batch::read(Bytes::from(bytes)).unwrap_err().to_string().contains("version 3"));
    }

    #[test]
    fn stamps_are_unique_and_time_never_decreases() {
        let batch = Batch { version: 1, now: 100, seed: 7, ..Batch::default() };
        assert_eq!(batch.stamp(5, 0, 90).now, 100);
        assert_eq!(batch.stamp(5, 0, 110).now, 110);
        assert!(batch.stamp(5, 1023, 0).sequence < batch.stamp(6, 0, 0).sequence);
        let seeds: BTreeSet<u64> =
            (0..1000).map(|position| batch.stamp(5, position, 0).seed).collect();
        assert_eq!(seeds.len(), 1000);
        // Every replica and every later version must compute the same stamp for the same log entry, so this value must
        // never change.
        assert_eq!(
            batch.stamp(5, 3, 0),
            Stamp { now: 100, seed: 0xe6984080bab12a02, sequence: 5 << 16 | 3 }
        );
    }
}
