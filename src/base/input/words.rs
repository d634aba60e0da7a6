//! Splits a filter into its words and their values. `api::instances::filter` gives the words their meaning.
//!
//! A value with spaces or special characters stands in double quotes, with the escapes of JSON.

use serde::de::{DeserializeOwned, IgnoredAny};

/// Splits a filter into its words.
pub fn words(text: &str) -> Vec<&str> {
    let all = split_outside_quotes(text, char::is_whitespace);
    all.into_iter().filter(|word| !word.is_empty()).collect()
}

/// Splits the value of a word at its commas.
pub fn alternatives(value: &str) -> Vec<&str> {
    let all = split_outside_quotes(value, |c| c == ',');
    all.into_iter().filter(|part| !part.is_empty()).collect()
}

/// Returns the texts before, between and after the stars of a value.
pub fn pattern_parts(value: &str) -> Result<Vec<String>, String> {
    split_outside_quotes(value, |c| c == '*').into_iter().map(unquote).collect()
}

/// Returns a value in a form that has no special characters.
pub fn quote(value: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "-_.:=@/+".contains(c);
    match !value.is_empty() && value.chars().all(is_plain) {
        true => value.to_owned(),
        false => exactly(value),
    }
}

/// Returns a value in the form that matches only this text, with its case.
pub fn exactly(value: &str) -> String {
    serde_json::Value::from(value).to_string()
}

/// Removes the quotes from a value.
pub fn unquote(mut text: &str) -> Result<String, String> {
    let mut value = String::new();
    while let Some(start) = text.find('"') {
        let mut strings = serde_json::Deserializer::from_str(&text[start..]).into_iter::<String>();
        value += &text[..start];
        value += &strings
            .next()
            .and_then(Result::ok)
            .ok_or("has an unclosed quote or an invalid escape")?;
        text = &text[start + strings.byte_offset()..];
    }
    Ok(value + text)
}

/// Splits a word into its key and its value. `None` if the word has no key.
pub fn key_and_value(word: &str) -> Option<(&str, &str)> {
    word.split_once(':').filter(|(key, _)| key.chars().all(|c| c.is_ascii_alphabetic()))
}

/// Replaces single and typographic quotes around a value with double quotes, quotes copied JSON, and joins a time of day
/// with its date.
pub fn clean(text: &str) -> String {
    let text = quote_copied_json(text).unwrap_or_else(|| text.to_owned());
    let (mut clean, mut rest) = (String::new(), text.as_str());
    // Each round handles the text up to the next quote outside of double quotes.
    while let [before, _, ..] = split_outside_quotes(rest, |c| "'‘“„".contains(c))[..] {
        let mut after = rest[before.len()..].chars();
        let (open, after) = (after.next().unwrap_or_default(), after.as_str());
        let closers: &[char] = if "'‘".contains(open) { &['\'', '’'] } else { &['”', '“'] };
        let ends_value = |rest: &str| rest.is_empty() || rest.starts_with([' ', ',', '*']);
        let value = after
            .split_once(closers)
            .filter(|(_, rest)| before.ends_with([':', '=', ',']) && ends_value(rest));
        clean += before;
        clean += &value.map_or_else(|| open.to_string(), |(value, _)| exactly(value));
        rest = value.map_or(after, |(_, rest)| rest);
    }
    clean += rest;
    let mut joined = String::new();
    for word in words(&clean) {
        let is_time_of_day =
            word.split_once(':').is_some_and(|(hour, _)| hour.parse::<u8>().is_ok());
        let ends_with_date = joined
            .get(joined.len().saturating_sub(10)..)
            .is_some_and(|it| it.parse::<jiff::civil::Date>().is_ok());
        joined.extend((!joined.is_empty()).then_some(if is_time_of_day && ends_with_date {
            'T'
        } else {
            ' '
        }));
        joined += word;
    }
    joined
}

/// In `custom:{"stage": "paid", "items": 2}`, the quotes, spaces and commas belong to the value. Returns the filter with
/// this value in quotes, or `None` if it has no such word.
fn quote_copied_json(text: &str) -> Option<String> {
    let (_, value) = words(text)
        .into_iter()
        .filter_map(key_and_value)
        .find(|(key, _)| key.eq_ignore_ascii_case("custom"))?;
    let (before, from_value) = text.split_at(value.as_ptr().addr() - text.as_ptr().addr());
    let after = match value.starts_with('[') {
        true => skip_json::<IgnoredAny>(from_value)?,
        false => skip_fields(from_value)?,
    };
    let json = &from_value[..from_value.len() - after.len()];
    Some(format!("{before}{}{after}", exactly(json)))
}

/// Skips at least one field of a JSON object, with or without the braces.
fn skip_fields(text: &str) -> Option<&str> {
    let skip_field = |text| skip_json::<IgnoredAny>(skip_json::<String>(text)?.strip_prefix(':')?);
    let mut rest = skip_field(text.strip_prefix('{').unwrap_or(text))?;
    while let Some(after) = rest.strip_prefix(',').and_then(skip_field) {
        rest = after;
    }
    Some(rest.trim_start().strip_prefix('}').unwrap_or(rest))
}

/// Returns the text after its first JSON value.
fn skip_json<T: DeserializeOwned>(text: &str) -> Option<&str> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<T>();
    values.next()?.ok()?;
    Some(&text[values.byte_offset()..])
}

pub(super) fn split_outside_quotes(text: &str, is_separator: impl Fn(char) -> bool) -> Vec<&str> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let parts = text.split(|c| {
        is_quoted ^= c == '"' && !is_escaped;
        is_escaped = is_quoted && c == '\\' && !is_escaped;
        !is_quoted && is_separator(c)
    });
    parts.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_quotes_count_only_around_a_whole_value() {
        for (text, expected) in [
            ("name:'a b',‘c’ tag:k=“d e”", r#"name:"a b","c" tag:k="d e""#),
            ("id:o'brien name:it's", "id:o'brien name:it's"),
            (r#"name:"x:'a'" id:'b"#, r#"name:"x:'a'" id:'b"#),
            (
                "ended:2030-01-31 08:00..2030-02-01  09:30",
                "ended:2030-01-31T08:00..2030-02-01T09:30",
            ),
            ("  name:a   08:00 ", "name:a 08:00"),
        ] {
            assert_eq!(clean(text), expected);
        }
    }
}
