//! The cookies of a login. Nodes store no logins, so the cookies contain a token, which every node checks for each request.
//!
//! This is the user's own token. After a single sign-on with `session_key_file`, it is a short token that a node has signed.

use axum::http::{HeaderMap, HeaderValue, header};
use cookie::time::Duration;
use cookie::{Cookie, SameSite};

/// Browsers drop a cookie above 4,096 bytes, so a long token needs several cookies.
const PART_BYTES: usize = 3800;

/// Names of the cookies for the parts of a token. Five parts are enough for the longest valid token.
const TOKEN_PARTS: [&str; 5] = ["durahub", "durahub-2", "durahub-3", "durahub-4", "durahub-5"];

/// Browsers accept a cookie with this prefix only over HTTPS, and only from the host itself.
const HOST_PREFIX: &str = "__Host-";

/// Returns the value of a cookie, preferably from the cookie with [`HOST_PREFIX`].
pub(crate) fn get(headers: &HeaderMap, name: &str) -> Option<String> {
    find(headers, &format!("{HOST_PREFIX}{name}")).or_else(|| find(headers, name))
}

fn find(headers: &HeaderMap, name: &str) -> Option<String> {
    all(headers).find(|cookie| cookie.name() == name).map(|cookie| cookie.value().to_owned())
}

fn all(headers: &HeaderMap) -> impl Iterator<Item = Cookie<'_>> {
    // Other programs on the same host can set cookies that are not ASCII.
    let lines = headers
        .get_all(header::COOKIE)
        .into_iter()
        .map(|line| String::from_utf8_lossy(line.as_bytes()));
    lines.flat_map(Cookie::split_parse).flatten()
}

/// Removes the cookies without [`HOST_PREFIX`] from a request over HTTPS. Another host of the domain can set such a
/// cookie, and could log a visitor in with the attacker's token.
pub(crate) fn remove_unprefixed(headers: &mut HeaderMap) {
    let kept = all(headers).filter(|cookie| cookie.name().starts_with(HOST_PREFIX));
    let kept: Vec<_> =
        kept.filter_map(|cookie| HeaderValue::from_str(&cookie.to_string()).ok()).collect();
    headers.remove(header::COOKIE);
    headers.extend(kept.into_iter().map(|cookie| (header::COOKIE, cookie)));
}

/// Adds a cookie to a response. The empty value deletes the cookie. Without `seconds`, the cookie ends with the
/// browser.
pub(crate) fn set(
    headers: &mut HeaderMap,
    name: &str,
    value: &str,
    seconds: Option<i64>,
    is_https: bool,
) {
    let mut cookie =
        Cookie::new(format!("{}{name}", if is_https { HOST_PREFIX } else { "" }), value);
    cookie.set_path("/");
    cookie.set_http_only(true);
    cookie.set_secure(is_https);
    // With `Strict`, a link from a chat would open the login page.
    cookie.set_same_site(SameSite::Lax);
    cookie.set_max_age(if value.is_empty() {
        Some(Duration::ZERO)
    } else {
        seconds.map(Duration::seconds)
    });
    if let Ok(value) = HeaderValue::from_str(&cookie.to_string()) {
        headers.append(header::SET_COOKIE, value);
    }
}

/// Returns the token of the login.
pub(crate) fn token(headers: &HeaderMap) -> Option<String> {
    // All parts must have the same prefix. Otherwise another host of the domain could append text to the token.
    let join = |prefix: &str| -> String {
        TOKEN_PARTS.iter().map_while(|name| find(headers, &format!("{prefix}{name}"))).collect()
    };
    [HOST_PREFIX, ""].into_iter().map(join).find(|token| !token.is_empty())
}

/// Returns the headers that store a token. The empty token logs the browser out.
pub(crate) fn store_token(token: &str, seconds: Option<i64>, is_https: bool) -> HeaderMap {
    let (mut headers, mut parts) = (HeaderMap::new(), token.as_bytes().chunks(PART_BYTES));
    for name in TOKEN_PARTS {
        set(
            &mut headers,
            name,
            &String::from_utf8_lossy(parts.next().unwrap_or_default()),
            seconds,
            is_https,
        );
    }
    headers
}
