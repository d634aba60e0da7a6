//! Receives the body of a request.
//!
//! The first five bytes of a gRPC message contain its length. The node reads the rest of the message only when it has
//! permits for all of it ([`request_memory`](super::request_memory)). Until then, the flow control of HTTP/2 stops the
//! sender.
//!
//! A request ends with an error if no further bytes arrive in time. A slow request also ends if other requests wait for
//! the memory that it uses. The time limit does not run while a request itself waits for memory.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use futures::stream;
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt as _, StreamBody};
use tokio::runtime::Handle;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout_at};
use tonic::Status;
use tonic::body::Body;

/// Number of bytes before each gRPC message. They contain a compression flag and the length of the message.
const PREFIX: usize = 5;
/// Minimum upload speed of a request while other requests wait for memory. In each period of `limits.request_time`, the
/// client must send 1 MiB or an eighth of its message, whichever is more.
const MIN_PROGRESS: usize = 1 << 20;
const MIN_PROGRESS_PART: usize = 8;
/// Maximum number of bytes of a refused request that the node reads and discards. This is the default size limit of a
/// gRPC message.
const MAX_DRAINED_BYTES: usize = 4 << 20;
/// Maximum time for which the node reads and discards the bytes of a refused request.
const MAX_DRAIN_TIME: Duration = Duration::from_secs(2);

/// The body of a request that is exactly one message.
pub(crate) struct RequestBody {
    body: DrainOnDrop,
    /// Time within which the next bytes must arrive (`limits.request_time`).
    time_limit: Duration,
    /// Bytes that have arrived since the last progress check, and the time of the next check.
    progress: usize,
    next_check: Instant,
    /// The first bytes of the request. They have arrived, but the handler has not received them yet.
    first: Bytes,
    /// Length of the message. 0 until memory has been reserved for the message.
    length: usize,
    /// Number of bytes that the handler has not received yet.
    unread: usize,
    /// Permits for the memory of the message.
    permits: Arc<Vec<OwnedSemaphorePermit>>,
}

impl RequestBody {
    pub(crate) fn new(body: DrainOnDrop, time_limit: Duration) -> RequestBody {
        let next_check = Instant::now() + time_limit;
        RequestBody {
            body,
            time_limit,
            progress: Default::default(),
            next_check,
            first: Default::default(),
            length: Default::default(),
            unread: Default::default(),
            permits: Default::default(),
        }
    }

    /// Waits for the first bytes of the request. Returns the length of the message, or 0 if the request ends before its
    /// length has arrived.
    pub(crate) async fn read_length(&mut self) -> Result<usize, Status> {
        while self.first.len() < PREFIX {
            let Some(data) = self.receive().await? else { return Ok(0) };
            let mut first = std::mem::take(&mut self.first).chain(data);
            self.first = first.copy_to_bytes(first.remaining());
        }
        Ok((&self.first[1..PREFIX]).get_u32() as usize)
    }

    /// Allows the rest of the message to arrive. The body keeps the permits until the handler has read the message.
    pub(crate) fn set_permits(
        &mut self,
        message_bytes: usize,
        permits: Arc<Vec<OwnedSemaphorePermit>>,
    ) {
        self.length = message_bytes;
        self.unread = PREFIX + message_bytes;
        self.permits = permits;
        self.restart_check();
    }

    /// Returns the body for a handler of tonic.
    pub(crate) fn into_body(self) -> Body {
        let frames = stream::try_unfold(self, async |mut body| {
            Ok::<_, Status>(body.next().await?.map(|data| (Frame::data(data), body)))
        });
        Body::new(StreamBody::new(frames))
    }

    /// Reads the request to its end, and returns its uncompressed message.
    pub(crate) async fn read_message(&mut self) -> Result<Bytes, Status> {
        // The bytes are copied, because a part of the connection's buffer would keep the whole buffer in memory.
        let mut request = Vec::with_capacity(self.unread);
        while let Some(data) = self.next().await? {
            request.extend_from_slice(&data);
        }
        match (self.unread, request.first()) {
            (0, Some(0)) => Ok(Bytes::from(request).split_off(PREFIX)),
            (0, _) => Err(Status::internal(
                "the message is compressed, but the header grpc-encoding does not say so",
            )),
            _ => Err(Status::internal("the request has ended before the end of its message")),
        }
    }

    /// Length of the message, if its first bytes have arrived and nobody has read them.
    pub(super) fn announced_length(&self) -> Option<usize> {
        Some(self.first.get(1..PREFIX)?.get_u32() as usize)
    }

    /// Passes the message to `visit` piece by piece, and keeps none of it. So it needs no permits.
    pub(super) async fn skim(&mut self, mut visit: impl FnMut(&[u8])) -> Result<(), Status> {
        self.set_permits(self.announced_length().unwrap_or(0), Arc::default());
        self.unread -= self.first.split_to(PREFIX).len();
        while let Some(data) = self.next().await? {
            visit(&data);
        }
        Ok(())
    }

