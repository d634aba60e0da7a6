//! The items that workers have. A [`Lease`] is the right of one worker stream to one work item.

mod lease;
mod rules;
mod run_times;

use std::sync::Arc;

pub(crate) use self::lease::{Afterwards, Delivery, Lease, LeaseId, ResultState, WorkerState};
pub use self::rules::LeaseTimes;
pub(super) use self::rules::{LeaseRules, TokenUse, UNKNOWN_OUTCOME_LEASE};

use super::streams::NO_STREAM;
use super::time::{Timers, Uptime, WallTime};
use super::token::LeasedWork;
use super::{Assignment, StreamId, WorkKey, WorkKind};
use durahub_base::collections::HashMap;
use durahub_base::telemetry::spans::OpenItemSpan;

#[derive(Default)]
pub(crate) struct Leases {
    by_key: HashMap<WorkKey, Box<Lease>>,
    counts: [usize; WorkKind::COUNT],
    expiries: Timers,
    /// The entity batches that are not slow yet, by the time of their delivery.
    batches: Timers,
    /// The sent activities by instance id and task id. A completion without a token has only these two ids (R3.44).
    by_task_id: HashMap<(Arc<str>, i32), Vec<WorkKey>>,
}

impl Leases {
    /// Adds a lease without a delivery. The caller handles the credit of its stream.
    pub(super) fn insert(&mut self, key: &WorkKey, mut lease: Lease, rules: &LeaseRules) {
        if key.kind() == WorkKind::Entity && lease.worker_state != WorkerState::Reserved {
            self.batches.add(Some(lease.sent()), key);
        }
        lease.expires = rules.deadline(key.kind(), &lease);
        self.expiries.add(lease.expires, key);
        self.counts[key.kind() as usize] += 1;
        self.by_key.insert(key.clone(), Box::new(lease));
    }

    pub(super) fn deliver(
        &mut self,
        key: &WorkKey,
        delivery: Delivery,
        span: Option<Box<OpenItemSpan>>,
    ) {
        let Some(lease) = self.by_key.get_mut(key) else { return };
        if let Some(ids) = task_ids(key, &delivery) {
            self.by_task_id.entry(ids).or_default().push(key.clone());
        }
        lease.item.mark_sent();
        lease.delivery = Some(delivery);
        lease.span = span;
    }

    /// Only [`HubQueue::end_delivery`](super::HubQueue::end_delivery) removes a lease.
    pub(super) fn remove(&mut self, key: &WorkKey, id: LeaseId) -> Option<Box<Lease>> {
        self.find(key, id)?;
        let lease = self.by_key.remove(key)?;
        self.counts[key.kind() as usize] -= 1;
        self.expiries.remove(lease.expires, key);
        if key.kind() == WorkKind::Entity {
            self.batches.remove(Some(lease.sent()), key);
        }
        if let Some(ids) = lease.delivery.as_ref().and_then(|it| task_ids(key, it))
            && let Some(keys) = self.by_task_id.get_mut(&ids)
        {
            keys.retain(|other| other != key);
            if keys.is_empty() {
                self.by_task_id.remove(&ids);
            }
        }
        Some(lease)
    }

    /// Changes the lease of an item, and computes its deadline again.
    pub(super) fn change(
        &mut self,
        key: &WorkKey,
        rules: &LeaseRules,
        change: impl FnOnce(&mut Lease),
    ) {
        let Some(lease) = self.by_key.get_mut(key) else { return };
        change(lease);
        self.expiries.remove(lease.expires, key);
        lease.expires = rules.deadline(key.kind(), lease);
        self.expiries.add(lease.expires, key);
    }

    pub(super) fn update_deadlines(&mut self, rules: &LeaseRules) {
        for key in self.keys_where(|key, lease| rules.deadline(key.kind(), lease) != lease.expires)
        {
            self.change(&key, rules, |_| ());
        }
    }

    /// Doubts all running items. A node that is lost may take results with it, while the streams of their workers stay
    /// open. Most SDKs do not repeat a result.
    pub(crate) fn doubt_all(&mut self, rules: &LeaseRules, now: Uptime) {
        for key in
            self.keys_where(|key, lease| is_running(key, lease) && lease.doubted_since.is_none())
        {
            self.change(&key, rules, |lease| lease.doubt(now));
        }
    }

    /// Returns a lease that the caller must end.
    pub(super) fn next_expired(
        &mut self,
        rules: &LeaseRules,
        now: Uptime,
    ) -> Option<(WorkKey, &Lease)> {
        loop {
            let key = self.expiries.pop_due(now)?;
            // The stored deadline is too early if the result has arrived, or if the item has waited inside its worker.
            self.change(&key, rules, |_| ());
            if self.get(&key)?.expires.is_some_and(|expires| expires <= now) {
                return self.get(&key).map(|lease| (key, lease));
            }
        }
    }

    pub(super) fn pop_slow_batch(&mut self, rules: &LeaseRules, now: Uptime) -> Option<WorkKey> {
        self.batches.pop_due(now - rules.times.entity)
    }

