//! Finds the changes of settings that can delete data.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use durahub_base::input::duration;
use durahub_engine::state::NamePattern;
use durahub_runtime::policy::hub_settings::kept_generations;
use durahub_runtime::policy::idle_entities::{IdleRules, PREFIX};
use durahub_runtime::policy::retention::{Retention, parse_retention};

use super::options::RETENTION_PREFIX;

type Settings = BTreeMap<String, String>;

const FOREVER: Duration = Duration::MAX;

/// Returns one sentence for each kind of data that the `new` settings keep for a shorter time, or in a smaller number.
pub(super) fn between(old: &Settings, new: &Settings, defaults: Retention) -> Vec<String> {
    let mut times = Vec::new();
    for (status, default) in [
        ("completed", defaults.completed),
        ("failed", defaults.failed),
        ("terminated", defaults.terminated),
    ] {
        let setting = format!("{RETENTION_PREFIX}{status}");
        let time = |settings| time_in(settings, &setting).or(default).unwrap_or(FOREVER);
        times.push((format!("{status} instances"), time(old), time(new)));
    }
    let changed = old.keys().chain(new.keys()).filter(|it| old.get(*it) != new.get(*it));
    for name in changed.filter_map(|it| it.strip_prefix(PREFIX)).collect::<BTreeSet<_>>() {
        let (before, after) = idle_times(old, new, name);
        times.push((format!("idle entities named {name}"), before, after));
    }
    let shorter = times.into_iter().filter(|(_, before, after)| after < before);
    let mut sentences: Vec<_> = shorter
        .map(|(what, _, after)| format!("{what} are deleted after {}", duration::format(after)))
        .collect();
    let (before, after) = (kept_generations(old), kept_generations(new));
    if after < before {
        sentences
            .push(format!("continue-as-new keeps {after} earlier histories instead of {before}"));
    }
    sentences
}

/// Returns the idle time of a name before and after the change. For a new or a removed pattern, it assumes the worst.
fn idle_times(old: &Settings, new: &Settings, name: &str) -> (Duration, Duration) {
    if NamePattern(name).is_exact() {
        let time = |settings| IdleRules::of(settings).time_of_name(name).unwrap_or(FOREVER);
        return (time(old), time(new));
    }
    let setting = format!("{PREFIX}{name}");
    let is_covered = patterns_in(old).any(|(pattern, _)| pattern.matches(name));
    let longest = if is_covered { patterns_in(old).map(|(_, time)| time).max() } else { None };
    let shortest = patterns_in(new).map(|(_, time)| time).min();
    (
        time_in(old, &setting).or(longest).unwrap_or(FOREVER),
        time_in(new, &setting).or(shortest).unwrap_or(FOREVER),
    )
}

/// Returns the idle times of the names with `*`.
fn patterns_in(settings: &Settings) -> impl Iterator<Item = (NamePattern<'_>, Duration)> {
    let rules = settings
        .keys()
        .filter_map(|it| Some((NamePattern(it.strip_prefix(PREFIX)?), time_in(settings, it)?)));
    rules.filter(|(name, _)| !name.is_exact())
}

fn time_in(settings: &Settings, name: &str) -> Option<Duration> {
    let milliseconds = parse_retention(settings.get(name)?).ok()??;
    Some(if milliseconds == 0 { FOREVER } else { Duration::from_millis(milliseconds) })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(text: &str) -> Settings {
        let pairs = text.split_whitespace().map(|it| it.split_once('=').unwrap());
        pairs.map(|(name, value)| (format!("keep-{name}"), value.to_owned())).collect()
    }

    #[test]
    fn a_removed_option_can_delete_data_too() {
        let defaults = Retention { failed: Some(Duration::from_secs(7200)), ..Default::default() };
        for (old, new, deletes) in [
            ("", "completed=1d", true),
            ("completed=2d", "completed=1d", true),
            ("completed=1d", "completed=2d", false),
            ("completed=1d", "", false),
            ("", "failed=3h", false),
            ("failed=off", "", true),
            ("generations=3", "", true),
            ("generations=3", "generations=5", false),
            ("", "entity:chat=1d", true),
            ("entity:chat=1d", "", false),
            ("entity:*=1d", "entity:*=1d entity:c*=7d", false),
            ("entity:a*=1d", "entity:a*=1d entity:c*=7d", true),
            ("entity:*=1d", "entity:*=1d entity:chat=2d", false),
            ("entity:*=1d entity:chat=off", "entity:*=1d", true),
            ("entity:*=1d entity:c*=2d", "entity:*=1d", true),
            ("entity:*=1d", "entity:*=2d entity:c*=off", false),
            ("entity:*=1d", "entity:*=1d entity:schedule=2d", true),
        ] {
            let found = between(&settings(old), &settings(new), defaults);
            assert_eq!(!found.is_empty(), deletes, "from {old} to {new}: {found:?}");
        }
    }
}
