//! Text files as editors save them: in UTF-8, or in UTF-16 with a byte order mark.

use std::path::Path;

use encoding_rs::UTF_8;
use serde::de::DeserializeOwned;

/// Returns the text of a file. An error completes the sentence "the file …".
pub fn read(path: &Path) -> Result<String, String> {
    let bytes = std::fs::read(path).map_err(|error| format!("cannot be read: {error}"))?;
    Ok(decode(&bytes)?)
}

/// Like [`read`], for the content of a file or of a request.
pub fn decode(bytes: &[u8]) -> Result<String, &'static str> {
    let (text, _, has_errors) = UTF_8.decode(bytes);
    if has_errors {
        return Err("is neither UTF-8, nor UTF-16 with a byte order mark; save it as UTF-8");
    }
    if text.contains('\0') {
        return Err("has a zero byte, as UTF-16 without a byte order mark does; save it as UTF-8");
    }
    Ok(text.into_owned())
}

/// Reads a TOML file. An error names the line, but does not quote it, because the file can contain secrets.
pub fn read_toml<T: DeserializeOwned>(path: &Path) -> Result<T, String> {
    let text = read(path)?;
    toml::from_str(&text).map_err(|error| {
        let before = &text.as_bytes()[..error.span().map_or(0, |span| span.start.min(text.len()))];
        let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
        let has_backslash = text.lines().nth(line - 1).is_some_and(|it| it.contains('\\'));
        let remedy =
            if has_backslash { "; put a path with backslashes into single quotes" } else { "" };
        format!("line {line} is not valid TOML: {}{remedy}", error.message().replace('\n', ", "))
    })
}

/// Finds what a shell of Windows has left in a path, although a Unix shell would have replaced it.
pub fn path_problem(path: &str) -> Option<&'static str> {
    if !cfg!(windows) {
        None
    } else if path.contains('"') {
        Some(
            "the path contains a quotation mark; write none in a variable, and no backslash before a closing one",
        )
    } else if path.split(['/', '\\']).next() == Some("~") {
        Some("the shell has not replaced ~; write the whole path")
    } else {
        None
    }
}

/// Returns the token in a text that was copied from a file or from a header.
pub fn token(text: &str) -> &str {
    let text = super::bare(text.trim_start_matches('\u{feff}'));
    let after = |text: &'_ str, word: &str| {
        text.get(..word.len()).filter(|it| it.eq_ignore_ascii_case(word)).map_or(0, str::len)
    };
    let text = text[after(text, "Authorization:")..].trim_start();
    text[after(text, "Bearer ")..].trim_start()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_encoding_gives_the_same_text() {
        let text = "{\"name\": \"Zoë 🙂\"}\r\n";
        let marked = format!("\u{feff}{text}");
        let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| {
            Vec::from_iter(text.encode_utf16().flat_map(bytes))
        };
        let orders = [u16::to_le_bytes, u16::to_be_bytes];
        for bytes in [text.into(), marked.clone().into()]
            .into_iter()
            .chain(orders.map(|it| utf16(&marked, it)))
        {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
        }
        for without_mark in orders.map(|it| utf16("{}", it)) {
            assert!(decode(&without_mark).unwrap_err().contains("byte order mark"));
        }
        for bad in [&b"Zo\xeb"[..], b"\xff\xfea", b"\xff\xfe\x00\xd8", b"\xff\xfe\0\0a\0\0\0"] {
            assert!(decode(bad).unwrap_err().ends_with("save it as UTF-8"), "{bad:?}");
        }
    }

    #[test]
    fn a_token_can_be_copied_with_its_header() {
        for text in
            ["abc", "abc\r\n", "\u{feff}abc", "\"abc\"", "Bearer abc", "authorization: bearer  abc"]
        {
            assert_eq!(token(text), "abc", "{text:?}");
        }
        assert_eq!(token("Bearers"), "Bearers");
    }
}
