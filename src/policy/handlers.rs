//! The handlers of a task hub. Each one is a setting of its own, such as `on-cancel:order`.

use std::collections::BTreeMap;

use serde::Serialize;

use super::hub_settings::DEFAULT;
use crate::engine::state::EndRules;
use crate::input::choice;

/// Each call reads the settings of its task hub, so they must stay small.
pub(crate) const HANDLERS_MAX: usize = 100;
const NAME_BYTES: usize = 200;

/// The handlers of one name of orchestrations.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Handlers {
    pub(crate) orchestration: String,
    pub(crate) on_cancel: Option<String>,
    pub(crate) on_failure: Option<String>,
}

impl Handlers {
    /// Finds the handlers among the settings of a task hub.
    pub(crate) fn list(settings: impl IntoIterator<Item = (String, String)>) -> Vec<Handlers> {
        let mut by_name = BTreeMap::new();
        for (setting, value) in settings {
            let Some((prefix, name)) = split(&setting) else { continue };
            let new = || Handlers { orchestration: name.to_owned(), ..Default::default() };
            let handlers = by_name.entry(name.to_owned()).or_insert_with(new);
            match prefix {
                EndRules::ON_CANCEL => handlers.on_cancel = Some(value),
                _ => handlers.on_failure = Some(value),
            }
        }
        by_name.into_values().collect()
    }

    pub(crate) fn into_settings(self) -> BTreeMap<String, String> {
        let values =
            [(EndRules::ON_CANCEL, self.on_cancel), (EndRules::ON_FAILURE, self.on_failure)];
        values
            .into_iter()
            .filter_map(|(prefix, value)| Some((format!("{prefix}{}", self.orchestration), value?)))
            .collect()
    }
}

fn split(setting: &str) -> Option<(&'static str, &str)> {
    [EndRules::ON_CANCEL, EndRules::ON_FAILURE]
        .into_iter()
        .find_map(|it| Some((it, setting.strip_prefix(it)?)))
}

pub(crate) fn is_handler(setting: &str) -> bool {
    split(setting).is_some()
}

/// Returns the stored name and value of a handler's setting. An empty value removes the setting.
pub(super) fn stored(setting: &str, value: &str) -> Result<(String, String), String> {
    let (prefix, name) = split(setting).unwrap_or_default();
    let (name, value) = (name.trim().to_lowercase(), value.trim());
    let is_name = |it: &str| {
        (1..=NAME_BYTES).contains(&it.len()) && !it.contains(|c: char| c == ',' || c.is_control())
    };
    let problem = if !is_name(&name) {
        "write one name of orchestrations, such as order or import-*"
    } else if !is_name(value) || value.contains('*') {
        "write off, default, or the name of one orchestration"
    } else {
        let value = match value {
            _ if choice::is(value, DEFAULT) => "",
            _ if choice::is(value, EndRules::OFF) => EndRules::OFF,
            handler => handler,
        };
        return Ok((format!("{prefix}{name}"), value.to_owned()));
    };
    Err(format!("{setting:.64}: {problem}, with at most {NAME_BYTES} bytes"))
}
