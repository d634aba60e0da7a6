//! Shows and changes single options of a name, for `durahub hub rule`.
//!
//! A change is the same as an edit of the name's table in the file, with one difference. In a file, `off` removes a timeout, but
//! exempts a name from a handler. Here, `default` always removes, `never` always exempts, and `off` is refused.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::LazyLock;

use durahub_base::input::choice;
use durahub_engine::read::excerpt;
use durahub_engine::state::NamePattern;
use durahub_proto::own::{self, WorkKind};
use durahub_runtime::policy::handlers;
use durahub_runtime::policy::hub_settings::DEFAULT;
use durahub_runtime::policy::limit_options::{NEVER, OFF, list_text};
use serde::{Deserialize, Serialize};
use toml::Value;
use tonic::Status;
use utoipa::ToSchema;

use super::apply::NewSchedules;
use super::entries::{Entries, Entry, EntryName, Section};
use super::hints;
use super::options::{self, FileOption, HANDLERS, OPTIONS, UNDOES};
use super::plan::{Plan, Report};
use super::values::{Shape, is_same_key, texts_of};
use crate::Api;
use crate::model::LimitTarget;

/// An option as a flag of the command line.
pub struct RuleFlag {
    pub name: String,
    pub help: &'static str,
    pub value_name: &'static str,
    /// Whether the flag alone means true.
    pub is_switch: bool,
    /// `None` if all kinds of work have the option.
    pub kind: Option<WorkKind>,
}

pub static RULE_FLAGS: LazyLock<Vec<RuleFlag>> = LazyLock::new(|| {
    let mut flags: Vec<RuleFlag> = Vec::new();
    for option in OPTIONS.iter() {
        let Section::Rules(kind) = option.section else { continue };
        if let Some(shared) = flags.iter_mut().find(|it| it.name == option.flag()) {
            shared.kind = None;
            continue;
        }
        let value_name = match option.shape {
            Shape::Number => "NUMBER",
            Shape::Duration => "DURATION",
            Shape::Switch => "yes|no",
            Shape::Texts => "TEXTS",
            Shape::Undoes => "WHICH",
            _ => "ORCHESTRATION",
        };
        flags.push(RuleFlag {
            name: option.flag(),
            help: option.purpose,
            value_name,
            is_switch: option.shape == Shape::Undoes,
            kind: Some(kind),
        });
    }
    flags
});

/// A change of single options of one name.
pub struct RuleChange {
    pub target: LimitTarget,
    /// Each option with its value, as in the flags of `durahub hub rule`.
    pub options: BTreeMap<String, String>,
    /// Without this consent, a change that can delete data is refused.
    pub allows_deletion: bool,
}

/// The options of names and patterns.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct RuleList {
    pub rules: Vec<RuleOption>,
    pub warnings: Vec<String>,
}

/// One option of a name or a pattern.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RuleOption {
    pub kind: String,
    pub name: String,
    pub per_tag: Option<String>,
    pub option: String,
    /// As it would follow the flag of `durahub hub rule`.
    pub value: String,
}

impl Api {
    /// With a target, lists the options of the name and of each pattern that matches it, the most specific first.
    pub async fn list_rules(
        &self,
        hub_name: &str,
        target: Option<&LimitTarget>,
    ) -> Result<RuleList, Status> {
        let hub = self.existing_hub(hub_name).await?;
        let (entries, limits) = self.stored_rules(hub_name, &hub).await?;
        let at = target.map(entry_name).transpose()?;
        let shown = match &at {
            Some(at) => matching(&entries, at),
            None => entries.iter().filter(|(at, _)| at.section.has_names()).collect(),
        };
        let rules = shown.into_iter().flat_map(|(at, entry)| options_of(at, entry)).collect();
        Ok(RuleList { rules, warnings: pauses(&limits, at.as_ref()) })
    }

    pub async fn preview_rule(
        &self,
        hub_name: &str,
        request: &RuleChange,
    ) -> Result<Report, Status> {
        Ok(self.plan_rule(hub_name, request).await?.report)
    }

