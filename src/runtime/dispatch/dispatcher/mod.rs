//! Sends ready work items to worker streams.

mod effects;
mod sending;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use durahub_proto::wire::TaskFailureDetails;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

pub(super) use self::effects::work_key;

use crate::dispatch::history_cache::HistoryCache;
use crate::dispatch::leader_terms::LeaderTerms;
use crate::dispatch::limits::Limiter;
use crate::dispatch::queue::{Assignment, Cause, Event, HubQueue, WorkKey};
use crate::dispatch::reporting::hub_metrics::HubMetrics;
use crate::dispatch::reporting::item_spans::ItemSpans;
use crate::dispatch::reporting::time_series::LOAD_INTERVAL;
use crate::dispatch::work_item::{is_current, read_name};
use crate::dispatch::work_queues::WorkQueues;
use crate::partition::Partitions;
use crate::partition::state_machine::EngineView;
use crate::partition::watch::InstanceWatchers;
use crate::policy::{PolicyHandle, retries};
use durahub_base::clock::Clock;
use durahub_base::telemetry::spans::ItemOutcome;
use durahub_engine::read::Query as _;
use durahub_engine::{HubId, read};

/// The dispatcher pauses after it has moved this many items to limit queues. A new limit can apply to a million waiting
/// items, and other tasks need the thread too.
const SET_ASIDE_BATCH: usize = 128;
const SET_ASIDE_PAUSE: Duration = Duration::from_millis(1);

/// What [`Dispatcher::dispatch_ready`] does next, after it has released the lock of the queue.
enum Step {
    Handle(Vec<Event>),
    Send(Assignment),
    LookAgain,
    Stop,
}

/// Sends the work items of the partitions that this node leads.
pub struct Dispatcher {
    /// Maximum size of a work item in bytes (R1.27).
    pub(super) item_bytes: usize,
    /// Maximum size in bytes of a history that is sent as part of a turn.
    pub(super) stream_history_above: usize,
    /// Contains the maximum number of deliveries of an activity.
    pub(super) policy: PolicyHandle,
    pub clock: Clock,
    pub partitions: Partitions,
    pub queues: Arc<WorkQueues>,
    pub terms: LeaderTerms,
    pub histories: HistoryCache,
    pub limiter: Arc<Limiter>,
    pub metrics: Arc<HubMetrics>,
    pub(super) spans: ItemSpans,
    pub(super) watchers: InstanceWatchers,
    /// Number of work items that this node has sent since its start.
    pub sent_items: AtomicU64,
    /// Whether the node is being drained. It then sends no more work items.
    pub(super) paused: AtomicBool,
    /// Whether the node is short of disk space or memory. It then sends no work items and fires no timers.
    pub(super) halted: watch::Sender<bool>,
    /// The last time at which another node was lost without a drain.
    pub(super) node_lost_at: Mutex<Option<Instant>>,
}

impl Dispatcher {
    /// Sends no more work items, because the node is being drained.
    pub(super) fn pause(&self) {
        self.paused.store(true, Ordering::Release);
    }

    pub(super) fn is_paused(&self) -> bool {
        self.paused.load(Ordering::Acquire) || *self.halted.borrow() || self.limiter.is_loading()
    }

    /// Stops or resumes the dispatch of work items and the firing of timers, for all partitions that this node leads.
    /// Both must stop while the node is short of disk space or memory, because new work would need more. Results of
    /// workers are still committed.
    pub fn set_halted(self: &Arc<Self>, halted: bool) {
        self.halted.send_replace(halted);
        if !halted {
            self.queues.hub_ids().into_iter().for_each(|hub| self.dispatch_ready(hub));
        }
    }

    /// Waits until the node has enough disk space and memory to send work items and fire timers.
    pub(crate) async fn wait_until_resumed(&self) {
        // Waiting fails only if the sender of the channel is dropped. This dispatcher owns the sender.
        let _ = self.halted.subscribe().wait_for(|halted| !halted).await;
    }

    /// Returns for how long a rule retries this failure of an activity, in nanoseconds.
    pub(crate) async fn retry_for(
        &self,
        hub: HubId,
        key: &WorkKey,
        failure: &TaskFailureDetails,
    ) -> Option<i64> {
        // After a restart, a worker may bring a failure before the node knows the rule.
        let limits = self.limiter.loaded_limits_of(hub).await.filter(|it| retries::has_rule(it))?;
        // The rows of a new leader may lack the activity until it has caught up.
        let partition = self.partitions.of(hub, key.instance());
        if !self.terms.is_queue_complete(partition) {
            let _ = partition.prepare_read().await;
        }
        retries::retry_for(&limits, &read_name(&self.partitions, hub, key)?, failure)
    }

