//! The client side of a link, which is the connection from this node to one other node. This module connects, performs
//! the handshake, passes each response to the call that waits for it, and reconnects after errors.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use durahub_proto::peer::frame::Body;
use durahub_proto::peer::peer_client::PeerClient;
use durahub_proto::peer::{Cancel, Frame, Hello, Request};
use foldhash::HashMap;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, mpsc, oneshot};
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use super::reassembly::Reassembler;
use super::send_queue::SendQueue;
use super::{CONNECT_TIMEOUT, FRAME_BYTES, Identity, Shared, connect, next_message};
use crate::metadata::incarnations::is_removal;
use crate::peer::application::MessageChannel;
use crate::peer::{Call, Method, Peer, PeerError};

/// Pause after the first failed attempt to connect to a node. Each further failure doubles the pause.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// Maximum pause between two attempts to connect to a node. The pause is short, so that a restarted node is found soon.
const MAX_PAUSE: Duration = Duration::from_millis(500);
/// Maximum bytes of large requests that one link sends at a time. This bounds the memory that the receiver needs to
/// reassemble them. Only proposals and application requests that exceed one frame count.
const LONG_REQUEST_BYTES: usize = 64 << 20;

/// The connection from this node to one other node. After an error, the next call opens it again.
pub(super) struct PeerLink {
    peer: u64,
    shared: Arc<Shared>,
    state: Mutex<LinkState>,
    /// Wakes the calls that wait for a connection to the other node.
    state_changed: Notify,
}

enum LinkState {
    Connecting,
    Up(Arc<LinkSession>),
    Down(Failure),
}

/// The reason why this node has no connection to the other node.
#[derive(Clone)]
struct Failure {
    reason: String,
    /// Length of the pause after a failure. During the pause, calls to the other node fail with `reason`. The first
    /// call after the pause connects again.
    pause: Duration,
    retry_at: Instant,
}

/// An open connection after the handshake, or the reason why there is none.
type Greeting = Result<(Arc<LinkSession>, Streaming<Frame>), String>;

/// One open connection to the other node, and the calls that use this connection.
struct LinkSession {
    peer: u64,
    send_queue: SendQueue,
    next_call: AtomicU64,
    /// The open channels, and the calls that wait for a response, by call id. `None` after the connection has ended.
    pending: Mutex<Option<HashMap<u64, PendingCall>>>,
    /// Enforces [`LONG_REQUEST_BYTES`], with one permit per byte.
    long_requests: Semaphore,
}

/// Passes the response to a call, or the messages of a channel, to the waiting caller.
enum PendingCall {
    Response(oneshot::Sender<Result<Bytes, PeerError>>),
    Channel(mpsc::UnboundedSender<Bytes>),
}

impl PeerLink {
    pub(super) fn new(peer: u64, shared: Arc<Shared>) -> Self {
        let state = Mutex::new(LinkState::down(String::new(), Duration::ZERO));
        Self { peer, shared, state, state_changed: Notify::new() }
    }

    /// Sends a call to the other node and waits for the response, at most `timeout`.
    pub(super) async fn call(
        self: &Arc<Self>,
        to: &Peer,
        call: Call,
        timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        let deadline = tokio::time::Instant::now() + timeout;
        let session = tokio::time::timeout_at(deadline, self.session(to))
            .await
            .unwrap_or_else(|_| Err(self.unreachable("no connection within the time limit")))?;
        tokio::time::timeout_at(deadline, session.call(call))
            .await
            .unwrap_or(Err(PeerError::Timeout { peer: self.peer, timeout }))
    }

    /// Opens a channel for messages to and from the application on the other node.
    pub(super) async fn open_channel(
        self: &Arc<Self>,
        to: &Peer,
    ) -> Result<MessageChannel, PeerError> {
        self.session(to).await?.open_channel()
    }

    fn unreachable(&self, reason: &str) -> PeerError {
        PeerError::Unreachable { peer: self.peer, reason: reason.into() }
    }

    /// Returns the open connection to the other node, or opens a new one. After a failed attempt to connect, there is a
    /// pause. During this pause, the function returns the error of that attempt.
    async fn session(self: &Arc<Self>, to: &Peer) -> Result<Arc<LinkSession>, PeerError> {
        loop {
            let state_changed = self.state_changed.notified();
            {
                let mut state = self.state.lock();
                match &*state {
                    LinkState::Up(session) => return Ok(Arc::clone(session)),
                    LinkState::Connecting => {}
                    LinkState::Down(last) if last.retry_at > Instant::now() => {
                        return Err(self.unreachable(&last.reason));
                    }
                    LinkState::Down(last) => {
                        // Other callers may also wait for this connection. So a separate task opens the connection, and
                        // continues if this caller stops waiting.
                        self.shared
                            .threads
                            .spawn(Arc::clone(self).connect(to.clone(), last.clone()));
                        *state = LinkState::Connecting;
                    }
                }
            }
            state_changed.await;
        }
    }

