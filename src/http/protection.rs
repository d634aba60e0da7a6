//! Protects the dashboard and the REST API against other web sites in the user's browser.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use durahub_base::tls::ConnectionInfo;
use tonic::Status;

use super::rest::{Problem, Warnings};
use super::{HttpState, cookies};

const CONTENT_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                              connect-src 'self'; form-action 'self'; base-uri 'none'";

/// Refuses forged requests, audits failed logins, and adds the security headers to every response.
///
/// It also adds the warnings of the REST API, because a layer of their own would cost each waiting request 2 KiB.
pub(crate) async fn protect(
    State(port): State<Arc<HttpState>>,
    mut request: Request,
    next: Next,
) -> Response {
    let public = port.settings.public_url.as_ref().and_then(|url| url.authority());
    let is_public_https =
        port.settings.public_url.as_ref().is_some_and(|url| url.scheme_str() == Some("https"));
    if is_public_https && public.map(Authority::as_str) == text_of(request.headers(), header::HOST)
    {
        cookies::remove_unprefixed(request.headers_mut());
    }
    let warnings = Warnings::of(&mut request);
    let headers = request.headers();
    let is_login = request.uri().path().starts_with("/login");
    let audited = if is_login || !request.method().is_safe() {
        request.extensions().get::<ConnectionInfo>().map(|it| it.remote)
    } else {
        None
    };
    let refuse = |text| Problem(Status::permission_denied(text)).into_response();
    let mut response = if port.authorizer.is_open()
        && !is_own_host(text_of(headers, header::HOST), public)
    {
        refuse(
            "a server without authentication does not answer under this host name; set http.public_url to this address",
        )
    } else if !request.method().is_safe() && !is_own_origin(headers, public) {
        refuse("the request comes from another web site; behind a proxy, set http.public_url")
    } else {
        next.run(request).await
    };
    if let Some(from) = audited
        && response.status() == StatusCode::UNAUTHORIZED
    {
        port.authorizer.audit_unauthenticated(if is_login { "Login" } else { "HttpChange" }, from);
    }
    let ancestors = match port.settings.frame_ancestors.as_slice() {
        [] => "'none'".to_owned(),
        sites => sites.join(" "),
    };
    let policy = HeaderValue::from_str(&format!("{CONTENT_POLICY}; frame-ancestors {ancestors}"));
    let headers = response.headers_mut();
    warnings.add_to(headers);
    headers.insert(
        header::CONTENT_SECURITY_POLICY,
        policy.expect("the configuration has checked the sites"),
    );
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    // With `no-referrer`, the forms of the dashboard would send `Origin: null`.
    headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

/// Returns a header as text. A header with invalid characters counts as empty.
pub(crate) fn text_of(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

/// Whether no stranger can own this host name. A stranger could point its name at this server (DNS rebinding), and the
/// browser would then let the stranger's page read the answers.
fn is_own_host(host: Option<&str>, public: Option<&Authority>) -> bool {
    let Some(host) = host else { return true };
    let Ok(host) = host.to_ascii_lowercase().parse::<Authority>() else { return false };
    let name = host.host();
    !name.contains('.')
        || name.ends_with(".localhost")
        || name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
        || public.is_some_and(|public| public.host().eq_ignore_ascii_case(name))
}

/// Whether a request comes from a page of this server, or from no browser at all.
fn is_own_origin(headers: &HeaderMap, public: Option<&Authority>) -> bool {
    if let Some(site) = headers.get("sec-fetch-site") {
        return site == "same-origin";
    }
    let Some(origin) = text_of(headers, header::ORIGIN) else { return true };
    let Some((_, origin)) = origin.split_once("://") else { return false };
    Some(origin) == text_of(headers, header::HOST) || public.is_some_and(|public| public == origin)
}
