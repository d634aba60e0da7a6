//! Checks the completions of workers against the leases of a task hub.

use durahub_proto::wire;

use super::completion_parts::CompletionParts;
use super::leases::{Afterwards, Lease, ResultState, TokenUse, UNKNOWN_OUTCOME_LEASE, WorkerState};
use super::streams::ItemFormat;
use super::streams::NO_STREAM;
use super::token::LeasedWork;
use super::{HubQueue, KeptTurn, LeaseId, StoreResult, StreamId, WorkKey, WorkKind};

/// How often a turn is sent again because its worker could not read the history.
const BROKEN_HISTORIES_MAX: u8 = 5;

/// Result of [`HubQueue::claim`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ClaimResult {
    /// The lease is valid and is now reserved for the completion.
    Current,
    /// No worker has the item. The completion token may be from before the start of the node.
    Unleased,
    /// Another completion for the same lease is being committed. Its outcome is not known yet.
    InProgress,
    /// Another worker has the item.
    Stale,
}

impl HubQueue {
    /// Reserves the lease `id` of an item, so that the completion of a worker can be committed.
    pub(crate) fn claim(&mut self, key: &WorkKey, id: LeaseId) -> ClaimResult {
        self.streams.record_late_answer(id, self.now.uptime);
        self.end_timed_out_run(key, id);
        // A late result still counts while no other worker has the item (R3.50).
        if self.item(key).is_some_and(|item| item.earlier().expired_lease == Some(id)) {
            self.restore_expired_lease(key);
        }
        let Some(lease) = self.leases.get_mut(key) else { return ClaimResult::Unleased };
        if lease.id != id {
            // An item whose expired delivery still has the permit is not sent. It returns to its queue in a moment.
            let earlier = lease.item.earlier();
            let waits_for_this_result = earlier.was_set_aside && earlier.expired_lease == Some(id);
            return match lease.delivery {
                None if waits_for_this_result => ClaimResult::InProgress,
                _ => ClaimResult::Stale,
            };
        }
        if lease.is_committing() {
            return ClaimResult::InProgress;
        }
        // The event of a speculative turn arrives during the lease, but is no new work. If other events have arrived
        // too, the commit of the turn reports them again.
        if matches!(lease.work(), Some(LeasedWork::Turn(turn)) if turn.expected_event.is_some()) {
            lease.afterwards = Afterwards::Nothing;
        }
        lease.result = ResultState::Committing { is_failure: false };
        self.streams.record_answer(lease, self.now.uptime);
        self.suspects.pass_trial(lease, &mut self.streams);
        let stream = lease.stream;
        self.learn_token_use(key.kind(), stream);
        ClaimResult::Current
    }

    /// Old and new Java workers look the same. Only their first result shows whether they return tokens.
    fn learn_token_use(&mut self, kind: WorkKind, stream: StreamId) {
        let Some(worker) = self.streams.worker_mut(stream) else { return };
        let had_hidden_token = kind == WorkKind::Activity && worker.habits.may_lack_tokens;
        // A result without a token has passed `find_without_token` before its claim.
        if !had_hidden_token && self.rules.token_use != TokenUse::Missing {
            self.rules.observe(TokenUse::Returned);
            worker.habits.may_lack_tokens = false;
        }
    }

    /// Keeps a waiting item away from workers by restoring its expired lease. The restored lease has no worker stream and
    /// never expires, so the caller must end it. Returns the lease id, or `None` if the item has no expired lease.
    pub(crate) fn restore_expired_lease(&mut self, key: &WorkKey) -> Option<LeaseId> {
        let id = self.waiting.get(key)?.earlier().expired_lease?;
        let mut lease = Lease::new(id, self.waiting.remove(key)?, NO_STREAM, self.now);
        lease.worker_state = WorkerState::Reserved;
        self.leases.insert(key, lease, &self.rules);
        Some(id)
    }

    /// Ends the reservation of a lease, because the outcome of the completion is unknown. The worker can send the
    /// completion again. But it may have given up, so the lease ends after [`UNKNOWN_OUTCOME_LEASE`] at the latest.
    pub(crate) fn release_claim(&mut self, key: &WorkKey, id: LeaseId) {
        let now = self.now.uptime;
        if self.leases.find(key, id).is_some() {
            self.leases.change(key, &self.rules, |lease| {
                lease.result = ResultState::Unknown { since: now };
                lease.limit(now + UNKNOWN_OUTCOME_LEASE);
            });
        }
    }

    /// Records that the turn of the lease `id` is committed, and that its worker keeps the orchestrator.
    pub(crate) fn keep_session(&mut self, key: &WorkKey, id: LeaseId, turn: KeptTurn) {
        let stream = self.leases.find(key, id).and_then(|lease| self.streams.get(lease.stream));
        // A worker that has lost its session must be able to request the history.
        if let Some(stream) = stream.filter(|it| it.format.streams_history) {
            self.sessions.add(key, stream.id, turn, self.now.uptime);
        }
    }

    /// Returns the format of the worker that has the lease `id`.
    pub(crate) fn format_of_lease(&self, key: &WorkKey, id: LeaseId) -> Option<ItemFormat> {
        Some(self.streams.get(self.leases.find(key, id)?.stream)?.format)
    }

    /// Keeps a failed run out of the run times.
    pub(crate) fn ignore_run_time(&mut self, key: &WorkKey, id: LeaseId) {
        if let Some(lease) = self.leases.find_mut(key, id)
            && lease.is_committing()
        {
            lease.result = ResultState::Committing { is_failure: true };
        }
    }

    /// Records that a worker could not read the history of a turn. Returns whether the turn may be sent again.
    pub(crate) fn count_broken_history(&mut self, key: &WorkKey, id: LeaseId) -> bool {
        let Some(lease) = self.leases.find_mut(key, id) else { return true };
        let count = &mut lease.item.earlier_mut().broken_histories;
        *count = count.saturating_add(1);
        *count <= BROKEN_HISTORIES_MAX
    }

    /// Stores a part of a completion until all parts have arrived. `limit` is the maximum size of all parts together, in
    /// bytes (R3.66).
    pub(crate) fn store_part(
        &mut self,
        key: &WorkKey,
        id: LeaseId,
        part: wire::OrchestratorResponse,
        limit: usize,
    ) -> StoreResult {
        match self.leases.find(key, id) {
            Some(lease) if !lease.is_committing() => self.parts.store(key, part, limit),
            _ => StoreResult::Stale,
        }
    }

    /// Returns a copy of the parts that have arrived, because the worker may have to send the last part again.
    pub(crate) fn parts(&self, key: &WorkKey, id: LeaseId) -> CompletionParts {
        self.leases.find(key, id).and_then(|_| self.parts.get(key)).cloned().unwrap_or_default()
    }

    /// Finds the lease for a completion without a token. The completion contains only the instance id and, for an
    /// activity, the task id. It is valid only if exactly one leased item has these ids (R3.44).
    pub(crate) fn find_without_token(
        &mut self,
        instance: &str,
        task: Option<i32>,
    ) -> Option<(LeaseId, LeasedWork)> {
        let leased = match task {
            None => self.leases.sent_work(&WorkKey::Turn { instance: instance.into() })?,
            Some(task) => match self.leases.with_task_id(instance, task) {
                [only] => self.leases.sent_work(only)?,
                _ => return None,
            },
        };
        self.rules.observe(TokenUse::Missing);
        Some(leased)
    }
}
