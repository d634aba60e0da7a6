//! Acts on the checks of running items: fails activities after their timeout, and sends probes.

use std::sync::Arc;
use std::time::Duration;

use durahub_base::telemetry::spans::ItemOutcome;
use durahub_engine::command::{CompleteActivity, TaskId};
use durahub_engine::{Command, HubId, decode_answer};
use durahub_proto::peer::AnsweredProbe;
use durahub_proto::wire;

use crate::dispatch::deadlines::SLOW_CHECK_INTERVAL;
use crate::dispatch::dispatcher::Dispatcher;
use crate::dispatch::outgoing_item::OutgoingItem;
use crate::dispatch::probe::{self, ProbeId};
use crate::dispatch::queue::{Cause, HubQueue, LeaseId, StreamId, WorkKey};
use crate::dispatch::registry::{DispatchedItem, ItemSource};
use crate::dispatch::work_item::read_name;
use crate::partition::state_machine::VersionGate as _;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Checks the running items until the future is dropped.
pub(crate) async fn run_checks(dispatcher: Arc<Dispatcher>) {
    loop {
        let hubs = dispatcher.queues.hub_ids_where(HubQueue::needs_run_checks);
        for &hub in &hubs {
            let checks = dispatcher.queues.with_hub(hub, HubQueue::check_runs);
            checks.probes.into_iter().for_each(|stream| dispatcher.send_probe(hub, stream));
            for (key, lease, timeout) in checks.timed_out {
                tokio::spawn(fail_attempt(dispatcher.clone(), hub, key, lease, timeout));
            }
            dispatcher.dispatch_ready(hub);
        }
        tokio::time::sleep(if hubs.is_empty() { SLOW_CHECK_INTERVAL } else { CHECK_INTERVAL })
            .await;
    }
}

async fn fail_attempt(
    dispatcher: Arc<Dispatcher>,
    hub: HubId,
    key: WorkKey,
    lease: LeaseId,
    timeout: Duration,
) {
    let WorkKey::Activity { ref instance, generation, number } = key else { return };
    let name = read_name(&dispatcher.partitions, hub, &key).unwrap_or_default();
    let timeout = humantime::format_duration(timeout);
    let failure = wire::TaskFailureDetails {
        error_type: "DurahubTimeout".to_owned(),
        error_message: format!(
            "activity {name} has no result after {timeout}, its timeout (durahub hub rule --timeout); \
             it may still be running, and its result does not count"
        ),
        ..Default::default()
    };
    let task = TaskId { hub, instance: instance.to_string(), generation, number };
    let retry_for = dispatcher.retry_for(hub, &key, &failure).await;
    let command = Command::CompleteActivity(CompleteActivity {
        task,
        retry_for,
        failure: Some(failure),
        ..Default::default()
    });
    let partition = dispatcher.partitions.of(hub, instance);
    let command = partition.encode(command, &dispatcher.policy.get().limits.engine);
    let Ok(reply) = partition.propose_as_leader(command).await else {
        return dispatcher.queues.with_hub(hub, |it| it.postpone_timeout(&key, lease));
    };
    // The engine rejects the failure of an activity that needs no result any more.
    if decode_answer(reply).is_some_and(|answer| answer.is_ok()) {
        dispatcher.metrics.for_hub(hub).timeouts.increment(1);
        tracing::warn!(
            hub = %dispatcher.metrics.hub_name(hub),
            partition = %partition.id(),
            %instance,
            activity = name,
            %timeout,
            "an attempt of an activity has timed out"
        );
    }
    dispatcher.spans.end(hub, &key, lease, None, ItemOutcome::LeaseExpired);
    dispatcher.queues.with_hub(hub, |it| {
        if retry_for.is_some() {
            it.remember_timed_out_run(&key, lease);
        }
        it.end_delivery(&key, lease, Cause::TimedOut);
    });
    dispatcher.dispatch_ready(hub);
}

impl Dispatcher {
    /// A probe has no lease, and needs no credit.
    fn send_probe(&self, hub: HubId, stream: StreamId) {
        let Some(global_id) = self.queues.stream_registry.lock().global_id(stream) else { return };
        let probe = AnsweredProbe { sender: self.queues.boot_id(), sent: self.queues.uptime().0 };
        let id = ProbeId { stream: global_id, probe }.to_text();
        let item = OutgoingItem::from(probe::work_item(&id));
        let bytes = item.encoded_len();
        let origin = ItemSource::Local { key: WorkKey::Turn { instance: id.into() }, lease: 0 };
        self.deliver(hub, stream, DispatchedItem { origin, item, bytes }, |it| {
            it.streams.item_sent(stream, bytes) > 0
        });
    }

    pub(super) fn record_answered_probe(self: &Arc<Self>, hub: HubId, id: ProbeId) {
        let Some(stream) = self.queues.stream_registry.lock().by_global_id().remove(&id.stream)
        else {
            return;
        };
        self.queues.with_hub(hub, |it| {
            it.streams.record_answered_probe(stream, id.probe, self.queues.boot_id(), it.now.uptime)
        });
        self.dispatch_ready(hub);
    }
}
