//! State rows of one group.
//!
//! - [`rows`]: reads and writes rows of any size;
//! - [`packing`]: the stored form of a row, and [`stored`]: the batches that change the rows;
//! - [`view`]: the rows that a reader sees;
//! - [`read_cache`]: recent answers of the database;
//! - [`checksum`] and [`verify`]: find damaged rows at the start of a replica, and [`progress`] says how far this check is;
//! - [`overlay`]: the rows that a command reads: stored rows, merged with the changes of earlier commands;
//! - [`dump`]: a consistent copy of the rows, read while the rows change;
//! - [`old_values`] and [`scratch`]: what a dump remembers of the changed rows;
//! - [`snapshot`]: the state of a group as one stream with checksums;
//! - [`erase`]: deletes all rows of a group, and all data of a removed replica.

pub(crate) mod checksum;
pub(crate) mod dump;
pub(crate) mod erase;
mod old_values;
pub(crate) mod overlay;
pub(crate) mod packing;
pub(crate) mod progress;
mod read_ahead;
mod read_cache;
pub(crate) mod rows;
mod scratch;
pub(crate) mod snapshot;
pub(crate) mod snapshot_file;
mod stored;
mod verify;
mod view;
