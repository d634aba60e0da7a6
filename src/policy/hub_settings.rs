//! The settings of a task hub. The command line, gRPC, the REST API and the dashboard all follow this table.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::retention::{parse_retention, retention_text};
use super::{InstancePolicy, handlers, idle_entities};
use crate::engine::command::{RetentionTime, SetHubSettings};
use crate::engine::state::HubRecord;

/// Allowed retention times in milliseconds: one second to ten years.
const RETENTION_RANGE: RangeInclusive<u64> = 1_000..=315_576_000_000;
/// The value that lets the setting of the server apply.
pub(crate) const DEFAULT: &str = "default";

/// Name of the setting that freezes a task hub.
pub(crate) const FROZEN: &str = HubRecord::FROZEN;

/// Name of the setting for the activities that an orchestration has not awaited.
///
/// A task hub of an older version has no value, and drops them. So a task hub must store the default too.
const UNAWAITED: &str = "unawaited-activities";
const RUN: &str = "run";
const DROP: &str = "drop";

/// A setting that each task hub can have.
pub(crate) struct HubSetting {
    /// Also the name of the flag.
    pub(crate) name: &'static str,
    pub(crate) help: &'static str,
    /// The allowed values, in lower case. Empty for a retention time.
    pub(crate) choices: &'static [&'static str],
    /// The value for task hubs without their own.
    default: fn(&InstancePolicy) -> String,
}

pub(crate) const HUB_SETTINGS: &[HubSetting] = &[
    HubSetting {
        name: "keep-completed",
        help: "Time from the end of a completed instance to its purge, such as 30d. off: forever.",
        choices: &[],
        default: |policy| retention_text(policy.retention.completed),
    },
    HubSetting {
        name: "keep-failed",
        help: "The same for failed instances.",
        choices: &[],
        default: |policy| retention_text(policy.retention.failed),
    },
    HubSetting {
        name: "keep-terminated",
        help: "The same for terminated instances.",
        choices: &[],
        default: |policy| retention_text(policy.retention.terminated),
    },
    ON_NONDETERMINISM,
    HubSetting {
        name: UNAWAITED,
        help: "What happens to an activity that is still open when its orchestration completes or continues as new. run: it still runs. drop: no further worker gets it.",
        choices: &[RUN, DROP],
        default: |_| RUN.to_owned(),
    },
    HubSetting {
        name: FROZEN,
        help: "yes: the task hub refuses changes and hands out no work, for example before its last backup. no: it continues.",
        choices: &["no", "yes"],
        default: |_| "no".to_owned(),
    },
];

const ON_NONDETERMINISM: HubSetting = HubSetting {
    name: "on-nondeterminism",
    help: "What happens if a worker's code does not fit a history. fail: the instance fails. hold: it waits for a rollback.",
    choices: &["fail", "hold"],
    default: |policy| if policy.holds_nondeterminism { "hold" } else { "fail" }.to_owned(),
};

pub(crate) fn holds_nondeterminism(hub: &HubRecord, policy: &InstancePolicy) -> bool {
    ON_NONDETERMINISM.value(hub, policy).0 == "hold"
}

pub(crate) fn runs_unawaited_activities(hub: &HubRecord) -> bool {
    hub.settings.get(UNAWAITED).is_some_and(|it| it == RUN)
}

/// The stored settings of a new task hub.
pub(crate) fn initial() -> BTreeMap<String, String> {
    BTreeMap::from([(UNAWAITED.to_owned(), RUN.to_owned())])
}

impl HubSetting {
    /// Returns the value for a task hub, and whether it is the setting of the server.
    pub(crate) fn value(&self, hub: &HubRecord, policy: &InstancePolicy) -> (String, bool) {
        let (stored, effective) =
            (hub.retention.unwrap_or_default(), policy.retention.for_hub(hub));
        let own = match self.name {
            "keep-completed" => stored.completed.map(|_| retention_text(effective.completed)),
            "keep-failed" => stored.failed.map(|_| retention_text(effective.failed)),
            "keep-terminated" => stored.terminated.map(|_| retention_text(effective.terminated)),
            UNAWAITED => (!runs_unawaited_activities(hub)).then(|| DROP.to_owned()),
            name => hub.settings.get(name).cloned(),
        };
        own.map_or_else(|| ((self.default)(policy), true), |own| (own, false))
    }
}

