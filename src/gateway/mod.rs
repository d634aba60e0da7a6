//! The gRPC port: its services, and the steps that every call passes before them.
//!
//! A service reads the headers of a call and calls a method of [`Api`], which does the work.
//!
//! - [`server`]: serves the port;
//! - [`services`]: the services that need the data of the node, and their calls while the node starts;
//! - [`sidecar`]: the service that the SDKs call;
//! - [`completions`]: a short path for the most frequent calls of that service;
//! - [`work_items`]: the stream of that service from which a worker receives its work;
//! - [`worker_names`]: the header in which a worker states its names;
//! - [`encoded_streams`], [`joined_frames`]: send long histories with few copies and few writes;
//! - [`own_services`]: Durahub's own services, above all the REST API for the command line;
//! - [`operators`]: the requests of `durahub cluster`;
//! - [`scaler`]: the service that KEDA calls to scale workers;
//! - [`layers`]: metrics, authorization, deadline and limits of every call.

mod completions;
mod encoded_streams;

mod joined_frames;
mod layers;
mod operators;
mod own_services;

mod scaler;
mod server;
mod services;
mod sidecar;
mod unreadable;
mod work_items;
mod worker_names;

use std::time::Duration;

use durahub_api::Api;
use durahub_api::instances::keyed_requests::IdempotencyKey;
use durahub_base::admission::throttle::RequestReservation;
use durahub_base::auth::DEFAULT_HUB;
use durahub_engine::HubId;
use durahub_engine::command::RequestKey;
use durahub_proto::{CALL_KEY_HEADER, KEY_SECONDS_HEADER, RECEIVE_BYTES_HEADER};
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

pub(crate) use operators::{ChangePolicy, OperatorRequests};
pub(crate) use server::{CallGuards, serve};
pub(crate) use services::Services;
#[cfg(feature = "testing")]
pub(crate) use services::routes;

/// Result of a gRPC method.
type RpcResult<T> = Result<Response<T>, Status>;

/// Whether a call has passed through a gRPC proxy, which usually adds one of these headers.
fn is_forwarded(headers: &MetadataMap) -> bool {
    let names = ["forwarded", "via", "x-forwarded-for", "x-forwarded-proto"];
    names.into_iter().any(|name| headers.contains_key(name))
}

/// Returns the name of the task hub from the headers of a call.
fn hub_name(headers: &MetadataMap) -> Result<&str, Status> {
    match headers.get("taskhub") {
        None => Ok(DEFAULT_HUB),
        Some(value) => value.to_str().map_err(|_| {
            Status::invalid_argument(
                "taskhub: the header has characters that are not allowed in a name",
            )
        }),
    }
}

/// Returns the number of the task hub that the headers of a call name. If the task hub does not exist, the function
/// creates it or returns an error, depending on the settings.
async fn resolve_hub(api: &Api, headers: &MetadataMap) -> Result<HubId, Status> {
    api.resolve_hub(hub_name(headers)?).await
}

/// Returns what a service needs from a call: the number of the task hub, the message, and the memory reservation.
async fn open_call<T>(
    api: &Api,
    request: Request<T>,
) -> Result<(HubId, T, RequestReservation), Status> {
    let hub = resolve_hub(api, request.metadata()).await?;
    let mut reservation = RequestReservation::of(request.extensions());
    if let Some(bytes) = request.metadata().get(RECEIVE_BYTES_HEADER) {
        let invalid =
            || Status::invalid_argument(format!("{RECEIVE_BYTES_HEADER}: write a number of bytes"));
        reservation.receive_bytes =
            bytes.to_str().ok().and_then(|it| it.parse().ok()).ok_or_else(invalid)?;
    }
    Ok((hub, request.into_inner(), reservation))
}

/// Returns the key of a change (R10.10). `kind` tells apart the methods whose requests have the same encoding.
fn call_key(
    api: &Api,
    kind: &str,
    request: &Request<impl prost::Message>,
) -> Result<Option<RequestKey>, Status> {
    let key = key_in(request.metadata(), CALL_KEY_HEADER)?;
    Ok(key.map(|key| api.call_key(key, kind, request.get_ref())))
}

/// Returns the idempotency key in the header `name` (R10.9).
fn key_in(headers: &MetadataMap, name: &str) -> Result<Option<IdempotencyKey>, Status> {
    let Some(key) = headers.get(name) else { return Ok(None) };
    let mut key = IdempotencyKey::new(key.as_bytes())?;
    if let Some(seconds) = headers.get(KEY_SECONDS_HEADER) {
        let seconds = seconds.to_str().ok().and_then(|it| it.parse().ok());
        let Some(seconds @ 1..=172_800) = seconds else {
            return Err(Status::invalid_argument(format!(
                "{KEY_SECONDS_HEADER}: write a number from 1 to 172800"
            )));
        };
        key.lifetime = Some(Duration::from_secs(seconds));
    }
    Ok(Some(key))
}

/// Creates the response of a method that returns no data.
fn empty_response<T: Default>((): ()) -> Response<T> {
    Response::new(T::default())
}
