//! Leases that move to the next leader of a partition. `dispatch/lease_transfer.rs` describes all steps.
//!
//! The old leader stops sending work items of the partition and exports its leases. The new leader imports the leases
//! as if it had created them.

use std::collections::BTreeSet;
use std::time::Duration;

use durahub_engine::WorkClass;
use durahub_proto::peer::ChannelPosition;

use super::leases::{Afterwards, Delivery, Lease, WorkerState};
use super::streams::{ListWait, Listing, NO_STREAM};
use super::token::LeasedWork;
use super::waiting::ReadyKey;
use super::{Cause, HubQueue, LeaseId, StreamId, WallTime, WorkKey, WorkKind};

/// A lease that moves to the next leader. It has durations instead of times, because each node has its own clocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TransferredLease {
    pub(crate) work: LeasedWork,
    /// The `boot_id` and `lease` fields of the worker's completion token. They stay the same across transfers.
    pub(crate) original: (u64, LeaseId),
    /// The worker stream that has the item. `None` if its worker counts as lost.
    pub(crate) stream: Option<StreamId>,
    /// `None` if the lease lasts as long as the worker stream.
    pub(crate) remaining: Option<Duration>,
    /// The value of `remaining` if the worker opens a new stream.
    pub(crate) remaining_if_resumed: Option<Duration>,
    /// Time since the item was sent.
    pub(crate) age: Duration,
    /// The part of `age` in which the item may have waited inside its worker.
    pub(crate) queued: Duration,
    pub(crate) lease_doublings: u32,
    /// See [`StreamOffer::worker`](super::StreamOffer::worker).
    pub(crate) worker: String,
    /// See [`HeldItems`](super::HeldItems).
    pub(crate) stream_number: u64,
    /// For how long the item has been in doubt.
    pub(crate) doubt_age: Option<Duration>,
    /// See [`transit`](super::transit).
    pub(crate) transit: Option<ChannelPosition>,
}

impl HubQueue {
    /// Stops sending the items of a partition before a leader transfer. `is_affected` selects the items by instance id.
    /// Returns the items that workers have.
    pub(crate) fn pause_partition(&mut self, is_affected: impl Fn(&str) -> bool) -> Vec<WorkKey> {
        // If the transfer fails, an abandoned item must still wait until its pause is over.
        self.waiting
            .remove_where(|key, item| is_affected(key.instance()) && item.paused_until().is_none());
        let mut sent = Vec::new();
        for key in self.leases.keys_where(|key, _| is_affected(key.instance())) {
            match self.leases.get(&key) {
                // The message is being built. Without the lease, `begin_delivery` refuses to send it.
                Some(Lease { id, delivery: None, .. }) => {
                    self.end_delivery(&key, *id, Cause::Withdrawn)
                }
                _ => sent.push(key),
            }
        }
        sent
    }

    /// Removes all items of a partition that this node no longer leads.
    pub(crate) fn forget_partition(&mut self, is_affected: impl Fn(&str) -> bool) {
        self.waiting.remove_where(|key, _| is_affected(key.instance()));
        for key in self.pause_partition(is_affected) {
            if let Some(lease) = self.leases.get(&key) {
                self.end_delivery(&key, lease.id, Cause::Moved);
            }
        }
    }

    /// Whether any of these items is still in transit to its worker, or its completion is being committed.
    pub(crate) fn has_unsettled(&self, keys: &[WorkKey]) -> bool {
        let mut leases = keys.iter().filter_map(|key| self.leases.get(key));
        leases.any(|lease| lease.is_committing() || self.streams.is_in_transit(lease))
    }

    /// Returns the leases for the next leader. `boot_id` identifies this node.
    pub(crate) fn export_leases(
        &mut self,
        keys: &[WorkKey],
        boot_id: u64,
    ) -> Vec<TransferredLease> {
        self.update_deadlines();
        let mut exported = Vec::new();
        for key in keys {
            let Some(lease) = self.leases.get(key) else { continue };
            // Only this leader has the first parts of the completion (R3.68).
            if self.parts.get(key).is_some() {
                continue;
            }
            // A batch can fail as a whole, and the next leader must then send it again. Other leases move even during
            // their commit, because a worker may repeat its result without a token (R3.44).
            if lease.is_committing() && key.kind() == WorkKind::Entity {
                continue;
            }
            if let Some(transferred) = self.transferred(key, lease, boot_id) {
                exported.push(transferred);
                self.leases.mark_exported(key);
            }
        }
        exported
    }

    /// Returns the leases of the running activities and entity batches, for a leader that follows without a transfer.
    pub(crate) fn copy_leases(&mut self, boot_id: u64) -> Vec<TransferredLease> {
        let mut copies = Vec::new();
        let mut names = BTreeSet::new();
        for (key, lease) in self.leases.running() {
            // An item in transit is probably lost together with this leader.
            if lease.afterwards != Afterwards::Obsolete
                && !self.streams.is_in_transit(lease)
                && let Some(mut copy) = self.transferred(key, lease, boot_id)
            {
                // The result may be lost together with this leader.
                copy.doubt_age.get_or_insert_default();
                copies.push(copy);
                names.insert((key.kind(), lease.item.name()));
            }
        }
        // A node that has just started knows no run times.
        names.into_iter().for_each(|(kind, name)| self.rules.run_times.share(kind, name));
        copies
    }

