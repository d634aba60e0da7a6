//! Static tokens. The tokens file contains only the SHA-256 of each token.
//!
//! A fast hash would be wrong for passwords, but it is safe here: [`new_token`] creates tokens with 256 random bits,
//! which cannot be guessed.

use std::collections::BTreeMap;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use ring::digest::{SHA256, digest};
use serde::Deserialize;

use super::roles::Grant;
use crate::input::{file, time};

/// SHA-256 of a token.
pub type TokenHash = [u8; 32];

/// A token of the tokens file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StaticToken {
    pub(crate) name: String,
    pub(crate) grants: Vec<Grant>,
    /// Expiry time in nanoseconds since the Unix epoch. `None`: the token does not expire.
    pub(crate) expires: Option<i64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TokensFile {
    #[serde(default)]
    token: Vec<TokenEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TokenEntry {
    name: String,
    sha256: String,
    #[serde(default)]
    grants: Vec<String>,
    expires: Option<toml::Value>,
}

pub fn hash(token: &[u8]) -> TokenHash {
    let mut hash = TokenHash::default();
    hash.copy_from_slice(digest(&SHA256, token).as_ref());
    hash
}

fn from_hex(text: &str) -> Option<TokenHash> {
    HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok()?.try_into().ok()
}

/// Creates a random token. Returns the token and its SHA-256 for the tokens file.
///
/// # Errors
/// An error when the operating system provides no random numbers.
pub fn new_token() -> Result<(String, String), ring::error::Unspecified> {
    let mut random = [0; 32];
    ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut random)?;
    let token = format!("durahub_{}", URL_SAFE_NO_PAD.encode(random));
    let hash = HEXLOWER.encode(&hash(token.as_bytes()));
    Ok((token, hash))
}

/// Reads a tokens file. All its problems are added to `problems`. The messages contain no hashes.
pub fn read(path: &Path, problems: &mut Vec<String>) -> BTreeMap<TokenHash, StaticToken> {
    let file_name = path.display();
    let mut tokens = BTreeMap::new();
    let file: TokensFile = match file::read_toml(path) {
        Ok(file) => file,
        Err(problem) => {
            problems.push(format!("{file_name}: {problem}"));
            return tokens;
        }
    };
    for TokenEntry { name, sha256, grants, expires } in file.token {
        let mut wrong =
            |text: String| problems.push(format!("{file_name}: token {name:?}: {text}"));
        if name.is_empty() {
            wrong("needs a name".into());
        }
        let parsed: Vec<_> = grants.iter().filter_map(|grant| Grant::parse(grant)).collect();
        for grant in grants.iter().filter(|grant| Grant::parse(grant).is_none()) {
            wrong(format!("grant {grant:?} is not ROLE@HUB"));
        }
        let expiry_time = |value: toml::Value| {
            let text = value
                .as_str()
                .map(str::to_owned)
                .or_else(|| Some(value.as_datetime()?.to_string()));
            // A word such as `tomorrow` would move the expiry at each start.
            let text = text.filter(|text| text.trim().starts_with(|c: char| c.is_ascii_digit()))?;
            time::fixed(&text)
        };
        let expires = expires.map(expiry_time);
        if expires == Some(None) {
            wrong("expires is not a time such as 2030-01-31T00:00:00Z or 2030-01-31".into());
        }
        let expires = expires.flatten();
        let Some(hash) = from_hex(&sha256) else {
            wrong("sha256 is not 64 hex digits".into());
            continue;
        };
        if tokens
            .insert(hash, StaticToken { name: name.clone(), grants: parsed, expires })
            .is_some()
        {
            wrong("has the same sha256 as another token".into());
        }
    }
    tokens
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_token_matches_its_hash() {
        let ((token, sha256), other) = (new_token().unwrap(), new_token().unwrap());
        assert_ne!(token, other.0);
        assert_eq!(from_hex(&sha256), Some(hash(token.as_bytes())));
        assert_eq!(HEXLOWER.encode(&hash(b"abc"))[..16], *"ba7816bf8f01cfea");
    }

    #[test]
    fn all_problems_of_a_tokens_file_are_reported_together() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("tokens.toml");
        let (_, sha256) = new_token().unwrap();
        let read = |text: &str| {
            std::fs::write(&path, text).unwrap();
            let mut problems = Vec::new();
            let tokens = read(&path, &mut problems);
            (tokens, problems)
        };
        let good = format!(
            "[[token]]\nname = 'ci'\nsha256 = '{sha256}'\ngrants = ['reader@*']\n\
             expires = 2030-01-31T00:00:00Z\n"
        );
        let (tokens, problems) = read(&good);
        assert!(problems.is_empty(), "{problems:?}");
        let token = tokens.values().next().unwrap();
        assert_eq!((token.name.as_str(), token.expires), ("ci", Some(1_896_048_000_000_000_000)));

        for form in ["2030-01-31", "'2030-01-31 00:00'", "2030-01-31T01:00:00+01:00"] {
            let (other, _) = read(&good.replace("2030-01-31T00:00:00Z", form));
            assert_eq!(other, tokens, "{form}");
        }

        let bad = format!(
            "{good}[[token]]\nname = 'b'\nsha256 = '{sha256}'\ngrants = ['owner@x']\n\
             [[token]]\nname = 'c'\nsha256 = 'zz'\nexpires = 'tomorrow'\n"
        );
        let problems = read(&bad).1;
        for (problem, part) in
            problems.iter().zip(["owner@x", "another token", "expires", "sha256"])
        {
            assert!(problem.contains(part), "{problems:?}");
        }
        assert_eq!(problems.len(), 4, "{problems:?}");
        assert!(read("[[token]]\nname = 'a'\npassword = 'x'\n").1[0].contains("password"));
    }
}
