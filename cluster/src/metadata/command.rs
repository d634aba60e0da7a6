//! Commands that change the nodes and settings of the cluster. The result of a command depends only on the rows, so it
//! is the same on every replica.
//!
//! The error texts in the replies must not change. The replicas store each reply, and the leader compares the replicas
//! by a hash of their rows. During an upgrade, replicas run different versions. If the versions had different texts, a
//! correct replica would be stopped as faulty.

use std::io;

use bytes::Bytes;
use prost::{Message, Oneof};

use super::archive::ArchiveRecord;
use super::incarnations::check_incarnation;
use super::starts::StartHistory;
use super::{MemberState, Metadata, NodeRecord, SettingsRecord, node_key, settings_key, start_key};
use crate::machine::{Changes, Rows};

/// Stored form of a [`MetadataCommand`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct CommandRecord {
    #[prost(oneof = "MetadataCommand", tags = "1, 2, 3, 4, 5, 6, 7, 8")]
    pub(crate) command: Option<MetadataCommand>,
}

/// A command of the cluster itself, in contrast to the commands of the state machine.
#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum MetadataCommand {
    /// Writes the settings and nodes of a new cluster. Does nothing if the cluster already has settings.
    #[prost(message, tag = "1")]
    Bootstrap(Bootstrap),
    /// Stores the address, zone and incarnation of a node after its start.
    #[prost(message, tag = "2")]
    RegisterNode(NodeRecord),
    /// Adds a new node. The cluster chooses the id if `node` is 0.
    #[prost(message, tag = "3")]
    Join(NodeRecord),
    /// Reserves a node id for an operator. The cluster chooses the id if `node` is 0.
    #[prost(message, tag = "4")]
    ReserveId(NodeRecord),
    /// Changes the state of a node.
    #[prost(message, tag = "5")]
    SetState(SetState),
    /// Makes all replicas of a group record the hash of their state, so that the leader of the group can compare the
    /// hashes. This is the only cluster command in the log of a partition. The others occur only in the metadata group.
    #[prost(message, tag = "6")]
    HashPoint(HashPoint),
    /// Records the latest start of a node. Refused if the node runs on an outdated copy of its data directory. All nodes
    /// must support this command before it is proposed, or replicas on older versions would diverge.
    #[prost(message, tag = "7")]
    RecordStart(RecordStart),
    /// Records the progress of the archive. All nodes must support this command too.
    #[prost(message, tag = "8")]
    SetArchive(ArchiveRecord),
}

/// Content of [`MetadataCommand::HashPoint`]. The command has no parameters.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct HashPoint {}

/// First settings and nodes of a cluster.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Bootstrap {
    #[prost(message, optional, tag = "1")]
    pub(crate) settings: Option<SettingsRecord>,
    #[prost(message, repeated, tag = "2")]
    pub(crate) nodes: Vec<NodeRecord>,
}

/// New state of one node.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SetState {
    #[prost(uint64, tag = "1")]
    pub(crate) node: u64,
    #[prost(enumeration = "MemberState", tag = "2")]
    pub(crate) state: i32,
}

/// A node's start history, as stored in its data directory.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct RecordStart {
    #[prost(uint64, tag = "1")]
    pub(crate) node: u64,
    #[prost(message, optional, tag = "2")]
    pub(crate) history: Option<StartHistory>,
}

/// Reply to a [`MetadataCommand`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct MetadataReply {
    /// Id of the added or changed node.
    #[prost(uint64, tag = "1")]
    pub(crate) node: u64,
    /// Reason why the command has changed nothing, as one sentence. Empty if the command was successful.
    #[prost(string, tag = "2")]
    pub(crate) refused: String,
}

impl CommandRecord {
    pub(crate) fn encode(command: MetadataCommand) -> Bytes {
        Bytes::from(Self { command: Some(command) }.encode_to_vec())
    }
}

