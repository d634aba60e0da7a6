//! Login of browsers with OpenID Connect: the authorization code flow with PKCE.
//!
//! The result of a login is an ID token. The browser sends this token with each request, and the authorizer checks it
//! like any other JSON Web Token. A [`session`](super::session) can replace it. The server stores neither.

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::Deserialize;
use tokio::sync::{OnceCell, Semaphore};

use super::https_get;

/// Maximum number of concurrent requests to the issuer. Callers without credentials cause these requests.
const REQUESTS_MAX: usize = 16;

/// The registration of this server at an issuer.
#[derive(Clone, Debug)]
pub struct OidcSettings {
    pub issuer: String,
    pub client_id: String,
    /// `None` for a public client.
    pub client_secret_file: Option<PathBuf>,
    pub scopes: Vec<String>,
    /// PEM file with the CA certificates of the issuer. `None`: the CA certificates of the operating system.
    pub ca: Option<PathBuf>,
    /// The issuer sends the browser back to this URL.
    pub redirect_url: String,
}

/// Logs browsers in at one issuer.
pub struct OidcClient {
    settings: OidcSettings,
    endpoints: OnceCell<Endpoints>,
    requests: Semaphore,
}

#[derive(Deserialize)]
struct Endpoints {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
}

impl OidcClient {
    pub fn new(settings: OidcSettings) -> OidcClient {
        OidcClient { settings, endpoints: OnceCell::new(), requests: Semaphore::new(REQUESTS_MAX) }
    }

    /// Begins a login. Returns the URL of the issuer's login page, and a secret that the browser must keep for
    /// [`OidcClient::finish`]. The values `state`, `nonce` and `code_verifier` are hashes of this secret.
    pub async fn begin(&self) -> anyhow::Result<(String, String)> {
        let _request = self.requests.try_acquire().context("too many logins are in progress")?;
        let mut random = [0; 32];
        SystemRandom::new().fill(&mut random).ok().context("the system has no random numbers")?;
        let secret = URL_SAFE_NO_PAD.encode(random);
        let query = serde_html_form::to_string([
            ("response_type", "code"),
            ("client_id", &self.settings.client_id),
            ("redirect_uri", &self.settings.redirect_url),
            ("scope", &self.settings.scopes.join(" ")),
            ("state", &derive("state", &secret)),
            ("nonce", &derive("nonce", &secret)),
            ("code_challenge", &derive("", &derive("verifier", &secret))),
            ("code_challenge_method", "S256"),
        ])?;
        let endpoint = &self.endpoints().await?.authorization_endpoint;
        Ok((format!("{endpoint}{}{query}", if endpoint.contains('?') { '&' } else { '?' }), secret))
    }

    /// Exchanges the code from the issuer for an ID token. The caller must check the signature of the token.
    pub async fn finish(&self, secret: &str, state: &str, code: &str) -> anyhow::Result<String> {
        ensure!(state == derive("state", secret), "this browser has not begun this login");
        let _request = self.requests.try_acquire().context("too many logins are in progress")?;
        let OidcSettings { client_id, client_secret_file, redirect_url, ca, .. } = &self.settings;
        let verifier = derive("verifier", secret);
        let mut form = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", redirect_url),
            ("code_verifier", &verifier),
        ];
        let (url, mut password) = (&self.endpoints().await?.token_endpoint, None);
        match client_secret_file {
            None => form.push(("client_id", client_id)),
            Some(file) => {
                let bytes = tokio::fs::read(file)
                    .await
                    .context("cannot read auth.oidc.client_secret_file")?;
                let text = crate::input::file::decode(&bytes);
                password = Some(text.map_err(|problem| {
                    anyhow::anyhow!("auth.oidc.client_secret_file {problem}")
                })?);
            }
        }
        let body = serde_html_form::to_string(form)?;
        let request = |client: reqwest::Client| {
            let request =
                client.post(url).header("content-type", "application/x-www-form-urlencoded");
            password.iter().fold(request.body(body), |request, password| {
                request.header("authorization", basic_credentials(client_id, password.trim()))
            })
        };
        let response = https_get::send(url, request, ca.clone()).await;
        let response: serde_json::Value =
            serde_json::from_slice(&response.context("the issuer has not accepted the code")?)?;
        let token = response["id_token"].as_str().context("the issuer has sent no ID token")?;
        let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1).unwrap_or_default())?;
        let claims: serde_json::Value = serde_json::from_slice(&claims)?;
        ensure!(
            claims["nonce"] == derive("nonce", secret),
            "the ID token belongs to another login"
        );
        Ok(token.to_owned())
    }

    async fn endpoints(&self) -> anyhow::Result<&Endpoints> {
        let OidcSettings { issuer, ca, .. } = &self.settings;
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let discover = async || {
            let endpoints: Endpoints =
                serde_json::from_slice(&https_get::get(&url, ca.clone()).await?)?;
            ensure!(
                endpoints.issuer == *issuer,
                "the document names the issuer {}",
                endpoints.issuer
            );
            let is_secure =
                endpoints.token_endpoint.starts_with("https:") || !issuer.starts_with("https:");
            ensure!(is_secure, "the token endpoint does not use https");
            Ok(endpoints)
        };
        self.endpoints.get_or_try_init(discover).await.with_context(|| format!("cannot use {url}"))
    }
}

fn derive(purpose: &str, secret: &str) -> String {
    URL_SAFE_NO_PAD.encode(digest(&SHA256, format!("{purpose}{secret}").as_bytes()))
}

/// Returns the header for a client with a secret. RFC 6749 requires the percent-encoding of both parts.
fn basic_credentials(client_id: &str, password: &str) -> String {
    const RESERVED: &percent_encoding::AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
    let [client_id, password] =
        [client_id, password].map(|part| utf8_percent_encode(part, RESERVED));
    format!("Basic {}", STANDARD.encode(format!("{client_id}:{password}")))
}
