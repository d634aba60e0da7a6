//! Reads and prints the JSON of the REST API.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::failure::{Failure, Reason};
use super::output;

pub(crate) fn decode<T: DeserializeOwned>(text: &str) -> Result<T, Failure> {
    serde_json::from_str(text).map_err(|error| {
        let text = format!(
            "cannot read the server's answer; use the binary of the server's version: {error}"
        );
        Failure::new(Reason::Other, text)
    })
}

/// Prints an answer with its fields in the order of the alphabet.
pub(crate) fn print(answer: &impl Serialize) -> anyhow::Result<()> {
    output::print_json(&json!(answer))
}

/// Returns the name that JSON has for the value of an enum.
pub(crate) fn name(value: impl Serialize) -> String {
    json!(value).as_str().unwrap_or_default().to_owned()
}

/// Formats a text that may be missing as the cell of a table.
pub(crate) fn cell(text: &Option<String>) -> String {
    output::escape_controls(text.as_deref().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use durahub_api::model::{Count, Time};

    #[test]
    fn a_missing_field_is_an_error_and_an_unknown_one_is_not() {
        assert_eq!(decode::<Count>(r#"{"count": 3, "later": 1}"#).unwrap().count, 3);
        assert!(format!("{:#}", decode::<Count>("{}").unwrap_err()).contains("`count`"));
    }

    #[test]
    fn each_time_of_a_server_can_be_read() {
        for time in [i64::MIN, 0, 1_700_000_000_123_456_789, i64::MAX].map(Time) {
            assert_eq!(decode::<Time>(&json!(time).to_string()).unwrap(), time);
        }
    }
}
