//! Ends long-lived calls that are no longer allowed: worker streams, and calls that wait for an instance.
//!
//! The credentials of such a call are checked again when its token expires, and when rules or keys were loaded again. A
//! call that is no longer allowed ends with the same error as a new call: `UNAUTHENTICATED` or `PERMISSION_DENIED`
//! (R1.15). The SDK then connects again with its current token (R1.14). Work items of an ended worker stream are sent
//! to other workers, as after any disconnect. A call continues if its token or role is still valid after a reload.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::stream;
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt as _, StreamBody};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::request::Parts;
use tonic::codegen::http::{HeaderMap, Response};

use super::call_authorization::{credentials, hub, status};
use super::{Authorizer, CallRule, Credentials, Denial};
use crate::tls::{Certificate, ConnectionInfo};

/// Shortest time between two checks. A shorter time would have no use, because tokens state their expiry time in whole
/// seconds.
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Longest time between two checks.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(3600);

/// A long-lived call, and the credentials of its caller.
pub(crate) struct StreamAuthorization {
    authorizer: Authorizer,
    call: &'static CallRule,
    hub: String,
    authorization: Option<Vec<u8>>,
    certificate: Option<Arc<Certificate>>,
}

impl StreamAuthorization {
    /// Keeps the credentials of a long-lived call, so that they can be checked again later. Returns `None` for a short
    /// call. Also returns `None` if the server needs no credentials.
    pub(crate) fn of(
        authorizer: &Authorizer,
        call: Option<&'static CallRule>,
        head: &Parts,
    ) -> Option<StreamAuthorization> {
        let call = call.filter(|call| call.is_long_lived() && !authorizer.is_open())?;
        let connection = head.extensions.get::<ConnectionInfo>();
        Some(StreamAuthorization {
            authorizer: authorizer.clone(),
            call,
            hub: hub(&head.headers).to_owned(),
            authorization: credentials(head).authorization.map(<[u8]>::to_vec),
            certificate: connection.and_then(|info| info.certificate.clone()),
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
    async fn wait_until_revoked(self) -> Status {
        let clock = &self.authorizer.0.clock;
        let mut changes = self.authorizer.0.changes.subscribe();
        loop {
            changes.mark_unchanged();
            let expires = match self.check() {
                Err(denied) => {
                    let (rpc, hub) = (self.call.name(), &self.hub);
                    tracing::info!(rpc, hub, reason = %denied, "an open call is no longer allowed");
                    return status(&denied, Some(self.call));
                }
                Ok(expires) => expires,
            };
            let now = clock.now();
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
    fn check(&self) -> Result<Option<i64>, Denial> {
        let names = self.certificate.as_ref().map(|certificate| certificate.names());
        let credentials =
            Credentials { authorization: self.authorization.as_deref(), certificate: names };
        let identity = self.authorizer.identify(&credentials)?;
        self.authorizer.authorize(&identity, self.call, &self.hub)?;
        Ok(identity.expires)
    }
}
