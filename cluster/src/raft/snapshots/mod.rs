//! Sends and installs snapshots, and creates the compaction points of the log.
//!
//! The rows of a group are already in the database. So when openraft asks for a new snapshot, nothing is copied. The
//! rows are synced to disk, and their log position becomes a compaction point: openraft can purge the log up to this
//! position.
//!
//! A snapshot for a follower is read from the rows while it is sent, and only after the follower has accepted the
//! connection. So a follower that is down causes no work. The group continues to apply entries during the transfer (see
//! [`dump`](crate::store::state::dump)).
//!
//! An installation has four steps, so that the process can end at any time:
//! - the received file is checked and synced;
//! - the install marker, which contains the name of the file, is stored;
//! - the rows are replaced;
//! - the marker is deleted.
//!
//! If a start of the node finds the marker, it repeats the installation. If the disk is too full for that, the replica counts as
//! damaged. It then keeps its vote, takes no part in elections, and is replaced.

pub(crate) mod incoming;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{fs, io};

use bytes::Bytes;
use openraft::storage::RaftSnapshotBuilder;

use super::codec::{self, AppliedState};
use super::types::{Snapshot, SnapshotMeta, TypeConfig};
use crate::host::spawn_blocking;
use crate::machine::GroupId;
use crate::store::files::sync_dir;
use crate::store::log::flusher::Flusher;
use crate::store::space::RowTotals;
use crate::store::state::rows::StateRows;
use crate::store::state::snapshot::{self, SnapshotBody, SnapshotHeader, invalid};
use crate::store::{KeySpace, KeyValueEngine, closed, damaged, keys};
use crate::threads::on_main_threads;

/// Creates, sends and installs the snapshots of one Raft group.
pub(crate) struct SnapshotStore {
    cluster: [u8; 16],
    group: GroupId,
    /// Directory for received snapshot files. `None` keeps snapshots in memory.
    directory: Option<PathBuf>,
    engine: Arc<dyn KeyValueEngine>,
    flusher: Arc<Flusher>,
    /// False while openraft starts. During this time, openraft asks for the current snapshot but does not need one.
    is_running: AtomicBool,
    next_file: AtomicU64,
}

impl SnapshotStore {
    pub(crate) fn new(
        cluster: [u8; 16],
        group: GroupId,
        directory: Option<PathBuf>,
        engine: Arc<dyn KeyValueEngine>,
        flusher: Arc<Flusher>,
    ) -> Self {
        Self {
            cluster,
            group,
            directory,
            engine,
            flusher,
            is_running: AtomicBool::new(false),
            next_file: AtomicU64::new(0),
        }
    }

    /// Marks the group as started. From now on, openraft asks for the current snapshot only to send it to a follower.
    pub(crate) fn set_running(&self) {
        self.is_running.store(true, Ordering::Release);
    }

    pub(crate) fn builder(
        self: &Arc<Self>,
        rows: &Arc<StateRows>,
        applied: &AppliedState,
    ) -> CompactionPointBuilder {
        CompactionPointBuilder {
            snapshots: Arc::clone(self),
            rows: Arc::clone(rows),
            applied: applied.clone(),
        }
    }

    /// Writes the buffered rows to the database and syncs them.
    ///
    /// sled overwrites the old version of a page without a sync of the new version. So each large write needs a prompt
    /// sync, although the log contains the commands.
    pub(crate) async fn store_rows(&self, rows: &Arc<StateRows>) -> io::Result<()> {
        rows.flush_buffer_in_background().await?;
        #[cfg(feature = "testing")]
        if crate::testing::Mistake::PurgeLogBeforeRowSync.is_on() {
            return Ok(());
        }
        self.flusher.sync().await
    }

