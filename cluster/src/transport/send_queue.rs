//! The queue of frames that wait to be sent to another node.
//!
//! A large message is split into several frames. The next frame of such a message enters the queue only when the queue
//! has space. So the frames of several large messages alternate, and a heartbeat never waits for a whole large message.
//! Small frames, such as heartbeats and votes, always enter the queue at once.

use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use durahub_proto::peer::frame::Body;
use durahub_proto::peer::{Frame, Hello, Item};
use futures::{Stream, stream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::FRAME_BYTES;
use super::reassembly::payload_mut;

/// Maximum size of the data in the queue, in bytes. Small frames do not count.
const QUEUE_BYTES: usize = 4 * FRAME_BYTES;
/// A frame is small if it has fewer bytes of data than this. Small frames do not wait for space in the queue.
const SHORT_BYTES: usize = 4 << 10;
/// After an idle time, the sending task yields to other tasks this many times before it sends a frame. So the other
/// tasks can queue more frames, and all are sent together. One yield is not enough, because a task may first have to
/// wake another task that queues a frame.
const YIELDS: u32 = 3;

/// A frame in the queue, and the permit that reserves space for it. The permit is released when the frame leaves the
/// queue. `None` marks the end of the queue.
type QueuedFrame = Option<(Frame, Option<OwnedSemaphorePermit>)>;

/// The frames that wait to be sent to one other node. All clones share one queue.
#[derive(Clone)]
pub(crate) struct SendQueue {
    frames: mpsc::UnboundedSender<QueuedFrame>,
    space: Arc<Semaphore>,
}

impl SendQueue {
    /// Creates a queue. Also returns the stream from which the gRPC connection takes the frames. The first frame is the
    /// `Hello` message of this node.
    pub(crate) fn new(hello: Hello) -> (Self, impl Stream<Item = Frame> + Send + Unpin + 'static) {
        let (frames, mut queued) = mpsc::unbounded_channel::<QueuedFrame>();
        let queue = Self { frames, space: Arc::new(Semaphore::new(QUEUE_BYTES)) };
        queue.push(0, Body::Hello(hello));
        let mut yields_left = 0;
        let outgoing = stream::poll_fn(move |cx| {
            // The sending task yields first, so that other tasks can queue more frames for the same network write.
            // Otherwise tokio would run the newly woken sending task ahead of them.
            if yields_left > 0 {
                yields_left -= 1;
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let next = queued.poll_recv(cx);
            yields_left = if next.is_pending() { YIELDS } else { 0 };
            next.map(|queued| queued.flatten().map(|(frame, _)| frame))
        });
        (queue, outgoing)
    }

    /// Splits a message into frames, and returns when all frames are in the queue. If the caller drops the future
    /// earlier, the rest of the message is not sent. The caller must then cancel the call.
    pub(crate) async fn send(&self, call: u64, mut body: Body) {
        let (mut size, mut rest) = (0, Bytes::new());
        if let Some((length, data)) = payload_mut(&mut body) {
            *length = data.len() as u64;
            rest = data.split_off(data.len().min(FRAME_BYTES));
            size = data.len();
        }
        loop {
            let mut permit = None;
            if size >= SHORT_BYTES {
                let space = Arc::clone(&self.space).acquire_many_owned(size as u32).await;
                let Ok(space) = space else { return };
                permit = Some(space);
            }
            // `send` fails only if the connection has ended. Then the frame is no longer needed.
            let _ = self.frames.send(Some((Frame { call, body: Some(body) }, permit)));
            if rest.is_empty() {
                return;
            }
            size = rest.len().min(FRAME_BYTES);
            body = Body::More(rest.split_to(size));
        }
    }

    /// Sends the messages of a channel, in order, until the application drops its end of the channel.
    pub(crate) async fn send_items(&self, call: u64, mut messages: mpsc::UnboundedReceiver<Bytes>) {
        while let Some(data) = messages.recv().await {
            self.send(call, Body::Item(Item { data, ..Item::default() })).await;
        }
    }

    /// Adds a frame to the queue without waiting for space. Only small frames may use this function.
    pub(crate) fn push(&self, call: u64, body: Body) {
        let _ = self.frames.send(Some((Frame { call, body: Some(body) }, None)));
    }

    /// Closes the queue. Frames that are already in the queue are still sent. Callers that wait for space in the queue
    /// stop waiting, and the rest of their messages is not sent.
    pub(crate) fn close(&self) {
        self.space.close();
        let _ = self.frames.send(None);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Wake, Waker};

    use durahub_proto::peer::Request;
    use futures::{FutureExt, StreamExt, future};

    use super::super::reassembly::Reassembler;
    use super::*;

    fn request(length: usize) -> Body {
        Body::Request(Request { data: Bytes::from(vec![7; length]), ..Request::default() })
    }

    #[tokio::test]
    async fn heartbeat_overtakes_the_frames_of_a_long_message() {
        let (queue, frames) = SendQueue::new(Hello::default());
        let length = QUEUE_BYTES + FRAME_BYTES + 1;
        let long = queue.send(1, request(length));
        tokio::pin!(long);
        assert!(long.as_mut().now_or_never().is_none(), "the queue is full");
        queue.send(2, request(0)).now_or_never().expect("a heartbeat never waits");
        let close = async {
            long.await;
            queue.close();
        };
        let ((), frames) = future::join(close, frames.collect::<Vec<_>>()).await;
        let mut reassembler = Reassembler::default();
        let (mut order, mut messages) = (Vec::new(), Vec::new());
        for frame in frames {
            assert!(prost::Message::encoded_len(&frame) < FRAME_BYTES + 100);
            order.push(frame.call);
            if let Some((call, Body::Request(request))) = reassembler.accept(frame).unwrap() {
                messages.push((call, request.data.len()));
            }
        }
        assert_eq!(order, [0, 1, 1, 1, 1, 2, 1, 1]);
        assert_eq!(messages, [(2, 0), (1, length)]);
    }

    #[tokio::test]
    async fn long_messages_alternate() {
        let (queue, frames) = SendQueue::new(Hello::default());
        let send = async {
            let send = |call| queue.send(call, request(4 * QUEUE_BYTES));
            future::join(send(1), send(2)).await;
            queue.close();
        };
        let calls = frames.map(|frame| frame.call).collect::<Vec<_>>();
        let ((), calls) = future::join(send, calls).await;
        let second = calls.iter().position(|call| *call == 2).unwrap();
        let last_of_first = calls.iter().rposition(|call| *call == 1).unwrap();
        assert!(second < last_of_first, "{calls:?}");
    }

    #[tokio::test]
    async fn closed_connection_releases_waiting_senders() {
        let (queue, frames) = SendQueue::new(Hello::default());
        let waiting = queue.send(1, request(2 * QUEUE_BYTES));
        tokio::pin!(waiting);
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(frames);
        waiting.now_or_never().expect("the end of the connection ends the wait");
        assert_eq!(queue.space.available_permits(), QUEUE_BYTES, "the queue drops all frames");
    }

    #[derive(Default)]
    struct Wakes(AtomicUsize);

    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn first_frame_after_a_pause_waits_for_other_ready_tasks() {
        let wakes = Arc::new(Wakes::default());
        let wake_count = || wakes.0.swap(0, Ordering::Relaxed);
        let waker = Waker::from(Arc::clone(&wakes));
        let mut cx = Context::from_waker(&waker);
        let (queue, frames) = SendQueue::new(Hello::default());
        let mut calls = frames.map(|frame| frame.call);
        assert_eq!(calls.poll_next_unpin(&mut cx), Poll::Ready(Some(0)), "the greeting");
        for round in 1..=2 {
            assert_eq!(calls.poll_next_unpin(&mut cx), Poll::Pending, "the queue is empty");
            assert_eq!(wake_count(), 0);
            queue.push(round, request(0));
            assert_eq!(wake_count(), 1);
            for _ in 0..YIELDS {
                assert_eq!(calls.poll_next_unpin(&mut cx), Poll::Pending, "the stream yields");
                assert_eq!(wake_count(), 1, "the stream has scheduled itself again");
            }
            queue.push(round + 10, request(0));
            assert_eq!(calls.poll_next_unpin(&mut cx), Poll::Ready(Some(round)));
            assert_eq!(calls.poll_next_unpin(&mut cx), Poll::Ready(Some(round + 10)));
        }
        queue.close();
        assert_eq!(calls.poll_next_unpin(&mut cx), Poll::Ready(None));
    }
}
