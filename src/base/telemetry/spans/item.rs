//! Spans of calls and of work items.

use durahub_proto::wire;
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;

use super::context::{SpanParent, TraceId, trace_of};
use super::{Shared, SpanRecorder, otlp};

/// Data for the span of a call that names an instance.
#[derive(Clone, Copy, Debug)]
pub struct CallInfo<'a> {
    /// Operation in the name of the span: `start` or `signal`.
    pub operation: &'static str,
    /// Kind of the instance: `orchestration` or `entity`.
    pub kind: &'static str,
    /// Number of the task hub.
    pub hub: u32,
    /// Name of the orchestration or operation.
    pub name: &'a str,
    /// Id of the instance.
    pub instance: &'a str,
    /// Trace context in the message.
    pub context: Option<&'a wire::TraceContext>,
    /// The header `traceparent` of the call. It is used if the message has no trace context.
    pub header: Option<&'a str>,
}

/// Data for the span of a work item.
#[derive(Clone, Copy, Debug)]
pub struct ItemInfo<'a> {
    /// Kind of the work item: `orchestration`, `activity` or `entity`.
    pub kind: &'static str,
    /// Number of the task hub.
    pub hub: u32,
    /// Name of the orchestration, activity or entity.
    pub name: &'a str,
    /// Version of the orchestration or activity.
    pub version: Option<&'a str>,
    /// Id of the instance.
    pub instance: &'a str,
    /// Execution id of the orchestration. `None` for an entity.
    pub execution: Option<&'a str>,
    /// Task id of an activity.
    pub task: Option<i32>,
    /// Trace context of the SDK.
    pub context: Option<&'a wire::TraceContext>,
}

/// Outcome of a work item that a worker had received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ItemOutcome {
    /// The result of the worker was committed.
    Committed,
    /// The result of the worker changed nothing, because it was late or repeated.
    Ignored,
    /// The worker abandoned the work item.
    Abandoned,
    /// The lease expired before the worker returned a result.
    LeaseExpired,
}

impl ItemOutcome {
    /// Returns the value of the attribute `durahub.outcome`, and an error message if the work item has no result.
    fn describe(self) -> (&'static str, Option<&'static str>) {
        match self {
            ItemOutcome::Committed => ("committed", None),
            ItemOutcome::Ignored => ("ignored", None),
            ItemOutcome::Abandoned => ("given_back", Some("the worker abandoned the work item")),
            ItemOutcome::LeaseExpired => {
                ("lease_ended", Some("the worker returned no result before the lease expired"))
            }
        }
    }
}

/// The span of a work item that a worker is processing. It is recorded only when [`SpanRecorder::end_item`] is called.
#[derive(Debug)]
pub struct OpenItemSpan(Span);

/// The span of a call that is in progress. It is recorded when [`OpenCallSpan::end`] is called, or when it is dropped
/// because the caller has disconnected.
pub struct OpenCallSpan {
    shared: std::sync::Arc<Shared>,
    span: Option<Span>,
}

impl SpanRecorder {
    /// Begins the span of a call. Returns `None` if the trace is not recorded.
    #[must_use]
    pub fn begin_call(&self, call: &CallInfo<'_>) -> Option<OpenCallSpan> {
        let shared = self.0.as_ref()?;
        let context = call.context.and_then(SpanParent::of);
        let context = context.or_else(|| call.header.and_then(SpanParent::parse));
        let parent = context.unwrap_or_else(|| shared.sampling.root(shared.new_trace()));
        if !parent.is_recorded {
            return None;
        }
        let name = format!("server:{}:{}", call.operation, call.name);
        let begin = shared.clock.now();
        let mut span = otlp::span(&shared.clock, parent, name, SpanKind::Server, begin);
        span.attributes = shared.attributes(call.kind, call.hub, call.name, call.instance);
        Some(OpenCallSpan { shared: shared.clone(), span: Some(span) })
    }

