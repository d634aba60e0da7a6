//! The filter language for orchestrations. The dashboard, the REST API, jobs and the command line share it.
//!
//! A filter is one line of words, such as `status:failed ended:-1h name:"Order flow"`. An orchestration must match all
//! words. Commas separate alternatives, `*` stands for any text, and a text in quotes means exactly this text.

mod custom;

use std::collections::BTreeSet;

use durahub_base::input::time::{Direction, TimeReader};
use durahub_base::input::words::{
    alternatives, clean, key_and_value, pattern_parts, unquote, words,
};
use durahub_base::input::{choice, duration};
use durahub_engine::HubId;
use durahub_engine::read::{
    END_CAUSES, ListFilter, ListOrder, TextCondition, TextField, TextPattern, TimeRange, excerpt,
};
use tonic::Status;

use crate::model::{InstanceStatus, SECOND, Time};

/// Maximum size of a filter in bytes. A job stores its filter and sends it with each command.
const FILTER_BYTES: usize = 16 << 10;

/// Maximum number of alternatives in a word. One read must be able to check all ids of a word.
const ALTERNATIVES_MAX: usize = 250;

const DAY: i64 = 86_400 * SECOND;

/// Each kind of word, with an example value and its meaning.
pub const KEYS: [(&str, &str, &str); 20] = [
    ("status", "failed,terminated", "pending, running, suspended, completed, failed or terminated"),
    ("cause", "deadline", "why an instance was terminated: cancelled, deadline or terminated"),
    ("name", "Order*", "name of the orchestrator, in any case"),
    ("error", "TimeoutError", "type of the instance's error or of any inner error, in any case"),
    ("message", "\"no credit\"", "text in the first 200 characters of such an error's message"),
    ("created", "-1h", "created in the last hour; also today, a day, or a range FROM..TO"),
    ("ended", "2026-01-31..2026-02-02", "ended on one of these days; sorts by the time of the end"),
    ("id", "order-*", "id of the instance; sorts by id"),
    ("tag", "tenant=acme", "tag with this value; can be repeated"),
    ("custom", "approval", "text in the custom status, or a field such as stage=approved"),
    ("version", "2", "version of the orchestrator"),
    ("root", "yes", "yes hides child orchestrations, no shows only them"),
    ("handler", "no", "no hides the handlers of cancellations and failures, yes shows only them"),
    ("parent", "order-7", "children of this instance"),
    ("idle", "10m", "has not run for this time; without status:, only active instances"),
    ("held", "yes", "waits for a worker whose code fits its history"),
    ("retrying", "yes", "a failed step is being retried; error: and message: then test its error"),
    ("step", "charge", "waits for a step with this name, is retrying it, or has failed with it"),
    (
        "due",
        "yes",
        "a handler that has failed, or whose compensation was terminated, and that is not waived",
    ),
    ("job", "3", "this job was the last one that has changed the instance"),
];

/// Replaces times such as `-1h` and `today` with fixed times, so that the filter keeps its meaning.
pub fn with_fixed_times(text: &str, now: i64) -> String {
    replace_times(text, &TimeReader::utc(now), &TimeReader::utc(now.saturating_sub(DAY)), Some(now))
}

/// Replaces the times that depend on the user's zone, so that the filter has the same meaning in UTC.
pub fn with_utc_times(text: &str, user: &TimeReader) -> String {
    replace_times(text, user, &TimeReader::utc(user.now), None)
}

/// Replaces each range that `other` would read differently. `end` closes an open range.
fn replace_times(text: &str, reader: &TimeReader, other: &TimeReader, end: Option<i64>) -> String {
    let replace = |word: &str| {
        let (key, raw) = key_and_value(word).filter(|(key, _)| is_time_key(key))?;
        let value = unquote(raw).ok()?;
        let range =
            time_range(&value, reader).ok().filter(|it| time_range(&value, other) != Ok(*it))?;
        let end =
            range.before.or_else(|| end.map(|end| range.from.map_or(end, |from| end.max(from))));
        let [from, to] =
            [range.from, end].map(|it| it.map(|it| Time(it).to_string()).unwrap_or_default());
        Some(format!("{key}:{from}..{to}"))
    };
    let text = clean(text);
    let words =
        words(&text).into_iter().map(|word| replace(word).unwrap_or_else(|| word.to_owned()));
    words.collect::<Vec<_>>().join(" ")
}

fn is_time_key(key: &str) -> bool {
    choice::is(key, "created") || choice::is(key, "ended")
}

