//! What the author of a file has probably meant.

use durahub_base::input::choice::most_similar;
use durahub_engine::read::excerpt;
use durahub_proto::own::WorkKind;

use super::entries::{EntryName, Section};
use super::options::{self, OPTIONS, PER_TAG, TASK_HUB};
use super::values::{is_same_key, key_text};

/// Words that people try, although they do not resemble the right one.
const OTHER_WORDS: [(Section, &str, &str); 10] = [
    (Section::Top, "name", TASK_HUB),
    (Section::Top, "hub", TASK_HUB),
    (Section::Top, "entity", "entities"),
    (Section::Top, "activity", "activities"),
    (Section::Rules(WorkKind::Orchestrator), "timeout", "deadline"),
    (Section::Rules(WorkKind::Orchestrator), "on_deadline", "on_cancel"),
    (Section::Rules(WorkKind::Activity), "deadline", "timeout"),
    (Section::Schedules, "orchestration", "start"),
    (Section::Schedules, "version", "version_name"),
    (Section::Schedules, "time_zone", "zone"),
];

/// Returns the keys that a table of this section can have.
pub(super) fn keys_of(section: Section) -> Vec<&'static str> {
    let mut keys: Vec<_> = options::of(section).map(|it| it.key.as_str()).collect();
    keys.extend(section.has_tags().then_some(PER_TAG));
    if section == Section::Top {
        keys.push(TASK_HUB);
        keys.extend(Section::TABLES.map(Section::key));
    }
    keys
}

pub(super) fn meant_key(section: Section, key: &str) -> Option<&'static str> {
    let other_word =
        OTHER_WORDS.iter().find(|(of, word, _)| *of == section && is_same_key(word, key));
    other_word.map(|(.., meant)| *meant).or_else(|| most_similar(key, keys_of(section)))
}

pub(super) fn unknown_key(at: &EntryName, key: &str, is_table: bool) -> String {
    let elsewhere = OPTIONS.iter().find(|it| is_same_key(&it.key, key.trim_start_matches("keep")));
    if let Some(meant) = meant_key(at.section, key) {
        format!("unknown key; did you mean {meant}?")
    } else if ["pause", "paused", "frozen"].iter().any(|it| is_same_key(it, key)) {
        "a file has no pauses and no freeze, so that an apply never ends one; use their commands"
            .to_owned()
    } else if is_same_key(key, TASK_HUB) || elsewhere.is_some_and(|it| it.section == Section::Top) {
        "this key belongs at the beginning of the file, before all tables".to_owned()
    } else if let Some(option) = elsewhere {
        format!("write {} in a table such as [{}]", option.key, option.section.entry("NAME"))
    } else if is_table && at.section.has_names() {
        let name = key_text(&format!("{}.{}", excerpt(&at.name), excerpt(key)));
        format!("unknown key; a name with a dot needs quotes, as in [{}.{name}]", at.section.key())
    } else {
        format!("unknown key; allowed are {}", keys_of(at.section).join(", "))
    }
}

/// Returns the remedy for a line that is not valid TOML, or the empty text.
pub(super) fn syntax(line: &str, message: &str) -> &'static str {
    let is_header = line.trim_start().starts_with('[');
    if line.contains(['“', '”', '„', '‘', '’']) {
        "; replace the typographic quotes with \""
    } else if line.contains(['\u{a0}', '\u{200b}', '\u{feff}']) {
        "; the line has an invisible character, such as a no-break space, so type it again"
    } else if line.trim_start().starts_with("```") {
        "; remove the lines with ```, which belong to Markdown"
    } else if is_header && message.contains("duplicate") {
        "; for several limits of one name, write each of its tables as [[activities.NAME]]"
    } else if is_header {
        "; write a header such as [activities.charge], or [activities.\"import-*\"] for other characters"
    } else {
        ""
    }
}