/// Whether an encoded command is a [`MetadataCommand::HashPoint`].
pub(crate) fn is_hash_point(command: &Bytes) -> bool {
    let command = CommandRecord::decode(command.clone()).ok().and_then(|record| record.command);
    matches!(command, Some(MetadataCommand::HashPoint(_)))
}

/// Applies an encoded command. Returns the changed rows and the encoded [`MetadataReply`].
///
/// # Errors
/// If a later version has written the command. The node then stops, because the other replicas apply it.
pub(crate) fn apply(rows: &dyn Rows, command: &Bytes) -> io::Result<(Changes, Bytes)> {
    let mut changes = Changes::new();
    let result = match CommandRecord::decode(command.clone()).map(|record| record.command) {
        Ok(Some(command)) => decide(rows, command, &mut changes),
        Ok(None) => {
            let text = "a later version of Durahub has written a command for the cluster; start the later version again";
            return Err(io::Error::other(text));
        }
        Err(_) => Err("the command cannot be decoded".into()),
    };
    let answer = match result {
        Ok(node) => MetadataReply { node, refused: String::new() },
        Err(refused) => {
            changes.clear();
            MetadataReply { node: 0, refused }
        }
    };
    Ok((changes, Bytes::from(answer.encode_to_vec())))
}

fn decide(rows: &dyn Rows, command: MetadataCommand, changes: &mut Changes) -> Result<u64, String> {
    let now = &Metadata::read(rows);
    match command {
        MetadataCommand::SetArchive(record) => record.store(rows, changes).map(|()| 0),
        MetadataCommand::HashPoint(_) => Ok(0),
        MetadataCommand::Bootstrap(found) => {
            if now.settings.is_some() {
                return Ok(0);
            }
            let Some(settings) = found.settings else {
                return Ok(0);
            };
            changes.insert(settings_key(), Some(settings.encode_to_vec().into()));
            for node in found.nodes {
                put(changes, NodeRecord { state: MemberState::Active.into(), ..node });
            }
            Ok(0)
        }
        MetadataCommand::RegisterNode(started) => {
            let known = find(now, started.node)?;
            check_incarnation(known, started.incarnation)?;
            let state = match known.state() {
                MemberState::Expected => return Err(unknown(started.node)),
                // A draining node becomes active again when it restarts.
                MemberState::Draining => MemberState::Active.into(),
                other => other.into(),
            };
            put_if_changed(changes, known, NodeRecord { state, ..started });
            Ok(known.node)
        }
        MetadataCommand::RecordStart(RecordStart { node, history }) => {
            let (node, history) = (find(now, node)?.node, history.unwrap_or_default());
            let recorded = now.starts.get(&node);
            history.check(recorded)?;
            if let Some(start) = history.newest(node).filter(|start| recorded != Some(start)) {
                changes.insert(start_key(node), Some(start.encode_to_vec().into()));
            }
            Ok(node)
        }
        MetadataCommand::Join(new) => {
            // A node repeats its request to join if it has not received the reply. Then the node gets the same id
            // again.
            let joined_before =
                now.nodes.values().find(|known| known.incarnation == new.incarnation);
            if let Some(known) = joined_before.filter(|known| known.state() != MemberState::Removed)
            {
                return Ok(known.node);
            }
            if now.settings.is_none() {
                return Err("the cluster is not founded yet".into());
            }
            let node = choose_node_id(now, new.node, Some(MemberState::Expected))?;
            put(changes, NodeRecord { node, state: MemberState::Active.into(), ..new });
            Ok(node)
        }
        MetadataCommand::ReserveId(new) => {
            let node = choose_node_id(now, new.node, None)?;
            put(
                changes,
                NodeRecord { node, state: MemberState::Expected.into(), incarnation: 0, ..new },
            );
            Ok(node)
        }
        MetadataCommand::SetState(SetState { node, state }) => {
            let known = find(now, node)?;
            let (from, to) =
                (known.state(), MemberState::try_from(state).unwrap_or(MemberState::Unspecified));
            let allowed = match to {
                MemberState::Active => from == MemberState::Draining,
                MemberState::Draining => from == MemberState::Active,
                MemberState::Leaving => matches!(
                    from,
                    MemberState::Expected | MemberState::Active | MemberState::Draining
                ),
                MemberState::Removed => from == MemberState::Leaving,
                MemberState::Unspecified | MemberState::Expected => false,
            };
            if from == to {
                return Ok(node);
            }
            if !allowed {
                return Err(format!("node {node} is {from:?}, it cannot become {to:?}"));
            }
            let is_other_remaining = |known: &&NodeRecord| {
                known.node != node
                    && matches!(known.state(), MemberState::Active | MemberState::Draining)
            };
            if to == MemberState::Leaving
                && !now.nodes.values().any(|known| is_other_remaining(&known))
            {
                return Err(format!("node {node} is the last one: nothing can take its replicas"));
            }
            put(changes, NodeRecord { state, ..known.clone() });
            Ok(node)
        }
    }
}

