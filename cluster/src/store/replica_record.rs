//! Stores whether a node has a replica of a group, and in which state the replica is.
//!
//! A new replica must catch up before it may vote: it must apply everything that was committed when the replica was
//! requested.
//!
//! When a replica is removed, its data is deleted in steps. Only the vote remains. Otherwise a later replica of the
//! same group on this node could vote twice in the same term.
//!
//! If no record is stored for a group, the node has a replica if it is an initial member of the cluster. Every node has
//! a replica of the metadata group.

use std::io;

use prost::Message;

use super::{KeySpace, KeyValueEngine, keys};

/// The stored state of a node's replica of one group.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct ReplicaRecord {
    #[prost(enumeration = "ReplicaState", tag = "1")]
    pub(crate) stage: i32,
    /// Counts the requests to create a replica of the group on this node. The number identifies the current replica, so
    /// that late requests for an earlier replica can be refused.
    #[prost(uint64, tag = "2")]
    pub(crate) epoch: u64,
    /// Log index that the replica must have applied before it may vote.
    #[prost(uint64, tag = "3")]
    pub(crate) catch_up_index: u64,
}

/// Life cycle of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum ReplicaState {
    /// A state that this version does not know.
    Unspecified = 0,
    /// The node has a replica that votes.
    Active = 1,
    /// The node has a replica that does not vote yet.
    CatchingUp = 2,
    /// The replica was removed from the group, and the node is deleting its data.
    Deleting = 3,
    /// The node has no replica of the group. It may still store a vote.
    Deleted = 4,
    /// The data of the replica is damaged, so the replica does not run. The leader will replace it.
    Damaged = 5,
}

impl ReplicaRecord {
    pub(crate) fn new(stage: ReplicaState, epoch: u64, catch_up_index: u64) -> Self {
        Self { stage: stage.into(), epoch, catch_up_index }
    }

    /// Whether the node has a replica of the group, with or without a vote.
    pub(crate) fn has_replica(&self) -> bool {
        matches!(self.stage(), ReplicaState::Active | ReplicaState::CatchingUp)
    }

    /// Loads the record of a group. If no record is stored, the node has a replica in two cases: the group is the
    /// metadata group, or the cluster was bootstrapped with this node (`is_initial_member`).
    pub(crate) fn load(
        engine: &dyn KeyValueEngine,
        group: u32,
        is_initial_member: bool,
    ) -> io::Result<Self> {
        if let Some(bytes) =
            engine.get(KeySpace::Log, &keys::pointer(keys::REPLICA_RECORD, group))?
        {
            let record = Self::decode(bytes).map_err(io::Error::other)?;
            if record.stage() == ReplicaState::Unspecified {
                let text = format!(
                    "a newer version wrote the replica record of partition {group}: start that version again"
                );
                return Err(io::Error::other(text));
            }
            return Ok(record);
        }
        let has_replica = group == 0 || is_initial_member;
        Ok(Self::new(if has_replica { ReplicaState::Active } else { ReplicaState::Deleted }, 0, 0))
    }
}

#[cfg(test)]
mod tests {
    use super::super::memory::MemoryEngine;
    use super::*;

    fn load(engine: &MemoryEngine, group: u32, is_initial_member: bool) -> ReplicaRecord {
        ReplicaRecord::load(engine, group, is_initial_member).unwrap()
    }

    #[test]
    fn groups_without_a_record_have_a_replica_on_initial_members() {
        let engine = MemoryEngine::default();
        let (active, deleted) = (
            ReplicaRecord::new(ReplicaState::Active, 0, 0),
            ReplicaRecord::new(ReplicaState::Deleted, 0, 0),
        );
        assert_eq!(load(&engine, 1, true), active);
        assert_eq!(load(&engine, 1, false), deleted);
        assert_eq!(
            load(&engine, 0, false),
            active,
            "every node has a replica of the metadata group"
        );
    }

    #[test]
    fn stored_records_are_loaded_and_unknown_states_are_refused() {
        let engine = MemoryEngine::default();
        let write = |record: ReplicaRecord| {
            let row = (keys::pointer(keys::REPLICA_RECORD, 1), Some(record.encode_to_vec()));
            engine.write(KeySpace::Log, vec![row]).unwrap();
        };
        for stage in [
            ReplicaState::Active,
            ReplicaState::CatchingUp,
            ReplicaState::Deleting,
            ReplicaState::Deleted,
            ReplicaState::Damaged,
        ] {
            let record = ReplicaRecord::new(stage, 7, 9);
            write(record);
            assert_eq!(load(&engine, 1, true), record);
            assert_eq!(
                record.has_replica(),
                matches!(stage, ReplicaState::Active | ReplicaState::CatchingUp)
            );
        }
        assert_eq!(
            ReplicaRecord::new(ReplicaState::CatchingUp, 7, 9).encode_to_vec(),
            [8, 2, 16, 7, 24, 9]
        );
        write(ReplicaRecord { stage: 6, epoch: 1, catch_up_index: 1 });
        assert!(ReplicaRecord::load(&engine, 1, true).is_err());
    }
}