/// Returns the conditions of `text`, and chooses the order of the list. Relative times refer to `now`.
///
/// The order selects the index that the search reads. For example, `error:TimeoutError ended:today` reads the failed instances by
/// their end.
pub fn parse(text: &str, hub: HubId, now: i64) -> Result<ListFilter, Status> {
    let invalid = |problem: String| Status::invalid_argument(format!("q: {problem}"));
    if text.len() > FILTER_BYTES {
        return Err(invalid(format!(
            "has {} bytes, the limit is {FILTER_BYTES}; use fewer words",
            text.len()
        )));
    }
    let list = ListFilter { hub, ..Default::default() };
    let (reader, seen) = (TimeReader::utc(now), BTreeSet::new());
    let mut conditions =
        Conditions { list, created: None, ended: None, only_active: false, reader, seen };
    for word in words(&clean(text)) {
        conditions
            .add(word)
            .map_err(|problem| invalid(format!("the word {} {problem}", excerpt(word))))?;
    }
    if conditions.list.statuses.is_empty() {
        let statuses = conditions.implied_statuses().into_iter();
        conditions.list.statuses = statuses.map(|status| status.wire().into()).collect();
    }
    // A job includes children only if the filter asks for them by `parent` or `is_root`.
    if conditions.has(TextField::Parent) && conditions.list.parent.is_empty() {
        conditions.list.is_root.get_or_insert(false);
    }
    let Conditions { list, created, ended, .. } = conditions;
    let has_id_pattern = list.texts.iter().any(|text| text.field() == TextField::Id);
    let is_about_errors = |text: &TextCondition| {
        matches!(text.field(), TextField::ErrorType | TextField::ErrorMessage)
    };
    let tests_inner_errors = list.texts.iter().any(is_about_errors);
    let selects_ids = has_id_pattern || !list.prefix.is_empty() || !list.ids.is_empty();
    let (order, time, other_time) = match ended {
        _ if selects_ids => (ListOrder::Id, created, ended),
        Some(_) => (ListOrder::Ended, ended, created),
        None => (ListOrder::Created, created, None),
    };
    let TimeRange { from, before } = time.unwrap_or_default();
    Ok(ListFilter { order: order.into(), from, before, other_time, tests_inner_errors, ..list })
}

/// Reads the value of `status:`, such as `running,susp*`.
fn named_statuses(raw: &str) -> Result<Vec<i32>, String> {
    let mut statuses = Vec::new();
    for pattern in patterns(TextField::Name, &raw.to_lowercase())? {
        let named = InstanceStatus::ALL.into_iter().filter(|it| pattern.matches(it.name()));
        if named.clone().next().is_none() {
            // Users expect a status for a cancel.
            return Err(match end_cause(&pattern.parts.concat()) {
                Some(cause) => format!(
                    "has an unknown status; such an instance ends as terminated, so write cause:{cause}"
                ),
                None => format!("has an unknown status; use {}", KEYS[0].2),
            });
        }
        statuses.extend(named.map(|status| i32::from(status.wire())));
    }
    Ok(statuses)
}

/// Returns the condition of a word about a text. `None` for other words.
pub(crate) fn text_condition(key: &str, raw: &str) -> Result<Option<TextCondition>, String> {
    let field = match key.to_ascii_lowercase().as_str() {
        "name" => TextField::Name,
        "id" => TextField::Id,
        "parent" => TextField::Parent,
        "version" => TextField::Version,
        "error" => TextField::ErrorType,
        "message" => TextField::ErrorMessage,
        "custom" => TextField::CustomStatus,
        "tag" => return tag_condition(raw).map(Some),
        _ => return Ok(None),
    };
    let mut patterns = patterns(field, raw)?;
    if field == TextField::CustomStatus {
        if raw.starts_with('{') && patterns.len() > 1 {
            return Err("is JSON without its quotes, so its commas would mean \"or\"; in a shell, put the word in single quotes".to_owned());
        }
        patterns = patterns.into_iter().flat_map(custom::spellings).collect();
    }
    Ok(Some(TextCondition { field: field.into(), tag: String::new(), patterns }))
}

/// Reads one value of `cause:`.
fn end_cause(typed: &str) -> Option<&'static str> {
    let typed = if choice::is(typed, "canceled") || choice::is(typed, "cancel") {
        "cancelled"
    } else {
        typed
    };
    END_CAUSES.into_iter().find(|cause| choice::is(typed, cause))
}

