//! The filter language for orchestrations. The dashboard, the REST API, jobs and the command line share it.
//!
//! A filter is one line of words, such as `status:failed ended:-1h name:"Order flow"`. An orchestration must match all
//! words. A value with spaces or special characters stands in double quotes, with the escapes of JSON.

use std::collections::BTreeSet;

use tonic::Status;

use super::model::{InstanceStatus, Time};
use crate::engine::command::Feature;
use crate::engine::read::{ListFilter, ListOrder, TimeRange, excerpt};

/// Maximum size of a filter in bytes. A job stores its filter and sends it with each command.
const FILTER_BYTES: usize = 16 << 10;

/// Maximum number of ids in a filter. One read must be able to check all of them.
const IDS_MAX: usize = 250;

const DAY: i64 = 86_400_000_000_000;

/// Each kind of word, with an example value and its meaning.
pub(crate) const KEYS: [(&str, &str, &str); 12] = [
    ("status", "failed,terminated", "pending, running, suspended, completed, failed or terminated"),
    ("name", "OrderFlow", "exact name of the orchestrator"),
    ("error", "TimeoutError", "type of the error that has made the instance fail"),
    ("created", "-1h", "created in the last hour; also a UTC day, or a range FROM..TO"),
    ("ended", "2026-01-31..2026-02-02", "ended on one of these days; sorts by the time of the end"),
    ("id", "order-*", "beginning of the id, or whole ids with commas between them; sorts by id"),
    ("tag", "tenant=acme", "tag with this value; can be repeated"),
    ("version", "2", "version of the orchestrator"),
    ("root", "yes", "yes hides child orchestrations, no shows only them"),
    ("parent", "order-7", "children of this instance"),
    ("idle", "10m", "has not run for this time; without status:, only active instances"),
    ("held", "yes", "waits for a worker whose code fits its history"),
];

/// Splits a filter into its words.
pub(crate) fn words(text: &str) -> Vec<&str> {
    split_outside_quotes(text, char::is_whitespace)
}

/// Returns a value in the form that a word needs.
pub(crate) fn quote(value: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "-_.:=@/+".contains(c);
    match !value.is_empty() && value.chars().all(is_plain) {
        true => value.to_owned(),
        false => serde_json::Value::from(value).to_string(),
    }
}

/// Replaces relative times such as `-1h` with fixed times, so that the filter keeps its meaning.
pub(crate) fn with_fixed_times(text: &str, now: i64) -> String {
    let fix = |word: &str| {
        let (key, value) =
            word.split_once(':').filter(|(key, _)| matches!(*key, "created" | "ended"))?;
        let range = time_range(value, now)
            .ok()
            .filter(|_| value.starts_with('-') || value.contains("..-"))?;
        let from = range.from.map(|from| Time(from).to_string()).unwrap_or_default();
        Some(format!("{key}:{from}..{}", Time(range.before.unwrap_or(now))))
    };
    words(text)
        .into_iter()
        .map(|word| fix(word).unwrap_or_else(|| word.to_owned()))
        .collect::<Vec<_>>()
        .join(" ")
}

impl super::Api {
    /// Like [`parse`], but refuses words that a node of the cluster would ignore.
    pub(super) fn parse_filter(
        &self,
        field: &str,
        text: &str,
        base: ListFilter,
        now: i64,
    ) -> Result<ListFilter, Status> {
        let list = parse(field, text, base, now)?;
        if list.is_held.is_some() {
            self.check_upgraded(Feature::Hold, "filters with held:")?;
        }
        Ok(list)
    }
}

