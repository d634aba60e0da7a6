//! Limits the memory for requests, for each connection and for the whole node.
//!
//! The node and each connection have pools of permits. One permit stands for one byte. Before the node reads a message,
//! the request acquires permits for the message and for large headers: first from its connection, then from the node.
//! Requests get permits in the order of their arrival. A request that has all its permits never waits for more of them,
//! so requests cannot deadlock. If a message is larger than a whole pool, it gets nearly all permits of the pool.
//!
//! While a message waits for permits, the node does not read it. The sender stops when the HTTP/2 window of the stream
//! is full. The other streams of the connection continue, because the window of the connection is as large as the
//! windows of all its streams together.
//!
//! The first bytes of each waiting message are already in memory. Therefore only a limited number of messages may wait.
//! The node refuses further messages.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;

use super::{RETRY_MS, retry_later};

/// Maximum size of the headers of a call, in bytes. This is enough for several JSON Web Tokens.
pub const HEADER_BYTES: u32 = 64 << 10;
/// Messages up to this number of bytes use the pool for small messages.
const MAX_SMALL_MESSAGE: usize = 64 << 10;
/// HTTP/2 window of a stream: the number of bytes that a client may send before the node reads them. This is the
/// default value of HTTP/2.
const STREAM_WINDOW: u32 = (64 << 10) - 1;
/// Bytes by which the HTTP/2 window of a connection exceeds the sum of its stream windows.
const SPARE_WINDOW: u32 = 1 << 20;
/// Maximum number of streams that count towards the size of a connection's HTTP/2 window. The cap keeps the window
/// within the maximum of HTTP/2.
const MAX_STREAMS: u32 = 1 << 14;
/// Memory that a message uses while it waits for permits, in bytes: one HTTP/2 stream window, plus the frame that
/// contained the message length.
const WAITING_BYTES: usize = (STREAM_WINDOW as usize) + (16 << 10);
/// Maximum number of client messages that may wait for permits on one connection. The same limit applies to worker
/// messages. The window of the connection is large enough for both kinds together.
const MAX_WAITING: usize = MAX_STREAMS as usize / 2;

/// Returns the sizes of two HTTP/2 windows in bytes: the window of a stream, and the window of a connection that may
/// have `streams` streams.
#[must_use]
pub fn windows(streams: u32) -> (u32, u32) {
    (STREAM_WINDOW, STREAM_WINDOW * streams.min(MAX_STREAMS) + SPARE_WINDOW)
}

/// A semaphore, and its total number of permits.
struct Pool {
    size: usize,
    permits: Arc<Semaphore>,
}

impl Pool {
    fn new(size: usize) -> Pool {
        Pool { size, permits: Arc::new(Semaphore::new(size)) }
    }

    fn used(&self) -> usize {
        self.size - self.permits.available_permits()
    }
}

/// Memory budget for requests. It limits the total size of the requests in memory, and the number of requests that wait
/// for memory. Small messages have their own pool of permits, so that large messages do not delay them.
pub(crate) struct ByteBudget {
    small: Pool,
    large: Pool,
    places: Pool,
}

/// Allows one request to wait for memory. The connection and the node both limit the number of waiting requests, so a
/// request needs a permit from each of them.
type Place = (OwnedSemaphorePermit, OwnedSemaphorePermit);

impl ByteBudget {
    /// Creates the budget of a connection. A quarter of the bytes is for small messages, the rest is for large
    /// messages.
    pub(crate) fn of_connection(bytes: usize) -> ByteBudget {
        ByteBudget::new(bytes / 4, bytes - bytes / 4, MAX_WAITING)
    }

    fn new(small: usize, large: usize, places: usize) -> ByteBudget {
        let pool = |bytes: usize| Pool::new(bytes.clamp(MAX_SMALL_MESSAGE, u32::MAX as usize));
        ByteBudget { small: pool(small), large: pool(large), places: Pool::new(places) }
    }

    fn pool(&self, bytes: usize) -> &Pool {
        if bytes <= MAX_SMALL_MESSAGE { &self.small } else { &self.large }
    }
}

/// Memory budget of the whole node for requests.
pub(crate) struct NodeMemory(ByteBudget);

impl NodeMemory {
    /// Creates the budget of a node. A quarter of the bytes is for small messages, and a quarter is for large messages.
    /// The other half is for the first bytes of waiting messages.
    pub(crate) fn new(bytes: usize) -> NodeMemory {
        NodeMemory(ByteBudget::new(bytes / 4, bytes / 4, bytes / 2 / WAITING_BYTES))
    }

    /// Returns the total size of the messages that have permits, in bytes, and the number of requests that wait for
    /// permits.
    pub(crate) fn usage(&self) -> (usize, usize) {
        (self.0.small.used() + self.0.large.used(), self.0.places.used())
    }

    /// Allows a request to wait for memory. Refuses the request if too many other requests already wait.
    pub(crate) fn reserve_place(&self, connection: &ByteBudget) -> Result<Place, Status> {
        let text = "too many requests wait for memory at this node (limits.request_bytes)";
        let place =
            |budget: &ByteBudget| Arc::clone(&budget.places.permits).try_acquire_owned().ok();
        place(connection).zip(place(&self.0)).ok_or_else(|| retry_later(text, RETRY_MS))
    }

