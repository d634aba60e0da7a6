//! Lists and verifies stored backups. A restore uses no byte of a file before its checksum was compared.

use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context as _, anyhow, ensure};
use flate2::read::MultiGzDecoder;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use object_store::ObjectStoreExt as _;
use ring::digest::{self, SHA256};
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::task::spawn_blocking;
use tokio_util::io::SyncIoBridge;

use super::continuous::chain::chain_origin;
use super::encryption::{SecretKeys, describe};
use super::location::{Location, flatten};
use super::manifest::{
    BackupKind, BackupName, CHECKSUMS, ChainLink, Checksums, FORMAT, MANIFEST, Manifest, id_of,
};

/// Number of manifests that are read at the same time.
const PARALLEL_READS: usize = 16;
/// Bytes that a verification downloads ahead of their decryption.
const PIPE_BYTES: usize = 1 << 20;

/// A complete backup with an intact manifest. Its snapshots are not verified yet.
#[derive(Clone)]
pub struct StoredBackup {
    pub directory: Location,
    pub manifest: Manifest,
    checksums: Checksums,
    /// Beginning of the SHA-256 of the file with the checksums.
    pub id: u128,
    /// Set if [`StoredBackup::find`] has chosen among the backups of several clusters.
    pub warning: Option<String>,
}

/// Returns the directories of all backups in a location, the oldest first. Includes incomplete backups.
pub(crate) async fn list(location: &Location) -> anyhow::Result<Vec<Location>> {
    let mut directories = location.children().await?;
    directories.retain(|directory| BackupName::parse(directory.name()).is_some());
    Ok(directories)
}

/// The backups of a location, or those of one chain. All lists have the oldest backup first.
pub struct Inventory {
    pub location: Location,
    /// The directories of the backups, also the incomplete ones.
    pub directories: Vec<Location>,
    pub backups: Vec<StoredBackup>,
    /// The time in the name of each backup whose manifest cannot be read, and the reason.
    pub unreadable: Vec<(i64, anyhow::Error)>,
    pub has_chain_without_base: bool,
}

impl Inventory {
    pub async fn read(from: &Location) -> anyhow::Result<Inventory> {
        let origin = chain_origin(from);
        let location = if origin.is_some() { from.parent() } else { from.clone() };
        let (mut chains, mut directories): (Vec<_>, Vec<_>) =
            location.children().await?.into_iter().partition(|it| chain_origin(it).is_some());
        directories.retain(|directory| BackupName::parse(directory.name()).is_some());

        let open = |directory: Location| async move { StoredBackup::open(&directory).await };
        let opened: Vec<_> =
            stream::iter(directories.clone()).map(open).buffered(PARALLEL_READS).collect().await;
        let mut backups = Vec::<StoredBackup>::new();
        let mut failures = Vec::new();
        for (directory, result) in directories.iter().zip(opened) {
            match result {
                Ok(backup) => backups.extend(backup),
                Err(error) => failures.push((directory.clone(), error)),
            }
        }
        if let Some(origin) = origin {
            backups.retain(|backup| backup.is_base_of(from));
            // Up to version 0.1.1, a base can have another number than its chain.
            let mut numbers =
                Vec::from_iter(backups.iter().filter_map(|it| origin_in_name(&it.directory)));
            numbers.push(origin);
            let is_own = |directory: &Location| {
                origin_in_name(directory).is_some_and(|it| numbers.contains(&it))
            };
            directories.retain(is_own);
            failures.retain(|(directory, _)| is_own(directory));
            chains.clear();
        }
        let unreadable = failures
            .into_iter()
            .map(|(directory, error)| (time_in_name(&directory), error))
            .collect();
        let is_known = |chain| backups.iter().any(|it| it.is_base_of(chain) || it.succeeds(chain));
        let has_chain_without_base = !chains.iter().all(is_known);
        Ok(Inventory { location, directories, backups, unreadable, has_chain_without_base })
    }
}

fn time_in_name(directory: &Location) -> i64 {
    BackupName::parse(directory.name()).map_or(0, |name| name.millis)
}

