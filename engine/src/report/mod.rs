//! The report of an ended orchestration: its steps and events, which become the input of its handler.
//!
//! A child sends its report to its parent, which includes it in its own. Protobuf could not decode a long chain of nested
//! messages. So a report is a flat list whose entries have a depth, and only [`Report::into_input`] nests them.
//!
//! Replicas must build the same bytes. A change of this module needs a new [`Feature`](crate::command::Feature).

mod collect;

use std::cmp::Reverse;

use durahub_proto::Text;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::state::HandlerRef;

pub(crate) use collect::{collect, summary};

/// Maximum size of a handler's input. A handler can encode it again, and still pass it on as a payload of the default size.
pub(crate) const INPUT_BYTES: usize = 768 << 10;
/// Room for the brackets and the counts around the entries.
const FRAME_BYTES: usize = 256;
/// A payload up to this size stays, because the note about it would be no shorter.
const SMALL_PAYLOAD_BYTES: usize = 40;

/// The steps and the external events of one generation, and of its children that have sent a report.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Report {
    /// The steps of a child follow the step that has started it.
    #[prost(message, repeated, tag = "1")]
    pub(crate) steps: Vec<ReportEntry>,
    /// The external events, also those that no worker has received.
    #[prost(message, repeated, tag = "2")]
    pub(crate) events: Vec<ReportEntry>,
    /// Number of the steps that did not fit, and of the descendants without a report.
    #[prost(uint64, tag = "3")]
    pub(crate) omitted_steps: u64,
    /// Number of the events that did not fit.
    #[prost(uint64, tag = "4")]
    pub(crate) omitted_events: u64,
    /// The handler that has got this report.
    #[prost(message, optional, tag = "5")]
    pub(crate) handler: Option<HandlerRef>,
    /// Whether a rewind or a reset may have removed steps, also in a child.
    #[prost(bool, tag = "6")]
    pub(crate) was_repaired: bool,
}

/// A JSON object.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct ReportEntry {
    /// 0 for an own step, 1 for the step of a child, and so on.
    #[prost(uint32, tag = "1")]
    pub(crate) depth: u32,
    /// The members that always stay, without braces.
    #[prost(string, tag = "2")]
    pub(crate) members: String,
    /// The members that a large report can lose.
    #[prost(message, repeated, tag = "3")]
    pub(crate) payloads: Vec<ReportPayload>,
    /// Whether the object has the member `steps`.
    #[prost(bool, tag = "4")]
    pub(crate) has_steps: bool,
}

/// A member of a JSON object.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct ReportPayload {
    /// Name of the member.
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    /// Its value. Unset if it did not fit.
    #[prost(string, optional, tag = "2")]
    pub(crate) json: Option<String>,
}

impl ReportEntry {
    fn member(mut self, name: &str, value: impl Into<Value>) -> ReportEntry {
        let comma = if self.members.is_empty() { "" } else { "," };
        self.members += &format!("{comma}\"{name}\":{}", value.into());
        self
    }

    /// JSON stays as its author has written it, so no number is rounded. Any other text becomes a string.
    fn payload(self, name: &str, payload: Option<&Text>) -> ReportEntry {
        let json = match payload.map_or("", Text::as_str) {
            "" => "null".to_owned(),
            text if serde_json::from_str::<&RawValue>(text).is_ok() => text.to_owned(),
            text => Value::from(text).to_string(),
        };
        self.json(name, json)
    }

    fn json(mut self, name: &str, json: String) -> ReportEntry {
        self.payloads.push(ReportPayload { name: name.to_owned(), json: Some(json) });
        self
    }

    fn omitted(&self) -> impl Iterator<Item = &str> {
        self.payloads.iter().filter(|it| it.json.is_none()).map(|it| it.name.as_str())
    }

    /// Returns the object without its closing brace.
    fn open_object(&self) -> String {
        let mut text = format!("{{{}", self.members);
        for ReportPayload { name, json } in &self.payloads {
            text += &format!(",\"{name}\":{}", json.as_deref().unwrap_or("null"));
        }
        if self.omitted().next().is_some() {
            text += &format!(",\"omitted\":{}", Value::from_iter(self.omitted()));
        }
        text
    }

    fn size(&self) -> usize {
        self.open_object().len() + if self.has_steps { r#","steps":[]},"# } else { "}," }.len()
    }
}

impl Report {
    /// Removes the largest payloads, then the last events, and then the deepest steps, until the JSON has at most `limit`
    /// bytes. `summary` counts too, and can lose payloads. Returns the remaining size.
    pub(crate) fn shrink(&mut self, summary: Option<&mut ReportEntry>, limit: usize) -> usize {
        let mut entries: Vec<_> =
            self.steps.iter_mut().chain(&mut self.events).chain(summary).collect();
        let mut size: usize = entries.iter().map(|entry| entry.size()).sum();
        let mut payloads = Vec::new();
        for (entry, content) in entries.iter().enumerate() {
            let sizes = content.payloads.iter().map(|it| it.json.as_ref().map_or(0, String::len));
            payloads
                .extend(sizes.enumerate().map(|(payload, bytes)| (Reverse(bytes), entry, payload)));
        }
        payloads.sort_unstable();
        for (Reverse(bytes), entry, payload) in payloads {
            if size <= limit || bytes <= SMALL_PAYLOAD_BYTES {
                break;
            }
            size -= entries[entry].size();
            entries[entry].payloads[payload].json = None;
            size += entries[entry].size();
        }
        self.omitted_events += remove_deepest(&mut self.events, &mut size, limit);
        self.omitted_steps += remove_deepest(&mut self.steps, &mut size, limit);
        size
    }

    /// Returns the input of a handler. `summary` describes the orchestration itself.
    pub(crate) fn into_input(mut self, mut summary: ReportEntry) -> String {
        self.shrink(Some(&mut summary), INPUT_BYTES - FRAME_BYTES);
        let entries = self.steps.iter().chain(&self.events).chain([&summary]);
        let lacks_payload = entries.flat_map(ReportEntry::omitted).next().is_some();
        let summary = summary
            .member("wasRepaired", self.was_repaired)
            .member("isTruncated", lacks_payload || self.omitted_steps + self.omitted_events > 0)
            .member("omittedSteps", self.omitted_steps)
            .member("omittedEvents", self.omitted_events);
        format!(
            r#"{},"steps":{},"events":{}}}"#,
            summary.open_object(),
            array(&self.steps),
            array(&self.events)
        )
    }
}

/// Removes entries until `size` is at most `limit`: the deepest first, and among these the last. Returns their number.
fn remove_deepest(entries: &mut Vec<ReportEntry>, size: &mut usize, limit: usize) -> u64 {
    let mut order: Vec<_> = (0..entries.len()).collect();
    order.sort_by_key(|index| entries[*index].depth);
    while *size > limit
        && let Some(index) = order.pop()
    {
        *size -= entries[index].size();
    }
    let removed = entries.len() - order.len();
    order.sort_unstable();
    *entries = order.into_iter().map(|index| std::mem::take(&mut entries[index])).collect();
    removed as u64
}

/// Returns a JSON array in which each entry contains the deeper entries that follow it.
fn array(mut entries: &[ReportEntry]) -> String {
    let mut objects = Vec::new();
    while let [first, rest @ ..] = entries {
        let (inner, later) =
            rest.split_at(rest.iter().take_while(|it| it.depth > first.depth).count());
        let steps =
            if first.has_steps { format!(r#","steps":{}"#, array(inner)) } else { String::new() };
        objects.push(first.open_object() + &steps + "}");
        entries = later;
    }
    format!("[{}]", objects.join(","))
}
