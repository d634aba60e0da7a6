//! Ends expired leases, and limits how often an activity is sent to workers (`limits.max_deliveries`).
//!
//! An activity can crash its worker, for example by using too much memory. Without a limit, it would crash one worker
//! after another. So the leader counts *lost deliveries*: the worker disconnected or the lease expired before a result
//! arrived. If the last allowed delivery is lost, the activity fails. A loss that another item may have caused does not
//! count ([`suspects`](super::queue::suspects)), unless the limit is 1.
//!
//! The count is stored in the partition, so it survives restarts and leader changes. Only lost deliveries cost an extra
//! log entry. While that entry is being committed, no worker gets the activity, and a late result is still accepted.

use std::sync::Arc;
use std::time::Duration;

use durahub_engine::command::{CompleteActivity, RecordLostDelivery, TaskId};
use durahub_engine::{ActionKey, Command, HubId, InstanceKey, View, decode_answer, read};
use durahub_proto::peer::Isolation;
use durahub_proto::wire;

use crate::dispatch::dispatcher::Dispatcher;
use crate::dispatch::queue::{Cause, HubQueue, LeaseId, WorkKey, WorkKind};
use crate::dispatch::stuck_activities::StuckActivities;
use crate::dispatch::work_item::read_name;
use crate::partition::state_machine::{EngineView, VersionGate as _};

/// The interval of the checks that are not urgent. No timeout and no trial is shorter.
pub(super) const SLOW_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps the deadlines of running items up to date, and doubts these items after the loss of a node.
pub(crate) async fn run_overdue_checks(dispatcher: Arc<Dispatcher>) {
    let mut stuck = StuckActivities::default();
    loop {
        tokio::time::sleep(SLOW_CHECK_INTERVAL).await;
        stuck.log_new(&dispatcher);
        // A load balancer needs some time to notice the loss. So later results can be lost too.
        let period = dispatcher.queues.lease_times.overdue + SLOW_CHECK_INTERVAL;
        let is_node_lost = dispatcher.node_lost_at.lock().is_some_and(|it| it.elapsed() <= period);
        for hub in dispatcher.queues.hub_ids_where(HubQueue::is_busy) {
            dispatcher.queues.with_hub(hub, |queue| {
                if is_node_lost {
                    queue.leases.doubt_all(&queue.rules, queue.now.uptime);
                }
                queue.update_deadlines();
            });
        }
    }
}

/// Makes work items ready again when their lease has expired or their pause is over.
pub(crate) async fn run_deadlines(dispatcher: Arc<Dispatcher>) {
    let queues = &dispatcher.queues;
    loop {
        let pause = queues.next_deadline().map(|deadline| deadline.since(queues.uptime()));
        tokio::select! {
            () = tokio::time::sleep(pause.unwrap_or_default()), if pause.is_some() => {}
            () = queues.earlier_deadline.notified() => continue,
        }
        for hub in queues.hub_ids() {
            process_deadlines(&dispatcher, hub);
            dispatcher.dispatch_ready(hub);
        }
    }
}

fn process_deadlines(dispatcher: &Arc<Dispatcher>, hub: HubId) {
    let limit = dispatcher.policy.get().max_deliveries;
    let mut expired = Vec::new();
    let mut lost = Vec::new();
    // The reservation needs the same lock. Otherwise a worker could get the activity before its loss is counted.
    dispatcher.queues.with_hub(hub, |queue| {
        for key in queue.process_deadlines() {
            let isolation = queue.isolation(&key);
            lost.extend(LostDelivery::reserve(queue, &key, limit));
            expired.push((key, isolation));
        }
    });
    for delivery in lost {
        tokio::spawn(record_lost_delivery(dispatcher.clone(), hub, delivery));
    }
    for (key, isolation) in expired {
        log_expiry(dispatcher, hub, &key, isolation);
        dispatcher.metrics.for_hub(hub).kinds[key.kind() as usize].expired.increment(1);
    }
}

fn log_expiry(dispatcher: &Dispatcher, hub: HubId, key: &WorkKey, isolation: Isolation) {
    let (instance, name) = (key.instance(), || read_name(&dispatcher.partitions, hub, key));
    let partition = dispatcher.partitions.of(hub, instance).id();
    let hub = dispatcher.metrics.hub_name(hub);
    match isolation {
        Isolation::Culprit => tracing::warn!(
            %hub, %partition, %instance, name = name(),
            "a work item probably ends its worker; see docs/workers.md#an-item-ends-its-worker"
        ),
        Isolation::TooManyCopies => tracing::warn!(
            %hub, %partition, %instance, name = name(),
            "an activity hangs in all workers, so they get no further copy; see docs/workers.md#leases"
        ),
        Isolation::Suspect | Isolation::Returned | Isolation::Unspecified => tracing::info!(
            %hub, %partition, %instance,
            "lease expired; the work item will be sent to a worker again"
        ),
    }
}

