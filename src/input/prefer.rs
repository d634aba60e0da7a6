//! The header `Prefer` of HTTP (RFC 7240): how long a client wants to wait for a result.

use std::time::Duration;

/// Returns the time that the values of the header ask for. `respond-async` alone means no time.
///
/// Other preferences are ignored, as the standard demands.
pub(crate) fn wait<'a>(
    headers: impl Iterator<Item = &'a str>,
) -> Result<Option<Duration>, &'static str> {
    let mut wait = None;
    for preference in headers.flat_map(|header| header.split(',')) {
        let preference = preference.split(';').next().unwrap_or_default();
        let (name, value) = preference.split_once('=').unwrap_or((preference, ""));
        if super::choice::is(name, "wait") {
            return seconds(value.trim().trim_matches('"')).map(Some);
        }
        if super::choice::is(name, "respond-async") {
            wait = Some(Duration::ZERO);
        }
    }
    Ok(wait)
}

fn seconds(text: &str) -> Result<Duration, &'static str> {
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Ok(Duration::from_secs(text.parse().unwrap_or(u64::MAX)));
    }
    super::duration::parse(text).or(Err("wait needs a whole number of seconds, such as wait=30"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_wait_counts_and_other_preferences_do_not() {
        let read = |headers: &[&'static str]| {
            wait(headers.iter().copied()).map(|it| it.map(|it| it.as_secs()))
        };
        for (headers, seconds) in [
            (&["wait=5"][..], Some(5)),
            (&["Wait = \"5\"; x=1"], Some(5)),
            (&["respond-async, wait=5", "wait=9"], Some(5)),
            (&["return=minimal", "wait=2m"], Some(120)),
            (&["wait=99999999999999999999999"], Some(u64::MAX)),
            (&["respond-async"], Some(0)),
            (&["return=minimal"], None),
            (&[], None),
        ] {
            assert_eq!(read(headers), Ok(seconds), "{headers:?}");
        }
        for header in ["wait", "wait=", "wait=-1", "wait=soon"] {
            assert!(read(&[header]).is_err(), "{header}");
        }
    }
}
