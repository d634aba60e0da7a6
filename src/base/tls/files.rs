//! Reads certificates and private keys from PEM files. Errors name the file and the expected content.

use std::path::Path;

use rustls::RootCertStore;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::certificate;

/// TLS cannot be set up. The message contains one sentence for each file that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(pub(super) String);

impl TlsError {
    pub(super) fn new(path: &Path, text: impl std::fmt::Display) -> TlsError {
        TlsError(format!("{}: {text}", path.display()))
    }
}

fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    let bytes = std::fs::read(path)
        .map_err(|error| TlsError::new(path, format!("cannot be read: {error}")))?;
    // Text outside of the PEM blocks can have any encoding.
    Ok(encoding_rs::UTF_8.decode(&bytes).0.as_bytes().to_vec())
}

/// Reads the certificates of a file, in their order. A file without certificates is an error.
pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let pem = read(path)?;
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    let certificates =
        certificates.map_err(|error| TlsError::new(path, format!("is not a PEM file: {error}")))?;
    if certificates.is_empty() {
        return Err(TlsError::new(
            path,
            "contains no certificate (PEM block BEGIN CERTIFICATE, in UTF-8)",
        ));
    }
    Ok(certificates)
}

/// Reads the private key of a file. The errors contain nothing from the file, because it is secret.
pub(super) fn key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(&read(path)?).map_err(|_| {
        TlsError::new(path, "contains no private key (PEM block BEGIN PRIVATE KEY, in UTF-8)")
    })
}

/// Reads the certificates of a file as trusted authorities.
pub(super) fn roots(path: &Path) -> Result<RootCertStore, TlsError> {
    Ok(authorities(path)?.0)
}

/// Reads the certificates of a file as trusted authorities. Also returns the time at which the first one expires.
fn authorities(path: &Path) -> Result<(RootCertStore, Option<u64>), TlsError> {
    let certificates = certificates(path)?;
    let expiry = first_expiry(&certificates);
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        roots.add(certificate).map_err(|error| TlsError::new(path, error))?;
    }
    Ok((roots, expiry))
}

fn first_expiry(certificates: &[CertificateDer<'_>]) -> Option<u64> {
    certificates.iter().filter_map(certificate::expiry).min()
}

/// Times at which the certificates of a port expire, in seconds since the Unix epoch. If a file contains several
/// certificates, the first one to expire counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CertificateExpiry {
    /// Expiry of the certificate that the port presents, and of the certificates that signed it.
    pub own: Option<u64>,
    /// Expiry of the authorities that the port trusts. `None` if it trusts none.
    pub authorities: Option<u64>,
}

/// Certificate and private key of a port, and the authorities that sign the certificates of its clients.
pub(super) struct Identity {
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) key: PrivateKeyDer<'static>,
    pub(super) client_roots: Option<RootCertStore>,
    pub(super) expiry: CertificateExpiry,
}

/// Reads the files of a port. An error contains one sentence for each file that cannot be used.
pub(super) fn identity(
    cert: &Path,
    key_file: &Path,
    client_ca: Option<&Path>,
) -> Result<Identity, TlsError> {
    match (certificates(cert), key(key_file), client_ca.map(authorities).transpose()) {
        (Ok(chain), Ok(key), Ok(authorities)) => {
            let (client_roots, authorities) = authorities.unzip();
            let expiry =
                CertificateExpiry { own: first_expiry(&chain), authorities: authorities.flatten() };
            Ok(Identity { chain, key, client_roots, expiry })
        }
        (chain, key, roots) => {
            let errors = [chain.err(), key.err(), roots.err()].into_iter().flatten();
            Err(TlsError(errors.map(|TlsError(text)| text).collect::<Vec<_>>().join("; ")))
        }
    }
}

/// Returns the host of a URL or address, without the brackets around an IPv6 address.
pub(super) fn without_brackets(host: &str) -> &str {
    host.trim_start_matches('[').trim_end_matches(']')
}
