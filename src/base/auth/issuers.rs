//! The issuers of JSON Web Tokens: the one of `auth.jwt`, and those of `auth.jwt.issuers_file`.
//!
//! An issuer chooses the names and claims in its tokens. So each issuer of the file has its own grants, and its callers
//! never get the grants of another issuer's callers.

use std::path::PathBuf;
use std::time::Duration;

use axum::http::Uri;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;

use super::jwt::{JwtSettings, KeySet, KeySource};
use super::roles::{GrantRule, GrantRules};
use super::{AuthSettings, https_get};
use crate::input::file;

/// A file with further issuers, and the settings that apply to all of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuersFile {
    /// Path of the TOML file.
    pub path: PathBuf,
    /// Accepted difference between the clocks of an issuer and this server.
    pub clock_skew: Duration,
    /// Time between two downloads of an issuer's keys.
    pub refresh: Duration,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entries {
    #[serde(default)]
    issuer: Vec<Entry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    name: String,
    issuer: String,
    audience: Vec<String>,
    jwks_url: Option<String>,
    jwks_file: Option<PathBuf>,
    jwks_ca_file: Option<PathBuf>,
    jwks_token_file: Option<PathBuf>,
    name_claim: Option<String>,
    grants: Vec<String>,
}

#[derive(Clone)]
pub(super) struct Issuer {
    pub(super) settings: JwtSettings,
    /// The name of the issuer, and its grants. `None` for the issuer of `auth.jwt`, to which `auth.grants` apply.
    pub(super) own: Option<(String, GrantRules)>,
    /// File with a token for the download of the keys, which Kubernetes requires.
    token_file: Option<PathBuf>,
    /// `None` until the first download has succeeded.
    pub(super) keys: Option<KeySet>,
}

impl Issuer {
    /// Downloads the keys. Returns `None` if they are in a file, or if the download fails.
    pub(super) async fn download_keys(&self) -> Option<KeySet> {
        let KeySource::Url { url, ca, .. } = &self.settings.keys else { return None };
        let download = async {
            let read = |path: &PathBuf| {
                file::read(path).map_err(|problem| format!("{} {problem}", path.display()))
            };
            let token = self.token_file.as_ref().map(read).transpose()?;
            let request = |client: reqwest::Client| {
                token.iter().fold(client.get(url), |get, it| get.bearer_auth(file::token(it)))
            };
            KeySet::parse(
                &https_get::send(url, request, ca.clone())
                    .await
                    .map_err(|error| format!("{error:#}"))?,
            )
        };
        let warn = |error: &String| tracing::warn!(url, %error, "the keys of the token issuer could not be fetched");
        download.await.inspect_err(warn).ok()
    }
}

/// Returns the issuer that a token claims to come from, or else the first one. The check of the token then verifies this.
pub(super) fn of_token<'a>(issuers: &'a [Issuer], token: &str) -> Option<&'a Issuer> {
    if let [only] = issuers {
        return Some(only);
    }
    let named = || {
        let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
        let claims: serde_json::Value = serde_json::from_slice(&claims).ok()?;
        issuers.iter().find(|it| claims["iss"] == it.settings.issuer)
    };
    named().or_else(|| issuers.first())
}

/// Reads all issuers, with the keys that are in files. Adds each problem to `problems`.
pub(super) fn load(settings: &AuthSettings, problems: &mut Vec<String>) -> Vec<Issuer> {
    let main = settings.jwt.clone().map(|settings| Issuer {
        settings,
        own: None,
        token_file: None,
        keys: None,
    });
    let mut issuers = Vec::from_iter(main);
    if let Some(shared) = &settings.issuers_file {
        let mut wrong =
            |problem: String| problems.push(format!("{}: {problem}", shared.path.display()));
        let entries = file::read_toml(&shared.path)
            .map_err(&mut wrong)
            .map_or_else(|()| Vec::new(), |it: Entries| it.issuer);
        for entry in entries {
            let name = entry.name.clone();
            match from_entry(entry, shared, &issuers) {
                Ok(issuer) => issuers.push(issuer),
                Err(problem) => wrong(format!("issuer {name:?}: {problem}")),
            }
        }
    }
    for issuer in &mut issuers {
        if let KeySource::File(path) = &issuer.settings.keys {
            let keys = file::read(path).and_then(|text| KeySet::parse(text.as_bytes()));
            issuer.keys =
                keys.map_err(|text| problems.push(format!("{}: {text}", path.display()))).ok();
        }
    }
    issuers
}

fn from_entry(entry: Entry, shared: &IssuersFile, others: &[Issuer]) -> Result<Issuer, String> {
    let Entry {
        name,
        issuer,
        audience,
        jwks_url,
        jwks_file,
        jwks_ca_file: ca,
        jwks_token_file,
        name_claim,
        grants,
    } = entry;
    if name.is_empty() || issuer.is_empty() || audience.is_empty() {
        return Err("name, issuer and audience must not be empty".to_owned());
    }
    if others
        .iter()
        .any(|it| it.settings.issuer == issuer || it.own.as_ref().is_some_and(|own| own.0 == name))
    {
        return Err("another issuer has the same name or the same value of issuer".to_owned());
    }
    let keys = match (jwks_url, jwks_file) {
        (Some(url), None) if is_secure_url(&url) => {
            KeySource::Url { url, ca, refresh: shared.refresh }
        }
        (Some(_), None) => {
            return Err(
                "jwks_url must be an https:// URL (http:// on this machine only)".to_owned()
            );
        }
        (None, Some(path)) => KeySource::File(path),
        _ => return Err("set either jwks_url or jwks_file".to_owned()),
    };
    let rule = |text: &String| {
        GrantRule::parse(text).ok_or_else(|| format!("{text:?} is not WHO=ROLE@HUB"))
    };
    let rules = GrantRules::new(grants.iter().map(rule).collect::<Result<Vec<_>, _>>()?);
    let name_claim = name_claim.unwrap_or_else(|| "sub".to_owned());
    let settings =
        JwtSettings { keys, issuer, audience, clock_skew: shared.clock_skew, name_claim };
    Ok(Issuer { settings, own: Some((name, rules)), token_file: jwks_token_file, keys: None })
}

/// Whether the text is an `https` URL, or an `http` URL of this machine.
pub fn is_secure_url(text: &str) -> bool {
    text.parse::<Uri>().is_ok_and(|uri| match (uri.scheme_str(), uri.host()) {
        (Some("https"), Some(_)) => true,
        (Some("http"), Some(_)) => https_get::is_local(&uri),
        _ => false,
    })
}