    /// Acquires the permits for a message, first from its connection and then from the node. If not enough permits are
    /// free, the message waits for them. The function refuses the message if too many other messages already wait.
    pub(crate) async fn acquire(
        &self,
        connection: &ByteBudget,
        bytes: usize,
        mut place: Option<Place>,
    ) -> Result<Vec<OwnedSemaphorePermit>, Status> {
        let mut acquired = Vec::with_capacity(2);
        for Pool { size, permits } in [connection.pool(bytes), self.0.pool(bytes)] {
            // Never give all permits to one message. `RequestBody::check_progress` takes an empty pool as the sign that
            // several requests compete for memory.
            let count = bytes.min(size - 1) as u32;
            let mut permit = Arc::clone(permits).try_acquire_many_owned(count).ok();
            if permit.is_none() {
                place = Some(place.map_or_else(|| self.reserve_place(connection), Ok)?);
                permit = Arc::clone(permits).acquire_many_owned(count).await.ok();
            }
            acquired.extend(permit);
        }
        Ok(acquired)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use futures::future::BoxFuture;

    use super::*;

    const MIB: usize = 1 << 20;

    type Acquired = Result<Vec<OwnedSemaphorePermit>, Status>;

    /// The memory of a node, and the budget of one of its connections.
    #[derive(Clone)]
    struct Memory(Arc<NodeMemory>, Arc<ByteBudget>);

    fn node(bytes: usize) -> Arc<NodeMemory> {
        Arc::new(NodeMemory::new(bytes))
    }

    fn connection(node: &Arc<NodeMemory>, bytes: usize) -> Memory {
        Memory(Arc::clone(node), Arc::new(ByteBudget::of_connection(bytes)))
    }

    fn acquire(memory: &Memory, bytes: usize) -> BoxFuture<'static, Acquired> {
        let Memory(node, connection) = memory.clone();
        Box::pin(async move { node.acquire(&connection, bytes, None).await })
    }

    fn acquired(memory: &Memory, bytes: usize) -> Vec<OwnedSemaphorePermit> {
        acquire(memory, bytes).now_or_never().expect("there is memory").unwrap()
    }

    fn waits(memory: &Memory, bytes: usize) -> BoxFuture<'static, Acquired> {
        let mut acquiring = acquire(memory, bytes);
        assert!(acquiring.as_mut().now_or_never().is_none());
        acquiring
    }

    /// Whether another message waits for permits of the same pools.
    fn is_contended(permits: &[OwnedSemaphorePermit]) -> bool {
        permits.iter().any(|permit| permit.semaphore().available_permits() == 0)
    }

    #[test]
    fn waiting_messages_hold_no_permits_and_continue_in_order() {
        let node = node(64 * MIB);
        let memory = connection(&node, 4 * MIB);
        let first = acquired(&memory, 2 * MIB);
        // The connection has 1 MiB for small messages and 3 MiB for large messages. The first message uses 2 MiB, so
        // the second message must wait. The third message is small enough for the free memory. It also waits, because
        // the second message came first.
        let (second, third) = (waits(&memory, 2 * MIB), waits(&memory, MIB / 2));
        assert_eq!(node.usage(), (2 * MIB, 2));
        // The waiting messages do not delay messages on other connections, because each connection has its own budget.
        // They do not delay small messages either, because small messages have their own pool.
        drop(acquired(&connection(&node, MIB), MIB));
        drop(acquired(&memory, MAX_SMALL_MESSAGE));
        drop(first);
        let (second, third) = (second.now_or_never().unwrap(), third.now_or_never().unwrap());
        assert_eq!(node.usage(), (2 * MIB + MIB / 2, 0));
        drop((second, third));
        assert_eq!(node.usage(), (0, 0));
    }

    #[test]
    fn a_message_larger_than_the_budget_takes_all_of_it() {
        let node = node(4 * MIB);
        let (one, other) = (connection(&node, 2 * MIB), connection(&node, 2 * MIB));
        let all = acquired(&one, 64 * MIB);
        assert!(!is_contended(&all));
        let waiting = waits(&other, 64 * MIB);
        assert!(is_contended(&all));
        drop(all);
        let next = waiting.now_or_never().unwrap().unwrap();
        assert!(!is_contended(&next));
    }

    #[test]
    fn too_many_waiting_requests_are_refused_and_cancelled_ones_free_their_places() {
        let node = node(4 * MIB);
        let held = acquired(&connection(&node, 8 * MIB), MIB);
        let places = 2 * MIB / WAITING_BYTES;
        let mut waiting: Vec<_> =
            (0..places).map(|_| waits(&connection(&node, 8 * MIB), MIB)).collect();
        assert!(acquire(&connection(&node, 8 * MIB), MIB).now_or_never().unwrap().is_err());
        waiting.pop();
        drop(waits(&connection(&node, 8 * MIB), MIB));
        drop(held);
        assert!(waiting.remove(0).now_or_never().is_some());
    }

    #[test]
    fn one_connection_cannot_take_all_places_of_a_large_node() {
        let node = node(4096 * MIB);
        let (one, other) = (connection(&node, 4 * MIB), connection(&node, 4 * MIB));
        let _held = [acquired(&one, 4 * MIB), acquired(&other, 4 * MIB)];
        let _waiting: Vec<_> = (0..MAX_WAITING).map(|_| waits(&one, MIB)).collect();
        assert!(acquire(&one, MIB).now_or_never().unwrap().is_err());
        drop(waits(&other, MIB));
    }

    #[test]
    fn the_window_of_a_connection_holds_those_of_its_streams() {
        for streams in [10, 1000, 100_000] {
            let (stream, connection) = windows(streams);
            assert!(u64::from(connection) < 1 << 31, "the maximum window of HTTP/2");
            let fitting = u64::from(streams.min(MAX_STREAMS));
            assert!(u64::from(connection) > u64::from(stream) * fitting);
        }
    }
}
