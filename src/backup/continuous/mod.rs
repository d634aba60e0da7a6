//! Continuous backups: between two full backups, the cluster stores its committed log.
//!
//! - A *chain* is a directory of numbered files, which together have the log of one cluster.
//! - A *restore point* is a consistent position in the logs of all groups. Most files end at one.
//! - A *streak* is a part of a chain that lacks no entry. After an outage beyond the bound of the log, a new streak begins.
//! - A *base* is a scheduled backup from which a streak leads on. Its manifest has a link to the chain.
//!
//! [`file`](mod@file) has the format, [`chain`] reads and deletes files, [`periods`] lists and verifies whole chains, and
//! [`lineage`] finds the chains that continue each other. The
//! [`archiver`] decides when to cut, its [`writer`] stores the files, and [`coverage`] says what can be restored by now.
//!
//! docs/internals/continuous-backups.md has the reasons.

pub(crate) mod archiver;
pub(crate) mod chain;
pub(crate) mod coverage;
pub(crate) mod file;
pub(crate) mod lineage;
pub(crate) mod periods;
mod writer;
