//! One running Raft group. The rest of the crate uses openraft only through this module.
//!
//! [`Group::start`] opens the log and the rows of the group and starts openraft. A background task publishes which node
//! leads the group. It publishes [`Leadership::Leader`] only after this node has applied all entries that earlier
//! leaders have committed. So a new leader can rebuild its work queues from the rows of its own replica.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use openraft::async_runtime::Instant as _;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal, LinearizableReadError, RaftError};
use openraft::raft::ClientWriteResponse;
use openraft::storage::RaftStateMachine as _;
use openraft::{BasicNode, Config, Raft, ReadPolicy, ServerState, SnapshotPolicy};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::codec::{self, AppliedState};
use super::entry_admission::EntryAdmission;
use super::leadership::Leadership;
use super::log_purge::{AppliedEntries, NodeLog, purge_log};
use super::log_storage::{LogStorage, position};
use super::lost_entries::LostEntryCheck;
use super::network::{self, Network};
use super::snapshots::SnapshotStore;
use super::snapshots::incoming::SnapshotAdmission;
use super::state_machine::{ReplicatedState, SharedGroupState};
use super::task_placement::TaskPlacement;
use super::types::{CallbackResponder, LogId, Proposal, TypeConfig};
use super::voting::{LEASE, Obstacles, VotingRight};
use crate::admission::AdmissionCheck;
use crate::config::{BatchSizes, StampSource};
use crate::error::Error;
use crate::machine::{AnyMachine, GroupId};
use crate::metrics;
use crate::peer::{Call, ExpelledHook, Method, Transport};
use crate::store::log::flusher::Flusher;
use crate::store::replica_record::{ReplicaRecord, ReplicaState};
use crate::store::state::progress::CheckProgress;
use crate::store::state::rows::StateRows;
use crate::store::{FaultHook, KeySpace, KeyValueEngine, keys};
use crate::threads::DisklessThreads;

/// Pause between two attempts to confirm a new leader by a quorum.
const LEASE_PAUSE: Duration = Duration::from_millis(2);

/// If a leader gets no response from a quorum for this time, it reports that it has no quorum. Heartbeats are sent
/// every 250 ms.
const QUORUM_TIMEOUT: Duration = Duration::from_millis(750);

/// When a group stops, it waits at most this time until its state machine has applied the current log entries or
/// installed the current snapshot.
const APPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// Settings and services that all replicas of a node have in common.
pub(crate) struct ReplicaContext {
    /// Id of this node.
    pub(crate) node: u64,
    pub(crate) cluster: [u8; 16],
    /// Address of this node on the peer port.
    pub(crate) address: String,
    /// All voters of a new cluster, with their addresses. Empty if this node is the only voter.
    pub(crate) initial_members: BTreeMap<u64, String>,
    /// True if the node has joined a running cluster. False if it is one of the nodes that bootstrapped the cluster.
    pub(crate) joined: bool,
    pub(crate) machine: Arc<dyn AnyMachine>,
    pub(crate) engine: Arc<dyn KeyValueEngine>,
    pub(crate) flusher: Arc<Flusher>,
    /// Directory for the snapshots of all groups. `None` keeps snapshots in memory.
    pub(crate) snapshots: Option<PathBuf>,
    pub(crate) snapshot_admission: Arc<SnapshotAdmission>,
    pub(crate) entry_admission: Arc<EntryAdmission>,
    pub(crate) node_log: Arc<NodeLog>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) raft_threads: DisklessThreads,
    /// While this is true, the groups send no calls, so that they neither stay nor become leaders.
    pub(crate) are_main_threads_stuck: Arc<AtomicBool>,
    pub(crate) tail_limit: usize,
    pub(crate) snapshot_every: u64,
    pub(crate) keep_entries: u64,
    pub(crate) fault: FaultHook,
    pub(crate) check_progress: Arc<CheckProgress>,
    /// True as soon as the node begins to stop. Its store then refuses calls, which is no fault.
    pub(crate) is_node_stopping: Arc<AtomicBool>,
    /// Called with the reason if this node must not take part in the cluster.
    pub(crate) expelled: ExpelledHook,
    pub(crate) limits: BatchSizes,
    pub(crate) stamp: StampSource,
    /// Random number that the node chose at its last start. It is part of the ids of its proposals.
    pub(crate) session: u64,
    pub(crate) admit: AdmissionCheck,
    /// The newest [`StateMachine::COMMAND_SET`] that all nodes of the cluster know.
    pub(crate) common_command_set: AtomicU32,
}

