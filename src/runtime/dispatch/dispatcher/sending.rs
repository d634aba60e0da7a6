//! Builds the message of an assigned item, and passes it to its worker stream.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use durahub_engine::read::{ExpectedEvent, TurnEvents};
use durahub_engine::{Command, HubId, InstanceSizes, read};
use durahub_proto::peer::{LeaderItem, leader_item};
use prost::Message as _;

use super::Dispatcher;
use crate::dispatch::hidden_tokens;
use crate::dispatch::history_cache::Progress;
use crate::dispatch::limits::LimitedWork;
use crate::dispatch::outgoing_item::OutgoingItem;
use crate::dispatch::queue::token::{CompletionToken, LeasedWork};
use crate::dispatch::queue::{Assignment, Cause, HubQueue, StreamId, WorkKey};
use crate::dispatch::registry::{DispatchedItem, ItemSource, StreamTarget};
use crate::dispatch::reporting::hub_metrics::seconds;
use crate::dispatch::work_item::{ItemOptions, ReadItem, ReadyItem, TooLargeItem, read_work_item};
use crate::partition::state_machine::{EngineView, VersionGate as _};
use crate::policy::message_sizes::FRAMING_BYTES;

/// Pause of an item that needs damaged rows. Only another leader or a restart can help it, and neither waits for the pause.
const DAMAGE_PAUSE: Duration = Duration::from_secs(600);

/// The reason why an item was not sent: it has no permit, it belongs to another app, or its task hub is frozen.
pub(crate) struct NotSent;

impl Dispatcher {
    /// Sends an assigned item, or ends its delivery. `expected` is the event of a speculative turn.
    pub(crate) fn send_item(
        self: &Arc<Self>,
        hub: HubId,
        to: Assignment,
        expected: Option<&ExpectedEvent>,
    ) -> Result<(), NotSent> {
        self.continue_item(hub, to, expected, &Progress::default())
    }

    fn continue_item(
        self: &Arc<Self>,
        hub: HubId,
        to: Assignment,
        expected: Option<&ExpectedEvent>,
        progress: &Progress,
    ) -> Result<(), NotSent> {
        let partition = self.partitions.of(hub, to.key.instance());
        // Without a quorum, a lease expires although a gateway keeps its result.
        let may_have_result = to.has_expired && self.terms.has_recently_lacked_quorum(partition);
        if may_have_result || self.terms.is_transferring(partition) {
            self.end_delivery(hub, &to, Cause::DEFERRED);
            return Ok(());
        }
        let options = self.item_options(&to, expected, progress);
        let limits = self.limiter.limits_of(hub);
        let found = partition.try_read_stale(|rows| {
            // The queue learns of a freeze a moment after the partition.
            if read::hub_frozen(&EngineView(rows), hub) {
                return Err(NotSent);
            }
            let limited =
                limits.and_then(|it| LimitedWork::read(&EngineView(rows), hub, &to.key, &it));
            Ok((read_work_item(rows, hub, options), limited))
        });
        let Some(found) = found else {
            self.end_delivery(hub, &to, self.postpone_unreadable(hub, &to.key));
            return Ok(());
        };
        let (item, limited) =
            found.inspect_err(|_| self.end_delivery(hub, &to, Cause::DEFERRED))?;
        match item {
            None => self.end_delivery(hub, &to, Cause::Done),
            Some(ReadItem::Postponed(time)) => self.end_delivery(hub, &to, Cause::Postponed(time)),
            Some(ReadItem::Unfinished) => return self.continue_item(hub, to, expected, progress),
            Some(ReadItem::TooLarge(item)) => self.handle_too_large(hub, to, item),
            Some(ReadItem::Withdrawn(command)) => {
                tokio::spawn(self.clone().end_without_worker(hub, to, *command));
            }
            Some(ReadItem::Ready(ReadyItem { work, item, http_caller })) => {
                if let Some(caller) = http_caller
                    && !self.queues.with_hub(hub, |queue| queue.require_orchestrator(&to, &caller))
                {
                    return Err(NotSent);
                }
                if limited.is_some_and(|limited| !self.limiter.use_permit(&to, limited)) {
                    return Err(NotSent);
                }
                self.send_message(hub, &to, work, item, options.now);
            }
        }
        Ok(())
    }

    /// Returns how the delivery of an item ends whose rows could not be read.
    pub(crate) fn postpone_unreadable(&self, hub: HubId, key: &WorkKey) -> Cause {
        // Without damage here, the replica has just left this node, or the previous leader had the damage.
        if self.partitions.of(hub, key.instance()).cold_damage().is_none() {
            return Cause::DEFERRED;
        }
        tracing::warn!(
            hub = %self.metrics.hub_name(hub),
            instance = %key.instance(),
            "the work of this instance waits, because it needs damaged data; see docs/recovery.md#damaged-data"
        );
        Cause::Postponed(DAMAGE_PAUSE)
    }

