//! The difference between a task hub and its file: as a report for people, and as the changes that remove it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use durahub_proto::own;
use durahub_runtime::policy::handlers;
use durahub_runtime::policy::hub_settings::DEFAULT;
use serde::{Deserialize, Serialize};
use tonic::Status;
use utoipa::ToSchema;

use super::entries::{Entries, Entry, EntryName};
use super::options;
use super::values::Shape;

/// What an apply changes.
#[derive(Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = FileChanges)]
pub struct Report {
    pub task_hub: String,
    /// Whether the apply creates the task hub.
    pub is_new: bool,
    pub changes: Vec<OptionChange>,
    /// The entries that stay, although the file lacks them.
    pub not_in_file: Vec<String>,
    /// One sentence for each change that can delete data.
    pub deletions: Vec<String>,
    pub warnings: Vec<String>,
}

impl Report {
    pub fn has_changes(&self) -> bool {
        self.is_new || !self.changes.is_empty()
    }

    /// Fails if the changes can delete data, and the user has not allowed that. `source` is `file` or `rule`.
    pub(super) fn check_consent(&self, source: &str, allows_deletion: bool) -> Result<(), Status> {
        if self.deletions.is_empty() || allows_deletion {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "nothing has changed, because the {source} needs your consent: {}",
            self.deletions.join("; ")
        )))
    }
}

/// The change of one option.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct OptionChange {
    /// The header of the table. Empty for an option before all tables.
    entry: String,
    per_tag: Option<String>,
    option: String,
    /// The values are in TOML. Null means the default.
    old: Option<String>,
    new: Option<String>,
}

/// Writes a line such as `~ activities.charge.concurrent = 8 (was 5)`.
impl fmt::Display for OptionChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = format!("{}.{}", self.entry, self.option);
        let path = path.trim_start_matches('.');
        let tag = self.per_tag.as_ref().map(|it| format!(" for each {it}")).unwrap_or_default();
        match (&self.old, &self.new) {
            (Some(old), Some(new)) if old != new => write!(f, "~ {path} = {new}{tag} (was {old})"),
            (None, Some(new)) => write!(f, "+ {path} = {new}{tag}"),
            (Some(old), None) => write!(f, "- {path} = {old}{tag}"),
            _ => write!(f, "~ {path}"),
        }
    }
}

#[derive(Default)]
pub(super) struct Plan {
    pub(super) report: Report,
    pub(super) settings: BTreeMap<String, String>,
    /// A limit without options is removed.
    pub(super) limits: Vec<own::Limit>,
    /// `None` deletes the schedule.
    pub(super) schedules: Vec<(String, Option<own::ScheduleSpec>)>,
}

impl Plan {
    pub(super) fn between(old: &Entries, new: &Entries) -> Plan {
        let (mut plan, empty) = (Plan::default(), Entry::default());
        for at in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
            plan.add(at, old.get(at).unwrap_or(&empty), new.get(at).unwrap_or(&empty));
        }
        plan
    }

    fn add(&mut self, at: &EntryName, old: &Entry, new: &Entry) {
        // Another command may change the other settings meanwhile.
        for name in old.settings.keys().chain(new.settings.keys()) {
            if old.settings.get(name) != new.settings.get(name) {
                let value = new.settings.get(name).map_or(DEFAULT, String::as_str);
                self.settings.insert(name.clone(), value.to_owned());
                if handlers::split(name).is_some() && handlers::names_handler(value) {
                    let mark = handlers::mark_of(name);
                    let undoes = new.settings.get(&mark).map_or(handlers::NO, String::as_str);
                    self.settings.insert(mark, undoes.to_owned());
                }
            }
        }
        if old.schedule != new.schedule {
            self.schedules.push((at.name.clone(), new.schedule.clone()));
        }
        for tag in old.tags().chain(new.tags()).collect::<BTreeSet<_>>() {
            if old.limits.get(tag) != new.limits.get(tag) {
                self.limits
                    .push(new.limits.get(tag).cloned().unwrap_or_else(|| options::target(at, tag)));
            }
            for option in options::of(at.section) {
                let (old, new) = (option.get(old, at, tag), option.get(new, at, tag));
                let text = |value: toml::Value| match option.shape {
                    Shape::Payload => "(not shown)".to_owned(),
                    _ => value.to_string(),
                };
                self.report.changes.extend((old != new).then(|| OptionChange {
                    entry: at.to_string(),
                    per_tag: (!tag.is_empty()).then(|| tag.to_owned()),
                    option: option.key.clone(),
                    old: old.map(text),
                    new: new.map(text),
                }));
            }
        }
    }

    /// Returns how many limits the task hub has afterwards. The pause of a removed limit keeps its place.
    pub(super) fn limits_after(&self, stored: &[own::Limit]) -> usize {
        let stays = |old: &&own::Limit| match self.limits.iter().find(|it| it.has_same_target(old))
        {
            Some(new) => old.is_paused() && !new.is_set(),
            None => true,
        };
        stored.iter().filter(stays).count() + self.limits.iter().filter(|it| it.is_set()).count()
    }
}