impl ReplicaContext {
    /// Directory for the snapshots of one group.
    pub(crate) fn snapshots_of(&self, group: GroupId) -> Option<PathBuf> {
        self.snapshots.as_ref().map(|directory| directory.join(group.to_string()))
    }
}

/// Whether the other voters can form a quorum without this node. Uses the stored membership, or the node's
/// configuration if that membership is unreadable.
pub(crate) fn others_have_quorum(context: &ReplicaContext, id: GroupId) -> bool {
    let applied = context.engine.get(KeySpace::State(id.0), keys::APPLIED).ok().flatten();
    let applied = applied.and_then(|bytes| codec::decode("applied record", &bytes).ok());
    match applied {
        Some(AppliedState { membership, .. }) => {
            let others = membership.voter_ids().filter(|node| *node != context.node).count();
            2 * others > membership.voter_ids().count()
        }
        None => context.joined || context.initial_members.len() > 2,
    }
}

/// One running Raft group on this node.
pub(crate) struct Group {
    pub(super) id: GroupId,
    pub(super) raft: Raft<TypeConfig, ReplicatedState>,
    tasks: [JoinHandle<()>; 3],
    pub(super) log: LogStorage,
    pub(super) snapshots: Arc<SnapshotStore>,
    shared: Arc<SharedGroupState>,
    flusher: Arc<Flusher>,
    quarantined: AtomicBool,
    voting: Arc<VotingRight>,
    lost_entry_check: LostEntryCheck,
    entry_admission: Arc<EntryAdmission>,
}

