//! Escapes the characters with which a user's text could control a terminal, or look like another text.

use std::borrow::Cow;
use std::fmt::Write as _;

fn is_control(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes a text for a table or a log line.
pub fn escape_controls(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        if is_control(c) { safe.extend(c.escape_default()) } else { safe.push(c) }
    }
    safe
}

/// Escapes the control characters that JSON allows in its strings. The values stay the same.
pub fn escape_in_json(json: &str) -> Cow<'_, str> {
    let is_allowed_control = |c: char| c > '~' && is_control(c);
    if !json.contains(is_allowed_control) {
        return json.into();
    }
    let mut safe = String::with_capacity(json.len());
    for c in json.chars() {
        let _ = if is_allowed_control(c) {
            write!(safe, "\\u{:04x}", u32::from(c))
        } else {
            safe.write_char(c)
        };
    }
    safe.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(escape_controls("a\u{1b}[2Jb\nc\u{9b}d"), "a\\u{1b}[2Jb\\nc\\u{9b}d");
        assert_eq!(escape_controls("\u{202e}txt"), "\\u{202e}txt");
        assert_eq!(escape_controls("{\"grüß\":1}"), "{\"grüß\":1}");
        assert_eq!(escape_in_json("\"ü\u{7f}\u{9b}\u{202e}\"\n"), "\"ü\\u007f\\u009b\\u202e\"\n");
    }
}
