//! Applies committed log entries to the rows of one Raft group. openraft calls this module as its state machine.
//!
//! Entries are applied in chunks of several entries. During a chunk, an [`Overlay`] keeps the changes in memory, so
//! each command sees the changes of earlier commands. At the end of the chunk, the changes and the applied position are
//! written in one atomic batch. Then the callers receive their replies, and [`StateMachine::committed`] receives the
//! effects.
//!
//! One openraft task per group applies entries. No other task writes rows.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use futures::{Stream, StreamExt};
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, LogIdOptionExt as _, OptionalSend};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use super::applier::Applier;
use super::codec;
use super::commit_coalescing::AwaitedCommit;
use super::log_purge::{AppliedEntries, NodeLog, PURGE_STEP_BYTES, SentSnapshots};
use super::snapshots::{CompactionPointBuilder, SnapshotStore};
use super::types::{Entry, LogId, Snapshot, SnapshotMeta, StoredMembership, TypeConfig};
use crate::machine::{AnyMachine, GroupId};
use crate::store::FaultHook;
use crate::store::state::overlay::Overlay;
use crate::store::state::rows::StateRows;
use crate::store::state::snapshot::SnapshotBody;
use crate::threads::on_main_threads;

/// Log entries are applied in chunks. A chunk ends when the total size of its entries exceeds this number of bytes.
const CHUNK_BYTES: usize = 4 << 20;

/// The replicated state of one Raft group. openraft may call it on a diskless thread, so the work runs in another task.
pub(crate) struct ReplicatedState(Arc<tokio::sync::Mutex<State>>);

struct State {
    group: GroupId,
    machine: Arc<dyn AnyMachine>,
    rows: Arc<StateRows>,
    snapshots: Arc<SnapshotStore>,
    fault: FaultHook,
    applier: Applier,
    shared: Arc<SharedGroupState>,
    /// Size of the applied log entries since [`SharedGroupState::log_has_grown`] was last notified.
    log_bytes: usize,
    /// Receiver of the channel [`SharedGroupState::state_exists`]. When openraft drops this struct, the channel closes.
    _exists: watch::Receiver<()>,
}

/// Values of a Raft group that other tasks can read without a request to openraft.
#[derive(Default)]
pub(crate) struct SharedGroupState {
    /// True if no other node is a member of the group.
    pub(crate) is_only_member: AtomicBool,
    /// The time in the stamp of the last applied command.
    pub(crate) time: AtomicI64,
    /// Notified whenever the replica has applied another [`PURGE_STEP_BYTES`] of log entries.
    pub(crate) log_has_grown: Notify,
    /// Size of the log entries that the replica has applied since its start.
    pub(crate) applied_bytes: AtomicU64,
    pub(crate) applied_entries: AppliedEntries,
    pub(crate) node_log: Arc<NodeLog>,
    pub(crate) sent_snapshots: SentSnapshots,
    /// Notified if the log should keep only the entries since the previous notification.
    pub(crate) needs_shorter_log: Notify,
    /// Notified after a command of the cluster itself was applied, and after a snapshot was installed.
    pub(crate) cluster_command_applied: Notify,
    /// Counts the installed snapshots and the changes of the members. After both, effects may be missing.
    pub(crate) interruptions: watch::Sender<u64>,
    pub(crate) awaited_commit: Arc<AwaitedCommit>,
    /// Hashes of the replica's state at several log indexes, for the comparison with other replicas. Each pair is a log
    /// index and its hash. The oldest hash is first.
    pub(crate) state_hashes: Mutex<Vec<(u64, u64)>>,
    /// This channel closes when openraft has finished all work on the state of the group. At this time, openraft drops
    /// the [`ReplicatedState`], which contains the only receiver.
    pub(crate) state_exists: watch::Sender<()>,
}

type CommittedEntry = (Entry, Option<ApplyResponder<TypeConfig>>);

impl ReplicatedState {
    /// Opens the stored state, and checks that it is not damaged. If the process ended during the installation of a
    /// snapshot, the installation is repeated first.
    pub(crate) async fn open(
        group: GroupId,
        machine: Arc<dyn AnyMachine>,
        rows: Arc<StateRows>,
        snapshots: Arc<SnapshotStore>,
        fault: FaultHook,
        shared: Arc<SharedGroupState>,
    ) -> io::Result<Self> {
        snapshots.resume_install(&rows).await?;
        snapshots.verify_rows(&rows).await?;
        let state = State {
            _exists: shared.state_exists.subscribe(),
            applier: Applier::load(&rows)?,
            group,
            machine,
            rows,
            snapshots,
            fault,
            shared,
            log_bytes: 0,
        };
        state.update_shared_state();
        // Nobody listens yet, so the first interval begins here.
        state.shared.applied_entries.set(state.applier.applied.last.next_index());
        Ok(Self(Arc::new(tokio::sync::Mutex::new(state))))
    }

    async fn apply_on_main_threads(&self, chunk: Vec<CommittedEntry>) -> io::Result<()> {
        let mut state = Arc::clone(&self.0).lock_owned().await;
        on_main_threads(async move { state.apply_or_fault(chunk).await }).await
    }
}

impl State {
    fn update_shared_state(&self) {
        let alone = self.applier.applied.membership.nodes().count() <= 1;
        self.shared.is_only_member.store(alone, Ordering::Release);
        self.shared.time.store(self.applier.applied.time, Ordering::Relaxed);
    }

