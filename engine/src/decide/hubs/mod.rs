//! Task hubs, and what applies to all instances in one.
//!
//! An operator creates the task hub `shop`, and allows ten runs of `charge` at a time. The metadata group stores both, because all
//! partitions share them. Each partition keeps its own counts and search index for the instances of `shop`.
//!
//! - [`records`]: creation, deletion and settings;
//! - [`permits`]: limits, and the work that they count;
//! - [`freeze`]: the refusal of all changes before a last backup;
//! - [`counts`], [`terms`]: the counts and the search index, for instances that are older than these.

pub(crate) mod counts;
pub(crate) mod freeze;
pub(crate) mod permits;
pub(crate) mod records;
pub(crate) mod terms;
