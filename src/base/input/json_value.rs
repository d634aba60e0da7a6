//! Gives equal JSON values the same text, so that a repeated request is recognized whichever library has encoded it.
//!
//! Stored hashes depend on this text, so it must not change.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

/// Each level reads its text again, so deeper values keep their text.
const DEPTH_MAX: usize = 32;

/// Returns a text without spaces, with sorted keys, and with one form for each string and number. `None` if `text` is not JSON.
pub fn normalize(text: &str) -> Option<String> {
    let mut normal = String::with_capacity(text.len());
    write(serde_json::from_str(text).ok()?, DEPTH_MAX, &mut normal).ok()?;
    Some(normal)
}

fn write(value: &RawValue, depth: usize, out: &mut String) -> serde_json::Result<()> {
    let text = value.get();
    match text.as_bytes().first() {
        Some(b'{') if depth > 0 => {
            out.push('{');
            let fields: BTreeMap<String, &RawValue> = serde_json::from_str(text)?;
            for (index, (name, field)) in fields.into_iter().enumerate() {
                out.extend((index > 0).then_some(','));
                out.push_str(&serde_json::to_string(&name)?);
                out.push(':');
                write(field, depth - 1, out)?;
            }
            out.push('}');
        }
        Some(b'[') if depth > 0 => {
            out.push('[');
            let items: Vec<&RawValue> = serde_json::from_str(text)?;
            for (index, item) in items.into_iter().enumerate() {
                out.extend((index > 0).then_some(','));
                write(item, depth - 1, out)?;
            }
            out.push(']');
        }
        Some(b'"') => out.push_str(&serde_json::to_string(&serde_json::from_str::<String>(text)?)?),
        Some(b'-' | b'0'..=b'9') => out.push_str(number(text).as_deref().unwrap_or(text)),
        _ => out.push_str(text),
    }
    Ok(())
}

/// Writes `1.50` as `15e-1`. It works on the digits, because a float would round large numbers. `None` for a huge exponent.
fn number(text: &str) -> Option<String> {
    let (sign, text) = text.strip_prefix('-').map_or(("", text), |rest| ("-", rest));
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = [whole, fraction].concat();
    let digits = digits.trim_end_matches('0');
    if digits.is_empty() {
        return Some("0".to_owned());
    }
    let exponent =
        exponent.parse::<i64>().ok()?.checked_add(whole.len() as i64 - digits.len() as i64)?;
    Some(format!("{sign}{}e{exponent}", digits.trim_start_matches('0')))
}

#[cfg(test)]
mod tests {
    use super::normalize;

    #[test]
    fn equal_values_get_one_text_that_never_changes() {
        for (normal, texts) in [
            (r#"{"a":[1e0,null],"b":true}"#, &[r#" { "b": true, "a": [1, null] } "#][..]),
            (r#""ü/😀\n""#, &[r#""\u00fc\/\ud83d\ude00\u000a""#]),
            ("3e1", &["30", "30.00", "3E+1", "0.03e3", "300e-1"]),
            ("-15e-2", &["-0.150"]),
            ("0", &["-0.0", "0e7"]),
        ] {
            for text in texts.iter().chain([&normal]) {
                assert_eq!(normalize(text).as_deref(), Some(normal), "{text}");
            }
        }
    }

    #[test]
    fn different_values_stay_different() {
        let deep = |inner: &str| "[".repeat(10_000) + inner + &"]".repeat(10_000);
        for (one, other) in [
            ("9007199254740992", "9007199254740993"),
            ("123456789012345678901234567890", "123456789012345678901234567891"),
            ("0.1", "0.10000000000000000001"),
            ("1e99999999999999999998", "1e99999999999999999999"),
            ("1", r#""1""#),
            ("[1,2]", "[2,1]"),
            (r#""a b""#, r#""ab""#),
            (&deep("1"), &deep("2")),
        ] {
            assert_ne!(normalize(one).unwrap(), normalize(other).unwrap());
        }
        assert_eq!(normalize("yes"), None);
    }
}
