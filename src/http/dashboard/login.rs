//! Login with a token or with OpenID Connect, and logout.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{RawQuery, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Redirect, Response};
use durahub_api::model::{SECOND, Time, excerpt};
use durahub_base::auth::Credentials;
use maud::html;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use tonic::Status;

use super::links::Link;
use super::parts::frame;
use crate::parameters::Parameters;
use crate::protection::text_of;
use crate::{HttpState, cookies};

/// Size and time limit for the login form. Its sender has no credentials yet.
const FORM_BYTES: usize = 32 << 10;
const FORM_TIMEOUT: Duration = Duration::from_secs(10);

/// The cookie with the secret of an unfinished login, and its lifetime in seconds.
const OIDC_COOKIE: &str = "durahub-login";
const OIDC_SECONDS: i64 = 600;

/// After a single sign-on, this cookie contains the time at which the login ends, in seconds since the Unix epoch. It
/// outlasts the login by `RENEW_SECONDS`.
const RENEW_COOKIE: &str = "durahub-renew";
const RENEW_SECONDS: i64 = 12 * 3600;

/// Maximum length of the URL that opens after a login. The URL must fit into a cookie.
const NEXT_MAX: usize = 1200;

type Port = State<Arc<HttpState>>;

pub(super) async fn show(State(port): Port, RawQuery(query): RawQuery) -> Response {
    let query = Parameters::decode(query.unwrap_or_default().as_bytes());
    if port.authorizer.is_open() {
        return Redirect::to(&own_url(&port, query.get("next"))).into_response();
    }
    form(&port, StatusCode::OK, query.get("next"), None)
}

/// Answers a request for a page that has no valid credentials.
pub(super) fn required(
    port: &HttpState,
    request: &Parts,
    here: &Link,
    status: &Status,
) -> Response {
    // A login that fails before its end must not be renewed, because the browser would go round in circles.
    let end = cookies::get(&request.headers, RENEW_COOKIE).and_then(|end| end.parse::<i64>().ok());
    let can_renew =
        port.oidc.is_some() && end.is_some_and(|end| end <= durahub_base::clock::now() / SECOND);
    let is_navigation =
        text_of(&request.headers, header::ACCEPT).is_some_and(|it| it.starts_with("text/html"));
    if can_renew && is_navigation && request.method == Method::GET {
        let login = port.links().root("/login/oidc").with("next", here);
        let mut response = Redirect::to(&login.to_string()).into_response();
        let is_https = is_https(port, &request.headers);
        cookies::set(response.headers_mut(), RENEW_COOKIE, "", None, is_https);
        return response;
    }
    let problem = match cookies::token(&request.headers) {
        _ if request.method == Method::POST => Some(
            "Your login has expired, so nothing has changed. Log in, and go back to the form."
                .to_owned(),
        ),
        Some(_) => Some(format!("Your login has expired: {}.", status.message())),
        None => None,
    };
    let mut response = form(port, StatusCode::UNAUTHORIZED, &here.to_string(), problem.as_deref());
    // The script of a live page then loads the page again.
    response
        .headers_mut()
        .extend(can_renew.then_some((HeaderName::from_static(RENEW_COOKIE), HeaderValue::from(1))));
    response
}

fn form(port: &HttpState, status: StatusCode, next: &str, problem: Option<&str>) -> Response {
    let links = port.links();
    let body = html! {
        h1 { "Log in to Durahub" }
        @if let Some(problem) = problem { p.problem role="alert" { (problem) } }
        @if port.oidc.is_some() {
            p { a.button.primary href=(links.root("/login/oidc").with("next", next)) { "Log in with single sign-on" } }
        }
        form.fields method="post" action=(links.root("/login")) {
            input type="hidden" name="next" value=(next);
            label { "Token" input type="password" name="token" required autofocus[port.oidc.is_none()]; }
            p.muted { "An operator creates a token with " code { "durahub token new" } "." }
            p { button.primary[port.oidc.is_none()] { "Log in" } }
        }
    };
    let mut response = frame::without_navigation(&links, status, "Log in", &body);
    response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    response
}

pub(super) async fn with_token(State(port): Port, headers: HeaderMap, body: Body) -> Response {
    let body = tokio::time::timeout(FORM_TIMEOUT, axum::body::to_bytes(body, FORM_BYTES)).await;
    let fields = Parameters::decode(&body.ok().and_then(Result::ok).unwrap_or_default());
    let token = durahub_base::input::file::token(fields.get("token"));
    log_in(&port, &headers, token, fields.get("next"), false).await
}

