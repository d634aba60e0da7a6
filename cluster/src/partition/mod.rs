//! Handle of one Raft group: proposes commands, reads rows, and follows changes of the leader.
//!
//! Every node has a handle for every partition, but a replica of only some partitions. Replicas are created and removed
//! while the node runs ([`replica_lifecycle`]). If this node cannot handle a proposal or a read, [`routing`] sends the
//! request to the leader.
//!
//! - [`replica`]: a running replica on this node;
//! - [`batcher`]: combines commands into log entries;
//! - [`leader_search`]: finds the leader, and repeats requests when the leader changes;
//! - [`routing`]: handles proposals and reads on this node, or sends them to the leader;
//! - [`replica_lifecycle`]: creates and removes the replica on this node.

pub(crate) mod batcher;
pub mod leader_search;
pub(crate) mod replica;
pub(crate) mod replica_lifecycle;
pub(crate) mod routing;

use std::collections::BTreeSet;
use std::io;
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use crate::admission::AdmissionClass;
use crate::backup::export::Exports;
use crate::error::Error;
use crate::machine::{GroupId, NO_ROWS, Rows};
use crate::raft::batch::ProposalId;
use crate::raft::group::{Group, Progress, ReplicaContext};
use crate::raft::leadership::Leadership;
use crate::store::replica_record::ReplicaRecord;
use batcher::PendingCommand;
use replica::Replica;
use routing::PendingProposals;

/// Maximum time for which a stopping node waits until the creation or removal of a replica has finished.
const LIFECYCLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time for which a proposal waits until a quorum has confirmed a new leader.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before a proposal is repeated on a new leader that no quorum has confirmed yet.
const CONFIRMATION_PAUSE: Duration = Duration::from_millis(2);

/// Handle of one Raft group on this node. All clones refer to the same group. `M` is the [`StateMachine`](crate::StateMachine).
pub struct Partition<M = ()> {
    pub(crate) inner: Arc<PartitionState>,
    machine: PhantomData<fn() -> M>,
}

impl<M> Partition<M> {
    pub(crate) fn typed<T>(&self) -> Partition<T> {
        Partition { inner: Arc::clone(&self.inner), machine: PhantomData }
    }
}

impl<M> Clone for Partition<M> {
    fn clone(&self) -> Self {
        self.typed()
    }
}

pub(crate) struct PartitionState {
    id: GroupId,
    pub(crate) context: Arc<ReplicaContext>,
    pub(crate) replica: RwLock<Option<Arc<Replica>>>,
    /// Stored record of this node's replica. It tells whether the replica exists, and whether it may vote. The lock is
    /// held while the replica is created or removed.
    pub(crate) record: tokio::sync::Mutex<ReplicaRecord>,
    /// The leader of the group holds this lock while it changes members or replicas. So only one change runs at a time.
    pub(crate) change_lock: tokio::sync::Mutex<()>,
    pub(crate) leadership: watch::Sender<Leadership>,
    /// Notified when the rows on this node can no longer be read, because the replica was removed or put into
    /// quarantine.
    pub(crate) replica_lost: Notify,
    leader_hint: Mutex<LeaderHint>,
    /// When a node has last said that a replica of the group has damaged rows.
    damage_reported: Mutex<Option<Instant>>,
    pub(crate) is_stopping: AtomicBool,
    pending_proposals: Mutex<PendingProposals>,
    /// True if the replica of this node was too far behind to answer the previous read. The next read then waits for a
    /// shorter time.
    is_lagging: AtomicBool,
    pub(crate) exports: Exports,
}

/// Leader and members of a Raft group, as other nodes have reported them. This information may be outdated.
#[derive(Clone, Default)]
struct LeaderHint {
    term: u64,
    leader: Option<u64>,
    members: BTreeSet<u64>,
}

