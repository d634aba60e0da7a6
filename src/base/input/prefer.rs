//! The header `Prefer` of HTTP (RFC 7240): how long a client wants to wait for a result.

use std::time::Duration;

use super::words::split_outside_quotes;

/// Returns the time that the values of the header ask for. `respond-async` alone means no time. Other preferences are ignored.
///
/// # Errors
/// A wait is misspelt. The standard demands that the server ignores it, so the text is only a warning.
pub fn wait<'a>(headers: impl Iterator<Item = &'a str>) -> Result<Option<Duration>, &'static str> {
    let (mut is_async, mut is_misspelt) = (false, false);
    for preference in headers.flat_map(|header| split_outside_quotes(header, |it| it == ',')) {
        for (index, part) in
            split_outside_quotes(preference, |it| it == ';').into_iter().enumerate()
        {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            // The parts after the first one are its parameters.
            let is = |wanted| index == 0 && super::choice::is(name, wanted);
            if is("wait")
                && let Some(time) = seconds(value.trim().trim_matches('"'))
            {
                return Ok(Some(time));
            }
            is_async |= is("respond-async");
            is_misspelt |= name.trim().to_ascii_lowercase().starts_with("wait");
        }
    }
    if is_misspelt && !is_async {
        return Err(
            "the wait was ignored; write whole seconds, such as wait=30, and separate preferences with commas",
        );
    }
    Ok(is_async.then_some(Duration::ZERO))
}

fn seconds(text: &str) -> Option<Duration> {
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Some(Duration::from_secs(text.parse().unwrap_or(u64::MAX)));
    }
    super::duration::parse(text).ok()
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
            (&[r#"note="a \", wait=zz""#], None),
            (&[], None),
        ] {
            assert_eq!(read(headers), Ok(seconds), "{headers:?}");
        }
        for header in ["wait", "wait=", "wait=-1", "wait=soon", "wait:1", "return=minimal; wait=1"]
        {
            assert!(read(&[header]).is_err(), "{header}");
        }
    }
}
