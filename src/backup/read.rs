//! Lists, verifies and restores stored backups. No byte of a file is used before its checksum was compared.

use std::fs::File;
use std::io::{BufReader, Read};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context as _, anyhow, ensure};
use durahub_cluster::backup::SnapshotBody;
use durahub_cluster::backup::restore::{Restore, RestorePoint};
use durahub_cluster::{NodeConfig, NodeIdentity};
use flate2::read::MultiGzDecoder;
use futures::TryStreamExt as _;
use object_store::ObjectStoreExt as _;
use ring::digest::{self, SHA256};
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::task::spawn_blocking;

use super::location::{Location, flatten};
use super::manifest::{
    BackupName, CHECKSUMS, Checksums, FORMAT, MANIFEST, Manifest, snapshot_name,
};
use crate::engine::command::COMMAND_SET;

/// A complete backup with an intact manifest. Its snapshots are not verified yet.
pub(crate) struct StoredBackup {
    pub(crate) folder: Location,
    pub(crate) manifest: Manifest,
    checksums: Checksums,
    /// Beginning of the SHA-256 of the file with the checksums.
    id: u128,
}

/// Returns the folders of all backups in a location, the oldest first. Includes incomplete backups.
pub(crate) async fn list(location: &Location) -> anyhow::Result<Vec<Location>> {
    let mut folders = location.children().await?;
    folders.retain(|folder| BackupName::parse(folder.name()).is_some());
    Ok(folders)
}

impl StoredBackup {
    /// Opens the backup that `location` names. If the location contains backups, opens the newest complete one.
    ///
    /// A damaged backup is an error. An older backup would lose more work, so only the user may choose it.
    pub(crate) async fn find(location: &Location) -> anyhow::Result<StoredBackup> {
        let backups = list(location).await?;
        for folder in std::iter::once(location).chain(backups.iter().rev()) {
            if let Some(backup) = StoredBackup::open(folder).await? {
                return Ok(backup);
            }
        }
        Err(match backups.is_empty() && BackupName::parse(location.name()).is_some() {
            true => anyhow!(
                "the backup {location} is incomplete or does not exist: its file {CHECKSUMS} is missing; choose \
                 another backup"
            ),
            false => anyhow!("{location} contains no complete backup; check the location"),
        })
    }

    /// Reads the manifest of a backup. Returns `None` if the backup is incomplete.
    pub(crate) async fn open(folder: &Location) -> anyhow::Result<Option<StoredBackup>> {
        let Some(text) = folder.read(CHECKSUMS).await? else { return Ok(None) };
        let checksums = Checksums::parse(&String::from_utf8_lossy(&text));
        let hash = digest::digest(&SHA256, &text);
        let id = hash.as_ref().iter().take(16).fold(0, |id, byte| id << 8 | u128::from(*byte));
        let text = folder.read(MANIFEST).await?;
        let text = text.ok_or_else(|| damaged(folder, MANIFEST, "is missing"))?;
        if !checksums.matches(MANIFEST, digest::digest(&SHA256, &text)) {
            return Err(damaged(folder, MANIFEST, "has a wrong checksum"));
        }
        let manifest = serde_json::from_slice::<Manifest>(&text).ok();
        let manifest =
            manifest.filter(|manifest| manifest.format <= FORMAT).with_context(|| {
                format!("the backup {folder} has an unknown format; use a newer version of durahub")
            })?;
        Ok(Some(StoredBackup { folder: folder.clone(), manifest, checksums, id }))
    }

    /// Reads all files, and compares them with their checksums.
    pub(crate) async fn verify(&self) -> anyhow::Result<()> {
        for &group in &self.manifest.groups {
            self.copy_snapshot(group, tokio::io::sink()).await?;
        }
        Ok(())
    }

    /// Creates the data folder of one node of a new cluster. After an error, the folder contains no data.
    pub(crate) async fn restore(
        &self,
        data_dir: &Path,
        config: NodeConfig,
    ) -> anyhow::Result<NodeIdentity> {
        let Manifest { partitions, log_index, time, ref groups, ref version, .. } = self.manifest;
        ensure!(
            self.manifest.command_set <= COMMAND_SET,
            "the backup {} comes from a newer build of durahub (version {version}); restore it with that build",
            self.folder
        );
        let point = RestorePoint { backup_id: self.id, partitions, log_index, time };
        let path = data_dir.to_owned();
        let mut restore = spawn_blocking(move || Restore::begin(&path, &config, point)).await??;
        let cannot_write = || format!("cannot restore into the data folder {}", data_dir.display());
        for group in 0..=partitions {
            let mut snapshot = None;
            if groups.contains(&group) {
                let path = restore.temporary_file();
                let file = tokio::fs::File::create(&path).await.with_context(cannot_write)?;
                self.copy_snapshot(group, file).await?;
                snapshot = Some(SnapshotBody::Live(Arc::new(move || {
                    let reader = BufReader::new(MultiGzDecoder::new(File::open(&path)?));
                    Ok(Box::new(reader) as Box<dyn Read + Send>)
                })));
            }
            let load = move || restore.load_group(group, snapshot.as_ref()).map(|()| restore);
            restore = spawn_blocking(load).await?.with_context(cannot_write)?;
        }
        spawn_blocking(move || restore.finish()).await?.with_context(cannot_write)
    }

    /// Copies the snapshot of a group, and compares its checksum.
    async fn copy_snapshot(
        &self,
        group: u32,
        mut to: impl AsyncWrite + Unpin,
    ) -> anyhow::Result<()> {
        let (folder, name) = (&self.folder, snapshot_name(group));
        let cannot_copy = || format!("cannot copy {folder}/{name}");
        let mut pieces = match folder.store.get(&folder.file(&name)).await {
            Err(object_store::Error::NotFound { .. }) => {
                return Err(damaged(folder, &name, "is missing"));
            }
            file => file.map_err(flatten).with_context(cannot_copy)?.into_stream(),
        };
        let mut hash = digest::Context::new(&SHA256);
        while let Some(piece) =
            pieces.try_next().await.map_err(flatten).with_context(cannot_copy)?
        {
            hash.update(&piece);
            to.write_all(&piece).await.with_context(cannot_copy)?;
        }
        to.flush().await.with_context(cannot_copy)?;
        match self.checksums.matches(&name, hash.finish()) {
            true => Ok(()),
            false => Err(damaged(folder, &name, "has a wrong checksum")),
        }
    }
}

fn damaged(folder: &Location, file: &str, defect: &str) -> anyhow::Error {
    anyhow!("the backup {folder} is damaged: its file {file} {defect}; choose another backup")
}
