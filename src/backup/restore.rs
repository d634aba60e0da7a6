//! Creates the data directory of a node from a stored backup.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, anyhow, ensure};
use durahub_cluster::backup::SnapshotBody;
use durahub_cluster::backup::replay::Replay;
use durahub_cluster::backup::restore::{Restore, RestorePoint};
use durahub_cluster::{NodeConfig, NodeIdentity};
use durahub_engine::command::COMMAND_SET;
use durahub_engine::repartition::Layout;
use durahub_runtime::partition::state_machine::EngineStateMachine;
use ring::digest::{SHA256, digest};
use tokio::task::spawn_blocking;

use super::choice::{Choice, LogToApply};
use super::encryption::SecretKeys;
use super::manifest::{Manifest, id_of};
use super::progress::Progress;
use super::read::{StoredBackup, decode};
use super::{freeze, periods, repartition};

/// The choices of a restore.
#[derive(Clone, Debug)]
pub struct RestoreOptions {
    /// Number of partitions, if it does not come from the backup.
    pub repartition: Option<u32>,
    /// Empty means all task hubs.
    pub only_hubs: Vec<String>,
    /// Whether all task hubs begin frozen.
    pub is_frozen: bool,
    /// The file with the secret key of an encrypted backup.
    pub key_file: Option<PathBuf>,
    /// Receives lines about the progress.
    pub report: fn(&str),
}

impl Default for RestoreOptions {
    fn default() -> RestoreOptions {
        RestoreOptions {
            repartition: None,
            only_hubs: Vec::new(),
            is_frozen: false,
            key_file: None,
            report: |_| (),
        }
    }
}

/// Loads the snapshots of a backup into the data directory.
struct Loader<'a> {
    data_dir: &'a Path,
    backup: &'a StoredBackup,
    keys: Option<SecretKeys>,
    copied: Progress,
    loaded: Progress,
}

impl Loader<'_> {
    async fn load(&self, mut restore: Restore) -> anyhow::Result<Restore> {
        for group in 0..=self.backup.manifest.partitions {
            let mut snapshot = None;
            if self.backup.manifest.groups.contains(&group) {
                snapshot = Some(self.snapshot(group, restore.temporary_file()).await?);
            }
            let load = move || {
                restore.load_group(group, snapshot.as_ref())?;
                Ok(restore)
            };
            restore = self.write(load).await?;
        }
        Ok(restore)
    }

    async fn load_rearranged(&self, restore: Restore, layout: Layout) -> anyhow::Result<Restore> {
        let mut snapshots = Vec::new();
        for &group in &self.backup.manifest.groups {
            let path = restore.temporary_file().with_extension(group.to_string());
            snapshots.push((group, self.snapshot(group, path).await?));
        }
        self.write(move || repartition::load(&restore, layout, snapshots).map(|()| restore)).await
    }

    /// The log fits only the old partitions and task hubs, so a new layout comes last.
    async fn load_with_log(
        &self,
        restore: Restore,
        log: &LogToApply,
        layout: Option<Layout>,
        options: &RestoreOptions,
    ) -> anyhow::Result<Restore> {
        // The encryption may have been turned on after the backup.
        let keys = match (&self.keys, &options.key_file) {
            (None, Some(path)) if path.exists() => Some(SecretKeys::read(path, &[])?),
            (keys, _) => keys.clone(),
        };
        let partitions = self.backup.manifest.partitions;
        let is_in_place = layout.is_none();
        let begin = move || {
            let machine = EngineStateMachine::new(Box::new(|_, _| ()));
            let replay = match is_in_place {
                true => Replay::in_place(&restore, machine),
                false => Replay::beside(&restore, partitions, machine)?,
            };
            Ok((restore, replay))
        };
        let (restore, mut replay) = self.write(begin).await?;
        for group in 0..=partitions {
            let snapshot =
                self.snapshot(group, restore.temporary_file()).await.map_err(|error| {
                    anyhow!(
                        "{error:#}; with --at, an older scheduled backup also leads to this restore point"
                    )
                })?;
            let load = move || {
                replay.load_group(&snapshot)?;
                Ok(replay)
            };
            replay = self.write(load).await?;
        }
        let replay = log.apply(replay, keys, options.report).await?;
        let finish = move || {
            match layout {
                Some(layout) => repartition::load(&restore, layout, replay.snapshots())?,
                None => replay.finish_in_place(&restore)?,
            }
            Ok(restore)
        };
        self.write(finish).await
    }

    /// Runs a step that writes to the data directory, on a thread that may block.
    async fn write<T: Send + 'static>(
        &self,
        step: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let result = spawn_blocking(step).await?;
        result.with_context(|| {
            format!("cannot restore into the data directory {}", self.data_dir.display())
        })
    }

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

impl Choice {
    /// Creates the data directory of one node of a new cluster. After an error, the directory contains no data.
    pub async fn restore(
        &self,
        data_dir: &Path,
        config: NodeConfig,
        options: &RestoreOptions,
    ) -> anyhow::Result<NodeIdentity> {
        let backup = &self.backup;
        let Manifest { partitions, log_index, time, bytes, ref version, .. } = backup.manifest;
        ensure!(
            backup.manifest.command_set <= COMMAND_SET,
            "the backup {} comes from a newer build of durahub (version {version}); restore it with that build",
            backup.directory
        );
        ensure!(partitions > 0, "the backup {} is damaged: it has no partitions", backup.directory);
        let keys = backup.secret_keys(options.key_file.as_deref())?;
        let mut point = match &self.log {
            Some(log) => log.restore_point(partitions),
            None => RestorePoint { backup_id: backup.id, partitions, log_index, time },
        };
        let mut layout = None;
        if options.repartition.is_some() || !options.only_hubs.is_empty() {
            let new = repartition::layout(partitions, options.repartition, &options.only_hubs);
            point = repartition::new_point(point, layout.insert(new));
        }
        let is_frozen = options.is_frozen;
        // The rows depend on the freeze and on the version. With another id, nodes that disagree about them refuse each other.
        let text = format!("{} {is_frozen} {COMMAND_SET}", point.backup_id);
        point.backup_id = id_of(digest(&SHA256, text.as_bytes()));
        let path = data_dir.to_owned();
        let restore = spawn_blocking(move || Restore::begin(&path, &config, point)).await??;

        // The other restores alternate between copying and loading, so they report only the loading.
        let copies_first = layout.is_some() && self.log.is_none();
        let report_copy = if copies_first { options.report } else { |_: &str| () };
        let copied = Progress::new("copied", "backup", bytes, report_copy);
        let loaded = Progress::new("restored", "backup", bytes, options.report);
        let loader = Loader { backup, data_dir, keys, copied, loaded };
        let restore = match (&self.log, layout) {
            (Some(log), layout) => loader.load_with_log(restore, log, layout, options).await?,
            (None, Some(layout)) => loader.load_rearranged(restore, layout).await?,
            (None, None) => loader.load(restore).await?,
        };
        let finish = move || {
            periods::mark_hubs(&restore, point.partitions)?;
            if is_frozen {
                freeze::freeze_all(&restore, point)?;
            }
            Ok(restore.finish()?)
        };
        loader.write(finish).await
    }
}
