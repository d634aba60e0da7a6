//! TLS for outgoing connections, except those to other nodes.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::codegen::{Service, http};

use super::files::{self, TlsError};
use super::provider;

/// Certificate files of a TLS client.
#[derive(Clone, Debug, Default)]
pub struct ClientFiles {
    /// PEM file with the certificates of the authorities that the client trusts. `None`: the authorities that this
    /// machine trusts.
    pub ca: Option<PathBuf>,
    /// PEM files with the client's certificate and its private key. `None`: the client presents no certificate.
    pub identity: Option<(PathBuf, PathBuf)>,
}

/// TLS configuration of a client. Clones share it.
#[derive(Clone)]
pub struct ClientTls(Arc<ClientConfig>);

impl ClientTls {
    /// Reads the certificate files. `protocol` is [`HTTP2`](super::HTTP2) or [`HTTP1`](super::HTTP1).
    ///
    /// # Errors
    /// [`TlsError`] if a file cannot be used.
    pub fn load(client: &ClientFiles, protocol: &[u8]) -> Result<ClientTls, TlsError> {
        ClientTls::load_with(client, protocol, roots_of_machine)
    }

    /// Like [`ClientTls::load`], for a client of one URL. Reading the authorities of the machine is slow, and only `https`
    /// needs them.
    pub fn load_for(
        url: &http::Uri,
        client: &ClientFiles,
        protocol: &[u8],
    ) -> Result<ClientTls, TlsError> {
        let is_https = url.scheme_str() == Some("https");
        ClientTls::load_with(
            client,
            protocol,
            if is_https { roots_of_machine } else { RootCertStore::empty },
        )
    }

    fn load_with(
        client: &ClientFiles,
        protocol: &[u8],
        default_roots: fn() -> RootCertStore,
    ) -> Result<ClientTls, TlsError> {
        let roots = match &client.ca {
            Some(path) => files::roots(path)?,
            None => default_roots(),
        };
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| TlsError(error.to_string()))?
            .with_root_certificates(roots);
        let mut config = match &client.identity {
            None => builder.with_no_client_auth(),
            Some((cert, key)) => builder
                .with_client_auth_cert(files::certificates(cert)?, files::key(key)?)
                .map_err(|error| TlsError::new(cert, error))?,
        };
        config.alpn_protocols = vec![protocol.to_vec()];
        Ok(ClientTls(Arc::new(config)))
    }

    /// Prepares an HTTP client that follows no redirects.
    pub fn http_client_builder(&self) -> reqwest::ClientBuilder {
        reqwest::Client::builder()
            .tls_backend_preconfigured(ClientConfig::clone(&self.0))
            .user_agent(concat!("durahub/", env!("CARGO_PKG_VERSION")))
            .redirect(reqwest::redirect::Policy::none())
    }

    async fn connect(&self, tcp: TcpStream, host: &str) -> io::Result<Box<dyn ByteStream>> {
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let stream = TlsConnector::from(self.0.clone()).connect(name, tcp).await?;
        Ok(Box::new(stream))
    }
}

fn roots_of_machine() -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
}

/// A connection with or without TLS.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// Opens connections to the servers of URLs: with TLS for `https`, otherwise without.
#[derive(Clone)]
pub struct Dialer(pub ClientTls);

impl Dialer {
    /// Opens a connection to the server of a URL.
    ///
    /// # Errors
    /// If the server cannot be reached, or if its certificate is not valid for the URL.
    pub(crate) async fn open(&self, url: &http::Uri) -> io::Result<Box<dyn ByteStream>> {
        let is_https = url.scheme_str() == Some("https");
        let host = url.host().ok_or_else(|| io::Error::other("the URL contains no host"))?;
        let host = files::without_brackets(host);
        let port = url.port_u16().unwrap_or(if is_https { 443 } else { 80 });
        let tcp = TcpStream::connect((host, port)).await?;
        tcp.set_nodelay(true)?;
        if is_https { self.0.connect(tcp, host).await } else { Ok(Box::new(tcp)) }
    }
}

impl Service<http::Uri> for Dialer {
    type Response = TokioIo<Box<dyn ByteStream>>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: http::Uri) -> Self::Future {
        let dialer = self.clone();
        Box::pin(async move { dialer.open(&url).await.map(TokioIo::new) })
    }
}
