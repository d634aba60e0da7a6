//! A running replica of one group on this node.

use std::io;
use std::sync::Arc;

use tokio::sync::{RwLock, mpsc, watch};
use tokio::task::JoinHandle;

use crate::machine::GroupId;
use crate::partition::batcher::{Batcher, PendingCommand};
use crate::raft::group::{Group, ReplicaContext};
use crate::raft::leadership::Leadership;
use crate::store::replica_record::ReplicaRecord;
use crate::store::state::rows::StateRows;

/// Maximum number of commands that wait for the next log entry. If more commands arrive, their callers must wait.
const WAITING_COMMANDS: usize = 4096;

/// A running replica: the Raft group, its rows and the task that combines commands into log entries.
pub(crate) struct Replica {
    pub(crate) group: Arc<Group>,
    pub(crate) rows: Arc<StateRows>,
    pub(crate) proposals: mpsc::Sender<PendingCommand>,
    /// Each log entry in flight holds a read lock. A backup takes the write lock to pause the group.
    pub(crate) pause: Arc<RwLock<()>>,
    batcher: JoinHandle<()>,
}

impl Replica {
    /// Starts the replica of the Raft group `id`. `record` is the stored state of the replica. The replica publishes
    /// its role and the known leader in `leadership`.
    pub(crate) async fn start(
        context: &ReplicaContext,
        id: GroupId,
        record: ReplicaRecord,
        leadership: watch::Sender<Leadership>,
    ) -> io::Result<Self> {
        let rows = StateRows::new(Arc::clone(&context.engine), id.0, context.fault.clone());
        let rows = Arc::new(rows.with_progress(Arc::clone(&context.check_progress)));
        let group = Group::start(context, id, record, Arc::clone(&rows), leadership).await?;
        let group = Arc::new(group);
        let (proposals, receiver) = mpsc::channel(WAITING_COMMANDS);
        let batcher =
            Batcher::new(Arc::clone(&group), context.limits.clone(), Arc::clone(&context.stamp));
        let pause = Arc::<RwLock<()>>::default();
        let batcher = tokio::spawn(batcher.run(receiver, Arc::clone(&pause)));
        Ok(Self { group, rows, proposals, pause, batcher })
    }

    /// Stops the tasks of the replica. Afterwards, the replica creates no new writes. Writes that are already in the
    /// queue of the flusher still reach the disk.
    pub(crate) async fn stop(&self) {
        self.group.stop().await;
        self.batcher.abort();
    }
}
