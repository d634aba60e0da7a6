//! Registers this node and its newest start in the cluster metadata.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::controller::metadata_client::MetadataClient;
use crate::controller::reports::ReportCollector;
use crate::host::spawn_blocking;
use crate::metadata::NodeRecord;
use crate::metadata::command::{MetadataCommand, RecordStart};
use crate::metadata::starts::StartHistory;
use crate::node::data_dir::DataDir;
use crate::partition::Partition;
use crate::peer::ExpelledHook;

/// Pause between two attempts to register this node.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Pause between two checks whether all nodes support the `RecordStart` command.
const CHECK_PAUSE: Duration = Duration::from_secs(1);
/// Time limit for the reports of other nodes.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(400);

/// The registration of this node after its start.
pub(crate) struct Registration {
    pub(crate) record: NodeRecord,
    /// Start history of this node, including the current start. Empty if the node stores its data in memory.
    pub(crate) history: StartHistory,
    pub(crate) groups: Arc<[Partition]>,
    pub(crate) data_dir: Arc<Mutex<Option<DataDir>>>,
    pub(crate) metadata: Arc<MetadataClient>,
    pub(crate) reports: Arc<ReportCollector>,
    /// Called with the reason if the cluster refuses this node.
    pub(crate) refused: ExpelledHook,
}

impl Registration {
    /// Registers this node. Returns whether the cluster accepts the node.
    pub(crate) async fn register(&self) -> bool {
        let is_accepted = self.propose(MetadataCommand::RegisterNode(self.record.clone())).await;
        self.reports.set_registered();
        is_accepted
    }

    /// Records the start of a registered node.
    pub(crate) async fn record_start(&self) {
        if self.history.starts == 0 {
            return;
        }
        // First the leaders must confirm that this node has lost no log entries. Otherwise a start on an outdated copy
        // of the data directory could be recorded, and the cluster would then refuse the up-to-date directory.
        while !self.groups.iter().all(Partition::is_log_confirmed) {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        while !self.can_all_nodes_record_starts().await {
            tokio::time::sleep(CHECK_PAUSE).await;
        }
        // The data directory must contain the start before the cluster records it. Otherwise a node that is killed in
        // between could not start again.
        let (data_dir, history) = (Arc::clone(&self.data_dir), self.history.clone());
        let write =
            move || data_dir.lock().as_ref().map(|directory| directory.write_starts(&history));
        // A stopped node has no data directory.
        let Ok(Some(written)) = spawn_blocking(write).await else { return };
        if let Err(error) = written {
            tracing::warn!(%error, "could not write this start to the data directory, so the cluster does not record it");
            return;
        }
        let (node, history) = (self.record.node, Some(self.history.clone()));
        if self.propose(MetadataCommand::RecordStart(RecordStart { node, history })).await {
            tracing::debug!(start = self.history.starts, "the cluster has recorded this start");
        }
    }

    /// Proposes a command until the cluster accepts or refuses it. Returns true if the cluster accepts the command.
    /// Otherwise, this function calls `refused` with the reason.
    async fn propose(&self, command: MetadataCommand) -> bool {
        loop {
            if self.metadata.cached().settings.is_some() {
                match self.metadata.propose(command.clone()).await {
                    Ok(reply) if reply.refused.is_empty() => return true,
                    Ok(reply) => {
                        (self.refused)(&reply.refused);
                        return false;
                    }
                    Err(error) => {
                        tracing::debug!(%error, "this node is not yet registered in the cluster")
                    }
                }
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Whether all members support the `RecordStart` command. An unreachable member counts as supporting it if the
    /// metadata already has a start record for that member.
    async fn can_all_nodes_record_starts(&self) -> bool {
        let metadata = self.metadata.read_stale();
        if !metadata.nodes.contains_key(&self.record.node) {
            // The metadata on this node was damaged. Until it is replaced, this node does not know all members.
            return false;
        }
        let reports = self.reports.collect_from_others(&metadata, ANSWER_TIMEOUT, |_| Vec::new());
        let reports = reports.await;
        metadata.other_members(self.record.node).all(|node| match reports.get(&node.node) {
            Some(report) => report.records_starts,
            None => metadata.starts.contains_key(&node.node),
        })
    }
}
