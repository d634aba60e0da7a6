//! Leases that move to the next leader of a partition. `dispatch/lease_transfer.rs` describes all steps.
//!
//! The old leader stops sending work items of the partition and exports its leases. The new leader imports the leases
//! as if it had created them.
//!
//! Each lease uses credit: the right to send one item to the worker. For a short time, the old leader keeps the credit
//! of exported leases and sends no other items with it. Otherwise a worker could receive more items than it requested.

use super::item::{ItemState, QueuedItem};
use super::{
    Arc, Duration, HubQueue, LeaseId, LeasedWork, NO_STREAM, ReadyKey, StreamId, WorkKey, WorkKind,
    lease_mut, nanos,
};
use crate::engine::WorkClass;

/// How long the old leader keeps the credit of exported leases. In this time, the new leader can read its rows and
/// notify the gateways.
pub(super) const RETAIN_CREDIT_TIME: Duration = Duration::from_secs(2);

/// A lease that moves to the next leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TransferredLease {
    pub(crate) work: LeasedWork,
    /// The `run` and `lease` fields of the worker's completion token. They stay the same across transfers.
    pub(crate) original: (u64, LeaseId),
    /// The worker stream that has the item. `None` if its worker counts as lost.
    pub(crate) stream: Option<StreamId>,
    /// Remaining time of the lease in nanoseconds. `None` if the lease lasts as long as the worker stream.
    pub(crate) remaining: Option<i64>,
}

impl HubQueue {
    /// Stops sending the items of a partition before a leader transfer. `is_affected` selects the items by instance id.
    /// Removes them from the queue, except those that are delayed or already sent. Returns the sent items.
    pub(crate) fn pause_partition(
        &mut self,
        is_affected: impl Fn(&str) -> bool,
        now: i64,
    ) -> Vec<WorkKey> {
        let mut sent = Vec::new();
        for key in self.keys_of(is_affected) {
            match self.items.get(&key) {
                Some(ItemState::Leased(lease)) if lease.work.is_some() => sent.push(key),
                // If the transfer fails, an abandoned item must still wait until its delay is over.
                Some(ItemState::Delayed(_)) => {}
                Some(ItemState::Ready(item)) if item.retry_at().is_some() => {}
                // This item has not been sent. If its message is being built, removing the item also removes its lease,
                // so `begin_delivery` refuses to send it.
                _ => self.remove_item(key, now),
            }
        }
        sent
    }

    /// Whether any of these items is still in transit to the connection of its worker, or its completion is being
    /// committed.
    pub(crate) fn has_unsettled(&self, keys: &[WorkKey]) -> bool {
        keys.iter().any(|key| match self.items.get(key) {
            Some(ItemState::Leased(lease)) => {
                lease.completing || !self.streams.has_arrived(lease.stream, lease.delivery_number)
            }
            _ => false,
        })
    }

    /// Returns the leases for the next leader. These leases are excluded:
    ///
    /// - leases of items that a worker may not have received;
    /// - leases with parts of an unfinished completion, because only this leader has these parts (R3.68);
    /// - leases of entity batches whose completion is being committed. Such a batch can fail as a whole, and then the
    ///   next leader must send it again.
    ///
    /// Turns and activities cannot fail in this way. Their leases are included even while a completion is being
    /// committed. The next leader needs them if a worker sends the completion again without a token (R3.44).
    pub(crate) fn export_leases(
        &mut self,
        keys: &[WorkKey],
        run: u64,
        now: i64,
    ) -> Vec<TransferredLease> {
        let mut exported = Vec::new();
        for key in keys {
            let Some(ItemState::Leased(lease)) = self.items.get_mut(key) else { continue };
            let has_arrived = self.streams.has_arrived(lease.stream, lease.delivery_number);
            let may_fail = lease.completing && key.kind() == WorkKind::Entity;
            let (Some(work), true, None) = (&lease.work, has_arrived && !may_fail, &lease.parts)
            else {
                continue;
            };
            lease.exported = true;
            exported.push(TransferredLease {
                work: work.clone(),
                original: lease.original.unwrap_or((run, lease.id)),
                stream: (lease.stream != NO_STREAM).then_some(lease.stream),
                remaining: lease.expires.map(|expires| expires.saturating_sub(now).max(0)),
            });
        }
        exported
    }

    /// Frees credit that this leader has held back for exported leases. `is_over(until, instance_id)` selects the
    /// leases; `until` is the time at which their credit is due to be freed.
    pub(crate) fn release_retained_credit(&mut self, is_over: impl Fn(i64, &str) -> bool) {
        let is_over = |(until, key): &(i64, WorkKey), _: &mut _| is_over(*until, key.instance());
        for ((_, key), stream) in self.retained_credit.extract_if(.., is_over) {
            self.streams.release(stream, &key);
        }
    }

    /// Adds a lease that this node has received from the previous leader. If this node does not know the worker stream,
    /// the lease ends after the grace period. The queue must not contain the item yet.
    pub(crate) fn import_lease(
        &mut self,
        id: LeaseId,
        (key, class, since): (WorkKey, WorkClass, i64),
        transferred: TransferredLease,
        now: i64,
    ) {
        let (age, ready_key) = (self.new_age(since), Arc::new(ReadyKey::new(class)));
        let item = QueuedItem { ready_key, age, retry_history: None };
        let stream = transferred.stream.filter(|stream| match self.ended_streams.get_mut(stream) {
            Some(ended) => ended.import_lease(&key),
            None => self.streams.import_lease(*stream, &key),
        });
        self.add_lease(key.clone(), item, stream.unwrap_or(NO_STREAM), id, now);
        if let LeasedWork::Activity(activity) = &transferred.work {
            self.outstanding_activities.add(&key, activity.task_id);
        }
        if let Some(lease) = lease_mut(&mut self.items, &key, id) {
            // `requeue` can stay false even if new events have arrived for the item. When the worker's result is
            // committed, the engine reports the item as ready again.
            (lease.work, lease.original) = (Some(transferred.work), Some(transferred.original));
        }
        let grace = stream.is_none().then(|| nanos(self.times.grace_of(key.kind())));
        if let Some(remaining) = transferred.remaining.into_iter().chain(grace).min() {
            self.limit_lease(&key, now.saturating_add(remaining));
        }
    }

    /// Returns this leader's id for a lease from an earlier leader. `original` holds the `run` and `lease` fields of
    /// the worker's completion token.
    pub(crate) fn imported_lease(
        &self,
        key: &WorkKey,
        original: (u64, LeaseId),
    ) -> Option<LeaseId> {
        match self.items.get(key)? {
            ItemState::Leased(lease) => (lease.original == Some(original)).then_some(lease.id),
            ItemState::Ready(_) | ItemState::Delayed(_) => None,
        }
    }
}
