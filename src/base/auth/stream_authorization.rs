//! Ends long-lived calls that are no longer allowed: worker streams, and calls that wait for an instance.
//!
//! The credentials of such a call are checked again when its token expires, and when rules or keys were loaded again. If
//! its token, key or role was removed, the call ends with the same error as a new call: `UNAUTHENTICATED` or
//! `PERMISSION_DENIED` (R1.15). The SDK then connects again with its current token (R1.14).
//!
//! The expiry of a token ends no running work. A wait continues. A worker stream takes the newer token of a completion
//! of its worker. Without such a token, the stream gets no new items and ends itself ([`StreamAccess`]).

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::stream;
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt as _, StreamBody};
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::request::Parts;
use tonic::codegen::http::{HeaderMap, HeaderValue, Response};

use super::call_authorization::{hub, status};
use super::jwt::Expiry;
use super::{Authorizer, CallRule, Credentials, Denial, Identity};
use crate::tls::ConnectionInfo;

/// Shortest time between two checks. A shorter time would have no use, because tokens state their expiry time in whole
/// seconds.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Longest time between two checks.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(3600);

/// The state of the credentials of a long-lived call: valid, expired or revoked. The handler of the call reads it.
#[derive(Clone)]
pub struct StreamAccess {
    pub is_expired: watch::Receiver<bool>,
    is_revoked: watch::Receiver<bool>,
}

impl StreamAccess {
    /// Waits for the end of the call. Returns true if a revoked token, key or role has ended it.
    pub async fn ends_by_revocation(mut self) -> bool {
        self.is_revoked.wait_for(|it| *it).await.is_ok()
    }
}

/// The headers `authorization` and `workerid`.
pub(super) fn token_headers(headers: &HeaderMap) -> [Option<HeaderValue>; 2] {
    ["authorization", "workerid"].map(|name| headers.get(name).cloned())
}

/// A long-lived call, and the credentials of its caller.
pub(crate) struct StreamAuthorization {
    authorizer: Authorizer,
    call: &'static CallRule,
    hub: String,
    authorization: Option<HeaderValue>,
    worker: Option<HeaderValue>,
    connection: Option<ConnectionInfo>,
    is_expired: watch::Sender<bool>,
    is_revoked: watch::Sender<bool>,
}

impl Authorizer {
    /// Waits until a request of the HTTP port is no longer allowed. Returns the status with which it must end.
    pub async fn wait_until_revoked(
        &self,
        call: Option<&'static CallRule>,
        hub: &str,
        authorization: Option<HeaderValue>,
        connection: &ConnectionInfo,
    ) -> Status {
        let call = match call {
            Some(call) if !self.is_open() => call,
            _ => return std::future::pending().await,
        };
        let [is_expired, is_revoked] = [false; 2].map(watch::Sender::new);
        let request = StreamAuthorization {
            authorizer: self.clone(),
            call,
            hub: hub.to_owned(),
            authorization,
            worker: None,
            connection: Some(connection.clone()),
            is_expired,
            is_revoked,
        };
        Box::pin(request.wait_until_revoked()).await
    }
}

impl StreamAuthorization {
    /// Keeps the credentials of a long-lived call, so that they can be checked again later. Returns `None` for a short
    /// call. Also returns `None` if the server needs no credentials.
    pub(crate) fn of(
        authorizer: &Authorizer,
        call: Option<&'static CallRule>,
        head: &mut Parts,
    ) -> Option<StreamAuthorization> {
        let call = call.filter(|call| call.is_long_lived() && !authorizer.is_open())?;
        let [authorization, worker] = token_headers(&head.headers);
        let [is_expired, is_revoked] = [false; 2].map(watch::Sender::new);
        let access =
            StreamAccess { is_expired: is_expired.subscribe(), is_revoked: is_revoked.subscribe() };
        head.extensions.insert(access);
        Some(StreamAuthorization {
            authorizer: authorizer.clone(),
            call,
            hub: hub(&head.headers).to_owned(),
            authorization,
            worker,
            connection: head.extensions.get().cloned(),
            is_expired,
            is_revoked,
        })
    }

