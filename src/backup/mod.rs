//! Stores backups in a folder or in an S3 bucket, and restores them. The package `cluster` supplies the snapshots.
//!
//! ```text
//! <location>/2026-12-25T18-30-00.123Z_9f3a01bc/     time, random number of the cluster, and perhaps `_scheduled`
//!     partition-0.snapshot.gz …                     the rows of each group; group 0 contains the task hubs
//!     manifest.json                                 describes the backup
//!     SHA256SUMS                                    written last; a backup without this file is incomplete
//! ```
//!
//! - [`location`]: a folder or a prefix in a bucket;
//! - [`manifest`]: the names, the description and the checksums of a backup;
//! - [`write`](mod@write): stores a backup;
//! - [`read`]: lists, verifies and restores backups;
//! - [`schedule`]: stores backups at an interval, and deletes the old ones.

mod location;
mod manifest;
mod read;
mod schedule;
mod write;

pub(crate) use location::Location;
pub(crate) use manifest::{BackupKind, format_time};
pub(crate) use read::{StoredBackup, list};
pub(crate) use schedule::BackupSchedule;
pub(crate) use write::{write, write_with_retries};
