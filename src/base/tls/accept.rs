//! Accepts the connections of a port, with or without TLS.
//!
//! The first byte of a connection shows whether the client uses TLS. So one port can accept both kinds of connections
//! (R1.6, R1.22). The TLS handshake has a time limit. At a port for HTTP/2, the first bytes of the protocol must arrive
//! within a time limit of the same length.

use std::any::Any;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use durahub_cluster::net::{self, ConnectionThrottle};
use hyper::header::HeaderValue;
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use super::HTTP2;
use super::certificate::Certificate;
use super::server::ServerTls;

/// Time limit for the TLS handshake, from the moment when the connection was accepted.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The kernel probes an idle connection after this time, and then at this interval.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// The kernel closes a connection after this many unanswered probes, or if data stays unacknowledged for as long.
const PROBES: u32 = 2;
/// First byte of every TLS connection: the type of a handshake record.
const HANDSHAKE_RECORD: u8 = 0x16;

/// Which connections without TLS are accepted at a port that has a certificate (R1.22). The names of the variants are
/// the values of the setting `tls.plaintext`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum PlaintextPolicy {
    /// Connections from this machine.
    Loopback,
    /// No connections.
    Never,
    /// All connections.
    Always,
}

impl PlaintextPolicy {
    fn allows(self, from: SocketAddr) -> bool {
        match self {
            PlaintextPolicy::Never => false,
            PlaintextPolicy::Loopback => is_local(from),
            PlaintextPolicy::Always => true,
        }
    }
}

/// The sidecar of Istio passes the connections of other pods on from this loopback address.
const MESH_SIDECAR: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 6);

fn is_local(client: SocketAddr) -> bool {
    let address = client.ip().to_canonical();
    address.is_loopback() && address != MESH_SIDECAR
}

/// A connection of a client.
pub type Connection = net::Connection<ConnectionInfo>;

/// Stream of the accepted connections of a port. Dropping it closes the port.
pub type IncomingConnections = net::IncomingConnections<ConnectionInfo>;

/// Information about the client of a connection.
#[derive(Clone, Debug)]
pub struct ConnectionInfo {
    /// Address of the client.
    pub remote: SocketAddr,
    /// The certificate that the client has presented.
    pub certificate: Option<Arc<Certificate>>,
    /// State that the throttle of the gRPC port (`admission::throttle`) keeps for this connection.
    pub throttle_state: Arc<OnceLock<Arc<dyn Any + Send + Sync>>>,
    /// Whether a worker stream on this connection was refused because its task hub does not exist.
    pub worker_refused: Arc<AtomicBool>,
    /// The reason why the connection has ended. Only the gRPC port sets it.
    pub end: watch::Sender<Option<String>>,
    /// The headers `authorization` and `workerid` of the newest completion with a token that expires.
    pub newest_token: Arc<Mutex<[Option<HeaderValue>; 2]>>,
    /// Whether the newest completion was refused because of its credentials.
    pub completion_refused: Arc<AtomicBool>,
}

impl ConnectionInfo {
    pub fn new(remote: SocketAddr, certificate: Option<Arc<Certificate>>) -> Self {
        let (throttle_state, worker_refused, end, newest_token, completion_refused) =
            Default::default();
        ConnectionInfo {
            remote,
            certificate,
            throttle_state,
            worker_refused,
            end,
            newest_token,
            completion_refused,
        }
    }

    /// Whether the client runs on the machine of this node.
    pub fn is_local(&self) -> bool {
        is_local(self.remote)
    }
}

/// Accepts the connections of `listener`. Without `tls`, the port uses no TLS. With `tls`, the [`PlaintextPolicy`]
/// decides which clients may connect without TLS. `protocol` is [`HTTP2`](super::HTTP2) or [`HTTP1`](super::HTTP1).
pub fn accept(
    listener: TcpListener,
    tls: Option<(Arc<ServerTls>, PlaintextPolicy)>,
    limiter: ConnectionThrottle,
    protocol: &'static [u8],
) -> IncomingConnections {
    net::accept(listener, limiter, HANDSHAKE_TIMEOUT, move |tcp, remote| {
        let tls = tls.clone();
        async move {
            if let Err(error) = find_dead_machine(&tcp) {
                tracing::debug!(%remote, %error, "could not turn on TCP keep-alive");
            }
            let connection = complete_handshake(tcp, remote, tls).await?;
            // An HTTP/2 client must send its first bytes in time. HTTP/1 needs no timeout here, because the HTTP/1
            // server has its own timeout for request headers.
            let is_http2 = protocol == HTTP2;
            Ok(if is_http2 { connection.expect_http2(HANDSHAKE_TIMEOUT) } else { connection })
        }
    })
}

/// Lets the kernel close the connection of a dead machine within about 30 s (R1.31). The kernel of a live machine
/// answers even while the process is busy.
fn find_dead_machine(tcp: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(tcp);
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(PROBE_INTERVAL * PROBES))?;
    let probes = TcpKeepalive::new().with_time(PROBE_INTERVAL).with_interval(PROBE_INTERVAL);
    socket.set_tcp_keepalive(&probes.with_retries(PROBES))
}

async fn complete_handshake(
    tcp: TcpStream,
    remote: SocketAddr,
    tls: Option<(Arc<ServerTls>, PlaintextPolicy)>,
) -> io::Result<Connection> {
    let info = |certificate| ConnectionInfo::new(remote, certificate);
    let Some((tls, plaintext)) = tls else { return Ok(Connection::with_info(tcp, info(None))) };
    let mut first = [0];
    tcp.peek(&mut first).await?;
    if first[0] != HANDSHAKE_RECORD {
        return match plaintext.allows(remote) {
            true => Ok(Connection::with_info(tcp, info(None))),
            false => Err(io::Error::other(
                "the client uses no TLS, and tls.plaintext does not allow this",
            )),
        };
    }
    let stream = TlsAcceptor::from(tls.current()).accept(tcp).await?;
    let presented = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let certificate = presented.map(|der| Arc::new(Certificate::new(der)));
    Ok(Connection::with_info(stream, info(certificate)))
}