    pub(crate) async fn change_rule(
        &self,
        hub_name: &str,
        request: &RuleChange,
    ) -> Result<Report, Status> {
        let mut plan = self.plan_rule(hub_name, request).await?;
        if !plan.report.has_changes() {
            return Ok(plan.report);
        }
        plan.report.check_consent("rule", request.allows_deletion)?;
        let mut warnings = Box::pin(self.execute(hub_name, &plan, NewSchedules::Active)).await?;
        let (kind, name) = (request.target.work_kind(), entry_name(&request.target)?.name);
        let unknown = Box::pin(self.warn_of_unknown_name(hub_name, kind, &name)).await;
        if let Some(unknown) = unknown.filter(|text| !warnings.iter().any(|it| it.contains(text))) {
            warnings.push(unknown);
        }
        plan.report.warnings.extend(warnings);
        Ok(plan.report)
    }

    async fn plan_rule(&self, hub_name: &str, request: &RuleChange) -> Result<Plan, Status> {
        let at = entry_name(&request.target)?;
        let typed = typed_options(&at, &request.options).map_err(Status::invalid_argument)?;
        let hub = self.existing_hub(hub_name).await?;
        let (old, limits) = self.stored_rules(hub_name, &hub).await?;
        let mut new = old.clone();
        let entry = new.entry(at.clone()).or_default();
        self.edit(entry, &at, request.target.per_tag().unwrap_or_default(), &typed)
            .map_err(Status::invalid_argument)?;
        check_undoes(&old, entry, &at, &typed).map_err(Status::invalid_argument)?;

        let mut plan = self.plan_between(hub_name, false, &old, &new, &limits).await?;
        plan.report.warnings = [warnings(&new, &at, &typed), pauses(&limits, Some(&at))].concat();
        Ok(plan)
    }

    fn edit(
        &self,
        entry: &mut Entry,
        at: &EntryName,
        per_tag: &str,
        typed: &[(&FileOption, &str)],
    ) -> Result<(), String> {
        let other_marks = marks_of_other_handlers(entry, at, typed);
        for (option, text) in typed {
            self.edit_option(entry, at, per_tag, option, text)
                .map_err(|remedy| format!("--{}: {remedy}", option.flag()))?;
        }
        entry.settings.extend(other_marks);
        // A mark belongs to its handler.
        let new_handlers = options::marks(entry, at);
        let is_kept = |mark: &String| new_handlers.iter().any(|(_, it)| it == mark);
        entry.settings.retain(|it, _| handlers::marked_rule(it).is_none() || is_kept(it));

        let sets_grace =
            typed.iter().any(|(it, text)| it.key == "grace" && !choice::is(text, DEFAULT));
        entry.limits.retain(|_, limit| limit.is_set());
        if sets_grace && !entry.limits.contains_key(per_tag) {
            return Err("--grace: has no effect without a limit; add --concurrent".to_owned());
        }
        Ok(())
    }

    /// The error is the remedy.
    fn edit_option(
        &self,
        entry: &mut Entry,
        at: &EntryName,
        per_tag: &str,
        option: &FileOption,
        text: &str,
    ) -> Result<(), String> {
        if option.tag(per_tag) != per_tag {
            return Err("is the same for all values of a tag; set it without --per-tag".to_owned());
        }
        let words = match option.exemption() {
            Some(_) => {
                "write default to remove the name's own value, or never to exempt the name from a pattern"
            }
            None => "write default to remove the name's own value",
        };
        let value = match option.exemption() {
            _ if choice::is(text, OFF) => return Err(format!("off is ambiguous; {words}")),
            _ if choice::is(text, DEFAULT) => return option.remove(entry, at, per_tag),
            Some(exemption) if choice::is(text, NEVER) => exemption,
            None if choice::is(text, NEVER) => {
                return Err(format!("never does not apply to this option; {words}"));
            }
            _ => text,
        };
        option.remove(entry, at, per_tag)?;
        // The remedies of the file advise off.
        option
            .set(entry, at, per_tag, &value.into())
            .map_err(|remedy| without_off(&remedy, option))?;
        self.check_option(option, entry, per_tag)
    }
}

