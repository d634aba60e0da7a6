//! Checks the completions of workers against the leases of a task hub.

use durahub_proto::wire;
use prost::Message as _;

use super::item::ItemState;
use super::lease::{Afterwards, Lease, ResultState};
use super::lease_rules::{UNKNOWN_OUTCOME_LEASE, after};
use super::{
    ClaimResult, CompletionParts, HubQueue, LeaseEnd, LeaseId, LeasedWork, NO_STREAM, Phase,
    StoreResult, WorkKey, WorkKind, index_of, lease_mut,
};

/// Maximum size of all unfinished completions of a task hub, in bytes.
const PARTS_BYTES: usize = 256 << 20;

impl HubQueue {
    /// Reserves the lease of an item, so that the completion of a worker can be committed.
    pub(crate) fn claim(&mut self, key: &WorkKey, id: LeaseId) -> ClaimResult {
        self.record_late_answer(id);
        match self.items.get_mut(key) {
            Some(ItemState::Leased(lease)) if lease.id == id => {
                // A completion without a token sets `has_tokenless_workers` before its claim. A hidden token proves nothing.
                self.rules.has_workers_with_tokens |=
                    key.kind() != WorkKind::Activity || !lease.habits.may_lack_tokens;
                if lease.is_committing() {
                    return ClaimResult::InProgress;
                }
                // The event of a speculative turn arrives during the lease, but is no new work. If other events have
                // arrived too, the commit of the turn reports them again.
                if matches!(&lease.work, Some(LeasedWork::Turn(turn)) if turn.expected_event.is_some())
                {
                    lease.afterwards = Afterwards::Nothing;
                }
                lease.result = ResultState::Committing { is_failure: false };
                if matches!(lease.phase, Phase::InDoubt { .. }) {
                    self.streams.trust(lease.stream, lease.begun);
                }
                if let Some(stream) = self.streams.get_mut(lease.stream) {
                    stream.answers.record(Some(lease.sent), self.uptime);
                }
                if lease.repeats_on.is_some() {
                    self.pass_trial(key);
                }
                ClaimResult::Current
            }
            Some(ItemState::Ready(item))
                if item.retry_history.as_ref().is_some_and(|it| it.expired_lease == Some(id)) =>
            {
                self.restore_expired_lease(key);
                self.claim(key, id)
            }
            // The new lease has not reached a worker. The item of a lost permit returns to its queue in a moment.
            Some(ItemState::Leased(lease))
                if lease.work.is_none()
                    && lease
                        .item
                        .retry_history
                        .as_ref()
                        .is_some_and(|it| it.is_held_back && it.expired_lease == Some(id)) =>
            {
                ClaimResult::InProgress
            }
            Some(ItemState::Leased(_)) => ClaimResult::Stale,
            _ => ClaimResult::Unleased,
        }
    }

    /// Keeps a ready item away from workers by restoring its expired lease. The restored lease has no worker stream and
    /// never expires, so the caller must end it. Returns the lease id, or `None` if the item has no expired lease.
    pub(crate) fn restore_expired_lease(&mut self, key: &WorkKey) -> Option<LeaseId> {
        let Some(ItemState::Ready(item)) = self.items.get(key) else { return None };
        let id = item.retry_history.as_ref()?.expired_lease?;
        let item = self.take_ready(key)?;
        self.add_lease(key, self.new_lease(id, item, NO_STREAM, Phase::Reserved, 0));
        Some(id)
    }

    /// Ends a lease. Does nothing while a worker's result for this lease is being committed.
    pub(crate) fn end_unclaimed_lease(
        &mut self,
        key: &WorkKey,
        id: LeaseId,
        end: LeaseEnd,
        now: i64,
    ) {
        if lease_mut(&mut self.items, key, id).is_some_and(|lease| !lease.is_committing()) {
            self.end_lease(key, id, end, now);
        }
    }

    /// Ends the reservation of a lease, because the outcome of the completion is unknown. The worker can send the
    /// completion again. The lease ends after [`UNKNOWN_OUTCOME_LEASE`] at the latest, because the worker may have
    /// given up.
    pub(crate) fn release_claim(&mut self, key: &WorkKey, id: LeaseId, now: i64) {
        if lease_mut(&mut self.items, key, id).is_some() {
            self.change_lease(key, |lease| {
                lease.result = ResultState::Unknown { since: now };
                lease.limit(after(now, UNKNOWN_OUTCOME_LEASE));
            });
        }
    }

    /// Keeps a failed run out of the run times. An early failure says nothing about the time of a whole run.
    pub(crate) fn ignore_run_time(&mut self, key: &WorkKey, id: LeaseId) {
        if let Some(Lease { result: ResultState::Committing { is_failure }, .. }) =
            lease_mut(&mut self.items, key, id)
        {
            *is_failure = true;
        }
    }

    /// Stores a part of a completion in the lease until all parts have arrived. `limit` is the maximum size of all
    /// parts together, in bytes (R3.66).
    pub(crate) fn store_part(
        &mut self,
        key: &WorkKey,
        id: LeaseId,
        part: wire::OrchestratorResponse,
        limit: usize,
    ) -> StoreResult {
        let Some(lease) = lease_mut(&mut self.items, key, id).filter(|it| !it.is_committing())
        else {
            return StoreResult::Stale;
        };
        let size = part.encoded_len();
        if self.parts_bytes + size > PARTS_BYTES {
            return StoreResult::LimitReached;
        }
        let parts = lease.parts.get_or_insert_default();
        let bytes_before = parts.bytes();
        let is_stored = parts.store(index_of(&part).unwrap_or(0), size, part);
        let bytes = parts.bytes();
        self.parts_bytes = self.parts_bytes + bytes - bytes_before;
        match is_stored {
            false => StoreResult::MissingPart,
            true if bytes > limit => StoreResult::TooLarge(bytes),
            true => StoreResult::Stored,
        }
    }

    /// Returns a copy of the parts of a completion that have arrived. The lease keeps the parts, because the worker may
    /// have to send the last part again.
    pub(crate) fn parts(&mut self, key: &WorkKey, id: LeaseId) -> CompletionParts {
        let lease = lease_mut(&mut self.items, key, id);
        lease.and_then(|lease| lease.parts.as_deref().cloned()).unwrap_or_default()
    }

    /// Finds the lease for a completion without a token. The completion contains only the instance id and, for an
    /// activity, the task id. It is valid only if exactly one leased item has these ids (R3.44).
    pub(crate) fn find_without_token(
        &mut self,
        instance: &str,
        task: Option<i32>,
    ) -> Option<(LeaseId, LeasedWork)> {
        let leased = match task {
            None => self.leased_work(&WorkKey::Turn { instance: instance.into() }),
            Some(task) => match self.outstanding_activities.find(instance, task) {
                [only] => self.leased_work(only),
                _ => None,
            },
        };
        self.rules.has_tokenless_workers |= leased.is_some();
        leased
    }

    /// Returns the lease of an item, and the work that the worker has received. `None` if no worker has the item.
    pub(crate) fn leased_work(&self, key: &WorkKey) -> Option<(LeaseId, LeasedWork)> {
        match self.items.get(key)? {
            ItemState::Leased(lease) => lease.work.clone().map(|work| (lease.id, work)),
            ItemState::Ready(_) | ItemState::Delayed(_) => None,
        }
    }
}
