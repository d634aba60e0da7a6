//! Arguments for TLS and authentication. All commands that connect to a server have them.

use std::path::PathBuf;

use anyhow::{Context as _, anyhow, bail};
use clap::Args;
use durahub_base::input::file;
use durahub_base::tls::{ClientFiles, ClientTls, Dialer, HTTP1, HTTP2};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Uri;

/// Arguments for TLS and authentication.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Server")]
pub struct ClientArgs {
    /// Token for authentication. If other users of this machine must not see the token, use --token-file or the
    /// variable DURAHUB_TOKEN.
    #[arg(long, global = true, env = "DURAHUB_TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// File that contains the token for authentication.
    #[arg(long, global = true, value_name = "FILE", env = "DURAHUB_TOKEN_FILE")]
    token_file: Option<PathBuf>,
    /// CA certificates for the connection to the server (PEM). Set it if the server uses a private CA. Default: the CAs
    /// that this machine trusts.
    #[arg(long, global = true, value_name = "FILE", env = "DURAHUB_CA_FILE")]
    ca_file: Option<PathBuf>,
    /// Client certificate for authentication (PEM). Set it together with --key-file.
    #[arg(long, global = true, value_name = "FILE", env = "DURAHUB_CERT_FILE")]
    cert_file: Option<PathBuf>,
    /// Private key of --cert-file (PEM).
    #[arg(long, global = true, value_name = "FILE", env = "DURAHUB_KEY_FILE")]
    key_file: Option<PathBuf>,
}

impl ClientArgs {
    /// Creates a [`Dialer`] for gRPC connections.
    pub fn grpc_dialer(&self, url: &Uri) -> anyhow::Result<Dialer> {
        self.tls(url, HTTP2).map(Dialer)
    }

    pub(crate) fn has_credential(&self) -> bool {
        self.token.is_some() || self.token_file.is_some() || self.cert_file.is_some()
    }

    /// Creates a client for the HTTP port.
    pub(crate) fn http_client(&self, url: &Uri) -> anyhow::Result<reqwest::Client> {
        Ok(self.tls(url, HTTP1)?.http_client_builder().no_proxy().build()?)
    }

    fn tls(&self, url: &Uri, protocol: &[u8]) -> anyhow::Result<ClientTls> {
        let identity = match (&self.cert_file, &self.key_file) {
            (Some(cert), Some(key)) => Some((cert.clone(), key.clone())),
            (None, None) => None,
            _ => bail!("--cert-file and --key-file must be set together"),
        };
        let files = ClientFiles { ca: self.ca_file.clone(), identity };
        Ok(ClientTls::load_for(url, &files, protocol)?)
    }

    /// Returns the value of the `authorization` header, or `None` without a token.
    pub(crate) fn authorization(&self) -> anyhow::Result<Option<MetadataValue<Ascii>>> {
        let token = match (&self.token, &self.token_file) {
            (Some(token), _) => token.clone(),
            (None, Some(path)) => file::read(path)
                .map_err(|problem| anyhow!("--token-file {} {problem}", path.display()))?,
            (None, None) => return Ok(None),
        };
        let value = format!("Bearer {}", file::token(&token)).parse::<MetadataValue<Ascii>>();
        let mut value = value
            .context("the token contains invalid characters; check --token or --token-file")?;
        value.set_sensitive(true);
        Ok(Some(value))
    }
}