/// Tells whether a command belongs to the state machine or to the cluster itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProposalKind {
    /// A command of the state machine. The leader may refuse the command while it is short of disk or memory.
    Machine(AdmissionClass),
    /// A command of the state machine that waits at most this time for a second command. The leader never refuses it.
    Lingering(Duration),
    /// A command of the cluster itself, for example a change of the metadata. The leader never refuses the command
    /// because of a lack of disk or memory.
    System,
}

impl Partition {
    /// Creates the handle of a Raft group. If this node has a replica of the group, the replica starts.
    pub(crate) async fn open(id: GroupId, context: Arc<ReplicaContext>) -> io::Result<Self> {
        let record = ReplicaRecord::load(context.engine.as_ref(), id.0, !context.joined)?;
        let inner = PartitionState {
            id,
            context,
            replica: RwLock::default(),
            record: tokio::sync::Mutex::new(record),
            change_lock: tokio::sync::Mutex::default(),
            leadership: watch::Sender::new(Leadership::Follower { leader: None }),
            replica_lost: Notify::new(),
            leader_hint: Mutex::default(),
            damage_reported: Mutex::default(),
            is_stopping: AtomicBool::new(false),
            pending_proposals: Mutex::default(),
            is_lagging: AtomicBool::new(false),
            exports: Exports::default(),
        };
        let partition = Self { inner: Arc::new(inner), machine: PhantomData };
        partition.resume(record).await?;
        Ok(partition)
    }
}

