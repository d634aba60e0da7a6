//! The record of what one worker has begun.
//!
//! The leader sees the delivery of an item, but not its start. A Python worker accepts 200 activities, and runs six at a
//! time. The SDKs send no heartbeats, so the only evidence is the worker's answers: each one has freed a thread.
//!
//! Say that a worker with one thread gets A and B at second 0, and answers A at second 30. Then B has probably started at
//! second 30. That is enough for a lease or a suspicion, where a mistake costs a repetition. But a timeout fails the
//! activity, so it needs a [proof](Worker::proven_start).
//!
//! The items of one worker come from the leaders on several nodes, so the nodes share what they see.

use std::collections::BTreeMap;
use std::time::Duration;

use durahub_proto::peer::{AnsweredProbe, UnansweredItem, WorkerAnswers};

use crate::dispatch::probe;
use crate::dispatch::queue::time::{ClockReading, Uptime, doubled, duration, nanos};
use crate::dispatch::sdk_habits::SdkHabits;

/// Items that are sent within this time can begin in any order, if they come from two nodes or are of two kinds.
const ORDER_MARGIN: Duration = Duration::from_millis(250);
/// After this time, the other nodes have reported the items that they have sent earlier.
const REPORT_TIME: Duration = Duration::from_secs(1);
/// The unanswered items of another node count for this time after its last message.
const REPORT_LIFETIME: Duration = Duration::from_secs(10);
/// A worker gets this much more time than its items may run, before it counts as hanging.
const HANG_MARGIN: Duration = Duration::from_secs(20);
/// How many answered probes wait for the next message to the other nodes.
const PROBES_MAX: usize = 16;

/// The times of one leased item.
pub(crate) struct Run {
    pub(crate) sent: ClockReading,
    /// The worker's last answer to an earlier item, or else the delivery.
    pub(crate) likely_start: Uptime,
    /// No timeout begins before this time. It is the delivery, unless a test has skipped time since.
    earliest_start: Uptime,
    /// The last check that found earlier items in the worker.
    last_seen_waiting: Uptime,
    proven_start: Option<Uptime>,
}

impl Run {
    pub(crate) fn new(sent: ClockReading) -> Run {
        Run {
            sent,
            likely_start: sent.uptime,
            earliest_start: sent.uptime,
            last_seen_waiting: sent.uptime,
            proven_start: None,
        }
    }

    pub(crate) fn postpone_start(&mut self, time: Duration) {
        self.earliest_start = self.earliest_start.max(self.likely_start) + time;
        self.proven_start = self.proven_start.map(|start| start + time);
    }

    /// An item or a probe that is sent from this time on cannot overtake this one.
    pub(crate) fn earliest_probe(&self) -> Uptime {
        self.sent.uptime + ORDER_MARGIN
    }
}

/// The time from which a timeout runs.
#[derive(Clone, Copy)]
pub(crate) enum Start {
    At(Uptime),
    /// The item may wait for a thread, and a probe would show this. A worker that answers nothing `until` then hangs.
    Waiting {
        until: Uptime,
    },
}

impl Start {
    pub(crate) fn time(self) -> Uptime {
        let (Start::At(time) | Start::Waiting { until: time }) = self;
        time
    }
}

/// One or more items that may use threads of their worker.
#[derive(Clone, Copy)]
pub(super) struct Unanswered {
    pub(super) sent: Uptime,
    /// How long they may run on a healthy worker.
    pub(super) allowed: Duration,
}

impl Unanswered {
    pub(super) fn add_to(self, sum: &mut Option<Unanswered>) {
        let sum = sum.get_or_insert(self);
        sum.sent = sum.sent.min(self.sent);
        sum.allowed = sum.allowed.max(self.allowed);
    }
}

/// What the other nodes should know about a worker.
#[derive(Default)]
pub(crate) struct WorkerNews {
    pub(crate) answers: WorkerAnswers,
    /// When this node has sent the oldest item that the worker has answered since the last message.
    pub(crate) oldest_answered: Option<Uptime>,
}

