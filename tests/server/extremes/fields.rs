//! Creates messages from their descriptors, with one field set to an extreme value.

use std::collections::HashMap;

use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, Value};

/// A field of a message or of a nested message: all fields on the path to it.
pub(crate) type Path = Vec<FieldDescriptor>;

/// A number that every request accepts as a count, a size or milliseconds.
const USUAL: i32 = 1000;
/// Seconds since the Unix epoch at which ranges of times end: in the year 2096.
const LATE: i64 = 4_000_000_000;

/// The first and the last time that protobuf allows, in seconds and nanoseconds.
const TIMESTAMPS: [(i64, i32); 2] = [(-62_135_596_800, 0), (253_402_300_799, 999_999_999)];
const DURATIONS: [(i64, i32); 2] =
    [(-315_576_000_000, -999_999_999), (315_576_000_000, 999_999_999)];
/// Values outside the range that protobuf allows.
const BEYOND: [(i64, i32); 2] = [(i64::MIN, i32::MIN), (i64::MAX, i32::MAX)];

/// Values of the fields that identify the target of a request.
pub(crate) struct Names<'a> {
    /// An orchestration.
    pub(crate) instance: &'a str,
    /// An entity.
    pub(crate) entity: &'a str,
    /// The completion token of a work item.
    pub(crate) token: &'a str,
}

/// Creates messages.
pub(crate) struct Filler<'a> {
    pub(crate) names: Names<'a>,
    /// In messages above this depth only strings and the field on the path are set. In all others every field is set.
    pub(crate) sparse: usize,
}

/// All fields of a message and of its nested messages. A type that contains itself is entered once.
pub(crate) fn paths(of: &MessageDescriptor) -> Vec<Path> {
    fn collect(of: &MessageDescriptor, path: &mut Path, found: &mut Vec<Path>) {
        for field in of.fields() {
            let is_within = |message: &MessageDescriptor| {
                path.iter().any(|outer| outer.parent_message() == message) || of == message
            };
            let inner = field.kind().as_message().filter(|inner| !is_within(inner)).cloned();
            path.push(field);
            found.push(path.clone());
            inner.iter().for_each(|inner| collect(inner, path, found));
            path.pop();
        }
    }
    let mut found = Vec::new();
    collect(of, &mut Vec::new(), &mut found);
    found
}

/// The path as text, such as `filter.timeout.seconds`.
pub(crate) fn show(path: &[FieldDescriptor]) -> String {
    path.iter().map(FieldDescriptor::name).collect::<Vec<_>>().join(".")
}