fn tag_condition(raw: &str) -> Result<TextCondition, String> {
    let (key, value) = raw.split_once('=').ok_or("needs the form tag:KEY=VALUE")?;
    let (tag, patterns) = match unquote(key) {
        Ok(tag) if !value.is_empty() => (tag, patterns(TextField::Tag, value)?),
        // The quotes enclose the key together with the value, or the value is empty.
        _ => {
            let whole = unquote(raw)?;
            let (tag, value) = whole.split_once('=').unwrap_or_default();
            (
                tag.to_owned(),
                vec![TextPattern { parts: vec![value.to_owned()], ignores_case: false }],
            )
        }
    };
    Ok(TextCondition { field: TextField::Tag.into(), tag, patterns })
}

fn patterns(field: TextField, raw: &str) -> Result<Vec<TextPattern>, String> {
    let pattern = |value: &str| {
        let mut parts = pattern_parts(value)?;
        // An empty condition would match all instances, and a job would then change all of them.
        if parts == [""]
            && !matches!(field, TextField::Version | TextField::ErrorType | TextField::Tag)
        {
            return Err(NO_VALUE.to_owned());
        }
        if matches!(field, TextField::ErrorMessage | TextField::CustomStatus) {
            parts = [vec![String::new()], parts, vec![String::new()]].concat();
        }
        let ignores_case = match field {
            // A phrase needs quotes because of its spaces.
            TextField::ErrorMessage | TextField::CustomStatus => true,
            TextField::Name | TextField::ErrorType => !value.contains('"'),
            // Ids and tags that differ in case belong to different orders or tenants.
            _ => false,
        };
        Ok(TextPattern { parts, ignores_case })
    };
    match alternatives(raw) {
        all if all.is_empty() => Err(NO_VALUE.to_owned()),
        all if all.len() > ALTERNATIVES_MAX => {
            let kind = if field == TextField::Id { "ids" } else { "values" };
            Err(format!("has {} {kind}, the limit is {ALTERNATIVES_MAX}", all.len()))
        }
        all => all.into_iter().map(pattern).collect(),
    }
}

struct Conditions {
    list: ListFilter,
    created: Option<TimeRange>,
    ended: Option<TimeRange>,
    only_active: bool,
    reader: TimeReader,
    /// The texts that have a condition, each with the key of its tag.
    seen: BTreeSet<(TextField, String)>,
}

impl Conditions {
    fn has(&self, field: TextField) -> bool {
        self.seen.contains(&(field, String::new()))
    }

    /// Returns the only statuses that the words can match, so that the search reads only their index rows. Empty for all statuses.
    fn implied_statuses(&self) -> Vec<InstanceStatus> {
        if self.only_active {
            InstanceStatus::ALL.into_iter().filter(|status| !status.has_ended()).collect()
        } else if self.has(TextField::ErrorType) || self.has(TextField::ErrorMessage) {
            vec![InstanceStatus::Failed]
        } else if !self.list.causes.is_empty() {
            vec![InstanceStatus::Terminated]
        } else if self.list.is_due == Some(true) {
            vec![InstanceStatus::Failed, InstanceStatus::Terminated]
        } else if !self.list.steps.is_empty() {
            vec![InstanceStatus::Running, InstanceStatus::Suspended, InstanceStatus::Failed]
        } else {
            Vec::new()
        }
    }

    /// Adds the condition of one word, such as `idle:10m`. An error completes the sentence "the word … ".
    fn add(&mut self, word: &str) -> Result<(), String> {
        let (key, raw) = key_and_value(word).unwrap_or(("", word));
        if let Some(condition) = text_condition(key, raw)? {
            return self.add_text(condition, raw);
        }
        let (list, value) = (&mut self.list, unquote(raw)?);
        let switch = || choice::switch(&value).map(Some).map_err(|_| "needs yes or no");
        match key.to_ascii_lowercase().as_str() {
            _ if alternatives(&value).is_empty() => Err(NO_VALUE.to_owned()),
            "status" => set_once(&mut list.statuses, named_statuses(raw)?),
            "cause" => {
                let causes =
                    alternatives(&value).into_iter().map(|it| end_cause(it).map(str::to_owned));
                let remedy = "needs cancelled, deadline or terminated; for the cause of a failure, use error: or message:";
                set_once(&mut list.causes, causes.collect::<Option<_>>().ok_or(remedy)?)
            }
            "step" => set_once(&mut list.steps, patterns(TextField::Name, raw)?),
            "root" => set_once(&mut list.is_root, switch()?),
            "handler" => set_once(&mut list.is_handler, switch()?),
            "due" => set_once(&mut list.is_due, switch()?),
            "held" => {
                self.only_active |= switch()? == Some(true);
                set_once(&mut list.is_held, switch()?)
            }
            "retrying" => {
                self.only_active |= switch()? == Some(true);
                set_once(&mut list.is_retrying, switch()?)
            }
            "job" => {
                let numbers =
                    alternatives(&value).into_iter().map(|it| it.parse().ok().filter(|it| *it > 0));
                set_once(
                    &mut list.jobs,
                    numbers.collect::<Option<_>>().ok_or("needs the number of a job")?,
                )
            }
            "created" => set_once(&mut self.created, Some(time_range(&value, &self.reader)?)),
            "ended" => set_once(&mut self.ended, Some(time_range(&value, &self.reader)?)),
            "idle" => {
                self.only_active = true;
                let idle = duration::parse_or(&value, "needs a duration such as 10m")?;
                let nanos = i64::try_from(idle.as_nanos()).unwrap_or(i64::MAX);
                set_once(&mut list.updated_before, Some(self.reader.now.saturating_sub(nanos)))
            }
            _ => {
                let keys = KEYS.map(|(key, ..)| key);
                Err(match choice::most_similar(key, keys) {
                    Some(similar) => format!("is unknown; did you mean {similar}:?"),
                    None => format!("is unknown; begin each word with {}:", keys.join(":, ")),
                })
            }
        }
    }

