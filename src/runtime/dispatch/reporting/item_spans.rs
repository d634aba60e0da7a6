//! Tracing spans of work items. The span of an item starts when the item becomes ready and ends when its lease ends.
//! The lease stores the open span.
//!
//! If no collector is configured, no spans are created and no rows are read for them.

use std::sync::Arc;

use durahub_base::telemetry::spans::{ItemInfo, ItemOutcome, OpenItemSpan, SpanRecorder};
use durahub_engine::state::entity_name;
use durahub_engine::{HubId, InstanceKey, read};
use durahub_proto::{Text, wire};
use wire::work_item::Request;

use crate::dispatch::queue::{Assignment, LeaseId, WorkKey};
use crate::dispatch::work_queues::WorkQueues;
use crate::partition::Partitions;
use crate::partition::state_machine::EngineView;

pub(crate) struct ItemSpans {
    pub(crate) recorder: SpanRecorder,
    pub(crate) partitions: Partitions,
    pub(crate) queues: Arc<WorkQueues>,
}

impl ItemSpans {
    /// Creates the span of a work item that is about to be sent.
    pub(crate) fn begin(
        &self,
        hub: HubId,
        to: &Assignment,
        item: &wire::WorkItem,
        now: i64,
    ) -> Option<Box<OpenItemSpan>> {
        if !self.recorder.is_on() {
            return None;
        }
        let mut info = ItemInfo {
            kind: "orchestration",
            hub,
            name: "",
            version: None,
            instance: to.key.instance(),
            execution: None,
            task: None,
            context: None,
        };
        let head;
        match item.request.as_ref()? {
            Request::ActivityRequest(request) => {
                info.kind = "activity";
                info.name = &request.name;
                info.version = request.version.as_ref().map(Text::as_str);
                let orchestration = request.orchestration_instance.as_ref()?;
                info.execution = orchestration.execution_id.as_ref().map(Text::as_str);
                info.task = Some(request.task_id);
                info.context = request.parent_trace_context.as_ref();
            }
            Request::OrchestratorRequest(request) => {
                // The name and version of the orchestration come from the stored rows. The message for the worker
                // contains them only inside encoded history events, and the history may be missing.
                let at = InstanceKey::new(hub, &**to.key.instance());
                let partition = self.partitions.of(hub, &at.instance);
                head = partition.read_stale(|rows| read::head(&EngineView(rows), &at))?;
                info.name = head.name();
                info.version = head.version().map(Text::as_str);
                info.execution = request.execution_id.as_ref().map(Text::as_str);
                info.context = head.parent_trace();
            }
            Request::EntityRequestV2(_) => {
                info.kind = "entity";
                info.name = entity_name(to.key.instance()).unwrap_or_default();
            }
            _ => return None,
        }
        self.recorder.begin_item(&info, to.since.0, now)
    }

    /// Ends the span of a leased work item. `arrived` is the time at which the worker's result arrived, in nanoseconds
    /// since the Unix epoch, or `None` if there is no result.
    pub(crate) fn end(
        &self,
        hub: HubId,
        key: &WorkKey,
        lease: LeaseId,
        arrived: Option<i64>,
        outcome: ItemOutcome,
    ) {
        if self.recorder.is_on()
            && let Some(span) = self.queues.with_hub(hub, |hub| hub.leases.take_span(key, lease))
        {
            self.recorder.end_item(*span, arrived, outcome);
        }
    }
}
