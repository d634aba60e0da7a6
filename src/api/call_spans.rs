//! Creates tracing spans for the two calls that can carry a trace context: `StartInstance` and `SignalEntity`.

use durahub_base::telemetry::spans::{CallInfo, OpenCallSpan};
use durahub_engine::HubId;
use durahub_engine::state::entity_name;
use durahub_proto::wire;
use tonic::Status;

use super::Api;

impl Api {
    /// Begins the span of a `StartInstance` call. `trace_header` is the W3C trace context that an instrumented client
    /// sends as a header. Returns `None` if spans are not recorded.
    pub fn start_span(
        &self,
        hub: HubId,
        request: &wire::CreateInstanceRequest,
        trace_header: Option<&str>,
    ) -> Option<OpenCallSpan> {
        self.0.settings.spans.begin_call(&CallInfo {
            operation: "start",
            kind: "orchestration",
            hub,
            name: &request.name,
            instance: &request.instance_id,
            context: request.parent_trace_context.as_ref(),
            header: trace_header,
        })
    }

    /// Begins the span of a `SignalEntity` call. The parameters and the result are the same as for [`Api::start_span`].
    pub fn signal_span(
        &self,
        hub: HubId,
        request: &wire::SignalEntityRequest,
        trace_header: Option<&str>,
    ) -> Option<OpenCallSpan> {
        self.0.settings.spans.begin_call(&CallInfo {
            operation: "signal",
            kind: "entity",
            hub,
            name: entity_name(&request.instance_id).unwrap_or_default(),
            instance: &request.instance_id,
            context: request.parent_trace_context.as_ref(),
            header: trace_header,
        })
    }
}

/// Ends the tracing span of a call. `instance` extracts the instance id from the response.
pub fn end<T>(
    span: Option<OpenCallSpan>,
    response: &Result<T, Status>,
    instance: impl FnOnce(&T) -> Option<&str>,
) {
    let Some(span) = span else { return };
    match response {
        Ok(response) => span.end(instance(response), None),
        Err(status) => span.end(None, Some(&format!("{:?}", status.code()))),
    }
}
