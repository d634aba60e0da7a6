//! Acts on the notifications of the engine.

use durahub_engine::state::{KeyKind, is_terminal};
use durahub_engine::{ActionKey, Effect, HubId, InstanceKey, WorkClass, read};
use durahub_proto::wire;

use super::Dispatcher;
use crate::dispatch::queue::token::LeasedWork;
use crate::dispatch::queue::{WallTime, WorkKey};
use crate::partition::state_machine::EngineView;

impl Dispatcher {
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
                self.queues.with_hub(hub, |hub| hub.mark_ready(key, class, WallTime(since)));
                return Some(hub);
            }
            Effect::ActivityGone { item: ActionKey { at, generation, number } } => {
                let key = WorkKey::Activity { instance: at.instance.into(), generation, number };
                self.queues.with_hub(at.hub, |hub| hub.remove_obsolete(&key));
            }
            Effect::ActivityGivenUp { item: ActionKey { at, generation, number } } => {
                let key = WorkKey::Activity { instance: at.instance.into(), generation, number };
                self.queues.with_hub(at.hub, |hub| hub.give_up(&key));
                return Some(at.hub);
            }
            Effect::BatchGivenUp { at } => {
                self.give_up_batch(&at);
                return Some(at.hub);
            }
            Effect::HoldEnded { at } => {
                // The same command queues the new turn, if there is one.
                let key = WorkKey::Turn { instance: at.instance.into() };
                self.queues.with_hub(at.hub, |hub| hub.waiting.remove(&key));
            }
            Effect::HandlerFailed { at } => {
                self.metrics.for_hub(at.hub).failed_handlers.increment(1);
                tracing::warn!(
                    hub = %self.metrics.hub_name(at.hub),
                    instance = at.instance,
                    "a handler has failed, or was terminated before its compensation was complete; see docs/alerts.md#durahubhandlerfailed"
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
            Effect::RunsOmitted { hub, skipped, missed } => {
                let meter = self.metrics.for_hub(hub);
                meter.skipped_runs.increment(skipped);
                meter.missed_runs.increment(missed);
            }
            Effect::RunsWait { at } => self.metrics.gaps.add(at),
            Effect::LongGapBegan { at } => {
                tracing::warn!(
                    hub = %self.metrics.hub_name(at.hub),
                    schedule = at.instance,
                    "a schedule has skipped or missed runs; see docs/alerts.md#durahubschedulelosesruns"
                );
                self.metrics.gaps.add(at);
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
            Effect::ContinuedAsNew { at, name } => {
                self.metrics.record_continuation(at, name, since)
            }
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
        self.queues.with_hub(hub, |queue| queue.mark_found(&key, class, WallTime(open.since)));
        Some(hub)
    }

    /// Forgets the batch of an entity whose operations an operator has ended. The rows can be ahead of the effects, so a
    /// worker may already have a newer batch.
    fn give_up_batch(&self, at: &InstanceKey) {
        let key = WorkKey::Entity { instance: at.instance.as_str().into() };
        let partition = self.partitions.of(at.hub, &at.instance);
        if let Some((_, LeasedWork::Entity(batch))) =
            self.queues.with_hub(at.hub, |it| it.leases.sent_work(&key))
            && partition.read_stale(|rows| read::batch_is_current(&EngineView(rows), &batch))
        {
            return;
        }
        self.queues.with_hub(at.hub, |hub| hub.give_up_batch(&key));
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
            let instance = at.instance.as_str().into();
            self.queues.with_hub(at.hub, |hub| hub.waiting.remove(&WorkKey::Turn { instance }));
        }
    }
}

/// Returns the work item that an effect reports as ready: its task hub, its key and its class. `None` if the effect
/// does not report a work item.
pub(crate) fn work_key(effect: Effect) -> Option<(HubId, WorkKey, WorkClass)> {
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
