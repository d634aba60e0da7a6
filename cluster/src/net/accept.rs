//! Accepts the TCP connections of a port.
//!
//! Each connection needs a slot of the port's [`ConnectionThrottle`]. If the throttle gives no slot, the connection
//! is closed at once. The throttle can also close a connection later, to replace it by a new one. The handshake of each
//! connection runs in its own task, so a slow client does not delay other clients.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tonic::transport::server::Connected;

use super::connection_throttle::{ConnectionSlot, ConnectionThrottle};
use super::http2_preface::PrefaceTimeout;

/// Maximum number of connections that have finished their handshake and wait until the server takes them.
const QUEUE_LENGTH: usize = 64;

/// Combines the traits of a connection, because a `dyn` type cannot name both `AsyncRead` and `AsyncWrite`.
trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// A connection with information about its other end, for example the address or the certificate of the client.
pub struct Connection<I> {
    stream: Box<dyn ByteStream>,
    info: I,
    preface_timeout: PrefaceTimeout,
    /// The slot of an accepted connection. It is released when the connection is dropped. A connection that this node
    /// has opened has no slot.
    slot: Option<ConnectionSlot>,
}

impl<I> Connection<I> {
    /// Creates a connection without a slot. The function [`accept`] adds the slot to accepted connections.
    pub fn with_info(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        info: I,
    ) -> Self {
        let preface_timeout = PrefaceTimeout::default();
        Self { stream: Box::new(stream), info, preface_timeout, slot: None }
    }

    /// Sets a time limit for the client to begin HTTP/2. The connection is closed if the client has not sent the
    /// complete HTTP/2 connection preface after `time`.
    #[must_use]
    pub fn expect_http2(self, time: Duration) -> Self {
        Self { preface_timeout: PrefaceTimeout::new(time), ..self }
    }

    /// Returns the information about the other end of the connection.
    pub fn info(&self) -> &I {
        &self.info
    }
}

/// The accepted connections of a port, as a stream. The port is closed when the stream is dropped.
pub struct IncomingConnections<I> {
    connections: mpsc::Receiver<Connection<I>>,
    pub(crate) accepting: AbortHandle,
}

/// Accepts the connections of `listener`. When the first byte of a connection has arrived, `handshake` prepares the
/// connection, for example with TLS. The first byte and the handshake must be complete within `timeout`.
pub fn accept<I, F>(
    listener: TcpListener,
    throttle: ConnectionThrottle,
    timeout: Duration,
    handshake: impl Fn(TcpStream, SocketAddr) -> F + Clone + Send + 'static,
) -> IncomingConnections<I>
where
    I: Send + 'static,
    F: Future<Output = io::Result<Connection<I>>> + Send,
{
    let (sender, connections) = mpsc::channel(QUEUE_LENGTH);
    let accepting = tokio::spawn(async move {
        loop {
            let (tcp, remote) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    // `accept` fails if the process has too many open files, or if the client has already disconnected.
                    // The port must stay open in both cases.
                    tracing::warn!(%error, "the port could not accept a connection");
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    continue;
                }
            };
            let Some(mut slot) = throttle.try_acquire(remote.ip()) else { continue };
            slot.wait_for_replaced().await;
            let (sender, handshake) = (sender.clone(), handshake.clone());
            tokio::spawn(async move {
                let _ = tcp.set_nodelay(true);
                let connecting = async move {
                    // The task waits for the first byte. A client that sends nothing is disconnected at the time limit.
                    match tcp.peek(&mut [0]).await? {
                        0 => Err(io::ErrorKind::UnexpectedEof.into()),
                        _ => handshake(tcp, remote).await,
                    }
                };
                let result = tokio::select! {
                    result = tokio::time::timeout(timeout, connecting) => result,
                    () = poll_fn(|cx| slot.poll_replaced(cx)) => return,
                };
                match result {
                    Ok(Ok(mut connection)) => {
                        connection.slot = Some(slot);
                        drop(sender.send(connection).await);
                    }
                    Ok(Err(error)) => {
                        tracing::debug!(%remote, %error, "closed a connection that did not start correctly");
                    }
                    Err(_) => {
                        tracing::debug!(%remote, "closed a connection that did not start in time");
                    }
                }
            });
        }
    });
    IncomingConnections { connections, accepting: accepting.abort_handle() }
}

impl<I> Drop for IncomingConnections<I> {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

impl<I> Stream for IncomingConnections<I> {
    type Item = io::Result<Connection<I>>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.connections.poll_recv(cx).map(|connection| connection.map(Ok))
    }
}

impl<I: Clone + Send + Sync + 'static> Connected for Connection<I> {
    type ConnectInfo = I;

    fn connect_info(&self) -> I {
        self.info.clone()
    }
}

impl<I: Unpin> AsyncRead for Connection<I> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { stream, preface_timeout, slot, .. } = self.get_mut();
        if slot.as_mut().is_some_and(|slot| slot.poll_replaced(cx).is_ready()) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        preface_timeout.poll_read(cx, buf, |cx, buf| Pin::new(stream).poll_read(cx, buf))
    }
}

impl<I: Unpin> AsyncWrite for Connection<I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
