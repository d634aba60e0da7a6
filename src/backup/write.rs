//! Stores a backup while the cluster sends it. The node or the command keeps only a few pieces in memory.

use std::io::Write as _;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use durahub_cluster::admin::AdminError;
use durahub_cluster::backup::BackupStream;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::TryStreamExt as _;
use ring::digest::{self, SHA256};
use tokio::time::Instant;

use super::encryption::{FileEncryption, PublicKeys};
use super::large_file::LargeFile;
use super::location::Location;
use super::manifest::{
    BackupKind, BackupName, CHECKSUMS, ChainLink, Checksums, MANIFEST, Manifest, short_origin,
};
use super::read::list;

/// Number of backups that may begin and fail, before the error is final.
const MAX_BACKUPS: u32 = 5;
/// The error is also final if no backup can begin for this time.
const BEGIN_TIME: Duration = Duration::from_secs(30);
/// A partition needs about this time for a new leader.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// The choices for one backup.
pub struct WriteOptions {
    pub kind: BackupKind,
    /// Without keys, the backup is encrypted for those of the node that sends it.
    pub keys: Option<PublicKeys>,
    /// Makes the backup a base of a chain. The backup adds its own time and indexes.
    pub link: Option<ChainLink>,
}

/// Like [`write()`], but begins a new backup if a node is lost meanwhile. The snapshots of a backup show one moment, so
/// another replica cannot continue the old one. `warn` receives each error that causes a new attempt.
pub async fn write_with_retries<F: Future<Output = Result<BackupStream, AdminError>>>(
    location: &Location,
    options: &WriteOptions,
    begin: impl Fn() -> F,
    warn: impl Fn(&anyhow::Error),
) -> anyhow::Result<(Location, Manifest)> {
    let (mut begun, mut last_progress) = (0, Instant::now());
    loop {
        let error = match begin().await {
            Ok(stream) => {
                let written = write(location, stream, options).await;
                (begun, last_progress) = (begun + 1, Instant::now());
                let Err(error) = written else { return written };
                error
            }
            Err(error) => error.into(),
        };
        let is_lost_node = matches!(error.downcast_ref(), Some(AdminError::Unavailable(_)));
        if !is_lost_node || begun == MAX_BACKUPS || last_progress.elapsed() > BEGIN_TIME {
            return Err(error);
        }
        warn(&error);
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Stores a backup in a new directory of `location`. Returns this directory and the manifest.
pub async fn write(
    location: &Location,
    mut stream: BackupStream,
    options: &WriteOptions,
) -> anyhow::Result<(Location, Manifest)> {
    let of_node =
        || PublicKeys::parse(&stream.header.public_keys).context("backup.encrypt_to of the node");
    let keys = options.keys.clone().map_or_else(of_node, Ok)?;
    let mut manifest = Manifest::of(&stream.header, keys.texts(), options.link.clone());
    let origin = short_origin(stream.header.origin);
    // A clock that was ahead must neither cause a second backup with the same name, nor make a new backup look old.
    let names = list(location).await?.into_iter().filter_map(|it| BackupName::parse(it.name()));
    let earliest = names.filter(|name| name.origin == origin).map(|name| name.millis + 1);
    let millis = earliest.fold(manifest.time / 1_000_000, i64::max);
    let directory = location.child(&BackupName { millis, origin, kind: options.kind }.to_string());
    match write_files(&directory, &mut stream, &mut manifest, &keys).await {
        Ok(()) => Ok((directory, manifest)),
        Err(error) => {
            // Files that remain do no harm, because a restore refuses a backup without checksums.
            drop(stream);
            let _ = directory.delete(CHECKSUMS).await;
            Err(error)
        }
    }
}

async fn write_files(
    directory: &Location,
    stream: &mut BackupStream,
    manifest: &mut Manifest,
    keys: &PublicKeys,
) -> anyhow::Result<()> {
    let mut checksums = Checksums::default();
    for &group in &manifest.groups {
        let name = manifest.snapshot_name(group);
        let mut file = LargeFile::create(directory, &name)?;
        let mut hash = digest::Context::new(&SHA256);
        let copied = async {
            let mut encryption = Some(keys.begin_file()?);
            while let Some(open) = encryption {
                let piece;
                (piece, encryption) = next_piece(stream, group, open).await?;
                hash.update(&piece);
                manifest.bytes += piece.len() as u64;
                file.add(piece).await?;
            }
            anyhow::Ok(())
        };
        if let Err(error) = copied.await {
            file.abort().await;
            return Err(error);
        }
        file.finish().await?;
        checksums.add(&name, hash.finish());
    }
    if let Some(link) = &manifest.log {
        directory.write(&link.mark().to_string(), Vec::new()).await?;
    }
    let text = serde_json::to_vec_pretty(manifest)?;
    checksums.add(MANIFEST, digest::digest(&SHA256, &text));
    directory.write(MANIFEST, text).await?;
    directory.write(CHECKSUMS, checksums.to_text().into()).await
}

/// Returns the next bytes of a snapshot file. Each piece of the snapshot is a gzip member. The encryption comes back unless
/// the file has ended.
async fn next_piece(
    stream: &mut BackupStream,
    group: u32,
    mut encryption: FileEncryption,
) -> anyhow::Result<(Bytes, Option<FileEncryption>)> {
    let piece = stream.data.try_next().await?.context("the node has ended the backup too early")?;
    ensure!(piece.group == group, "the node has sent the partitions in a wrong order");
    if piece.data.is_empty() {
        return Ok((encryption.finish()?, None));
    }
    let encode = move || Ok((encryption.add(compress(&piece.data)?)?, Some(encryption)));
    tokio::task::spawn_blocking(encode).await?
}

pub(crate) fn compress(data: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(data)?;
    encoder.finish()
}