    /// Returns the next part of the message.
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let data = match self.first.is_empty() {
            true => self.receive().await?,
            false => Some(std::mem::take(&mut self.first)),
        };
        let Some(data) = data else { return Ok(None) };
        let unread = self.unread.checked_sub(data.len());
        self.unread = unread
            .ok_or_else(|| Status::invalid_argument("a request of this call is one message"))?;
        Ok(Some(data))
    }

    /// Waits for more data, as long as the request makes progress. Returns `None` at the end of the request.
    async fn receive(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            match timeout_at(self.next_check, self.body.0.frame()).await {
                Ok(None) => return Ok(None),
                Ok(Some(frame)) => {
                    // gRPC requests have no trailers, so other frames are ignored.
                    if let Ok(data) = frame?.into_data() {
                        self.progress += data.len();
                        return Ok(Some(data));
                    }
                }
                Err(_) => self.check_progress()?,
            }
        }
    }

    /// Returns an error if the client has stopped sending, or if it sends too slowly while other requests wait for
    /// memory.
    fn check_progress(&mut self) -> Result<(), Status> {
        // An empty pool of permits shows that other requests compete for the memory. This request alone cannot empty a
        // pool, because `NodeMemory::acquire` never gives all permits to one request.
        let mut pools = self.permits.iter().map(OwnedSemaphorePermit::semaphore);
        let (enough, reason) = match pools.any(|pool| pool.available_permits() == 0) {
            true => (
                MIN_PROGRESS.max(self.length / MIN_PROGRESS_PART),
                "too little of it arrived, and other requests wait for its memory",
            ),
            false => (1, "no more of it arrived"),
        };
        if self.progress < enough {
            return Err(Status::deadline_exceeded(format!(
                "the request did not arrive in time: within {} (limits.request_time) {reason}",
                humantime::format_duration(self.time_limit),
            )));
        }
        self.restart_check();
        Ok(())
    }

    fn restart_check(&mut self) {
        (self.progress, self.next_check) = (0, Instant::now() + self.time_limit);
    }
}

/// A request body that reads and discards its remaining bytes when it is dropped.
///
/// A call can be refused or exceed its deadline before its whole request has arrived. HTTP/2 then ends the stream with
/// a reset. The crate h2 counts each frame that arrives afterwards as a protocol error, and closes the connection after
/// too many errors. But the client has made no mistake. Therefore the node reads the remaining bytes before it resets
/// the stream.
pub(crate) struct DrainOnDrop(pub Body);

impl Drop for DrainOnDrop {
    fn drop(&mut self) {
        if self.0.is_end_stream() {
            return;
        }
        // There is no async runtime when the process exits. Then the remaining bytes are not read.
        if let Ok(runtime) = Handle::try_current() {
            let rest = std::mem::take(&mut self.0);
            runtime.spawn(tokio::time::timeout(MAX_DRAIN_TIME, drain(rest)));
        }
    }
}

async fn drain(mut body: Body) {
    let mut bytes = 0;
    while let Some(Ok(frame)) = body.frame().await {
        bytes += frame.data_ref().map_or(0, Bytes::len);
        if bytes > MAX_DRAINED_BYTES {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;
    use tokio::sync::{Semaphore, mpsc};

    use super::*;
    use crate::wait::within;

    const PIECE: usize = 64 << 10;

    /// Drops a request body that consists of `pieces` frames. Returns how many of these frames the node still reads.
    async fn count_drained(pieces: usize) -> usize {
        let (sender, mut reads) = mpsc::unbounded_channel();
        let frames = stream::iter(0..pieces).map(move |_| {
            sender.send(()).unwrap();
            Ok::<_, Status>(Frame::data(Bytes::from(vec![0; PIECE])))
        });
        drop(DrainOnDrop(Body::new(StreamBody::new(frames))));
        let mut count = 0;
        while within("the rest is read or dropped", reads.recv()).await.is_some() {
            count += 1;
        }
        count
    }

    #[tokio::test]
    async fn the_rest_of_a_request_is_read_up_to_a_limit() {
        assert_eq!(count_drained(0).await, 0);
        assert_eq!(count_drained(40).await, 40);
        assert_eq!(count_drained(1000).await, MAX_DRAINED_BYTES / PIECE + 1);
    }

    /// While other requests wait for memory, the client must send an eighth of its message in each period of the time
    /// limit. For a message of 64 MiB, this is 8 MiB.
    #[tokio::test]
    async fn the_minimum_progress_depends_on_the_length_of_the_message() {
        let permit = Arc::new(Semaphore::new(1)).acquire_owned().await.unwrap();
        let mut body = RequestBody::new(DrainOnDrop(Body::default()), Duration::ZERO);
        (body.length, body.permits) = (64 << 20, Arc::new(vec![permit]));
        for (progress, is_enough) in [(8 << 20, true), ((8 << 20) - 1, false)] {
            body.progress = progress;
            assert_eq!(body.check_progress().is_ok(), is_enough, "{progress} bytes");
        }
    }
}
