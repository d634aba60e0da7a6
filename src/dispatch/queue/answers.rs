//! What the answers of a worker show: whether it is alive, and which items it has begun.
//!
//! A frozen worker has no unfinished items once they have expired, so it would be the first choice for new work. A worker that
//! lets an item expire and answers nothing is therefore *silent*. It gets no item that another worker accepts. It gets
//! [probes](crate::dispatch::probe) instead, and any answer ends its silence.
//!
//! The items of one worker come from several nodes, so the nodes share what they see. All times in this module are in
//! nanoseconds since the start of the node.

use std::collections::BTreeMap;
use std::time::Duration;

use durahub_proto::peer::{AnsweredProbe, UnansweredItem, WorkerAnswers};

use super::item::ItemState;
use super::lease_rules::{after, doubled};
use super::stream::StreamState;
use super::{HubQueue, LeaseId, StreamId, WorkKey};

/// The shortest and the longest pause after a probe. The pause doubles until a probe is answered.
const PROBE_PAUSES: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(60));
/// The unanswered items of another node count for this time after its last message.
const REPORT_LIFETIME: Duration = Duration::from_secs(10);
/// How many expired leases a queue remembers, and how many answered probes a stream keeps for other nodes.
const EXPIRED_LEASES_MAX: usize = 10_000;
const PROBES_MAX: usize = 16;

/// An item that may use a thread of its worker.
#[derive(Clone, Copy)]
pub(super) struct Unanswered {
    pub(super) sent: i64,
    /// How long it may run on a healthy worker.
    pub(super) allowed: i64,
}

/// The answers on one worker stream.
#[derive(Default)]
pub(super) struct Answers {
    /// When the worker has last answered any node, or has connected.
    pub(super) last: i64,
    /// When this node has sent the newest item or probe that has an answer.
    pub(super) newest_sent: Option<i64>,
    pub(super) is_silent: bool,
    /// Stands for all items that this node has given up since the last answer.
    pub(super) given_up: Option<Unanswered>,
    /// The items of each other node, with the time of its message.
    of_other_nodes: BTreeMap<u64, (i64, Vec<Unanswered>)>,
    next_probe: i64,
    unanswered_probes: u32,
    unshared: WorkerAnswers,
}

impl Answers {
    /// Records an answer that has arrived at this node. `sent` is `None` if another node has sent the item.
    pub(super) fn record(&mut self, sent: Option<i64>, uptime: i64) {
        self.end_silence(uptime);
        self.newest_sent = self.newest_sent.max(sent);
        self.unshared.has_answered = true;
    }

    fn end_silence(&mut self, uptime: i64) {
        (self.last, self.given_up) = (uptime, None);
        (self.is_silent, self.unshared.fell_silent) = (false, false);
    }

    fn record_own_probe(&mut self, sent: i64, uptime: i64) {
        self.newest_sent = self.newest_sent.max(Some(sent.min(uptime)));
        self.next_probe = self.next_probe.min(after(uptime, PROBE_PAUSES.0));
        self.unanswered_probes = 0;
    }

    /// Returns whether the pause after the last probe is over, and then begins the next one.
    pub(super) fn begin_probe(&mut self, uptime: i64) -> bool {
        if uptime < self.next_probe {
            return false;
        }
        self.next_probe =
            after(uptime, doubled(PROBE_PAUSES.0, self.unanswered_probes).min(PROBE_PAUSES.1));
        self.unanswered_probes = self.unanswered_probes.saturating_add(1);
        true
    }

    pub(super) fn items_of_other_nodes(&self, uptime: i64) -> impl Iterator<Item = Unanswered> {
        let recent = self
            .of_other_nodes
            .values()
            .filter(move |(at, _)| uptime < after(*at, REPORT_LIFETIME));
        recent.flat_map(|(_, items)| items.iter().copied())
    }

    fn has_news(&self) -> bool {
        self.unshared.has_answered || self.unshared.fell_silent || self.given_up.is_some()
    }
}

impl HubQueue {
    /// Records that a connected worker has not answered within the time of a lease.
    pub(super) fn record_no_answer(&mut self, key: &WorkKey) {
        let Some(ItemState::Leased(lease)) = self.items.get(key) else { return };
        let Some(StreamState { answers, .. }) = self.streams.get_mut(lease.stream) else { return };
        let (sent, allowed) = (lease.sent, self.rules.allowed_time(key.kind(), lease));
        let all = answers.given_up.get_or_insert(Unanswered { sent, allowed });
        (all.sent, all.allowed) = (all.sent.min(sent), all.allowed.max(allowed));
        // A worker can answer other items just before it freezes.
        if answers.last < sent.midpoint(self.uptime) {
            (answers.is_silent, answers.unshared.fell_silent) = (true, true);
        }
        self.expired_leases.insert(lease.id, lease.stream);
        if self.expired_leases.len() > EXPIRED_LEASES_MAX {
            self.expired_leases.pop_first();
        }
    }

