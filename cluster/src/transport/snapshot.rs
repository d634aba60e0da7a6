//! Sends and receives snapshots. Each snapshot has its own connection, so that it does not delay other calls. The last
//! frame contains the length and the checksum of the snapshot.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use durahub_proto::peer::peer_client::PeerClient;
use durahub_proto::peer::{Hello, SnapshotCall as CallFrame, SnapshotEnd, SnapshotFrame};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::server::greeting_status;
use super::{FRAME_BYTES, Shared, connect, receive_response};
use crate::machine::GroupId;
use crate::peer::{Peer, PeerError, PeerService, SnapshotBody, SnapshotCall};
use crate::threads::spawn_on_main_threads;

/// Maximum number of snapshot frames in memory. On the sending node, these frames wait for the network. On the
/// receiving node, they wait for the disk.
const FRAMES_AHEAD: usize = 8;
/// Maximum time that the receiving node waits for the next frame of a snapshot.
const FRAME_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends a snapshot and waits until the other node has installed it.
///
/// The transfer fails if it makes no progress for `timeout`. The installation has no time limit, because it grows with the
/// rows. The pings of the connection show that the other node is still running.
pub(super) async fn send(
    shared: &Shared,
    to: &Peer,
    call: SnapshotCall,
    timeout: Duration,
) -> Result<Bytes, PeerError> {
    let Some(identity) = shared.identity.get() else {
        let reason = "this node has no identity yet".into();
        return Err(PeerError::Unreachable { peer: to.id, reason });
    };
    // This node connects before it reads the snapshot. If the other node is unreachable, reading would be useless work.
    let channel = connect(&shared.security, to.id, &shared.address_book.find(to)).await?;
    let (frames, outgoing) = mpsc::channel(FRAMES_AHEAD);
    let head = SnapshotFrame {
        call: Some(CallFrame {
            hello: Some(Hello { to: to.id, ..identity.hello.clone() }),
            group: call.group.0,
            payload: call.payload,
        }),
        ..SnapshotFrame::default()
    };
    let body = call.body;
    let (progress, sent_frames) = watch::channel(());
    let reading = tokio::task::spawn_blocking(move || {
        read_frames(head, &body, |frame| {
            frames.blocking_send(frame).map_err(|_| io::ErrorKind::BrokenPipe)?;
            progress.send_replace(());
            Ok(())
        })
    });
    let mut client = PeerClient::new(channel);
    let sending = client.install_snapshot(ReceiverStream::new(outgoing));
    let response = tokio::select! {
        response = receive_response(to.id, Duration::MAX, sending) => response,
        () = stall(sent_frames, timeout) => return Err(PeerError::Timeout { peer: to.id, timeout }),
    };
    // If the connection is closed, the task that reads the snapshot also ends. So it is safe to wait for this task.
    match (reading.await, response) {
        (Ok(Err(error)), Err(_)) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(PeerError::Failed { peer: to.id, reason: format!("reading the snapshot: {error}") })
        }
        (_, response) => response.map(|answer| answer.payload),
    }
}

