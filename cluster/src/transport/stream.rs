//! Opens and secures the TCP connections between nodes. The application can provide its own [`PeerSecurity`], for
//! example with TLS.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tonic::codegen::{Service, http};

use crate::net::Connection;
use crate::peer::certificate::{PeerCertificate, PeerInfo};

/// A connection between two nodes. The accepting node can read the certificate of the other node from it.
pub type PeerStream = Connection<PeerInfo>;

impl PeerStream {
    /// Creates a connection without a certificate of the other end. Use this function for unencrypted connections, and
    /// for the client side of TLS connections.
    pub fn new(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Self {
        Self::with_info(stream, PeerInfo::default())
    }

    /// Creates the server side of a connection between nodes that must present a certificate. `certificate` is `None`
    /// if the client has presented none.
    pub fn with_certificate(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        certificate: Option<Arc<dyn PeerCertificate>>,
    ) -> Self {
        Self::with_info(stream, PeerInfo { certificate_required: true, certificate })
    }
}

/// Secures the connections between nodes, for example with TLS.
#[tonic::async_trait]
pub trait PeerSecurity: Send + Sync + 'static {
    /// Secures the client side of a new TCP connection to `host`.
    async fn connect(&self, tcp: TcpStream, host: &str) -> io::Result<PeerStream>;

    /// Secures the server side of a new TCP connection.
    async fn accept(&self, tcp: TcpStream) -> io::Result<PeerStream>;
}

/// Connects nodes without encryption and without certificates. Use it only in networks that nobody else can access.
#[derive(Clone, Copy, Debug, Default)]
pub struct Unencrypted;

#[tonic::async_trait]
impl PeerSecurity for Unencrypted {
    async fn connect(&self, tcp: TcpStream, _: &str) -> io::Result<PeerStream> {
        Ok(PeerStream::new(tcp))
    }

    async fn accept(&self, tcp: TcpStream) -> io::Result<PeerStream> {
        Ok(PeerStream::new(tcp))
    }
}

/// Marks an error as a failure of the TCP connection, so that [`is_tcp_error`] recognizes it. The text stays the same.
fn tcp_error(error: io::Error) -> io::Error {
    io::Error::new(io::ErrorKind::HostUnreachable, error)
}

/// Whether an error means that no TCP connection was possible: the host name is unknown, or nobody listens at the
/// address. Other errors occur later, for example during the TLS handshake.
pub(super) fn is_tcp_error(error: &(dyn Error + 'static)) -> bool {
    let is_marked = |error: &io::Error| error.kind() == io::ErrorKind::HostUnreachable;
    std::iter::successors(Some(error), |error| (*error).source())
        .any(|error| error.downcast_ref().is_some_and(is_marked))
}

/// Opens TCP connections to one node. The host name is resolved for each connection, because the IP address may change.
#[derive(Clone)]
pub(super) struct Dialer {
    pub(super) security: Arc<dyn PeerSecurity>,
    pub(super) address: String,
}

impl Service<http::Uri> for Dialer {
    type Response = TokioIo<PeerStream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<TokioIo<PeerStream>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: http::Uri) -> Self::Future {
        let dialer = self.clone();
        Box::pin(async move {
            let tcp = TcpStream::connect(&dialer.address).await.map_err(tcp_error)?;
            tcp.set_nodelay(true)?;
            let host = dialer.address.rsplit_once(':').map_or("", |(host, _)| host);
            Ok(TokioIo::new(dialer.security.connect(tcp, host).await?))
        })
    }
}
