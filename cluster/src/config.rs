//! Configuration of a node, and the check of its values.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::admission::AdmissionCheck;
use crate::error::StartError;
use crate::peer::{ExpelledHook, NoPeers, Transport};
use crate::store::FaultHook;
use crate::store::cold::{ColdOptions, MOVE_BYTES, OPEN_FILES};
use crate::store::disk::DatabaseOptions;
use crate::store::state::progress::CheckProgress;
use crate::threads::DisklessThreads;

/// Maximum number of partitions in a cluster.
pub const PARTITIONS_LIMIT: u32 = 1024;

/// Source of time and randomness. Each call returns the nanoseconds since the Unix epoch and 64 new random bits.
pub type StampSource = Arc<dyn Fn() -> (i64, u64) + Send + Sync>;

/// Exit code of the process if the cluster rejects the node, or if important files in the data directory are missing or
/// corrupt. The number is `EX_CONFIG` in `sysexits.h`.
pub const EXPELLED_EXIT_CODE: i32 = 78;

/// Storage of a node's data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Storage {
    /// The data is in memory. It is lost when the process ends.
    Memory,
    /// The data is in this directory. The node creates the directory if it does not exist.
    Directory(PathBuf),
}

/// Configuration of a node.
#[derive(Clone)]
pub struct NodeConfig {
    /// Id of this node. An id is unique in the cluster and is never used for another node.
    ///
    /// If the value is 0, a node with data uses the id from its data directory. A node that joins a cluster gets its id
    /// from this cluster. A new single node gets the id 1.
    pub node_id: u64,
    /// Storage of the node's data.
    pub storage: Storage,
    /// Number of partitions, without the metadata group. It cannot change after the first start.
    pub partitions: u32,
    /// Size of the database's page cache in bytes.
    pub cache_bytes: u64,
    /// Source of the time and the random seed that this node adds to commands while it leads a group.
    pub stamp: StampSource,
    /// Settings that have a default.
    pub options: Options,
}

impl NodeConfig {
    /// Creates the configuration of a single node with default options.
    pub fn new(node_id: u64, storage: Storage, partitions: u32, stamp: StampSource) -> Self {
        Self {
            node_id,
            storage,
            partitions,
            cache_bytes: 128 << 20,
            stamp,
            options: Options::default(),
        }
    }

    /// `partitions` comes from the data directory or from a backup.
    pub(crate) fn database_options(&self, partitions: u32) -> DatabaseOptions {
        let Options { cold_tables: tables, cold_move_bytes: move_bytes, .. } = self.options;
        let cold = ColdOptions { tables, move_bytes, open_files: self.options.open_cold_files };
        DatabaseOptions { groups: partitions + 1, cache_bytes: self.cache_bytes, cold }
    }
}

