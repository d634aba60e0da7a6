//! Mutual TLS between nodes.
//!
//! The authority of the cluster has signed the certificate of every node. When two nodes connect, each node checks the
//! certificate of the other node:
//!
//! - The node that opens the connection checks that the certificate is valid for the host to which it connects.
//! - The node that accepts the connection checks that the certificate is valid for the registered address of the other
//!   node. The package `cluster` contains this check.
//!
//! If `peer_tls.name` is set, both nodes check instead that the certificate is valid for this name.
//!
//! The peer port also accepts connections without a certificate, because operators can authenticate in other ways. Such
//! a connection allows only the calls for operators.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use durahub_cluster::peer::certificate::PeerCertificate;
use durahub_cluster::transport::{PeerSecurity, PeerStream};
use parking_lot::RwLock;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::certificate::Certificate;
use super::files::{self, CertificateExpiry, TlsError};
use super::{HTTP2, provider, server};

/// Certificate files of a node for the connections to other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerFiles {
    /// PEM file with the certificate of this node, followed by the certificates that signed it.
    pub cert: PathBuf,
    /// PEM file with the private key of the certificate.
    pub key: PathBuf,
    /// PEM file with the certificates of the authorities that sign the certificates of all nodes.
    pub ca: PathBuf,
    /// Name that the certificate of every node must contain. `None`: each certificate must contain the host of its
    /// node's address.
    pub name: Option<String>,
}

/// TLS configuration for the connections between nodes. A reload changes it for new connections.
pub struct PeerTls {
    files: PeerFiles,
    current: RwLock<PeerConfigs>,
}

#[derive(Clone)]
struct PeerConfigs {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    expiry: CertificateExpiry,
}

impl PeerTls {
    /// Reads the certificate files.
    ///
    /// # Errors
    /// [`TlsError`] if a file cannot be used, or if the key does not fit the certificate.
    pub fn load(files: PeerFiles) -> Result<PeerTls, TlsError> {
        let current = RwLock::new(read(&files)?);
        Ok(PeerTls { files, current })
    }

    /// True if the certificates of all nodes must contain the same name.
    pub fn has_shared_name(&self) -> bool {
        self.files.name.is_some()
    }

    /// Times at which the certificates in use expire.
    pub fn expiry(&self) -> CertificateExpiry {
        self.current.read().expiry
    }

    /// Reads the certificate files again, and uses them for new connections.
    ///
    /// # Errors
    /// [`TlsError`] if a file cannot be used. Then the old configuration stays in use.
    pub fn reload(&self) -> Result<(), TlsError> {
        let configs = read(&self.files)?;
        *self.current.write() = configs;
        Ok(())
    }
}

fn read(files: &PeerFiles) -> Result<PeerConfigs, TlsError> {
    let identity = files::identity(&files.cert, &files.key, Some(&files.ca))?;
    let configs = || -> anyhow::Result<PeerConfigs> {
        let mut client = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(
                identity.client_roots.clone().unwrap_or_else(RootCertStore::empty),
            )
            .with_client_auth_cert(identity.chain.clone(), identity.key.clone_key())?;
        client.alpn_protocols = vec![HTTP2.to_vec()];
        let expiry = identity.expiry;
        let server = server::config(identity, HTTP2)?;
        Ok(PeerConfigs { client: Arc::new(client), server: Arc::new(server), expiry })
    };
    configs().map_err(|error| TlsError::new(&files.cert, error))
}

/// A node's certificate, and the name that the certificates of all nodes must contain (`peer_tls.name`).
struct SharedNameCertificate(Certificate, String);

impl PeerCertificate for SharedNameCertificate {
    fn names(&self) -> &[String] {
        self.0.names()
    }

    fn is_for(&self, _: &str) -> bool {
        self.0.is_for(&self.1)
    }
}

#[tonic::async_trait]
impl PeerSecurity for PeerTls {
    async fn connect(&self, tcp: TcpStream, host: &str) -> io::Result<PeerStream> {
        let host = files::without_brackets(host);
        let name = self.files.name.as_deref().unwrap_or(host).to_owned();
        let name = ServerName::try_from(name).map_err(io::Error::other)?;
        let connector = TlsConnector::from(self.current.read().client.clone());
        Ok(PeerStream::new(connector.connect(name, tcp).await?))
    }

    async fn accept(&self, tcp: TcpStream) -> io::Result<PeerStream> {
        let acceptor = TlsAcceptor::from(self.current.read().server.clone());
        let stream = acceptor.accept(tcp).await?;
        let presented = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let presented =
            presented.map(Certificate::new).map(|certificate| -> Arc<dyn PeerCertificate> {
                match &self.files.name {
                    Some(name) => Arc::new(SharedNameCertificate(certificate, name.clone())),
                    None => Arc::new(certificate),
                }
            });
        Ok(PeerStream::with_certificate(stream, presented))
    }
}
