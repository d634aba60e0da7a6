//! Reads a file, and finds its problems with their lines.

use std::collections::BTreeMap;

use durahub_base::input::{choice, cron, time};
use durahub_engine::read::excerpt;
use durahub_runtime::policy::limit_options::{NEVER, OFF};
use serde::Deserialize as _;
use toml::de::{DeTable, DeValue, ValueDeserializer};
use toml::{Spanned, Value};

use super::entries::{Entries, Entry, EntryName, Section};
use super::options::{self, FileOption, PER_TAG, TASK_HUB};
use super::values::{Shape, exact_text_of, is_same_key, texts_of};
use super::{hints, size};
use crate::Api;
use crate::hubs::requests::check_hub_name;

/// An error must fit into the headers of a response.
const SHOWN_REMARKS: usize = 12;

type Item<'a> = Spanned<DeValue<'a>>;
/// The known keys of a table, with their values.
type Fields<'a> = BTreeMap<&'static str, &'a Item<'a>>;

/// Returns the task hub that a file names. This needs no server, and checks only the syntax.
pub fn task_hub_in(text: &str) -> Result<Option<String>, String> {
    let text = with_plain_line_ends(text);
    let root = parse(&text)?;
    let Some((_, value)) = root.iter().find(|(key, _)| is_same_key(key.get_ref(), TASK_HUB)) else {
        return match root
            .keys()
            .find(|key| hints::meant_key(Section::Top, key.get_ref()) == Some(TASK_HUB))
        {
            Some(key) => Err(format!(
                "line {}: {}: unknown key; did you mean {TASK_HUB}?",
                line_at(&text, key.span().start),
                excerpt(key.get_ref())
            )),
            None => Ok(None),
        };
    };
    let name = value.get_ref().as_str().ok_or_else(|| "write a name in quotes".to_owned());
    name.and_then(|name| check_hub_name(name.trim()).map(|()| Some(name.trim().to_owned())))
        .map_err(|remedy| {
            format!("line {}: {TASK_HUB}: {remedy}", line_at(&text, value.span().start))
        })
}

/// Returns the entries of a file, and warnings. The error has one line for each problem.
pub(super) fn read(api: &Api, text: &str) -> Result<(Entries, Vec<String>), String> {
    let text = with_plain_line_ends(text);
    let root = parse(&text)?;
    let mut reader = Reader {
        api,
        entries: Entries::new(),
        problems: Remarks::default(),
        warnings: Remarks::default(),
    };
    reader.read_file(&root);
    match reader.problems.0.is_empty() {
        true => Ok((reader.entries, reader.warnings.with_lines(&text))),
        false => Err(reader.problems.with_lines(&text).join("\n")),
    }
}

/// An input of several lines must be the same in a checkout on Windows.
fn with_plain_line_ends(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

fn parse(text: &str) -> Result<DeTable<'_>, String> {
    size::check(text)?;
    let root = DeTable::parse(text).map(Spanned::into_inner).map_err(|error| {
        let line = line_at(text, error.span().map_or(0, |span| span.start));
        let message = error.message().replace('\n', ", ");
        let remedy = hints::syntax(text.lines().nth(line - 1).unwrap_or_default(), &message);
        format!("line {line}: this is not valid TOML: {message}{remedy}")
    })?;
    // A failed export or template leaves an empty file, with which --prune would remove everything.
    if root.is_empty() {
        return Err(format!("the file is empty; write at least {TASK_HUB} = \"NAME\""));
    }
    Ok(root)
}

fn line_at(text: &str, offset: usize) -> usize {
    1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count()
}

fn value_of(item: &Item<'_>) -> Result<Value, String> {
    Value::deserialize(ValueDeserializer::from(item.clone()))
        .map_err(|_| "a number is too large; use a smaller one, or put it into quotes".to_owned())
}

/// Sentences, each with its offset in the file.
#[derive(Default)]
struct Remarks(Vec<(usize, String)>);

impl Remarks {
    fn add<T>(&mut self, place: &Spanned<T>, key: &str, text: &str) {
        self.0.push((place.span().start, format!("{}: {text}", excerpt(key))));
    }

