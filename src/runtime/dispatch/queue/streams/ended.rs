//! Streams that have ended, and whose workers may still run items. `queue/connections.rs` has the rules for their leases.

use std::collections::BTreeSet;
use std::time::Duration;

use durahub_proto::peer::WorkerExit;

use super::{NO_STREAM, StreamId, StreamTable, Worker};
use crate::dispatch::queue::leases::Leases;
use crate::dispatch::queue::{TransferredLease, Uptime, WorkKey, WorkKind};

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

impl StreamEnd {
    /// The end of a stream whose gateway is lost. Its leases are in doubt already.
    pub(crate) const LOST_GATEWAY: StreamEnd =
        StreamEnd { is_connected: false, is_complete: true, exit: None };
}

pub(super) struct EndedStream {
    /// Only a stream with a higher id takes over the leases. [`NO_STREAM`] if this node has never seen the stream.
    id: StreamId,
    pub(super) worker: Worker,
    end: StreamEnd,
    /// The time limit for a worker that is alive.
    kept_until: Uptime,
    /// May contain items whose leases have ended.
    pub(super) leases: BTreeSet<WorkKey>,
}

/// The leases that an ended stream passes to a newer stream of its worker.
pub(crate) struct Takeover {
    pub(crate) leases: BTreeSet<WorkKey>,
    pub(crate) newer: StreamId,
    /// These fields describe the ended stream.
    pub(crate) stream_number: u64,
    pub(crate) is_complete: bool,
    pub(crate) kept_until: Uptime,
}

impl StreamTable {
    /// Turns an open stream into an ended one. `longest_run` is the time for which its leased items may run.
    pub(crate) fn close(
        &mut self,
        id: StreamId,
        end: StreamEnd,
        kept_until: Uptime,
        longest_run: Duration,
        now: Uptime,
    ) {
        let lost_runs = self.lost_runs(id, now);
        let Some(stream) = self.open.remove(&id) else { return };
        self.credit.forget(&stream);
        self.stated_names.stream_ended(&stream.filter, now);
        let leases = stream.leases().cloned().collect();
        self.absent.stream_ended(stream.names, now);
        let mut worker = stream.worker;
        // The worker may come back with these runs, on a stream that nothing relates to this one.
        if worker.habits.has_few_threads {
            let given_up = worker.given_up.map(|it| it.allowed).unwrap_or_default();
            self.forgotten_runs.add(longest_run.max(given_up), now);
        }
        worker.given_up = lost_runs;
        worker.keep_reports(now);
        self.ended.insert(id, EndedStream { id, worker, end, kept_until, leases });
    }

    /// Records that the connection of an ended stream has closed. Returns false if the stream is unknown.
    pub(crate) fn disconnect(&mut self, id: StreamId) -> bool {
        let Some(ended) = self.ended.get_mut(&id) else { return false };
        ended.end.is_connected = false;
        true
    }

    /// Whether a stream has ended while its connection is open.
    pub(crate) fn is_stopping(&self, id: StreamId) -> bool {
        self.ended.get(&id).is_some_and(|it| it.end.is_connected)
    }

    /// Takes the leases from the ended streams whose workers have newer ones, and forgets the streams that need no record.
    pub(crate) fn find_takeovers(&mut self, leases: &Leases) -> Vec<Takeover> {
        let mut takeovers = Vec::new();
        for (id, mut ended) in std::mem::take(&mut self.ended) {
            ended.leases.retain(|key| leases.of_stream(key, id).is_some());
            if !ended.leases.is_empty()
                && let Some(newer) = self.newer_of(&ended.worker.name, ended.id)
            {
                takeovers.push(Takeover {
                    leases: std::mem::take(&mut ended.leases),
                    newer,
                    stream_number: ended.worker.stream_number,
                    is_complete: ended.end.is_complete,
                    kept_until: ended.kept_until,
                });
            }
            // A leader transfer can still bring leases for a stream whose worker is connected.
            if ended.end.is_connected || !ended.leases.is_empty() {
                self.ended.insert(id, ended);
            }
        }
        takeovers
    }

    /// An open stream of this worker that is newer than the stream `id`.
    fn newer_of(&self, worker: &str, id: StreamId) -> Option<StreamId> {
        if worker.is_empty() {
            return None;
        }
        self.open.range(id..).rev().find(|(_, it)| it.worker.name == worker).map(|(id, _)| *id)
    }

    /// Gives a lease of the previous leader to a stream, and returns this stream.
    pub(crate) fn place_imported(
        &mut self,
        key: &WorkKey,
        lease: &TransferredLease,
        unused_id: StreamId,
    ) -> StreamId {
        let own = lease.stream.unwrap_or(NO_STREAM);
        let id = if self.get(own).is_some() || self.is_stopping(own) {
            own
        } else if key.kind() == WorkKind::Turn || lease.worker.is_empty() {
            // No other stream can take over such a lease.
            return NO_STREAM;
        } else {
            self.newer_of(&lease.worker, NO_STREAM)
                .unwrap_or_else(|| self.await_worker(lease, unused_id))
        };
        match self.ended.get_mut(&id) {
            Some(ended) => drop(ended.leases.insert(key.clone())),
            None => self.import_lease(id, key),
        }
        id
    }

    /// Returns the ended stream that stands for a worker which has lost its gateway, and has not connected again yet.
    fn await_worker(&mut self, lease: &TransferredLease, unused_id: StreamId) -> StreamId {
        let is_same =
            |it: &Worker| it.name == lease.worker && it.stream_number == lease.stream_number;
        if let Some((id, _)) =
            self.ended.iter().find(|(_, it)| it.id == NO_STREAM && is_same(&it.worker))
        {
            return *id;
        }
        let ended = EndedStream {
            id: NO_STREAM,
            worker: Worker::new(
                lease.worker.clone(),
                lease.stream_number,
                Default::default(),
                Uptime(0),
            ),
            end: StreamEnd::LOST_GATEWAY,
            kept_until: Uptime::NEVER,
            leases: BTreeSet::new(),
        };
        self.ended.insert(unused_id, ended);
        unused_id
    }
}