impl Group {
    /// Starts the replica of a group, and publishes the leader of the group in `leadership`. If this node is the only
    /// voter, it becomes the leader without waiting for an election timeout.
    pub(crate) async fn start(
        context: &ReplicaContext,
        id: GroupId,
        record: ReplicaRecord,
        rows: Arc<StateRows>,
        leadership: watch::Sender<Leadership>,
    ) -> io::Result<Self> {
        let ReplicaContext { engine, flusher, .. } = context;
        if let Some(mark) = engine.get(KeySpace::Log, &keys::pointer(keys::QUARANTINE, id.0))? {
            let text = String::from_utf8_lossy(&mark).into_owned();
            return Err(io::Error::other(format!(
                "{text}: remove this node from the cluster and let it join again with an empty data directory"
            )));
        }
        let (engine, flusher) = (Arc::clone(engine), Arc::clone(flusher));
        let is_volatile = engine.is_volatile();
        let log = LogStorage::open(id.0, engine.clone(), Arc::clone(&flusher), context.tail_limit)?
            .keep_applied_entries(Arc::clone(&rows), Arc::clone(&context.expelled));
        let directory = context.snapshots_of(id);
        let snapshots =
            SnapshotStore::new(context.cluster, id, directory, engine, Arc::clone(&flusher));
        let shared = SharedGroupState {
            node_log: Arc::clone(&context.node_log),
            applied_entries: AppliedEntries::new(context.snapshot_every),
            ..Default::default()
        };
        let (snapshots, shared) = (Arc::new(snapshots), Arc::new(shared));
        let mut state = ReplicatedState::open(
            id,
            Arc::clone(&context.machine),
            rows,
            Arc::clone(&snapshots),
            context.fault.clone(),
            Arc::clone(&shared),
        )
        .await?;
        log.check_complete(state.applied_state().await?.0)?;
        let transport = Arc::clone(&context.transport);
        let network = Network {
            node: context.node,
            group: id,
            shared: Arc::clone(&shared),
            transport,
            is_silent: Arc::clone(&context.are_main_threads_stuck),
        };
        let has_caught_up = record.stage() == ReplicaState::Active;
        // A replica whose last vote names itself has promised nothing to another node.
        let has_old_promise = log.voted_for().is_some_and(|node| node != context.node);
        #[cfg(feature = "testing")]
        let has_old_promise = has_old_promise && !crate::testing::Mistake::ForgetLease.is_on();
        let obstacles = Obstacles { is_catching_up: !has_caught_up, has_old_promise };
        let config = Config {
            enable_elect: obstacles.reason().is_none(),
            ..config(id, context.keep_entries)
        };
        let config = config.validate().map_err(io::Error::other)?;
        let placement =
            TaskPlacement { threads: context.raft_threads.clone(), group: Arc::clone(&shared) };
        let starting = Raft::new(context.node, Arc::new(config), network, log.clone(), state);
        let raft = placement.scope(Box::pin(starting)).await.map_err(io::Error::other)?;
        snapshots.set_running();

        let voting = Arc::new(VotingRight::new(obstacles));
        let end_of_promise = {
            let (voting, raft) = (Arc::clone(&voting), raft.clone());
            async move {
                tokio::time::sleep(LEASE).await;
                voting.remove(&raft, |obstacles| obstacles.has_old_promise = false);
            }
        };
        let watching = watch_leadership(id, raft.clone(), leadership, Arc::clone(&shared));
        let reporting = report_failure(context, id, raft.clone());
        let tasks = [
            tokio::spawn(end_of_promise),
            tokio::spawn(watching.then(|()| reporting)),
            tokio::spawn(purge_log(id, raft.clone(), Arc::clone(&shared), context.keep_entries)),
        ];
        metrics::quarantined(id.0).set(0.0);
        let group = Self {
            id,
            raft,
            tasks,
            log,
            snapshots,
            shared,
            flusher,
            quarantined: AtomicBool::new(false),
            voting,
            entry_admission: Arc::clone(&context.entry_admission),
            lost_entry_check: LostEntryCheck::new(
                id,
                has_caught_up && !is_volatile,
                Arc::clone(&context.expelled),
            ),
        };
        // Only the initial members of a cluster write the first membership of a group. A replica that was created later
        // receives the membership with the log of the other replicas.
        if !context.joined && record.epoch == 0 {
            group.bootstrap(context).await?;
        }
        Ok(group)
    }