/// Stores a valid token in the browser, and opens the page `next`.
async fn log_in(
    port: &HttpState,
    headers: &HeaderMap,
    token: &str,
    next: &str,
    is_id_token: bool,
) -> Response {
    let identify = async |token: &str| {
        let authorization = format!("Bearer {token}");
        let credentials =
            Credentials { authorization: Some(authorization.as_bytes()), certificate: None };
        port.authorizer.identify_with_refresh(&credentials).await
    };
    // The first check can download the key that the session needs.
    let mut identity = identify(token).await;
    let session = is_id_token.then(|| port.authorizer.begin_session(token)).flatten();
    if let Some(session) = &session {
        identity = identify(session).await;
    }
    let expires = match identity {
        Ok(identity) => identity.expires,
        Err(error) => return failed(port, next, &error.to_string()),
    };
    let seconds =
        expires.map(|expires| Time(expires).since(Time(durahub_base::clock::now())) / SECOND + 1);
    let is_https = is_https(port, headers);
    let mut stored = cookies::store_token(session.as_deref().unwrap_or(token), seconds, is_https);
    let end = match expires {
        Some(end) if is_id_token => (end / SECOND).to_string(),
        _ => String::new(),
    };
    cookies::set(&mut stored, RENEW_COOKIE, &end, seconds.map(|it| it + RENEW_SECONDS), is_https);
    (stored, Redirect::to(&own_url(port, next))).into_response()
}

fn failed(port: &HttpState, next: &str, reason: &str) -> Response {
    form(port, StatusCode::UNAUTHORIZED, next, Some(&format!("The login has failed: {reason}.")))
}

pub(super) async fn begin_oidc(
    State(port): Port,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Response {
    let next = own_url(&port, Parameters::decode(query.unwrap_or_default().as_bytes()).get("next"));
    let Some(oidc) = &port.oidc else {
        return failed(&port, &next, "auth.oidc.client_id is not set");
    };
    match oidc.begin().await {
        Ok((url, secret)) => {
            let mut response = (StatusCode::FOUND, [(header::LOCATION, url)]).into_response();
            let value = format!("{secret}.{}", utf8_percent_encode(&next, NON_ALPHANUMERIC));
            let is_https = is_https(&port, &headers);
            cookies::set(response.headers_mut(), OIDC_COOKIE, &value, Some(OIDC_SECONDS), is_https);
            response
        }
        Err(error) => failed(&port, &next, &format!("{error:#}")),
    }
}

pub(super) async fn finish_oidc(
    State(port): Port,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Response {
    let query = Parameters::decode(query.unwrap_or_default().as_bytes());
    let cookie = cookies::get(&headers, OIDC_COOKIE).unwrap_or_default();
    let (Some(oidc), Some((secret, next))) = (&port.oidc, cookie.split_once('.')) else {
        return failed(&port, "", "this browser has not begun a login in the last ten minutes");
    };
    let next = percent_decode_str(next).decode_utf8_lossy();
    let token = match query.optional("error") {
        Some(error) => {
            let reason = query.optional("error_description").map(|it| format!(": {}", excerpt(it)));
            Err(anyhow::anyhow!(
                "the issuer has answered {}{}",
                excerpt(error),
                reason.unwrap_or_default()
            ))
        }
        None => oidc.finish(secret, query.get("state"), query.get("code")).await,
    };
    let mut response = match token {
        Ok(token) => log_in(&port, &headers, &token, &next, true).await,
        Err(error) => failed(&port, &next, &format!("{error:#}")),
    };
    cookies::set(response.headers_mut(), OIDC_COOKIE, "", None, is_https(&port, &headers));
    response
}

pub(super) async fn logout(State(port): Port, headers: HeaderMap) -> Response {
    let login = port.links().root("/login").to_string();
    let mut response =
        (cookies::store_token("", None, false), Redirect::to(&login)).into_response();
    cookies::set(response.headers_mut(), RENEW_COOKIE, "", None, is_https(&port, &headers));
    // The browser can have the cookies of both HTTP and HTTPS.
    if is_https(&port, &headers) {
        for (name, value) in &cookies::store_token("", None, true) {
            response.headers_mut().append(name, value.clone());
        }
    }
    response
}

/// Whether the browser uses HTTPS. The connection does not show this, because a proxy can end TLS.
fn is_https(port: &HttpState, headers: &HeaderMap) -> bool {
    match (text_of(headers, header::ORIGIN), &port.settings.public_url) {
        (Some(origin), _) => origin.starts_with("https:"),
        (None, Some(url)) => url.scheme_str() == Some("https"),
        (None, None) => port.settings.has_tls,
    }
}

/// Returns `url` if it is a path on this server, otherwise the first page. A link to the login must not be able to send
/// the user to another site.
fn own_url(port: &HttpState, url: &str) -> String {
    let is_plain = url.len() <= NEXT_MAX && url.chars().all(|c| c.is_ascii_graphic() && c != '\\');
    match is_plain && url.starts_with('/') && !url.starts_with("//") {
        true => url.to_owned(),
        false => format!("{}/", port.settings.base_path()),
    }
}
