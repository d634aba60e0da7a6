//! Reads the names and the expiry time of a certificate. The TLS library verifies the signature.

use std::time::UNIX_EPOCH;

use durahub_cluster::peer::certificate::PeerCertificate;
use rustls_pki_types::{CertificateDer, ServerName};
use webpki::EndEntityCert;

use super::files::without_brackets;

/// A certificate with a verified signature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    der: CertificateDer<'static>,
    names: Vec<String>,
}

impl Certificate {
    /// Reads the names in a certificate. A certificate that cannot be parsed has no names.
    pub(super) fn new(der: &CertificateDer<'_>) -> Certificate {
        let names = EndEntityCert::try_from(der).map(|certificate| {
            let uris = certificate.valid_uri_names().map(str::to_owned);
            let hosts = certificate.valid_dns_names().map(str::to_owned);
            uris.chain(hosts).chain(common_name(certificate.subject())).collect()
        });
        Certificate { der: der.clone().into_owned(), names: names.unwrap_or_default() }
    }

    /// Names in the certificate: first the URIs (such as a SPIFFE id), then the host names, then the common name.
    #[must_use]
    pub fn names(&self) -> &[String] {
        &self.names
    }
}

impl PeerCertificate for Certificate {
    fn names(&self) -> &[String] {
        &self.names
    }

    fn is_for(&self, host: &str) -> bool {
        let Ok(certificate) = EndEntityCert::try_from(&self.der) else { return false };
        let name = ServerName::try_from(without_brackets(host));
        name.is_ok_and(|name| certificate.verify_is_valid_for_subject_name(&name).is_ok())
    }
}

/// Returns the time at which a certificate expires, in seconds since the Unix epoch. `None` if the certificate cannot
/// be parsed.
pub(super) fn expiry(certificate: &CertificateDer<'_>) -> Option<u64> {
    /// DER tag of the optional version field of a certificate.
    const VERSION: u8 = 0xa0;
    const UTC_TIME: u8 = 0x17;
    const GENERALIZED_TIME: u8 = 0x18;
    let (_, signed, _) = value(certificate)?;
    let (_, mut fields, _) = value(signed)?;
    if fields.first() == Some(&VERSION) {
        fields = value(fields)?.2;
    }
    // The fields before the validity: serial number, signature algorithm, issuer.
    for _ in 0..3 {
        fields = value(fields)?.2;
    }
    let (_, validity, _) = value(fields)?;
    let (_, _, not_after) = value(validity)?;
    let (tag, text, _) = value(not_after)?;
    // The text is YYMMDDHHMMSSZ or YYYYMMDDHHMMSSZ. Two digits of a year mean 1950 to 2049.
    let text = std::str::from_utf8(text).ok().filter(|text| text.is_ascii())?;
    let text = match tag {
        UTC_TIME if text < "5" => format!("20{text}"),
        UTC_TIME => format!("19{text}"),
        GENERALIZED_TIME => text.to_owned(),
        _ => return None,
    };
    let part = |range| text.get(range);
    let (year, month, day) = (part(0..4)?, part(4..6)?, part(6..8)?);
    let (hour, minute, second) = (part(8..10)?, part(10..12)?, part(12..14)?);
    let text = format!("{year}-{month}-{day}T{hour}:{minute}:{second}Z");
    let time = humantime::parse_rfc3339(&text).ok()?;
    time.duration_since(UNIX_EPOCH).ok().map(|time| time.as_secs())
}

/// Finds the common name (object identifier 2.5.4.3) in the subject of a certificate. The subject is a DER list of
/// sets. Each set contains a pair of a type and a text.
fn common_name(subject: &[u8]) -> Option<String> {
    const SEQUENCE: u8 = 0x30;
    const SET: u8 = 0x31;
    const TYPE: u8 = 0x06;
    const COMMON_NAME: [u8; 3] = [0x55, 0x04, 0x03];
    // DER tags of the text types UTF8String, PrintableString and IA5String.
    const TEXTS: [u8; 3] = [0x0c, 0x13, 0x16];
    let mut sets = subject;
    while let Some((SET, set, rest)) = value(sets) {
        sets = rest;
        let Some((SEQUENCE, pair, _)) = value(set) else { continue };
        let Some((TYPE, kind, text)) = value(pair) else { continue };
        let Some((tag, text, _)) = value(text) else { continue };
        if kind == COMMON_NAME && TEXTS.contains(&tag) {
            return String::from_utf8(text.to_vec()).ok().filter(|name| !name.is_empty());
        }
    }
    None
}

/// Reads the first DER value. Returns its tag, its content, and the remaining bytes.
fn value(der: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&tag, rest) = der.split_first()?;
    let (&first, rest) = rest.split_first()?;
    let (length, rest) = match first {
        0..=0x7f => (usize::from(first), rest),
        0x81 => (usize::from(*rest.first()?), &rest[1..]),
        0x82 => (usize::from(u16::from_be_bytes([*rest.first()?, *rest.get(1)?])), &rest[2..]),
        _ => return None,
    };
    Some((tag, rest.get(..length)?, rest.get(length..)?))
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair, SanType};

    use super::*;

    #[test]
    fn names_are_uris_then_hosts_then_the_common_name() {
        let mut params =
            CertificateParams::new(vec!["a.example".into(), "10.0.0.7".into()]).unwrap();
        let uri = "spiffe://corp/worker".try_into().unwrap();
        params.subject_alt_names.push(SanType::URI(uri));
        params.distinguished_name.push(DnType::OrganizationName, "corp");
        params.distinguished_name.push(DnType::CommonName, "x".repeat(200));
        let signed = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let certificate = Certificate::new(signed.der());
        assert_eq!(
            certificate.names(),
            ["spiffe://corp/worker".to_owned(), "a.example".to_owned(), "x".repeat(200)]
        );
        for (host, is_valid) in
            [("a.example", true), ("10.0.0.7", true), ("b.example", false), ("10.0.0.8", false)]
        {
            assert_eq!(certificate.is_for(host), is_valid, "{host}");
        }
        let broken = Certificate::new(&CertificateDer::from(vec![1, 2, 3]));
        assert!(broken.names().is_empty() && !broken.is_for("a.example"));
    }

    #[test]
    fn expiry_is_read_in_both_formats_of_a_time() {
        // The days from 1970-01-01 to the first of January of each year.
        for (year, days) in [(1999, 10_592), (2049, 28_855), (2050, 29_220), (9999, 2_932_532)] {
            let mut params = CertificateParams::new(Vec::new()).unwrap();
            params.not_before = rcgen::date_time_ymd(1990, 1, 1);
            params.not_after = rcgen::date_time_ymd(year, 1, 1);
            let signed = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            assert_eq!(expiry(signed.der()), Some(days * 24 * 3600), "{year}");
        }
        assert_eq!(expiry(&CertificateDer::from(vec![1, 2, 3])), None);
    }
}
