//! Warns of headers that have no effect, although their sender relies on them. HTTP lets a server ignore such headers.

use axum::http::{HeaderMap, Method};
use durahub_api::instances::keyed_requests::KEY_HEADER;
use durahub_base::input::prefer;
use serde_json::Value;

/// `operation` is the part of the OpenAPI document for the request.
pub(super) fn warnings(method: &Method, operation: &Value, headers: &HeaderMap) -> Vec<String> {
    let reads = |name: &str| {
        operation["parameters"].as_array().into_iter().flatten().any(|it| it["name"] == name)
    };
    let of_key =
        if method.is_safe() { None } else { key_warning(headers, reads("Idempotency-Key")) };
    let of_wait =
        match prefer::wait(headers.get_all("prefer").iter().filter_map(|it| it.to_str().ok())) {
            Ok(Some(time)) if !time.is_zero() && !reads("Prefer") => {
                Some("this operation does not wait; send a GET for the instance afterwards")
            }
            wait => wait.err(),
        };
    of_key.into_iter().chain(of_wait.map(|text| format!("Prefer: {text}"))).collect()
}

fn key_warning(headers: &HeaderMap, reads_key: bool) -> Option<String> {
    let similar = || headers.keys().find(|name| name.as_str().contains("idempoten"));
    let problem =
        match headers.get(KEY_HEADER) {
            Some(_) if !reads_key => "this operation ignores Idempotency-Key".to_owned(),
            Some(key) if key.is_empty() => "Idempotency-Key is empty".to_owned(),
            Some(key) if key == "\"\"" => return Some(
                "Idempotency-Key has only quotes, so all requests with this mistake share one key"
                    .to_owned(),
            ),
            Some(_) => return None,
            None => format!("the header {:.60} is not named Idempotency-Key", similar()?.as_str()),
        };
    Some(format!("{problem}, so no key protects this request against a repetition"))
}