    fn item_options<'a>(
        &'a self,
        to: &'a Assignment,
        expected: Option<&'a ExpectedEvent>,
        progress: &'a Progress,
    ) -> ItemOptions<'a> {
        let limits = self.policy.get().limits;
        ItemOptions {
            to,
            now: self.clock.now(),
            limit: limits.send_limit(to.format.receive_bytes, self.item_bytes),
            history_limit: limits.engine.history_events,
            histories: &self.histories,
            progress,
            stream_history_above: to.format.streams_history.then_some(self.stream_history_above),
            turn: match (expected, &to.turn) {
                (Some(expected), _) => TurnEvents::Expected(expected),
                (None, Some(again)) => TurnEvents::Again(again),
                (None, None) => TurnEvents::Inbox,
            },
        }
    }

    fn send_message(
        &self,
        hub: HubId,
        to: &Assignment,
        work: LeasedWork,
        mut item: OutgoingItem,
        now: i64,
    ) {
        let mut token = CompletionToken::new(self.queues.boot_id(), to.lease, work);
        token.streams_history = item.streams_history();
        item.message.completion_token = token.to_text();
        if to.hides_token {
            hidden_tokens::add_token(&mut item.message);
        }
        let bytes = item.encoded_len();
        let continues_session = item.continues_session();
        let span = self.spans.begin(hub, to, &item.message, now);
        let begin = |queue: &mut HubQueue| {
            token.work.is_some_and(|work| queue.begin_delivery(to, work, span, bytes))
        };
        let origin = ItemSource::Local { key: to.key.clone(), lease: to.lease };
        if !self.deliver(hub, to.stream, DispatchedItem { origin, item, bytes }, begin) {
            return self.end_delivery(hub, to, Cause::Resend);
        }
        self.sent_items.fetch_add(1, Ordering::Relaxed);
        let waited = now.saturating_sub(to.since.0);
        let meter = self.metrics.for_hub(hub);
        meter.recent.lock().record_wait(now, waited);
        if continues_session {
            meter.session_turns.increment(1);
        }
        let meter = &meter.kinds[to.key.kind() as usize];
        meter.sent.increment(1);
        meter.wait.record(seconds(waited));
    }

    /// Leaves an item to a worker that can take it, such as one that requests histories separately. Without one, it fails.
    fn handle_too_large(self: &Arc<Self>, hub: HubId, to: Assignment, item: TooLargeItem) {
        let has_other_worker = self.queues.with_hub(hub, |queue| {
            (item.fits_without_history && queue.require_history_streaming(&to))
                || queue.require_larger_messages(&to, self.item_bytes + FRAMING_BYTES)
        });
        if !has_other_worker {
            tokio::spawn(self.clone().fail_too_large(hub, to, item));
        }
    }

    async fn fail_too_large(self: Arc<Self>, hub: HubId, to: Assignment, item: TooLargeItem) {
        let instance = to.key.instance();
        let partition = self.partitions.of(hub, instance);
        let hub_name = self.metrics.hub_name(hub);
        tracing::warn!(
            hub = %hub_name, partition = %partition.id(), %instance, reason = item.reason,
            "the work item is too large for every worker and will fail"
        );
        self.clone().end_without_worker(hub, to, *item.command).await;
    }

    /// Proposes the command that ends an item which no worker gets.
    async fn end_without_worker(self: Arc<Self>, hub: HubId, to: Assignment, command: Command) {
        let instance = to.key.instance();
        let partition = self.partitions.of(hub, instance);
        let command = partition.encode(command, &InstanceSizes::DEFAULT);
        let cause = match partition.propose(command).await {
            Ok(_) => Cause::Done,
            Err(error) => {
                tracing::warn!(
                    hub = %self.metrics.hub_name(hub), partition = %partition.id(), %instance, %error,
                    "could not fail the work item that no worker gets; it will be tried again"
                );
                Cause::DEFERRED
            }
        };
        self.end_delivery(hub, &to, cause);
        self.dispatch_ready(hub);
    }

    /// Passes an item to a worker stream, if `begin` returns true. Both happen under the lock of the queue, so the stream
    /// receives its items in the order of their delivery numbers.
    pub(crate) fn deliver(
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

    fn end_delivery(&self, hub: HubId, to: &Assignment, cause: Cause) {
        self.queues.with_hub(hub, |queue| queue.end_delivery(&to.key, to.lease, cause));
    }
}