#[derive(Default)]
pub(crate) struct Worker {
    /// See [`StreamOffer::worker`](super::StreamOffer::worker).
    pub(crate) name: String,
    /// See [`HeldItems`](super::HeldItems).
    pub(crate) stream_number: u64,
    pub(crate) habits: SdkHabits,
    pub(super) connected: Uptime,
    /// When the worker has last answered any node.
    last_answer: Option<Uptime>,
    /// The delivery of the newest answered item or probe of this node.
    newest_answered: Option<Uptime>,
    /// The delivery of the oldest item whose answer the runs do not reflect yet ([`Worker::take_progress`]).
    oldest_answered: Option<Uptime>,
    /// The items that this node has given up since the last answer. Their runs may go on.
    pub(super) given_up: Option<Unanswered>,
    /// The items of each other node, with the time of its message.
    of_other_nodes: BTreeMap<u64, (Uptime, Vec<Unanswered>)>,
    is_silent: bool,
    next_probe: Uptime,
    unanswered_probes: u32,
    news: WorkerNews,
}

impl Worker {
    pub(super) fn new(name: String, stream_number: u64, habits: SdkHabits, now: Uptime) -> Worker {
        Worker { name, stream_number, habits, connected: now, ..Worker::default() }
    }

    /// Says since when an item certainly runs. `longest_wait` is the time for which earlier unanswered items may keep a
    /// thread, or `None` if the worker has no such items.
    pub(crate) fn proven_start(
        &self,
        run: &mut Run,
        longest_wait: Option<Duration>,
        now: Uptime,
    ) -> Start {
        if let Some(start) = run.proven_start {
            return Start::At(start);
        }
        // No answer of such an SDK proves anything.
        if self.habits.starts_out_of_order {
            return Start::At(run.likely_start.max(run.earliest_start));
        }
        // Nothing has freed a thread since then. So an item that runs now was running then.
        let last_change = run.earliest_start.max(self.last_sign_of_life());
        let has_answered_later_item =
            self.newest_answered.is_some_and(|sent| sent >= run.earliest_probe());
        let start = match longest_wait {
            _ if has_answered_later_item => last_change,
            Some(wait) => {
                let until = last_change + wait + HANG_MARGIN;
                run.last_seen_waiting = now.min(until);
                return Start::Waiting { until };
            }
            // Another node may still report an earlier item.
            None if now < run.sent.uptime + REPORT_TIME => return Start::At(now),
            // The leader may have forgotten the earlier items, which does not make the wait a part of the run.
            None => last_change.max(run.last_seen_waiting),
        };
        run.proven_start = Some(start);
        Start::At(start)
    }

    /// The latest time at which an item can have got its thread. Some answers do not say which item they belong to, such as that
    /// of a run that has timed out.
    pub(crate) fn latest_start(&self, run: &Run) -> Uptime {
        let may_have_waited = self.habits.has_few_threads
            && self.newest_answered.is_none_or(|sent| sent <= run.sent.uptime);
        match self.last_answer {
            Some(answer) if may_have_waited => answer.max(run.likely_start),
            _ => run.likely_start,
        }
    }

    /// Returns a function that moves the likely start of a run behind the answers since the last call. `None` if there were
    /// none. A worker can have thousands of items, so its answers do not move them one by one.
    pub(super) fn take_progress(&mut self) -> Option<impl Fn(&mut Run) + use<>> {
        let oldest_answered = self.oldest_answered.take()?;
        let last_answer = self.last_answer?;
        Some(move |run: &mut Run| {
            if run.sent.uptime >= oldest_answered {
                run.likely_start = run.likely_start.max(last_answer);
            }
        })
    }

    /// A frozen worker has no unfinished items once they have expired, so it would be the first choice for new work. It is
    /// therefore *silent* until its next answer, and gets probes instead of the items that another worker accepts.
    pub(crate) fn is_silent(&self) -> bool {
        self.is_silent
    }

    pub(super) fn has_answered_since(&self, time: Uptime) -> bool {
        self.last_answer.is_some_and(|answer| answer > time)
    }

    fn last_sign_of_life(&self) -> Uptime {
        self.last_answer.unwrap_or(self.connected)
    }

    /// Records the answer to an item that this node has sent at the time `sent`.
    pub(super) fn record_answer(&mut self, sent: Uptime, now: Uptime) {
        self.record_any_answer(now);
        self.newest_answered = self.newest_answered.max(Some(sent));
        keep_oldest(&mut self.oldest_answered, sent);
        keep_oldest(&mut self.news.oldest_answered, sent);
    }