    /// Returns the response of the call. The response ends early if the call is no longer allowed.
    pub(crate) async fn watch(
        self,
        response: impl Future<Output = Response<Body>>,
    ) -> Response<Body> {
        let mut revoked = Box::pin(self.wait_until_revoked());
        let response = tokio::select! {
            response = response => response,
            status = &mut revoked => return status.into_http(),
        };
        // If a call fails, its response consists only of headers, which contain the error. Such a response must not get
        // a body, because some clients would then not find the error.
        if response.body().is_end_stream() {
            return response;
        }
        response.map(|body| {
            let frames = stream::unfold(Some((body, revoked)), async |open| {
                let (mut body, mut revoked) = open?;
                tokio::select! {
                    biased;
                    // The call is no longer allowed, so the handler's response is dropped at once. The client receives
                    // trailers with the error instead.
                    status = &mut revoked => {
                        let mut trailers = HeaderMap::new();
                        let frame = status.add_header(&mut trailers).map(|()| Frame::trailers(trailers));
                        Some((frame, None))
                    }
                    frame = body.frame() => Some((frame?, Some((body, revoked)))),
                }
            });
            Body::new(StreamBody::new(frames))
        })
    }

    /// Waits until the call is no longer allowed. Returns the status with which the call must end.
    async fn wait_until_revoked(mut self) -> Status {
        let clock = self.authorizer.0.clock.clone();
        let mut changes = self.authorizer.0.changes.subscribe();
        loop {
            changes.mark_unchanged();
            let now = clock.now();
            let expires = match self.check(now) {
                Err(denied) => {
                    let (rpc, hub) = (self.call.name(), &self.hub);
                    tracing::info!(rpc, hub, reason = %denied, "an open call is no longer allowed");
                    self.is_revoked.send_replace(true);
                    return status(&denied, Some(self.call));
                }
                Ok(expires) => expires,
            };
            self.is_expired.send_replace(expires.is_some_and(|expires| expires <= now));
            let earliest = now.saturating_add(MIN_CHECK_INTERVAL.as_nanos() as i64);
            let latest = now.saturating_add(MAX_CHECK_INTERVAL.as_nanos() as i64);
            let next_check = expires.unwrap_or(latest).clamp(earliest, latest);
            tokio::select! {
                () = clock.sleep_until(next_check) => {}
                // `changed` never fails, because `self.authorizer` owns the sender.
                _ = changes.changed() => {}
            }
        }
    }

    /// Checks whether a long-lived call is still allowed. Returns the expiry time of the caller's token, if it has one.
    fn check(&mut self, now: i64) -> Result<Option<i64>, Denial> {
        // Autoscalers and tools keep their calls open for ever, and lose nothing when a call ends.
        let has_work =
            !["/externalscaler.", "/grpc."].iter().any(|it| self.call.path.starts_with(it));
        let expiry = if has_work { Expiry::Ignored } else { Expiry::Checked };
        let identity = self.identity(self.authorization.as_ref(), expiry)?;
        // Only the worker itself may renew its stream. Otherwise a stolen token would be valid while others work.
        if let Some(connection) = self.connection.clone()
            && identity.expires.is_some_and(|expires| expires <= now)
            && let [token, worker] = { connection.newest_token.lock().clone() }
            && worker == self.worker
            && let Ok(newer) = self.identity(token.as_ref(), Expiry::Checked)
            && (&newer.name, newer.kind) == (&identity.name, identity.kind)
        {
            self.authorization = token;
            return Ok(newer.expires);
        }
        Ok(identity.expires)
    }

    /// Returns the identity of a token or of the client certificate, if this identity may make the call.
    fn identity(
        &self,
        token: Option<&HeaderValue>,
        expiry: Expiry,
    ) -> Result<Arc<Identity>, Denial> {
        let certificate = self.connection.as_ref().and_then(|it| it.certificate.as_ref());
        let credentials = Credentials {
            authorization: token.map(HeaderValue::as_bytes),
            certificate: certificate.map(|it| it.names()),
        };
        let identity = self.authorizer.identify_with(&credentials, expiry)?;
        self.authorizer.authorize(&identity, self.call, &self.hub)?;
        Ok(identity)
    }
}