/// Returns the conditions of `base` together with those of `text`, and chooses the order of the list. Relative times
/// refer to `now`. An error names the request field `field`.
pub(crate) fn parse(
    field: &str,
    text: &str,
    base: ListFilter,
    now: i64,
) -> Result<ListFilter, Status> {
    let invalid = |problem: String| Status::invalid_argument(format!("{field}: {problem}"));
    if text.len() > FILTER_BYTES {
        return Err(invalid(format!(
            "has {} bytes, the limit is {FILTER_BYTES}; use fewer words",
            text.len()
        )));
    }
    let range = Some(TimeRange { from: base.from, before: base.before })
        .filter(|it| *it != TimeRange::default());
    let (created, ended) =
        if base.order() == ListOrder::Ended { (None, range) } else { (range, None) };
    let mut conditions = Conditions { list: base, created, ended, only_active: false };
    for word in words(text) {
        conditions
            .add(word, now)
            .map_err(|problem| invalid(format!("the word {} {problem}", excerpt(word))))?;
    }
    let Conditions { mut list, created, ended, only_active } = conditions;
    if only_active && list.statuses.is_empty() {
        let active = InstanceStatus::ALL.into_iter().filter(|status| !status.has_ended());
        list.statuses = active.map(|status| status.wire().into()).collect();
    }
    // Only failed instances have errors, so the search reads only their index rows.
    if list.error_type.is_some() && list.statuses.is_empty() {
        list.statuses = vec![InstanceStatus::Failed.wire().into()];
    }
    let (order, time, other_time) = match ended {
        _ if !list.prefix.is_empty() || !list.ids.is_empty() => (ListOrder::Id, created, ended),
        Some(_) => (ListOrder::Ended, ended, created),
        None => (ListOrder::Created, created, None),
    };
    let TimeRange { from, before } = time.unwrap_or_default();
    Ok(ListFilter { order: order.into(), from, before, other_time, ..list })
}

struct Conditions {
    list: ListFilter,
    created: Option<TimeRange>,
    ended: Option<TimeRange>,
    only_active: bool,
}

impl Conditions {
    /// Adds the condition of one word. An error completes the sentence "the word … ".
    fn add(&mut self, word: &str, now: i64) -> Result<(), String> {
        let (key, raw) = word.split_once(':').unwrap_or(("", word));
        let (list, value) = (&mut self.list, unquote(raw)?);
        let values = || split_outside_quotes(raw, |c| c == ',').into_iter().map(unquote);
        match key {
            // An empty condition would match all instances, and a job would then change all of them.
            _ if values().next().is_none()
                || (value.is_empty() && !matches!(key, "version" | "error")) =>
            {
                Err("has no value".to_owned())
            }
            "status" => {
                let status = |name: Result<String, String>| {
                    let status = InstanceStatus::from_name(&name?);
                    status
                        .map(|it| it.wire().into())
                        .ok_or_else(|| format!("has an unknown status; use {}", KEYS[0].2))
                };
                set_once(&mut list.statuses, values().map(status).collect::<Result<_, _>>()?)
            }
            "id" if raw.ends_with('*') => {
                set_once(&mut list.prefix, value[..value.len() - 1].to_owned())
            }
            "id" => match values().collect::<Result<BTreeSet<_>, _>>()? {
                ids if ids.len() > IDS_MAX => {
                    Err(format!("has {} ids, the limit is {IDS_MAX}", ids.len()))
                }
                ids => set_once(&mut list.ids, ids.into_iter().collect()),
            },
            "name" => set_once(&mut list.name, value),
            "parent" => set_once(&mut list.parent, value),
            "version" => set_once(&mut list.version, Some(value)),
            "error" => set_once(&mut list.error_type, Some(value)),
            "root" if value == "yes" || value == "no" => {
                set_once(&mut list.is_root, Some(value == "yes"))
            }
            "held" if value == "yes" || value == "no" => {
                self.only_active |= value == "yes";
                set_once(&mut list.is_held, Some(value == "yes"))
            }
            "root" | "held" => Err("needs yes or no".to_owned()),
            "created" => set_once(&mut self.created, Some(time_range(&value, now)?)),
            "ended" => set_once(&mut self.ended, Some(time_range(&value, now)?)),
            "idle" => {
                self.only_active = true;
                set_once(
                    &mut list.updated_before,
                    Some(ago(&value, now).ok_or("needs a duration such as 10m")?),
                )
            }
            "tag" => {
                let (key, value) = value.split_once('=').ok_or("needs the form tag:KEY=VALUE")?;
                match list.tags.insert(key.to_owned(), value.to_owned()) {
                    Some(_) => Err(REPEATED.to_owned()),
                    None => Ok(()),
                }
            }
            _ => Err(format!(
                "is unknown; begin each word with {}:",
                KEYS.map(|(key, ..)| key).join(":, ")
            )),
        }
    }
}

const REPEATED: &str = "repeats a condition; remove one of the two";

fn set_once<T: Default + PartialEq>(field: &mut T, value: T) -> Result<(), String> {
    if std::mem::replace(field, value) == T::default() { Ok(()) } else { Err(REPEATED.to_owned()) }
}

