//! TLS for all connections, with the library rustls.
//!
//! Certificates can be replaced while the node runs. A reload changes the configuration for new connections; open
//! connections stay open. If a new file cannot be used, the old configuration stays in use.
//!
//! - [`files`]: reads certificates and keys from PEM files
//! - [`certificate`]: names and expiry time of a certificate
//! - [`server`]: configuration of the gRPC port and the HTTP port
//! - [`accept`](mod@accept): accepts connections with or without TLS
//! - [`client`]: outgoing connections, except those to other nodes
//! - [`peer`]: connections between nodes

mod accept;
mod certificate;
mod client;
mod files;
mod peer;
mod server;

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

pub use accept::{Connection, ConnectionInfo, IncomingConnections, PlaintextPolicy, accept};
pub use certificate::Certificate;
pub use client::{ClientFiles, ClientTls, Dialer};
pub use peer::{PeerFiles, PeerTls};
pub use server::{ServerFiles, ServerTls};

/// The cryptography library for all connections. The code selects it explicitly. Otherwise the selection of rustls
/// would depend on the enabled features of all packages.
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Name of the gRPC port's protocol in the TLS handshake (ALPN).
pub const HTTP2: &[u8] = b"h2";
/// Name of the HTTP port's protocol in the TLS handshake (ALPN).
pub const HTTP1: &[u8] = b"http/1.1";
