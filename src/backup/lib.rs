//! Stores backups in a directory or in a bucket, and restores them. The package `cluster` supplies the snapshots.
//!
//! ```text
//! <location>/2026-12-25T18-30-00.123Z_9f3a01bc/     time, random number of the cluster, and perhaps `_scheduled`
//!     partition-0.snapshot.gz …                     the rows of each group; group 0 contains the task hubs
//!     partition-0.snapshot.gz.age …                 instead, if the backup is encrypted
//!     manifest.json                                 describes the backup
//!     base.chain_9f3a01bc_5e0c77d2.17               empty; says which chain leads on from this backup, and after which file
//!     SHA256SUMS                                    written last; a backup without this file is incomplete
//! <location>/chain_9f3a01bc_5e0c77d2/               random numbers of the cluster and of the chain
//!     0000000001.log …                              the log of all groups, if continuous backups are on
//! ```
//!
//! - [`location`]: a directory or a prefix in a bucket;
//! - [`manifest`]: the names, the description and the checksums of a backup;
//! - [`write`](mod@write): stores a backup, and [`large_file`] one of its snapshots;
//! - [`encryption`]: encrypts and decrypts its snapshots;
//! - [`read`]: lists and verifies backups;
//! - [`choice`]: finds the backup and the restore point for a restore, and [`timeline`] notices a wrong clock;
//! - [`restore`]: creates a data directory, and reports its [`progress`];
//! - [`repartition`]: restores into other partitions;
//! - [`freeze`]: restores with frozen task hubs;
//! - [`replay`]: applies the log up to the restore point;
//! - [`leader`]: runs the following parts on the leader of the metadata group;
//! - [`record`]: what the cluster remembers, and [`origin`]: how it knows its own backups;
//! - [`schedule`]: stores backups at an interval, [`pace`] bounds their rate, and [`retention`] deletes the old ones;
//! - [`continuous`]: stores the log between the backups.

// Only the other packages of this binary use these items. A comment is needed where a name does not say enough.
#![allow(missing_docs)]
// The futures of calls are deeply nested. The default limit of the compiler is 128 levels, which is not enough.
#![recursion_limit = "256"]

mod buckets;
mod choice;
mod continuous;
mod encryption;
mod freeze;
mod large_file;
mod leader;
mod location;
mod manifest;
mod origin;
mod pace;
mod periods;
mod progress;
mod read;
mod record;
pub mod repartition;
mod replay;
mod restore;
mod retention;
mod schedule;
mod timeline;
mod write;

pub use choice::Choice;
pub use continuous::archiver::Archiver;
pub use continuous::periods::{Period, periods};
pub use encryption::PublicKeys;
pub use leader::run_as_leader;
pub use location::Location;
pub use manifest::{BackupKind, format_millis, format_time};
pub use read::{Inventory, StoredBackup};
pub use restore::RestoreOptions;
pub use schedule::BackupSchedule;
pub use write::{WriteOptions, write, write_with_retries};