    fn with_lines(mut self, text: &str) -> Vec<String> {
        self.0.sort();
        let omitted = self.0.len().saturating_sub(SHOWN_REMARKS);
        let shown = self.0.into_iter().take(SHOWN_REMARKS);
        let lines =
            shown.map(|(offset, remark)| format!("line {}: {remark}", line_at(text, offset)));
        lines.chain((omitted > 0).then(|| format!("and {omitted} more"))).collect()
    }
}

struct Reader<'a> {
    api: &'a Api,
    entries: Entries,
    problems: Remarks,
    warnings: Remarks,
}

impl Reader<'_> {
    fn read_file(&mut self, root: &DeTable<'_>) {
        let top = Section::Top.entry("");
        let fields = self.fields(&top, root);
        self.read_options(&top, "", &fields);
        for section in Section::TABLES {
            let Some(item) = fields.get(section.key()) else { continue };
            match item.get_ref() {
                _ if !section.has_names() => self.read_table(&section.entry(""), item),
                DeValue::Table(names) => {
                    for (name, item) in names {
                        self.read_entry(section, name.get_ref(), item);
                    }
                }
                _ => self.expect_table(section, item),
            }
        }
    }

    fn read_entry(&mut self, section: Section, name: &str, item: &Item<'_>) {
        if section == Section::Schedules {
            return self.read_table(&section.entry(name), item);
        }
        let at = section.entry(&name.to_lowercase());
        if name.trim() != name {
            self.warnings.add(
                item,
                &at.to_string(),
                "the outer spaces count as a part of this name",
            );
        }
        match item.get_ref() {
            DeValue::Array(tables) => tables.iter().for_each(|it| self.read_table(&at, it)),
            _ => self.read_table(&at, item),
        }
    }

    fn expect_table(&mut self, section: Section, item: &Item<'_>) {
        let remedy =
            format!("write its options under a header such as [{}]", section.entry("NAME"));
        self.problems.add(item, section.key(), &remedy);
    }

    fn read_table(&mut self, at: &EntryName, item: &Item<'_>) {
        let DeValue::Table(table) = item.get_ref() else {
            return self.expect_table(at.section, item);
        };
        let known_problems = self.problems.0.len();
        let fields = self.fields(at, table);
        let tag = match fields.get(PER_TAG).map(|it| exact_text_of(&value_of(it)?)).transpose() {
            Ok(tag) => tag.unwrap_or_default(),
            Err(remedy) => return self.problems.add(fields[PER_TAG], PER_TAG, &remedy),
        };
        self.read_options(at, &tag, &fields);
        // An option that could not be read would now count as missing too.
        if self.problems.0.len() > known_problems {
            return;
        }
        let checked = match at.section {
            Section::Schedules => self.finish_schedule(at, item),
            _ => self.finish_limits(at, &tag),
        };
        if let Err(problem) = checked {
            // Such a problem begins with the name of its field.
            let (field, remedy) = problem.split_once(": ").unwrap_or_default();
            match fields.iter().find(|(key, _)| is_same_key(key, field)) {
                Some((key, value)) => self.problems.add(value, key, remedy),
                None => self.problems.add(item, &at.to_string(), &problem),
            }
        }
    }

    fn fields<'a>(&mut self, at: &EntryName, table: &'a DeTable<'a>) -> Fields<'a> {
        let (known, mut fields) = (hints::keys_of(at.section), Fields::new());
        for (place, value) in table {
            let typed = place.get_ref();
            let Some(key) = known.iter().find(|it| is_same_key(it, typed)) else {
                self.problems.add(
                    place,
                    typed,
                    &hints::unknown_key(at, typed, value.get_ref().is_table()),
                );
                continue;
            };
            if fields.insert(key, value).is_some() {
                self.problems.add(
                    place,
                    typed,
                    &format!("this key has two spellings; use only {key}"),
                );
            }
        }
        fields
    }

    fn read_options(&mut self, at: &EntryName, per_tag: &str, fields: &Fields<'_>) {
        let mut entry = self.entries.remove(at).unwrap_or_default();
        for option in options::of(at.section) {
            let Some(item) = fields.get(option.key.as_str()) else { continue };
            let tag = option.tag(per_tag);
            let old_limit = entry.limits.get(tag).cloned();
            if let Err(remedy) = self.read_option(option, &mut entry, at, tag, item) {
                self.problems.add(item, &option.key, &remedy);
                // Otherwise each further option of the limit would get the same problem.
                entry.limits.remove(tag);
                entry.limits.extend(old_limit.map(|it| (tag.to_owned(), it)));
            }
        }
        self.entries.insert(at.clone(), entry);
    }

    fn read_option(
        &mut self,
        option: &'static FileOption,
        entry: &mut Entry,
        at: &EntryName,
        tag: &str,
        item: &Item<'_>,
    ) -> Result<(), String> {
        // Several tables can have one key for different tags. And a handler alone gives `undoes` a value.
        let is_repeated = !entry.written_keys.insert(&option.key);
        if at.section != Section::Schedules && is_repeated && option.get(entry, at, tag).is_some() {
            return Err(
                "another table of this name sets it too, perhaps in another case; remove one, or give it another per_tag"
                    .to_owned(),
            );
        }
        let value = value_of(item)?;
        option.set(entry, at, tag, &value)?;
        for text in texts_of(&value).unwrap_or_default() {
            if let Some(warning) = warning(option, entry, &text) {
                self.warnings.add(item, &option.key, &warning);
            }
        }
        self.api.check_option(option, entry, tag)
    }

    fn finish_limits(&mut self, at: &EntryName, tag: &str) -> Result<(), String> {
        let limits = &mut self.entries.entry(at.clone()).or_default().limits;
        let has_grace = limits.get(tag).is_some_and(|it| it.grace_milliseconds.is_some());
        limits.retain(|_, limit| limit.is_set());
        match limits.contains_key(tag) {
            false if !tag.is_empty() => {
                Err("per_tag: needs concurrent or per_second in its table".to_owned())
            }
            false if has_grace => Err("grace: needs concurrent in its table".to_owned()),
            _ => Ok(()),
        }
    }

    fn finish_schedule(&mut self, at: &EntryName, table: &Item<'_>) -> Result<(), String> {
        let schedule = &mut self.entries.entry(at.clone()).or_default().schedule;
        let spec = cron::normalize(schedule.take().unwrap_or_default())?;
        if spec.orchestration.is_empty() {
            return Err("start: is missing; set it to the name of an orchestration".to_owned());
        }
        self.api.check_schedule(&at.name, &spec)?;
        for warning in cron::warnings(&spec) {
            self.warnings.add(table, &at.to_string(), &warning);
        }
        *schedule = Some(spec);
        Ok(())
    }
}

