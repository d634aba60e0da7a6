//! The memory that one call has reserved: for its request, and for its response until the client has read it.
//!
//! A node creates a response before it knows whether the client will read it. A thousand calls on one connection could
//! leave a thousand unread responses in memory. Therefore a handler reserves memory before it creates a response, with
//! one permit of a semaphore for each byte. The permits stay with the bytes until the transport has sent them.
//!
//! Worker streams reserve nothing, because the dispatcher bounds the work items that are sent to a worker.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Response;
use tonic::body::Body;
use tonic::codegen::http;

/// Maximum size of a response, in bytes.
pub(crate) const MAX_RESPONSE: usize = 4 << 20;
/// Maximum size of a response that needs no permits, in bytes. Such a response is small compared with the other memory
/// of a call.
const MAX_UNRESERVED: usize = 1 << 10;

/// The reserved memory of one request. A handler takes it from the extensions of the request. If a handler
/// continues after the caller has disconnected, it must keep this value, because the message is still in memory.
#[derive(Clone, Debug, Default)]
pub struct RequestReservation {
    /// Permits of the message. `None` if the handler does not keep the message in memory. In this case, the permits are
    /// released when the message has been read. A small message has no permits.
    message: Option<Arc<Mutex<Option<Arc<Vec<OwnedSemaphorePermit>>>>>>,
    /// Budget of the connection for unread responses. `None`: no limit.
    unread: Option<Arc<Semaphore>>,
    /// Permits for response messages that have not been passed to the HTTP/2 layer yet.
    unsent: Unsent,
    /// The size of the largest response that the client accepts. 0 if it has stated none (R10.3).
    pub receive_bytes: usize,
}

type Unsent = Arc<Mutex<Vec<OwnedSemaphorePermit>>>;

/// The reserved memory for a response that the handler has not created yet.
#[derive(Debug)]
pub struct ResponseReservation {
    permit: Option<OwnedSemaphorePermit>,
    unsent: Unsent,
}

impl RequestReservation {
    pub(crate) fn new(
        message: Option<Arc<Vec<OwnedSemaphorePermit>>>,
        unread: Arc<Semaphore>,
    ) -> RequestReservation {
        let message = message.filter(|it| !it.is_empty()).map(|it| Arc::new(Mutex::new(Some(it))));
        RequestReservation { message, unread: Some(unread), ..Default::default() }
    }

    /// Releases the permits of the message early. A handler calls it when it has dropped the message and begins to wait.
    pub fn release_message(&self) {
        self.message.iter().for_each(|permits| *permits.lock() = None);
    }

    /// Returns the reservation of a request.
    #[must_use]
    pub fn of(extensions: &tonic::Extensions) -> RequestReservation {
        extensions.get().cloned().unwrap_or_default()
    }

    /// Reserves memory for a response. The function waits until the client has read enough of the earlier responses.
    ///
    /// While a handler has the returned permit, other calls on the connection may have to wait. Therefore a handler
    /// must first finish everything that can take a long time, and then call this function.
    pub async fn reserve_response(&self) -> ResponseReservation {
        let permit = match &self.unread {
            Some(unread) => Arc::clone(unread).acquire_many_owned(MAX_RESPONSE as u32).await.ok(),
            None => None,
        };
        ResponseReservation { permit, unsent: Arc::clone(&self.unsent) }
    }

    /// Releases the permits of the request message. Attaches the permits of the response to the bytes of the response,
    /// so that they are released together with these bytes.
    pub(crate) fn attach_to(self, response: http::Response<Body>) -> http::Response<Body> {
        let unsent = self.unsent;
        let attach = move |bytes| match std::mem::take(&mut *unsent.lock()) {
            none if none.is_empty() => bytes,
            permits => Bytes::from_owner(ReservedBytes { bytes, _permits: permits }),
        };
        response.map(|body| Body::new(body.map_frame(move |frame| frame.map_data(&attach))))
    }
}

impl ResponseReservation {
    /// Keeps the permits for this number of bytes, and releases the others.
    pub fn shrink_to(&mut self, bytes: usize) {
        self.permit = self.split(bytes);
    }

