//! Tests that the encodings of commands, stored records, queries and replies never change.
//!
//! Logs and rows of older versions must stay readable. Therefore each table entry contains a value with every field
//! set, and all encodings that any version has ever written for this value. An encoding consists of hexadecimal digits,
//! grouped by field. The last encoding is the current one. The tests encode each value and decode each encoding. They
//! fail if
//! - a tag, a type or the order of fields has changed;
//! - a field was removed;
//! - a field, command or record in the source files has no table entry.
//!
//! **After you add a field**, set it in the table entry and append the encoding that the failed test prints. Do not
//! change the earlier encodings. **After you add a command or record**, add a table entry with `&[]` and insert the
//! encoding that the failed test prints. Never remove an encoding.

#![allow(
    clippy::needless_update,
    reason = "a new field must fail a test that explains what to do, not the build"
)]

mod bytes;
mod cancels;
mod commands;
mod compensation;
mod dashboard;
mod entities;
mod families;
mod holds;
mod permits;
mod queries;
mod records;
mod repair_options;
mod repair_turns;
mod repairs;
mod replacements;
mod requests;
mod reruns;
mod retries;
mod schedules;
mod search;
mod source;
mod waivers;

use std::collections::BTreeSet;

use prost::Message;

/// A time that is not a whole number of microseconds. A test with this time fails if an encoding loses the nanoseconds.
const TIME: i64 = 1_700_000_000_123_456_789;

/// A value, and all encodings that any version has written for it.
struct Entry {
    /// Name of the message type in the source files.
    name: &'static str,
    /// Returns the envelope bytes that precede the encoded fields. Empty for everything except commands.
    head: Box<dyn Fn(&[u8]) -> Vec<u8>>,
    /// The fields of the value in the current encoding.
    body: Vec<u8>,
    /// Decodes an encoding and encodes the result again. Returns `None` if the encoding cannot be decoded.
    rewrite: Box<dyn Fn(&[u8]) -> Option<Vec<u8>>>,
    /// Whether an encoding is decoded to the value of this entry.
    is_value: Box<dyn Fn(&[u8]) -> bool>,
    /// All encodings, the oldest first.
    encodings: &'static [&'static str],
}

impl Entry {
    /// Returns the complete encoding of a message whose encoded fields are `body`.
    fn whole(&self, body: &[u8]) -> Vec<u8> {
        [(self.head)(body), body.to_vec()].concat()
    }

    /// Returns the current encoding as text, in the format of the tables.
    fn current(&self) -> String {
        let fields = bytes::fields(&self.body).into_iter().map(|field| bytes::hex(field.bytes));
        let parts = std::iter::once(bytes::hex(&(self.head)(&self.body))).chain(fields);
        parts.filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" ")
    }
}

/// Creates a table entry for a message without an envelope.
fn record<R>(value: R, encodings: &'static [&'static str]) -> Entry
where
    R: Message + Default + PartialEq + 'static,
{
    Entry {
        name: name_of::<R>(),
        head: Box::new(|_| Vec::new()),
        body: value.encode_to_vec(),
        rewrite: Box::new(|encoding| Some(R::decode(encoding).ok()?.encode_to_vec())),
        is_value: Box::new(move |encoding| R::decode(encoding).is_ok_and(|read| read == value)),
        encodings,
    }
}

/// Returns the name of a type without its path.
fn name_of<T>() -> &'static str {
    std::any::type_name::<T>().rsplit("::").next().unwrap_or_default()
}

fn tables() -> Vec<Entry> {
    let tables = [
        commands::table(),
        records::table(),
        entities::records(),
        records::answers(),
        queries::table(),
        dashboard::records(),
        permits::records(),
        schedules::records(),
        repairs::records(),
        repair_options::records(),
        repair_options::renewals_and_hazards(),
        requests::records(),
        search::records(),
        cancels::records(),
        compensation::records(),
        retries::records(),
        waivers::records(),
        families::records(),
        repair_turns::records(),
        repair_turns::late_requests(),
        holds::records(),
        replacements::records(),
        reruns::records(),
    ];
    tables.into_iter().flatten().collect()
}

fn assert_none(problems: Vec<String>) {
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

#[test]
fn each_value_has_its_known_encoding_and_old_encodings_stay_readable() {
    let mut problems = Vec::new();
    for entry in tables() {
        let encodings: Vec<_> =
            entry.encodings.iter().map(|encoding| bytes::parse(encoding)).collect();
        if encodings.last() != Some(&entry.whole(&entry.body)) {
            let (name, current) = (entry.name, entry.current());
            problems.push(format!("{name} has a new encoding:\n\"{current}\","));
        } else if !encodings.last().is_some_and(|encoding| (entry.is_value)(encoding)) {
            problems.push(format!("{}: the last encoding is decoded to another value", entry.name));
        }
        for encoding in &encodings {
            if (entry.rewrite)(encoding).as_ref() != Some(encoding) {
                problems.push(format!(
                    "{}: an encoding loses fields: {}",
                    entry.name,
                    bytes::hex(encoding)
                ));
            }
        }
    }
    assert_none(problems);
}

#[test]
fn each_field_of_each_message_is_set_in_a_table() {
    let declared = source::messages();
    assert!(declared.len() > 15, "too few messages in the source files: {declared:?}");
    let entries = tables();
    let mut problems = Vec::new();
    for (name, declared) in &declared {
        // A message type with alternatives has one table entry for each alternative.
        let entries = entries.iter().filter(|entry| entry.name == name);
        let fields = entries.flat_map(|entry| bytes::fields(&entry.body));
        let set: BTreeSet<u32> = fields.map(|field| field.tag).collect();
        // These message types have no table entries, because other entries contain them: the envelopes of commands,
        // queries and replies, and the headers of records.
        let others = ["Envelope", "ResultRecord", "EventHeader", "EventId", "MessageHeader"];
        if set != *declared && !others.contains(&name.as_str()) {
            problems.push(format!("{name} has fields {declared:?}, but its entries set {set:?}"));
        }
    }
    assert_none(problems);
}

#[test]
fn each_command_has_an_entry() {
    let entries = commands::table();
    let pinned: BTreeSet<u32> = entries.iter().map(commands::tag).collect();
    assert_eq!(pinned, source::command_tags(), "tags of the table and of `enum Command`");
    assert_eq!(pinned.len(), entries.len(), "each command has its own tag");
}

/// A message from an older version lacks newer fields. A message from a newer version has unknown fields. This version
/// must be able to decode both.
#[test]
fn missing_and_unknown_fields_are_accepted() {
    for entry in tables() {
        let fields = bytes::fields(&entry.body);
        // Without its inner command, `Keyed` looks like one from a later version.
        for count in (0..fields.len()).filter(|_| entry.name != "Keyed") {
            let older: Vec<u8> = fields[..count].iter().flat_map(|f| f.bytes.to_vec()).collect();
            let read = (entry.rewrite)(&entry.whole(&older));
            assert!(read.is_some(), "{} with its first {count} fields", entry.name);
        }
        let newer = [&entry.body[..], &[0xfa, 0x3f, 3, b'n', b'e', b'w']].concat();
        assert!((entry.is_value)(&entry.whole(&newer)), "{} with an unknown field", entry.name);
    }
}