/// A delivery of an activity that counts for `limits.max_deliveries`.
struct LostDelivery {
    key: WorkKey,
    /// Keeps the activity away from workers during the commit.
    lease: LeaseId,
    limit: u32,
    /// Whether no worker may get a further copy.
    is_last_copy: bool,
}

impl LostDelivery {
    /// Returns `None` if the expired lease of the item does not count.
    fn reserve(queue: &mut HubQueue, key: &WorkKey, limit: u32) -> Option<LostDelivery> {
        let counts = match limit {
            0 => false,
            // The user wants no second run, whatever has caused the loss.
            1 => true,
            _ => !queue.is_excused(key),
        };
        if key.kind() != WorkKind::Activity || !counts {
            return None;
        }
        let is_last_copy = queue.isolation(key) == Isolation::TooManyCopies;
        Some(LostDelivery {
            key: key.clone(),
            lease: queue.restore_expired_lease(key)?,
            limit,
            is_last_copy,
        })
    }
}

/// Records a lost delivery of an activity. Fails the activity if this was its last allowed delivery.
async fn record_lost_delivery(dispatcher: Arc<Dispatcher>, hub: HubId, delivery: LostDelivery) {
    let partition = dispatcher.partitions.of(hub, delivery.key.instance());
    let command = partition.read_stale(|rows| lost_delivery(&EngineView(rows), hub, &delivery));
    let LostDelivery { key, lease, limit, .. } = delivery;
    let mut end = Cause::Done;
    if let Some(command) = command {
        let is_last = matches!(command, Command::CompleteActivity(_));
        let committed = partition
            .propose(partition.encode(command, &dispatcher.policy.get().limits.engine))
            .await;
        if !is_last || committed.is_err() {
            end = Cause::Resend;
        }
        match committed {
            // The engine rejects the failure if a late result was committed first.
            Ok(reply) if is_last => {
                if decode_answer(reply).is_some_and(|answer| answer.is_ok()) {
                    tracing::warn!(
                        hub = %dispatcher.metrics.hub_name(hub),
                        partition = %partition.id(),
                        instance = %key.instance(),
                        limit,
                        "an activity failed, because no worker returned a result (limits.max_deliveries)"
                    );
                }
            }
            Ok(_) => {}
            // If the partition has lost its quorum, `node/readiness.rs` reports that.
            Err(error) => tracing::debug!(
                hub = %dispatcher.metrics.hub_name(hub),
                partition = %partition.id(),
                instance = %key.instance(),
                %error,
                "could not record a lost delivery of an activity; the activity will be sent again"
            ),
        }
    }
    dispatcher.queues.with_hub(hub, |hub| hub.end_unclaimed_delivery(&key, lease, end));
    dispatcher.dispatch_ready(hub);
}

/// Returns the command for a lost delivery of an activity. `None` if the activity no longer needs a result.
fn lost_delivery(view: &dyn View, hub: HubId, delivery: &LostDelivery) -> Option<Command> {
    let WorkKey::Activity { ref instance, generation, number } = delivery.key else { return None };
    let at = InstanceKey::new(hub, &**instance);
    let record = read::task(view, &ActionKey { at, generation, number })?;
    let task = TaskId { hub, instance: instance.to_string(), generation, number };
    let lost_deliveries = record.lost_deliveries.saturating_add(1);
    if lost_deliveries < delivery.limit && !delivery.is_last_copy {
        return Some(Command::RecordLostDelivery(RecordLostDelivery { task, lost_deliveries }));
    }
    let limit = match lost_deliveries < delivery.limit {
        true => "the limit for the connected workers",
        false => "the limit",
    };
    let failure = wire::TaskFailureDetails {
        error_type: "DurahubTooManyDeliveries".to_owned(),
        error_message: format!(
            "activity {} was sent to a worker {lost_deliveries} times without a result, {limit} \
             (limits.max_deliveries); each time, the worker ended, lost its connection or needed too long; look for \
             the reason in the logs of the workers",
            record.name
        ),
        is_non_retriable: true,
        ..Default::default()
    };
    Some(Command::CompleteActivity(CompleteActivity {
        task,
        failure: Some(failure),
        ..Default::default()
    }))
}
