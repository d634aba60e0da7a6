//! The settings of a task hub. The command line, gRPC, the REST API and the dashboard all follow this table.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use durahub_engine::command::{RetentionTime, SetHubSettings};
use durahub_engine::state::{HubRecord, KEPT_GENERATIONS_MAX};

use super::hold_on::{self, HoldOn};
use super::limit_options::OFF;
use super::retention::{parse_retention, retention_text};
use super::{InstancePolicy, handlers, idle_entities};

/// Allowed retention times in milliseconds: one second to ten years.
const RETENTION_RANGE: RangeInclusive<u64> = 1_000..=315_576_000_000;
/// The value that lets the setting of the server apply.
pub const DEFAULT: &str = "default";

/// Name of the setting that freezes a task hub.
pub const FROZEN: &str = HubRecord::FROZEN;

/// Name of the setting for the activities that an orchestration has not awaited.
///
/// A task hub of an older version has no value, and drops them. So a task hub must store the default too.
const UNAWAITED: &str = "unawaited-activities";
const RUN: &str = "run";
const DROP: &str = "drop";

const HOLD_ON: &str = "hold-on";
pub const KEEP_GENERATIONS: &str = "keep-generations";

/// A setting that each task hub can have.
pub struct HubSetting {
    /// Also the name of the flag.
    pub name: &'static str,
    pub help: &'static str,
    pub values: Values,
    /// The value for task hubs without their own.
    default: fn(&InstancePolicy) -> String,
}

/// The values that a setting allows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Values {
    Retention,
    /// In lower case.
    Choice(&'static [&'static str]),
    ErrorTypes,
    Count,
}

pub const HUB_SETTINGS: &[HubSetting] = &[
    HubSetting {
        name: "keep-completed",
        help: "Time from the end of a completed instance to its purge, such as 30d. off: forever.",
        values: Values::Retention,
        default: |policy| retention_text(policy.retention.completed),
    },
    HubSetting {
        name: "keep-failed",
        help: "The same for failed instances.",
        values: Values::Retention,
        default: |policy| retention_text(policy.retention.failed),
    },
    HubSetting {
        name: "keep-terminated",
        help: "The same for terminated instances.",
        values: Values::Retention,
        default: |policy| retention_text(policy.retention.terminated),
    },
    ON_NONDETERMINISM,
    HubSetting {
        name: HOLD_ON,
        help: "Types of errors after which an orchestration waits for a fix instead of failing, such as bugs,MissingRate. bugs stands for KeyError, NullPointerException and the like. Each entry also holds after non-determinism. off: none.",
        values: Values::ErrorTypes,
        default: |_| OFF.to_owned(),
    },
    HubSetting {
        name: KEEP_GENERATIONS,
        help: "Number of histories that stay readable after continue-as-new, from 0 to 20.",
        values: Values::Count,
        default: |_| 0.to_string(),
    },
    HubSetting {
        name: UNAWAITED,
        help: "What happens to an activity that is still open when its orchestration completes or continues as new. run: it still runs. drop: no further worker gets it.",
        values: Values::Choice(&[RUN, DROP]),
        default: |_| RUN.to_owned(),
    },
    HubSetting {
        name: FROZEN,
        help: "yes: the task hub refuses changes and hands out no work, for example before its last backup. no: it continues.",
        values: Values::Choice(&["no", "yes"]),
        default: |_| "no".to_owned(),
    },
];

const ON_NONDETERMINISM: HubSetting = HubSetting {
    name: "on-nondeterminism",
    help: "What happens if a worker's code does not fit a history. fail: the instance fails. hold: it waits for a rollback.",
    values: Values::Choice(&["fail", "hold"]),
    default: |policy| if policy.holds_nondeterminism { "hold" } else { "fail" }.to_owned(),
};

pub(crate) fn holds_nondeterminism(hub: &HubRecord, policy: &InstancePolicy) -> bool {
    !hold_on(hub).is_empty() || ON_NONDETERMINISM.value(hub, policy).0 == "hold"
}

pub fn hold_on(hub: &HubRecord) -> HoldOn<'_> {
    HoldOn(hub.settings.get(HOLD_ON).map_or("", String::as_str))
}

