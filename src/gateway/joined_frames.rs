//! Joins the HTTP/2 frames of a long message into few writes.
//!
//! Most clients accept frames of 16 KiB, and h2 writes and flushes each of them alone. A write costs a system call, a
//! packet and a wake-up of the client, which is much more than a copy of its bytes.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A write of this size is probably followed by another frame. A longer write is not worth a copy.
const FULL_FRAME: Range<usize> = 16 << 10..32 << 10;
/// The buffer is written when it has this size.
const BUFFER_BYTES: usize = 128 << 10;

/// A connection for h2 only. It skips the flush after a full frame, and wakes the task instead. h2 flushes at each poll.
pub(super) struct JoinedFrames<S> {
    stream: S,
    /// Has memory only during a long message.
    buffer: Vec<u8>,
    /// Number of bytes at the beginning of the buffer that are written.
    written: usize,
    skips_flush: bool,
}

impl<S: AsyncWrite + Unpin> JoinedFrames<S> {
    pub(super) fn new(stream: S) -> Self {
        Self { stream, buffer: Vec::new(), written: 0, skips_flush: false }
    }

    fn poll_write_buffer(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.buffer.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.buffer[self.written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => self.written += bytes,
            }
        }
        self.buffer.clear();
        self.written = 0;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for JoinedFrames<S> {
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let bytes = parts.iter().map(|part| part.len()).sum();
        if self.buffer.len() >= BUFFER_BYTES || bytes >= FULL_FRAME.end {
            ready!(self.poll_write_buffer(cx))?;
        }
        self.skips_flush = FULL_FRAME.contains(&bytes);
        if self.buffer.is_empty() && !self.skips_flush {
            return Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        }
        if self.buffer.is_empty() {
            self.buffer.reserve_exact(BUFFER_BYTES + FULL_FRAME.end);
        }
        parts.iter().for_each(|part| self.buffer.extend_from_slice(part));
        Poll::Ready(Ok(bytes))
    }

    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.skips_flush) {
            cx.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_write_buffer(cx))?;
        self.buffer = Vec::new();
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_buffer(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for JoinedFrames<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::Waker;

    use futures::FutureExt as _;
    use futures::task::{ArcWake, waker};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    const FULL: usize = FULL_FRAME.start + 9;

    #[tokio::test]
    async fn all_bytes_reach_a_slow_reader_in_order() {
        let (near, mut far) = duplex(1000);
        let sizes = [[FULL; 20].as_slice(), &[5, 5, FULL, 100_000, FULL, 5, FULL]].concat();
        let frames: Vec<_> = (0_u8..).zip(sizes).map(|(byte, size)| vec![byte; size]).collect();
        let write = async {
            let mut joined = JoinedFrames::new(near);
            for frame in &frames {
                joined.write_all(frame).await.unwrap();
                joined.flush().await.unwrap();
            }
            joined.shutdown().await.unwrap();
        };
        let mut received = Vec::new();
        tokio::join!(write, far.read_to_end(&mut received)).1.unwrap();
        assert!(received == frames.concat());
    }

    #[test]
    fn full_frames_wait_for_a_full_buffer_or_the_next_poll() {
        struct Woken(AtomicBool);
        impl ArcWake for Woken {
            fn wake_by_ref(woken: &Arc<Self>) {
                woken.0.store(true, Ordering::Relaxed);
            }
        }
        let mut joined = JoinedFrames::new(Vec::new());
        let mut send = |size: usize, waker: &Waker| {
            joined.write_all(&vec![0; size]).now_or_never().unwrap().unwrap();
            assert!(Pin::new(&mut joined).poll_flush(&mut Context::from_waker(waker)).is_ready());
            joined.stream.len()
        };
        let written: Vec<_> = (0..9).map(|_| send(FULL, Waker::noop()) / FULL).collect();
        assert_eq!(written, [0, 0, 0, 0, 0, 0, 0, 0, 8]);
        assert_eq!(send(5, Waker::noop()), 9 * FULL + 5, "a short frame ends the message");

        let woken = Arc::new(Woken(AtomicBool::new(false)));
        assert_eq!(send(FULL, &waker(Arc::clone(&woken))), 9 * FULL + 5);
        assert!(woken.0.load(Ordering::Relaxed));
        assert_eq!(send(0, Waker::noop()), 10 * FULL + 5, "the next poll only flushes");
        assert_eq!(joined.buffer.capacity(), 0);
    }
}
