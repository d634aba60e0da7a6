//! The leases of worker streams that have ended. A lease follows the worker, and not its stream.
//!
//! A worker often outlives its stream: it finishes its activities after `stop()`, or it opens a new stream. So it keeps
//! its activities and entity batches while its connection is open, and a new stream of the same worker takes them over.
//! Both have a time limit, because an item can be lost with the stream. Turns have no side effects, and are never kept.

use super::item::ItemState;
use super::lease::Lease;
use super::{HubQueue, NO_STREAM, StreamId, StreamOffer, WorkKey, WorkKind, nanos};

/// What the gateway knows about the worker of a stream that has ended. The default is a worker that may be dead.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StreamEnd {
    /// Whether the connection of the worker is open. The gateway reports the end again when the connection closes.
    pub(crate) is_connected: bool,
    /// Whether the worker has certainly received all items. A new stream then takes them over without a time limit.
    pub(crate) is_complete: bool,
}

/// A worker stream that has ended, and whose worker may still run items.
pub(super) struct EndedStream {
    /// See [`StreamOffer::worker`].
    worker: String,
    end: StreamEnd,
    /// Time limit for a worker that is alive, in nanoseconds since the Unix epoch.
    kept_until: i64,
    /// May contain items whose leases have ended.
    leases: Vec<WorkKey>,
}

impl EndedStream {
    /// Adds a lease of the previous leader. Returns false if the worker counts as lost.
    pub(super) fn import_lease(&mut self, key: &WorkKey) -> bool {
        self.leases.extend(self.end.is_connected.then(|| key.clone()));
        self.end.is_connected
    }
}

impl HubQueue {
    /// Adds a worker stream. It takes over the leases of earlier streams of its worker.
    pub(crate) fn open_stream(&mut self, id: StreamId, offer: StreamOffer) {
        self.streams.open(id, offer);
        self.take_over_leases();
    }

    /// Removes a worker stream whose gateway is lost. Results may be lost too, so no other stream takes over its leases.
    pub(crate) fn close_stream(&mut self, id: StreamId, now: i64) {
        self.streams.forget_worker(id);
        self.end_stream(id, StreamEnd::default(), now);
        self.ended_streams.remove(&id);
    }

    /// Removes a worker stream that has ended. Its leases remain for at least a grace period, because the worker may
    /// still send results (R1.42).
    pub(crate) fn end_stream(&mut self, id: StreamId, end: StreamEnd, now: i64) {
        let grace = self.times.grace_of(WorkKind::Activity);
        let mut ended = match (self.ended_streams.remove(&id), self.streams.get(id)) {
            (Some(ended), _) => ended,
            (None, Some(stream)) => EndedStream {
                worker: stream.worker.clone(),
                end,
                kept_until: now.saturating_add(nanos(self.times.live_worker.max(grace))),
                leases: self.remove_stream(id, now),
            },
            (None, None) => return,
        };
        ended.end.is_connected &= end.is_connected;
        for key in &ended.leases {
            let Some(lease) = self.lease_of_stream(key, id) else { continue };
            let until = match ended.end.is_connected {
                true => ended.kept_until,
                false => lease.expires.unwrap_or(i64::MAX).min(now.saturating_add(nanos(grace))),
            };
            self.set_grace(key, Some(until));
        }
        self.ended_streams.insert(id, ended);
        self.take_over_leases();
    }

    /// Removes an open stream. Returns the items that its worker may keep, and limits the leases of the others.
    fn remove_stream(&mut self, id: StreamId, now: i64) -> Vec<WorkKey> {
        let accepted = self.streams.get(id).map_or(0, |stream| stream.accepted);
        let mut kept = Vec::new();
        for key in self.streams.close(id) {
            let until = now.saturating_add(nanos(self.times.grace_of(key.kind())));
            let Some(lease) = self.lease_of_stream(&key, id) else { continue };
            let has_arrived = lease.work.is_some() && lease.delivery_number <= accepted;
            if has_arrived && key.kind() != WorkKind::Turn {
                kept.push(key);
            } else {
                lease.stream = NO_STREAM;
                self.limit_lease(&key, until);
            }
        }
        kept
    }

    /// Moves leases to the newer streams of their workers, and forgets ended streams that can have no leases any more.
    fn take_over_leases(&mut self) {
        for (id, mut ended) in std::mem::take(&mut self.ended_streams) {
            ended.leases.retain(|key| self.lease_of_stream(key, id).is_some());
            let newer =
                (!ended.leases.is_empty()).then(|| self.streams.newer_of(&ended.worker, id));
            if let Some(newer) = newer.flatten() {
                for key in std::mem::take(&mut ended.leases) {
                    if let Some(lease) = self.lease_of_stream(&key, id) {
                        (lease.stream, lease.delivery_number) = (newer, 0);
                    }
                    self.streams.take_over_lease(newer, &key);
                    self.set_grace(&key, None);
                    if !ended.end.is_complete {
                        self.limit_lease(&key, ended.kept_until);
                    }
                }
            }
            // A leader transfer can bring leases for a stream whose worker is connected.
            if ended.end.is_connected || !ended.leases.is_empty() {
                self.ended_streams.insert(id, ended);
            }
        }
    }

    fn lease_of_stream(&mut self, key: &WorkKey, stream: StreamId) -> Option<&mut Lease> {
        match self.items.get_mut(key) {
            Some(ItemState::Leased(lease)) if lease.stream == stream => Some(lease),
            _ => None,
        }
    }

    /// Makes the lease of an item expire at the time `until`, unless it expires earlier anyway.
    pub(crate) fn limit_lease(&mut self, key: &WorkKey, until: i64) {
        let Some(ItemState::Leased(lease)) = self.items.get_mut(key) else { return };
        lease.latest_end = Some(lease.latest_end.map_or(until, |latest| latest.min(until)));
        if lease.expires.is_none_or(|expires| expires > until) {
            self.set_expiry(key, Some(until));
        }
    }

    /// Like [`HubQueue::limit_lease`], but the next call replaces the time.
    fn set_grace(&mut self, key: &WorkKey, until: Option<i64>) {
        if let Some(ItemState::Leased(lease)) = self.items.get(key) {
            self.set_expiry(key, lease.latest_end.into_iter().chain(until).min());
        }
    }

    fn set_expiry(&mut self, key: &WorkKey, expires: Option<i64>) {
        let Some(ItemState::Leased(lease)) = self.items.get_mut(key) else { return };
        if let Some(old) = std::mem::replace(&mut lease.expires, expires) {
            self.deadlines.remove(&(old, key.clone()));
        }
        self.deadlines.extend(expires.map(|time| (time, key.clone())));
    }
}