pub fn kept_generations(settings: &BTreeMap<String, String>) -> u32 {
    settings.get(KEEP_GENERATIONS).and_then(|it| it.parse().ok()).unwrap_or(0)
}

/// Returns a warning if the settings of a task hub contradict each other.
pub fn contradiction(hub: &HubRecord) -> Option<String> {
    let fails = hub.settings.get(ON_NONDETERMINISM.name).is_some_and(|it| it == "fail");
    let text = "on-nondeterminism has no effect, because hold-on also holds after non-determinism";
    (fails && !hold_on(hub).is_empty()).then(|| text.to_owned())
}

/// Whether a setting is a retention time of instances.
pub fn is_retention(name: &str) -> bool {
    HUB_SETTINGS.iter().any(|it| it.name == name && it.values == Values::Retention)
}

pub(crate) fn runs_unawaited_activities(hub: &HubRecord) -> bool {
    hub.settings.get(UNAWAITED).is_some_and(|it| it == RUN)
}

/// The stored settings of a new task hub.
pub fn initial() -> BTreeMap<String, String> {
    BTreeMap::from([(UNAWAITED.to_owned(), RUN.to_owned())])
}

impl HubSetting {
    /// Returns the value for a task hub, and whether it is the setting of the server.
    pub fn value(&self, hub: &HubRecord, policy: &InstancePolicy) -> (String, bool) {
        let (stored, effective) =
            (hub.retention.unwrap_or_default(), policy.retention.for_hub(hub));
        let own = match self.name {
            "keep-completed" => stored.completed.map(|_| retention_text(effective.completed)),
            "keep-failed" => stored.failed.map(|_| retention_text(effective.failed)),
            "keep-terminated" => stored.terminated.map(|_| retention_text(effective.terminated)),
            UNAWAITED => (!runs_unawaited_activities(hub)).then(|| DROP.to_owned()),
            name => hub.settings.get(name).cloned(),
        };
        let holds_nondeterminism = policy.holds_nondeterminism || !hold_on(hub).is_empty();
        let default = || (self.default)(&InstancePolicy { holds_nondeterminism, ..*policy });
        own.map_or_else(|| (default(), true), |own| (own, false))
    }
}

impl Values {
    /// Returns the value to store, which is empty for the default. The error is the remedy.
    fn read(self, text: &str) -> Result<String, String> {
        let word = text.trim().to_lowercase();
        match self {
            Values::Choice(choices) if choices.contains(&&*word) => Ok(word),
            Values::Choice(choices) => Err(format!("write {} or {DEFAULT}", choices.join(", "))),
            Values::ErrorTypes => hold_on::stored(text),
            Values::Count => match word.parse() {
                _ if word == OFF => Ok(String::new()),
                Ok(0) => Ok(String::new()),
                Ok(count @ ..=KEPT_GENERATIONS_MAX) => Ok(count.to_string()),
                _ => Err(format!("write a whole number from 0 to {KEPT_GENERATIONS_MAX}")),
            },
            Values::Retention => unreachable!("a retention has a field of its own"),
        }
    }
}

/// Checks new values, and returns their command. The name of a retention may lack its `keep-`.
pub fn change_of(hub: &str, values: &BTreeMap<String, String>) -> Result<SetHubSettings, String> {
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
        let is_meant = |it: &&HubSetting| {
            it.name == name
                || (is_retention(it.name) && it.name.strip_prefix("keep-") == Some(name))
        };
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
            _ => {
                let stored =
                    setting.values.read(value).map_err(|remedy| format!("{name}: {remedy}"));
                command.values.insert(setting.name.to_owned(), stored?);
            }
        }
    }
    Ok(command)
}

/// Reads one setting, and returns its name and value as a task hub would show them. `None` for the default. The error is
/// the remedy.
pub fn own_value(name: &str, text: &str) -> Result<Option<(String, String)>, String> {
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
pub fn retention_values(times: [Option<Option<u64>>; 3]) -> BTreeMap<String, String> {
    let text = |time: Option<u64>| match time {
        None => DEFAULT.to_owned(),
        Some(0) => "off".to_owned(),
        Some(time) => format!("{time}ms"),
    };
    let times = ["completed", "failed", "terminated"].into_iter().zip(times);
    times.filter_map(|(name, time)| Some((name.to_owned(), text(time?)))).collect()
}