fn find(now: &Metadata, node: u64) -> Result<&NodeRecord, String> {
    now.nodes.get(&node).ok_or_else(|| unknown(node))
}

fn unknown(node: u64) -> String {
    format!("node {node} is not a member of the cluster: start it with --join to make it one")
}

/// Chooses the id of a new node: `wanted`, or a free id if `wanted` is 0. Fails if `wanted` is already in the metadata,
/// unless its state equals `reserved`. This exception lets a node use an id that an operator has reserved.
///
/// The free id is one above the highest used id. If the highest possible id is in use, the function returns the lowest
/// unused id.
fn choose_node_id(
    now: &Metadata,
    wanted: u64,
    reserved: Option<MemberState>,
) -> Result<u64, String> {
    if wanted == 0 {
        let next = now.nodes.keys().next_back().map_or(Some(1), |last| last.checked_add(1));
        let unused = || (1..=u64::MAX).find(|node| !now.nodes.contains_key(node));
        return next.or_else(unused).ok_or_else(|| "every node id was used".to_owned());
    }
    match now.nodes.get(&wanted) {
        None => Ok(wanted),
        Some(known) if Some(known.state()) == reserved => Ok(wanted),
        Some(known) => Err(format!(
            "node id {wanted} is taken ({:?}), and ids are not used again: leave out --node-id to get a free one",
            known.state()
        )),
    }
}

fn put(changes: &mut Changes, node: NodeRecord) {
    changes.insert(node_key(node.node), Some(node.encode_to_vec().into()));
}

