//! Creates and removes the replica of a Raft group on this node, while the node runs.
//!
//! Only the leader of the group can request the creation or removal of a replica. A quorum must first confirm this
//! leader (`controller/replica_changes.rs`). The node stores each request before it executes it. So after a restart,
//! the node can continue an interrupted creation or removal.
//!
//! A request may arrive twice or late. Therefore each replica has a number, its epoch, and a request to remove a
//! replica contains this epoch. A late request contains an old epoch, and the node refuses it.
//!
//! docs/internals/replication.md explains why a replica does not vote while it catches up, and why the vote of a
//! removed replica is kept.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use durahub_proto::peer::{BeginReplica, DropReplica, Replica as ReplicaRef};
use prost::Message;

use crate::error::Error;
use crate::host::spawn_blocking;
use crate::metrics;
use crate::partition::replica::Replica;
use crate::partition::{Partition, PartitionState};
use crate::raft::group::{Group, others_have_quorum};
use crate::store::files::sync_dir;
use crate::store::replica_record::{ReplicaRecord, ReplicaState};
use crate::store::state::erase::erase;
use crate::store::{is_damaged, keys};

/// Time limit for one check whether a replica has caught up.
const CATCH_UP_CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between two checks whether a replica has caught up.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(100);

/// Creates the request with which the leader of a group makes another node remove its replica. Fails if the other node
/// may still be a member of the group.
pub(crate) async fn build_drop_request(
    group: &Group,
    replica: ReplicaRef,
) -> Result<DropReplica, Error> {
    let ReplicaRef { node, begun } = replica;
    // This node reads its term before a quorum confirms that it leads. So it leads in this term or in a later one.
    let leader_term = group.progress().term;
    group.confirm_leadership().await?;
    let Some(membership_index) = group.membership_without(node).await? else {
        let text = format!("node {node} may still be a member of the partition");
        return Err(Error::Unavailable(text));
    };
    Ok(DropReplica { begun, membership_index, leader_term })
}

impl Partition {
    /// Continues the work on this node's replica after a restart of the node. Depending on the stored record, either
    /// starts the replica or continues to delete its data.
    pub(crate) async fn resume(&self, record: ReplicaRecord) -> io::Result<()> {
        if record.has_replica()
            && let Err(error) = self.run(record).await
        {
            // Only a leader on another node can replace a damaged replica, so the other voters need a quorum. A replica
            // that is still catching up does not vote yet, so the quorum does not depend on it.
            let is_replaceable = record.stage() == ReplicaState::CatchingUp
                || others_have_quorum(&self.inner.context, self.id());
            if !is_damaged(&error) || !is_replaceable {
                return Err(error);
            }
            return self.set_damaged(record, &error).await;
        }
        // This is the default record of a node that never had a replica. If the node has nevertheless synced log
        // entries of the group, the stored record was lost.
        if record == ReplicaRecord::new(ReplicaState::Deleted, 0, 0) && self.inner.context.joined {
            let checked = self.inner.context.flusher.log_ends().check(self.id().0, 0);
            if let Err(error) = checked {
                return self.set_damaged(record, &error).await;
            }
        }
        if record.stage() == ReplicaState::Deleting {
            tokio::spawn(self.clone().delete_data(record));
        }
        Ok(())
    }

    /// Records that the data of this replica is damaged. The node continues without the replica, and reports the damage
    /// to the controller. The controller removes the node from the group, and adds it again with an empty replica.
    async fn set_damaged(&self, record: ReplicaRecord, error: &io::Error) -> io::Result<()> {
        tracing::error!(
            partition = %self.id(), %error,
            "the data of this replica is damaged; the node replaces it by a copy from the other nodes"
        );
        let damaged = ReplicaRecord::new(ReplicaState::Damaged, record.epoch, 0);
        self.write(damaged).await?;
        *self.inner.record.lock().await = damaged;
        // A received snapshot is useless now, and may fill the disk. The next replica deletes what remains.
        if let Some(directory) = self.inner.context.snapshots_of(self.id()) {
            let _ = std::fs::remove_dir_all(directory);
        }
        Ok(())
    }