    fn set_state(&self, state: LinkState) {
        *self.state.lock() = state;
        self.state_changed.notify_waiters();
    }

    async fn connect(self: Arc<Self>, to: Peer, last: Failure) {
        let (address, greeting, is_down) = self.greet_at_any_address(&to).await;
        match greeting {
            Ok((session, frames)) => {
                tracing::info!(peer = self.peer, %address, "connected to a node");
                self.set_state(LinkState::Up(Arc::clone(&session)));
                let reason = session.receive(frames).await;
                tracing::debug!(peer = self.peer, %reason, "lost the connection to a node");
                // This node must mark the connection as broken before the waiting calls fail. Otherwise, a caller that
                // repeats its call could get the broken connection again.
                self.set_state(LinkState::down(reason.clone(), FIRST_PAUSE));
                session.end(&reason);
            }
            Err(reason) => {
                // Only unexpected errors, such as a wrong certificate, cause a warning. A node that is down may just be
                // restarting. Nodes that stay down, and the removal of this node, are reported elsewhere.
                if is_down {
                    tracing::debug!(peer = self.peer, %address, %reason, "a node is down");
                } else if reason != last.reason && !is_removal(&reason) {
                    tracing::warn!(peer = self.peer, %address, %reason, "cannot connect to a node");
                }
                let pause = (2 * last.pause).clamp(FIRST_PAUSE, MAX_PAUSE);
                self.set_state(LinkState::down(reason, pause));
            }
        }
    }

    /// Tries each known address of the other node until a handshake succeeds. Returns the address, the connection or
    /// error at that address, and whether the node is down.
    async fn greet_at_any_address(&self, to: &Peer) -> (String, Greeting, bool) {
        let Shared { address_book, security, .. } = &*self.shared;
        let mut result =
            (String::new(), Err("the address of the node is unknown".to_owned()), true);
        for (position, address) in address_book.candidates(to).into_iter().enumerate() {
            let (greeting, is_down) = match connect(security, self.peer, &address).await {
                Ok(channel) => (self.greet(channel, &address).await, false),
                Err(error) => (Err(error.reason), error.is_down),
            };
            let is_connected = greeting.is_ok();
            if is_connected && position > 0 {
                // Snapshot transfers try only the preferred address, so the working address becomes the preferred one.
                address_book.extend([(self.peer, address.clone())]);
            }
            // If a fallback address does not answer, the earlier error is kept.
            if position == 0 || !is_down {
                result = (address, greeting, is_down);
            }
            if is_connected {
                break;
            }
        }
        result
    }

    /// Performs the handshake on a new connection. In the handshake, both nodes send a `Hello` message.
    async fn greet(&self, channel: Channel, address: &str) -> Greeting {
        let Some(Identity { hello: local, greeting_check, expelled }) = self.shared.identity.get()
        else {
            return Err("this node has no identity yet".into());
        };
        let (send_queue, outgoing) = SendQueue::new(Hello { to: self.peer, ..local.clone() });
        let greeting = async {
            let mut frames = PeerClient::new(channel).link(outgoing).await?.into_inner();
            let first = frames.message().await?.and_then(|frame| frame.body);
            Ok((first, frames))
        };
        let (first, frames) = tokio::time::timeout(CONNECT_TIMEOUT, greeting)
            .await
            .map_err(|_| "the node did not answer the greeting in time")?
            .map_err(|status: Status| {
                if status.code() == Code::PermissionDenied {
                    expelled(status.message());
                }
                status.message().to_owned()
            })?;
        let Some(Body::Hello(remote)) = first else {
            return Err("the node did not answer the greeting".into());
        };
        if remote.cluster != local.cluster || remote.node != self.peer {
            return Err(format!(
                "node {} of cluster {} answers at {address}, expected node {} of cluster {}",
                remote.node, remote.cluster, self.peer, local.cluster
            ));
        }
        greeting_check(&remote)?;
        let session = LinkSession {
            peer: self.peer,
            send_queue,
            next_call: AtomicU64::new(1),
            pending: Mutex::new(Some(HashMap::default())),
            long_requests: Semaphore::new(LONG_REQUEST_BYTES),
        };
        Ok((Arc::new(session), frames))
    }
}

