//! Builds the OTLP messages for a trace collector.

use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue};
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use opentelemetry_proto::tonic::trace::v1::{Span, Status};

use super::context::SpanParent;
use crate::clock::Clock;

/// Flags of every span: 0x001 means that the trace is recorded, and 0x100 means that the flag [`REMOTE`] is valid.
const RECORDED: u32 = 0x101;
/// Span flag: the parent span belongs to another program.
const REMOTE: u32 = 0x200;

/// Maximum size of a text in a span, in bytes. Callers choose some of these texts, so they could be very long. The
/// queue limits only the number of spans, not their size.
const MAX_TEXT_BYTES: usize = 512;

/// Shortens a text to the size that a span may contain.
pub(crate) fn truncate(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_TEXT_BYTES)]
}

/// Creates a span that has begun, as a child of `parent`.
pub(crate) fn span(
    clock: &Clock,
    parent: SpanParent,
    name: String,
    kind: SpanKind,
    begin: i64,
) -> Span {
    let SpanParent { trace, parent, state, .. } = parent;
    Span {
        trace_id: trace.to_vec(),
        span_id: id(clock),
        trace_state: state,
        parent_span_id: parent.map_or_else(Vec::new, |id| id.to_vec()),
        name: truncate(&name).to_owned(),
        kind: kind.into(),
        start_time_unix_nano: time(begin),
        flags: RECORDED | if parent.is_some() { REMOTE } else { 0 },
        ..Default::default()
    }
}

/// Creates a finished span for the time from `begin` to `end`, as a child of another span.
pub(crate) fn child_span(clock: &Clock, of: &Span, name: &str, begin: i64, end: i64) -> Span {
    Span {
        trace_id: of.trace_id.clone(),
        span_id: id(clock),
        trace_state: of.trace_state.clone(),
        parent_span_id: of.span_id.clone(),
        name: name.to_owned(),
        kind: SpanKind::Internal.into(),
        start_time_unix_nano: time(begin),
        end_time_unix_nano: time(end.max(begin)),
        flags: RECORDED,
        ..Default::default()
    }
}

/// Creates an attribute with a text.
pub(crate) fn text(key: &str, value: &str) -> KeyValue {
    attribute(key, Value::StringValue(truncate(value).to_owned()))
}

/// Creates an attribute whose value is an integer.
pub(crate) fn number(key: &str, value: i64) -> KeyValue {
    attribute(key, Value::IntValue(value))
}

fn attribute(key: &str, value: Value) -> KeyValue {
    let value = Some(AnyValue { value: Some(value) });
    KeyValue { key: key.to_owned(), value, ..Default::default() }
}

/// Creates the status of a failed span.
pub(crate) fn error_status(message: &str) -> Status {
    Status { message: truncate(message).to_owned(), code: StatusCode::Error.into() }
}

/// Converts a time to the type of OTLP. OTLP has no times before 1970, so they become 0.
pub(crate) fn time(nanos: i64) -> u64 {
    u64::try_from(nanos).unwrap_or(0)
}

/// Creates a random span id.
fn id(clock: &Clock) -> Vec<u8> {
    // The id 0 means that there is no span.
    clock.entropy().max(1).to_be_bytes().to_vec()
}
