//! Writes a file of any size in parts.
//!
//! Say that a node stores a backup of 2 GB on its own disk. A single sync at the end would occupy the disk for half a minute, and the
//! syncs of the Raft log would wait behind it. So in a directory, each part has its own sync. The name of such a file appears before
//! its last part, which does no harm, because a backup is incomplete until it has its checksums.

use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context as _;
use bytes::Bytes;
use durahub_cluster::platform::when_released;
use object_store::buffered::BufWriter;
use tokio::io::AsyncWriteExt as _;
use tokio::task::spawn_blocking;

use super::buckets::part_bytes;
use super::location::{Location, flatten};

/// Number of parts that are uploaded to a bucket at the same time.
const PARALLEL_PARTS: usize = 2;
/// Size of a part in a directory. A slow cloud disk syncs it in less than a tenth of a second.
const SYNCED_BYTES: usize = 4 << 20;

pub(crate) struct LargeFile<'a> {
    location: &'a Location,
    name: &'a str,
    target: Target,
}

enum Target {
    Bucket(Box<BufWriter>),
    /// The file is opened after its first part.
    Directory {
        path: PathBuf,
        part: Vec<u8>,
        file: Option<Arc<File>>,
    },
}

impl<'a> LargeFile<'a> {
    pub(crate) fn create(location: &'a Location, name: &'a str) -> anyhow::Result<Self> {
        let target = match &location.directory {
            Some(directory) => {
                Target::Directory { path: directory.join(name), part: Vec::new(), file: None }
            }
            None => {
                let (store, path) = (Arc::clone(&location.store), location.file(name));
                let upload = BufWriter::with_capacity(store, path, part_bytes()?);
                Target::Bucket(Box::new(upload.with_max_concurrency(PARALLEL_PARTS)))
            }
        };
        Ok(LargeFile { location, name, target })
    }

    pub(crate) async fn add(&mut self, piece: Bytes) -> anyhow::Result<()> {
        match &mut self.target {
            Target::Bucket(upload) => {
                upload.put(piece).await.map_err(flatten).with_context(|| self.cannot_write())
            }
            Target::Directory { part, .. } => {
                part.extend_from_slice(&piece);
                if part.len() < SYNCED_BYTES { Ok(()) } else { self.store_buffer().await }
            }
        }
    }

    /// Returns when the whole file is durable.
    pub(crate) async fn finish(mut self) -> anyhow::Result<()> {
        self.store_buffer().await
    }

    /// A bucket would keep the parts of an unfinished upload, and not list them.
    pub(crate) async fn abort(self) {
        if let Target::Bucket(mut upload) = self.target {
            let _ = upload.abort().await;
        }
    }

    /// In a bucket, this ends the file.
    async fn store_buffer(&mut self) -> anyhow::Result<()> {
        let stored = match &mut self.target {
            Target::Bucket(upload) => upload.shutdown().await,
            Target::Directory { path, part, file: file @ None } => {
                // The location also makes the name and its directories durable.
                self.location.write(self.name, std::mem::take(part)).await?;
                let path = path.clone();
                let open =
                    move || when_released(&path, || File::options().append(true).open(&path));
                spawn_blocking(open).await?.map(|opened| *file = Some(Arc::new(opened)))
            }
            Target::Directory { part, file: Some(file), .. } => {
                let (file, part) = (Arc::clone(file), std::mem::take(part));
                spawn_blocking(move || (&*file).write_all(&part).and_then(|()| file.sync_all()))
                    .await?
            }
        };
        stored.map_err(flatten).with_context(|| self.cannot_write())
    }

    fn cannot_write(&self) -> String {
        format!("cannot write {}/{}", self.location, self.name)
    }
}
