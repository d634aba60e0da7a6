//! The filter word `custom:`.
//!
//! An operator types `custom:Prüfung`, but the Python SDK has stored `"Pr\u00fcfung"`. The engine parses no payload, so the
//! condition also contains the text as each SDK would encode it.

use crate::engine::read::{TextCondition, TextField, TextPattern};

/// For each kind of JSON encoder, the characters that it writes as `\u` and four digits.
const ESCAPED: [fn(char) -> bool; 4] = [
    // JavaScript, Java
    |_| false,
    // Python
    |it| !it.is_ascii(),
    // Go
    |it| "<>&".contains(it),
    // .NET
    |it| !it.is_ascii() || "<>&'\"+`".contains(it),
];

pub(super) fn condition(raw: &str) -> Result<TextCondition, String> {
    let mut patterns = super::patterns(TextField::CustomStatus, raw)?;
    for typed in patterns.clone() {
        for is_escaped in ESCAPED {
            let parts = typed.parts.iter().map(|part| encode(part, is_escaped)).collect();
            let encoded = TextPattern { parts, ignores_case: typed.ignores_case };
            if !patterns.contains(&encoded) {
                patterns.push(encoded);
            }
        }
    }
    Ok(TextCondition { field: TextField::CustomStatus.into(), tag: String::new(), patterns })
}

fn encode(text: &str, is_escaped: fn(char) -> bool) -> String {
    let encode_one = |character: char| match character {
        _ if is_escaped(character) => character
            .encode_utf16(&mut [0; 2])
            .iter()
            .map(|unit| format!("\\u{unit:04x}"))
            .collect(),
        '"' | '\\' => format!("\\{character}"),
        _ => character.to_string(),
    };
    text.chars().map(encode_one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_matches_the_encoding_of_each_sdk() {
        let patterns = condition("\"prüft R&D 🙂\"").unwrap().patterns;
        let matches = |stored| patterns.iter().any(|it| it.matches(stored));
        for stored in [
            r#"{"stage":"Prüft R&D 🙂"}"#,
            r#""Pr\u00fcft R&D \ud83d\ude42""#,
            r#""Prüft R\u0026D 🙂""#,
            r#""Pr\u00FCft R\u0026D \uD83D\uDE42""#,
        ] {
            assert!(matches(stored), "{stored}");
        }
        assert!(!matches(r#""Pruft R&D 🙂""#));
    }
}
