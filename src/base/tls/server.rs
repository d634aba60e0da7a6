//! TLS configuration of the gRPC port and the HTTP port.

use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::RwLock;
use rustls::ServerConfig;
use rustls::server::WebPkiClientVerifier;

use super::files::{self, CertificateExpiry, Identity, TlsError};
use super::provider;

/// Certificate files of a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerFiles {
    /// PEM file with the certificate, followed by the certificates that signed it.
    pub cert: PathBuf,
    /// PEM file with the private key of the certificate.
    pub key: PathBuf,
    /// PEM file with the certificates of the authorities that sign client certificates. `None`: the port does not ask
    /// clients for certificates.
    pub client_ca: Option<PathBuf>,
}

/// TLS configuration of a port. A reload changes it for new connections.
pub struct ServerTls {
    files: ServerFiles,
    protocol: &'static [u8],
    current: RwLock<(Arc<ServerConfig>, CertificateExpiry)>,
}

impl ServerTls {
    /// Reads the certificate files. `protocol` is [`HTTP2`](super::HTTP2) or [`HTTP1`](super::HTTP1).
    ///
    /// # Errors
    /// [`TlsError`] if a file cannot be used, or if the key does not fit the certificate.
    pub fn load(files: ServerFiles, protocol: &'static [u8]) -> Result<ServerTls, TlsError> {
        let current = RwLock::new(read(&files, protocol)?);
        Ok(ServerTls { files, protocol, current })
    }

    /// Reads the certificate files again, and uses them for new connections.
    ///
    /// # Errors
    /// [`TlsError`] if a file cannot be used. Then the old configuration stays in use.
    pub fn reload(&self) -> Result<(), TlsError> {
        let current = read(&self.files, self.protocol)?;
        *self.current.write() = current;
        Ok(())
    }

    /// Times at which the certificates in use expire.
    pub fn expiry(&self) -> CertificateExpiry {
        self.current.read().1
    }

    /// The configuration for the next connection.
    pub(super) fn current(&self) -> Arc<ServerConfig> {
        self.current.read().0.clone()
    }
}

fn read(
    files: &ServerFiles,
    protocol: &[u8],
) -> Result<(Arc<ServerConfig>, CertificateExpiry), TlsError> {
    let identity = files::identity(&files.cert, &files.key, files.client_ca.as_deref())?;
    let expiry = identity.expiry;
    let config = config(identity, protocol).map_err(|error| TlsError::new(&files.cert, error))?;
    Ok((Arc::new(config), expiry))
}

/// Creates the TLS configuration of a port. If the port has authorities for client certificates, it asks each client
/// for a certificate. It also accepts clients without a certificate.
pub(super) fn config(identity: Identity, protocol: &[u8]) -> Result<ServerConfig, anyhow::Error> {
    let versions =
        ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    let clients = match identity.client_roots {
        None => versions.with_no_client_auth(),
        Some(roots) => versions.with_client_cert_verifier(
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider())
                .allow_unauthenticated()
                .build()?,
        ),
    };
    let mut config = clients.with_single_cert(identity.chain, identity.key)?;
    config.alpn_protocols = vec![protocol.to_vec()];
    Ok(config)
}