/// Checks new values, and returns their command. The name of a retention may lack its `keep-`.
pub(crate) fn change_of(
    hub: &str,
    values: &BTreeMap<String, String>,
) -> Result<SetHubSettings, String> {
    let mut command = SetHubSettings::default();
    command.retention.name = hub.to_owned();
    for (name, value) in values {
        if handlers::is_handler(name) {
            command.values.extend([handlers::stored(name, value)?]);
            continue;
        }
        if let Some(entities) = name.strip_prefix(idle_entities::PREFIX) {
            let with_name = |problem| format!("{name:.64}: {problem}");
            let time = retention_time(value).map_err(with_name)?.milliseconds;
            let text = time.map(time_text);
            command.values.insert(
                idle_entities::setting_for(entities).map_err(with_name)?,
                text.unwrap_or_default(),
            );
            continue;
        }
        let is_meant =
            |it: &&HubSetting| it.name == name || it.name.strip_prefix("keep-") == Some(name);
        let Some(setting) = HUB_SETTINGS.iter().find(is_meant) else {
            let names: Vec<_> = HUB_SETTINGS.iter().map(|it| it.name).collect();
            return Err(format!(
                "{name:.64}: there is no such setting; use {}, on-cancel:NAME, on-failure:NAME, undoes:on-cancel:NAME, undoes:on-failure:NAME or keep-entity:NAME",
                names.join(", ")
            ));
        };
        let time =
            || retention_time(value).map(Some).map_err(|problem| format!("{name}: {problem}"));
        match (setting.name, value.trim().to_lowercase()) {
            ("keep-completed", _) => command.retention.completed = time()?,
            ("keep-failed", _) => command.retention.failed = time()?,
            ("keep-terminated", _) => command.retention.terminated = time()?,
            (UNAWAITED, value) if value == DEFAULT => command.values.extend(initial()),
            (_, value) if value == DEFAULT || (name == FROZEN && value == "no") => {
                drop(command.values.insert(name.clone(), String::new()))
            }
            (_, value) if setting.choices.contains(&&*value) => {
                drop(command.values.insert(name.clone(), value))
            }
            _ => return Err(format!("{name}: write {} or {DEFAULT}", setting.choices.join(", "))),
        }
    }
    Ok(command)
}

/// Reads one setting, and returns its name and value as a task hub would show them. `None` for the default. The error is
/// the remedy.
pub(crate) fn own_value(name: &str, text: &str) -> Result<Option<(String, String)>, String> {
    let mut change = change_of("", &BTreeMap::from([(name.to_owned(), text.to_owned())]))
        .map_err(|problem| problem.replacen(&format!("{name:.64}: "), "", 1))?;
    let times = change.retention;
    Ok(match times.completed.or(times.failed).or(times.terminated) {
        Some(time) => time.milliseconds.map(|it| (name.to_owned(), time_text(it))),
        None if change.values == initial() => None,
        None => change.values.pop_first().filter(|(_, value)| !value.is_empty()),
    })
}

/// 0 means forever.
fn time_text(milliseconds: u64) -> String {
    retention_text((milliseconds > 0).then(|| Duration::from_millis(milliseconds)))
}

fn retention_time(text: &str) -> Result<RetentionTime, String> {
    match parse_retention(text)? {
        Some(time @ 1..) if !RETENTION_RANGE.contains(&time) => Err(format!(
            "{time} milliseconds are out of range; use one second to ten years, or keep instances forever"
        )),
        milliseconds => Ok(RetentionTime { milliseconds }),
    }
}

/// Converts retention times in milliseconds to values. The inner `None` means the setting of the server.
pub(crate) fn retention_values(times: [Option<Option<u64>>; 3]) -> BTreeMap<String, String> {
    let text = |time: Option<u64>| match time {
        None => DEFAULT.to_owned(),
        Some(0) => "off".to_owned(),
        Some(time) => format!("{time}ms"),
    };
    let times = ["completed", "failed", "terminated"].into_iter().zip(times);
    times.filter_map(|(name, time)| Some((name.to_owned(), text(time?)))).collect()
}