/// Returns when no frame has been sent for `timeout`. Never returns after the last frame.
async fn stall(mut sent_frames: watch::Receiver<()>, timeout: Duration) {
    while let Ok(changed) = tokio::time::timeout(timeout, sent_frames.changed()).await {
        if changed.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Reads a snapshot and passes its frames to `push`. The first frame is `head`.
fn read_frames(
    head: SnapshotFrame,
    body: &SnapshotBody,
    push: impl Fn(SnapshotFrame) -> io::Result<()>,
) -> io::Result<()> {
    push(head)?;
    let mut source = body.open()?;
    let mut crc = crc32fast::Hasher::new();
    let mut length = 0;
    loop {
        let mut data = BytesMut::zeroed(FRAME_BYTES);
        let mut filled = 0;
        while filled < data.len() {
            match source.read(&mut data[filled..]) {
                Ok(0) => break,
                Ok(read) => filled += read,
                // An empty frame tells the other node that the transfer goes on.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                    push(SnapshotFrame::default())?
                }
                Err(error) => return Err(error),
            }
        }
        data.truncate(filled);
        if data.is_empty() {
            break;
        }
        crc.update(&data);
        length += filled as u64;
        push(SnapshotFrame { data: data.freeze(), ..SnapshotFrame::default() })?;
    }
    let end = Some(SnapshotEnd { length, crc: crc.finalize() });
    push(SnapshotFrame { end, ..SnapshotFrame::default() })
}

/// Receives a snapshot from another node, checks its length and checksum, and installs it.
pub(super) async fn receive(
    service: &Arc<dyn PeerService>,
    frames: Streaming<SnapshotFrame>,
) -> Result<Bytes, Status> {
    // The leader may cancel the call. The next snapshot must still wait until this one is installed or deleted.
    let receiving = spawn_on_main_threads(receive_and_install(Arc::clone(service), frames));
    receiving.await.map_err(|error| Status::internal(error.to_string()))?
}

async fn receive_and_install(
    service: Arc<dyn PeerService>,
    mut frames: Streaming<SnapshotFrame>,
) -> Result<Bytes, Status> {
    let broken = |text: &str| Status::invalid_argument(text.to_owned());
    let head =
        next_frame(&mut frames).await?.call.ok_or_else(|| broken("the first frame has no call"))?;
    let hello = head.hello.ok_or_else(|| broken("the call has no greeting"))?;
    service.greet(&hello).map_err(greeting_status)?;
    let group = GroupId(head.group);
    let incoming = service.begin_snapshot(group).await;
    let incoming = incoming.map_err(|error| Status::failed_precondition(error.reason()))?;
    // The channel holds only a few frames. If the disk is slow, the channel is full, and the sending node must wait.
    let (received, to_write) = mpsc::channel(FRAMES_AHEAD);
    let writing = tokio::task::spawn_blocking(move || {
        let mut source = FrameReader {
            frames: to_write,
            data: Default::default(),
            length: 0,
            crc: Default::default(),
            has_ended: false,
        };
        incoming.receive(&mut source).map(|body| (body, incoming))
    });
    loop {
        let frame = next_frame(&mut frames).await?;
        let is_last = frame.end.is_some();
        // Sending to the channel fails if the writing task has ended with an error. The result of this task contains
        // the error.
        if received.send(frame).await.is_err() || is_last {
            break;
        }
    }
    let written = writing.await.map_err(io::Error::other).flatten();
    let (body, _incoming) = written.map_err(|error| Status::internal(error.to_string()))?;
    let call = SnapshotCall { group, payload: head.payload, body };
    service.install_snapshot(call).await.map_err(|error| Status::internal(error.reason()))
}

/// The bytes of the received frames. It checks their length and checksum before it reports the end.
struct FrameReader {
    frames: mpsc::Receiver<SnapshotFrame>,
    data: Bytes,
    length: u64,
    crc: crc32fast::Hasher,
    has_ended: bool,
}

impl Read for FrameReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.data.is_empty() && !self.has_ended {
            let frame = self.frames.blocking_recv().ok_or(io::ErrorKind::UnexpectedEof)?;
            match frame.end {
                Some(end)
                    if (end.length, end.crc) != (self.length, self.crc.clone().finalize()) =>
                {
                    return Err(io::Error::other("the snapshot was damaged during the transfer"));
                }
                Some(_) => self.has_ended = true,
                None => {
                    self.length += frame.data.len() as u64;
                    self.crc.update(&frame.data);
                    self.data = frame.data;
                }
            }
        }
        let length = self.data.len().min(into.len());
        self.data.copy_to_slice(&mut into[..length]);
        Ok(length)
    }
}

async fn next_frame(frames: &mut Streaming<SnapshotFrame>) -> Result<SnapshotFrame, Status> {
    match tokio::time::timeout(FRAME_TIMEOUT, frames.message()).await {
        Ok(Ok(Some(frame))) => Ok(frame),
        Ok(Ok(None)) => Err(Status::invalid_argument("the snapshot transfer ended too early")),
        Ok(Err(status)) => Err(status),
        Err(_) => Err(Status::deadline_exceeded(format!("no frame within {FRAME_TIMEOUT:?}"))),
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn only_a_transfer_without_progress_exceeds_its_time() {
        let limit = Duration::from_millis(5);
        for has_sent_all in [false, true] {
            let (progress, sent_frames) = watch::channel(());
            let mut stalled = std::pin::pin!(stall(sent_frames, limit));
            let mut has_stalled_later = async || {
                tokio::time::sleep(3 * limit).await;
                (&mut stalled).now_or_never().is_some()
            };
            for _ in 0..3 {
                progress.send_replace(());
                assert!(!has_stalled_later().await);
            }
            let _unfinished = (!has_sent_all).then_some(progress);
            assert_eq!(has_stalled_later().await, !has_sent_all);
        }
    }
}