    /// Records an answer that has arrived at this node, but belongs to none of its leases.
    pub(super) fn record_any_answer(&mut self, now: Uptime) {
        self.end_silence(now);
        self.news.answers.has_answered = true;
    }

    fn end_silence(&mut self, now: Uptime) {
        self.last_answer = Some(now);
        self.given_up = None;
        self.is_silent = false;
        self.news.answers.fell_silent = false;
    }

    pub(super) fn record_no_answer(&mut self, item: Unanswered, now: Uptime) {
        item.add_to(&mut self.given_up);
        // A worker can answer other items just before it freezes, so only the second half of the time counts.
        if self.last_sign_of_life() < item.sent + now.since(item.sent) / 2 {
            self.is_silent = true;
            self.news.answers.fell_silent = true;
        }
    }

    /// Returns whether the pause after the last probe is over, and then begins the next one.
    pub(super) fn begin_probe(&mut self, now: Uptime) -> bool {
        if now < self.next_probe {
            return false;
        }
        self.next_probe =
            now + doubled(probe::FIRST_PAUSE, self.unanswered_probes).min(probe::LONGEST_PAUSE);
        self.unanswered_probes = self.unanswered_probes.saturating_add(1);
        true
    }

    /// The answer to a probe can arrive at any node. `boot_id` identifies this one.
    pub(super) fn record_answered_probe(
        &mut self,
        probe: AnsweredProbe,
        boot_id: u64,
        now: Uptime,
    ) {
        self.record_any_answer(now);
        if probe.sender == boot_id {
            self.record_own_probe(probe, now);
        } else {
            self.news.answers.probes.insert(0, probe);
            self.news.answers.probes.truncate(PROBES_MAX);
        }
    }

    fn record_own_probe(&mut self, answered: AnsweredProbe, now: Uptime) {
        self.newest_answered = self.newest_answered.max(Some(Uptime(answered.sent).min(now)));
        self.next_probe = self.next_probe.min(now + probe::FIRST_PAUSE);
        self.unanswered_probes = 0;
    }

    pub(super) fn items_of_other_nodes(&self, now: Uptime) -> impl Iterator<Item = Unanswered> {
        let recent =
            self.of_other_nodes.values().filter(move |(at, _)| now < *at + REPORT_LIFETIME);
        recent.flat_map(|(_, items)| items.iter().copied())
    }

    /// Lets the current reports count until they are replaced. A node of command set 11 sends none about a stopping worker.
    pub(super) fn keep_reports(&mut self, now: Uptime) {
        self.of_other_nodes.retain(|_, (at, _)| now < *at + REPORT_LIFETIME);
        self.of_other_nodes.values_mut().for_each(|(at, _)| *at = Uptime::NEVER);
    }

    pub(super) fn has_news(&self) -> bool {
        self.news.answers.has_answered || self.news.answers.fell_silent
    }

    /// `unanswered` has the items that this node has sent.
    pub(super) fn take_news(&mut self, mut unanswered: Vec<Unanswered>, now: Uptime) -> WorkerNews {
        unanswered.sort_by_key(|it| it.sent);
        // A later item adds nothing, unless it may run for longer.
        unanswered.dedup_by(|later, earlier| later.allowed <= earlier.allowed);
        let encode = |it: Unanswered| UnansweredItem {
            age_nanos: nanos(now.since(it.sent)),
            allowed_nanos: nanos(it.allowed),
        };
        self.news.answers.unanswered = unanswered.into_iter().map(encode).collect();
        std::mem::take(&mut self.news)
    }

    /// Adds what the node `sender` has seen. `boot_id` identifies this node.
    pub(super) fn merge_answers(
        &mut self,
        news: &WorkerAnswers,
        sender: u64,
        boot_id: u64,
        now: Uptime,
    ) {
        if news.has_answered {
            self.end_silence(now);
        }
        self.is_silent |= news.fell_silent;
        for probe in news.probes.iter().filter(|it| it.sender == boot_id) {
            self.record_own_probe(*probe, now);
        }
        let decode = |it: &UnansweredItem| Unanswered {
            sent: now - duration(it.age_nanos),
            allowed: duration(it.allowed_nanos),
        };
        self.of_other_nodes.retain(|_, (at, _)| now < *at + REPORT_LIFETIME);
        self.of_other_nodes.insert(sender, (now, news.unanswered.iter().map(decode).collect()));
    }