impl Api {
    /// Checks the range of an option that has just been set. The error is the remedy.
    pub(super) fn check_option(
        &self,
        option: &FileOption,
        entry: &Entry,
        tag: &str,
    ) -> Result<(), String> {
        let checked = entry.limits.get(tag).map_or(Ok(()), |limit| self.check_limit(limit));
        checked.map_err(|problem| match problem.split_once(": ") {
            Some((field, remedy)) if is_same_key(field, &option.key) => remedy.to_owned(),
            _ => problem,
        })
    }
}

/// Returns a warning if a valid value probably means something else.
fn warning(option: &FileOption, entry: &Entry, text: &str) -> Option<String> {
    let key = option.key.as_str();
    match option.shape {
        _ if matches!(key, "timeout" | "deadline" | "retry_for") && choice::is(text, OFF) => Some(
            format!("with off, the {key} of a pattern still applies; for none at all, write never"),
        ),
        _ if matches!(key, "on_cancel" | "on_failure") && choice::is(text, NEVER) => Some(
            "in a file, never is the name of an orchestration; for no handler, write off"
                .to_owned(),
        ),
        Shape::Time => {
            let spec = cron::normalize(entry.schedule.clone()?).ok()?;
            let (meant, what) = time::meant_boundary(text, key == "last", spec.zone_name(), 0)?;
            let meant = jiff::Timestamp::from_nanosecond(meant.into()).ok()?;
            Some(format!(
                "this time is in UTC, and a day means its beginning; {what} in {}, write {meant}",
                spec.zone_name()
            ))
        }
        _ => None,
    }
}
