//! The queues of several nodes, and simulated workers. This module plays the dispatcher and the gateways.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use durahub_engine::state::{WorkLimit, WorkLimits};
use durahub_proto::own;
use durahub_proto::peer::{AnsweredProbe, WorkerExit, WorkerSdk};

use super::super::workers::work;
use super::super::*;
use crate::dispatch::queue::{LeaseId, RESTART_TIME, StreamEnd, StreamId, WorkItemFilter};
use crate::dispatch::registry::trial_pool::TrialPool;

pub(super) const STEP: i64 = SECOND / 4;
pub(super) const FOR_EVER: i64 = i64::MAX / 2;

/// A work item with its deliveries, runs and outcome.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) key: WorkKey,
    class: WorkClass,
    node: usize,
    pub(super) time: i64,
    /// Whether it ends its worker after its time.
    pub(super) kills: bool,
    pub(super) deliveries: Vec<(i64, StreamId)>,
    pub(super) starts: Vec<i64>,
    /// The lost deliveries that count for `limits.max_deliveries`.
    pub(super) counted: u32,
    pub(super) done: Option<i64>,
    pub(super) timed_out: Option<i64>,
    /// Whether each worker gives it back after its time.
    pub(super) comes_back: bool,
    /// Whether it has ended because no worker knows its name.
    pub(super) is_refused: bool,
}

#[derive(Clone, Copy)]
enum Item {
    Job(usize, LeaseId),
    Probe(AnsweredProbe),
}

#[derive(Default)]
pub(super) struct Worker {
    pub(super) is_frozen: bool,
    /// The names that the worker refuses. It has not stated them.
    pub(super) unknown: &'static [&'static str],
    waiting: VecDeque<Item>,
    /// Each item has the time of its end.
    running: Vec<(i64, Item)>,
    trials: TrialPool,
}

pub(super) struct World {
    pub(super) random: fastrand::Rng,
    pub(super) now: i64,
    pub(super) nodes: Vec<HubQueue>,
    pub(super) workers: BTreeMap<StreamId, Worker>,
    pub(super) jobs: Vec<Job>,
    /// A worker with a limited number of threads behaves like Python, and any other like JavaScript.
    pub(super) threads: Option<usize>,
    pub(super) restart_time: i64,
    restarts: Vec<i64>,
    /// The activities whose end the engine reports in the next step.
    gone: Vec<usize>,
    last_id: u64,
}

fn new_node() -> HubQueue {
    let first_turn = Some(Duration::from_secs(15));
    HubQueue::new(LeaseTimes { first_turn, grace: Duration::from_secs(3), ..times() })
}

impl World {
    /// Creates one or three nodes without workers.
    pub(super) fn new(seed: u64) -> World {
        let mut random = fastrand::Rng::with_seed(seed);
        World {
            nodes: (0..1 + 2 * (seed % 2)).map(|_| new_node()).collect(),
            threads: random.bool().then_some(6),
            restart_time: random.i64(1..8) * SECOND,
            random,
            now: 0,
            workers: BTreeMap::new(),
            jobs: Vec::new(),
            restarts: Vec::new(),
            gone: Vec::new(),
            last_id: 0,
        }
    }

    /// Gives a limit to the name `limited`.
    pub(super) fn set_limit(&mut self, limit: own::Limit) {
        let limits =
            vec![WorkLimit { id: 1, settings: own::Limit { name: "limited".into(), ..limit } }];
        let limits = Arc::new(WorkLimits { revision: 1, limits });
        self.nodes.iter_mut().for_each(|it| it.rules.limits = Some(limits.clone()));
    }

    pub(super) fn add_job(&mut self, kind: WorkKind, name: &str, time: i64) -> usize {
        let instance = self.jobs.len().to_string().into();
        let key = match kind {
            WorkKind::Turn => WorkKey::Turn { instance },
            WorkKind::Activity => WorkKey::Activity { instance, generation: 1, number: 1 },
            WorkKind::Entity => WorkKey::Entity { instance },
        };
        let node = self.random.usize(..self.nodes.len());
        self.nodes[node].mark_ready(key.clone(), WorkClass::new(name, ""), WallTime(self.now));
        let (kills, deliveries, starts, counted, done, timed_out) = Default::default();
        self.jobs.push(Job {
            key,
            class: WorkClass::new(name, ""),
            node,
            time,
            kills,
            deliveries,
            starts,
            counted,
            done,
            timed_out,
            comes_back: false,
            is_refused: false,
        });
        self.jobs.len() - 1
    }

    pub(super) fn start_worker(&mut self) -> StreamId {
        self.start_worker_with(WorkItemFilter::default(), 300)
    }

