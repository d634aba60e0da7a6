//! The times after which the idle entities of a task hub expire.
//!
//! Each rule is a setting of its own, such as `keep-entity:chat`. So two operators can change different rules at once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use durahub_engine::state::{NamePattern, entity_name};

use super::retention::parse_retention;

/// The name of a rule's setting is this text and a name of entities, in which `*` stands for any text.
pub const PREFIX: &str = "keep-entity:";

/// Each call reads the settings of its task hub, so they must stay small.
pub const RULES_MAX: usize = 20;
const NAME_BYTES: usize = 200;

/// The SDKs store their schedules in these entities, and a paused schedule is idle. So `*` does not match this name.
const SCHEDULE: &str = "schedule";

/// Returns the name of the setting for a name of entities as people type it, such as `Chat` or `@chat@`.
pub(super) fn setting_for(name: &str) -> Result<String, String> {
    let name = name.trim().trim_matches('@').to_lowercase();
    if name.is_empty()
        || name.len() > NAME_BYTES
        || name.contains(|c: char| c == '@' || c == ',' || c.is_control())
    {
        return Err(format!(
            "write one name of entities without a key, such as chat or dafx-*, with at most {NAME_BYTES} bytes"
        ));
    }
    Ok(format!("{PREFIX}{name}"))
}

/// The rules of one task hub.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct IdleRules(Vec<Rule>);

#[derive(Clone, PartialEq, Eq)]
struct Rule {
    names: String,
    /// `None` keeps the entities forever.
    time: Option<Duration>,
}

impl IdleRules {
    /// An empty value stands for a removed setting.
    pub fn of(settings: &BTreeMap<String, String>) -> IdleRules {
        let mut rules: Vec<_> = settings
            .iter()
            .filter_map(|(name, value)| {
                Some((name.strip_prefix(PREFIX)?, parse_retention(value).ok()??))
            })
            .collect();
        // Of two equally specific rules, the later one counts, so it must keep a state for longer. 0 means for ever.
        rules.sort_by_key(|&(_, time)| (time == 0, time));
        let rules = rules.into_iter().map(|(name, milliseconds)| Rule {
            names: name.to_owned(),
            time: (milliseconds > 0).then(|| Duration::from_millis(milliseconds)),
        });
        IdleRules(rules.collect())
    }

    /// The rules after a change of some settings.
    pub fn after(
        settings: &BTreeMap<String, String>,
        changes: &BTreeMap<String, String>,
    ) -> IdleRules {
        IdleRules::of(&settings.clone().into_iter().chain(changes.clone()).collect())
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    pub fn times(&self) -> BTreeSet<Duration> {
        self.0.iter().filter_map(|rule| rule.time).collect()
    }

    /// Returns `None` if the entity with this id never expires.
    pub fn time_of(&self, id: &str) -> Option<Duration> {
        self.time_of_name(entity_name(id)?)
    }

    pub fn time_of_name(&self, name: &str) -> Option<Duration> {
        let rules = self.0.iter().filter(|rule| name != SCHEDULE || rule.names == SCHEDULE);
        NamePattern::choose(rules.map(|rule| (&rule.names, rule.time)), name)?.1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longer_time_counts_if_two_names_are_equally_specific() {
        let minute = Some(Duration::from_secs(60));
        for (first, second, time) in
            [("1s", "off", None), ("off", "1s", None), ("1s", "1m", minute), ("1m", "1s", minute)]
        {
            let rules = [("*tlog", first), ("chat*", second)];
            let settings = rules.map(|(name, time)| (format!("{PREFIX}{name}"), time.to_owned()));
            assert_eq!(IdleRules::of(&settings.into()).time_of("@chatlog@a"), time);
        }
    }
}
