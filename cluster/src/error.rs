//! Errors of proposals, reads and the start of a node.
//!
//! An [`Error`] is often temporary, and the caller may repeat the request. A [`StartError`] needs an operator. Its
//! message names the cause and the solution. Disk failures of a running node are reported to the
//! [`FaultHook`](crate::FaultHook) instead.

use std::path::PathBuf;
use std::time::Duration;

use durahub_proto::peer::{NotLeader, Refused, TooLarge};

use crate::admission::Refusal;
use crate::peer::PeerError;

/// Error of a proposal or a read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Another node leads the Raft group, or no leader with a quorum is known. The command was not committed.
    #[error("{}", describe_leader(*.leader))]
    NotLeader {
        /// Node id of the last known leader.
        leader: Option<u64>,
    },
    /// No quorum answers, or the answer was lost. The outcome of the command is unknown: it may be committed already,
    /// or it may be committed later.
    #[error("the partition is unavailable: {0}")]
    Unavailable(String),
    /// The command exceeds the size limit. It was not committed.
    #[error("the command has {bytes} bytes, the limit is {limit} bytes")]
    TooLarge {
        /// Size of the command in bytes.
        bytes: usize,
        /// Size limit in bytes.
        limit: usize,
    },
    /// The leader is short of disk space or memory. The command was not committed.
    #[error("{}", .0.reason)]
    Refused(Refusal),
    /// This node is stopping. The command was not committed.
    #[error("this node is stopping")]
    Stopping,
}

impl Error {
    /// Other nodes recognize this text, and some workers repeat it in their answers.
    pub const DAMAGED_READ: &str = "the read needs damaged data; see docs/recovery.md#damaged-data";

    /// Creates an [`Error::Unavailable`] with the text of another error as its reason.
    pub fn unavailable(reason: impl ToString) -> Self {
        Self::Unavailable(reason.to_string())
    }

    pub(crate) fn damaged_read() -> Self {
        Self::unavailable(Self::DAMAGED_READ)
    }

    /// Whether a query has failed because it needs a damaged cold file. A remote leader sends its whole message as the reason.
    pub fn is_damaged_read(&self) -> bool {
        matches!(self, Self::Unavailable(reason) if reason.ends_with(Self::DAMAGED_READ))
    }
}

impl From<PeerError> for Error {
    fn from(error: PeerError) -> Self {
        // The other node has not received the request. So the caller can send the request to another node, as if the
        // leader were unknown.
        if error.is_unsent() { Self::NotLeader { leader: None } } else { Self::unavailable(error) }
    }
}

impl From<NotLeader> for Error {
    fn from(NotLeader { leader }: NotLeader) -> Self {
        Self::NotLeader { leader }
    }
}

impl From<TooLarge> for Error {
    fn from(TooLarge { bytes, limit }: TooLarge) -> Self {
        Self::TooLarge { bytes: bytes as usize, limit: limit as usize }
    }
}

impl From<Refused> for Error {
    fn from(Refused { reason, retry_ms }: Refused) -> Self {
        Self::Refused(Refusal { reason, retry: Duration::from_millis(retry_ms) })
    }
}

fn describe_leader(leader: Option<u64>) -> String {
    match leader {
        Some(id) => format!("node {id} leads the partition, not this node"),
        None => "the partition has no leader with a quorum".to_owned(),
    }
}

