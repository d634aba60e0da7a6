//! Sends ready work items to worker streams.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use durahub_proto::peer::{LeaderItem, leader_item};
use durahub_proto::wire;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::clock::Clock;
use crate::dispatch::hidden_tokens;
use crate::dispatch::history_cache::HistoryCache;
use crate::dispatch::leader_terms::LeaderTerms;
use crate::dispatch::limits::{LimitedWork, Limiter};
use crate::dispatch::queue::token::{CompletionToken, LeasedWork};
use crate::dispatch::queue::{Assignment, HubQueue, LeaseEnd, StreamId, WorkKey};
use crate::dispatch::registry::{DispatchedItem, ItemSource, StreamTarget};
use crate::dispatch::reporting::hub_metrics::{HubMetrics, seconds};
use crate::dispatch::reporting::item_spans::ItemSpans;
use crate::dispatch::reporting::time_series::LOAD_INTERVAL;
use crate::dispatch::work_item::{ItemOptions, ReadItem, TooLargeItem, read_work_item};
use crate::dispatch::work_queues::WorkQueues;
use crate::engine::command::Feature;
use crate::engine::read::{ExpectedEvent, TurnEvents};
use crate::engine::state::{KeyKind, is_terminal};
use crate::engine::{
    ActionKey, Command, Effect, HubId, InstanceKey, InstanceSizes, WorkClass, read,
};
use crate::partition::Partitions;
use crate::partition::state_machine::{EngineView, VersionGate as _};
use crate::partition::watch::InstanceWatchers;
use crate::policy::PolicyHandle;
use crate::policy::message_sizes::FRAMING_BYTES;

/// The dispatcher pauses for [`HOLD_BACK_PAUSE`] nanoseconds after it has moved this many items to limit queues. A new limit
/// can apply to a million waiting items, and other tasks need the thread too.
const HOLD_BACK_BATCH: usize = 128;
const HOLD_BACK_PAUSE: i64 = 1_000_000;

/// The reason why an item was not sent: it has no permit, or its task hub is frozen.
pub(super) struct HeldBack;