    async fn run(&self, record: ReplicaRecord) -> io::Result<()> {
        let PartitionState { context, leadership, replica: current, .. } = &*self.inner;
        let replica = Replica::start(context, self.id(), record, leadership.clone()).await?;
        let replica = Arc::new(replica);
        *current.write() = Some(Arc::clone(&replica));
        if record.stage() == ReplicaState::CatchingUp {
            tokio::spawn(self.clone().run_catch_up(replica));
        }
        Ok(())
    }

    /// Returns the stored record of this node's replica. Returns `None` while the replica is being created or removed.
    pub(crate) fn replica_record(&self) -> Option<ReplicaRecord> {
        Some(*self.inner.record.try_lock().ok()?)
    }

    /// Whether this node has stopped its replica because the stored data is damaged.
    pub(crate) fn is_damaged(&self) -> bool {
        self.replica_record().is_some_and(|record| record.stage() == ReplicaState::Damaged)
    }

    /// Creates a replica at the request of the leader. The new replica may vote after it has applied everything that
    /// was committed at the time of the request.
    ///
    /// If this node already has a replica, the replica is kept and gets a new number (epoch). Earlier requests to
    /// remove the replica name the old epoch, so the node refuses them.
    pub(crate) async fn create(&self, request: BeginReplica) -> Result<(), Error> {
        let mut record = self.inner.record.lock().await;
        self.check()?;
        let state = match record.stage() {
            ReplicaState::Deleting | ReplicaState::Unspecified => {
                let text = "this node is still deleting its previous replica of the partition";
                return Err(Error::Unavailable(text.into()));
            }
            ReplicaState::Active => ReplicaState::Active,
            ReplicaState::CatchingUp | ReplicaState::Deleted | ReplicaState::Damaged => {
                ReplicaState::CatchingUp
            }
        };
        let catch_up_index = match state {
            ReplicaState::Active => 0,
            _ => record.catch_up_index.max(request.committed_index),
        };
        let next = ReplicaRecord::new(state, record.epoch + 1, catch_up_index);
        let is_new = matches!(record.stage(), ReplicaState::Deleted | ReplicaState::Damaged);
        if is_new {
            // The new replica must start empty. Old rows may remain from a damaged replica, or from late writes of a
            // removed replica.
            if !self.erase_all().await.map_err(Error::unavailable)? {
                return Err(Error::Stopping);
            }
        }
        self.write(next).await.map_err(Error::unavailable)?;
        *record = next;
        if is_new {
            let until = next.catch_up_index;
            tracing::info!(partition = %self.id(), until, "created a replica, which is catching up");
        }
        if self.local_replica().is_err() {
            self.run(next).await.map_err(Error::unavailable)?;
        }
        Ok(())
    }

    /// Waits until a new replica has applied everything that was committed when it was created. Then allows the replica
    /// to vote.
    async fn run_catch_up(self, replica: Arc<Replica>) {
        loop {
            let until = self.inner.record.lock().await.catch_up_index;
            let has_caught_up = replica.group.wait_applied(until, CATCH_UP_CHECK_TIMEOUT).await;
            let mut record = self.inner.record.lock().await;
            let is_current =
                self.local_replica().is_ok_and(|current| Arc::ptr_eq(&current, &replica));
            if !is_current || self.inner.is_stopping.load(Ordering::Acquire) {
                return;
            }
            if has_caught_up && record.catch_up_index <= until {
                let next = ReplicaRecord::new(ReplicaState::Active, record.epoch, 0);
                // The flusher writes in order. So the log entries are on disk before the record that allows the replica
                // to vote.
                if self.write(next).await.is_ok() {
                    *record = next;
                    replica.group.set_caught_up();
                    tracing::info!(partition = %self.id(), until, "the replica has caught up and may vote");
                    return;
                }
            }
            drop(record);
            tokio::time::sleep(CATCH_UP_PAUSE).await;
        }
    }