fn put_if_changed(changes: &mut Changes, known: &NodeRecord, node: NodeRecord) {
    if *known != node {
        put(changes, node);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[derive(Default)]
    struct TestRows(BTreeMap<Vec<u8>, Bytes>);

    impl TestRows {
        fn bootstrapped() -> Self {
            let mut rows = Self::default();
            let nodes = (1..=3).map(|id| node(id, 10 * id)).collect();
            let settings = Some(SettingsRecord { replication_factor: 3, partitions: 8 });
            rows.apply_accepted(MetadataCommand::Bootstrap(Bootstrap { settings, nodes }));
            rows
        }

        fn apply(&mut self, command: MetadataCommand) -> MetadataReply {
            let (changes, answer) = apply(&self.0, &CommandRecord::encode(command)).unwrap();
            for (key, value) in changes {
                assert_eq!(key[0], super::super::RESERVED);
                match value {
                    Some(value) => self.0.insert(key, value),
                    None => self.0.remove(&key),
                };
            }
            MetadataReply::decode(answer).unwrap()
        }

        fn apply_accepted(&mut self, command: MetadataCommand) -> u64 {
            let answer = self.apply(command);
            assert_eq!(answer.refused, "");
            answer.node
        }

        fn state(&self, node: u64) -> MemberState {
            Metadata::read(&self.0).nodes[&node].state()
        }
    }

    fn node(node: u64, incarnation: u64) -> NodeRecord {
        NodeRecord { node, incarnation, address: format!("host-{node}:1"), ..Default::default() }
    }

    fn set(node: u64, state: MemberState) -> MetadataCommand {
        MetadataCommand::SetState(SetState { node, state: state.into() })
    }

    #[test]
    fn a_cluster_is_bootstrapped_once() {
        let mut rows = TestRows::bootstrapped();
        let settings = Some(SettingsRecord { replication_factor: 1, partitions: 1 });
        rows.apply_accepted(MetadataCommand::Bootstrap(Bootstrap {
            settings,
            nodes: vec![node(9, 9)],
        }));
        let metadata = Metadata::read(&rows.0);
        assert_eq!(metadata.settings.unwrap().replication_factor, 3);
        assert_eq!(metadata.nodes.into_keys().collect::<Vec<_>>(), [1, 2, 3]);
    }

    #[test]
    fn a_repeated_join_returns_the_same_new_id() {
        let mut rows = TestRows::bootstrapped();
        assert_eq!(rows.apply_accepted(MetadataCommand::Join(node(0, 77))), 4);
        assert_eq!(rows.apply_accepted(MetadataCommand::Join(node(0, 77))), 4);
        assert_eq!(rows.apply_accepted(MetadataCommand::Join(node(9, 78))), 9);
        assert_eq!(rows.apply_accepted(MetadataCommand::Join(node(0, 79))), 10);
        let refused = rows.apply(MetadataCommand::Join(node(2, 80))).refused;
        assert!(refused.starts_with("node id 2 is taken"), "{refused}");
    }

    #[test]
    fn a_free_id_is_found_if_the_highest_number_is_taken() {
        let mut rows = TestRows::bootstrapped();
        assert_eq!(rows.apply_accepted(MetadataCommand::ReserveId(node(u64::MAX, 0))), u64::MAX);
        assert_eq!(rows.apply_accepted(MetadataCommand::ReserveId(node(0, 0))), 4);
        assert_eq!(rows.apply_accepted(MetadataCommand::Join(node(0, 77))), 5);
    }

    #[test]
    fn a_reserved_id_is_given_to_the_node_that_requests_it() {
        let mut rows = TestRows::bootstrapped();
        assert_eq!(rows.apply_accepted(MetadataCommand::ReserveId(node(0, 0))), 4);
        assert!(rows.apply(MetadataCommand::RegisterNode(node(4, 5))).refused.contains("--join"));
        assert_eq!(rows.apply_accepted(MetadataCommand::Join(node(4, 5))), 4);
        assert_eq!(rows.state(4), MemberState::Active);
        assert!(rows.apply(MetadataCommand::ReserveId(node(4, 0))).refused.contains("taken"));
    }

    #[test]
    fn a_node_with_a_new_directory_and_a_removed_node_are_refused() {
        let mut rows = TestRows::bootstrapped();
        rows.apply_accepted(MetadataCommand::RegisterNode(NodeRecord {
            address: "other-host:1".into(),
            ..node(2, 20)
        }));
        assert_eq!(Metadata::read(&rows.0).nodes[&2].address, "other-host:1");
        let refused = rows.apply(MetadataCommand::RegisterNode(node(2, 21))).refused;
        assert!(refused.contains("another data folder"), "{refused}");
        rows.apply_accepted(set(2, MemberState::Leaving));
        rows.apply_accepted(set(2, MemberState::Removed));
        let refused = rows.apply(MetadataCommand::RegisterNode(node(2, 20))).refused;
        assert!(refused.contains("was removed"), "{refused}");
        assert!(rows.apply(MetadataCommand::Join(node(2, 22))).refused.contains("not used again"));
    }

    #[test]
    fn the_start_of_a_copied_directory_is_refused() {
        let mut rows = TestRows::bootstrapped();
        let record = |node, boot_ids: &[u64]| {
            let history =
                StartHistory { starts: boot_ids.len() as u64, boot_ids: boot_ids.to_vec() };
            MetadataCommand::RecordStart(RecordStart { node, history: Some(history) })
        };
        rows.apply_accepted(record(2, &[1]));
        rows.apply_accepted(record(2, &[1, 2]));
        rows.apply_accepted(record(2, &[1, 2]));
        rows.apply_accepted(record(3, &[1]));
        for copy in [&[1][..], &[1, 3], &[1, 3, 4]] {
            assert_eq!(
                rows.apply(record(2, copy)).refused,
                "the data folder of node 2 is an older or a second copy, because it lacks start 2 of this node: start \
                 the node with the folder that it used last. If that folder is lost, remove node 2 from the cluster, \
                 and start it with an empty folder, with --join and without --node-id. To make a separate cluster \
                 from copied folders, run `durahub cluster new-id`"
            );
        }
        // Other commands keep the recorded start.
        rows.apply_accepted(MetadataCommand::RegisterNode(node(2, 20)));
        assert_eq!(Metadata::read(&rows.0).starts[&2].boot_id, 2);
        assert!(rows.apply(record(9, &[1])).refused.contains("not a member"));
    }

    #[test]
    fn a_node_changes_its_state_only_in_the_allowed_order() {
        let mut rows = TestRows::bootstrapped();
        assert!(rows.apply(set(1, MemberState::Removed)).refused.contains("cannot become"));
        rows.apply_accepted(set(1, MemberState::Draining));
        rows.apply_accepted(set(1, MemberState::Active));
        rows.apply_accepted(set(1, MemberState::Leaving));
        assert!(rows.apply(set(1, MemberState::Active)).refused.contains("cannot become"));
        rows.apply_accepted(set(2, MemberState::Leaving));
        let refused = rows.apply(set(3, MemberState::Leaving)).refused;
        assert!(refused.contains("the last one"), "{refused}");
    }

    /// Nodes of different versions must store the same replies, so the texts of refusals must not change.
    #[test]
    fn the_texts_of_refusals_are_fixed() {
        let mut rows = TestRows::default();
        let mut refused = |command| rows.apply(command).refused;
        assert_eq!(refused(MetadataCommand::Join(node(0, 1))), "the cluster is not founded yet");
        let mut rows = TestRows::bootstrapped();
        let mut refused = |command| rows.apply(command).refused;
        assert_eq!(
            refused(set(9, MemberState::Leaving)),
            "node 9 is not a member of the cluster: start it with --join to make it one"
        );
        assert_eq!(
            refused(set(1, MemberState::Removed)),
            "node 1 is Active, it cannot become Removed"
        );
        assert_eq!(
            refused(MetadataCommand::RegisterNode(node(1, 99))),
            "node 1 is known with another data folder: restore that folder, or remove node 1 from the cluster and \
             start this one with --join and without --node-id"
        );
        assert_eq!(
            refused(MetadataCommand::ReserveId(node(1, 0))),
            "node id 1 is taken (Active), and ids are not used again: leave out --node-id to get a free one"
        );
        for leaving in [1, 2] {
            assert_eq!(refused(set(leaving, MemberState::Leaving)), "");
        }
        assert_eq!(
            refused(set(3, MemberState::Leaving)),
            "node 3 is the last one: nothing can take its replicas"
        );
        assert_eq!(refused(set(1, MemberState::Removed)), "");
        assert_eq!(
            refused(MetadataCommand::RegisterNode(node(1, 10))),
            "node 1 was removed from the cluster, and ids are not used again: empty its data folder and start it \
             with --join and without --node-id"
        );
    }

    #[test]
    fn the_encoding_of_stored_records_is_fixed() {
        let record =
            NodeRecord { state: MemberState::Active.into(), zone: "z".into(), ..node(1, 2) };
        assert_eq!(
            record.encode_to_vec(),
            b"\x08\x01\x12\x08host-1:1\x1a\x01z\x20\x02\x29\x02\0\0\0\0\0\0\0"
        );
        assert_eq!(
            CommandRecord::encode(set(1, MemberState::Leaving)),
            &b"\x2a\x04\x08\x01\x10\x04"[..]
        );
    }
}
