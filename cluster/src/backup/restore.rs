//! Creates the data directory of a node from the snapshots of a backup. All functions block the calling thread.
//!
//! Each initial member of the new cluster restores the same backup, so all replicas begin with the same rows. The
//! cluster id depends on the backup. Therefore nodes with different backups refuse each other.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::SnapshotBody;
use crate::config::{NodeConfig, validate};
use crate::error::StartError;
use crate::hash::mix;
use crate::machine::{Changes, Rows};
use crate::metadata::RESERVED;
use crate::node::data_dir::{NodeIdentity, RestoredDir};
use crate::node::identity::FORMAT;
use crate::node::join::{check_members, cluster_of_members};
use crate::raft::restored_state;
use crate::store::cold::ColdGroup;
use crate::store::disk::{DatabaseOptions, DiskEngine};
use crate::store::log::record::INDEX_LIMIT;
use crate::store::state::rows::StateRows;
use crate::store::state::snapshot::SnapshotReader;
use crate::store::{FaultHook, KeySpace, KeyValueEngine};

/// The properties of a backup that a restore needs. They come from its `BackupHeader`.
#[derive(Clone, Copy, Debug)]
pub struct RestorePoint {
    /// A number that differs between backups, such as a checksum.
    pub backup_id: u128,
    /// Number of partitions, without the metadata group.
    pub partitions: u32,
    /// The logs of all groups continue after this index.
    pub log_index: u64,
    /// No new command gets an earlier time, in nanoseconds since the Unix epoch.
    pub time: i64,
}

/// A running restore. If the value is dropped before [`Restore::finish`], the restore deletes its files.
pub struct Restore {
    pub(super) engine: Arc<dyn KeyValueEngine>,
    directory: RestoredDir,
    identity: NodeIdentity,
    pub(super) members: BTreeMap<u64, String>,
    pub(super) point: RestorePoint,
    pub(super) database: DatabaseOptions,
}

impl Restore {
    /// Locks the data directory `path`, which must contain no node. `config` names the members of the new cluster.
    pub fn begin(
        path: &Path,
        config: &NodeConfig,
        point: RestorePoint,
    ) -> Result<Restore, StartError> {
        validate(&NodeConfig { partitions: point.partitions, ..config.clone() })?;
        if point.log_index >= INDEX_LIMIT {
            let (name, value) = ("log_index of the backup", point.log_index.to_string());
            return Err(StartError::Setting { name, value, rule: "below 2^48" });
        }
        let (node, mut members) = (config.node_id.max(1), config.options.initial_members.clone());
        check_members(node, &members)?;
        let random = || mix((config.stamp)().1);
        let cluster = match members.len() {
            0 | 1 => u128::from(random()) << 64 | u128::from(random()),
            _ => cluster_of_members(&members) ^ point.backup_id,
        };
        members.entry(node).or_insert_with(|| config.options.peer_address.clone());
        let identity = NodeIdentity {
            format: FORMAT,
            cluster: format!("{cluster:032x}"),
            node,
            partitions: point.partitions,
            incarnation: random() | 1,
            joined: false,
        };
        let directory = RestoredDir::begin(path)?;
        let database = config.database_options(point.partitions);
        let engine = DiskEngine::create(path, database).and_then(|engine| {
            if let Some(cold) = engine.cold_tier() {
                cold.allow_moves();
                // A group merges its files only after its check, and these groups are empty.
                cold.groups().iter().try_for_each(ColdGroup::end_check)?;
            }
            Ok(engine)
        });
        let engine =
            engine.map_err(|cause| StartError::Directory { path: path.to_owned(), cause })?;
        Ok(Restore { engine: Arc::new(engine), directory, identity, members, point, database })
    }

    /// A file that the caller may use until the restore ends, for example for a download.
    pub fn temporary_file(&self) -> PathBuf {
        self.directory.temporary_directory().join("snapshot")
    }

    /// Stores the rows of one group. The caller must load every group. A group without a snapshot begins empty.
    pub fn load_group(&self, group: u32, snapshot: Option<&SnapshotBody>) -> io::Result<()> {
        let RestorePoint { log_index, time, .. } = self.point;
        let (applied, log) = restored_state(group, &self.members, log_index, time)?;
        let mut reader = snapshot.map(SnapshotReader::open).transpose()?;
        let next_row = || reader.as_mut().map_or(Ok(None), next_program_row);
        let rows = StateRows::new(Arc::clone(&self.engine), group, FaultHook::default());
        rows.replace(applied, next_row)?;
        self.engine.write(KeySpace::Log, log)
    }

    /// Changes the rows of a loaded group. `changes` must return the same on all nodes.
    pub fn change_group(
        &self,
        group: u32,
        changes: impl FnOnce(&dyn Rows) -> Changes,
    ) -> io::Result<()> {
        let rows = StateRows::new(Arc::clone(&self.engine), group, FaultHook::default());
        rows.verify(true)?;
        let applied = rows.applied()?.ok_or_else(|| io::Error::other("the group is not loaded"))?;
        rows.write(rows.read(changes), applied.into());
        rows.flush_buffer()
    }

    /// Syncs all data, and then stores the identity of the node. From then on, the node can start.
    pub fn finish(mut self) -> io::Result<NodeIdentity> {
        self.engine.sync_rows()?;
        self.engine.sync()?;
        self.engine.close();
        self.directory.finish(self.identity.clone())?;
        Ok(self.identity.clone())
    }
}

/// Skips the reserved rows. They describe the nodes and the proposals of the old cluster.
pub(super) fn next_program_row(
    reader: &mut SnapshotReader,
) -> io::Result<Option<(Vec<u8>, Bytes)>> {
    loop {
        match reader.next_row()? {
            Some((key, _)) if key.first() == Some(&RESERVED) => {}
            row => return Ok(row),
        }
    }
}

impl Drop for Restore {
    fn drop(&mut self) {
        self.engine.close();
    }
}