    /// Sets the gauges that show how many work items and worker streams there are.
    pub fn update_gauges(&self) {
        let now = self.clock.now();
        let mut loads = BTreeMap::from_iter(self.queues.loads());
        for partition in
            self.partitions.all().iter().filter(|it| self.terms.leading_term(it).is_some())
        {
            let stored = partition.try_read_stale(|rows| {
                let view = &EngineView(rows);
                (
                    read::held_counts(view),
                    read::oldest_compensations(view),
                    read::oldest_retries(view),
                )
            });
            let (held, compensations, retries) = stored.unwrap_or_default();
            for (hub, held) in held {
                // A suspended instance is held without a work item.
                self.queues.with_hub(hub, |_| ());
                let holds =
                    partition.try_read_stale(|rows| read::GetHolds { hub }.run(&EngineView(rows)));
                let load = loads.entry(hub).or_default();
                load.held += held;
                load.hold_groups.extend(holds.unwrap_or_default().groups);
            }
            for (hub, since) in compensations {
                // Without a queue, the gauge would keep its last value for ever.
                self.queues.with_hub(hub, |_| ());
                let load = loads.entry(hub).or_default();
                load.longest_compensation =
                    load.longest_compensation.max(now.saturating_sub(since));
            }
            for (hub, since) in retries {
                self.queues.with_hub(hub, |_| ());
                let load = loads.entry(hub).or_default();
                load.longest_retry = load.longest_retry.max(now.saturating_sub(since));
            }
        }
        self.check_schedules();
        for (hub, count) in self.metrics.gaps.counts() {
            self.queues.with_hub(hub, |_| ());
            loads.entry(hub).or_default().schedules_with_gaps = count;
        }
        self.metrics.update_gauges(&Vec::from_iter(loads), now);
    }

    fn check_schedules(&self) {
        for at in self.metrics.gaps.check(&self.partitions, &self.terms, self.clock.now()) {
            tracing::warn!(
                hub = %self.metrics.hub_name(at.hub),
                schedule = at.instance,
                "the runs of a schedule wait, because the previous one does not end; see docs/alerts.md#durahubschedulelosesruns"
            );
        }
    }

    /// Records the numbers of waiting and leased work items at a fixed interval, for the dashboard. Also frees
    /// the histories of idle orchestrations, and old figures.
    pub(crate) async fn run_load_sampling(self: Arc<Self>) {
        loop {
            tokio::time::sleep(LOAD_INTERVAL).await;
            self.histories.remove_unused();
            self.metrics.names.lock().expire(self.clock.now());
            self.check_schedules();
            for (hub, load) in self.queues.loads().iter().filter(|(_, load)| load.has_any()) {
                self.metrics.for_hub(*hub).recent.lock().record_load(self.clock.now(), load);
            }
        }
    }

    /// Sends ready items of a task hub until no worker can accept another one. Then the function reports to the
    /// gateways how much credit this node needs or returns. Credit is the right to send items to a worker.
    pub fn dispatch_ready(self: &Arc<Self>, hub: HubId) {
        let mut not_sent = 0;
        loop {
            let is_paused = self.is_paused();
            match self.queues.with_hub(hub, |queue| self.next_step(queue, is_paused, not_sent)) {
                Step::Handle(events) => {
                    events.into_iter().for_each(|it| self.handle_event(hub, it))
                }
                Step::Send(to) => not_sent += usize::from(self.send_item(hub, to, None).is_err()),
                // After a pause or a resume in the meantime, the requests for credit would be wrong.
                Step::Stop if is_paused == self.is_paused() => return,
                Step::Stop | Step::LookAgain => {}
            }
        }
    }

    fn next_step(&self, queue: &mut HubQueue, is_paused: bool, not_sent: usize) -> Step {
        // Events come first, because they can end a stream or free a permit.
        if !queue.events.is_empty() {
            return Step::Handle(std::mem::take(&mut queue.events));
        }
        if not_sent == SET_ASIDE_BATCH {
            queue.resume_at.get_or_insert(queue.now.uptime + SET_ASIDE_PAUSE);
            return Step::Stop;
        }
        if !is_paused && let Some(assignment) = queue.assign(self.queues.next_id()) {
            return Step::Send(assignment);
        }
        let notices = queue.credit_notices(!is_paused);
        let trials = queue.trial_reports(!is_paused);
        if notices.is_empty() && trials.is_empty() {
            return Step::Stop;
        }
        let mut registry = self.queues.stream_registry.lock();
        notices.into_iter().for_each(|notice| registry.apply_notice(notice, queue));
        trials.into_iter().for_each(|(id, report)| registry.report_trials(id, report, queue));
        // The gateway of this node has answered at once, perhaps with new credit.
        Step::LookAgain
    }

    fn handle_event(&self, hub: HubId, event: Event) {
        match event {
            Event::PermitEnded(key, run) => self.limiter.end_permit_lease(hub, key, run),
            Event::ExpiredSpan(span) => {
                self.spans.recorder.end_item(*span, None, ItemOutcome::LeaseExpired)
            }
            Event::SlowBatch(key) => tracing::warn!(
                hub = %self.metrics.hub_name(hub),
                entity = %key.instance(),
                "an entity batch takes longer than limits.entity_lease; the next batches have one operation"
            ),
            Event::UnreadStream(stream) => {
                let cancel =
                    |queue: &mut HubQueue| self.queues.stream_registry.lock().cancel(stream, queue);
                let Some(worker) = self.queues.with_hub(hub, cancel) else { return };
                tracing::warn!(
                    hub = %self.metrics.hub_name(hub),
                    worker,
                    "a worker has opened a second stream and does not answer on the first one; the first stream ends"
                );
            }
            // The result may have been committed after the worker made its list. An old batch would then block the next
            // operations of its entity.
            Event::RestoredLease(id, work) => {
                let key = work.key();
                let partition = self.partitions.of(hub, key.instance());
                let is_open = partition.try_read_stale(|rows| is_current(&EngineView(rows), &work));
                if is_open != Some(true) || work.hub() != hub {
                    self.queues
                        .with_hub(hub, |it| it.end_unclaimed_delivery(&key, id, Cause::Resend));
                }
            }
        }
    }

    pub(super) fn record_lost_node(&self) {
        *self.node_lost_at.lock() = Some(Instant::now());
    }
}
