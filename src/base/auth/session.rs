//! Sessions of the dashboard. After a single sign-on, the browser keeps a small signed token instead of the ID token.
//!
//! A session names the grant rules that the ID token has met, and not their roles. So the removal of a rule acts at once.

use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;
use serde::{Deserialize, Serialize};

use crate::input::file;

const PREFIX: &str = "durahub-session.";
const KEY_BYTES_MIN: usize = 32;

/// Settings of the sessions that follow a single sign-on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionSettings {
    /// File with the secret that all nodes share.
    pub key_file: PathBuf,
    /// Time from the login to the end of the session.
    pub time: Duration,
}

#[derive(Debug, PartialEq, Deserialize, Serialize)]
pub(super) struct Session {
    pub(super) name: String,
    /// The conditions `CLAIM:VALUE` of the rules that the ID token has met.
    pub(super) claims: Vec<String>,
    /// In nanoseconds since the Unix epoch.
    pub(super) expires: i64,
}

/// A secret can be a text or random bytes. Only a text loses its line end.
pub(super) fn read_key(path: &Path) -> Result<hmac::Key, String> {
    match std::fs::read(path)
        .map(|bytes| file::decode(&bytes).map_or(bytes, |text| text.trim().into()))
    {
        Ok(secret) if secret.len() >= KEY_BYTES_MIN => {
            Ok(hmac::Key::new(hmac::HMAC_SHA256, &secret))
        }
        Ok(_) => Err(format!(
            "needs a secret of at least {KEY_BYTES_MIN} bytes; create one with `openssl rand -hex 32`"
        )),
        Err(error) => Err(format!("cannot be read: {error}")),
    }
}

impl Session {
    pub(super) fn sign(&self, key: &hmac::Key) -> String {
        let content =
            PREFIX.to_owned() + &URL_SAFE_NO_PAD.encode(serde_json::json!(self).to_string());
        format!("{content}.{}", URL_SAFE_NO_PAD.encode(hmac::sign(key, content.as_bytes())))
    }

    pub(super) fn is_token(token: &str) -> bool {
        token.starts_with(PREFIX)
    }

    /// Checks only the signature.
    pub(super) fn verify(token: &str, key: &hmac::Key) -> Option<Session> {
        let (content, signature) = token.rsplit_once('.')?;
        hmac::verify(key, content.as_bytes(), &URL_SAFE_NO_PAD.decode(signature).ok()?).ok()?;
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(content.strip_prefix(PREFIX)?).ok()?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unchanged_session_with_the_same_key_is_valid() {
        let [key, other] =
            [[1; 32], [2; 32]].map(|secret| hmac::Key::new(hmac::HMAC_SHA256, &secret));
        let session = |name: &str| Session {
            name: name.into(),
            claims: vec!["groups:ops".into()],
            expires: 7,
        };
        let (token, forged) = (session("ann").sign(&key), session("bob").sign(&other));
        assert_eq!(Session::verify(&token, &key), Some(session("ann")));
        let mixed =
            format!("{}.{}", forged.rsplit_once('.').unwrap().0, token.rsplit_once('.').unwrap().1);
        for bad in
            [&forged, &mixed, &token[..token.len() - 1], token.rsplit_once('.').unwrap().0, PREFIX]
        {
            assert_eq!(Session::verify(bad, &key), None, "{bad}");
        }
    }
}