    /// Assigns the permits for this number of bytes to the next message of the response.
    pub fn pass_on(&mut self, bytes: usize) {
        let permit = self.split(bytes);
        self.unsent.lock().extend(permit);
    }

    /// Creates the response for which the permits were reserved. Permits that the response does not need are released.
    pub fn respond<T: Message>(mut self, message: T) -> Response<T> {
        let bytes = message.encoded_len();
        if bytes > MAX_UNRESERVED {
            self.pass_on(bytes);
        }
        Response::new(message)
    }

    fn split(&mut self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.permit.as_mut().and_then(|permit| permit.split(bytes.min(permit.num_permits())))
    }
}

/// Bytes with their permits. The permits are released when the last reference to the bytes is dropped.
struct ReservedBytes {
    bytes: Bytes,
    _permits: Vec<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use http_body_util::Full;

    use super::*;

    fn text(bytes: usize) -> String {
        "x".repeat(bytes)
    }

    fn permit(bytes: usize) -> RequestReservation {
        RequestReservation::new(None, Arc::new(Semaphore::new(bytes)))
    }

    /// Returns the permit of another request on the same connection.
    fn next(permit: &RequestReservation) -> RequestReservation {
        RequestReservation { unread: permit.unread.clone(), ..Default::default() }
    }

    fn free(permit: &RequestReservation) -> usize {
        permit.unread.as_ref().unwrap().available_permits()
    }

    /// Returns the first frame of a response, as the transport receives it.
    async fn bytes_of(permit: RequestReservation, response: Response<String>) -> Bytes {
        let body = Body::new(Full::new(Bytes::from(response.into_inner())));
        let mut body = permit.attach_to(http::Response::new(body)).into_body();
        body.frame().await.unwrap().unwrap().into_data().unwrap()
    }

    #[tokio::test]
    async fn permits_are_released_with_the_last_byte() {
        let one = permit(2 * MAX_RESPONSE);
        let (other, third) = (next(&one), next(&one));
        let response = one.reserve_response().await.respond(text(MAX_RESPONSE - 100));
        let unsent = other.reserve_response().await.respond(text(MAX_RESPONSE - 100));
        assert!(
            third.reserve_response().now_or_never().is_none(),
            "two large responses use all permits"
        );
        let mut sent = bytes_of(one, response).await;
        let rest = sent.split_off(MAX_RESPONSE / 2);
        drop(sent);
        assert!(
            third.reserve_response().now_or_never().is_none(),
            "half of the response is still in memory"
        );
        drop(rest);
        assert!(third.reserve_response().now_or_never().is_some());
        drop((unsent, other));
        let both =
            (third.reserve_response().now_or_never(), third.reserve_response().now_or_never());
        assert!(
            matches!(both, (Some(_), Some(_))),
            "a response that is not created releases its permits"
        );
    }

    #[tokio::test]
    async fn permits_that_a_response_does_not_need_are_released_at_once() {
        let one = permit(MAX_RESPONSE);
        let small = one.reserve_response().await.respond(text(10));
        assert_eq!(free(&one), MAX_RESPONSE);
        let large = one.reserve_response().await.respond(text(100_000));
        assert_eq!(free(&one), MAX_RESPONSE - large.get_ref().encoded_len());
        assert!(one.reserve_response().now_or_never().is_none());
        let other = next(&one);
        let sent = bytes_of(one, large).await;
        assert_eq!(sent.len(), 100_000);
        drop((small, sent));
        assert_eq!(free(&other), MAX_RESPONSE);
    }

    #[tokio::test]
    async fn messages_of_a_stream_use_only_the_reserved_permits() {
        let one = permit(MAX_RESPONSE);
        let mut reserved = one.reserve_response().await;
        reserved.shrink_to(3000);
        assert_eq!(free(&one), MAX_RESPONSE - 3000);
        reserved.pass_on(1000);
        reserved.pass_on(usize::MAX);
        reserved.pass_on(1);
        drop(reserved);
        assert_eq!(free(&one), MAX_RESPONSE - 3000);
        one.unsent.lock().truncate(1);
        assert_eq!(free(&one), MAX_RESPONSE - 1000);
        one.unsent.lock().clear();
        assert_eq!(free(&one), MAX_RESPONSE);
    }
}