    /// Uses the exact fields of the filter where they are enough, because they narrow the search for ids.
    ///
    /// For example, `id:order-*` becomes a prefix and `id:a,b` a list of ids, but `id:*-7` stays a pattern.
    fn add_text(&mut self, condition: TextCondition, raw: &str) -> Result<(), String> {
        let (list, field, patterns) = (&mut self.list, condition.field(), &condition.patterns);
        if !self.seen.insert((field, condition.tag.clone())) {
            return Err(REPEATED.to_owned());
        }
        let is_literal = patterns.iter().all(|it| it.parts.len() == 1 && !it.ignores_case);
        let is_prefix = matches!(&patterns[..], [only] if matches!(&only.parts[..], [_, last] if last.is_empty()));
        let is_exact = is_literal && patterns.len() == 1;
        let whole = unquote(raw)?;
        match field {
            TextField::Id if is_prefix || (is_exact && raw.ends_with('*')) => {
                set_once(&mut list.prefix, whole[..whole.len() - 1].to_owned())
            }
            TextField::Id if is_literal => {
                let ids: BTreeSet<_> = patterns.iter().map(|it| it.parts.join("*")).collect();
                set_once(&mut list.ids, ids.into_iter().collect())
            }
            TextField::Name if is_exact => set_once(&mut list.name, whole),
            TextField::Parent if is_exact => set_once(&mut list.parent, whole),
            TextField::Version if is_exact => set_once(&mut list.version, Some(whole)),
            TextField::Tag if is_exact => {
                let (key, value) = whole.split_once('=').unwrap_or_default();
                match list.tags.insert(key.to_owned(), value.to_owned()) {
                    Some(_) => Err(REPEATED.to_owned()),
                    None => Ok(()),
                }
            }
            _ => {
                if let (TextField::Id, [only], "") = (field, &patterns[..], list.prefix.as_str()) {
                    // `id:order-*-7` can only match ids that begin with `order-`.
                    list.prefix.clone_from(&only.parts[0]);
                }
                list.texts.push(condition);
                Ok(())
            }
        }
    }
}

const NO_VALUE: &str = "has no value";
const REPEATED: &str = "repeats a condition; remove one of the two";

fn set_once<T: Default + PartialEq>(field: &mut T, value: T) -> Result<(), String> {
    if std::mem::replace(field, value) == T::default() { Ok(()) } else { Err(REPEATED.to_owned()) }
}

/// Parses `-1h`, a day, or `FROM..TO`. The range includes the whole day `TO`, but ends before an exact time `TO`.
fn time_range(text: &str, reader: &TimeReader) -> Result<TimeRange, &'static str> {
    let period = |text: &str| {
        let period = (!text.is_empty()).then(|| reader.period(text, Direction::Past)).transpose();
        period.map_err(|problem| match problem {
            duration::AMBIGUOUS => problem,
            _ => "needs a time such as -1h, today, 2026-01-31 or 2026-01-31T08:00:00Z, or a range FROM..TO",
        })
    };
    let (from, to) = match text.split_once("..") {
        Some((from, to)) => (period(from)?, period(to)?),
        None => (period(text)?, period(text)?.filter(|day| !day.is_empty())),
    };
    match (from.map(|it| it.start), to) {
        (Some(from), Some(to)) if from >= to.end && from > to.start => {
            Err("ends before it begins; write the earlier time first")
        }
        (from, to) => Ok(TimeRange { from, before: to.map(|it| it.end) }),
    }
}

#[cfg(test)]
mod tests;