    /// Begins the span of a work item. `ready` is the time at which the work item was ready, and `sent` the time at
    /// which it is sent to a worker, both in nanoseconds since the Unix epoch. Returns `None` if the trace is not
    /// recorded.
    #[must_use]
    pub fn begin_item(
        &self,
        item: &ItemInfo<'_>,
        ready: i64,
        sent: i64,
    ) -> Option<Box<OpenItemSpan>> {
        let shared = self.0.as_ref()?;
        let parent = item.context.and_then(SpanParent::of).unwrap_or_else(|| {
            shared.sampling.root(match item.execution {
                Some(execution) => trace_of(item.hub, item.instance, execution),
                None => shared.new_trace(),
            })
        });
        if !parent.is_recorded {
            return None;
        }
        let name = format!("server:{}:{}", item.kind, item.name);
        // If the clock was set back while the work item was waiting, the waiting time is 0.
        let ready = ready.min(sent);
        let mut span = otlp::span(&shared.clock, parent, name, SpanKind::Internal, ready);
        span.attributes = shared.attributes(item.kind, item.hub, item.name, item.instance);
        let version = item.version.filter(|version| !version.is_empty());
        span.attributes.extend(version.map(|it| otlp::text("durabletask.task.version", it)));
        let execution = item.execution.map(|it| otlp::text("durabletask.task.execution_id", it));
        span.attributes.extend(execution);
        let task = item.task.map(|it| otlp::number("durabletask.task.task_id", it.into()));
        span.attributes.extend(task);
        shared.finish(otlp::child_span(&shared.clock, &span, "server:wait", ready, sent));
        Some(Box::new(OpenItemSpan(span)))
    }

    /// Ends the span of a work item. `answered` is the time at which the worker returned its result, if it did.
    pub fn end_item(&self, open: OpenItemSpan, answered: Option<i64>, outcome: ItemOutcome) {
        let (Some(shared), OpenItemSpan(mut span)) = (&self.0, open) else { return };
        let now = shared.clock.now();
        if let Some(answered) = answered {
            shared.finish(otlp::child_span(&shared.clock, &span, "server:commit", answered, now));
        }
        let (outcome, error) = outcome.describe();
        span.attributes.push(otlp::text("durahub.outcome", outcome));
        span.status = error.map(otlp::error_status);
        shared.end(span, now);
    }
}

impl OpenCallSpan {
    /// Ends the span. `instance` is the id of the instance in the response, and `code` the gRPC code of an error.
    pub fn end(mut self, instance: Option<&str>, code: Option<&str>) {
        let Some(mut span) = self.span.take() else { return };
        if let Some(instance) = instance {
            span.attributes.retain(|attribute| attribute.key != INSTANCE);
            span.attributes.push(otlp::text(INSTANCE, instance));
        }
        span.status = code.map(otlp::error_status);
        self.shared.end(span, self.shared.clock.now());
    }
}

impl Drop for OpenCallSpan {
    fn drop(&mut self) {
        // The caller has disconnected before the response. The call may have taken effect.
        if let Some(mut span) = self.span.take() {
            span.attributes.push(otlp::text("durahub.outcome", "given_up"));
            self.shared.end(span, self.shared.clock.now());
        }
    }
}

const INSTANCE: &str = "durabletask.task.instance_id";

impl Shared {
    fn end(&self, mut span: Span, now: i64) {
        span.end_time_unix_nano = otlp::time(now).max(span.start_time_unix_nano);
        self.finish(span);
    }

    /// Returns the attributes of a span. An attribute that the SDKs also use has the same name as in the SDKs (R6.12,
    /// R6.13).
    fn attributes(&self, kind: &str, hub: u32, name: &str, instance: &str) -> Vec<KeyValue> {
        vec![
            otlp::text("durabletask.type", kind),
            otlp::text("durabletask.task.name", name),
            otlp::text(INSTANCE, instance),
            otlp::text("durahub.hub", &self.hub(hub)),
        ]
    }

    /// Returns a random trace id.
    fn new_trace(&self) -> TraceId {
        let mut id = TraceId::default();
        id[..8].copy_from_slice(&self.clock.entropy().max(1).to_be_bytes());
        id[8..].copy_from_slice(&self.clock.entropy().to_be_bytes());
        id
    }
}