fn origin_in_name(directory: &Location) -> Option<u32> {
    BackupName::parse(directory.name()).map(|name| name.origin)
}

pub(crate) fn no_backup(location: &Location) -> anyhow::Error {
    match BackupName::parse(location.name()) {
        Some(_) => anyhow!(
            "the backup {location} is incomplete or does not exist: its file {CHECKSUMS} is missing; choose another \
             backup"
        ),
        None => anyhow!("{location} contains no complete backup; check the location"),
    }
}

impl StoredBackup {
    /// Opens the backup that `location` names. For a location or a chain, opens the newest complete one.
    ///
    /// A damaged backup is an error. An older backup would lose more work, so only the user may choose it.
    pub async fn find(location: &Location) -> anyhow::Result<StoredBackup> {
        if chain_origin(location).is_some() {
            return Inventory::read(location)
                .await?
                .backups
                .pop()
                .ok_or_else(|| no_backup(location));
        }
        let backups = list(location).await?;
        for directory in std::iter::once(location).chain(backups.iter().rev()) {
            if let Some(backup) = StoredBackup::open(directory).await? {
                return Ok(StoredBackup {
                    warning: backup.warn_of_other_clusters(&backups),
                    ..backup
                });
            }
        }
        Err(no_backup(location))
    }

    /// Where the log after this backup is. A user who renames a backup keeps it, but not its log.
    pub(crate) fn link(&self) -> Option<&ChainLink> {
        if self.is_scheduled() { self.manifest.log.as_ref() } else { None }
    }

    pub(crate) fn is_scheduled(&self) -> bool {
        BackupName::parse(self.directory.name())
            .is_some_and(|name| name.kind == BackupKind::Scheduled)
    }

    pub(crate) fn has_cluster_of(&self, other: &StoredBackup) -> bool {
        origin_in_name(&self.directory) == origin_in_name(&other.directory)
    }

    /// Whether the chain of this backup comes after that one.
    fn succeeds(&self, chain: &Location) -> bool {
        self.link()
            .is_some_and(|link| link.earlier_chains.iter().any(|it| it.chain == chain.name()))
    }

    fn is_base_of(&self, chain: &Location) -> bool {
        self.link().is_some_and(|link| link.chain == chain.name())
    }

    pub(crate) fn warn_of_other_clusters(&self, backups: &[Location]) -> Option<String> {
        let of_chain =
            self.link().and_then(|it| chain_origin(&self.directory.parent().child(&it.chain)));
        let own = [origin_in_name(&self.directory), of_chain];
        let other = backups.iter().rfind(|directory| !own.contains(&origin_in_name(directory)))?;
        Some(format!(
            "this location has backups of several clusters; {} was chosen because it is the newest that fits; if you mean \
             another cluster, name its backup, such as {other}",
            self.directory.name()
        ))
    }

    /// A time that is higher for a newer state, even after a clock was ahead.
    pub(crate) fn order(&self) -> i64 {
        time_in_name(&self.directory)
    }

    /// Reads the manifest of a backup. Returns `None` if the backup is incomplete.
    pub async fn open(directory: &Location) -> anyhow::Result<Option<StoredBackup>> {
        let Some(text) = directory.read(CHECKSUMS).await? else {
            // Otherwise a wrong answer of the store would make a restore take an older backup.
            let is_listed =
                origin_in_name(directory).is_some() && directory.lists(CHECKSUMS).await?;
            // The backup may have been completed just now.
            ensure!(
                !is_listed || directory.contains(CHECKSUMS).await?,
                "the store lists {directory}/{CHECKSUMS}, but does not return it; try again later"
            );
            return Ok(None);
        };
        let checksums = Checksums::parse(&String::from_utf8_lossy(&text));
        let id = id_of(digest::digest(&SHA256, &text));
        let text = directory.read(MANIFEST).await?;
        let text = text.ok_or_else(|| damaged(directory, MANIFEST, "is missing"))?;
        if !checksums.matches(MANIFEST, digest::digest(&SHA256, &text)) {
            return Err(damaged(directory, MANIFEST, "has a wrong checksum"));
        }
        let manifest = serde_json::from_slice::<Manifest>(&text).ok();
        let manifest =
            manifest.filter(|manifest| manifest.format <= FORMAT).with_context(|| {
                format!(
                    "the backup {directory} has an unknown format; use a newer version of durahub"
                )
            })?;
        Ok(Some(StoredBackup {
            directory: directory.clone(),
            manifest,
            checksums,
            id,
            warning: None,
        }))
    }

