//! The configuration of a task hub, grouped as in its file. It has no pauses and no freeze.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use durahub_proto::own::{self, WorkKind};
use durahub_runtime::policy::hub_settings::{self, FROZEN};
use durahub_runtime::policy::{handlers, idle_entities};
use toml::Value;

use super::options::{self, PER_TAG, TASK_HUB};
use super::values::key_text;
use crate::model::HubSetting;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Section {
    /// The options before the first table.
    Top,
    Retention,
    Rules(WorkKind),
    Schedules,
}

impl Section {
    pub(super) const TABLES: [Section; 5] = [
        Section::Retention,
        Section::Rules(WorkKind::Orchestrator),
        Section::Rules(WorkKind::Activity),
        Section::Rules(WorkKind::Entity),
        Section::Schedules,
    ];

    pub(super) fn key(self) -> &'static str {
        match self {
            Section::Top => "",
            Section::Retention => "retention",
            Section::Rules(WorkKind::Orchestrator) => "orchestrations",
            Section::Rules(WorkKind::Activity) => "activities",
            Section::Rules(WorkKind::Entity) => "entities",
            Section::Schedules => "schedules",
        }
    }

    pub(super) fn has_names(self) -> bool {
        matches!(self, Section::Rules(_) | Section::Schedules)
    }

    pub(super) fn has_tags(self) -> bool {
        matches!(self, Section::Rules(WorkKind::Orchestrator | WorkKind::Activity))
    }

    pub(super) fn entry(self, name: &str) -> EntryName {
        EntryName { section: self, name: name.to_owned() }
    }
}

/// The header of a table, such as `activities.charge`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EntryName {
    pub(super) section: Section,
    /// In lower case, except for a schedule. Empty in a section without names.
    pub(super) name: String,
}

impl EntryName {
    fn of_setting(setting: &str) -> EntryName {
        if let Some((_, name)) = handlers::split(handlers::marked_rule(setting).unwrap_or(setting))
        {
            Section::Rules(WorkKind::Orchestrator).entry(name)
        } else if let Some(name) = setting.strip_prefix(idle_entities::PREFIX) {
            Section::Rules(WorkKind::Entity).entry(name)
        } else if hub_settings::is_retention(setting) {
            Section::Retention.entry("")
        } else {
            Section::Top.entry("")
        }
    }
}

impl fmt::Display for EntryName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.section.has_names() {
            true => write!(f, "{}.{}", self.section.key(), key_text(&self.name)),
            false => f.write_str(self.section.key()),
        }
    }
}

/// Everything under one header. An option with its default is missing.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Entry {
    /// The settings of the task hub that belong to this entry, such as `on-cancel:order`.
    pub(super) settings: BTreeMap<String, String>,
    /// By the tag of `per_tag`, which is empty for an ordinary limit.
    pub(super) limits: BTreeMap<String, own::Limit>,
    pub(super) schedule: Option<own::ScheduleSpec>,
    /// The keys that a file has written. Empty in a stored entry.
    pub(super) written_keys: BTreeSet<&'static str>,
}

impl Entry {
    /// Returns the tag of each table that the entry can need, beginning with the empty one.
    pub(super) fn tags(&self) -> impl Iterator<Item = &str> {
        std::iter::once("")
            .chain(self.limits.keys().map(String::as_str).filter(|it| !it.is_empty()))
    }
}

pub(super) type Entries = BTreeMap<EntryName, Entry>;

/// Groups the stored settings and limits of a task hub.
pub(super) fn of_stored(
    settings: BTreeMap<String, HubSetting>,
    limits: impl Iterator<Item = own::Limit>,
) -> Entries {
    let mut entries = Entries::new();
    for (name, setting) in
        settings.into_iter().filter(|(name, it)| !it.is_default && name != FROZEN)
    {
        let entry = entries.entry(EntryName::of_setting(&name)).or_default();
        entry.settings.insert(name, setting.value);
    }
    for limit in limits.map(|it| it.with_pause(false)).filter(own::Limit::is_set) {
        let entry = entries.entry(Section::Rules(limit.kind()).entry(&limit.name)).or_default();
        entry.limits.insert(limit.per_tag.clone(), limit);
    }
    entries
}

pub(super) fn settings_of(entries: &Entries) -> BTreeMap<String, String> {
    entries.values().flat_map(|it| it.settings.clone()).collect()
}

/// Returns the file of a task hub.
pub(super) fn to_toml(task_hub: &str, entries: &Entries) -> String {
    let line = |key: &str, value: Value| format!("{key} = {value}\n");
    let mut text = line(TASK_HUB, task_hub.into());
    for (name, entry) in entries {
        let table = |tag: &str| -> String {
            let per_tag = (!tag.is_empty()).then(|| line(PER_TAG, tag.into()));
            let options = options::of(name.section)
                .filter_map(|it| Some(line(&it.key, it.get(entry, name, tag)?)));
            per_tag.into_iter().chain(options).collect()
        };
        let tables: Vec<_> = entry.tags().map(table).filter(|it| !it.is_empty()).collect();
        for table in &tables {
            text += &match (name.section, tables.len()) {
                (Section::Top, _) => table.clone(),
                (_, 1) => format!("\n[{name}]\n{table}"),
                _ => format!("\n[[{name}]]\n{table}"),
            };
        }
    }
    text
}
