//! Turns the values of TOML into the texts that the readers of [`durahub_base::input`] take.

use toml::Value;

/// The kind of an option's value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    Text,
    /// One text, or a list.
    Texts,
    Number,
    Duration,
    Durations,
    Time,
    Choice(&'static [&'static str]),
    Switch,
    Undoes,
    Tags,
    /// A list of changes can end up in a log, so it does not show such a value.
    Payload,
}

/// Returns a single value as it would follow a flag.
pub(super) fn text_of(value: &Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Datetime(time) => Ok(time.to_string()),
        Value::Array(_) | Value::Table(_) => {
            Err("write one value, not a list or a table".to_owned())
        }
        other => Ok(other.to_string()),
    }
}

/// Like [`text_of`], for a text that must stay as it is. As a number, the version `1.10` would become `1.1`.
pub(super) fn exact_text_of(value: &Value) -> Result<String, String> {
    if value.is_float() { Err("put the value into quotes".to_owned()) } else { text_of(value) }
}

/// Reads one value, or a list.
pub(super) fn texts_of(value: &Value) -> Result<Vec<String>, String> {
    match value {
        Value::Array(items) => items.iter().map(text_of).collect(),
        one => Ok(vec![text_of(one)?]),
    }
}

/// The reverse of [`texts_of`].
pub(super) fn one_or_list(mut texts: Vec<String>) -> Option<Value> {
    if texts.len() > 1 { Some(texts.into()) } else { texts.pop().map(Value::String) }
}

/// People copy keys from flags and from JSON, so `per-second` and `perSecond` both mean `per_second`.
pub(super) fn is_same_key(a: &str, b: &str) -> bool {
    fn letters(key: &str) -> impl Iterator<Item = char> {
        key.chars().filter(|c| !"-_".contains(*c)).map(|c| c.to_ascii_lowercase())
    }
    letters(a).eq(letters(b))
}

/// Returns a name as a key of TOML, with quotes if it needs them.
pub(super) fn key_text(name: &str) -> String {
    let line = toml::Table::from_iter([(name.to_owned(), Value::Integer(0))]).to_string();
    line.strip_suffix(" = 0\n").unwrap_or(name).to_owned()
}

pub(super) fn to_json(value: &Value) -> Result<serde_json::Value, String> {
    match value {
        Value::Array(items) => items.iter().map(to_json).collect(),
        Value::Table(table) => table.iter().map(|(key, it)| Ok((key, to_json(it)?))).collect(),
        Value::Datetime(time) => Ok(time.to_string().into()),
        Value::Float(number) if !number.is_finite() => {
            Err("JSON has no inf or nan; write a number".to_owned())
        }
        other => Ok(serde_json::json!(other)),
    }
}