/// Parses `-1h`, a day, or `FROM..TO`. The range includes the whole day `TO`, but ends before an exact time `TO`.
fn time_range(text: &str, now: i64) -> Result<TimeRange, String> {
    let day = |text: &str| Time::parse(&format!("{text}T00:00:00Z")).map(|time| time.0);
    let point = |text: &str, day_offset: i64| {
        let time = match text.strip_prefix('-') {
            _ if text.is_empty() => return Ok(None),
            Some(duration) => ago(duration, now),
            None => day(text)
                .map(|day| day.saturating_add(day_offset))
                .or_else(|| Some(Time::parse(text)?.0)),
        };
        time.map(Some).ok_or(
            "needs a time such as -1h, 2026-01-31 or 2026-01-31T08:00:00Z, or a range FROM..TO",
        )
    };
    let (from, to) =
        text.split_once("..").unwrap_or_else(|| (text, day(text).map_or("", |_| text)));
    Ok(TimeRange { from: point(from, 0)?, before: point(to, DAY)? })
}

fn ago(duration: &str, now: i64) -> Option<i64> {
    now.checked_sub(super::model::parse_nanos(duration)?)
}

/// Removes the quotes from a value.
fn unquote(mut text: &str) -> Result<String, String> {
    let mut value = String::new();
    while let Some(start) = text.find('"') {
        let mut strings = serde_json::Deserializer::from_str(&text[start..]).into_iter::<String>();
        value += &text[..start];
        value += &strings
            .next()
            .and_then(Result::ok)
            .ok_or("has an unclosed quote or an invalid escape")?;
        text = &text[start + strings.byte_offset()..];
    }
    Ok(value + text)
}

fn split_outside_quotes(text: &str, is_separator: impl Fn(char) -> bool) -> Vec<&str> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let parts = text.split(|c| {
        is_quoted ^= c == '"' && !is_escaped;
        is_escaped = is_quoted && c == '\\' && !is_escaped;
        !is_quoted && is_separator(c)
    });
    parts.filter(|part| !part.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Result<ListFilter, String> {
        parse("q", text, ListFilter::default(), 10 * DAY)
            .map_err(|status| status.message().to_owned())
    }

    #[test]
    fn every_example_is_a_condition() {
        for (key, value, _) in KEYS {
            assert_ne!(parsed(&format!("{key}:{value}")).unwrap(), parsed("").unwrap(), "{key}");
        }
    }

    #[test]
    fn a_quoted_value_can_contain_any_text() {
        for value in ["a b", "a,b", "a*", "\"", "\\", "\\\" x", "line\nbreak", "é:ü", ".."] {
            let list = parsed(&format!("id:{0} name:{0} tag:k={0}", quote(value))).unwrap();
            assert_eq!(
                (&*list.ids[0], &*list.name, &*list.tags["k"], &*list.prefix),
                (value, value, value, "")
            );
            assert_eq!(parsed(&format!("id:{}*", quote(value))).unwrap().prefix, value);
        }
    }

    #[test]
    fn a_range_of_days_includes_its_last_day() {
        for (value, from, before) in [
            ("-1d", Some(9), None),
            ("..-2d", None, Some(8)),
            ("1970-01-02", Some(1), Some(2)),
            ("1970-01-02..1970-01-04", Some(1), Some(4)),
            ("1970-01-02T01:00:00+01:00..1970-01-04T00:00:00Z", Some(1), Some(3)),
        ] {
            let list = parsed(&format!("ended:{value}")).unwrap();
            assert_eq!(
                (list.from, list.before),
                (from.map(|it| it * DAY), before.map(|it| it * DAY)),
                "{value}"
            );
        }
        assert_eq!(
            with_fixed_times("name:a ended:-1d", 2 * DAY),
            "name:a ended:1970-01-02T00:00:00Z..1970-01-03T00:00:00Z"
        );
    }

    #[test]
    fn a_word_without_a_clear_meaning_is_an_error() {
        for word in [
            "x",
            "nme:a",
            "name:",
            "name:\"\"",
            "id:,",
            "status:,",
            "status:done",
            "root:1",
            "tag:a",
            "ended:soon",
            "name:\"a",
        ] {
            assert!(
                parsed(word).unwrap_err().starts_with(&format!("q: the word {word} ")),
                "{word}"
            );
        }
        assert!(parsed("name:a name:b").unwrap_err().contains("repeats"));
    }
}