/// Returns the marks that a command must keep. `--on-failure tell_staff --undoes=no` says nothing about a stored `on_cancel`.
fn marks_of_other_handlers(
    entry: &Entry,
    at: &EntryName,
    typed: &[(&FileOption, &str)],
) -> Vec<(String, String)> {
    let text_of = |key: &str| typed.iter().find(|(it, _)| it.key == key).map(|(_, text)| *text);
    let names_handler = HANDLERS.iter().any(|(key, _)| text_of(key).is_some());
    if !names_handler || text_of(UNDOES).map(choice::switch) != Some(Ok(false)) {
        return Vec::new();
    }
    let others = options::marks(entry, at).into_iter().filter(|(key, _)| text_of(key).is_none());
    others
        .filter_map(|(_, mark)| Some((mark.clone(), entry.settings.get(&mark)?.clone())))
        .collect()
}

/// After a wrong guess whether a handler is a compensation, a repair could charge twice. So the user must say it for each new one.
fn check_undoes(
    old: &Entries,
    new: &Entry,
    at: &EntryName,
    typed: &[(&FileOption, &str)],
) -> Result<(), String> {
    if !typed.iter().any(|(it, _)| it.key == UNDOES) {
        let missing = Entry::default();
        return match options::has_new_handler(at, new, old.get(at).unwrap_or(&missing)) {
            true => Err(format!(
                "--undoes: is missing; add --undoes if the handlers of {} undo steps, such as a refund does, \
                 --undoes=on_cancel or --undoes=on_failure if one of them does, or --undoes=no",
                at.name
            )),
            false => Ok(()),
        };
    }
    let is_mark = |setting: &String| handlers::marked_rule(setting).is_some();
    let marked = matching(old, at).into_iter().find(|(_, it)| it.settings.keys().any(is_mark));
    match marked {
        Some((pattern, _)) if pattern != at && options::marks(new, at).is_empty() => Err(format!(
            "--undoes: belongs to the handlers of {}; change it there, or give {} its own handlers",
            pattern.name, at.name
        )),
        _ => Ok(()),
    }
}

/// A pause is no rule, but it explains why work does not start. Without a name, this returns all pauses.
fn pauses(limits: &[own::Limit], at: Option<&EntryName>) -> Vec<String> {
    let applies = |limit: &own::Limit, at: &EntryName| {
        at.section == Section::Rules(limit.kind()) && NamePattern(&limit.name).matches(&at.name)
    };
    let paused = limits.iter().filter(|it| it.is_paused() && at.is_none_or(|at| applies(it, at)));
    paused
        .map(|it| {
            format!(
                "the {} {} is paused; `durahub hub limit --resume` ends this",
                it.kind_name(),
                it.name
            )
        })
        .collect()
}

/// Replaces the word `off` in a remedy by the word of this command.
fn without_off(remedy: &str, option: &FileOption) -> String {
    match option.exemption() {
        Some(OFF) => remedy.replace(OFF, NEVER),
        _ => remedy.replace(OFF, DEFAULT),
    }
}

fn entry_name(target: &LimitTarget) -> Result<EntryName, Status> {
    let kind = target.work_kind();
    let name = match kind {
        // People copy the name from an id such as `@chat@1`.
        WorkKind::Entity => target.name().trim().trim_matches('@'),
        _ => target.name().trim(),
    };
    if name.is_empty() {
        return Err(Status::invalid_argument(
            "name: is empty; write a name, or a pattern such as charge-*",
        ));
    }
    if kind == WorkKind::Entity && name.contains('@') {
        return Err(Status::invalid_argument(
            "name: has the key of an entity; write only its name, such as chat",
        ));
    }
    Ok(Section::Rules(kind).entry(&name.to_lowercase()))
}

