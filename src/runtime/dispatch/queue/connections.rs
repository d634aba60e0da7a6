//! Workers that come and go. A lease follows the worker, and not its stream.
//!
//! A worker often outlives its stream: it finishes its activities after `stop()`, or it opens a new stream. So it keeps
//! its activities and entity batches while its connection is open, and a new stream of the same worker takes them over.
//! Turns have no side effects, and are never kept.
//!
//! The end of a stream can lose items and results. So the items that a new stream takes over are in doubt, unless the worker
//! [lists them](super::HeldItems). While the connection stays open, no result is lost, and only the last items are in doubt.

use std::time::Duration;

use super::leases::{Afterwards, Delivery, Lease, WorkerState};
use super::streams::{Listing, Takeover};
use super::suspects::Exit;
use super::{Event, HubQueue, StreamEnd, StreamId, StreamOffer, Uptime, WorkKey, WorkKind};

/// An item counts as on its way to the worker's code for this time.
const TRANSIT_TIME: Duration = Duration::from_secs(5);

impl HubQueue {
    /// Adds a worker stream. It takes over the leases of earlier streams of its worker.
    pub(crate) fn open_stream(&mut self, id: StreamId, offer: StreamOffer) {
        let numbered = self.streams.numbered_streams_of(&offer);
        for (other, number) in &numbered {
            // The connection of an earlier stream may be broken without a sign.
            if *number < offer.held.stream_number {
                self.end_stream(*other, StreamEnd::default());
            }
        }
        // Two gateways can announce the streams of one worker in the wrong order.
        if numbered.iter().any(|(_, number)| *number > offer.held.stream_number) {
            return;
        }
        self.streams.open(id, offer, self.now.uptime);
        self.streams.has_trial_news |= !self.suspects.is_empty();
        for older in self.streams.mark_older_as_unread(id, self.now.uptime) {
            self.doubt_leases(older);
        }
        self.take_over_leases();
        self.restore_listed_items(id);
    }

    /// Assumes until this time that each name has a worker (R4.31, R10.17).
    pub(crate) fn wait_for_names(&mut self, until: Uptime) {
        self.streams.stated_names.wait_for_returning_workers(until);
    }

    /// Removes a worker stream whose gateway is lost. Results may be lost too, so its leases are in doubt.
    pub(crate) fn close_stream(&mut self, id: StreamId) {
        self.doubt_leases(id);
        self.end_stream(id, StreamEnd::LOST_GATEWAY);
    }

    /// Removes a worker stream that has ended. Its leases remain for at least a grace period, because the worker may
    /// still send results (R1.42). A second call reports that the connection has closed too.
    pub(crate) fn end_stream(&mut self, id: StreamId, end: StreamEnd) {
        self.streams.update_starts(&mut self.leases);
        self.remove_open_stream(id, end);
        if !end.is_connected && self.streams.disconnect(id) {
            let until = self.now.uptime + self.rules.times.grace_of(WorkKind::Activity);
            for key in self.streams.leased_items(id, &self.leases) {
                self.leases.change(&key, &self.rules, |lease| lease.lose_worker(until));
            }
        }
        self.take_over_leases();
    }

    fn doubt_leases(&mut self, stream: StreamId) {
        for key in self.streams.leased_items(stream, &self.leases) {
            self.leases.change(&key, &self.rules, |lease| lease.doubt(self.now.uptime));
        }
    }

    fn remove_open_stream(&mut self, id: StreamId, end: StreamEnd) {
        let now = self.now.uptime;
        let times = self.rules.times;
        let kept_until = now + times.live_worker.max(times.grace_of(WorkKind::Activity));
        let Some(stream) = self.streams.get(id) else { return };
        let mut longest_run = Duration::ZERO;
        for key in self.streams.leased_items(id, &self.leases) {
            self.leases.change(&key, &self.rules, |lease| {
                longest_run =
                    longest_run.max(self.rules.allowed_time(key.kind(), lease.item.name()));
                if let (Some(exit), Some(_)) = (end.exit, &lease.delivery) {
                    lease.exit = Some(Box::new(Exit::new(lease, exit, &self.streams, now)));
                }
                if key.kind() == WorkKind::Turn || !stream.may_have_delivered(lease) {
                    return lease.leave_worker(now + times.grace_of(key.kind()));
                }
                if !end.is_complete && now < lease.sent() + TRANSIT_TIME {
                    lease.doubt(now);
                }
                lease.worker_state = WorkerState::Stopping { until: kept_until };
            });
        }
        self.streams.close(id, end, kept_until, longest_run, now);
    }

    /// Moves the leases of ended streams to the newer streams of their workers.
    fn take_over_leases(&mut self) {
        self.streams.update_starts(&mut self.leases);
        for takeover in self.streams.find_takeovers(&self.leases) {
            for key in &takeover.leases {
                self.take_over_lease(key, &takeover);
            }
        }
    }

    fn take_over_lease(&mut self, key: &WorkKey, takeover: &Takeover) {
        let Takeover { newer, stream_number, is_complete, kept_until, .. } = *takeover;
        let now = self.now.uptime;
        self.leases.change(key, &self.rules, |lease| {
            // The worker has survived the end of its stream, so the item has not crashed it.
            lease.exit = None;
            match self.streams.listing(newer, stream_number, key, lease.id_in_token()) {
                Listing::Missing => return lease.leave_worker(now),
                Listing::Held => lease.doubted_since = None,
                Listing::Unknown if is_complete => {}
                Listing::Unknown => {
                    lease.doubt(now);
                    // The lease of an activity replaces the time at which it is overdue, and may last for days.
                    if self.rules.activity_lease(key.kind(), lease.item.name()).is_some() {
                        lease.limit(kept_until);
                    }
                }
            }
            lease.resume_on(newer);
            self.streams.take_over_lease(newer, key);
        });
    }

    /// Leases the waiting items that a worker has listed to its stream. Their leases have ended during a long outage,
    /// or with a restart, but the worker still runs them.
    fn restore_listed_items(&mut self, stream: StreamId) {
        let Some(held) = self.streams.get(stream).map(|it| it.held.clone()) else { return };
        for (original, work) in held.running_work() {
            let key = work.key();
            // The worker has refused the item since it made its list.
            if self.waiting.get(&key).is_some_and(|item| item.earlier().was_returned()) {
                continue;
            }
            let Some(item) = self.waiting.remove(&key) else { continue };
            let mut lease = Lease::new(original.1, item, stream, self.now);
            if !held.is_renewed {
                lease.doubt(self.now.uptime);
            }
            // The batch may just have been committed, and the entity be ready because of later operations.
            if key.kind() == WorkKind::Entity {
                lease.afterwards = Afterwards::NewWork;
            }
            self.events.push(Event::RestoredLease(lease.id, work.clone()));
            self.streams.take_over_lease(stream, &key);
            self.leases.insert(&key, lease, &self.rules);
            self.leases.deliver(&key, Delivery::earlier(work.clone(), original), None);
        }
    }

    pub(super) fn end_list_wait_if_due(&mut self) {
        let now = self.now.uptime;
        if self.streams.list_wait.take_if(|wait| wait.until <= now).is_some() {
            // A list may have arrived while the leader was adding its items.
            let streams: Vec<_> = self.streams.with_recent_list(now).map(|it| it.id).collect();
            streams.into_iter().for_each(|stream| self.restore_listed_items(stream));
        }
    }
}
