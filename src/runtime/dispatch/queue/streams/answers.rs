//! Brings each answer to the [record of its worker](super::worker), and exchanges these records with the other nodes.

use std::time::Duration;

use durahub_proto::peer::{AnsweredProbe, WorkerAnswers};

use super::worker::{RunsAhead, Unanswered, WorkerNews};
use super::{StreamId, StreamTable};
use crate::dispatch::queue::leases::{Lease, LeaseRules, Leases, ResultState};
use crate::dispatch::queue::{LeaseId, Uptime, WorkKey};

/// How many expired leases a queue remembers.
const EXPIRED_LEASES_MAX: usize = 10_000;

impl StreamTable {
    pub(crate) fn record_answer(&mut self, lease: &Lease, now: Uptime) {
        if let Some(stream) = self.open.get_mut(&lease.stream) {
            stream.unread_since.take_if(|since| *since <= lease.sent());
        }
        if let Some(worker) = self.worker_mut(lease.stream) {
            worker.record_answer(lease.sent(), now);
        }
    }

    /// Records that a connected worker has not answered in time. `allowed` is the time for which the item may run.
    pub(crate) fn record_no_answer(&mut self, lease: &Lease, allowed: Duration, now: Uptime) {
        let Some(worker) = self.worker_mut(lease.stream) else { return };
        worker.record_no_answer(Unanswered { sent: lease.sent(), allowed }, now);
        self.expired_leases.insert(lease.id, lease.stream);
        if self.expired_leases.len() > EXPIRED_LEASES_MAX {
            self.expired_leases.pop_first();
        }
    }

    /// Does nothing unless the lease has ended without an answer.
    pub(crate) fn record_late_answer(&mut self, lease: LeaseId, now: Uptime) {
        if let Some(worker) = self.expired_leases.remove(&lease).and_then(|id| self.worker_mut(id))
        {
            worker.record_any_answer(now);
        }
    }

    /// Moves the likely starts behind the recent answers. The stored deadlines of these leases are then too early.
    pub(crate) fn update_starts(&mut self, leases: &mut Leases) {
        let open = self.open.iter_mut().map(|(id, it)| (*id, &mut it.worker));
        let ended = self.ended.iter_mut().map(|(id, it)| (*id, &mut it.worker));
        let progress = open.chain(ended).filter_map(|(id, it)| Some((id, it.take_progress()?)));
        for (id, move_start) in progress.collect::<Vec<_>>() {
            for key in self.keys(id) {
                if let Some(lease) = leases.get_mut(key).filter(|lease| lease.stream == id) {
                    move_start(&mut lease.run);
                }
            }
        }
    }

    /// The items that a worker has from this node, in the order of their deliveries.
    pub(crate) fn unanswered_items(&self, id: StreamId, leases: &Leases) -> Vec<WorkKey> {
        let mut items = Vec::new();
        for key in self.keys(id) {
            if let Some(lease) = leases.of_stream(key, id)
                && let (Some(delivery), ResultState::Awaited) = (&lease.delivery, lease.result)
            {
                items.push((delivery.number, lease.sent(), lease.id, key));
            }
        }
        items.sort_unstable();
        items.into_iter().map(|(.., key)| key.clone()).collect()
    }

    /// The runs of a worker for which this node has no lease.
    pub(crate) fn runs_without_lease(&self, id: StreamId, now: Uptime) -> RunsAhead {
        let of_others = self.worker(id).into_iter().flat_map(|it| it.items_of_other_nodes(now));
        RunsAhead {
            without_lease: of_others.chain(self.lost_runs(id, now)).collect(),
            longest_leased: None,
        }
    }

    /// The runs that this node has given up or forgotten.
    pub(super) fn lost_runs(&self, id: StreamId, now: Uptime) -> Option<Unanswered> {
        let mut runs = self.worker(id)?.given_up;
        if let Some(forgotten) = self.get(id).and_then(|it| self.forgotten_runs.of(&it.worker, now))
        {
            forgotten.add_to(&mut runs);
        }
        runs
    }

    pub(crate) fn silent_to_probe(&self) -> Vec<StreamId> {
        // An unknown SDK may not understand a probe. So it gets one only if it would get no other item.
        let has_better_worker = self.all().any(|it| !it.worker.is_silent());
        let silent = self.all().filter(|it| it.worker.is_silent());
        silent
            .filter(|it| it.worker.habits.answers_probes || has_better_worker)
            .map(|it| it.id)
            .collect()
    }

    /// Returns whether a stream can get a probe now.
    pub(crate) fn begin_probe(&mut self, id: StreamId, now: Uptime) -> bool {
        self.open.get_mut(&id).is_some_and(|it| !it.is_full() && it.worker.begin_probe(now))
    }

    /// `boot_id` identifies this node.
    pub(crate) fn record_answered_probe(
        &mut self,
        id: StreamId,
        probe: AnsweredProbe,
        boot_id: u64,
        now: Uptime,
    ) {
        self.free_only_thread(id);
        if let Some(worker) = self.worker_mut(id) {
            worker.record_answered_probe(probe, boot_id, now);
        }
    }

    pub(crate) fn has_news(&self, now: Uptime) -> bool {
        let has_news = |id| self.worker(id).is_some_and(|it| it.has_news());
        self.connected().into_iter().any(|id| has_news(id) || self.lost_runs(id, now).is_some())
    }

    /// Returns what the other nodes should know.
    pub(crate) fn take_news(
        &mut self,
        leases: &Leases,
        rules: &LeaseRules,
        now: Uptime,
    ) -> Vec<(StreamId, WorkerNews)> {
        let mut news = Vec::new();
        for id in self.connected() {
            let mut unanswered = Vec::new();
            // The list serves only to prove starts.
            if self.worker(id).is_some_and(|it| !it.habits.starts_out_of_order) {
                unanswered.extend(self.unanswered_items(id, leases).iter().filter_map(|key| {
                    let lease = leases.get(key)?;
                    let allowed = rules.allowed_time(key.kind(), lease.item.name());
                    Some(Unanswered { sent: lease.sent(), allowed })
                }));
                unanswered.extend(self.lost_runs(id, now));
            }
            if let Some(worker) = self.worker_mut(id)
                && (worker.has_news() || !unanswered.is_empty())
            {
                news.push((id, worker.take_news(unanswered, now)));
            }
        }
        news
    }

    /// Adds what the node `sender` has seen. `boot_id` identifies this node. Returns whether items may be sent now.
    pub(crate) fn merge_answers(
        &mut self,
        id: StreamId,
        news: &WorkerAnswers,
        sender: u64,
        boot_id: u64,
        now: Uptime,
    ) -> bool {
        let has_answered_probe = !news.probes.is_empty();
        if has_answered_probe {
            self.free_only_thread(id);
        }
        let Some(worker) = self.worker_mut(id) else { return false };
        let was_silent = worker.is_silent();
        worker.merge_answers(news, sender, boot_id, now);
        has_answered_probe || was_silent != worker.is_silent()
    }

    /// Records that a worker has answered items of another node. The oldest of them has this age.
    pub(crate) fn merge_progress(&mut self, id: StreamId, age: Duration, now: Uptime) {
        if let Some(worker) = self.worker_mut(id) {
            worker.merge_progress(now - age, now);
        }
    }
}
