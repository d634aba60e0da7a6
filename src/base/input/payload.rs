//! Checks payloads that people write. The server accepts any text, but the SDKs expect JSON.

use serde::de::Error as _;
use serde::{Deserialize as _, Deserializer};
use serde_json::Value;
use serde_json::value::RawValue;

pub fn is_json(text: &str) -> bool {
    serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()
}

/// Says where a payload is not JSON. The sentence does not quote the payload.
pub fn problem(field: &str, text: &str) -> Option<String> {
    let error = serde_json::from_str::<serde::de::IgnoredAny>(text).err()?;
    Some(format!("{field} is not JSON ({error})"))
}

/// Returns a warning about a payload that is not JSON.
pub fn warning(field: &str, text: &str) -> Option<String> {
    Some(problem(field, text)? + "; the server accepts it, but most SDKs cannot read it")
}

/// Reads a payload in a JSON request. A string is the payload itself, and any other value stands for its own JSON text.
pub fn text_or_json<'de, D: Deserializer<'de>>(json: D) -> Result<Option<String>, D::Error> {
    let text = |raw: Box<RawValue>| serde_json::from_str(raw.get()).map_err(D::Error::custom);
    match Option::<Box<RawValue>>::deserialize(json)? {
        Some(raw) if raw.get().starts_with('"') => text(raw),
        raw => Ok(raw.map(|raw| raw.get().to_owned())),
    }
}

/// Reads a field of a JSON request that takes a name or a number.
pub fn text_or_number<'de, D: Deserializer<'de>>(json: D) -> Result<String, D::Error> {
    match Value::deserialize(json)? {
        Value::String(text) => Ok(text),
        Value::Number(number) if number.is_u64() => Ok(number.to_string()),
        _ => Err(D::Error::custom("must be a name, or a number from 0")),
    }
}