    /// Adds [`WorkerNews::oldest_answered`] of another node.
    pub(super) fn merge_progress(&mut self, sent: Uptime, now: Uptime) {
        self.last_answer = Some(now);
        keep_oldest(&mut self.oldest_answered, sent);
    }
}

fn keep_oldest(oldest: &mut Option<Uptime>, time: Uptime) {
    *oldest = Some(oldest.map_or(time, |other| other.min(time)));
}

/// The runs that the next item of a worker may wait for.
pub(crate) struct RunsAhead {
    pub(super) without_lease: Vec<Unanswered>,
    pub(super) longest_leased: Option<Duration>,
}

impl RunsAhead {
    /// How long these runs may keep a thread from an item with this time of delivery. `None` if all of them came later.
    pub(crate) fn longest_before(&self, sent: Uptime) -> Option<Duration> {
        let earlier = self.without_lease.iter().filter(|it| it.sent < sent + ORDER_MARGIN);
        earlier.map(|it| it.allowed).chain(self.longest_leased).max()
    }

    pub(crate) fn add_leased(&mut self, allowed: Duration) {
        self.longest_leased = self.longest_leased.max(Some(allowed));
    }
}

/// Runs that may go on in a worker, but the leader does not know in which.
///
/// Say that two exports fill the threads of a Python worker, and the server restarts. The worker's new stream has no items,
/// yet the next activity waits there. A broken connection and the loss of a leader have the same effect.
#[derive(Default)]
pub(crate) struct ForgottenRuns {
    runs: Option<Unanswered>,
    last_added: Uptime,
}

impl ForgottenRuns {
    pub(crate) fn add(&mut self, allowed: Duration, now: Uptime) {
        if !allowed.is_zero() {
            self.runs = self.current(now);
            self.last_added = now;
            Unanswered { sent: now, allowed }.add_to(&mut self.runs);
        }
    }

    fn current(&self, now: Uptime) -> Option<Unanswered> {
        self.runs.filter(|runs| now < self.last_added + runs.allowed + HANG_MARGIN)
    }

    /// The runs that may take all threads of a worker. Any answer shows that they do not.
    pub(super) fn of(&self, worker: &Worker, now: Uptime) -> Option<Unanswered> {
        if !worker.habits.has_few_threads || worker.has_answered_since(self.last_added) {
            return None;
        }
        self.current(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALLOWED: Duration = Duration::from_secs(600);

    fn second(number: u64) -> Uptime {
        Uptime(0) + Duration::from_secs(number)
    }

    fn python_with_item() -> (Worker, Run) {
        let habits = SdkHabits { has_few_threads: true, ..Default::default() };
        (Worker::new(String::new(), 0, habits, second(0)), Run::new(ClockReading::default()))
    }

    #[test]
    fn the_wait_behind_items_that_the_leader_forgets_does_not_count_for_a_timeout() {
        let (worker, mut run) = python_with_item();
        worker.proven_start(&mut run, Some(ALLOWED), second(500));
        assert_eq!(worker.proven_start(&mut run, None, second(501)).time(), second(500));
    }

    #[test]
    fn a_late_answer_may_have_freed_the_thread_of_an_item() {
        let (mut worker, run) = python_with_item();
        worker.record_any_answer(second(40));
        assert_eq!(worker.latest_start(&run), second(40));
        worker.record_answer(second(41), second(90));
        assert_eq!(worker.latest_start(&run), second(0), "a later item has begun");
    }

    #[test]
    fn a_kept_report_counts_until_its_node_replaces_it() {
        let (mut worker, _) = python_with_item();
        let unanswered = vec![UnansweredItem { age_nanos: 0, allowed_nanos: nanos(ALLOWED) }];
        worker.merge_answers(&WorkerAnswers { unanswered, ..Default::default() }, 2, 1, second(0));
        worker.keep_reports(second(1));
        assert_eq!(worker.items_of_other_nodes(second(60)).count(), 1);
        worker.merge_answers(&WorkerAnswers::default(), 2, 1, second(61));
        assert_eq!(worker.items_of_other_nodes(second(61)).count(), 0);
    }
}