impl<M: 'static> Partition<M> {
    fn own_id(&self) -> u64 {
        self.inner.context.node
    }

    /// Number of this Raft group.
    pub fn id(&self) -> GroupId {
        self.inner.id
    }

    /// Proposes a command to the leader of the group, on this node or another one. Returns the reply of the state
    /// machine after a quorum has stored the command and the leader has applied it.
    ///
    /// After [`Error::Unavailable`], the outcome is unknown: the command may be committed already, or it may be
    /// committed later. After any other error, the command is never committed. If the caller drops the future, the
    /// command may still be committed.
    pub async fn propose(&self, command: Bytes) -> Result<Bytes, Error> {
        self.propose_if_admitted(command, AdmissionClass::Always).await
    }

    /// Like [`Partition::propose`], but the leader may refuse the command with [`Error::Refused`] while it is short of
    /// disk or memory. The class of the command determines how soon the leader refuses it.
    pub async fn propose_if_admitted(
        &self,
        command: Bytes,
        class: AdmissionClass,
    ) -> Result<Bytes, Error> {
        self.propose_to_leader(command, ProposalKind::Machine(class)).await
    }

    /// Proposes a command only if this node leads the group. This function is for commands that depend on data in the
    /// memory of the leader, for example on its leases. The command has no proposal id, so the state machine itself
    /// must detect a repeated command.
    ///
    /// After [`Error::Unavailable`], the outcome is unknown: the command may be committed already, or it may be
    /// committed later. After any other error, the command is never committed.
    pub async fn propose_as_leader(&self, command: Bytes) -> Result<Bytes, Error> {
        self.propose_here(command, None, ProposalKind::Machine(AdmissionClass::Always)).await
    }

    /// Like [`Partition::propose_as_leader`], but the command waits up to `linger` for the next command of the group. Both
    /// commands then share one log entry and one sync. The first poll of the future puts the command into the queue,
    /// unless the queue is full.
    pub async fn propose_lingering(
        &self,
        command: Bytes,
        linger: Duration,
    ) -> Result<Bytes, Error> {
        self.propose_here(command, None, ProposalKind::Lingering(linger)).await
    }

    /// Checks that this node leads the group. If no quorum has confirmed this recently, the node asks a quorum.
    ///
    /// After `Ok`, this node has led the group at some moment during the call. Otherwise the result is
    /// [`Error::NotLeader`]. [`Partition::leadership`] needs no request, but its value may be outdated.
    pub async fn confirm_leadership(&self) -> Result<(), Error> {
        Box::pin(self.linearize()).await.map(drop)
    }

    /// Prepares a linearizable read on the leader. Waits until this node has applied everything that was committed
    /// before the call, and returns the log index of this position. Fails if this node does not lead the group.
    async fn linearize(&self) -> Result<u64, Error> {
        match self.active_replica()?.group.linearize().await {
            Err(Error::Stopping) => Err(self.stopped_error()),
            result => result,
        }
    }

    /// Proposes a command of the cluster itself to the leader, for example a change of the metadata.
    pub(crate) async fn propose_system(&self, command: Bytes) -> Result<Bytes, Error> {
        self.propose_to_leader(command, ProposalKind::System).await
    }

    /// Proposes a command to the replica on this node. Fails if this node does not lead the group.
    pub(crate) async fn propose_here(
        &self,
        command: Bytes,
        origin: Option<ProposalId>,
        kind: ProposalKind,
    ) -> Result<Bytes, Error> {
        let begin = Instant::now();
        loop {
            match self.propose_once(command.clone(), origin, kind).await {
                // This node has just become the leader. It accepts commands only after a quorum has confirmed it,
                // usually within a few milliseconds. The command is not in the log yet, so it can be proposed again.
                Err(Error::NotLeader { leader: None })
                    if self.progress().leader == Some(self.own_id())
                        && begin.elapsed() < CONFIRMATION_TIMEOUT =>
                {
                    tokio::time::sleep(CONFIRMATION_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    async fn propose_once(
        &self,
        command: Bytes,
        origin: Option<ProposalId>,
        kind: ProposalKind,
    ) -> Result<Bytes, Error> {
        let inner = &*self.inner;
        let limits = &inner.context.limits;
        if command.len() > limits.command_bytes {
            return Err(Error::TooLarge { bytes: command.len(), limit: limits.command_bytes });
        }
        let replica = self.active_replica()?;
        if let ProposalKind::Machine(class) = kind
            && let Err(refusal) = (self.inner.context.admit)(class)
            // Only the leader may refuse a command because of a lack of disk or memory. Any other node must answer "not
            // leader".
            && matches!(*inner.leadership.borrow(), Leadership::Leader { .. })
        {
            return Err(Error::Refused(refusal));
        }
        let (reply, answer) = oneshot::channel();
        let system = kind == ProposalKind::System;
        let linger_until = match kind {
            ProposalKind::Lingering(linger) => Some(Instant::now() + linger),
            _ => None,
        };
        let propose = async {
            let pending = PendingCommand { command, origin, system, linger_until, reply };
            replica.proposals.send(pending).await.map_err(|_| self.stopped_error())?;
            // The command may already be in the log when the replica stops. So without a reply, the outcome of the
            // command is unknown.
            answer.await.unwrap_or_else(|_| {
                let reason = "the replica stopped before it answered, so the outcome of the command is unknown";
                Err(Error::Unavailable(reason.into()))
            })
        };
        tokio::time::timeout(limits.timeout, propose).await.unwrap_or_else(|_| {
            Err(Error::Unavailable(format!("no answer within {:?}", limits.timeout)))
        })
    }

    /// Whether this node has disk space for background work, beyond what it needs to accept new work.
    pub fn has_spare_disk_space(&self) -> bool {
        self.inner.context.engine.disk_space().is_none_or(|space| space.spare_bytes() > 0)
    }

    /// Whether all nodes of the cluster know the commands of this [`COMMAND_SET`](crate::StateMachine::COMMAND_SET). During an upgrade,
    /// some nodes may not know a new command yet. They would reject the command, and their rows would then differ from
    /// those of the other replicas.
    pub fn all_nodes_know(&self, command_set: u32) -> bool {
        let context = &self.inner.context;
        let common_command_set = match context.transport.has_peers() {
            true => context.common_command_set.load(Ordering::Relaxed),
            false => context.machine.command_set(),
        };
        common_command_set >= command_set
    }

    /// Calls `f` with rows that contain everything that was committed before this call. Returns [`Error::NotLeader`] if
    /// the group has no quorum, or if this node has no replica that is up to date.
    ///
    /// `f` must be quick and must not start another read, because the group applies no commands while `f` runs.
    pub async fn read<T>(&self, f: impl FnOnce(&dyn Rows) -> T) -> Result<T, Error> {
        let result = if self.prepare_read().await? { self.try_read_stale(f) } else { None };
        result.ok_or_else(|| self.not_leader_error())
    }

    /// Whether this node can handle all proposals and reads itself, because no other node can lead the group.
    fn is_alone(&self) -> bool {
        !self.inner.context.transport.has_peers() || self.is_only_member()
    }

    /// Whether this node leads the group and is its only member.
    pub fn is_only_member(&self) -> bool {
        let leads = matches!(*self.inner.leadership.borrow(), Leadership::Leader { .. });
        let replica = self.inner.replica.read();
        leads
            && replica.as_ref().is_some_and(|replica| {
                replica.group.shared_state().is_only_member.load(Ordering::Acquire)
            })
    }

    /// The time of the last applied command, in nanoseconds since the Unix epoch. It never decreases, so it is in the future
    /// after a leader's clock was ahead. `None` without a replica.
    pub fn time(&self) -> Option<i64> {
        Some(self.inner.replica.read().as_ref()?.group.shared_state().time.load(Ordering::Relaxed))
    }

    /// Whether this node has a replica of the group, and the rows of this replica can be read.
    pub fn has_replica(&self) -> bool {
        self.readable_replica().is_some()
    }

    /// Whether the replica of this node has a vote, as far as it knows. A replica without a vote can lose its updates
    /// without a notice, for example when its node leaves the cluster.
    pub fn is_voter(&self) -> bool {
        self.progress().voters.contains(&self.own_id())
    }

    /// Counts the moments at which the replica of this node may have missed effects. See [`Partition::interrupted`].
    #[must_use]
    pub fn interruptions(&self) -> u64 {
        self.group().map_or(0, |group| *group.shared_state().interruptions.borrow())
    }

    /// Waits until effects may be missing since the call of [`Partition::interruptions`] that has returned `seen`. That
    /// happens when the replica installs a snapshot, when it is removed, and when a change of the members takes its vote.
    pub async fn interrupted(&self, seen: u64) {
        let Ok(mut count) = self.group().map(|it| it.shared_state().interruptions.subscribe())
        else {
            return;
        };
        tokio::select! {
            _ = count.wait_for(|count| *count != seen) => {}
            () = self.replica_removed() => {}
        }
    }

    /// Waits until this node has no readable replica of the group any more.
    pub(crate) async fn replica_removed(&self) {
        loop {
            let lost = self.inner.replica_lost.notified();
            tokio::pin!(lost);
            // The task registers for the notification first, and then checks for a replica. Otherwise it could miss a
            // removal between these two steps.
            lost.as_mut().enable();
            if !self.has_replica() {
                return;
            }
            lost.await;
        }
    }

    /// Calls `f` with the rows of this node, which may be outdated. If this node has no replica of the group, `f` sees
    /// no rows.
    ///
    /// `f` must be quick and must not start another read, because the group applies no commands while `f` runs.
    pub fn read_stale<T>(&self, f: impl FnOnce(&dyn Rows) -> T) -> T {
        let replica = self.inner.replica.read().clone();
        match replica {
            Some(replica) => replica.rows.read(f),
            None => f(NO_ROWS),
        }
    }

    /// Like [`Partition::read_stale`], but returns `None` if this node has no readable replica, or if `f` needs a
    /// damaged file.
    pub fn try_read_stale<T>(&self, f: impl FnOnce(&dyn Rows) -> T) -> Option<T> {
        self.readable_replica()?.rows.read_if_intact(f)
    }

    /// Like [`Partition::try_read_stale`], for a read that can pass many deleted rows. The group applies commands meanwhile, so `f`
    /// may be called again. It must have no side effects, because only its last call sees all rows.
    pub fn try_search_stale<T>(&self, f: impl Fn(&dyn Rows) -> T) -> Option<T> {
        self.readable_replica()?.rows.read_in_attempts(f)
    }

    /// Like [`Partition::try_read_stale`], for a caller that takes `None` for missing rows. A damaged file is a storage fault.
    pub fn read_stale_if_present<T>(&self, f: impl FnOnce(&dyn Rows) -> T) -> Option<T> {
        self.readable_replica()?.rows.read_if_present(f)
    }

    /// Describes the damage that the running replica has found in its cold rows.
    pub fn cold_damage(&self) -> Option<String> {
        self.local_replica().ok()?.rows.cold_damage()
    }

    /// Whether the replica of any node is known to have damaged cold rows. A command that needs them would end that node.
    pub fn has_damaged_replica(&self) -> bool {
        // The controller repeats its report each second, but it can move to another node.
        const REPORT_LIFETIME: Duration = Duration::from_secs(10);
        let reported = *self.inner.damage_reported.lock();
        reported.is_some_and(|it| it.elapsed() < REPORT_LIFETIME) || self.cold_damage().is_some()
    }

    pub(crate) fn observe_damage(&self) {
        *self.inner.damage_reported.lock() = Some(Instant::now());
    }

    /// Writes the changed rows of this node's replica to disk. Normally, they stay in memory for some time.
    pub(crate) async fn store_rows(&self) -> io::Result<()> {
        let Ok(replica) = self.local_replica() else { return Ok(()) };
        replica.rows.flush_buffer_in_background().await?;
        self.inner.context.flusher.sync().await
    }

    /// Whether the local replica has passed the startup check for lost log entries. Also true if the replica leads, is
    /// in quarantine, or does not exist.
    pub(crate) fn is_log_confirmed(&self) -> bool {
        self.group().map_or(true, |group| group.is_log_confirmed() || group.is_quarantined())
    }

    /// Watches whether this node leads the group, and which node is the last known leader. If this node has no replica,
    /// the leader comes from reports of other nodes.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.subscribe()
    }

    /// Returns the term, the members and the log positions of the group, as the replica of this node knows them.
    pub fn progress(&self) -> Progress {
        self.group().map(|group| group.progress()).unwrap_or_default()
    }

    /// Starts to transfer the leadership of the group from this node to the voter `to`. The transfer may complete after
    /// this function returns.
    pub async fn transfer_leader(&self, to: u64) -> Result<(), Error> {
        self.active_replica()?.group.transfer_leader(to).await
    }

    /// Returns the replica of this node, even if the replica is in quarantine (stopped because of a wrong state).
    pub(crate) fn local_replica(&self) -> Result<Arc<Replica>, Error> {
        self.inner.replica.read().clone().ok_or_else(|| self.not_leader_error())
    }

    /// Returns the Raft group of this node's replica, even if the replica is in quarantine (stopped because of a wrong
    /// state).
    pub(crate) fn group(&self) -> Result<Arc<Group>, Error> {
        Ok(Arc::clone(&self.local_replica()?.group))
    }

    /// Returns the replica of this node if the replica takes part in the Raft group. Fails if there is no replica, or
    /// if the replica is in quarantine (stopped because of a wrong state).
    pub(crate) fn active_replica(&self) -> Result<Arc<Replica>, Error> {
        self.check()?;
        let replica = self.local_replica()?;
        if replica.group.is_quarantined() { Err(self.not_leader_error()) } else { Ok(replica) }
    }

    /// Returns the replica of this node if its rows may be read. While a replica is still catching up, rows are
    /// missing, so it must not be read.
    pub(crate) fn readable_replica(&self) -> Option<Arc<Replica>> {
        let replica = self.inner.replica.read().clone()?;
        (!replica.group.is_quarantined() && replica.group.has_caught_up()).then_some(replica)
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.inner.is_stopping.load(Ordering::Acquire) { Err(Error::Stopping) } else { Ok(()) }
    }

    /// Returns the error for callers that were waiting for a reply when the replica stopped.
    pub(crate) fn stopped_error(&self) -> Error {
        self.check().err().unwrap_or_else(|| self.not_leader_error())
    }

    fn not_leader_error(&self) -> Error {
        Error::NotLeader { leader: self.inner.leader_hint.lock().leader }
    }

    /// Stores the leader and the members of the group that another node has reported. A report with a lower term than
    /// an earlier report is ignored.
    pub(crate) fn observe_leader(&self, term: u64, leader: u64, members: BTreeSet<u64>) {
        {
            let mut leader_hint = self.inner.leader_hint.lock();
            if term < leader_hint.term {
                return;
            }
            *leader_hint = LeaderHint { term, leader: Some(leader), members };
        }
        self.publish_leader_hint();
    }

    /// Stores the node `leader` as the known leader, because that node has answered a request as the leader of the
    /// group.
    fn confirm_leader(&self, leader: u64) {
        self.inner.leader_hint.lock().leader = Some(leader);
        self.publish_leader_hint();
    }

    /// Publishes the leader that other nodes have reported. If this node has an active replica, this function does
    /// nothing, because the replica publishes the leader itself.
    pub(crate) fn publish_leader_hint(&self) {
        let replica = self.inner.replica.read();
        if replica.as_ref().is_some_and(|replica| !replica.group.is_quarantined()) {
            return;
        }
        let leader_hint = Leadership::Follower { leader: self.inner.leader_hint.lock().leader };
        let is_new = |known: &mut Leadership| std::mem::replace(known, leader_hint) != leader_hint;
        self.inner.leadership.send_if_modified(is_new);
    }

    /// Returns the other nodes that may know the leader. Members of the group come first.
    fn members(&self) -> Vec<u64> {
        let mut members = self.progress().voters;
        members.extend(self.inner.leader_hint.lock().members.iter());
        let book = self.inner.context.transport.addresses();
        members.extend(book.iter().flat_map(|book| book.nodes()));
        members.retain(|member| *member != self.inner.context.node);
        let mut seen = BTreeSet::new();
        members.retain(|member| seen.insert(*member));
        members
    }

    /// Puts the replica of this node into quarantine, because its state differs from that of most other replicas. The
    /// replica stops. Later starts of this node fail with the reason `text`.
    pub(crate) async fn quarantine(&self, text: String) -> Result<(), Error> {
        let (partition, group) = (self.clone(), self.group()?);
        run_detached(async move {
            let result = group.quarantine(&text).await;
            partition.inner.replica_lost.notify_waiters();
            partition.publish_leader_hint();
            result.map_err(Error::unavailable)
        })
        .await
    }

    /// Rejects new proposals and stops the replica of this node.
    pub(crate) async fn stop(&self) {
        self.inner.is_stopping.store(true, Ordering::Release);
        // If a replica is being created or removed, the stop first waits until this has finished.
        let lifecycle_lock =
            tokio::time::timeout(LIFECYCLE_TIMEOUT, self.inner.record.lock()).await;
        let Ok(replica) = self.local_replica() else { return };
        replica.stop().await;
        // The newest rows are only in memory. If they were not written now, the next start would have to apply the last
        // commands of the log again.
        if let Err(error) = replica.rows.flush_buffer() {
            tracing::warn!(
                partition = %self.inner.id, %error,
                "could not store the newest rows; the next start applies their commands again"
            );
        }
        drop(lifecycle_lock);
    }
}

/// Runs `task` to its end, even if the caller stops waiting or its connection breaks. Otherwise a change of a replica
/// could remain incomplete.
pub(crate) async fn run_detached(
    task: impl Future<Output = Result<(), Error>> + Send + 'static,
) -> Result<(), Error> {
    tokio::spawn(task).await.unwrap_or_else(|error| Err(Error::unavailable(error)))
}