    /// `None` if the item was not sent.
    fn transferred(&self, key: &WorkKey, lease: &Lease, boot_id: u64) -> Option<TransferredLease> {
        let now = self.now.uptime;
        let delivery = lease.delivery.as_ref()?;
        let worker = self.streams.worker(lease.stream);
        // A new leader has seen no tokens yet, and would give a turn the longest lease.
        let mut latest_end =
            if key.kind() == WorkKind::Turn { lease.expires() } else { lease.latest_end };
        let mut doubted_since = lease.doubted_since;
        // An item in transit will probably arrive, but the next leader may not learn of its loss.
        if self.streams.is_in_transit(lease) {
            doubted_since.get_or_insert(now);
            // The lease of an activity replaces the time at which it is overdue, and may last for days.
            if self.rules.activity_lease(key.kind(), lease.item.name()).is_some() {
                let limit = now + self.rules.times.live_worker;
                latest_end = Some(latest_end.map_or(limit, |end| end.min(limit)));
            }
        }
        Some(TransferredLease {
            work: delivery.work.clone(),
            original: delivery.original.unwrap_or((boot_id, lease.id)),
            stream: (lease.stream != NO_STREAM).then_some(lease.stream),
            remaining: lease.expires().map(|end| end.since(now)),
            remaining_if_resumed: latest_end.map(|end| end.since(now)),
            age: now.since(lease.sent()),
            queued: lease.run.likely_start.since(lease.sent()),
            lease_doublings: lease.item.earlier().lease_doublings,
            worker: worker.map(|it| it.name.clone()).unwrap_or_default(),
            stream_number: worker.map_or(0, |it| it.stream_number),
            doubt_age: doubted_since.map(|since| now.since(since)),
            transit: self.streams.transit_of(lease),
        })
    }

    /// Returns a lease for each item that a worker has listed recently. A new leader needs them, because the previous
    /// one has not reported its last leases.
    pub(crate) fn listed_leases(&self) -> Vec<TransferredLease> {
        let mut leases = Vec::new();
        for stream in self.streams.with_recent_list(self.now.uptime) {
            leases.extend(stream.held.running_work().into_iter().map(|(original, work)| {
                TransferredLease {
                    work: work.clone(),
                    original,
                    stream: Some(stream.id),
                    remaining: None,
                    remaining_if_resumed: None,
                    age: Duration::ZERO,
                    queued: Duration::ZERO,
                    lease_doublings: 0,
                    worker: stream.worker.name.clone(),
                    stream_number: stream.worker.stream_number,
                    doubt_age: (!stream.held.is_renewed).then_some(Duration::ZERO),
                    transit: None,
                }
            }));
        }
        leases
    }

    /// Begins a [`ListWait`].
    pub(crate) fn wait_for_lists(&mut self, node_start: WallTime) {
        self.streams.list_wait = Some(ListWait::new(node_start, self.now.uptime));
    }

    /// Adds a lease of the previous leader under the new id `id`. The queue must not contain the item yet.
    ///
    /// The item may have new work. That needs no mark, because the commit of the worker's result reports it again.
    pub(crate) fn import_lease(
        &mut self,
        id: LeaseId,
        class: WorkClass,
        since: WallTime,
        old: TransferredLease,
    ) {
        let now = self.now.uptime;
        let key = old.work.key();
        let mut item = self.new_item(key.kind(), ReadyKey::new(class), since);
        if old.lease_doublings > 0 {
            item.earlier_mut().lease_doublings = old.lease_doublings;
        }
        let stream = self.streams.place_imported(&key, &old, id);
        let mut lease = Lease::new(id, item, stream, self.now.moved_to(now - old.age));
        lease.run.likely_start = lease.sent() + old.queued;
        lease.latest_end = old.remaining_if_resumed.map(|time| now + time);
        lease.doubted_since = old.doubt_age.map(|age| now - age);

        let times = self.rules.times;
        lease.worker_state = if self.streams.get(stream).is_some() {
            WorkerState::Running
        } else if self.streams.is_stopping(stream) {
            WorkerState::Stopping { until: now + old.remaining.unwrap_or(times.live_worker) }
        } else {
            let grace = times.grace_of(key.kind());
            WorkerState::Lost { until: now + old.remaining.unwrap_or(grace).min(grace) }
        };
        match self.streams.listing(stream, old.stream_number, &key, old.original.1) {
            Listing::Held => lease.doubted_since = None,
            Listing::Missing => lease.limit(now),
            // The worker may have lost the item with its earlier stream.
            Listing::Unknown if old.stream != Some(stream) => lease.doubt(now),
            Listing::Unknown if self.streams.may_be_unread(stream) => lease.doubt(now),
            Listing::Unknown => {}
        }
        self.leases.insert(&key, lease, &self.rules);
        let transit = old.transit.filter(|_| old.stream == Some(stream));
        let delivery = Delivery { transit, ..Delivery::earlier(old.work, old.original) };
        self.leases.deliver(&key, delivery, None);
        self.resend_if_lost(&key);
    }
}