    /// Writes the first membership of the group at the first start. At later starts, a node that is the only voter
    /// starts an election at once, instead of waiting for the election timeout.
    async fn bootstrap(&self, context: &ReplicaContext) -> io::Result<()> {
        if self.raft.is_initialized().await.map_err(io::Error::other)? {
            if self.raft.voter_ids().eq([context.node]) && !self.voting.obstacles().has_old_promise
            {
                self.raft.trigger().elect(false).await.map_err(io::Error::other)?;
            }
            return Ok(());
        }
        let mut members = context.initial_members.clone();
        if members.is_empty() {
            members.insert(context.node, context.address.clone());
        }
        let members: BTreeMap<u64, BasicNode> =
            members.into_iter().map(|(id, address)| (id, BasicNode::new(address))).collect();
        match self.raft.initialize(members).await {
            Ok(()) => Ok(()),
            // Another member has already written the first membership, and this node has received it.
            Err(RaftError::APIError(openraft::errors::InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    /// Appends an encoded batch to the log. When the entry is committed and applied, `done` receives one reply per
    /// command. If the entry is rejected, `done` receives an error. If the group stops, `done` may be dropped without a
    /// call.
    pub(crate) async fn submit(
        &self,
        entry: Bytes,
        done: impl FnOnce(Result<Vec<Bytes>, Error>) + Send + 'static,
    ) -> Result<(), Error> {
        let done = CallbackResponder::new(
            move |result: Result<ClientWriteResponse<TypeConfig>, ClientWriteError<TypeConfig>>| {
                done(result.map(|response| response.data).map_err(map_write_error))
            },
        );
        self.raft.client_write_ff(Proposal(entry), Some(done)).await.map_err(map_fatal_error)
    }

    /// Prepares a linearizable read on the leader. Waits until this node has applied all entries that were committed
    /// before the call, and returns the log index of the last of them. [`Error::NotLeader`] means that this node does
    /// not lead, or that it leads without a quorum.
    pub(crate) async fn linearize(&self) -> Result<u64, Error> {
        match self.raft.ensure_linearizable(ReadPolicy::LeaseRead).await {
            // The lease of this leader has expired. Therefore a quorum must confirm that this node still leads.
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                self.confirm_leadership().await
            }
            read => read.map(|read| read.index()).map_err(map_read_error),
        }
    }

    /// True if this node leads and has recently received responses from a quorum, or if this node is the only voter.
    /// Does not wait for other nodes.
    pub(crate) async fn has_quorum(&self) -> bool {
        self.raft.voter_ids().eq([*self.raft.node_id()])
            || self.raft.get_read_linearizer(ReadPolicy::LeaseRead).await.is_ok()
    }

    /// Asks a quorum to confirm that this node leads. Then waits until this node has applied all entries that were
    /// committed before the call, and returns the log index of the last of them.
    pub(crate) async fn confirm_leadership(&self) -> Result<u64, Error> {
        let read = self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await;
        read.map(|read| read.index()).map_err(map_read_error)
    }

    /// Waits until this node has applied all entries up to `index`. Returns false if that takes longer than `within`.
    pub(crate) async fn wait_applied(&self, index: u64, within: Duration) -> bool {
        let applied = |metrics: &openraft::RaftMetrics<TypeConfig>| {
            metrics.last_applied.as_ref().is_some_and(|id| id.index() >= index)
        };
        index == 0 || self.raft.wait(Some(within)).metrics(applied, "applied").await.is_ok()
    }

    /// Stops this replica permanently, because its state differs from the state of most other replicas. A restart
    /// does not enable it again.
    pub(crate) async fn quarantine(&self, text: &str) -> io::Result<()> {
        if self.quarantined.swap(true, Ordering::AcqRel) {
            return Ok(());
        }
        tracing::error!(partition = self.id.0, "QUARANTINED: {text}");
        metrics::quarantined(self.id.0).set(1.0);
        let key = keys::pointer(keys::QUARANTINE, self.id.0);
        let stored = self.flusher.write(vec![(key, Some(text.as_bytes().to_vec()))]).await;
        self.stop().await;
        stored
    }

    /// True if the replica has caught up and may vote.
    pub(crate) fn has_caught_up(&self) -> bool {
        !self.voting.obstacles().is_catching_up
    }

    /// Allows the replica to vote, because it has applied everything that was committed when the replica was created.
    pub(crate) fn set_caught_up(&self) {
        self.voting.remove(&self.raft, |obstacles| obstacles.is_catching_up = false);
    }

    /// Whether this node leads the group, or a leader has confirmed that the log lacks no acknowledged entries.
    pub(crate) fn is_log_confirmed(&self) -> bool {
        self.lost_entry_check.is_done() || self.raft.is_leader()
    }

    pub(crate) fn is_quarantined(&self) -> bool {
        self.quarantined.load(Ordering::Acquire)
    }

    /// Values of the group that other tasks can read without a request to openraft.
    pub(crate) fn shared_state(&self) -> &SharedGroupState {
        &self.shared
    }

    /// Address of a member on the peer port, as stored in the group's membership.
    pub(crate) fn address(&self, node: u64) -> Option<String> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.get_node(&node).map(|node| node.addr.clone())
    }

    /// Log positions and members of the group, for status pages and tests.
    pub(crate) fn progress(&self) -> Progress {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.log_id().as_ref().map(position);
        let membership = membership.unwrap_or_default();
        Progress {
            term: metrics.current_term,
            last_index: metrics.last_log_index,
            applied_index: metrics.last_applied.as_ref().map(LogId::index),
            purged_index: metrics.purged.as_ref().map(LogId::index),
            leader: metrics.current_leader,
            voters: metrics.membership_config.voter_ids().collect(),
            learners: metrics.membership_config.membership().learner_ids().collect(),
            joint_target: match metrics.membership_config.get_joint_config().as_slice() {
                [_, .., target] => Some(target.iter().copied().collect()),
                _ => None,
            },
            membership_term: membership.term,
            membership_index: membership.index,
            followers: metrics
                .replication
                .iter()
                .flatten()
                .map(|(node, matched)| (*node, matched.as_ref().map(LogId::index)))
                .collect(),
            // While a partition moves, its only voter can be another node than its leader.
            has_quorum: metrics.membership_config.voter_ids().eq([metrics.id])
                || metrics
                    .last_quorum_acked
                    .is_some_and(|acked| acked.into_inner().elapsed() < QUORUM_TIMEOUT),
        }
    }

    pub(crate) async fn handle_call(&self, call: &Call) -> io::Result<Bytes> {
        if let Some(reason) = self.voting.obstacles().reason()
            && call.method != Method::Append
        {
            return Err(io::Error::other(format!("this replica {reason} and cannot vote")));
        }
        network::handle_call(&self.raft, &self.lost_entry_check, &self.entry_admission, call).await
    }

    pub(crate) fn incoming_snapshot_path(&self) -> io::Result<Option<PathBuf>> {
        self.snapshots.incoming_path()
    }

    /// Stops the tasks of the group. Afterwards the group writes nothing, unless the state machine needs longer than
    /// [`APPLY_TIMEOUT`] to finish its work.
    pub(crate) async fn stop(&self) {
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(partition = self.id.0, %error, "the Raft group stopped with an error");
        }
        self.tasks.iter().for_each(JoinHandle::abort);
        // openraft's shutdown does not wait until the state machine has finished its work.
        let state_dropped = self.shared.state_exists.closed();
        if tokio::time::timeout(APPLY_TIMEOUT, state_dropped).await.is_err() {
            tracing::warn!(
                partition = self.id.0,
                "the stopped Raft group still applies log entries"
            );
        }
    }
}

/// Log positions and members of a Raft group, as this node knows them. A log index is `None` if there is no such entry
/// yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Current Raft term.
    pub term: u64,
    /// Index of the last log entry.
    pub last_index: Option<u64>,
    /// Index of the last log entry that was applied to the rows.
    pub applied_index: Option<u64>,
    /// Index of the last log entry that was purged.
    pub purged_index: Option<u64>,
    /// Node id of the leader, if it is known.
    pub leader: Option<u64>,
    /// Node ids of the voters.
    pub voters: Vec<u64>,
    /// Node ids of the learners: members that have a replica but do not vote.
    pub learners: Vec<u64>,
    /// The new voters, while a change of the voters is in progress.
    pub joint_target: Option<Vec<u64>>,
    /// Term of the log entry that contains the current membership.
    pub membership_term: u64,
    /// Index of the log entry that contains the current membership.
    pub membership_index: u64,
    /// For each member, the index of the last log entry that it has stored. Empty if this node does not lead the group.
    pub followers: BTreeMap<u64, Option<u64>>,
    /// True if this node leads and has received responses from a quorum within the last 0.75 s. Always true if this
    /// node is the only voter.
    pub has_quorum: bool,
}

