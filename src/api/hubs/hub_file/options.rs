//! The options of each section. The reader, the difference, the export, the JSON Schema and `hub rule` all follow this table.

use std::sync::LazyLock;

use durahub_base::input::choice;
use durahub_engine::state::EndRules;
use durahub_proto::own::{self, WorkKind};
use durahub_runtime::policy::hub_settings::{self, FROZEN, HUB_SETTINGS, Values};
use durahub_runtime::policy::limit_options::{
    COUNT, LIMIT_OPTIONS, LimitOption, OFF, RATE, SWITCH, TEXTS, list,
};
use durahub_runtime::policy::{handlers, idle_entities};
use toml::Value;

use super::entries::{Entry, EntryName, Section};
use super::schedule_options::{SCHEDULE_OPTIONS, ScheduleOption};
use super::values::{Shape, is_same_key, text_of, texts_of};

pub(super) const TASK_HUB: &str = "task_hub";
pub(super) const UNDOES: &str = "undoes";
pub(super) const PER_TAG: &str = "per_tag";
/// The settings of the table `retention` begin with this text.
pub(super) const RETENTION_PREFIX: &str = "keep-";
/// The key of each handler, and the beginning of its setting.
pub(super) const HANDLERS: [(&str, &str); 2] =
    [("on_cancel", EndRules::ON_CANCEL), ("on_failure", EndRules::ON_FAILURE)];

pub(super) struct FileOption {
    pub(super) section: Section,
    pub(super) key: String,
    pub(super) purpose: &'static str,
    pub(super) shape: Shape,
    place: Place,
}

/// Where the value of an option is stored.
#[derive(Clone, Copy)]
enum Place {
    /// In the setting whose name is this text and the name of the entry.
    Setting(&'static str),
    /// In the settings that mark the handlers of the entry.
    Undoes,
    Limit(&'static LimitOption),
    Schedule(&'static ScheduleOption),
}

pub(super) static OPTIONS: LazyLock<Vec<FileOption>> = LazyLock::new(|| {
    let mut all = Vec::new();
    let mut add = |section, name: &str, shape, place, purpose| {
        all.push(FileOption { section, key: name.replace('-', "_"), purpose, shape, place });
    };
    for setting in HUB_SETTINGS.iter().filter(|it| it.name != FROZEN) {
        let (section, shape) = match setting.values {
            Values::Retention => (Section::Retention, Shape::Duration),
            Values::Choice(choices) => (Section::Top, Shape::Choice(choices)),
            Values::ErrorTypes => (Section::Top, Shape::Texts),
            Values::Count => (Section::Top, Shape::Number),
        };
        let status = setting.name.strip_prefix(RETENTION_PREFIX);
        let name = status.filter(|_| section == Section::Retention).unwrap_or(setting.name);
        add(section, name, shape, Place::Setting(setting.name), setting.help);
    }
    for option in LIMIT_OPTIONS {
        let shape = match option.value_name {
            COUNT | RATE => Shape::Number,
            TEXTS => Shape::Texts,
            SWITCH => Shape::Switch,
            _ => Shape::Duration,
        };
        for kind in option.kinds {
            add(Section::Rules(*kind), option.name, shape, Place::Limit(option), option.purpose);
        }
    }
    let orchestrations = Section::Rules(WorkKind::Orchestrator);
    let purposes = [
        "The orchestration that starts after a cancellation or a deadline",
        "The orchestration that starts after a failure or a termination",
    ];
    for ((key, prefix), purpose) in HANDLERS.into_iter().zip(purposes) {
        add(orchestrations, key, Shape::Text, Place::Setting(prefix), purpose);
    }
    add(
        orchestrations,
        UNDOES,
        Shape::Undoes,
        Place::Undoes,
        "true: the handlers are compensations, which undo steps, so an instance ends only after them. on_cancel or on_failure: \
         only this handler is one. false: none is. A new handler needs this option",
    );
    add(
        Section::Rules(WorkKind::Entity),
        "idle",
        Shape::Duration,
        Place::Setting(idle_entities::PREFIX),
        "Time from the last operation of an entity to its deletion",
    );
    for option in SCHEDULE_OPTIONS {
        add(Section::Schedules, option.key, option.shape, Place::Schedule(option), option.help);
    }
    all
});

pub(super) fn of(section: Section) -> impl Iterator<Item = &'static FileOption> {
    OPTIONS.iter().filter(move |it| it.section == section)
}

impl FileOption {
    /// The purpose, and the special values of a file.
    pub(super) fn help(&self) -> String {
        match (self.place, self.exemption()) {
            (Place::Limit(option), _) => option.help(),
            (_, Some(word)) => format!("{}. {word}: none, even if a pattern has one", self.purpose),
            (_, None) => self.purpose.to_owned(),
        }
    }

    /// Returns the word of a file that exempts a name from the value of a pattern.
    pub(super) fn exemption(&self) -> Option<&'static str> {
        match self.place {
            Place::Limit(option) => option.exemption,
            Place::Setting(_) if self.section.has_names() => Some(OFF),
            _ => None,
        }
    }

    /// The name of the flag.
    pub(super) fn flag(&self) -> String {
        self.key.replace('_', "-")
    }

    /// Returns the tag to which the option applies in a table with `per_tag`. A timeout, for example, applies to all values.
    pub(super) fn tag<'a>(&self, per_tag: &'a str) -> &'a str {
        if matches!(self.place, Place::Limit(it) if it.is_per_tag) { per_tag } else { "" }
    }

    /// Returns the value in the form of an export. `None` for the default.
    pub(super) fn get(&self, entry: &Entry, at: &EntryName, tag: &str) -> Option<Value> {
        match self.place {
            Place::Limit(option) => self.value_of((option.get)(entry.limits.get(tag)?)?),
            _ if !tag.is_empty() => None,
            Place::Setting(prefix) => {
                let text = entry.settings.get(&format!("{prefix}{}", at.name))?.clone();
                match self.shape {
                    Shape::Texts | Shape::Number => self.value_of(text),
                    _ => Some(Value::String(text)),
                }
            }
            Place::Undoes => {
                let (marked, others): (Vec<_>, Vec<_>) = marks(entry, at)
                    .into_iter()
                    .partition(|(_, mark)| entry.settings.contains_key(mark));
                match (&marked[..], &others[..]) {
                    ([], []) => None,
                    ([], _) => Some(false.into()),
                    (_, []) => Some(true.into()),
                    ([(key, _), ..], _) => Some((*key).into()),
                }
            }
            Place::Schedule(option) => (option.get)(entry.schedule.as_ref()?),
        }
    }

    /// Turns a value as it would follow a flag into that of a file.
    fn value_of(&self, text: String) -> Option<Value> {
        match self.shape {
            Shape::Texts => list(&text).ok().map(Value::from),
            Shape::Switch => choice::switch(&text).ok().map(Value::from),
            _ => {
                let float = |_| text.parse().map(Value::Float);
                let number = text.parse().map(Value::Integer).or_else(float);
                Some(number.unwrap_or(Value::String(text)))
            }
        }
    }

    /// The reverse of [`FileOption::value_of`].
    fn text_of(&self, value: &Value) -> Result<String, String> {
        match value {
            Value::Array(_) if self.shape == Shape::Texts => {
                Ok(serde_json::json!(texts_of(value)?).to_string())
            }
            _ => text_of(value),
        }
    }

    /// Reads a value. The error is the remedy.
    pub(super) fn set(
        &self,
        entry: &mut Entry,
        at: &EntryName,
        tag: &str,
        value: &Value,
    ) -> Result<(), String> {
        match self.place {
            Place::Setting(_) if value.is_bool() && self.shape != Shape::Number => {
                Err("write a text in quotes, or omit the option".to_owned())
            }
            Place::Setting(prefix) => set_setting(entry, prefix, &at.name, &self.text_of(value)?),
            Place::Undoes => set_undoes(entry, at, &text_of(value)?),
            Place::Limit(option) => {
                let limit = entry.limits.entry(tag.to_owned()).or_insert_with(|| target(at, tag));
                (option.set)(limit, &self.text_of(value)?)?;
                match limit.is_paused() {
                    true => {
                        Err("0 is a pause, and rules have none; use `durahub hub limit --pause`"
                            .to_owned())
                    }
                    false => Ok(()),
                }
            }
            Place::Schedule(option) => (option.set)(entry.schedule.get_or_insert_default(), value),
        }
    }

    /// Gives an option of a name its default again.
    pub(super) fn remove(
        &self,
        entry: &mut Entry,
        at: &EntryName,
        tag: &str,
    ) -> Result<(), String> {
        match self.place {
            Place::Undoes => entry.settings.retain(|it, _| handlers::marked_rule(it).is_none()),
            Place::Setting(prefix) => drop(entry.settings.remove(&format!("{prefix}{}", at.name))),
            Place::Limit(_) | Place::Schedule(_) => self.set(entry, at, tag, &OFF.into())?,
        }
        Ok(())
    }
}

