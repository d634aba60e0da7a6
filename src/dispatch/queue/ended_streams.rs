//! The leases of worker streams that have ended. A lease follows the worker, and not its stream.
//!
//! A worker often outlives its stream: it finishes its activities after `stop()`, or it opens a new stream. So it keeps
//! its activities and entity batches while its connection is open, and a new stream of the same worker takes them over.
//! Turns have no side effects, and are never kept.
//!
//! The end of a stream can lose items and results. So the items that a new stream takes over are in doubt. While the
//! connection stays open, no result is lost, and only the last items are in doubt.

use std::time::Duration;

use durahub_proto::peer::WorkerExit;

use super::lease_rules::after;
use super::phase::PhaseChange;
use super::{HubQueue, NO_STREAM, StreamId, StreamOffer, WorkKey, WorkKind};

/// An item counts as on its way to the worker's code for this time.
const TRANSIT_TIME: Duration = Duration::from_secs(5);

/// What the gateway knows about the worker of a stream that has ended. The default is a worker that may be dead.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StreamEnd {
    /// Whether the connection of the worker is open. The gateway reports the end again when the connection closes.
    pub(crate) is_connected: bool,
    /// Whether the worker has certainly received all items, and can send all results. They are then not in doubt.
    pub(crate) is_complete: bool,
    /// Set if the worker has ended the stream, and not the gateway.
    pub(crate) exit: Option<WorkerExit>,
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

/// The end of a stream whose gateway is lost. Its leases are in doubt already.
const LOST_GATEWAY: StreamEnd = StreamEnd { is_connected: false, is_complete: true, exit: None };

impl HubQueue {
    /// Adds a worker stream. It takes over the leases of earlier streams of its worker.
    pub(crate) fn open_stream(&mut self, id: StreamId, mut offer: StreamOffer, now: i64) {
        offer.held.received = now;
        if self.end_earlier_streams(&offer, now) {
            self.streams.open(id, offer);
            self.streams.get_mut(id).into_iter().for_each(|it| it.answers.last = self.uptime);
            self.has_trial_news |= !self.suspects.keys.is_empty();
            self.doubt_older_streams(id, now);
            self.take_over_leases(now);
            self.restore_held_items(id, now);
        }
    }

    /// Removes a worker stream whose gateway is lost. Results may be lost too, so its leases are in doubt.
    pub(crate) fn close_stream(&mut self, id: StreamId, now: i64) {
        let open = self.streams.get(id).into_iter().flat_map(|it| it.work_with_side_effects());
        let ended = self.ended_streams.get(&id).into_iter().flat_map(|it| &it.leases);
        for key in open.chain(ended).cloned().collect::<Vec<_>>() {
            self.change_phase(&key, id, PhaseChange::Doubted { now });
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
        let Some(mut ended) =
            self.ended_streams.remove(&id).or_else(|| self.remove_stream(id, end, now))
        else {
            return;
        };
        ended.end.is_connected &= end.is_connected;
        if !ended.end.is_connected {
            let until = after(now, self.rules.times.grace_of(WorkKind::Activity));
            for key in &ended.leases {
                self.change_phase(key, id, PhaseChange::WorkerLost { until });
            }
        }
        self.ended_streams.insert(id, ended);
        self.take_over_leases(now);
    }

    /// Removes an open stream. The result has the items that its worker may keep.
    fn remove_stream(&mut self, id: StreamId, end: StreamEnd, now: i64) -> Option<EndedStream> {
        end.exit.into_iter().for_each(|exit| self.record_exit(id, exit, now));
        self.retained_credit.retain(|_, stream| *stream != id);
        let (stream, times) = (self.streams.get(id)?, self.rules.times);
        let (worker, stream_number) = (stream.worker.clone(), stream.held.stream_number);
        // The gateway reports late which items have arrived. If the worker lists its items, this list decides.
        let accepted = if stream_number == 0 { stream.accepted } else { u64::MAX };
        let kept_until = after(now, times.live_worker.max(times.grace_of(WorkKind::Activity)));
        let mut leases = Vec::new();
        for key in self.streams.close(id) {
            let Some(lease) = self.lease_of_stream(&key, id) else { continue };
            let has_arrived = lease.work.is_some() && lease.delivery_number <= accepted;
            if !has_arrived || key.kind() == WorkKind::Turn {
                self.lose_lease(&key, after(now, times.grace_of(key.kind())));
                continue;
            }
            if !end.is_complete && now < after(lease.begun, TRANSIT_TIME) {
                self.change_phase(&key, id, PhaseChange::Doubted { now });
            }
            self.change_phase(&key, id, PhaseChange::StreamEnded { until: kept_until });
            leases.push(key);
        }
        Some(EndedStream { worker, stream_number, id, end, kept_until, leases })
    }

    /// Lets a lease end at the time `until`, even if its worker comes back.
    fn lose_lease(&mut self, key: &WorkKey, until: i64) {
        self.change_lease(key, |lease| {
            lease.stream = NO_STREAM;
            lease.phase = lease.phase.after(PhaseChange::WorkerLost { until });
        });
    }

    /// Moves leases to the newer streams of their workers, and forgets ended streams that can have no leases any more.
    fn take_over_leases(&mut self, now: i64) {
        self.apply_progress();
        for (id, mut ended) in std::mem::take(&mut self.ended_streams) {
            ended.leases.retain(|key| self.lease_of_stream(key, id).is_some());
            let newer =
                (!ended.leases.is_empty()).then(|| self.streams.newer_of(&ended.worker, ended.id));
            if let Some(newer) = newer.flatten() {
                for key in std::mem::take(&mut ended.leases) {
                    self.take_over_lease(&key, (id, &ended), newer, now);
                }
            }
            // A leader transfer can bring leases for a stream whose worker is connected.
            if ended.end.is_connected || !ended.leases.is_empty() {
                self.ended_streams.insert(id, ended);
            }
        }
    }

    fn take_over_lease(
        &mut self,
        key: &WorkKey,
        (id, ended): (StreamId, &EndedStream),
        newer: StreamId,
        now: i64,
    ) {
        // The worker has survived the end of its stream.
        self.change_lease(key, |lease| lease.exit = None);
        let Some(lease) = self.lease_of_stream(key, id) else { return };
        let is_held = self.is_held((key, lease.id_in_token()), newer, ended.stream_number);
        if is_held == Some(false) {
            return self.lose_lease(key, now);
        }
        let has_lease = self.rules.activity_lease(key.kind(), lease).is_some();
        self.streams.take_over_lease(newer, key);
        self.change_lease(key, |lease| {
            (lease.stream, lease.delivery_number) = (newer, 0);
            if is_held.is_some() {
                lease.phase = lease.phase.after(PhaseChange::Listed);
                return;
            }
            lease.phase = lease.phase.after(PhaseChange::Resumed);
            if !ended.end.is_complete {
                lease.phase = lease.phase.after(PhaseChange::Doubted { now });
                // The lease of an activity replaces the time at which it is overdue, and may last for days.
                if has_lease {
                    lease.limit(ended.kept_until);
                }
            }
        });
    }
}
