//! Requests that wait for a result, with the header `Prefer: wait=SECONDS` (RFC 7240).
//!
//! If the result is not there in time, the answer has the status 202, and its header `Location` says where to wait again.

use std::time::Duration;

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use durahub_api::instances::started_run::StartedRun;
use durahub_api::model::{CallStatus, EntityCall, Failure, HubView, Instance, InstanceStatus};
use durahub_base::input::prefer;
use serde::Serialize;
use utoipa::ToSchema;

use super::Problem;
use super::request::ApiRequest;
use crate::dashboard::Link;

/// The port closes a connection after a similar time without a request, and so do most proxies.
const WAIT_MAX: Duration = Duration::from_secs(600);

/// Time limit for the status in the answer 202. A partition without a leader must not delay this answer.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// An orchestration that was started. Only a request with `Prefer: wait` gets more than the id.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Started {
    pub(super) instance_id: String,
    /// Missing if the node cannot read it at the moment, or if the instance was replaced or purged.
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<InstanceStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    custom_status: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    output: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    failure: Option<Failure>,
}

impl Started {
    pub(super) fn new(instance_id: String) -> Started {
        Started { instance_id, ..Default::default() }
    }
}

impl From<Instance> for Started {
    fn from(instance: Instance) -> Started {
        let Instance { instance_id, status, custom_status, output, failure, .. } = instance;
        Started { instance_id, status: Some(status), custom_status, output, failure }
    }
}

/// The end of a wait for an orchestration.
pub(super) enum Waited {
    Ended(Box<Instance>),
    /// The answer 202.
    Unfinished(Response),
}

impl ApiRequest {
    /// Returns the time that the header `Prefer` asks for, and frees all headers. They would keep a read buffer of the
    /// connection for the whole wait.
    pub(super) fn take_wait_time(&mut self) -> Option<Duration> {
        // `unused_headers` warns of a misspelt wait.
        let time = prefer::wait(self.header_values("prefer")).unwrap_or_default();
        self.headers = HeaderMap::new();
        time.map(|time| time.min(WAIT_MAX))
    }

    /// Waits for the end of an orchestration, or of one of its runs.
    pub(super) async fn wait_for_end(
        &self,
        hub: &HubView,
        id: &str,
        run: Option<&StartedRun>,
        time: Duration,
    ) -> Result<Waited, Problem> {
        let result = Box::pin(hub.result(id, run, time));
        if let Some(instance) = self.caller.while_allowed(&hub.name, result).await?? {
            return Ok(Waited::Ended(Box::new(instance)));
        }
        // All waits end at this moment, and the node has no time for their reads.
        if hub.is_stopping() {
            return Ok(Waited::Unfinished(self.unfinished(Started::new(id.to_owned()))));
        }
        let state = match hub.present_state(id, run, STATUS_TIMEOUT).await {
            Ok(Some(instance)) if instance.status.has_ended() => {
                return Ok(Waited::Ended(Box::new(instance)));
            }
            Ok(Some(instance)) => instance.into(),
            Err(missing) if missing.code() == tonic::Code::NotFound => {
                return Err(missing.into());
            }
            _ => Started::new(id.to_owned()),
        };
        Ok(Waited::Unfinished(self.unfinished(state)))
    }

    /// Returns the answer 202 for an orchestration.
    pub(super) fn unfinished(&self, state: Started) -> Response {
        self.accepted(self.link("orchestrations", &state.instance_id), state)
    }

    pub(super) fn answer_call(&self, hub: &HubView, call: EntityCall) -> Response {
        if call.status != CallStatus::Waiting {
            return self.body_of(hub.api.deliver_answer(call));
        }
        self.accepted(
            self.link("entities", &call.entity_id).join("answers").join(&call.call_id),
            call,
        )
    }

    fn link(&self, collection: &str, id: &str) -> Link {
        let api = self.caller.port.links().root("/api/v1/hubs");
        api.join(self.path.get("hub")).join(collection).join_id(id)
    }

    fn accepted(&self, location: Link, body: impl Serialize) -> Response {
        let location = if self.wants_values { location.with("values", "true") } else { location };
        let location =
            HeaderValue::from_str(&location.to_string()).expect("a link is percent-encoded");
        (StatusCode::ACCEPTED, [(header::LOCATION, location)], self.body_of(body)).into_response()
    }
}
