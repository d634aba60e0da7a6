//! Creates the data folder of a node from a stored backup.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use durahub_cluster::backup::SnapshotBody;
use durahub_cluster::backup::restore::{Restore, RestorePoint};
use durahub_cluster::{NodeConfig, NodeIdentity};
use tokio::task::spawn_blocking;

use super::encryption::SecretKeys;
use super::manifest::Manifest;
use super::progress::Progress;
use super::read::{StoredBackup, decode};
use super::repartition;
use crate::engine::command::COMMAND_SET;

/// The choices of a restore.
#[derive(Clone, Debug)]
pub(crate) struct RestoreOptions {
    /// Number of partitions, if it does not come from the backup.
    pub(crate) repartition: Option<u32>,
    /// Empty means all task hubs.
    pub(crate) only_hubs: Vec<String>,
    /// The file with the secret key of an encrypted backup.
    pub(crate) key_file: Option<PathBuf>,
    /// Receives lines about the progress.
    pub(crate) report: fn(&str),
}

impl Default for RestoreOptions {
    fn default() -> RestoreOptions {
        RestoreOptions { repartition: None, only_hubs: Vec::new(), key_file: None, report: |_| () }
    }
}

/// Copies the snapshots of a backup into the data folder.
struct Download<'a> {
    backup: &'a StoredBackup,
    keys: Option<SecretKeys>,
    copied: Progress,
    loaded: Progress,
}

impl Download<'_> {
    /// The copy stays compressed and encrypted.
    async fn snapshot(&self, group: u32, path: PathBuf) -> anyhow::Result<SnapshotBody> {
        let file = tokio::fs::File::create(&path).await;
        let file = file.with_context(|| format!("cannot write {}", path.display()))?;
        self.backup.copy_snapshot(group, file, |bytes| self.copied.add(bytes)).await?;
        let (keys, loaded) = (self.keys.clone(), self.loaded.clone());
        Ok(SnapshotBody::Live(Arc::new(move || {
            decode(loaded.counting(File::open(&path)?), keys.as_ref())
        })))
    }
}

impl StoredBackup {
    /// Creates the data folder of one node of a new cluster. After an error, the folder contains no data.
    pub(crate) async fn restore(
        &self,
        data_dir: &Path,
        config: NodeConfig,
        options: &RestoreOptions,
    ) -> anyhow::Result<NodeIdentity> {
        let Manifest { partitions, log_index, time, bytes, ref groups, ref version, .. } =
            self.manifest;
        ensure!(
            self.manifest.command_set <= COMMAND_SET,
            "the backup {} comes from a newer build of durahub (version {version}); restore it with that build",
            self.folder
        );
        ensure!(partitions > 0, "the backup {} is damaged: it has no partitions", self.folder);
        let keys = self.secret_keys(options.key_file.as_deref())?;
        let mut point = RestorePoint { backup_id: self.id, partitions, log_index, time };
        let mut layout = None;
        if options.repartition.is_some() || !options.only_hubs.is_empty() {
            let new = repartition::layout(partitions, options.repartition, &options.only_hubs);
            point = repartition::new_point(point, layout.insert(new));
        }
        let path = data_dir.to_owned();
        let mut restore = spawn_blocking(move || Restore::begin(&path, &config, point)).await??;

        let cannot_write = || format!("cannot restore into the data folder {}", data_dir.display());
        // A plain restore alternates between copying and loading, so it reports only the loading.
        let report_copy = if layout.is_some() { options.report } else { |_: &str| () };
        let copied = Progress::new("copied", bytes, report_copy);
        let loaded = Progress::new("restored", bytes, options.report);
        let download = Download { backup: self, keys, copied, loaded };
        if let Some(layout) = layout {
            let mut snapshots = Vec::new();
            for &group in groups {
                let path = restore.temporary_file().with_extension(group.to_string());
                snapshots.push((group, download.snapshot(group, path).await?));
            }
            let load = move || repartition::load(&restore, layout, snapshots).map(|()| restore);
            restore = spawn_blocking(load).await?.with_context(cannot_write)?;
        } else {
            for group in 0..=partitions {
                let mut snapshot = None;
                if groups.contains(&group) {
                    snapshot = Some(download.snapshot(group, restore.temporary_file()).await?);
                }
                let load = move || restore.load_group(group, snapshot.as_ref()).map(|()| restore);
                restore = spawn_blocking(load).await?.with_context(cannot_write)?;
            }
        }
        spawn_blocking(move || restore.finish()).await?.with_context(cannot_write)
    }
}