impl LinkState {
    fn down(reason: String, pause: Duration) -> Self {
        Self::Down(Failure { reason, pause, retry_at: Instant::now() + pause })
    }
}

impl LinkSession {
    async fn call(&self, call: Call) -> Result<Bytes, PeerError> {
        let size = call.payload.len().min(LONG_REQUEST_BYTES);
        let permit = match call.method {
            // After the connection has ended, the semaphore is closed and gives no permit. `add_pending` then returns
            // an error.
            Method::Propose | Method::Ask if size > FRAME_BYTES => {
                self.long_requests.acquire_many(size as u32).await.ok()
            }
            _ => None,
        };
        let (sender, response) = oneshot::channel();
        let id = self.add_pending(PendingCall::Response(sender))?;
        let cancel_guard = CancelOnDrop { session: self, call: id };
        let request = Request {
            method: call.method.into(),
            group: call.group.0,
            data: call.payload,
            ..Request::default()
        };
        self.send_queue.send(id, Body::Request(request)).await;
        drop(permit);
        let response = response.await;
        std::mem::forget(cancel_guard);
        response.unwrap_or_else(|_| {
            Err(PeerError::Lost { peer: self.peer, reason: "the link was lost".into() })
        })
    }

    fn open_channel(self: Arc<Self>) -> Result<MessageChannel, PeerError> {
        let (local, remote) = MessageChannel::pair();
        let id = self.add_pending(PendingCall::Channel(remote.sender))?;
        let request = Request { method: Method::Feed.into(), ..Request::default() };
        self.send_queue.push(id, Body::Request(request));
        tokio::spawn(async move {
            self.send_queue.send_items(id, remote.receiver).await;
            self.cancel(id);
        });
        Ok(local)
    }

    /// Stores a call before it is sent, so that its response can be passed to the caller. Returns the id of the call.
    fn add_pending(&self, call: PendingCall) -> Result<u64, PeerError> {
        let id = self.next_call.fetch_add(1, Ordering::Relaxed);
        match self.pending.lock().as_mut() {
            Some(pending) => pending.insert(id, call),
            None => {
                let reason = "the link was lost before the call was sent".into();
                return Err(PeerError::Unreachable { peer: self.peer, reason });
            }
        };
        Ok(id)
    }

    fn take_pending(&self, call: u64) -> Option<PendingCall> {
        self.pending.lock().as_mut()?.remove(&call)
    }

    /// Tells the other node that this node no longer needs the response to a call. Does nothing if the call has already
    /// ended.
    fn cancel(&self, call: u64) {
        if self.take_pending(call).is_some() {
            self.send_queue.push(call, Body::Cancel(Cancel {}));
        }
    }

    /// Receives the messages of the other node and passes them to the waiting callers. Returns the reason when the
    /// connection has ended.
    async fn receive(&self, mut frames: Streaming<Frame>) -> String {
        let mut reassembler = Reassembler::default();
        loop {
            match next_message(self.peer, &mut frames, &mut reassembler).await {
                Ok((call, Body::Response(response))) => {
                    let result = match response.refusal {
                        None => Ok(response.data),
                        Some(refusal) => {
                            Err(PeerError::Failed { peer: self.peer, reason: refusal.reason })
                        }
                    };
                    // A channel gets a response only when the other node has closed it. `take_pending` removes the
                    // sender of the channel, and this closes the channel on this node too.
                    if let Some(PendingCall::Response(sender)) = self.take_pending(call) {
                        let _ = sender.send(result);
                    }
                }
                Ok((call, Body::Item(item))) => {
                    let pending = self.pending.lock();
                    let call = pending.as_ref().and_then(|pending| pending.get(&call));
                    if let Some(PendingCall::Channel(messages)) = call {
                        // The application may have dropped its end of the channel. Then the message is ignored.
                        let _ = messages.send(item.data);
                    }
                }
                Ok(_) => {}
                Err(reason) => return reason,
            }
        }
    }

    /// Ends all calls and channels of a connection that has ended. The waiting calls fail with `reason`.
    fn end(&self, reason: &str) {
        self.send_queue.close();
        self.long_requests.close();
        for (_, pending) in self.pending.lock().take().into_iter().flatten() {
            // Dropping the sender of a channel closes the channel.
            if let PendingCall::Response(pending) = pending {
                let error = PeerError::Lost { peer: self.peer, reason: reason.into() };
                let _ = pending.send(Err(error));
            }
        }
    }
}

/// Cancels a call on the other node when the caller no longer waits for the response.
struct CancelOnDrop<'a> {
    session: &'a LinkSession,
    call: u64,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        self.session.cancel(self.call);
    }
}
