//! The handlers of a task hub. Each one is a setting of its own, such as `on-cancel:order`. A second setting,
//! such as `undoes:on-cancel:order`, marks a handler that undoes.

use std::collections::BTreeMap;

use durahub_base::input::choice;
use durahub_engine::state::EndRules;

use super::hub_settings::DEFAULT;

/// Each call reads the settings of its task hub, so they must stay small.
pub const HANDLERS_MAX: usize = 100;
const NAME_BYTES: usize = 200;
pub const YES: &str = "yes";
pub const NO: &str = "no";

/// The handlers of one name of orchestrations.
#[derive(Clone, Debug, Default)]
pub struct Handlers {
    pub orchestration: String,
    pub on_cancel: Option<String>,
    pub on_failure: Option<String>,
    pub on_cancel_undoes: bool,
    pub on_failure_undoes: bool,
}

/// A change of the handlers of one name. `None` changes nothing.
#[derive(Clone, Debug, Default)]
pub struct HandlerChange {
    pub orchestration: String,
    pub on_cancel: Option<String>,
    pub on_failure: Option<String>,
    /// Applies to the handlers that this change names.
    pub undoes: Option<bool>,
}

impl Handlers {
    /// Finds the handlers among the settings of a task hub.
    pub fn list(settings: impl IntoIterator<Item = (String, String)>) -> Vec<Handlers> {
        let (settings, mut by_name) = (BTreeMap::from_iter(settings), BTreeMap::new());
        for (setting, value) in &settings {
            let Some((prefix, name)) = split(setting) else { continue };
            let new = || Handlers { orchestration: name.to_owned(), ..Default::default() };
            let handlers = by_name.entry(name).or_insert_with(new);
            let rule = (Some(value.clone()), settings.contains_key(&mark_of(setting)));
            match prefix {
                EndRules::ON_CANCEL => (handlers.on_cancel, handlers.on_cancel_undoes) = rule,
                _ => (handlers.on_failure, handlers.on_failure_undoes) = rule,
            }
        }
        by_name.into_values().collect()
    }

    /// Returns the name and its two handlers for a table.
    pub fn cells(&self) -> [String; 3] {
        let cell = |handler: &Option<String>, undoes| {
            format!(
                "{}{}",
                handler.as_deref().unwrap_or("-"),
                if undoes { " (undoes)" } else { "" }
            )
        };
        [
            self.orchestration.clone(),
            cell(&self.on_cancel, self.on_cancel_undoes),
            cell(&self.on_failure, self.on_failure_undoes),
        ]
    }
}

impl HandlerChange {
    pub fn into_settings(self) -> BTreeMap<String, String> {
        let mut settings = BTreeMap::new();
        for (prefix, value) in
            [(EndRules::ON_CANCEL, self.on_cancel), (EndRules::ON_FAILURE, self.on_failure)]
        {
            let Some(value) = value else { continue };
            let rule = format!("{prefix}{}", self.orchestration);
            if let Some(undoes) = self.undoes
                && names_handler(&value)
            {
                settings.insert(mark_of(&rule), if undoes { YES } else { NO }.to_owned());
            }
            settings.insert(rule, value);
        }
        settings
    }
}

/// Returns the prefix of a rule, and its name of orchestrations.
pub fn split(setting: &str) -> Option<(&'static str, &str)> {
    [EndRules::ON_CANCEL, EndRules::ON_FAILURE]
        .into_iter()
        .find_map(|it| Some((it, setting.strip_prefix(it)?)))
}

/// Whether a setting names a handler, or marks one.
pub fn is_handler(setting: &str) -> bool {
    split(marked_rule(setting).unwrap_or(setting)).is_some()
}

/// If `setting` is a mark, returns the setting with the name of its handler.
pub fn marked_rule(setting: &str) -> Option<&str> {
    setting.strip_prefix(EndRules::UNDOES)
}

pub fn mark_of(rule: &str) -> String {
    format!("{}{rule}", EndRules::UNDOES)
}

/// Whether the value of a rule is the name of an orchestration.
pub fn names_handler(value: &str) -> bool {
    !(value.is_empty() || choice::is(value, DEFAULT) || choice::is(value, EndRules::OFF))
}

/// Completes the `changes` of the `stored` settings: a mark belongs to its handler, and goes with it.
///
/// A new handler must come with its mark, because neither guess is safe. An unmarked refund can overtake the charge, and a
/// marked notification prevents a rewind.
pub fn update_marks(
    stored: &BTreeMap<String, String>,
    changes: &mut BTreeMap<String, String>,
) -> Result<(), String> {
    for (setting, value) in changes.clone() {
        let mark = mark_of(&setting);
        if let Some(rule) = marked_rule(&setting) {
            let handler = changes.get(rule).or_else(|| stored.get(rule));
            if value == YES && !handler.is_some_and(|it| names_handler(it)) {
                return Err(format!("{setting}: there is no handler to mark; set {rule} too"));
            }
        } else if split(&setting).is_some()
            && !changes.contains_key(&mark)
            && stored.get(&setting) != Some(&value)
        {
            if names_handler(&value) {
                return Err(format!(
                    "undoes: is missing for {value}; choose yes if this handler undoes steps, such as a refund does, or else no \
                     (--undoes=yes or --undoes=no, or the setting {mark})"
                ));
            }
            changes.extend(stored.contains_key(&mark).then(|| (mark, String::new())));
        }
    }
    Ok(())
}

/// Returns the stored name and value of a handler's setting. An empty value removes the setting.
pub(super) fn stored(setting: &str, value: &str) -> Result<(String, String), String> {
    if let Some(rule) = marked_rule(setting) {
        let value = match value.trim().to_lowercase().as_str() {
            YES | "true" => YES,
            NO | "false" | DEFAULT => "",
            _ => return Err(format!("{setting:.64}: write yes or no")),
        };
        return Ok((mark_of(&stored(rule, DEFAULT)?.0), value.to_owned()));
    }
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