    /// Returns the snapshot for a follower. Its rows are read when the transfer starts, so they may be newer than the
    /// position in the returned metadata.
    pub(crate) fn current(
        &self,
        rows: &Arc<StateRows>,
        applied: &AppliedState,
    ) -> Option<Snapshot> {
        if applied.last.is_none() || !self.is_running.load(Ordering::Acquire) {
            return None;
        }
        let snapshot = SnapshotBody::live(self.cluster, self.group.0, Arc::clone(rows));
        Some(Snapshot { meta: meta_of(applied), snapshot })
    }

    /// Checks a received snapshot completely and returns its position and membership.
    pub(crate) async fn check(&self, body: &SnapshotBody) -> io::Result<SnapshotMeta> {
        let checked = body.clone();
        let verify = spawn_blocking(move || snapshot::verify(&checked));
        let applied = self.check_header(&verify.await.map_err(io::Error::other)??)?;
        Ok(meta_of(&applied))
    }

    fn check_header(&self, header: &SnapshotHeader) -> io::Result<AppliedState> {
        if header.cluster != self.cluster || header.group != self.group.0 {
            return Err(invalid("the snapshot belongs to another cluster or partition"));
        }
        codec::decode("applied record", &header.applied)
    }

    /// Replaces all rows with the rows of a received snapshot.
    pub(crate) async fn install(
        &self,
        rows: &Arc<StateRows>,
        meta: &SnapshotMeta,
        body: SnapshotBody,
    ) -> io::Result<AppliedState> {
        let applied = self.check_header(&snapshot::header(&body)?)?;
        if applied.last.is_none() || applied.last != meta.last_log_id {
            return Err(invalid("the snapshot has another position than announced"));
        }
        if let SnapshotBody::File(path) = &body {
            self.begin_install(path).await?;
            tracing::info!(partition = self.group.0, "installing a snapshot");
        }
        self.load_rows(rows, &applied, &body).await?;
        if let SnapshotBody::File(path) = &body {
            remove(path);
        }
        Ok(applied)
    }

    /// Whether an installation has failed only because the node stops or has removed the replica.
    pub(crate) fn is_stop(&self, error: &io::Error) -> bool {
        self.flusher.is_closed() || error.kind() == closed().kind()
    }

    /// If the process ended during the installation of a snapshot, repeats the installation. Deletes all other files of
    /// earlier transfers.
    pub(crate) async fn resume_install(&self, rows: &Arc<StateRows>) -> io::Result<()> {
        let marker = self.engine.get(KeySpace::Log, &keys::pointer(keys::INSTALL, self.group.0))?;
        let Some(directory) = &self.directory else { return Ok(()) };
        let Some(name) = marker else {
            remove_files(directory);
            return Ok(());
        };
        let path = directory.join(String::from_utf8_lossy(&name).as_ref());
        tracing::warn!(partition = self.group.0, path = %path.display(), "repeating an interrupted snapshot install");
        let body = SnapshotBody::File(path.clone());
        let (engine, file) = (Arc::clone(&self.engine), body.clone());
        let measure = spawn_blocking(move || incoming::measure_rows(&*engine, file.open()?));
        let measured = measure.await.map_err(io::Error::other)?;
        let totals = measured.map_err(|error| {
            io::Error::new(error.kind(), format!("reading {}: {error}", path.display()))
        })?;
        let space = self.engine.disk_space();
        if let Some(space) = space {
            let needed = space.replacement_bytes(self.group.0, totals);
            if let missing @ 1.. = needed.saturating_sub(space.snapshot_budget()).div_ceil(1 << 20)
            {
                return Err(damaged(format!(
                    "an interrupted installation of a snapshot needs {missing} MiB more disk space"
                )));
            }
            space.set_snapshot(0, totals.hot);
        }
        let applied = codec::decode("applied record", &snapshot::header(&body)?.applied)?;
        self.load_rows(rows, &applied, &body).await?;
        space.inspect(|space| space.set_snapshot(0, RowTotals::default()));
        remove_files(directory);
        Ok(())
    }

