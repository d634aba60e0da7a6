//! Writes options as a user would type them: `{"graceMilliseconds": 60000}` becomes `--grace=1m`.

use std::time::Duration;

use durahub_base::input::duration;
use serde::Serialize;
use serde_json::{Value, json};

use super::ActionRequest;

/// The name of an option without its dashes, and its value. A flag has none.
pub type Argument = (String, Option<String>);

/// Returns the options that are set.
pub fn arguments_of<T: clap::Args + Serialize>(options: &T) -> Vec<Argument> {
    arguments(&T::augment_args(clap::Command::default()), &json!(options))
}

impl ActionRequest {
    pub fn arguments(&self) -> Vec<Argument> {
        arguments(&(self.action().info().add_options)(clap::Command::default()), &json!(self))
    }
}

fn arguments(command: &clap::Command, fields: &Value) -> Vec<Argument> {
    let mut arguments = Vec::new();
    for option in command.get_arguments() {
        let Some(name) = option.get_long() else { continue };
        // The field `no_handler` has this name for clap, and the name `noHandler` in JSON.
        let id = option.get_id().as_str().replace('_', "");
        let mut fields = fields.as_object().into_iter().flatten();
        let Some((key, value)) = fields.find(|(key, _)| key.eq_ignore_ascii_case(&id)) else {
            continue;
        };
        for value in value.as_array().map_or_else(|| std::slice::from_ref(value), Vec::as_slice) {
            let text = match value {
                Value::Null | Value::Bool(false) => continue,
                Value::Bool(true) => None,
                Value::String(text) => Some(text.clone()),
                _ if key.ends_with("Milliseconds") => {
                    value.as_u64().map(Duration::from_millis).map(duration::format)
                }
                _ => Some(value.to_string()),
            };
            arguments.push((name.to_owned(), text));
        }
    }
    arguments
}