/// Reason why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be created, read or written.
    #[error(
        "the data directory {} cannot be used ({cause}): check that it exists and that this user may write to it",
        .path.display()
    )]
    Directory {
        /// Path of the data directory, or of the file in this directory that caused the error.
        path: PathBuf,
        /// Error of the operating system.
        cause: std::io::Error,
    },
    /// Another process uses the data directory.
    #[error(
        "the data directory {} is in use by another process: stop that process or choose another --data-dir",
        .path.display()
    )]
    InUse {
        /// Path of the data directory.
        path: PathBuf,
    },
    /// A restore would replace the data of a node.
    #[error(
        "the data directory {} contains data, and a restore never replaces data: choose an empty --data-dir",
        .path.display()
    )]
    NotEmpty {
        /// Path of the data directory.
        path: PathBuf,
    },
    /// A restore into the data directory has ended too early.
    #[error(
        "the restore into the data directory {} was interrupted: run `durahub restore` again, or delete the directory",
        .path.display()
    )]
    UnfinishedRestore {
        /// Path of the data directory.
        path: PathBuf,
    },
    /// A newer version wrote the data directory.
    #[error(
        "the data directory {} has format {found}, but this version can read formats up to {known} only: start the \
         newer version of durahub that wrote the directory",
        .path.display()
    )]
    NewerFormat {
        /// Path of the data directory.
        path: PathBuf,
        /// Format version of the data directory.
        found: u32,
        /// Newest format version that this binary can read.
        known: u32,
    },
    /// The data directory belongs to another node.
    #[error(
        "the data directory {} belongs to node {found}, not to node {wanted}: pass --node-id {found} or choose another \
         --data-dir",
        .path.display()
    )]
    OtherNode {
        /// Path of the data directory.
        path: PathBuf,
        /// Node id in the data directory.
        found: u64,
        /// Configured node id.
        wanted: u64,
    },
    /// The data directory belongs to another cluster.
    #[error(
        "the data directory {} belongs to cluster {found}, not to cluster {wanted}: choose another --data-dir",
        .path.display()
    )]
    OtherCluster {
        /// Path of the data directory.
        path: PathBuf,
        /// Cluster id in the data directory.
        found: String,
        /// Id of the cluster that the node should join.
        wanted: String,
    },
    /// Another process runs the same node with another copy of the data directory.
    #[error(
        "another process at {address} uses the node id {node}, and the data directory {} is a copy of its directory: stop \
         the process that is not needed. To make a separate cluster from copied directories, run `durahub cluster new-id`",
        .path.display()
    )]
    SecondProcess {
        /// Path of the data directory.
        path: PathBuf,
        /// Id of the node.
        node: u64,
        /// Peer address of the other process.
        address: String,
    },
    /// The configured number of partitions differs from the number in the data directory. The number cannot change after
    /// the first start.
    #[error(
        "--partitions is {wanted}, but the data directory {} has {found} partitions: pass --partitions {found}, \
         because the number cannot change",
        .path.display()
    )]
    OtherPartitions {
        /// Path of the data directory.
        path: PathBuf,
        /// Number of partitions in the data directory.
        found: u32,
        /// Configured number of partitions.
        wanted: u32,
    },
    /// The identity file of the data directory is missing or corrupt.
    #[error(
        "the file {} is broken or missing beside existing data ({reason}): restore it from a backup, or move the \
         directory away to start anew",
        .path.display()
    )]
    Identity {
        /// Path of the identity file.
        path: PathBuf,
        /// Description of the damage.
        reason: String,
    },
    /// The data directory was in use before, but files of its database are missing.
    #[error(
        "the data directory {} is incomplete: {} is missing or empty. Nothing was changed. Put the file back as it was \
         when this node last stopped; an older copy lacks acknowledged work. If the file is lost, see \
         docs/recovery.md#an-incomplete-data-folder",
        .path.display(), .missing.display()
    )]
    Incomplete {
        /// Path of the data directory.
        path: PathBuf,
        /// Path of the first missing file.
        missing: PathBuf,
    },
    /// A setting has an invalid value.
    #[error("the setting {name} is {value}, but must be {rule}")]
    Setting {
        /// Name of the setting.
        name: &'static str,
        /// Value of the setting.
        value: String,
        /// Description of the allowed values.
        rule: &'static str,
    },
    /// The data directory belongs to a cluster, but this node may accept no other node.
    #[error(
        "this node is a member of a cluster, but whoever reaches its peer port could join and read all data: {remedy}"
    )]
    PeersRefused {
        /// How the operator lets other nodes in.
        remedy: &'static str,
    },
    /// The cluster rejects this node.
    #[error("the cluster refuses this node: {reason}")]
    Refused {
        /// The reason, as reported by a member of the cluster.
        reason: String,
    },
    /// The node could not join, because no member of the cluster accepted the request.
    #[error(
        "no node at {addresses:?} let this node join the cluster ({reason}): check the addresses in --join, and \
         that the cluster has a leader"
    )]
    NoMember {
        /// Peer addresses that the node tried.
        addresses: Vec<String>,
        /// Error of the last attempt.
        reason: String,
    },
    /// The disk is full. The error message must not tell the operator to move or delete the data, because the data is
    /// intact.
    #[error(
        "the disk of the data directory {} is full: free disk space and start the node again; no acknowledged work is \
         lost",
        .path.display()
    )]
    Full {
        /// Path of the data directory.
        path: PathBuf,
    },
    /// The database has the layout of format 3 or older, and its copy does not fit on the disk.
    #[error(
        "the database in {} must be copied into a newer layout, which needs {mib} MiB more disk space: make the disk larger, or \
         restore a backup into an empty data directory. No data has changed",
        .path.display()
    )]
    NoRoomToSplit {
        /// Path of the data directory.
        path: PathBuf,
        /// The missing space.
        mib: u64,
    },
    /// The database cannot be read.
    #[error(
        "the data in {} cannot be read ({cause}): remove this node from the cluster, and let it join as a new one \
         with an empty directory. Only the directory of a single node may be restored from a backup",
        .path.display()
    )]
    Broken {
        /// Path of the data directory.
        path: PathBuf,
        /// Error of the database.
        cause: std::io::Error,
    },
    /// The stored data of a partition is damaged, and the other nodes cannot replace it.
    #[error(
        "the data of partition {group} in {} is damaged: {reason}. The disk has changed or lost data that this node had \
         written. A single node needs a backup of its whole directory. See docs/recovery.md#damaged-data",
        .path.display()
    )]
    Damaged {
        /// Path of the data directory.
        path: PathBuf,
        /// Number of the Raft group. 0 is the metadata of the cluster.
        group: u32,
        /// Description of the damage.
        reason: String,
    },
    /// The Raft group of a partition did not start.
    #[error("partition {group} does not start: {reason}")]
    Group {
        /// Number of the Raft group.
        group: u32,
        /// Error of the Raft group.
        reason: String,
    },
}