/// Settings that rarely need a change.
#[derive(Clone)]
pub struct Options {
    /// Address (`host:port`) at which other nodes reach this node. Empty if other nodes cannot reach it.
    pub peer_address: String,
    /// Node ids and peer addresses of the first members, for the bootstrap of a new cluster. Empty for a single node,
    /// and for a node that joins a running cluster.
    pub initial_members: BTreeMap<u64, String>,
    /// Peer addresses of nodes in a running cluster. A node with an empty data directory asks these nodes to let it join.
    pub join: Vec<String>,
    /// If set, this node accepts no other node, and does not start as a member of a cluster. The text says how to change that.
    pub peer_refusal: Option<&'static str>,
    /// Zone (failure domain) of this node, for example its data center. The replicas of a partition are spread over
    /// different zones. Empty if the cluster has no zones.
    pub zone: String,
    /// Number of voting replicas of each partition. It cannot change after the bootstrap of the cluster.
    pub replication_factor: u32,
    /// Transport that sends the calls of this node to other nodes.
    pub transport: Arc<dyn Transport>,
    /// Threads for the Raft groups. The transport and the peer port must use the same ones.
    pub raft_threads: DisklessThreads,
    /// Function that one of these threads calls when the main threads have run no task for seconds. It gets a text for operators.
    pub on_stuck: Arc<dyn Fn(&str) + Send + Sync>,
    /// Function that the node calls when the cluster rejects the node, for example because its data directory is new. The
    /// argument is one sentence with the reason. The node must not continue, so the default function ends the process.
    /// If an operator removes the node while it runs, the node does not call this function; see
    /// [`Node::removed`](crate::Node::removed).
    pub expelled: ExpelledHook,
    /// Limits for the log entries and the proposals of each Raft group.
    pub limits: BatchSizes,
    /// Function that a leader calls before it appends a command to the log. The function can refuse the command. The
    /// default function accepts all commands.
    pub admit: AdmissionCheck,
    /// Function that returns true while the disk of this node is almost full. The node then compacts its database for a
    /// small gain, and keeps few log entries. The function must return immediately. The default function always returns
    /// false.
    pub disk_is_short: Arc<dyn Fn() -> bool + Send + Sync>,
    /// Function that returns true while the process is nearing its memory limit. The node then moves its rows to cold files
    /// sooner. The default function always returns false.
    pub memory_is_tight: Arc<dyn Fn() -> bool + Send + Sync>,
    /// Function that receives the size of the disk, and returns how many bytes the file `reserve` must leave free. With
    /// these free bytes, the application should refuse new work and continue existing work. The default function returns 0.
    pub kept_free: Arc<dyn Fn(u64) -> u64 + Send + Sync>,
    /// Commit from which the binary was built, for the status of the cluster. Empty if it is unknown.
    pub commit: String,
    /// Public keys for which the application wants its backups encrypted. The node only passes them on with each backup.
    pub backup_keys: Vec<String>,
    /// Number of log entries between two snapshots of a Raft group. After a snapshot, the group may purge old log
    /// entries.
    pub snapshot_every: u64,
    /// Number of old log entries that a Raft group keeps after a snapshot. A follower that is only slightly behind can
    /// then catch up from the log and needs no snapshot.
    pub keep_entries: u64,
    /// Time between two comparisons of the replicas of a Raft group. A comparison finds replicas whose state differs.
    pub compare_every: Duration,
    /// Hook that the node calls when the disk fails or stored data is corrupt. The default hook ends the process.
    pub fault: FaultHook,
    /// Receives the progress of the start.
    pub check_progress: Arc<CheckProgress>,
    /// Whether the controller moves the leaders away from a node that is far slower than its peers.
    pub avoids_slow_nodes: bool,
    /// Whether the logs keep their entries until the application has archived them.
    pub archives_logs: bool,
    /// Usual time until the application archives an entry.
    pub archive_interval: Duration,
    /// The first bytes of the keys whose rows move from the database to cold files.
    pub cold_tables: &'static [u8],
    /// Growth of a database after which its rows move. Tests lower it.
    pub cold_move_bytes: u64,
    /// Number of cold files that the node keeps open.
    pub open_cold_files: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            peer_address: String::new(),
            initial_members: BTreeMap::new(),
            join: Vec::new(),
            peer_refusal: None,
            zone: String::new(),
            replication_factor: 3,
            transport: Arc::new(NoPeers),
            raft_threads: DisklessThreads::default(),
            on_stuck: Arc::new(|_| ()),
            expelled: Arc::new(|reason| {
                tracing::error!("this node cannot go on, because the cluster rejects it: {reason}");
                std::process::exit(EXPELLED_EXIT_CODE);
            }),
            limits: BatchSizes::default(),
            admit: Arc::new(|_| Ok(())),
            disk_is_short: Arc::new(|| false),
            memory_is_tight: Arc::new(|| false),
            kept_free: Arc::new(|_| 0),
            commit: String::new(),
            backup_keys: Vec::new(),
            archives_logs: false,
            archive_interval: Duration::ZERO,
            cold_tables: &[],
            cold_move_bytes: MOVE_BYTES,
            open_cold_files: OPEN_FILES,
            snapshot_every: 50_000,
            keep_entries: 10_000,
            compare_every: Duration::from_secs(60),
            fault: FaultHook::default(),
            check_progress: Arc::default(),
            avoids_slow_nodes: true,
        }
    }
}

/// Checks the settings. Returns an error for the first invalid setting.
pub(crate) fn validate(config: &NodeConfig) -> Result<(), StartError> {
    let refuse = |name, value: String, rule| Err(StartError::Setting { name, value, rule });
    if config.partitions == 0 || config.partitions > PARTITIONS_LIMIT {
        return refuse("partitions", config.partitions.to_string(), "between 1 and 1024");
    }
    if config.options.limits.in_flight == 0 {
        return refuse("in_flight", "0".into(), "at least 1");
    }
    if config.options.replication_factor == 0 {
        return refuse("replication-factor", "0".into(), "at least 1");
    }
    if !config.options.join.is_empty() && !config.options.initial_members.is_empty() {
        return refuse("join", "set".into(), "left out if --initial-cluster is set");
    }
    Ok(())
}

/// Limits of the log entries and of the proposals of one Raft group.
///
/// Keep both sizes within 128 MiB, half of the largest message between nodes, so that an entry with its headers fits into one.
#[derive(Clone, Debug)]
pub struct BatchSizes {
    /// Maximum size of a command in bytes.
    pub command_bytes: usize,
    /// Maximum size of a log entry in bytes. An entry with a single command may be larger.
    pub entry_bytes: usize,
    /// Maximum number of log entries of a Raft group that are proposed and not applied yet.
    pub in_flight: usize,
    /// Time limit of a proposal. After this time, the caller receives an error, although the command may still be
    /// committed.
    pub timeout: Duration,
}

impl Default for BatchSizes {
    fn default() -> Self {
        Self {
            command_bytes: 8 << 20,
            entry_bytes: 1 << 20,
            in_flight: 1,
            timeout: Duration::from_secs(15),
        }
    }
}
