//! Executes the requests that arrive at the gRPC port, in the call `RestService/Call`.

use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::body::{Body, HttpBody as _};
use axum::http::{HeaderValue, Request, header};
use durahub_api::instances::keyed_requests::KEY_HEADER;
use durahub_base::admission::throttle::RequestReservation;
use durahub_base::tls::ConnectionInfo;
use durahub_proto::own::{RestRequest, RestResponse};
use tonic::Status;
use tonic::codegen::Service as _;

use super::Warnings;
use crate::HttpState;

/// The REST API for the gRPC port. It also works if the HTTP port serves no dashboard.
#[derive(Clone)]
pub struct RestForwarder {
    state: Arc<HttpState>,
    /// The first request creates the router, so that the start of a node does not wait for it.
    router: Arc<OnceLock<Router>>,
}

impl RestForwarder {
    pub fn new(state: Arc<HttpState>) -> RestForwarder {
        RestForwarder { state, router: Arc::default() }
    }

    /// The error of the request is the error of the call.
    pub async fn forward(&self, call: tonic::Request<RestRequest>) -> Result<RestResponse, Status> {
        let mut request = request_in(call)?;
        let warnings = Warnings::of(&mut request);
        let router = self.router.get_or_init(|| super::router().with_state(self.state.clone()));
        let Ok(response) = router.clone().call(request).await;
        let (mut head, body) = response.into_parts();
        if let Some(status) = head.extensions.remove::<Status>() {
            return Err(status);
        }
        if body.size_hint().exact().is_none() {
            return Err(Status::invalid_argument(
                "path: the answer can be too large for a message; request it at the HTTP port",
            ));
        }
        let body = axum::body::to_bytes(body, usize::MAX).await;
        let body = body.map_err(|error| Status::internal(error.to_string()))?;
        let body = String::from_utf8_lossy(&body).into_owned();
        let (no_effect, warnings) = warnings.take();
        Ok(RestResponse { status: head.status.as_u16().into(), body, no_effect, warnings })
    }
}

/// The request has the connection and the credentials of the call.
fn request_in(call: tonic::Request<RestRequest>) -> Result<Request<Body>, Status> {
    let invalid = |text: &str| Status::invalid_argument(text);
    let reservation = RequestReservation::of(call.extensions());
    let connection = call.extensions().get::<ConnectionInfo>().cloned();
    let (metadata, _, message) = call.into_parts();
    let RestRequest { method, path, body, idempotency_key, wait_milliseconds } = message;
    let mut request = Request::new(Body::from(body));
    *request.method_mut() = method.parse().map_err(|_| invalid("method: write one such as GET"))?;
    *request.uri_mut() = path.parse().ok().filter(|_| path.starts_with("/api/")).ok_or_else(|| {
        invalid("path: must begin with /api/, be percent-encoded, and have at most 65,000 bytes; shorten its id or filter")
    })?;
    request.extensions_mut().insert(reservation);
    request
        .extensions_mut()
        .insert(connection.ok_or_else(|| Status::internal("the connection is unknown"))?);
    request.extensions_mut().insert(metadata.clone());
    let headers = request.headers_mut();
    if let Some(value) = metadata.into_headers().remove(header::AUTHORIZATION) {
        headers.insert(header::AUTHORIZATION, value);
    }
    if let Some(key) = idempotency_key {
        let key = HeaderValue::from_bytes(key.as_bytes());
        headers.insert(
            KEY_HEADER,
            key.map_err(|_| invalid("idempotencyKey: has a control character; remove it"))?,
        );
    }
    if let Some(time) = wait_milliseconds {
        let wait = format!("wait={}ms", time.min(u32::MAX.into()));
        headers.insert("prefer", wait.parse().expect("digits are a valid header"));
    }
    Ok(request)
}