    /// Records the answer to a lease that may have expired.
    pub(super) fn record_late_answer(&mut self, id: LeaseId) {
        if let Some(stream) =
            self.expired_leases.remove(&id).and_then(|it| self.streams.get_mut(it))
        {
            stream.answers.record(None, self.uptime);
        }
    }

    /// `run` identifies this node.
    pub(crate) fn record_answered_probe(&mut self, id: StreamId, probe: AnsweredProbe, run: u64) {
        self.free_only_thread(id);
        let Some(StreamState { answers, .. }) = self.streams.get_mut(id) else { return };
        answers.record(None, self.uptime);
        if probe.sender == run {
            return answers.record_own_probe(probe.sent, self.uptime);
        }
        answers.unshared.probes.insert(0, probe);
        answers.unshared.probes.truncate(PROBES_MAX);
    }

    /// A worker with one thread has answered a probe, so its timed-out run has ended. That result may have had no token.
    fn free_only_thread(&mut self, id: StreamId) {
        if self.streams.get(id).is_some_and(|it| it.habits.runs_one_item) {
            for ((_, key), _) in self.retained_credit.extract_if(.., |_, stream| *stream == id) {
                self.streams.release(id, &key);
            }
        }
    }

    pub(crate) fn has_unshared_answers(&self) -> bool {
        self.streams.all().any(|it| it.answers.has_news())
    }

    /// Returns what the other nodes should know. The caller adds the ids of the task hub and of each stream.
    pub(crate) fn take_unshared_answers(&mut self) -> Vec<(StreamId, WorkerAnswers)> {
        let lists = self.streams.all().map(|it| (it, self.unanswered_items(it)));
        let lists = lists.filter(|(it, list)| it.answers.has_news() || !list.is_empty());
        let lists: Vec<_> = lists.map(|(it, list)| (it.id, list)).collect();
        let take = |(id, unanswered)| {
            let news = std::mem::take(&mut self.streams.get_mut(id)?.answers.unshared);
            Some((id, WorkerAnswers { unanswered, ..news }))
        };
        lists.into_iter().filter_map(take).collect()
    }

    fn unanswered_items(&self, stream: &StreamState) -> Vec<UnansweredItem> {
        if stream.habits.starts_out_of_order {
            return Vec::new();
        }
        let leases = self.unanswered_leases(stream).into_iter().map(|(key, lease)| Unanswered {
            sent: lease.sent,
            allowed: self.rules.allowed_time(key.kind(), lease),
        });
        let mut items: Vec<_> = leases.chain(stream.answers.given_up).collect();
        items.sort_by_key(|it| it.sent);
        items.dedup_by(|later, earlier| later.allowed <= earlier.allowed);
        let encode = |it: Unanswered| UnansweredItem {
            age_nanos: self.uptime - it.sent,
            allowed_nanos: it.allowed,
        };
        items.into_iter().map(encode).collect()
    }

    /// Adds what the node `sender` has seen. `run` identifies this node. Returns whether items may be sent now.
    pub(crate) fn merge_answers(
        &mut self,
        id: StreamId,
        news: &WorkerAnswers,
        sender: u64,
        run: u64,
    ) -> bool {
        if !news.probes.is_empty() {
            self.free_only_thread(id);
        }
        let Some(StreamState { answers, .. }) = self.streams.get_mut(id) else { return false };
        let (was_silent, uptime) = (answers.is_silent, self.uptime);
        if news.has_answered {
            answers.end_silence(uptime);
        }
        answers.is_silent |= news.fell_silent;
        for probe in news.probes.iter().filter(|it| it.sender == run) {
            answers.record_own_probe(probe.sent, uptime);
        }
        let decode = |it: &UnansweredItem| Unanswered {
            sent: uptime.saturating_sub(it.age_nanos),
            allowed: it.allowed_nanos,
        };
        answers.of_other_nodes.retain(|_, (at, _)| uptime < after(*at, REPORT_LIFETIME));
        answers
            .of_other_nodes
            .insert(sender, (uptime, news.unanswered.iter().map(decode).collect()));
        was_silent != answers.is_silent || !news.probes.is_empty()
    }
}