    /// Compares the stored rows with their checksum.
    pub(crate) async fn verify_rows(&self, rows: &Arc<StateRows>) -> io::Result<()> {
        let (rows, has_checksum) = (Arc::clone(rows), self.flusher.log_ends().has_file());
        let verify = spawn_blocking(move || rows.verify(has_checksum));
        verify.await.unwrap_or_else(|error| match error.is_panic() {
            // sled panics if some of its pages contradict each other.
            true => Err(damaged(error.to_string())),
            // The process is ending, so the rows were not read.
            false => Err(io::Error::other(error)),
        })
    }

    /// Path for a snapshot that another node is about to send. `None` means that the snapshot is kept in memory.
    pub(crate) fn incoming_path(&self) -> io::Result<Option<PathBuf>> {
        let Some(directory) = &self.directory else { return Ok(None) };
        fs::create_dir_all(directory)?;
        Ok(Some(
            directory
                .join(format!("incoming-{}.part", self.next_file.fetch_add(1, Ordering::Relaxed))),
        ))
    }

    /// Syncs a received snapshot file to disk and stores the install marker. The marker makes the next start repeat the
    /// installation if the process ends too early.
    async fn begin_install(&self, path: &Path) -> io::Result<()> {
        crate::host::sync_all(&crate::platform::open_for_sync(path)?)?;
        // The directory of the group and the directory of all snapshots may be new, so their names need a sync too.
        let mut directories =
            path.ancestors().skip(1).take(3).filter(|it| !it.as_os_str().is_empty());
        directories.try_for_each(sync_dir)?;
        let name = path.file_name().and_then(|name| name.to_str());
        let name = name.ok_or_else(|| invalid("the snapshot file has no valid name"))?;
        self.set_install_marker(Some(name.into())).await
    }

    async fn load_rows(
        &self,
        rows: &Arc<StateRows>,
        applied: &AppliedState,
        body: &SnapshotBody,
    ) -> io::Result<()> {
        let record = codec::encode(applied)?;
        let (rows, body) = (Arc::clone(rows), body.clone());
        let load_rows = spawn_blocking(move || {
            let mut reader = snapshot::SnapshotReader::open(&body)?;
            rows.replace(record, || reader.next_row())
        });
        load_rows.await.map_err(io::Error::other)??;
        self.flusher.sync().await?;
        self.set_install_marker(None).await
    }

    async fn set_install_marker(&self, name: Option<Vec<u8>>) -> io::Result<()> {
        self.flusher.write(vec![(keys::pointer(keys::INSTALL, self.group.0), name)]).await
    }
}

/// Deletes all files in the snapshot directory. These files are needed only during a transfer or an installation.
fn remove_files(directory: &Path) {
    let Ok(entries) = fs::read_dir(directory) else { return };
    entries.filter_map(|entry| Some(entry.ok()?.path())).for_each(|path| remove(&path));
}

fn remove(path: &Path) {
    if let Err(error) = fs::remove_file(path) {
        tracing::warn!(path = %path.display(), %error, "cannot delete a snapshot file");
    }
}

/// Creates a compaction point (a log position up to which openraft may purge the log) when openraft asks for a new
/// snapshot.
pub(crate) struct CompactionPointBuilder {
    snapshots: Arc<SnapshotStore>,
    rows: Arc<StateRows>,
    applied: AppliedState,
}

impl RaftSnapshotBuilder<TypeConfig> for CompactionPointBuilder {
    type SnapshotData = SnapshotBody;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let (snapshots, rows) = (Arc::clone(&self.snapshots), Arc::clone(&self.rows));
        on_main_threads(async move { snapshots.store_rows(&rows).await }).await?;
        Ok(Snapshot { meta: meta_of(&self.applied), snapshot: SnapshotBody::Memory(Bytes::new()) })
    }
}

fn meta_of(applied: &AppliedState) -> SnapshotMeta {
    SnapshotMeta { last_log_id: applied.last, last_membership: applied.membership.clone() }
}

#[cfg(test)]
mod tests;
