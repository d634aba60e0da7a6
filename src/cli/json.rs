//! Reads and prints the answers that contain the JSON of the REST API. They have the types of `api::model`.

use anyhow::Context as _;
use durahub_proto::own::JsonResponse;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use tonic::{Response, Status};

use super::failure::Failure;
use super::output;
use crate::api::model::Time;

pub(super) fn parse<T: DeserializeOwned>(
    answer: Result<Response<JsonResponse>, Status>,
) -> anyhow::Result<T> {
    decode(&answer.map_err(Failure::from)?.into_inner().json)
}

fn decode<T: DeserializeOwned>(text: &str) -> anyhow::Result<T> {
    serde_json::from_str(text)
        .context("cannot read the server's answer; use the binary of the server's version")
}

/// Prints an answer with its fields in the order of the alphabet.
pub(super) fn print(answer: &impl Serialize) -> anyhow::Result<()> {
    output::print_json(&json!(answer))
}

/// Returns the name that JSON has for the value of an enum.
pub(super) fn name(value: impl Serialize) -> String {
    json!(value).as_str().unwrap_or_default().to_owned()
}

/// Formats a text that may be missing as the cell of a table.
pub(super) fn cell(text: &Option<String>) -> String {
    output::escape_controls(text.as_deref().unwrap_or_default())
}

/// Formats a time as the cell of a table.
pub(super) fn time(time: impl Into<Option<Time>>) -> String {
    output::time(time.into().map(Into::into).as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::model::Count;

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