fn config(id: GroupId, keep_entries: u64) -> Config {
    Config {
        cluster_name: format!("group-{id}"),
        // These timeouts replace a lost leader within 1.1 to 1.5 s, or within about 2 s if the first election has no
        // winner. Each follower first waits until the lease of the lost leader has expired. The lease is as long as the
        // longest election timeout, 0.7 s. Then the follower waits for its own election timeout, 0.4 to 0.7 s.
        heartbeat_interval: 250,
        election_timeout_min: 400,
        election_timeout_max: LEASE.as_millis() as u64,
        install_snapshot_timeout: 600_000,
        // `log_purge` decides. openraft would purge the entries that a follower needs after a long snapshot.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        replication_lag_threshold: 20_000.max(keep_entries * 2),
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        ..Config::default()
    }
}

pub(super) fn map_write_error(error: ClientWriteError<TypeConfig>) -> Error {
    match error {
        // `leader_id` is `None` if no leader is known, if this node leads without a quorum, or if a quorum has not
        // confirmed the new leader yet.
        ClientWriteError::ForwardToLeader(forward) => {
            Error::NotLeader { leader: forward.leader_id }
        }
        error => Error::unavailable(error),
    }
}

fn map_read_error(error: RaftError<TypeConfig, LinearizableReadError<TypeConfig>>) -> Error {
    match error {
        RaftError::Fatal(error) => map_fatal_error(error),
        RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => {
            Error::NotLeader { leader: forward.leader_id }
        }
        RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => {
            Error::NotLeader { leader: None }
        }
    }
}

