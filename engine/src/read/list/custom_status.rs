//! Compares patterns with a custom status. Jobs replicate the result, so it must never change.
//!
//! An operator types `Prüfung`, but the Python SDK has stored `"Pr\u00fcfung"`. The SDKs differ in their escapes and spaces, so
//! both texts lose these first. The status need not be valid JSON.

use super::TextPattern;

pub(super) fn matches(patterns: &[TextPattern], status: &str) -> bool {
    let status = normalize(status);
    patterns.iter().any(|TextPattern { parts, ignores_case }| {
        let parts = parts.iter().map(|part| normalize(part)).collect();
        TextPattern { parts, ignores_case: *ignores_case }.matches(&status)
    })
}

fn normalize(mut text: &str) -> String {
    // JSON escapes UTF-16 units, so one character can have two escapes.
    let mut units = Vec::with_capacity(text.len());
    while let Some((plain, escaped)) = text.split_once('\\') {
        let (unit, length) = read_escape(escaped).unwrap_or_else(|| (b'\\'.into(), 0));
        units.extend(plain.encode_utf16().chain([unit]));
        text = &escaped[length..];
    }
    units.extend(text.encode_utf16());
    String::from_utf16_lossy(&units).replace("\": ", "\":").replace(", \"", ",\"")
}

/// Reads what follows a backslash, and returns its length too. `\t` is no escape here, because people type `C:\temp`.
fn read_escape(text: &str) -> Option<(u16, usize)> {
    match text.as_bytes() {
        [byte @ (b'"' | b'\\' | b'/'), ..] => Some(((*byte).into(), 1)),
        [b'u', ..] => Some((u16::from_str_radix(text.get(1..5)?, 16).ok()?, 5)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_matches_the_encoding_of_each_sdk() {
        for (typed, stored, expected) in [
            ("prüft R&D 🙂", r#""Prüft R&D 🙂""#, true),
            ("prüft R&D 🙂", r#""Pr\u00FCft R\u0026D \ud83d\ude42""#, true),
            (r"K\u00f6ln", r#""Köln""#, true),
            ("00", r#""K\u00f6ln""#, false),
            (r#""a":1,"b""#, r#"{"a": 1, "b": 2}"#, true),
            (r#""a": 1"#, r#"{"a":1}"#, true),
            (r"C:\users\temp", r#""C:\\users\\temp""#, true),
            (r"\u123ü\", r"\ud83d\u123ü\", true),
        ] {
            let parts = ["", typed, ""].map(String::from).into();
            let patterns = [TextPattern { parts, ignores_case: true }];
            assert_eq!(matches(&patterns, stored), expected, "{typed} in {stored}");
        }
    }
}
