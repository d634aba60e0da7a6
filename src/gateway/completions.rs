//! The short path for the completions of workers, which are 11 of the 13 calls of an orchestration with five activities.
//!
//! The path has the same metrics, authorization, deadline and limits as all calls. It omits tonic's router and codec,
//! which copy and box each call several times. An unusual completion goes to [`sidecar`](super::sidecar),
//! for example if it is compressed or names an unknown task hub.

use bytes::Bytes;
use futures::stream;
use http_body::Frame;
use http_body_util::StreamBody;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Response};
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::GRPC_CONTENT_TYPE;

use crate::admission::throttle::RequestPermit;
use crate::api::Api;
use crate::auth::CallRule;

/// A gRPC message without fields: the compression flag and the length are 0.
const EMPTY_MESSAGE: &[u8] = &[0; 5];

/// A gRPC method that completes a work item.
#[derive(Clone, Copy)]
pub(super) enum CompletionMethod {
    Turn,
    Activity,
    EntityBatch,
}

impl CompletionMethod {
    /// Returns `None` if the call is no completion, or if its message may be compressed.
    pub(super) fn of(rule: &CallRule, headers: &HeaderMap) -> Option<CompletionMethod> {
        let method = match rule.path {
            "/TaskHubSidecarService/CompleteOrchestratorTask" => CompletionMethod::Turn,
            "/TaskHubSidecarService/CompleteActivityTask" => CompletionMethod::Activity,
            "/TaskHubSidecarService/CompleteEntityTask" => CompletionMethod::EntityBatch,
            _ => return None,
        };
        headers.get("grpc-encoding").is_none_or(|encoding| encoding == "identity").then_some(method)
    }

    pub(super) async fn commit(
        self,
        api: &Api,
        hub: u32,
        message: Bytes,
        permit: RequestPermit,
    ) -> Result<Response<Body>, Status> {
        match self {
            CompletionMethod::Turn => api.complete_turn(hub, decode(message)?, permit).await?,
            CompletionMethod::Activity => {
                api.complete_activity(hub, decode(message)?, permit).await?
            }
            CompletionMethod::EntityBatch => {
                api.complete_batch(hub, decode(message)?, permit).await?
            }
        }
        Ok(empty_response())
    }
}

fn decode<T: Message + Default>(message: Bytes) -> Result<T, Status> {
    // gRPC prescribes the code `INTERNAL` for a message that cannot be parsed.
    T::decode(message).map_err(|error| Status::internal(error.to_string()))
}

fn empty_response() -> Response<Body> {
    let trailers = HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))]);
    let frames = [Frame::data(Bytes::from_static(EMPTY_MESSAGE)), Frame::trailers(trailers)];
    let mut response =
        Response::new(Body::new(StreamBody::new(stream::iter(frames.map(Ok::<_, Status>)))));
    *response.headers_mut() = HeaderMap::from_iter([(CONTENT_TYPE, GRPC_CONTENT_TYPE)]);
    response
}