    pub(super) fn start_worker_with(&mut self, filter: WorkItemFilter, credit: usize) -> StreamId {
        self.last_id += 1;
        let sdk = if self.threads.is_some() { WorkerSdk::Python } else { WorkerSdk::Javascript };
        let offer = StreamOffer {
            sdk,
            filter,
            credit: [credit; WorkKind::COUNT],
            has_other_leaders: self.nodes.len() > 1,
            ..Default::default()
        };
        self.nodes.iter_mut().for_each(|it| it.open_stream(self.last_id, offer.clone()));
        self.workers.insert(self.last_id, Worker::default());
        self.last_id
    }

    pub(super) fn kill_worker(&mut self, id: StreamId) {
        let trials = self.workers.remove(&id).unwrap().trials.granted();
        let exit = Some(WorkerExit { trials, has_several_senders: self.nodes.len() > 1 });
        let end = StreamEnd { exit, ..Default::default() };
        self.nodes.iter_mut().for_each(|it| it.end_stream(id, end));
    }

    /// The worker ends its stream, and goes on with its items.
    pub(super) fn begin_stop(&mut self, id: StreamId) {
        let end = StreamEnd { is_connected: true, ..Default::default() };
        self.nodes.iter_mut().for_each(|it| it.end_stream(id, end));
    }

    /// The worker keeps its items, and opens a stream that nothing relates to its old one.
    pub(super) fn break_connection(&mut self, id: StreamId) {
        let worker = self.workers.remove(&id).unwrap();
        self.nodes.iter_mut().for_each(|it| it.end_stream(id, StreamEnd::default()));
        let new = self.start_worker();
        self.workers.insert(new, worker);
    }

    /// All nodes lose their leases and streams, and find the open work in their rows.
    pub(super) fn restart_nodes(&mut self) {
        for node in &mut self.nodes {
            let old = std::mem::replace(node, new_node());
            node.at(self.now).rules.limits = old.rules.limits;
            node.wait_for_names(Uptime(self.now) + RESTART_TIME);
        }
        for job in self.jobs.iter().filter(|it| it.done.or(it.timed_out).is_none()) {
            self.nodes[job.node].mark_found(&job.key, job.class.clone(), WallTime(0));
        }
    }

    pub(super) fn run_for(&mut self, time: i64) {
        (0..time / STEP).for_each(|_| self.step());
    }

    #[track_caller]
    pub(super) fn run_until(&mut self, what: &str, limit: i64, is_true: impl Fn(&World) -> bool) {
        let end = self.now + limit;
        while !is_true(self) {
            assert!(self.now < end, "not within {} s: {what}", limit / SECOND);
            self.step();
        }
        self.nodes.iter().for_each(HubQueue::check_invariants);
    }

    fn step(&mut self) {
        self.now += STEP;
        for node in &mut self.nodes {
            node.at(self.now);
            if self.now % SECOND == 0 {
                node.update_deadlines();
            }
        }
        for _ in 0..self.restarts.extract_if(.., |it| *it <= self.now).count() {
            self.start_worker();
        }
        for job in self.gone.drain(..).map(|it| &self.jobs[it]) {
            self.nodes[job.node].remove_obsolete(&job.key);
        }
        for node in 0..self.nodes.len() {
            self.share_answers(node);
            self.check(node);
        }
        self.check_that_no_finished_job_waits();
        while (0..self.nodes.len()).any(|node| self.dispatch(node)) {}
        for id in Vec::from_iter(self.workers.keys().copied()) {
            self.work(id);
        }
    }

    fn check_that_no_finished_job_waits(&self) {
        for job in self.jobs.iter().filter(|it| it.done.or(it.timed_out).is_some()) {
            assert!(self.nodes[job.node].waiting.get(&job.key).is_none(), "{job:?} still waits");
        }
    }

    fn job(&mut self, key: &WorkKey) -> &mut Job {
        &mut self.jobs[key.instance().parse::<usize>().unwrap()]
    }

    fn share_answers(&mut self, sender: usize) {
        let (queue, now) = (&mut self.nodes[sender], Uptime(self.now));
        for (stream, news) in queue.streams.take_news(&queue.leases, &queue.rules, now) {
            for other in (0..self.nodes.len()).filter(|it| *it != sender) {
                let streams = &mut self.nodes[other].streams;
                streams.merge_answers(stream, &news.answers, sender as u64, other as u64, now);
                if let Some(sent) = news.oldest_answered {
                    streams.merge_progress(stream, now.since(sent), now);
                }
            }
        }
    }