impl Filler<'_> {
    /// The extreme values of a field: minimum, -1, 0 and maximum. A message field has one value if it belongs to a
    /// `oneof`, so that it is sent once. Other message fields have no value.
    pub(crate) fn extremes(&self, path: &[FieldDescriptor]) -> Vec<Value> {
        let Some(field) = path.last() else { return Vec::new() };
        match field.kind() {
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => {
                [i32::MIN, -1, 0, i32::MAX].map(Value::I32).into()
            }
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => {
                [i64::MIN, -1, 0, i64::MAX].map(Value::I64).into()
            }
            Kind::Uint32 | Kind::Fixed32 => [0, u32::MAX].map(Value::U32).into(),
            Kind::Uint64 | Kind::Fixed64 => [0, u64::MAX].map(Value::U64).into(),
            Kind::Enum(_) => [i32::MIN, -1, 0, i32::MAX].map(Value::EnumNumber).into(),
            Kind::Double => {
                [f64::MIN, -1.0, 0.0, f64::MAX, f64::INFINITY, f64::NAN].map(Value::F64).into()
            }
            Kind::Float => [f32::MIN, -1.0, 0.0, f32::MAX, f32::NAN].map(Value::F32).into(),
            Kind::Bool => vec![Value::Bool(true)],
            Kind::String => ["", "-9223372036854775809", "-1", "0", "18446744073709551616"]
                .map(|text| Value::String(text.to_owned()))
                .into(),
            Kind::Bytes => vec![Value::Bytes(vec![0xff; 16].into())],
            Kind::Message(_) if field.is_map() => Vec::new(),
            Kind::Message(inner) => {
                let times = |legal: [(i64, i32); 2]| {
                    let all = legal.into_iter().chain(BEYOND);
                    all.map(|time| Value::Message(moment(&inner, time))).collect()
                };
                match inner.full_name() {
                    "google.protobuf.Timestamp" => times(TIMESTAMPS),
                    "google.protobuf.Duration" => times(DURATIONS),
                    _ if field.containing_oneof().is_some() => {
                        let within = path.iter().map(|outer| outer.parent_message().clone());
                        vec![Value::Message(self.fill(&inner, &[], None, &mut within.collect()))]
                    }
                    _ => Vec::new(),
                }
            }
        }
    }

    /// Creates a message whose field at the end of `path` has the value `value`.
    pub(crate) fn message(
        &self,
        of: &MessageDescriptor,
        path: &[FieldDescriptor],
        value: Option<&Value>,
    ) -> DynamicMessage {
        self.fill(of, path, value, &mut Vec::new())
    }

    /// `within` contains the types of the enclosing messages. A type inside itself is left out.
    fn fill(
        &self,
        of: &MessageDescriptor,
        path: &[FieldDescriptor],
        value: Option<&Value>,
        within: &mut Vec<MessageDescriptor>,
    ) -> DynamicMessage {
        let mut message = DynamicMessage::new(of.clone());
        let is_time = ["google.protobuf.Timestamp", "google.protobuf.Duration"];
        if path.is_empty() && is_time.contains(&of.full_name()) {
            return moment(of, (1, 0));
        }
        within.push(of.clone());
        let next = path.first();
        for field in of.fields() {
            let is_next = next == Some(&field);
            // Only one field of a `oneof` is set: the field on the path, or else the first one.
            let excluded = field.containing_oneof().is_some_and(|oneof| {
                let on_path = next.filter(|next| next.containing_oneof().as_ref() == Some(&oneof));
                oneof.fields().next().as_ref() != Some(&field) || on_path.is_some()
            });
            let single = match (is_next, path) {
                (true, [_]) => value.cloned(),
                (true, [_, rest @ ..]) => field
                    .kind()
                    .as_message()
                    .map(|inner| Value::Message(self.fill(inner, rest, value, within))),
                _ if excluded => None,
                _ => self.usual(&field, within),
            };
            if let Some(single) = single {
                message.set_field(&field, whole(&field, single));
            }
        }
        within.pop();
        message
    }

    /// The value of a field while another field has an extreme value.
    fn usual(&self, field: &FieldDescriptor, within: &mut Vec<MessageDescriptor>) -> Option<Value> {
        // The server refuses a batch without results, and only actions lead to another turn.
        let is_sparse =
            within.len() <= self.sparse && !["results", "actions"].contains(&field.name());
        Some(match field.kind() {
            Kind::String => Value::String(self.text(field)?),
            _ if field.name() == "revision" => return None,
            _ if is_sparse => return None,
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => Value::I32(USUAL),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => Value::I64(USUAL.into()),
            Kind::Uint32 | Kind::Fixed32 => Value::U32(USUAL.unsigned_abs()),
            Kind::Uint64 | Kind::Fixed64 => Value::U64(USUAL.unsigned_abs().into()),
            Kind::Double => Value::F64(USUAL.into()),
            Kind::Float => Value::F32(1.0),
            // A flag often turns a request into another kind of request, so each flag is set alone.
            Kind::Bool | Kind::Bytes => return None,
            // The server reads the carried-over events only if the orchestration continues as new.
            Kind::Enum(_) if field.parent_message().name() == "CompleteOrchestrationAction" => {
                Value::EnumNumber(2)
            }
            Kind::Enum(_) => Value::EnumNumber(1),
            Kind::Message(inner) if within.contains(&inner) => return None,
            Kind::Message(inner) if inner.full_name() == "google.protobuf.StringValue" => {
                let mut text = DynamicMessage::new(inner);
                text.set_field_by_name("value", Value::String(self.text(field)?));
                Value::Message(text)
            }
            Kind::Message(inner) if field.name().ends_with("To") => {
                Value::Message(moment(&inner, (LATE, 0)))
            }
            Kind::Message(inner) => Value::Message(self.fill(&inner, &[], None, within)),
        })
    }

    /// The text of a string field, or of a field with a `StringValue`. `None` if the field must be unset.
    fn text(&self, field: &FieldDescriptor) -> Option<String> {
        let Names { instance, entity, token } = self.names;
        let message = field.parent_message().name();
        let name = field.name().to_lowercase().replace('_', "");
        let text = match name.as_str() {
            // The server chooses the id.
            "instanceid"
                if ["CreateInstance", "CreateSubOrchestration", "StartNewOrchestration"]
                    .iter()
                    .any(|start| message.starts_with(start)) =>
            {
                return None;
            }
            "instanceid" | "targetinstanceid"
                if message.contains("Entity") || message.contains("Signal") =>
            {
                entity
            }
            "cron" => "0 3 * * *",
            "zone" => "Europe/Berlin",
            "lockset" | "entityid" => entity,
            "instanceid" | "instanceids" | "parentinstanceid" => instance,
            "completiontoken" => token,
            "executionid"
            | "parentexecutionid"
            | "continuationtoken"
            | "lastinstancekey"
            | "after"
            | "retryexcept"
            | "page"
            | "prefix"
            | "instanceidprefix"
            | "instanceidstartswith"
            | "taskhubnames" => return None,
            _ => "1000",
        };
        Some(text.to_owned())
    }
}

fn moment(of: &MessageDescriptor, (seconds, nanos): (i64, i32)) -> DynamicMessage {
    let mut moment = DynamicMessage::new(of.clone());
    moment.set_field_by_name("seconds", Value::I64(seconds));
    moment.set_field_by_name("nanos", Value::I32(nanos));
    moment
}

/// The value in the form of the field: a single value, a list or a map.
fn whole(field: &FieldDescriptor, single: Value) -> Value {
    if field.is_list() {
        return Value::List(vec![single]);
    }
    let Some(entry) = single.as_message().filter(|_| field.is_map()) else { return single };
    let text = |text: &str| Value::String(text.to_owned());
    let value = entry.get_field_by_name("value").map(|value| value.into_owned());
    let value = value.expect("a map has values");
    let mut map = HashMap::new();
    let mut put = |key: &str, value| map.insert(MapKey::String(key.to_owned()), value);
    match field.name() {
        // This is the only map in which the server expects certain keys.
        "scalerMetadata" => {
            put("taskhubName", text("default"));
            put("workItemType", text("Activity"));
            put("maxConcurrentWorkItemsCount", value);
        }
        _ => {
            put("key", value);
        }
    }
    Value::Map(map)
}
