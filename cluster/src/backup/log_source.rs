//! What an application needs to archive the logs of all groups: their committed entries, consistent cuts, and a record of its
//! progress.

use std::sync::Arc;
use std::time::Duration;

use durahub_proto::peer::{CommittedEntry, ContinuousBackup, ExportRequest, ExportStep};
use futures::future::try_join_all;

use super::capture::{Capture, failure, find_leader, send};
pub use super::capture::{Cut, PauseLimit};
use super::silent_nodes;
use crate::admin::AdminError;
use crate::controller::metadata_client::MetadataClient;
use crate::controller::reports::ReportCollector;
use crate::error::Error;
pub use crate::metadata::archive::ArchiveRecord;
use crate::metadata::command::{CommandRecord, HashPoint, MetadataCommand};
use crate::partition::Partition;
use crate::raft::batch::Batch;

/// A node learns within this time that it may purge archived entries.
const RETAIN_PAUSE: Duration = Duration::from_secs(1);

/// The logs of a cluster.
#[derive(Clone)]
pub struct LogSource {
    pub(crate) groups: Arc<[Partition]>,
    pub(crate) metadata: Arc<MetadataClient>,
    pub(crate) reports: Arc<ReportCollector>,
    /// The cluster id.
    pub cluster: String,
    /// Whether `durahub cluster new-id` has ever changed the data directory of this node.
    pub is_copy: bool,
}

impl LogSource {
    /// See [`Partition::all_nodes_know`].
    pub fn all_nodes_know(&self, command_set: u32) -> bool {
        self.groups[0].all_nodes_know(command_set)
    }

    /// The incarnations of all nodes that have ever registered, also of removed ones.
    pub fn incarnations(&self) -> Vec<u64> {
        self.metadata.read_stale().incarnations().collect()
    }

    /// Reads the newest record.
    pub async fn record(&self) -> Result<ArchiveRecord, Error> {
        self.groups[0].read(ArchiveRecord::read).await
    }

    /// Replaces the record of the previous revision.
    pub async fn set_record(&self, record: ArchiveRecord) -> Result<(), Error> {
        let reply = self.metadata.propose(MetadataCommand::SetArchive(record)).await?;
        if reply.refused.is_empty() { Ok(()) } else { Err(Error::Unavailable(reply.refused)) }
    }

    /// Returns the index of each group after which an archive can begin. From there on, the groups compute state hashes,
    /// which a single node otherwise saves itself.
    pub async fn begin(&self) -> Result<Vec<u64>, AdminError> {
        let hash_point = &CommandRecord::encode(MetadataCommand::HashPoint(HashPoint {}));
        let indexes = self.groups.iter().map(|group| async move {
            let failed = |error| failure(group.id().0, error);
            group.propose_system(hash_point.clone()).await.map_err(failed)?;
            Ok(group.committed_index().await.map_err(failed)?.1)
        });
        self.explained(try_join_all(indexes).await).await
    }

    /// Waits for the leader of each group.
    pub async fn leaders(&self) -> Result<Vec<u64>, AdminError> {
        self.explained(try_join_all(self.groups.iter().map(find_leader)).await).await
    }

    /// Makes one attempt to find the positions of all groups at one moment. The groups pause meanwhile.
    pub async fn cut(&self, leaders: &[u64], limit: PauseLimit) -> Result<Cut, AdminError> {
        let cut = Capture::new(&self.groups, limit).begin_at_leaders(leaders).await;
        self.explained(cut).await
    }

    async fn explained<T>(&self, result: Result<T, AdminError>) -> Result<T, AdminError> {
        silent_nodes::explain(result, &self.metadata, &self.reports).await
    }

    /// Returns the next committed entries of a group, about `max_bytes` at most. Returns `None` if the nodes have purged
    /// the entry after the index `after`.
    pub async fn read(
        &self,
        group: u32,
        after: u64,
        max_bytes: u64,
    ) -> Result<Option<Vec<CommittedEntry>>, AdminError> {
        let partition = &self.groups[group as usize];
        let step = ExportStep::ReadLog.into();
        let request = ExportRequest { step, after, max_bytes, ..ExportRequest::default() };
        let response = partition.read_from_leader(|node| send(partition, node, request)).await;
        let response = self.explained(response.map_err(|error| failure(group, error))).await?;
        if !response.is_purged {
            return Ok(Some(response.entries));
        }
        // A leader that has caught up by a snapshot has a shorter log than its followers.
        let metadata = self.metadata.cached();
        for node in metadata.nodes.values().filter(|node| node.is_member()) {
            if let Ok(response) = send(partition, node.node, request).await
                && !response.entries.is_empty()
            {
                return Ok(Some(response.entries));
            }
        }
        Ok(None)
    }

    /// Sets what the status of the cluster shows while this node leads the metadata group.
    pub fn report(&self, status: Option<ContinuousBackup>) {
        *self.reports.continuous_backup.lock() = status;
    }
}

/// Whether an entry has commands of the application. Other entries, such as those of an idle group, change no restored row.
pub fn has_program_commands(entry: &CommittedEntry) -> bool {
    !entry.batch.is_empty() && !Batch::read(entry.batch.clone()).is_ok_and(|batch| batch.system)
}

/// Makes the logs of this node keep the entries that are not archived, unless the disk is almost full. Never returns.
pub(crate) async fn retain_logs(
    metadata: Partition,
    disk_is_short: Arc<dyn Fn() -> bool + Send + Sync>,
) {
    let node_log = &metadata.inner.context.node_log;
    loop {
        if disk_is_short() {
            node_log.set_archived(None);
        } else if let Some(record) = metadata.try_read_stale(ArchiveRecord::read) {
            node_log.set_archived(Some(record.indexes));
        }
        tokio::time::sleep(RETAIN_PAUSE).await;
    }
}
