//! Copies the rows of all groups out of a running cluster, and into a new data directory. The application stores the copy.
//!
//! - [`capture`]: makes all groups begin an export at the same moment, and sends their snapshots as one stream;
//! - [`export`]: the snapshot of one replica, which the capturing node reads piece by piece;
//! - [`log_source`]: supplies the committed entries and the cuts for an archive of the logs;
//! - [`silent_nodes`]: names the node or the link that stops a backup;
//! - [`replay`]: applies such an archive during a restore;
//! - [`restore`]: creates a data directory from the snapshots;
//! - [`rearrange`]: lets the application move the rows into other groups during a restore.
//!
//! docs/internals/replication.md, "Backups", explains why the snapshots are consistent with each other.

pub(crate) mod capture;
pub(crate) mod export;
pub mod log_source;
pub mod rearrange;
pub mod replay;
pub mod restore;
pub(crate) mod silent_nodes;

use durahub_proto::peer::{BackupData, BackupHeader};
use futures::stream::BoxStream;

use crate::admin::AdminError;
pub use crate::store::state::snapshot::SnapshotBody;

/// A backup on its way from the cluster to its storage.
pub struct BackupStream {
    /// Describes the backup, and lists its groups.
    pub header: BackupHeader,
    /// The snapshots in the order of the header. The stream ends after an error.
    pub data: BoxStream<'static, Result<BackupData, AdminError>>,
}
