//! Limits how often an activity is sent to workers (`limits.max_deliveries`).
//!
//! An activity can crash its worker, for example by using too much memory. Without a limit, it would crash one worker
//! after another. So the leader counts *lost deliveries*: the worker disconnected or the lease expired before a result
//! arrived. If the last allowed delivery is lost, the activity fails.
//!
//! The count is stored in the partition, so it survives restarts and leader changes. Only lost deliveries cost an extra
//! log entry. While that entry is being committed, no worker gets the activity, and a late result is still accepted.

use std::sync::Arc;

use durahub_proto::wire;

use super::dispatcher::Dispatcher;
use super::queue::{LeaseEnd, LeaseId, WorkKey};
use crate::engine::command::Feature;
use crate::engine::command::{CompleteActivity, RecordLostDelivery, TaskId};
use crate::engine::{ActionKey, Command, InstanceKey, View, decode_answer, read};
use crate::partition::state_machine::EngineView;

impl Dispatcher {
    /// Maximum number of deliveries of an activity, or 0 if there is no limit. There is also no limit while the cluster
    /// has a node of an older version, because such a node does not know the command `RecordLostDelivery`.
    pub(super) fn delivery_limit(&self) -> u32 {
        match self.policy.get().max_deliveries {
            limit @ 1.. if self.supports(Feature::LostDeliveries) => limit,
            _ => 0,
        }
    }

    /// Records a lost delivery of an activity. Fails the activity if this was its last allowed delivery.
    ///
    /// `lease` comes from `HubQueue::restore_expired_lease` and keeps the activity away from workers during the commit.
    pub(super) async fn record_lost_delivery(
        self: Arc<Self>,
        hub: u32,
        key: WorkKey,
        lease: LeaseId,
        limit: u32,
    ) {
        let partition = self.partitions.of(hub, key.instance());
        let command =
            partition.read_stale(|rows| lost_delivery(&EngineView(rows), hub, &key, limit));
        let mut end = LeaseEnd::Done;
        if let Some(command) = command {
            let is_last = matches!(command, Command::CompleteActivity(_));
            let committed = partition.propose(command.into_bytes()).await;
            if !is_last || committed.is_err() {
                end = LeaseEnd::Expired;
            }
            match committed {
                // The engine rejects the failure if a late result was committed first.
                Ok(reply) if is_last => {
                    if decode_answer(reply).is_some_and(|answer| answer.is_ok()) {
                        tracing::warn!(
                            hub = %self.metrics.hub_name(hub),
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
                    hub = %self.metrics.hub_name(hub),
                    partition = %partition.id(),
                    instance = %key.instance(),
                    %error,
                    "could not record a lost delivery of an activity; the activity will be sent again"
                ),
            }
        }
        let now = self.clock.now();
        self.queues.with_hub(hub, |hub| hub.end_unclaimed_lease(&key, lease, end, now));
        self.dispatch_ready(hub);
    }
}

/// Returns the command for a lost delivery of an activity. `None` if the activity no longer needs a result.
fn lost_delivery(view: &dyn View, hub: u32, key: &WorkKey, limit: u32) -> Option<Command> {
    let WorkKey::Activity { ref instance, generation, number } = *key else { return None };
    let at = InstanceKey::new(hub, &**instance);
    let record = read::task(view, &ActionKey { at, generation, number })?;
    let task = TaskId { hub, instance: instance.to_string(), generation, number };
    let lost_deliveries = record.lost_deliveries.saturating_add(1);
    if lost_deliveries < limit {
        return Some(Command::RecordLostDelivery(RecordLostDelivery { task, lost_deliveries }));
    }
    let failure = wire::TaskFailureDetails {
        error_type: "DurahubTooManyDeliveries".to_owned(),
        error_message: format!(
            "activity {} was sent to a worker {lost_deliveries} times without a result, the limit \
             (limits.max_deliveries); each time, the worker ended, lost its connection or needed too long; look for \
             the reason in the logs of the workers",
            record.name
        ),
        is_non_retriable: true,
        ..Default::default()
    };
    Some(Command::CompleteActivity(CompleteActivity {
        task,
        result: None,
        failure: Some(failure),
        run_micros: None,
        time: None,
    }))
}