/// Sends the work items of the partitions that this node leads.
pub(crate) struct Dispatcher {
    /// Maximum size of a work item in bytes (R1.27).
    pub(super) item_bytes: usize,
    /// Maximum size in bytes of a history that is sent as part of a turn.
    pub(super) stream_history_above: usize,
    /// Contains the maximum number of deliveries of an activity.
    pub(super) policy: PolicyHandle,
    pub(crate) clock: Clock,
    pub(crate) partitions: Partitions,
    pub(crate) queues: Arc<WorkQueues>,
    pub(crate) terms: LeaderTerms,
    pub(crate) histories: HistoryCache,
    pub(crate) limiter: Arc<Limiter>,
    pub(crate) metrics: Arc<HubMetrics>,
    pub(super) spans: ItemSpans,
    pub(super) watchers: InstanceWatchers,
    /// Number of work items that this node has sent since its start.
    pub(crate) sent_items: AtomicU64,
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
    pub(crate) fn set_halted(self: &Arc<Self>, halted: bool) {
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

    /// Sets the gauges that show how many work items and worker streams there are.
    pub(crate) fn update_gauges(&self) {
        let now = self.clock.now();
        let mut loads = BTreeMap::from_iter(self.queues.loads(now));
        for partition in
            self.partitions.all().iter().filter(|it| self.terms.leading_term(it).is_some())
        {
            let stored = partition.try_read_stale(|rows| {
                (read::held_counts(&EngineView(rows)), read::oldest_undoings(&EngineView(rows)))
            });
            let (held, undoings) = stored.unwrap_or_default();
            for (hub, held) in held {
                loads.entry(hub).and_modify(|load| load.held += held);
            }
            for (hub, since) in undoings {
                // Without a queue, the gauge would keep its last value for ever.
                self.queues.with_hub(hub, |_| ());
                let load = loads.entry(hub).or_default();
                load.longest_undoing = load.longest_undoing.max(now.saturating_sub(since));
            }
        }
        self.metrics.update_gauges(&Vec::from_iter(loads), now);
    }

    /// Records the numbers of waiting and leased work items at a fixed interval, for the dashboard. Also frees
    /// the histories of idle orchestrations, and old figures.
    pub(crate) async fn run_load_sampling(self: Arc<Self>) {
        loop {
            tokio::time::sleep(LOAD_INTERVAL).await;
            self.histories.remove_unused();
            self.metrics.names.lock().expire(self.clock.now());
            for (hub, load) in
                self.queues.loads(self.clock.now()).iter().filter(|(_, load)| load.has_any())
            {
                self.metrics.for_hub(*hub).recent.lock().record_load(self.clock.now(), load);
            }
        }
    }

    /// Handles a notification from the engine, for example that work is ready. Returns the number of the task hub if
    /// its queue may have a new ready item. `since` is when the work became ready, in nanoseconds since the Unix epoch.
    pub(crate) fn handle_effect(&self, effect: Effect, since: i64) -> Option<HubId> {
        match effect {
            Effect::TurnReady { .. }
            | Effect::ActivityReady { .. }
            | Effect::EntityReady { .. } => {
                let (hub, key, class) = work_key(effect)?;
                // During a leader transfer, no item is added to the queue. The next leader finds the item in the rows
                // of the partition. If the transfer fails, this node finds it there too.
                if self.terms.is_transferring(self.partitions.of(hub, key.instance())) {
                    return None;
                }
                self.queues.with_hub(hub, |hub| hub.mark_ready(key, class, since));
                return Some(hub);
            }
            Effect::ActivityGone { item: ActionKey { at, generation, number } } => {
                let key = WorkKey::Activity { instance: at.instance.into(), generation, number };
                self.queues.with_hub(at.hub, |hub| hub.remove_obsolete(key, since));
            }
            Effect::ActivityGivenUp { item: ActionKey { at, generation, number } } => {
                let key = WorkKey::Activity { instance: at.instance.into(), generation, number };
                self.queues.with_hub(at.hub, |hub| hub.give_up(&key, since));
                return Some(at.hub);
            }
            Effect::BatchGivenUp { at } => {
                self.give_up_batch(&at, since);
                return Some(at.hub);
            }
            Effect::HoldEnded { at } => {
                // The same command queues the new turn.
                let key = WorkKey::Turn { instance: at.instance.into() };
                self.queues.with_hub(at.hub, |hub| hub.remove_waiting(key, since));
            }
            Effect::HandlerFailed { at } => {
                self.metrics.for_hub(at.hub).failed_handlers.increment(1);
                tracing::warn!(
                    hub = %self.metrics.hub_name(at.hub),
                    instance = at.instance,
                    "a handler has failed; see docs/alerts.md#durahubhandlerfailed"
                );
            }
            Effect::ActivitiesDropped { at, count, exceeds_limit } => {
                self.metrics.for_hub(at.hub).dropped_activities.increment(count);
                if exceeds_limit {
                    tracing::warn!(
                        hub = %self.metrics.hub_name(at.hub),
                        instance = at.instance,
                        count,
                        "dropped unawaited activities above limits.max_pending_per_instance; await some before continue-as-new"
                    );
                }
            }
            Effect::EntityActionDropped { at, reason } => tracing::warn!(
                hub = %self.metrics.hub_name(at.hub),
                instance = at.instance,
                reason,
                "action of an entity dropped"
            ),
            Effect::SignalFailed { hub } => self.metrics.for_hub(hub).failed_signals.increment(1),
            Effect::InstanceChanged { at, status } => {
                if status == wire::OrchestrationStatus::Terminated {
                    self.remove_ended_turn(&at);
                }
                if is_terminal(status) || status == wire::OrchestrationStatus::Pending {
                    self.limiter.check_instance_permit(&at);
                    self.histories.remove(&at);
                }
                self.watchers.notify_changed(at, status);
            }
            Effect::InstanceGone { at } => {
                self.limiter.check_instance_permit(&at);
                self.watchers.notify_all(at);
            }
            Effect::KeyEvicted { hub, kind } => {
                if let Some(index) = KeyKind::EVICTABLE.iter().position(|it| *it == kind) {
                    self.metrics.for_hub(hub).evicted_keys[index].increment(1);
                }
            }
            Effect::EntityChanged { at } => self.watchers.notify_all(at),
            Effect::CallAnswered { at, id } => self.watchers.notify_answered(at, id),
            Effect::LimitsChanged => self.limiter.limits_changed.notify_one(),
            Effect::CounterChanged { hub, key } => self.limiter.counter_changed(hub, key),
            Effect::HubGone { hub } => {
                self.queues.delete_hub(hub);
                self.limiter.free_hub_permits(hub);
                self.metrics.forget(hub);
                self.watchers.notify_hub_deleted(hub);
            }
            Effect::RunsEnded(runs) => self.metrics.record_runs(&runs, since),
            Effect::InstanceStarted { hub } => self.metrics.for_hub(hub).started.increment(1),
            Effect::InstanceEnded { hub, status, nanos } => {
                self.metrics.for_hub(hub).record_end(status, nanos, since);
            }
            Effect::SweepDue
            | Effect::CancelBegan { .. }
            | Effect::PermitsChanged
            | Effect::TimerSet { .. }
            | Effect::MessageSent
            | Effect::JobChanged
            | Effect::ScheduleChanged
            | Effect::RetentionSet => {}
        }
        None
    }

    /// Queues work that a leader has found in the rows. Returns the number of its task hub.
    pub(crate) fn queue_open_work(&self, open: read::OpenItem) -> Option<HubId> {
        let (hub, key, class) = work_key(open.effect)?;
        if self.terms.is_transferring(self.partitions.of(hub, key.instance())) {
            return None;
        }
        self.queues.with_hub(hub, |queue| queue.mark_found(&key, class, open.since));
        Some(hub)
    }

    /// Forgets the batch of an entity whose operations an operator has ended. The rows can be ahead of the effects, so a
    /// worker may already have a newer batch.
    fn give_up_batch(&self, at: &InstanceKey, now: i64) {
        let key = WorkKey::Entity { instance: at.instance.as_str().into() };
        let partition = self.partitions.of(at.hub, &at.instance);
        if let Some((_, LeasedWork::Entity(batch))) =
            self.queues.with_hub(at.hub, |it| it.leased_work(&key))
            && partition.read_stale(|rows| read::batch_is_current(&EngineView(rows), &batch))
        {
            return;
        }
        self.queues.with_hub(at.hub, |hub| hub.give_up_batch(key, now));
    }

    /// Removes the queued turn of an orchestration that was terminated without a worker. If no worker accepts this
    /// orchestration, the turn would otherwise stay in the backlog forever.
    fn remove_ended_turn(&self, at: &InstanceKey) {
        let partition = self.partitions.of(at.hub, &at.instance);
        if self.terms.leading_term(partition).is_none() {
            return;
        }
        // A new orchestration with the same id may have started in the meantime.
        let head = partition.read_stale(|rows| read::head(&EngineView(rows), at));
        if head.is_none_or(|head| head.is_terminal()) {
            let (instance, now) = (at.instance.as_str().into(), self.clock.now());
            self.queues.with_hub(at.hub, |hub| hub.remove_waiting(WorkKey::Turn { instance }, now));
        }
    }

    /// Whether all nodes of the cluster know a feature.
    pub(super) fn supports(&self, feature: Feature) -> bool {
        self.partitions.all().iter().all(|partition| partition.supports(feature))
    }

    /// Sends ready items of a task hub until no worker can accept another one. Then the function reports to the
    /// gateways how much credit this node needs or returns. Credit is the right to send items to a worker.
    pub(crate) fn dispatch_ready(self: &Arc<Self>, hub: HubId) {
        let mut held_back = 0;
        loop {
            let paused = self.is_paused();
            if !paused && held_back < HOLD_BACK_BATCH {
                let (id, now) = (self.queues.next_id(), self.clock.now());
                if let Some(assignment) = self.queues.with_hub(hub, |hub| hub.assign(now, id)) {
                    held_back += usize::from(self.send_item(hub, assignment, None).is_err());
                    continue;
                }
            }
            let (is_settled, ended) = self.queues.with_hub(hub, |tables| {
                let ended = std::mem::take(&mut tables.ended_permit_leases);
                if held_back == HOLD_BACK_BATCH {
                    tables.resume_at.get_or_insert_with(|| self.clock.now() + HOLD_BACK_PAUSE);
                    return (true, ended);
                }
                let notices = tables.credit_notices(!paused);
                let trials = tables.trial_reports(!paused);
                let is_settled = notices.is_empty() && trials.is_empty();
                if !is_settled {
                    let mut registry = self.queues.stream_registry.lock();
                    notices.iter().for_each(|notice| registry.apply_notice(*notice, tables));
                    trials
                        .into_iter()
                        .for_each(|(id, report)| registry.report_trials(id, report, tables));
                }
                (is_settled, ended)
            });
            ended.into_iter().for_each(|(key, end)| self.limiter.end_permit_lease(hub, key, end));
            // Repeat if credit notices were sent, because the local gateway may have granted new credit in response.
            // Also repeat if the dispatcher was paused or resumed in the meantime.
            if is_settled && paused == self.is_paused() {
                return;
            }
        }
    }

    /// Sends an assigned item, or ends its lease.
    pub(super) fn send_item(
        self: &Arc<Self>,
        hub: HubId,
        to: Assignment,
        expected: Option<&ExpectedEvent>,
    ) -> Result<(), HeldBack> {
        let Assignment { key, stream, lease, .. } = &to;
        let partition = self.partitions.of(hub, key.instance());
        // Without a quorum, a lease expires although a gateway keeps its result.
        let may_have_result = to.has_expired && self.terms.has_recently_lacked_quorum(partition);
        if may_have_result || self.terms.is_transferring(partition) {
            self.end_lease(hub, &to, LeaseEnd::Deferred);
            return Ok(());
        }
        let now = self.clock.now();
        let options = ItemOptions {
            now,
            limit: self.policy.get().limits.send_limit(to.format.receive_bytes, self.item_bytes),
            has_orchestration_tags: to.format.has_orchestration_tags,
            operations: to.operations,
            since: to.since,
            histories: &self.histories,
            stream_history_above: to.format.streams_history.then_some(self.stream_history_above),
            prefers_whole_turns: to.format.prefers_whole_turns,
            turn: match (expected, &to.turn) {
                (Some(expected), _) => TurnEvents::Expected(expected),
                (None, Some(again)) => TurnEvents::Again(again),
                (None, None) => TurnEvents::Inbox,
            },
        };
        let limits = self.limiter.limits_of(hub);
        let found = partition.read_stale(|rows| {
            // The queue learns of a freeze a moment after the partition.
            (!read::hub_frozen(&EngineView(rows), hub)).then_some(())?;
            let limited = limits.and_then(|it| LimitedWork::read(&EngineView(rows), hub, key, &it));
            Some((read_work_item(rows, hub, key, options), limited))
        });
        let Some((item, limited)) = found else {
            self.end_lease(hub, &to, LeaseEnd::Deferred);
            return Err(HeldBack);
        };
        match item {
            Some(ReadItem::Ready(work, mut item)) => {
                if limited.is_some_and(|limited| !self.limiter.use_permit(&to, limited)) {
                    return Err(HeldBack);
                }
                let (run, lease) = (self.queues.run(), *lease);
                let streams_history = item.streams_history();
                let token = CompletionToken { run, lease, work: Some(work), streams_history };
                item.message.completion_token = token.to_text();
                if to.hides_token && self.supports(Feature::GoTokens) {
                    hidden_tokens::add_token(&mut item.message);
                }
                let bytes = item.encoded_len();
                let span = self.spans.begin(hub, &to, &item.message, now);
                let begin_delivery = |hub: &mut HubQueue| {
                    token.work.is_some_and(|work| hub.begin_delivery(&to, work, span, bytes, now))
                };
                let origin = ItemSource::Local { key: key.clone(), lease };
                if self.deliver(
                    hub,
                    *stream,
                    DispatchedItem { origin, item, bytes },
                    begin_delivery,
                ) {
                    self.sent_items.fetch_add(1, Ordering::Relaxed);
                    let meter = self.metrics.for_hub(hub);
                    meter.recent.lock().record_wait(now, now.saturating_sub(to.since));
                    let meter = &meter.kinds[key.kind() as usize];
                    meter.sent.increment(1);
                    meter.wait.record(seconds(now.saturating_sub(to.since)));
                } else {
                    self.end_lease(hub, &to, LeaseEnd::Retry);
                }
            }
            None => self.end_lease(hub, &to, LeaseEnd::Done),
            Some(ReadItem::Postponed(until)) => {
                self.end_lease(hub, &to, LeaseEnd::Postponed(until))
            }
            Some(ReadItem::TooLarge(TooLargeItem { fits_without_history: true, .. }))
                if self.queues.with_hub(hub, |hub| hub.require_history_streaming(&to, now)) => {}
            Some(ReadItem::TooLarge(_))
                if self.queues.with_hub(hub, |hub| {
                    hub.require_larger_messages(&to, self.item_bytes + FRAMING_BYTES, now)
                }) => {}
            Some(ReadItem::TooLarge(TooLargeItem { mut command, reason, .. })) => {
                if let Command::FailBatch(failure) = &mut *command {
                    failure.records_failed_signals = partition.supports(Feature::FailedSignals);
                }
                tracing::warn!(
                    hub = %self.metrics.hub_name(hub),
                    partition = %partition.id(),
                    instance = %key.instance(),
                    reason,
                    "the work item is too large for every worker and will fail"
                );
                let (dispatcher, partition) = (self.clone(), partition.clone());
                tokio::spawn(async move {
                    let end = match partition
                        .propose(partition.encode(*command, &InstanceSizes::DEFAULT))
                        .await
                    {
                        Ok(_) => LeaseEnd::Done,
                        Err(error) => {
                            tracing::warn!(
                                hub = %dispatcher.metrics.hub_name(hub),
                                partition = %partition.id(),
                                instance = %to.key.instance(),
                                %error,
                                "could not fail the work item that is too large; it will be tried again"
                            );
                            LeaseEnd::Deferred
                        }
                    };
                    dispatcher.end_lease(hub, &to, end);
                    dispatcher.dispatch_ready(hub);
                });
            }
        }
        Ok(())
    }

    /// Passes an item to a worker stream, if `begin` returns true. Both happen under the lock of the queue, so the stream
    /// receives its items in the order of their delivery numbers.
    pub(super) fn deliver(
        &self,
        hub: HubId,
        stream: StreamId,
        item: DispatchedItem,
        begin: impl FnOnce(&mut HubQueue) -> bool,
    ) -> bool {
        let target = self.queues.stream_registry.lock().target(stream);
        match target {
            Some(StreamTarget::Local(sender)) => {
                self.queues.with_hub(hub, |hub| begin(hub) && sender.send(item).is_ok())
            }
            Some(StreamTarget::Remote { sender, stream }) => {
                let work = leader_item::Item::Work(item.item.into_bytes());
                let item = Bytes::from(LeaderItem { stream, item: Some(work) }.encode_to_vec());
                self.queues.with_hub(hub, |hub| begin(hub) && sender.send(item).is_ok())
            }
            None => false,
        }
    }

    /// Ends the lease of an item that was not sent.
    fn end_lease(&self, hub: HubId, to: &Assignment, end: LeaseEnd) {
        let now = self.clock.now();
        self.queues.with_hub(hub, |hub| hub.end_lease(&to.key, to.lease, end, now));
    }

    pub(super) fn record_lost_node(&self) {
        if self.supports(Feature::AnnouncedStop) {
            *self.node_lost_at.lock() = Some(Instant::now());
        }
    }
}

/// Returns the work item that an effect reports as ready: its task hub, its key and its class. `None` if the effect
/// does not report a work item.
pub(super) fn work_key(effect: Effect) -> Option<(HubId, WorkKey, WorkClass)> {
    Some(match effect {
        Effect::TurnReady { at, class, .. } => {
            (at.hub, WorkKey::Turn { instance: at.instance.into() }, class)
        }
        Effect::ActivityReady { item, class } => {
            let (generation, number) = (item.generation, item.number);
            let instance = item.at.instance.into();
            (item.at.hub, WorkKey::Activity { instance, generation, number }, class)
        }
        Effect::EntityReady { at, class } => {
            (at.hub, WorkKey::Entity { instance: at.instance.into() }, class)
        }
        _ => return None,
    })
}