    /// Removes the replica of this node at the request of the leader.
    ///
    /// The leader has confirmed two facts: it leads the group in the given term, and this node is not a member in the
    /// committed membership at the given log index. If this node knows a later membership, it refuses the request.
    pub(crate) async fn remove(&self, request: DropReplica) -> Result<(), Error> {
        let mut record = self.inner.record.lock().await;
        if !record.has_replica() {
            return Ok(());
        }
        let refuse = |text: String| Err(Error::Unavailable(text));
        if record.epoch != request.begun {
            return refuse(format!(
                "the request is outdated: the replica on this node now has the epoch {}",
                record.epoch
            ));
        }
        let replica = self.local_replica().ok();
        if let Some(replica) = &replica {
            let (progress, node) = (replica.group.progress(), self.inner.context.node);
            let is_member = progress.voters.contains(&node) || progress.learners.contains(&node);
            let known = (progress.membership_term, progress.membership_index);
            let requested = (request.leader_term, request.membership_index);
            if known > requested || (known == requested && is_member) {
                return refuse("this node knows a later membership of the partition".into());
            }
        }
        let next = ReplicaRecord::new(ReplicaState::Deleting, record.epoch, 0);
        self.write(next).await.map_err(Error::unavailable)?;
        *record = next;
        *self.inner.replica.write() = None;
        self.inner.replica_lost.notify_waiters();
        self.publish_leader_hint();
        if let Some(replica) = replica {
            replica.stop().await;
            // While the replica stopped, it published that no leader is known. This call publishes the leader that
            // other nodes have reported.
            self.publish_leader_hint();
            // Waits until no task reads or writes the rows of the removed replica. This can take long if the replica is
            // installing a snapshot.
            let rows = Arc::clone(&replica.rows);
            let marking = spawn_blocking(move || rows.mark_deleted()).await;
            marking.map_err(Error::unavailable)?;
        }
        metrics::reset_replica_gauges(self.id().0);
        tracing::info!(partition = %self.id(), "removed the replica from this node");
        tokio::spawn(self.clone().delete_data(next));
        Ok(())
    }

    /// Deletes the data of a removed replica.
    async fn delete_data(self, record: ReplicaRecord) {
        let context = Arc::clone(&self.inner.context);
        match self.erase_all().await {
            Ok(true) => {}
            // The node is stopping. At its next start, it continues to delete the data of the replica.
            Ok(false) => return,
            Err(error) => {
                if !self.inner.is_stopping.load(Ordering::Acquire) {
                    let text = format!(
                        "deleting the data of the removed replica of partition {}",
                        self.id()
                    );
                    context.fault.report(&format!("{text}: {error}"));
                }
                return;
            }
        }
        // Without the sync, a power failure could bring back files that no later start deletes.
        if let Some(directory) = context.snapshots_of(self.id())
            && let Err(error) = std::fs::remove_dir_all(&directory)
                .and_then(|()| directory.parent().map_or(Ok(()), sync_dir))
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %directory.display(), %error, "could not delete the snapshots of a removed replica");
        }
        let mut known = self.inner.record.lock().await;
        let deleted = ReplicaRecord::new(ReplicaState::Deleted, record.epoch, 0);
        if *known == record && self.write(deleted).await.is_ok() {
            *known = deleted;
            tracing::info!(partition = %self.id(), "deleted the data of a removed replica");
        }
    }

    /// Deletes all stored data of the group on this node, except its vote. Returns `false` if the node stops before all
    /// data is deleted.
    async fn erase_all(&self) -> io::Result<bool> {
        let (context, partition) = (Arc::clone(&self.inner.context), self.clone());
        // The sync writes all queued data to disk. Then the queued deletions of old log entries are cancelled, because
        // a new replica may use the same keys.
        context.flusher.sync().await?;
        context.flusher.cancel_deletions(self.id().0);
        let erasure = spawn_blocking(move || {
            let stop = || partition.inner.is_stopping.load(Ordering::Acquire);
            context.flusher.log_ends().forget(partition.id().0)?;
            erase(context.engine.as_ref(), partition.id().0, &stop)
        });
        let is_erased = erasure.await.map_err(io::Error::other)??;
        // The old rows must not come back after the next record of the replica is durable.
        self.inner.context.flusher.sync().await?;
        Ok(is_erased)
    }

    /// Stores the record of this node's replica. Returns when the record is on disk.
    async fn write(&self, record: ReplicaRecord) -> io::Result<()> {
        let key = keys::pointer(keys::REPLICA_RECORD, self.id().0);
        self.inner.context.flusher.write(vec![(key, Some(record.encode_to_vec()))]).await
    }
}

#[cfg(test)]
mod tests;