/// Returns the options in the order of the file, in which `undoes` follows its handlers.
fn typed_options<'a>(
    at: &EntryName,
    typed: &'a BTreeMap<String, String>,
) -> Result<Vec<(&'static FileOption, &'a str)>, String> {
    let known = || options::of(at.section);
    if let Some(key) = typed.keys().find(|key| !known().any(|it| is_same_key(&it.key, key))) {
        let meant = hints::meant_key(at.section, key);
        let remedy = match known().find(|it| Some(it.key.as_str()) == meant) {
            Some(option) => format!("did you mean --{}?", option.flag()),
            None => format!("use --{}", Vec::from_iter(known().map(FileOption::flag)).join(", --")),
        };
        return Err(format!(
            "--{}: {} have no such option; {remedy}",
            excerpt(key),
            at.section.key()
        ));
    }
    let text_of = |option: &FileOption| typed.iter().find(|(key, _)| is_same_key(&option.key, key));
    Ok(known().filter_map(|it| Some((it, text_of(it)?.1.as_str()))).collect())
}

/// Returns the entry of a name and those of its patterns, the most specific first.
fn matching<'a>(entries: &'a Entries, wanted: &EntryName) -> Vec<(&'a EntryName, &'a Entry)> {
    // Of two equally specific handlers or deadlines, the later one counts.
    let of_kind = entries.iter().rev().filter(|(at, _)| at.section == wanted.section);
    let mut found: Vec<_> =
        of_kind.filter(|(at, _)| NamePattern(&at.name).matches(&wanted.name)).collect();
    found.sort_by_key(|(at, _)| Reverse(NamePattern(&at.name).rank()));
    found
}

fn options_of(at: &EntryName, entry: &Entry) -> Vec<RuleOption> {
    let mut found = Vec::new();
    for tag in entry.tags() {
        for option in options::of(at.section) {
            found.extend(option.get(entry, at, tag).map(|value| RuleOption {
                kind: options::target(at, tag).kind_name().to_owned(),
                name: at.name.clone(),
                per_tag: (!tag.is_empty()).then(|| tag.to_owned()),
                option: option.key.clone(),
                value: flag_text(option, &value),
            }));
        }
    }
    found
}

/// Turns a value of the file into the text that would follow its flag.
fn flag_text(option: &FileOption, value: &Value) -> String {
    let texts = texts_of(value).unwrap_or_default();
    let text = match (option.shape, value) {
        (Shape::Texts, _) => list_text(&texts).unwrap_or_default(),
        (_, Value::Boolean(true)) => "yes".to_owned(),
        (_, Value::Boolean(false)) => "no".to_owned(),
        _ => texts.concat(),
    };
    if option.exemption() == Some(&text) { NEVER.to_owned() } else { text }
}

/// Says so if another option of the same name overrides one that the command has set.
fn unused_option(entry: Option<&Entry>, typed: &[(&FileOption, &str)]) -> Option<&'static str> {
    let limit = entry?.limits.get("")?;
    let sets = |key| typed.iter().any(|(it, text)| it.key == key && !choice::is(text, DEFAULT));
    let has_timeout = limit.timeout_milliseconds.is_some_and(|it| it != own::Limit::NEVER);
    if limit.lease().is_some() && has_timeout && (sets("lease") || sets("timeout")) {
        return Some("the lease has no effect while this name has a timeout");
    }
    (sets("grace") && limit.deadline().is_some())
        .then_some("--grace does not apply to a deadline, whose grace is five minutes")
}

/// Warns of an option without an effect, and of a pattern that applies in place of a removed value.
fn warnings(entries: &Entries, at: &EntryName, typed: &[(&FileOption, &str)]) -> Vec<String> {
    let mut warnings = Vec::from_iter(unused_option(entries.get(at), typed).map(str::to_owned));
    for (option, text) in typed {
        if !choice::is(text, DEFAULT) || option.exemption().is_none() {
            continue;
        }
        let inherited = matching(entries, at).into_iter().find_map(|(pattern, entry)| {
            Some((pattern, flag_text(option, &option.get(entry, pattern, "")?)))
        });
        if let Some((pattern, value)) = inherited.filter(|(_, value)| value != NEVER) {
            let flag = option.flag();
            warnings.push(format!(
                "{} has --{flag} {value}, which applies now; to exempt {}, use --{flag} never",
                pattern.name, at.name
            ));
        }
    }
    warnings
}