    fn check(&mut self, node: usize) {
        for key in self.nodes[node].process_deadlines() {
            self.job(&key).counted += u32::from(!self.nodes[node].is_excused(&key));
        }
        if !self.nodes[node].needs_run_checks() {
            return;
        }
        let checks = self.nodes[node].check_runs();
        for (key, lease, _) in checks.timed_out {
            self.job(&key).timed_out = Some(self.now);
            self.nodes[node].end_delivery(&key, lease, Cause::TimedOut);
        }
        for stream in checks.probes {
            let probe = Item::Probe(AnsweredProbe { sender: node as u64, sent: self.now });
            self.workers.get_mut(&stream).unwrap().waiting.push_back(probe);
        }
    }

    /// Returns whether anything has happened.
    fn dispatch(&mut self, node: usize) -> bool {
        self.last_id += 1;
        let (queue, now) = (&mut self.nodes[node], self.now);
        if let Some(to) = queue.assign(self.last_id) {
            assert!(queue.begin_delivery(&to, work(&to.key, 1), None, 0));
            queue.streams.items_received(to.stream, 1, 0);
            queue.check_after_change();
            self.job(&to.key).deliveries.push((now, to.stream));
            let item = Item::Job(to.key.instance().parse().unwrap(), to.lease);
            self.workers.get_mut(&to.stream).unwrap().waiting.push_back(item);
            return true;
        }
        let reports = queue.trial_reports(true);
        for (stream, report) in &reports {
            let pool = &mut self.workers.get_mut(stream).unwrap().trials;
            for (leader, grant) in pool.update(node as u64, Some(*report), Uptime(now)) {
                self.nodes[leader as usize].streams.grant_trials(*stream, grant);
            }
        }
        !reports.is_empty()
    }

    fn work(&mut self, id: StreamId) {
        while let Some(worker) = self.workers.get_mut(&id).filter(|it| !it.is_frozen) {
            let has_thread = self.threads.is_none_or(|it| worker.running.len() < it);
            if let Some(item) = worker.waiting.pop_front_if(|_| has_thread) {
                let mut end = self.now;
                if let Item::Job(job, _) = item
                    && !worker.unknown.contains(&&*self.jobs[job].class.name)
                {
                    self.jobs[job].starts.push(self.now);
                    end += self.jobs[job].time;
                }
                worker.running.push((end, item));
                continue;
            }
            let Some(ended) = worker.running.iter().position(|it| it.0 <= self.now) else { return };
            let (_, item) = worker.running.remove(ended);
            self.finish(id, item);
        }
    }

    fn finish(&mut self, worker: StreamId, item: Item) {
        match item {
            Item::Probe(probe) => {
                let node = self.random.usize(..self.nodes.len());
                let streams = &mut self.nodes[node].streams;
                streams.record_answered_probe(worker, probe, node as u64, Uptime(self.now));
            }
            Item::Job(job, lease)
                if self.workers[&worker].unknown.contains(&&*self.jobs[job].class.name) =>
            {
                self.refuse(job, lease);
            }
            Item::Job(job, lease) if self.jobs[job].comes_back => {
                let Job { key, node, .. } = &self.jobs[job];
                self.nodes[*node].end_delivery(key, lease, Cause::Abandoned);
            }
            Item::Job(job, _) if self.jobs[job].kills => {
                self.kill_worker(worker);
                self.restarts.push(self.now + self.restart_time);
            }
            Item::Job(job, lease) => {
                self.commit(job, lease);
            }
        }
    }

    fn refuse(&mut self, job: usize, lease: LeaseId) {
        let Job { key, node, is_refused, .. } = &mut self.jobs[job];
        *is_refused = self.nodes[*node].record_refusal(key, lease);
        match is_refused {
            true => self.commit(job, lease),
            false => self.nodes[*node].end_delivery(key, lease, Cause::Resend),
        }
    }

    /// The engine accepts the first result of an activity, whichever copy has it, and rejects the others.
    fn commit(&mut self, job: usize, lease: LeaseId) {
        let Job { key, node, done, timed_out, .. } = &mut self.jobs[job];
        let is_current = self.nodes[*node].claim(key, lease) == ClaimResult::Current;
        let is_activity = key.kind() == WorkKind::Activity;
        let is_accepted = done.or(*timed_out).is_none() && (is_current || is_activity);
        if is_current {
            let cause = if is_accepted { Cause::Done } else { Cause::Resend };
            self.nodes[*node].end_delivery(key, lease, cause);
        }
        if is_accepted {
            *done = Some(self.now);
            self.gone.extend(is_activity.then_some(job));
        }
    }
}
