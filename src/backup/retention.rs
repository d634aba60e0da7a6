//! Deletes old and incomplete backups, and the files of chains that no remaining backup needs.
//!
//! Only the scheduled backups and the chains of one cluster count. So an empty cluster that replaces a lost one cannot delete
//! the backups of the lost cluster.
//!
//! A deletion is for good, but a store can refuse a read, as for an archived file, or wrongly say that a file is missing. So
//! retention decides from listings where it can, keeps whatever it is unsure of, and only warns of a directory that fails.

use std::collections::BTreeSet;

use durahub_base::telemetry::metrics::BACKUP_DELETE_FAILURES;
use metrics::counter;

use super::continuous::chain::{Chain, chain_origin};
use super::location::Location;
use super::manifest::{BackupKind, BackupName, BaseMark, CHECKSUMS, MANIFEST, Manifest};
use super::origin::Origin;

/// A complete scheduled backup.
pub(crate) struct KeptBackup {
    pub(crate) directory: Location,
    /// The time in its name.
    pub(crate) millis: i64,
    needs: Needs,
}

/// The files of a chain that must stay as long as a backup does.
#[derive(Clone)]
enum Needs {
    Nothing,
    Files(BaseMark),
    Unknown,
}

/// What the directory of a backup contains.
enum Content {
    Complete(Needs),
    Incomplete,
    /// Either a leftover, or the location has gone away since its listing.
    Empty,
    /// The listing has failed. The backup may be incomplete, so it must not take the place of a good one.
    Unknown,
}

impl Content {
    fn needs(&self) -> Needs {
        match self {
            Content::Complete(needs) => needs.clone(),
            Content::Incomplete => Needs::Nothing,
            Content::Empty | Content::Unknown => Needs::Unknown,
        }
    }
}

impl KeptBackup {
    /// Set if the backup is known to be a base.
    pub(crate) fn mark(&self) -> Option<&BaseMark> {
        match &self.needs {
            Needs::Files(mark) => Some(mark),
            Needs::Nothing | Needs::Unknown => None,
        }
    }

    pub(crate) fn is_extra(&self) -> bool {
        self.mark().is_some_and(|mark| mark.is_extra)
    }
}

/// The retention of one leader.
pub(crate) struct Retention<'a> {
    location: &'a Location,
    origin: &'a Origin,
    keep: usize,
    /// The names of deleted backups. A store may go on listing their directories, and each look at one would cost calls.
    deleted: BTreeSet<String>,
}

impl<'a> Retention<'a> {
    pub(crate) fn new(location: &'a Location, origin: &'a Origin, keep: usize) -> Retention<'a> {
        Retention { location, origin, keep, deleted: BTreeSet::new() }
    }

    /// Keeps the newest `keep` regular backups, and the extra ones among them. Returns them, the newest first. A chain without
    /// such a backup is deleted, unless `may_be_current` accepts its name.
    pub(crate) async fn apply(
        &mut self,
        may_be_current: impl Fn(&str) -> bool,
    ) -> anyhow::Result<Vec<KeptBackup>> {
        let mut directories = self.location.children().await?;
        let listed = BTreeSet::from_iter(directories.iter().map(Location::name));
        self.deleted.retain(|name| listed.contains(name.as_str()));
        directories.retain(|directory| !self.deleted.contains(directory.name()));

        let is_own =
            |directory: &&Location| chain_origin(directory).is_some_and(|it| self.origin.owns(it));
        let chains: Vec<_> = directories.iter().filter(is_own).collect();
        let (kept, needs) = self.apply_to_backups(&directories, !chains.is_empty()).await;
        if !needs.iter().any(|it| matches!(it, Needs::Unknown)) {
            for directory in chains {
                succeeds(shorten(directory, &needs, &may_be_current).await);
            }
        }
        Ok(kept)
    }

    /// Also returns the needs of all backups that remain in the location, whether they are wanted or not.
    async fn apply_to_backups(
        &mut self,
        directories: &[Location],
        has_chains: bool,
    ) -> (Vec<KeptBackup>, Vec<Needs>) {
        let mut kept: Vec<KeptBackup> = Vec::new();
        let mut regular = 0;
        let mut all_needs = Vec::new();
        for directory in directories.iter().rev() {
            let Some(name) = BackupName::parse(directory.name()) else { continue };
            if !self.origin.owns(name.origin) || name.kind != BackupKind::Scheduled {
                continue;
            }
            let content = inspect(directory, has_chains).await.unwrap_or_else(|error| {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "a backup does not count for backup.keep"
                );
                Content::Unknown
            });
            let needs = content.needs();
            if regular >= self.keep {
                // An old leftover that cannot be deleted must not hold the chains for ever.
                if self.delete(directory, &content).await || matches!(content, Content::Empty) {
                    continue;
                }
            } else if let Content::Complete(needs) = content {
                let backup =
                    KeptBackup { directory: directory.clone(), millis: name.millis, needs };
                regular += usize::from(!backup.is_extra());
                kept.push(backup);
            } else if !kept.is_empty() {
                // Only the newest backup may still be on its way, from a former leader.
                match content {
                    Content::Incomplete => _ = self.delete(directory, &content).await,
                    Content::Empty => _ = succeeds(directory.delete_if_empty().await),
                    Content::Complete(_) | Content::Unknown => {}
                }
            }
            all_needs.push(needs);
        }
        (kept, all_needs)
    }

    async fn delete(&mut self, directory: &Location, content: &Content) -> bool {
        let is_deleted = succeeds(match content {
            Content::Empty => directory.delete_if_empty().await,
            _ => directory.delete(CHECKSUMS).await,
        });
        if is_deleted {
            self.deleted.insert(directory.name().to_owned());
        }
        is_deleted
    }
}