    pub(super) fn next_deadline(&self, rules: &LeaseRules) -> Option<Uptime> {
        let slow_batch = self.batches.first().map(|sent| sent + rules.times.entity);
        self.expiries.first().into_iter().chain(slow_batch).min()
    }

    pub(super) fn get(&self, key: &WorkKey) -> Option<&Lease> {
        self.by_key.get(key).map(Box::as_ref)
    }

    /// Use [`Leases::change`] for anything that can make the lease expire earlier.
    pub(super) fn get_mut(&mut self, key: &WorkKey) -> Option<&mut Lease> {
        self.by_key.get_mut(key).map(Box::as_mut)
    }

    pub(super) fn find(&self, key: &WorkKey, id: LeaseId) -> Option<&Lease> {
        self.get(key).filter(|lease| lease.id == id)
    }

    pub(super) fn find_mut(&mut self, key: &WorkKey, id: LeaseId) -> Option<&mut Lease> {
        self.get_mut(key).filter(|lease| lease.id == id)
    }

    pub(super) fn of_stream(&self, key: &WorkKey, stream: StreamId) -> Option<&Lease> {
        self.get(key).filter(|lease| lease.stream == stream)
    }

    pub(super) fn with_task_id(&self, instance: &str, task_id: i32) -> &[WorkKey] {
        self.by_task_id.get(&(instance.into(), task_id)).map_or(&[], Vec::as_slice)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (&WorkKey, &Lease)> {
        self.by_key.iter().map(|(key, lease)| (key, &**lease))
    }

    /// The activities and entity batches that workers have, without those of lost workers that cannot come back.
    pub(super) fn running(&self) -> impl Iterator<Item = (&WorkKey, &Lease)> {
        self.all().filter(|(key, lease)| is_running(key, lease))
    }

    pub(super) fn keys_where(
        &self,
        is_selected: impl Fn(&WorkKey, &Lease) -> bool,
    ) -> Vec<WorkKey> {
        self.all()
            .filter(|(key, lease)| is_selected(key, lease))
            .map(|(key, _)| key.clone())
            .collect()
    }

    pub(super) fn len(&self) -> usize {
        self.by_key.len()
    }

    pub(super) fn count(&self, kind: WorkKind) -> usize {
        self.counts[kind as usize]
    }

    /// Returns the lease of an item, and the work that the worker has received. `None` if no worker has the item.
    pub(crate) fn sent_work(&self, key: &WorkKey) -> Option<(LeaseId, LeasedWork)> {
        let lease = self.get(key)?;
        Some((lease.id, lease.work()?.clone()))
    }

    /// When this leader has sent an item. `None` if the lease has expired or comes from another leader.
    pub(crate) fn sent_at(&self, key: &WorkKey, id: LeaseId) -> Option<WallTime> {
        let lease = self.find(key, id)?;
        lease.delivery.as_ref()?.original.is_none().then_some(lease.run.sent.wall)
    }

    /// Returns this leader's id for the lease of an earlier leader ([`Delivery::original`]).
    pub(crate) fn imported(&self, key: &WorkKey, original: (u64, LeaseId)) -> Option<LeaseId> {
        let lease = self.get(key)?;
        (lease.delivery.as_ref()?.original == Some(original)).then_some(lease.id)
    }

    pub(super) fn mark_exported(&mut self, key: &WorkKey) {
        if let Some(Lease { delivery: Some(delivery), .. }) = self.get_mut(key) {
            delivery.is_exported = true;
        }
    }

    /// Lets the end of an item's lease free the item's permit. `to` is `None` for a lease of the previous leader. Returns
    /// false if there is no such lease.
    pub(crate) fn attach_permit(&mut self, key: &WorkKey, to: Option<&Assignment>) -> bool {
        let Some(lease) = self.get_mut(key) else { return false };
        let is_expected = match to {
            Some(to) => to.lease == lease.id && to.stream == lease.stream,
            None => lease.delivery.is_some(),
        };
        lease.has_permit |= is_expected;
        is_expected
    }

    pub(crate) fn take_span(&mut self, key: &WorkKey, id: LeaseId) -> Option<Box<OpenItemSpan>> {
        self.find_mut(key, id)?.span.take()
    }

    pub(super) fn check_invariants(&self) {
        let counts =
            WorkKind::ALL.map(|kind| self.all().filter(|(key, _)| key.kind() == kind).count());
        assert_eq!(self.counts, counts, "leases");
        let sent = self.all().filter_map(|(key, lease)| task_ids(key, lease.delivery.as_ref()?));
        assert_eq!(
            self.by_task_id.values().flatten().count(),
            sent.count(),
            "activities by task id"
        );
        self.expiries.check(self.all().map(|(key, lease)| (lease.expires, key)));
    }
}

fn is_running(key: &WorkKey, lease: &Lease) -> bool {
    key.kind() != WorkKind::Turn && lease.delivery.is_some() && lease.stream != NO_STREAM
}

fn task_ids(key: &WorkKey, delivery: &Delivery) -> Option<(Arc<str>, i32)> {
    let LeasedWork::Activity(activity) = &delivery.work else { return None };
    Some((key.instance().clone(), activity.task_id))
}