    /// Reads all files, and compares them with their checksums. With a key file, it also decrypts them.
    pub async fn verify(&self, key_file: Option<&Path>) -> anyhow::Result<()> {
        let keys = key_file.map(|_| self.secret_keys(key_file)).transpose()?.flatten();
        for &group in &self.manifest.groups {
            let Some(keys) = keys.clone() else {
                self.copy_snapshot(group, tokio::io::sink(), drop).await?;
                continue;
            };
            let (writer, reader) = tokio::io::duplex(PIPE_BYTES);
            let mut reader = SyncIoBridge::new(reader);
            let decrypt = spawn_blocking(move || {
                let read = decode(&mut reader, Some(&keys))
                    .and_then(|mut it| io::copy(&mut it, &mut io::sink()));
                // The download must end, because a wrong checksum explains a failure better.
                io::copy(&mut reader, &mut io::sink()).and(read)
            });
            self.copy_snapshot(group, writer, drop).await?;
            if let Err(error) = decrypt.await? {
                let name = self.manifest.snapshot_name(group);
                return Err(damaged(
                    &self.directory,
                    &name,
                    &format!("cannot be decrypted ({error})"),
                ));
            }
        }
        Ok(())
    }

    /// Reads the keys that decrypt the backup. Returns `None` if it is not encrypted.
    pub(crate) fn secret_keys(
        &self,
        key_file: Option<&Path>,
    ) -> anyhow::Result<Option<SecretKeys>> {
        let public_keys = &self.manifest.encrypted_for;
        if public_keys.is_empty() {
            return Ok(None);
        }
        let path = key_file.with_context(|| {
            format!(
                "the backup {} is encrypted for {}; name the file with the secret key in --secret-key-file or in the setting backup.secret_key_file",
                self.directory,
                describe(public_keys.iter().map(String::as_str))
            )
        })?;
        SecretKeys::read(path, public_keys).map(Some)
    }

    /// Copies the snapshot of a group, and compares its checksum. `copied` receives the size of each piece.
    pub(crate) async fn copy_snapshot(
        &self,
        group: u32,
        mut to: impl AsyncWrite + Unpin,
        copied: impl Fn(usize),
    ) -> anyhow::Result<()> {
        let (directory, name) = (&self.directory, self.manifest.snapshot_name(group));
        let cannot_copy = || format!("cannot copy {directory}/{name}");
        let mut pieces = match directory.store.get(&directory.file(&name)).await {
            Err(object_store::Error::NotFound { .. }) => {
                return Err(damaged(directory, &name, "is missing"));
            }
            file => file.map_err(flatten).with_context(cannot_copy)?.into_stream(),
        };
        let mut hash = digest::Context::new(&SHA256);
        while let Some(piece) =
            pieces.try_next().await.map_err(flatten).with_context(cannot_copy)?
        {
            hash.update(&piece);
            to.write_all(&piece).await.with_context(cannot_copy)?;
            copied(piece.len());
        }
        to.flush().await.with_context(cannot_copy)?;
        match self.checksums.matches(&name, hash.finish()) {
            true => Ok(()),
            false => Err(damaged(directory, &name, "has a wrong checksum")),
        }
    }
}

/// Returns the snapshot that a file contains.
pub(crate) fn decode<'a>(
    file: impl Read + Send + 'a,
    keys: Option<&SecretKeys>,
) -> io::Result<Box<dyn Read + Send + 'a>> {
    Ok(match keys {
        Some(keys) => Box::new(MultiGzDecoder::new(keys.decrypt(file)?)),
        None => Box::new(MultiGzDecoder::new(file)),
    })
}

fn damaged(directory: &Location, file: &str, defect: &str) -> anyhow::Error {
    anyhow!("the backup {directory} is damaged: its file {file} {defect}; choose another backup")
}