async fn inspect(directory: &Location, has_chains: bool) -> anyhow::Result<Content> {
    let names: Vec<_> = directory.files().await?.into_iter().map(|(name, _)| name).collect();
    if names.is_empty() {
        return Ok(Content::Empty);
    }
    // A backup is incomplete only if the listing and a read agree.
    if !names.iter().any(|name| name == CHECKSUMS) && !directory.contains(CHECKSUMS).await? {
        return Ok(Content::Incomplete);
    }
    Ok(Content::Complete(match names.iter().find_map(|name| BaseMark::parse(name)) {
        Some(mark) => Needs::Files(mark),
        None if has_chains => needs_by_manifest(directory).await,
        None => Needs::Nothing,
    }))
}

/// The bases of version 0.1.1 have no mark.
async fn needs_by_manifest(directory: &Location) -> Needs {
    match read_manifest(directory).await {
        Some(Manifest { log: Some(link), .. }) => Needs::Files(link.mark()),
        Some(_) => Needs::Nothing,
        None => Needs::Unknown,
    }
}

/// Warns and returns `None` if the manifest cannot be read.
pub(crate) async fn read_manifest(directory: &Location) -> Option<Manifest> {
    let read = async {
        let text = directory.read(MANIFEST).await?;
        let text = text.ok_or_else(|| anyhow::anyhow!("the store does not return {MANIFEST}"))?;
        anyhow::Ok(serde_json::from_slice(&text)?)
    };
    let warn = |error: &anyhow::Error| {
        let error = format!("{error:#}");
        tracing::warn!(backup = %directory, error, "a backup cannot be read; it stays until newer ones replace it");
    };
    read.await.inspect_err(warn).ok()
}

/// Deletes the files of a chain that no backup needs.
async fn shorten(
    directory: &Location,
    needs: &[Needs],
    may_be_current: impl Fn(&str) -> bool,
) -> anyhow::Result<()> {
    let first_file = |needs: &Needs| match needs {
        Needs::Files(mark) if mark.chain == directory.name() => Some(mark.after_file),
        _ => None,
    };
    let chain = Chain::open(directory.clone()).await?;
    match needs.iter().filter_map(first_file).min() {
        Some(first) => chain.delete_before(first).await,
        None if may_be_current(directory.name()) => Ok(()),
        None => chain.delete().await,
    }
}

/// A bucket may forbid deletions. New backups matter more than the free space.
fn succeeds(deletion: anyhow::Result<()>) -> bool {
    if let Err(error) = &deletion {
        counter!(BACKUP_DELETE_FAILURES).increment(1);
        tracing::warn!(error = format!("{error:#}"), "an old backup remains");
    }
    deletion.is_ok()
}
