//! A place for backups: a directory of this machine, or a prefix in a bucket.

use std::fmt;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use durahub_base::input::file;
use durahub_cluster::platform::open_for_sync;
use futures::{StreamExt as _, TryStreamExt as _};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{GetOptions, ListResult, ObjectStore, ObjectStoreExt as _, PutMode};
use tokio::task::spawn_blocking;

use super::buckets;

/// A directory, or a prefix in a bucket. The directory need not exist.
#[derive(Clone)]
pub struct Location {
    pub(crate) store: Arc<dyn ObjectStore>,
    prefix: Path,
    /// The location as the user has written it.
    text: String,
    /// `None` for a bucket.
    pub(crate) directory: Option<PathBuf>,
}

impl Location {
    /// Reads a path, or a URL such as `s3://BUCKET/PREFIX`.
    pub fn parse(text: &str) -> anyhow::Result<Location> {
        let invalid = || format!("cannot use the location {text:?}");
        let (store, prefix, directory): (Arc<dyn ObjectStore>, _, _) = match text.split_once("://")
        {
            Some((scheme, rest)) => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                let Some(store) =
                    buckets::open(scheme, bucket).map_err(flatten).with_context(invalid)?
                else {
                    bail!(
                        "{}: write the path of a directory, s3://BUCKET/PREFIX, az://CONTAINER/PREFIX or gs://BUCKET/PREFIX",
                        invalid()
                    );
                };
                (store, Path::parse(prefix), None)
            }
            None if let Some(problem) = file::path_problem(text) => {
                bail!("{}: {problem}", invalid())
            }
            None => {
                let directory = resolve(text.as_ref()).with_context(invalid)?;
                // A path of the store cannot name the server of a network drive, so the store begins at the drive.
                let drive = directory.ancestors().last().unwrap_or(&directory);
                let store = LocalFileSystem::new_with_prefix(drive)
                    .map_err(flatten)
                    .with_context(invalid)?;
                let inside = directory.strip_prefix(drive)?.to_str().with_context(invalid)?;
                let prefix = Path::parse(inside.replace(std::path::MAIN_SEPARATOR, "/"));
                (Arc::new(store.with_fsync(true)), prefix, Some(directory))
            }
        };
        let prefix = prefix.with_context(invalid)?;
        Ok(Location {
            store,
            prefix,
            text: text.trim_end_matches(std::path::is_separator).to_owned(),
            directory,
        })
    }

    /// The directory with this name inside this location.
    pub(crate) fn child(&self, name: &str) -> Location {
        Location {
            store: Arc::clone(&self.store),
            prefix: self.file(name),
            text: format!("{self}/{name}"),
            directory: self.directory.as_ref().map(|directory| directory.join(name)),
        }
    }

    /// The location that contains this directory.
    pub(crate) fn parent(&self) -> Location {
        let mut parts: Vec<_> = self.prefix.parts().collect();
        parts.pop();
        let text = match self.text.strip_suffix(self.name()) {
            Some("") => ".".to_owned(),
            Some(rest) => rest.trim_end_matches(std::path::is_separator).to_owned(),
            None => format!("{self}/.."),
        };
        Location {
            store: Arc::clone(&self.store),
            prefix: Path::from_iter(parts),
            text,
            directory: self
                .directory
                .as_ref()
                .map(|directory| directory.parent().unwrap_or(directory).to_owned()),
        }
    }

    pub fn name(&self) -> &str {
        self.prefix.filename().unwrap_or_default()
    }

    /// A text that is the same for all ways to write the path of a directory.
    pub(crate) fn full_name(&self) -> String {
        self.directory.as_ref().map_or_else(|| self.text.clone(), |it| it.display().to_string())
    }

    pub(crate) fn file(&self, name: &str) -> Path {
        self.prefix.clone().join(name)
    }

    /// The directories inside this location, in the order of their names.
    pub(crate) async fn children(&self) -> anyhow::Result<Vec<Location>> {
        let mut directories = self.list().await?.common_prefixes;
        directories.sort();
        Ok(directories.iter().filter_map(Path::filename).map(|name| self.child(name)).collect())
    }

    /// The names and the sizes of the files inside this location.
    pub(crate) async fn files(&self) -> anyhow::Result<Vec<(String, u64)>> {
        let files = self.list().await?.objects.into_iter();
        Ok(files.filter_map(|it| Some((it.location.filename()?.to_owned(), it.size))).collect())
    }

    async fn list(&self) -> anyhow::Result<ListResult> {
        let listing = self.store.list_with_delimiter(Some(&self.prefix)).await;
        listing.map_err(flatten).with_context(|| format!("cannot list {self}"))
    }

    pub async fn has_files(&self) -> anyhow::Result<bool> {
        Ok(!self.files().await?.is_empty())
    }

    /// Unlike [`Location::contains`], this also finds a file that the store refuses to read.
    pub(crate) async fn lists(&self, name: &str) -> anyhow::Result<bool> {
        Ok(self.files().await?.iter().any(|(listed, _)| listed == name))
    }

    pub(crate) async fn contains(&self, name: &str) -> anyhow::Result<bool> {
        Ok(self.read_range(name, Some(0..1)).await?.is_some())
    }

    /// Reads a small file. Returns `None` if the file does not exist.
    pub(crate) async fn read(&self, name: &str) -> anyhow::Result<Option<Bytes>> {
        self.read_range(name, None).await
    }

    pub(crate) async fn read_range(
        &self,
        name: &str,
        range: Option<Range<u64>>,
    ) -> anyhow::Result<Option<Bytes>> {
        let options = GetOptions { range: range.map(Into::into), ..GetOptions::default() };
        match async { self.store.get_opts(&self.file(name), options).await?.bytes().await }.await {
            Ok(content) => Ok(Some(content)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(flatten(error)).with_context(|| format!("cannot read {self}/{name}")),
        }
    }

    pub(crate) async fn write(&self, name: &str, content: Vec<u8>) -> anyhow::Result<()> {
        self.put(name, content.into(), PutMode::Overwrite).await
    }

    /// Like [`Location::write`], but fails if the file exists.
    pub(crate) async fn create(&self, name: &str, content: Vec<u8>) -> anyhow::Result<()> {
        let content = Bytes::from(content);
        let created = self.put(name, content.clone(), PutMode::Create).await;
        // In a directory, the store needs a hard link for this, and many network drives have none.
        if created.is_err() && self.directory.is_some() && !self.contains(name).await? {
            return self.put(name, content, PutMode::Overwrite).await;
        }
        created
    }

    async fn put(&self, name: &str, content: Bytes, mode: PutMode) -> anyhow::Result<()> {
        let write = async {
            self.store
                .put_opts(&self.file(name), content.into(), mode.into())
                .await
                .map_err(flatten)?;
            // The store syncs directories only on Unix.
            if let Some(directory) = self.directory.clone()
                && cfg!(windows)
            {
                spawn_blocking(move || open_for_sync(&directory)?.sync_all()).await??;
            }
            anyhow::Ok(())
        };
        write.await.with_context(|| format!("cannot write {self}/{name}"))
    }

    pub(crate) async fn delete_files(&self, names: Vec<String>) -> anyhow::Result<()> {
        let files: Vec<_> = names.iter().map(|name| Ok(self.file(name))).collect();
        let deletions = self.store.delete_stream(futures::stream::iter(files).boxed());
        let deleted = deletions.map_ok(drop).try_collect::<()>().await;
        deleted.map_err(flatten).with_context(|| format!("cannot delete files of {self}"))
    }

    /// Deletes this location with all its files. The file `first` is deleted before the others.
    pub(crate) async fn delete(&self, first: &str) -> anyhow::Result<()> {
        let delete = async {
            self.delete_if_present(&self.file(first)).await?;
            match &self.directory {
                // The store does not list the temporary files of a killed writer.
                Some(directory) if directory.exists() => {
                    tokio::fs::remove_dir_all(directory).await?
                }
                Some(_) => {}
                None => {
                    let files = self.store.list(Some(&self.prefix)).map_ok(|file| file.location);
                    self.store
                        .delete_stream(files.boxed())
                        .map_ok(drop)
                        .try_collect::<()>()
                        .await?;
                    self.delete_directory_of_bucket().await?;
                }
            }
            anyhow::Ok(())
        };
        delete.await.map_err(flatten).with_context(|| format!("cannot delete {self}"))
    }

    /// Deletes a directory whose listing is empty. If that listing was wrong, the files stay.
    pub(crate) async fn delete_if_empty(&self) -> anyhow::Result<()> {
        let deleted = match self.directory.clone() {
            Some(directory) => {
                spawn_blocking(move || delete_leftover(&directory)).await?.map_err(flatten)
            }
            None => self.delete_directory_of_bucket().await.map_err(flatten),
        };
        deleted.with_context(|| format!("cannot delete {self}"))
    }

    /// In an Azure account with a hierarchical namespace, a directory outlasts its files. Azure deletes only an empty one.
    async fn delete_directory_of_bucket(&self) -> object_store::Result<()> {
        if self.text.starts_with("az://") {
            self.delete_if_present(&self.prefix).await
        } else {
            Ok(())
        }
    }

    async fn delete_if_present(&self, path: &Path) -> object_store::Result<()> {
        match self.store.delete(path).await {
            Err(object_store::Error::NotFound { .. }) => Ok(()),
            result => result,
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Keeps only the text and the root cause of an error of the store. Each error of the store repeats the text of its source.
pub(crate) fn flatten(error: impl Into<anyhow::Error>) -> anyhow::Error {
    let error = error.into();
    let (text, cause) = (error.to_string(), error.root_cause().to_string());
    let text = if text.contains(&cause) { text } else { format!("{text}: {cause}") };
    anyhow!("{text}{}", buckets::hint_for(&text))
}

/// Deletes a directory that has only the temporary files of a killed writer, such as `partition-0.snapshot.gz#1`.
fn delete_leftover(directory: &std::path::Path) -> std::io::Result<()> {
    for file in std::fs::read_dir(directory)? {
        let file = file?;
        if file.file_name().to_string_lossy().contains('#') {
            std::fs::remove_file(file.path())?;
        }
    }
    std::fs::remove_dir(directory)
}

/// Returns an absolute path without `..`, which the store refuses. The end of the path need not exist.
fn resolve(path: &std::path::Path) -> std::io::Result<PathBuf> {
    let path = std::path::absolute(path)?;
    match (path.canonicalize(), path.parent().zip(path.file_name())) {
        (Err(_), Some((parent, name))) => Ok(resolve(parent)?.join(name)),
        (resolved, _) => resolved,
    }
}
