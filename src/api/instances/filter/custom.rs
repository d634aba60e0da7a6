//! The spellings that a value of `custom:` stands for.
//!
//! People type `custom:stage=approved` for the status `{"stage": "approved"}`. If they copy the JSON instead, their shell
//! makes `{stage:approved}` of it. So such a value also matches the field with this key.

use durahub_base::input::words::words;
use durahub_engine::read::TextPattern;
use serde_json::Map;

/// Returns a pattern with its other spellings. The pattern begins and ends with a star.
pub(super) fn spellings(pattern: TextPattern) -> Vec<TextPattern> {
    let mut all = vec![pattern.parts[1..pattern.parts.len() - 1].to_vec()];
    // The value of a field is a string, or else ends at a comma or a brace.
    for (open, close) in [("\"", "\""), ("", ","), ("", "}")] {
        all.extend(as_field(&all[0], open, close));
    }
    if let Some(fields) = copied_fields(&all[0]) {
        // `"items":1` must not match `"items":12`.
        all.retain(|it| !it[0].ends_with(char::is_numeric));
        all.extend([",", "}", "\n", " "].map(|end| vec![format!("{fields}{end}")]));
    }
    // The engine ignores only the case of A to Z.
    for parts in all.clone().into_iter().filter(|it| !it.concat().is_ascii()) {
        for change in [str::to_lowercase, str::to_uppercase, capitalize] {
            all.push(parts.iter().map(|it| change(it)).collect());
        }
    }
    all.sort_unstable();
    all.dedup();
    let between_stars = |parts| [vec![String::new()], parts, vec![String::new()]].concat();
    all.into_iter()
        .map(|parts| TextPattern { parts: between_stars(parts), ignores_case: true })
        .collect()
}

/// Returns the fields of a JSON object without its braces, because the status can have further fields. Also removes the
/// indentation that the page of an instance adds.
fn copied_fields(typed: &[String]) -> Option<String> {
    let [text] = typed else { return None };
    let fields = text.strip_prefix('{').and_then(|it| it.strip_suffix('}')).unwrap_or(text);
    let object: Map<_, _> = serde_json::from_str(&format!("{{{fields}}}")).ok()?;
    (!object.is_empty()).then(|| words(fields).concat())
}

fn as_field(typed: &[String], open: &str, close: &str) -> Option<Vec<String>> {
    let (key, value) = typed[0].split_once(['=', ':']).filter(|(key, _)| !key.contains('"'))?;
    let mut parts = typed.to_vec();
    parts[0] = format!("\"{}\":{open}{}", key.trim_start_matches('{').trim(), value.trim_start());
    let last = parts.last_mut()?;
    *last = format!("{}{close}", last.trim_end_matches('}'));
    Some(parts)
}

/// Writes the first letter of each word in upper case, and the others in lower case.
fn capitalize(text: &str) -> String {
    let words = text.split_inclusive(|c: char| !c.is_alphabetic());
    let parts = words.map(|word| word.split_at(word.ceil_char_boundary(1)));
    parts.map(|(first, rest)| first.to_uppercase() + &rest.to_lowercase()).collect()
}