pub(super) fn map_fatal_error(error: Fatal<TypeConfig>) -> Error {
    match error {
        Fatal::Stopped => Error::Stopping,
        other => Error::unavailable(other),
    }
}

/// Reports a storage fault if an error has stopped the group. Only a new process starts such a group again. Without the
/// report, the node would look healthy, although the group has lost a replica.
fn report_failure(
    context: &ReplicaContext,
    id: GroupId,
    raft: Raft<TypeConfig, ReplicatedState>,
) -> impl Future<Output = ()> + use<> {
    let (fault, is_node_stopping) = (context.fault.clone(), Arc::clone(&context.is_node_stopping));
    async move {
        if raft.metrics().borrow_watched().running_state == Err(Fatal::Stopped) {
            return;
        }
        // Unlike the metrics, a request also reveals a panic. But openraft logs an error for it, even after a normal stop.
        match raft.with_raft_state(|_| ()).await {
            Ok(()) | Err(Fatal::Stopped) => {}
            Err(_) if is_node_stopping.load(Ordering::Acquire) => {}
            Err(error) => fault.report(&format!(
                "the Raft group of partition {id} has stopped: {error}; check the disk, and start the node again. See \
                 docs/recovery.md#damaged-data"
            )),
        }
    }
}

/// Publishes the leader of the group, until the group has stopped.
async fn watch_leadership(
    id: GroupId,
    raft: Raft<TypeConfig, ReplicatedState>,
    sender: watch::Sender<Leadership>,
    shared: Arc<SharedGroupState>,
) {
    let mut server = raft.server_metrics();
    let mut known_members = None;
    let report = |leadership: Leadership| {
        let is_new = |known: &mut Leadership| std::mem::replace(known, leadership) != leadership;
        if sender.send_if_modified(is_new) {
            // A single voter always leads, so its changes of role are logged only at debug level.
            let is_alone = raft.voter_ids().count() <= 1;
            match leadership {
                Leadership::Leader { term } => match is_alone {
                    true => tracing::debug!(partition = id.0, term, "leading"),
                    false => tracing::info!(partition = id.0, term, "leading"),
                },
                Leadership::Follower { leader } => match is_alone {
                    true => tracing::debug!(partition = id.0, leader, "following"),
                    false => tracing::info!(partition = id.0, leader, "following"),
                },
            }
        }
    };
    loop {
        let (leads, term, leader) = {
            let now = server.borrow_watched();
            let members = now.membership_config.log_id().as_ref().map(LogId::index);
            if std::mem::replace(&mut known_members, members) != members {
                shared.interruptions.send_modify(|count| *count += 1);
            }
            (now.state == ServerState::Leader, now.vote.leader_id.term, now.current_leader)
        };
        if !leads {
            report(Leadership::Follower { leader });
        } else if *sender.borrow() != (Leadership::Leader { term }) {
            // A new leader is published only after it has applied the first entry of its own term. Then it has also
            // applied all earlier entries.
            match raft.ensure_linearizable(ReadPolicy::LeaseRead).await {
                Ok(_) => report(Leadership::Leader { term }),
                Err(RaftError::Fatal(_)) => break,
                Err(RaftError::APIError(_)) => tokio::time::sleep(LEASE_PAUSE).await,
            }
            continue;
        }
        if server.changed().await.is_err() {
            break;
        }
    }
    report(Leadership::Follower { leader: None });
}
