//! The short path for the completions of workers, which are 11 of the 13 calls of an orchestration with five activities.
//!
//! The path has the same metrics, authorization, deadline and limits as all calls. It omits tonic's router and codec,
//! which copy and box each call several times. An unusual completion goes to [`sidecar`](super::sidecar),
//! for example if it is compressed or names an unknown task hub.

use bytes::Bytes;
use durahub_api::{Api, SdkHabits, TOO_LARGE, UNREADABLE};
use durahub_base::admission::throttle::{CompletionMessage, RequestReservation};
use durahub_base::auth::CallRule;
use durahub_engine::HubId;
use durahub_proto::wire;
use futures::stream;
use http_body::Frame;
use http_body_util::StreamBody;
use hyper::header::{CONTENT_TYPE, HeaderValue, USER_AGENT};
use hyper::{HeaderMap, Response};
use tonic::body::Body;
use tonic::metadata::GRPC_CONTENT_TYPE;
use tonic::{Code, Status};

use super::unreadable::{Completion, IdFields};

/// A gRPC message without fields: the compression flag and the length are 0.
const EMPTY_MESSAGE: &[u8] = &[0; 5];

/// A gRPC method that completes a work item.
#[derive(Clone, Copy)]
pub(super) enum CompletionMethod {
    Turn(SdkHabits),
    Activity,
    EntityBatch,
}

impl CompletionMethod {
    /// Returns `None` if the call is no completion, or if its message may be compressed.
    pub(super) fn of(rule: &CallRule, headers: &HeaderMap) -> Option<CompletionMethod> {
        let method = match rule.path {
            "/TaskHubSidecarService/CompleteOrchestratorTask" => {
                CompletionMethod::Turn(sdk_habits(headers))
            }
            "/TaskHubSidecarService/CompleteActivityTask" => CompletionMethod::Activity,
            "/TaskHubSidecarService/CompleteEntityTask" => CompletionMethod::EntityBatch,
            _ => return None,
        };
        headers.get("grpc-encoding").is_none_or(|encoding| encoding == "identity").then_some(method)
    }

    pub(super) fn id_fields(self) -> IdFields {
        match self {
            CompletionMethod::Turn(_) => IdFields::of::<wire::OrchestratorResponse>(),
            CompletionMethod::Activity => IdFields::of::<wire::ActivityResponse>(),
            CompletionMethod::EntityBatch => IdFields::of::<wire::EntityBatchResult>(),
        }
    }

    pub(super) async fn commit(
        self,
        api: &Api,
        hub: HubId,
        message: (CompletionMessage, IdFields),
        reservation: RequestReservation,
    ) -> Result<Response<Body>, Status> {
        match self {
            CompletionMethod::Turn(habits) => {
                api.complete_turn(hub, decode(message)?, habits, reservation).await?
            }
            CompletionMethod::Activity => {
                api.complete_activity(hub, decode(message)?, reservation).await?
            }
            CompletionMethod::EntityBatch => {
                api.complete_batch(hub, decode(message)?, reservation).await?
            }
        }
        Ok(empty_response())
    }
}

pub(super) fn sdk_habits(headers: &HeaderMap) -> SdkHabits {
    SdkHabits::of_caller(
        headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default(),
    )
}

/// Decodes a completion. If that is impossible, returns a completion that fails the work item.
fn decode<T: Completion>((message, mut ids): (CompletionMessage, IdFields)) -> Result<T, Status> {
    let (kind, code, reason) = match message {
        CompletionMessage::Whole(message) => {
            let error = match T::decode(message.clone()) {
                Ok(completion) => return Ok(completion),
                Err(error) => error,
            };
            ids.push(&message);
            let reason = format!(
                "the server cannot read the result: {error}; use a Durable Task SDK, because the SDKs of Dapr have \
                 other field numbers"
            );
            // gRPC prescribes the code `INTERNAL` for a message that cannot be parsed.
            (UNREADABLE, Code::Internal, reason)
        }
        CompletionMessage::TooLarge { bytes, limit } => {
            let reason = format!(
                "the result takes {bytes} bytes, the limit is {limit} (limits.max_message_bytes); do less at once, or \
                 keep the data elsewhere and send a reference"
            );
            (TOO_LARGE, Code::ResourceExhausted, reason)
        }
    };
    tracing::warn!(reason, "a work item fails, because its result cannot be used");
    ids.into_failure(kind, &reason).ok_or_else(|| Status::new(code, reason))
}

fn empty_response() -> Response<Body> {
    let trailers = HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))]);
    let frames = [Frame::data(Bytes::from_static(EMPTY_MESSAGE)), Frame::trailers(trailers)];
    let mut response =
        Response::new(Body::new(StreamBody::new(stream::iter(frames.map(Ok::<_, Status>)))));
    *response.headers_mut() = HeaderMap::from_iter([(CONTENT_TYPE, GRPC_CONTENT_TYPE)]);
    response
}