    fn apply_chunk(&mut self, chunk: Vec<CommittedEntry>) -> io::Result<()> {
        let mut answers = Vec::with_capacity(chunk.len());
        let machine = Arc::clone(&self.machine);
        let mut commands = machine.begin_commands();
        let rows = Arc::clone(&self.rows);
        let changes = rows.read(|base| {
            let mut overlay = Overlay::new(base);
            for (entry, responder) in chunk {
                if let EntryPayload::Normal(proposal) = &entry.payload {
                    self.count_log_bytes(proposal.0.len());
                }
                let changes_members = matches!(entry.payload, EntryPayload::Membership(_));
                let replies = self.applier.apply_entry(entry, &mut overlay, &mut *commands)?;
                if changes_members {
                    self.update_shared_state();
                }
                answers.extend(responder.map(|responder| (responder, replies)));
            }
            let mut changes = overlay.into_changes();
            self.applier.chain.store(&mut changes);
            Ok::<_, io::Error>(changes)
        })?;
        rows.write(changes, codec::encode(&self.applier.applied)?);
        // Only a leader has answers.
        if !answers.is_empty() {
            let awaited = &self.shared.awaited_commit;
            awaited.record_commands(answers.iter().map(|(_, replies)| replies.len()).sum());
            if commands.is_awaited() {
                awaited.raise(self.applier.applied.last.as_ref().map_or(0, LogId::index));
            }
        }
        for (responder, replies) in answers {
            responder.send(replies);
        }
        if std::mem::take(&mut self.applier.cluster_command_applied) {
            *self.shared.state_hashes.lock() =
                self.applier.chain.checkpoints().iter().copied().collect();
            self.shared.cluster_command_applied.notify_waiters();
        }
        if self.log_bytes >= PURGE_STEP_BYTES {
            self.log_bytes = 0;
            self.shared.log_has_grown.notify_one();
        }
        self.shared.applied_entries.set(self.applier.applied.last.next_index());
        self.shared.time.store(self.applier.applied.time, Ordering::Relaxed);
        commands.committed(self.group);
        Ok(())
    }

    fn count_log_bytes(&mut self, bytes: usize) {
        self.log_bytes += bytes;
        self.shared.node_log.add(bytes as u64);
        self.shared.applied_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Applies a chunk of log entries. Reports an error or a panic of the state machine as a storage fault, which
    /// normally ends the process. The group cannot continue without these entries, and readers must not see a part of
    /// them.
    async fn apply_or_fault(&mut self, chunk: Vec<CommittedEntry>) -> io::Result<()> {
        let first = chunk.first().map_or(0, |(entry, _)| entry.log_id.index());
        let rows = Arc::clone(&self.rows);
        let no_flush = rows.flushing.lock().await;
        let result = catch_unwind(AssertUnwindSafe(|| self.apply_chunk(chunk)))
            .unwrap_or_else(|_| Err(io::Error::other("the state machine panicked")));
        drop(no_flush);
        if let Err(error) = &result {
            self.fault.report(&format!(
                "cannot apply the log entries from index {first} in partition {}: {error}",
                self.group
            ));
        } else if self.rows.is_buffer_full() {
            self.snapshots.store_rows(&self.rows).await?;
        }
        result
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotBody,
    ) -> io::Result<()> {
        let installed = self.snapshots.install(&self.rows, meta, snapshot).await;
        // openraft stops the group after an error, and only a new process starts the group again.
        if let Some(error) = installed.as_ref().err().filter(|it| !self.snapshots.is_stop(it)) {
            self.fault
                .report(&format!("cannot install a snapshot of partition {}: {error}", self.group));
        }
        installed?;
        self.applier = Applier::load(&self.rows)?;
        self.shared.state_hashes.lock().clear();
        self.update_shared_state();
        self.shared.cluster_command_applied.notify_waiters();
        self.shared.interruptions.send_modify(|count| *count += 1);
        let index = self.applier.applied.last.as_ref().map_or(0, LogId::index);
        tracing::info!(partition = self.group.0, index, "caught up by a snapshot");
        Ok(())
    }
}

impl RaftStateMachine<TypeConfig> for ReplicatedState {
    type SnapshotData = SnapshotBody;
    type SnapshotBuilder = CompactionPointBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let applied = &self.0.lock().await.applier.applied;
        Ok((applied.last, applied.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let mut chunk = Vec::new();
        let mut bytes = 0;
        while let Some(item) = entries.next().await {
            let item = item?;
            if let EntryPayload::Normal(proposal) = &item.0.payload {
                bytes += proposal.0.len();
            }
            chunk.push(item);
            if bytes > CHUNK_BYTES {
                self.apply_on_main_threads(std::mem::take(&mut chunk)).await?;
                bytes = 0;
            }
        }
        if chunk.is_empty() { Ok(()) } else { self.apply_on_main_threads(chunk).await }
    }

    async fn get_snapshot_builder(&mut self) -> CompactionPointBuilder {
        let state = self.0.lock().await;
        state.snapshots.builder(&state.rows, &state.applier.applied)
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotBody,
    ) -> io::Result<()> {
        let (mut state, meta) = (Arc::clone(&self.0).lock_owned().await, meta.clone());
        on_main_threads(async move { state.install_snapshot(&meta, snapshot).await }).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let state = self.0.lock().await;
        Ok(state.snapshots.current(&state.rows, &state.applier.applied))
    }
}
