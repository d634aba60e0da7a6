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
    pub(super) worker: String,
    /// See [`HeldItems`](super::HeldItems).
    pub(super) stream_number: u64,
    /// Only a stream with a higher id takes over the leases.
    id: StreamId,
    end: StreamEnd,
    /// Time limit for a worker that is alive, in nanoseconds since the Unix epoch.
    kept_until: i64,
    /// May contain items whose leases have ended.
    pub(super) leases: Vec<WorkKey>,
}

/// The end of a stream whose gateway is lost. Its leases need no time limit, because they are in doubt.
const LOST_GATEWAY: StreamEnd = StreamEnd { is_connected: false, is_complete: true };

impl HubQueue {
    /// Adds a worker stream. It takes over the leases of earlier streams of its worker.
    pub(crate) fn open_stream(&mut self, id: StreamId, mut offer: StreamOffer, now: i64) {
        offer.held.received = now;
        if self.end_earlier_streams(&offer, now) {
            self.streams.open(id, offer);
            self.take_over_leases(now);
            self.restore_held_activities(id, now);
        }
    }

    /// Removes a worker stream whose gateway is lost. Results may be lost too, so its leases are in doubt.
    pub(crate) fn close_stream(&mut self, id: StreamId, now: i64) {
        let open = self.streams.get(id).into_iter().flat_map(|it| it.work_with_side_effects());
        let ended = self.ended_streams.get(&id).into_iter().flat_map(|it| &it.leases);
        for key in open.chain(ended).cloned().collect::<Vec<_>>() {
            if let Some(lease) = self.lease_of_stream(&key, id) {
                lease.is_in_doubt = true;
            }
        }
        self.end_stream(id, LOST_GATEWAY, now);
    }

    /// Finds the stream for a lease of the previous leader: its own stream, another stream of its worker, or an ended
    /// stream that waits for the worker. `unused_id` becomes the id of the latter if necessary. Returns the stream, and
    /// whether the worker is connected.
    pub(super) fn import_to_stream(
        &mut self,
        key: &WorkKey,
        (stream, worker, stream_number): (Option<StreamId>, &str, u64),
        unused_id: StreamId,
    ) -> (StreamId, bool) {
        let stream = stream.unwrap_or(NO_STREAM);
        if let Some(ended) = self.ended_streams.get_mut(&stream).filter(|it| it.end.is_connected) {
            ended.leases.push(key.clone());
            return (stream, true);
        }
        let worker = if key.kind() == WorkKind::Turn { "" } else { worker };
        let streams = [Some(stream), self.streams.newer_of(worker, NO_STREAM)];
        if let Some(open) =
            streams.into_iter().flatten().find(|id| self.streams.import_lease(*id, key))
        {
            return (open, true);
        }
        if worker.is_empty() {
            return (NO_STREAM, false);
        }
        let waiting = self.ended_streams.iter().find(|(_, it)| {
            it.id == NO_STREAM && it.worker == worker && it.stream_number == stream_number
        });
        let id = waiting.map_or(unused_id, |(id, _)| *id);
        let ended = self.ended_streams.entry(id).or_insert_with(|| EndedStream {
            worker: worker.to_owned(),
            stream_number,
            id: NO_STREAM,
            end: LOST_GATEWAY,
            kept_until: i64::MAX,
            leases: Vec::new(),
        });
        ended.leases.push(key.clone());
        (id, false)
    }

    /// Removes a worker stream that has ended. Its leases remain for at least a grace period, because the worker may
    /// still send results (R1.42).
    pub(crate) fn end_stream(&mut self, id: StreamId, end: StreamEnd, now: i64) {
        let grace = self.times.grace_of(WorkKind::Activity);
        let mut ended = match (self.ended_streams.remove(&id), self.streams.get(id)) {
            (Some(ended), _) => ended,
            (None, Some(stream)) => EndedStream {
                worker: stream.worker.clone(),
                stream_number: stream.held.stream_number,
                id,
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
        self.take_over_leases(now);
    }

    /// Removes an open stream. Returns the items that its worker may keep, and limits the leases of the others.
    fn remove_stream(&mut self, id: StreamId, now: i64) -> Vec<WorkKey> {
        // The gateway reports late which items have arrived. If the worker lists its items, this list decides.
        let accepted = self.streams.get(id).map_or(0, |stream| match stream.held.stream_number {
            0 => stream.accepted,
            _ => u64::MAX,
        });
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
    fn take_over_leases(&mut self, now: i64) {
        for (id, mut ended) in std::mem::take(&mut self.ended_streams) {
            ended.leases.retain(|key| self.lease_of_stream(key, id).is_some());
            let newer =
                (!ended.leases.is_empty()).then(|| self.streams.newer_of(&ended.worker, ended.id));
            if let Some(newer) = newer.flatten() {
                for key in std::mem::take(&mut ended.leases) {
                    let is_held = self.is_held(&key, newer, ended.stream_number);
                    if let Some(lease) = self.lease_of_stream(&key, id) {
                        (lease.stream, lease.delivery_number) = (newer, 0);
                        lease.is_in_doubt &= is_held.is_none();
                    }
                    self.streams.take_over_lease(newer, &key);
                    self.set_grace(&key, None);
                    match is_held {
                        Some(false) => self.limit_lease(&key, now),
                        None if !ended.end.is_complete => self.limit_lease(&key, ended.kept_until),
                        _ => {}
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
    pub(super) fn set_grace(&mut self, key: &WorkKey, until: Option<i64>) {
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
