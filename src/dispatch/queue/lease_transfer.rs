//! Leases that move to the next leader of a partition. `dispatch/lease_transfer.rs` describes all steps.
//!
//! The old leader stops sending work items of the partition and exports its leases. The new leader imports the leases
//! as if it had created them.
//!
//! Each lease uses credit: the right to send one item to the worker. For a short time, the old leader keeps the credit
//! of exported leases and sends no other items with it. Otherwise a worker could receive more items than it requested.

use std::collections::BTreeSet;

use super::item::{ItemState, QueuedItem};
use super::lease::{Afterwards, Lease};
use super::lease_rules::after;
use super::{
    Arc, Duration, HubQueue, LeaseId, LeasedWork, NO_STREAM, Phase, ReadyKey, StreamId, WorkKey,
    WorkKind,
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
    /// The value of `remaining` if the worker opens a new stream.
    pub(crate) remaining_if_resumed: Option<i64>,
    /// Time since the item was sent, in nanoseconds.
    pub(crate) age: i64,
    /// The part of `age` in which the item may have waited inside its worker.
    pub(crate) queued: i64,
    /// How often the time for the item has doubled.
    pub(crate) timeouts: u32,
    /// See [`StreamOffer::worker`](super::StreamOffer::worker).
    pub(crate) worker: String,
    /// See [`HeldItems`](super::HeldItems).
    pub(crate) stream_number: u64,
    /// For how long the item has been in doubt, in nanoseconds.
    pub(crate) doubt_age: Option<i64>,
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
                lease.is_committing()
                    || !self.streams.has_arrived(lease.stream, lease.delivery_number)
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
        self.update_deadlines();
        let mut exported = Vec::new();
        for key in keys {
            let Some(ItemState::Leased(lease)) = self.items.get_mut(key) else { continue };
            let has_arrived = self.streams.has_arrived(lease.stream, lease.delivery_number);
            let may_fail = lease.is_committing() && key.kind() == WorkKind::Entity;
            if has_arrived && !may_fail && lease.work.is_some() && lease.parts.is_none() {
                lease.exported = true;
                if let Some(ItemState::Leased(lease)) = self.items.get(key) {
                    exported.extend(self.transferred(key, lease, run, now));
                }
            }
        }
        exported
    }

    /// Returns the leases of the running activities and entity batches, for a leader that follows without a transfer.
    pub(crate) fn copy_leases(&mut self, run: u64, now: i64) -> Vec<TransferredLease> {
        let (mut copies, mut names) = (Vec::new(), BTreeSet::new());
        for (key, lease) in self.running() {
            if self.streams.has_arrived(lease.stream, lease.delivery_number)
                && lease.afterwards != Afterwards::Obsolete
            {
                let copy = self.transferred(key, lease, run, now);
                copies.extend(
                    copy.map(|it| TransferredLease { doubt_age: it.doubt_age.or(Some(0)), ..it }),
                );
                names.insert((key.kind(), lease.name()));
            }
        }
        let names: Vec<_> = names.into_iter().map(|(kind, name)| (kind, name.to_owned())).collect();
        // A node that has just started knows no run times.
        names.iter().for_each(|(kind, name)| self.rules.run_times.share(*kind, name));
        copies
    }

    fn transferred(
        &self,
        key: &WorkKey,
        lease: &Lease,
        run: u64,
        now: i64,
    ) -> Option<TransferredLease> {
        let open = self.streams.get(lease.stream).map(|it| (&it.worker, it.held.stream_number));
        let ended =
            || self.ended_streams.get(&lease.stream).map(|it| (&it.worker, it.stream_number));
        let (worker, stream_number) = open.or_else(ended).unzip();
        let remaining = |end: i64| end.saturating_sub(now).max(0);
        let age = |start: i64| now.saturating_sub(start).max(0);
        // A new leader has seen no tokens yet, and would give a turn the longest lease.
        let latest_end =
            if key.kind() == WorkKind::Turn { lease.expires } else { lease.latest_end };
        Some(TransferredLease {
            work: lease.work.clone()?,
            original: lease.original.unwrap_or((run, lease.id)),
            stream: (lease.stream != NO_STREAM).then_some(lease.stream),
            remaining: lease.expires.map(remaining),
            remaining_if_resumed: latest_end.map(remaining),
            age: age(lease.begun),
            timeouts: lease.item.timeouts(),
            queued: lease.queued_until.saturating_sub(lease.begun),
            worker: worker.cloned().unwrap_or_default(),
            stream_number: stream_number.unwrap_or_default(),
            doubt_age: lease.phase.doubt().map(age),
        })
    }

    /// Frees credit that this leader has held back. `is_over(until, item)` selects it; `until` is the time at which the
    /// credit is due to be freed.
    pub(crate) fn release_retained_credit(&mut self, is_over: impl Fn(i64, &WorkKey) -> bool) {
        let is_over = |(until, key): &(i64, WorkKey), _: &mut _| is_over(*until, key);
        for ((_, key), stream) in self.retained_credit.extract_if(.., is_over) {
            self.streams.release(stream, &key);
        }
    }

    /// Adds a lease that this node has received from the previous leader. If its worker has no stream and opens none,
    /// the lease ends after the grace period. The queue must not contain the item yet.
    pub(crate) fn import_lease(
        &mut self,
        id: LeaseId,
        (key, class, since): (WorkKey, WorkClass, i64),
        transferred: TransferredLease,
        now: i64,
    ) {
        let may_be_running = self.may_be_running(key.kind(), since);
        let ready_key = Arc::new(ReadyKey { may_be_running, ..ReadyKey::new(class) });
        let age = self.new_age(since);
        let mut item = QueuedItem { ready_key, age, retry_history: None, may_have_run: true };
        if transferred.timeouts > 0 {
            item.retry_history_mut().timeouts = transferred.timeouts;
        }
        let owner = (transferred.stream, transferred.worker.as_str(), transferred.stream_number);
        let (stream, is_connected) = self.import_to_stream(&key, owner, id);
        let is_held =
            self.is_held((&key, transferred.original.1), stream, transferred.stream_number);
        // The worker may have lost the item with its earlier stream.
        let is_new_doubt = transferred.stream != Some(stream) || self.streams.is_doubted(stream);
        let doubt = transferred.doubt_age.map(|age| now.saturating_sub(age));
        let doubt = doubt.or_else(|| is_new_doubt.then_some(now)).filter(|_| is_held.is_none());
        let in_future = |time: i64| now.saturating_add(time);
        let until = transferred.remaining.map(in_future);
        let times = self.rules.times;
        let phase = if self.streams.get(stream).is_some() {
            Phase::open(doubt)
        } else if is_connected {
            Phase::Stopping { until: until.unwrap_or_else(|| after(now, times.live_worker)), doubt }
        } else {
            let grace = after(now, times.grace_of(key.kind()));
            Phase::Lost { until: until.map_or(grace, |until| until.min(grace)), doubt }
        };
        let [begun, sent] = [now, self.uptime].map(|it| it.saturating_sub(transferred.age));
        // `afterwards` is right even if new events have arrived for the item. When the worker's result is committed, the
        // engine reports the item as ready again.
        let mut lease = Lease {
            work: Some(transferred.work),
            original: Some(transferred.original),
            queued_until: begun.saturating_add(transferred.queued),
            latest_end: transferred.remaining_if_resumed.map(in_future),
            sent,
            last_progress: sent.saturating_add(transferred.queued),
            ..self.new_lease(id, item, stream, phase, begun)
        };
        if is_held == Some(false) {
            lease.limit(now);
        }
        self.add_lease(&key, lease);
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
