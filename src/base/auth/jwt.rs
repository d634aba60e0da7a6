//! Checks JSON Web Tokens: signature, issuer, audience and validity period.
//!
//! The issuer of the tokens replaces its keys from time to time. It first publishes a new key, and later signs new
//! tokens with this key. When the last token that was signed with the old key has expired, the issuer removes this key.
//!
//! If a token names an unknown key, the server downloads the keys at once. There is at most one download in five
//! seconds, so that invalid tokens cannot cause many downloads.

use std::path::PathBuf;
use std::time::Duration;

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{Jwk, JwkSet, PublicKeyUse};
use jsonwebtoken::{DecodingKey, Validation, decode, decode_header};
use serde_json::{Map, Value};

use super::identity::Unauthenticated;
use super::signatures;

/// Maximum size of a token, in bytes.
const MAX_TOKEN_BYTES: usize = 16 << 10;

/// Rules for valid tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtSettings {
    /// Source of the issuer's public keys.
    pub keys: KeySource,
    /// Issuer that every token must name.
    pub issuer: String,
    /// Accepted audiences. Every token must name at least one of them.
    pub audience: Vec<String>,
    /// Accepted difference between the clocks of the issuer and this server.
    pub clock_skew: Duration,
    /// Claims that can contain the name of the caller, comma separated. The first one that a token has counts.
    pub name_claim: String,
}

/// Source of the issuer's public keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeySource {
    /// A file with a JSON Web Key Set.
    File(PathBuf),
    /// A URL that returns a JSON Web Key Set.
    Url {
        /// The URL.
        url: String,
        /// PEM file with the CA certificates for the server of the URL. `None`: the CA certificates of the operating
        /// system.
        ca: Option<PathBuf>,
        /// Time between two downloads.
        refresh: Duration,
    },
}

/// Content of a valid token.
pub struct ValidToken {
    pub(crate) name: String,
    pub(crate) claims: Map<String, Value>,
    /// Expiry time with the clock skew added, in nanoseconds since the Unix epoch.
    pub(crate) expires: i64,
}

/// The issuer's public keys for signatures.
#[derive(Clone, Debug)]
pub struct KeySet(JwkSet);

impl KeySet {
    /// Reads a JSON Web Key Set. Secret keys, keys for encryption and keys of unsupported types are ignored.
    pub fn parse(text: &[u8]) -> Result<KeySet, String> {
        let set: Value =
            serde_json::from_slice(text).map_err(|error| format!("is not JSON: {error}"))?;
        let Some(entries) = set.get("keys").and_then(Value::as_array) else {
            return Err("is not a JSON Web Key Set: it has no list `keys`".into());
        };
        let keys =
            entries.iter().filter_map(|entry| serde_json::from_value::<Jwk>(entry.clone()).ok());
        let can_verify = |key: &Jwk| {
            let used = key.common.public_key_use.as_ref();
            used.is_none_or(|used| *used == PublicKeyUse::Signature)
                && !is_secret(key)
                && DecodingKey::from_jwk(key).is_ok()
        };
        let keys: Vec<Jwk> = keys.filter(can_verify).collect();
        if keys.is_empty() {
            return Err("holds no public key that can check a signature".into());
        }
        Ok(KeySet(JwkSet { keys }))
    }

    /// Keys that may have signed a token: the key that the token names, or all keys if it names none.
    fn candidates<'k>(&'k self, key_id: Option<&'k str>) -> impl Iterator<Item = &'k Jwk> {
        self.0.keys.iter().filter(move |key| match key_id {
            Some(key_id) => key.common.key_id.as_deref() == Some(key_id),
            None => true,
        })
    }
}

fn is_secret(key: &Jwk) -> bool {
    matches!(key.algorithm, jsonwebtoken::jwk::AlgorithmParameters::OctetKey(_))
}

/// Whether an expired token is refused.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Expiry {
    Checked,
    /// The call is open already, and its token was valid at its beginning.
    Ignored,
}

/// Checks a token and returns its content.
pub fn check(
    token: &str,
    keys: &KeySet,
    settings: &JwtSettings,
    expiry: Expiry,
) -> Result<ValidToken, Unauthenticated> {
    let wrong = |text: &str| Unauthenticated::Invalid(text.to_owned());
    if token.len() > MAX_TOKEN_BYTES {
        return Err(wrong("the token is too long"));
    }
    let header =
        decode_header(token).map_err(|_| wrong("the token is not a signed JSON Web Token"))?;
    if !signatures::is_supported(header.alg) {
        return Err(wrong("this server does not support the signature algorithm of the token"));
    }
    let mut validation = Validation::new(header.alg);
    validation.leeway = settings.clock_skew.as_secs();
    validation.validate_nbf = true;
    validation.validate_exp = expiry == Expiry::Checked;
    validation.set_issuer(&[&settings.issuer]);
    validation.set_audience(&settings.audience);
    validation.set_required_spec_claims(&["exp", "iss", "aud"]);
    let mut last_error = Unauthenticated::UnknownKey;
    for key in keys.candidates(header.kid.as_deref()) {
        // A key may be restricted to one algorithm. The library has different enums for the algorithms of keys and of
        // tokens, so their names are compared.
        let key_algorithm = key.common.key_algorithm.map(|algorithm| format!("{algorithm:?}"));
        let is_usable = key_algorithm.is_none_or(|name| name == format!("{:?}", header.alg));
        if !is_usable {
            continue;
        }
        let Ok(decoding_key) = DecodingKey::from_jwk(key) else { continue };
        match decode::<Map<String, Value>>(token, &decoding_key, &validation) {
            Ok(data) => return claims(data.claims, settings),
            Err(error) => last_error = wrong(reason(error.kind())),
        }
    }
    Err(last_error)
}

