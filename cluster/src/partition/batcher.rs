//! Combines the commands of one replica into log entries.
//!
//! While a log entry is being committed, new commands wait. Then they share the next entry. So a busy group needs only
//! one append and one disk sync for many commands. In an idle group, a single command is not delayed, unless its
//! proposer expects a second command.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, RwLock, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

use crate::config::{BatchSizes, StampSource};
use crate::error::Error;
use crate::metrics;
use crate::raft::batch::{self, Batch, ProposalId};
use crate::raft::group::Group;

/// If a log entry is not committed within this time, the batcher checks whether the leader still has a quorum.
const QUORUM_CHECK_AFTER: Duration = Duration::from_millis(500);

/// Maximum number of commands in one log entry. A stamp has room for 65,536.
const ENTRY_COMMANDS: usize = 1024;

/// A proposed command, and the channel for its reply.
pub(crate) struct PendingCommand {
    pub(crate) command: Bytes,
    pub(crate) origin: Option<ProposalId>,
    pub(crate) system: bool,
    /// Time until which the command may wait for another command. `None` if the command starts a log entry at once.
    pub(crate) linger_until: Option<Instant>,
    pub(crate) reply: oneshot::Sender<Result<Bytes, Error>>,
}

/// Combines waiting commands into log entries and proposes them.
pub(crate) struct Batcher {
    group: Arc<Group>,
    limits: BatchSizes,
    stamp: StampSource,
    waiting: VecDeque<PendingCommand>,
    permits: Arc<Semaphore>,
}

impl Batcher {
    pub(crate) fn new(group: Arc<Group>, limits: BatchSizes, stamp: StampSource) -> Self {
        let permits = Arc::new(Semaphore::new(limits.in_flight));
        Self { group, limits, stamp, waiting: VecDeque::new(), permits }
    }

    /// Runs until the Raft group stops, or until no more proposals can arrive. Commands wait while another task
    /// holds the write lock of `pause`.
    pub(crate) async fn run(
        mut self,
        mut proposals: mpsc::Receiver<PendingCommand>,
        pause: Arc<RwLock<()>>,
    ) {
        while let Some(permit) = self.wait_for_permit(&mut proposals).await {
            if self.waiting.is_empty() {
                let Some(pending) = proposals.recv().await else { return };
                self.waiting.push_back(pending);
            }
            self.linger(&mut proposals).await;
            // On a busy node, other tasks are about to propose commands. An entry costs much more than a command.
            tokio::task::yield_now().await;
            let in_flight = Arc::clone(&pause).read_owned().await;

            while self.waiting.len() < ENTRY_COMMANDS
                && let Ok(pending) = proposals.try_recv()
            {
                self.waiting.push_back(pending);
            }
            let commands = self.take_entry();
            metrics::BATCH_COMMANDS.record(commands.len() as f64);
            let (now, seed) = (self.stamp)();
            let system = commands.iter().any(|pending| pending.system);
            let origins = match commands.iter().any(|pending| pending.origin.is_some()) {
                true => commands.iter().map(|pending| pending.origin.unwrap_or_default()).collect(),
                false => Vec::new(),
            };
            let is_plain = origins.is_empty() && !system;
            let batch = Batch {
                version: if is_plain { batch::VERSION } else { batch::CLUSTER_VERSION },
                now,
                seed,
                commands: commands.iter().map(|pending| pending.command.clone()).collect(),
                system,
                proposal_ids: origins,
            };
            let entry = Bytes::from(batch.encode_to_vec());
            let on_result = move |result: Result<Vec<Bytes>, Error>| {
                // Some callers may have stopped waiting. Their replies cannot be delivered, and this is not an error.
                match result {
                    Ok(replies) => {
                        for (pending, reply) in commands.into_iter().zip(replies) {
                            let _ = pending.reply.send(Ok(reply));
                        }
                    }
                    Err(error) => {
                        for pending in commands {
                            let _ = pending.reply.send(Err(error.clone()));
                        }
                    }
                }
                drop((permit, in_flight));
            };
            if self.group.submit(entry, on_result).await.is_err() {
                // The Raft group has stopped and has dropped the reply channels of this log entry. So all callers
                // receive an error.
                return;
            }
        }
    }

    /// Receives more commands as long as all waiting commands may wait.
    async fn linger(&mut self, proposals: &mut mpsc::Receiver<PendingCommand>) {
        // `None` is the smallest value, so one command that must not wait ends the loop.
        let mut until = self.waiting.iter().map(|pending| pending.linger_until).min().flatten();
        while let Some(deadline) = until
            && self.waiting.len() < ENTRY_COMMANDS
            && let Ok(Some(pending)) = timeout_at(deadline, proposals.recv()).await
        {
            until = until.min(pending.linger_until);
            self.waiting.push_back(pending);
        }
    }

    /// Waits until the batcher may submit another log entry.
    ///
    /// If the leader has lost its quorum, the previous entry remains without a result for a long time. In this case,
    /// all commands that are not part of a log entry yet get the error "not leader". This error is correct, because
    /// these commands were not proposed.
    async fn wait_for_permit(
        &mut self,
        proposals: &mut mpsc::Receiver<PendingCommand>,
    ) -> Option<OwnedSemaphorePermit> {
        let permit = Arc::clone(&self.permits).acquire_owned();
        tokio::pin!(permit);
        loop {
            tokio::select! {
                biased;
                permit = &mut permit => return permit.ok(),
                () = tokio::time::sleep(QUORUM_CHECK_AFTER) => {}
            }
            if self.group.has_quorum().await {
                continue;
            }
            while let Ok(pending) = proposals.try_recv() {
                self.waiting.push_back(pending);
            }
            for pending in self.waiting.drain(..) {
                let _ = pending.reply.send(Err(Error::NotLeader { leader: None }));
            }
        }
    }

    fn take_entry(&mut self) -> Vec<PendingCommand> {
        let mut commands = Vec::with_capacity(self.waiting.len().min(ENTRY_COMMANDS));
        let mut bytes = 0;
        while let Some(pending) = self.waiting.pop_front() {
            bytes += pending.command.len();
            let is_other_kind = commands
                .first()
                .is_some_and(|first: &PendingCommand| first.system != pending.system);
            if !commands.is_empty()
                && (is_other_kind
                    || bytes > self.limits.entry_bytes
                    || commands.len() >= ENTRY_COMMANDS)
            {
                self.waiting.push_front(pending);
                break;
            }
            commands.push(pending);
        }
        commands
    }
}