/// Returns a limit without options.
pub(super) fn target(at: &EntryName, tag: &str) -> own::Limit {
    let mut limit =
        own::Limit { name: at.name.clone(), per_tag: tag.to_owned(), ..Default::default() };
    if let Section::Rules(kind) = at.section {
        limit.set_kind(kind);
    }
    limit
}

fn set_setting(entry: &mut Entry, prefix: &str, name: &str, text: &str) -> Result<(), String> {
    let setting = format!("{prefix}{name}");
    let Some((stored, value)) = hub_settings::own_value(&setting, text)? else { return Ok(()) };
    if stored != setting {
        return Err(format!("write the name of its table as {}", &stored[prefix.len()..]));
    }
    entry.settings.insert(stored, value);
    Ok(())
}

/// Returns the key of each handler that an entry names, and the setting that would mark it.
pub(super) fn marks(entry: &Entry, at: &EntryName) -> Vec<(&'static str, String)> {
    let rules = HANDLERS.into_iter().map(|(key, prefix)| (key, format!("{prefix}{}", at.name)));
    rules
        .filter(|(_, rule)| entry.settings.get(rule).is_some_and(|it| handlers::names_handler(it)))
        .map(|(key, rule)| (key, handlers::mark_of(&rule)))
        .collect()
}

/// Whether an entry names a handler that its `old` form does not.
pub(super) fn has_new_handler(at: &EntryName, new: &Entry, old: &Entry) -> bool {
    marks(new, at).iter().any(|(_, mark)| {
        let rule = handlers::marked_rule(mark).unwrap_or_default();
        old.settings.get(rule) != new.settings.get(rule)
    })
}

fn set_undoes(entry: &mut Entry, at: &EntryName, text: &str) -> Result<(), String> {
    let mut marks = marks(entry, at);
    match choice::switch(text) {
        Ok(false) => return Ok(()),
        Ok(true) => {}
        _ if HANDLERS.iter().any(|(key, _)| is_same_key(key, text)) => {
            marks.retain(|(key, _)| is_same_key(key, text));
        }
        _ => return Err(r#"write true, false, "on_cancel" or "on_failure""#.to_owned()),
    }
    if marks.is_empty() {
        return Err("there is no handler to mark; name one with on_cancel or on_failure".to_owned());
    }
    entry.settings.extend(marks.into_iter().map(|(_, mark)| (mark, handlers::YES.to_owned())));
    Ok(())
}