fn claims(
    mut claims: Map<String, Value>,
    settings: &JwtSettings,
) -> Result<ValidToken, Unauthenticated> {
    // At many issuers, users can enter any address. Cognito sends the mark as a text.
    if claims.get("email_verified").is_some_and(|mark| *mark == false || mark == "false") {
        claims.remove("email");
    }
    let mut names =
        settings.name_claim.split(',').filter_map(|claim| claims.get(claim.trim())?.as_str());
    let Some(name) = names.find(|name| !name.is_empty()).map(str::to_owned) else {
        let text = format!(
            "the token has no claim {} with the name of its holder; an unverified email does not count",
            settings.name_claim
        );
        return Err(Unauthenticated::Invalid(text));
    };
    let ends = claims.get("exp").and_then(Value::as_f64).unwrap_or_default()
        + settings.clock_skew.as_secs_f64();
    // The limit of 9e9 seconds (the year 2255) keeps the nanoseconds within an `i64`.
    let ends = (ends.min(9.0e9) * 1e9) as i64;
    Ok(ValidToken { name, claims, expires: ends })
}

fn reason(kind: &ErrorKind) -> &'static str {
    match kind {
        ErrorKind::ExpiredSignature => "the token has expired",
        ErrorKind::ImmatureSignature => "the token is not valid yet",
        ErrorKind::InvalidIssuer => "the token is from another issuer",
        ErrorKind::InvalidAudience => "the token is for another audience",
        ErrorKind::MissingRequiredClaim(_) => "the token lacks one of the claims exp, iss and aud",
        ErrorKind::InvalidSignature => "the signature of the token is wrong",
        _ => "the token is not a valid JSON Web Token",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keys and tokens that were made with Python's `cryptography`, so that the tests use tokens of an independent
    /// implementation. The private keys were deleted. The tokens expire in 2100.
    const VECTORS: &str = include_str!("jwt_vectors.json");

    fn settings() -> JwtSettings {
        JwtSettings {
            keys: KeySource::File("unused".into()),
            issuer: "https://issuer".into(),
            audience: vec!["other-server".into(), "durahub".into()],
            clock_skew: Duration::from_secs(60),
            name_claim: "sub".into(),
        }
    }

    #[test]
    fn valid_tokens_are_accepted_and_invalid_tokens_are_rejected() {
        signatures::install();
        let vectors: Value = serde_json::from_str(VECTORS).unwrap();
        let keys = KeySet::parse(VECTORS.as_bytes()).unwrap();
        let tokens = |kind: &str| vectors[kind].as_object().unwrap().clone();
        for (name, token) in tokens("good") {
            let claims = check(token.as_str().unwrap(), &keys, &settings(), Expiry::Checked);
            let claims = claims.unwrap_or_else(|error| panic!("{name}: {error}"));
            assert_eq!((claims.name.as_str(), claims.expires), ("ci", 4_102_444_860_000_000_000));
        }
        for (name, token) in tokens("bad") {
            assert!(
                check(token.as_str().unwrap(), &keys, &settings(), Expiry::Checked).is_err(),
                "{name}"
            );
        }
        assert_eq!((tokens("good").len(), tokens("bad").len()), (10, 13));
    }

    #[test]
    fn an_unknown_key_has_an_error_of_its_own() {
        signatures::install();
        let mut vectors: Value = serde_json::from_str(VECTORS).unwrap();
        let token = vectors["good"]["ES256"].as_str().unwrap().to_owned();
        vectors["keys"].as_array_mut().unwrap().retain(|key| key["kid"] != "p256");
        let keys = KeySet::parse(vectors.to_string().as_bytes()).unwrap();
        assert_eq!(
            check(&token, &keys, &settings(), Expiry::Checked).err(),
            Some(Unauthenticated::UnknownKey)
        );
    }

    #[test]
    fn a_key_set_needs_a_public_key_for_signatures() {
        for bad in [
            "",
            "[]",
            "{}",
            r#"{"keys":[]}"#,
            r#"{"keys":[{"kty":"oct","k":"c2VjcmV0","kid":"a"}]}"#,
            r#"{"keys":[{"kty":"RSA","use":"enc","n":"AQAB","e":"AQAB"}]}"#,
            r#"{"keys":[{"kty":"something new"}]}"#,
        ] {
            assert!(KeySet::parse(bad.as_bytes()).is_err(), "{bad}");
        }
    }
}
