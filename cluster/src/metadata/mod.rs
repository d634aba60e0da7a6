//! Nodes and settings of the cluster, stored as rows of the metadata group.
//!
//! The keys of these rows begin with 0xff. This first byte is reserved in every group, so a state machine must not use
//! it. Only the cluster's own commands ([`command`]) change these rows.
//!
//! Every node has a replica of the metadata group. The metadata does not contain the members of the partitions, because
//! the membership in each Raft group is the only source for them.
//!
//! The stored records are protobuf messages. New versions may only add fields.

pub(crate) mod archive;
pub(crate) mod command;
pub(crate) mod incarnations;
pub(crate) mod starts;

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use durahub_proto::peer::NodeReport;
use prost::Message;

use crate::machine::Rows;
use starts::StartRecord;

/// First byte of all keys that belong to the cluster itself.
pub(crate) const RESERVED: u8 = 0xff;
const NODE: u8 = b'n';
const SETTINGS: u8 = b's';
const START: u8 = b'r';

/// Key of the row that contains the settings of the cluster.
pub(crate) fn settings_key() -> Vec<u8> {
    vec![RESERVED, SETTINGS]
}

/// Key of the row that describes one node.
pub(crate) fn node_key(node: u64) -> Vec<u8> {
    [&[RESERVED, NODE][..], &node.to_be_bytes()].concat()
}

/// Key of the row that contains the newest start of one node.
pub(crate) fn start_key(node: u64) -> Vec<u8> {
    [&[RESERVED, START][..], &node.to_be_bytes()].concat()
}

/// Settings of the cluster. They are fixed at the bootstrap.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SettingsRecord {
    #[prost(uint32, tag = "1")]
    pub(crate) replication_factor: u32,
    #[prost(uint32, tag = "2")]
    pub(crate) partitions: u32,
}

/// One node of the cluster.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct NodeRecord {
    #[prost(uint64, tag = "1")]
    pub(crate) node: u64,
    #[prost(string, tag = "2")]
    pub(crate) address: String,
    #[prost(string, tag = "3")]
    pub(crate) zone: String,
    #[prost(enumeration = "MemberState", tag = "4")]
    pub(crate) state: i32,
    /// Incarnation (random number) of the node's data directory. 0 until the node has registered itself.
    #[prost(fixed64, tag = "5")]
    pub(crate) incarnation: u64,
}

impl NodeRecord {
    /// Whether the node has joined the cluster, and is not removed.
    pub(crate) fn is_member(&self) -> bool {
        !matches!(self.state(), MemberState::Removed | MemberState::Expected)
    }

    /// A node that is stopping says only in its report that it is draining.
    pub(crate) fn state_with(&self, report: Option<&NodeReport>) -> MemberState {
        match self.state() {
            MemberState::Active if report.is_some_and(|it| it.draining) => MemberState::Draining,
            state => state,
        }
    }
}

/// State of a node in the cluster. The numbers are the same as in `NodeState` of the peer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum MemberState {
    /// A state that this version does not know.
    Unspecified = 0,
    /// An operator has reserved the id, and no node has joined with it yet.
    Expected = 1,
    /// The node has replicas and leads partitions.
    Active = 2,
    /// The node has replicas, but leads a partition only if no other node can.
    Draining = 3,
    /// The controller is moving the replicas of the node to other nodes.
    Leaving = 4,
    /// The node has left the cluster. Its id is never used again.
    Removed = 5,
}

/// Nodes and settings of the cluster, as this node has last read them.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Metadata {
    /// `None` until the cluster is bootstrapped.
    pub(crate) settings: Option<SettingsRecord>,
    pub(crate) nodes: BTreeMap<u64, NodeRecord>,
    /// The latest start of each node. It is stored apart from [`NodeRecord`], because older versions would drop the
    /// unknown field when they rewrite that record.
    pub(crate) starts: BTreeMap<u64, StartRecord>,
}

impl Metadata {
    /// All members except the node `own`.
    pub(crate) fn other_members(&self, own: u64) -> impl Iterator<Item = &NodeRecord> {
        self.nodes.values().filter(move |node| node.is_member() && node.node != own)
    }

    /// The incarnations of the registered nodes, in the order of their ids. Removed nodes keep their records.
    pub(crate) fn incarnations(&self) -> impl Iterator<Item = u64> {
        self.nodes.values().map(|node| node.incarnation).filter(|number| *number != 0)
    }

    pub(crate) fn read(rows: &dyn Rows) -> Self {
        let settings = rows.get(&settings_key()).and_then(decode);
        let nodes = read_by_node(rows, NODE, |it: &NodeRecord| it.node);
        let starts = read_by_node(rows, START, |it: &StartRecord| it.node);
        Self { settings, nodes, starts }
    }
}

/// Reads all records of one kind, by the id of their node.
fn read_by_node<T: Message + Default>(
    rows: &dyn Rows,
    kind: u8,
    node: fn(&T) -> u64,
) -> BTreeMap<u64, T> {
    let mut records = BTreeMap::new();
    rows.scan(&[RESERVED, kind], &[RESERVED, kind + 1], &mut |_, value| {
        if let Some(record) = decode::<T>(Bytes::copy_from_slice(value)) {
            records.insert(node(&record), record);
        }
        ControlFlow::Continue(())
    });
    records
}

fn decode<T: Message + Default>(bytes: Bytes) -> Option<T> {
    T::decode(bytes).ok()
}
