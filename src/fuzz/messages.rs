//! Builds protobuf messages from the input of a fuzzer. Most values come from short lists, so that several calls name
//! the same instance.

use bytes::Bytes;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, Value};

const TEXTS: [&str; 8] = ["a", "b", "@e@1", "@e@2", "", "default", "{}", "@"];
const NUMBERS: [i64; 8] = [0, 1, 2, 3, -1, super::NOW / 1_000_000_000, i32::MAX as i64, i64::MIN];
/// Messages that are nested deeper have no fields.
const MAX_DEPTH: u32 = 6;

/// The unread bytes of the input. After its end, all bytes are 0.
pub(super) struct Input<'a>(pub(super) &'a [u8]);

impl<'a> Input<'a> {
    pub(super) fn byte(&mut self) -> u8 {
        self.0.split_off_first().copied().unwrap_or(0)
    }

    pub(super) fn bytes(&mut self) -> &'a [u8] {
        let length = usize::from(self.byte()).min(self.0.len());
        self.0.split_off(..length).unwrap_or_default()
    }

    fn text(&mut self) -> String {
        match self.byte() {
            choice @ ..224 => TEXTS[usize::from(choice) % TEXTS.len()].to_owned(),
            _ => String::from_utf8_lossy(self.bytes()).into_owned(),
        }
    }

    fn number(&mut self) -> i64 {
        match self.byte() {
            choice @ ..224 => NUMBERS[usize::from(choice) % NUMBERS.len()],
            _ => i64::from_le_bytes([(); 8].map(|()| self.byte())),
        }
    }

    /// Returns a message. Each field is one byte with its position, followed by its value. A zero ends the message.
    pub(super) fn message(&mut self, descriptor: MessageDescriptor, depth: u32) -> DynamicMessage {
        let fields: Vec<_> = descriptor.fields().collect();
        let mut message = DynamicMessage::new(descriptor);
        while let choice @ 1.. = self.byte()
            && !fields.is_empty()
            && depth < MAX_DEPTH
        {
            self.set(&mut message, &fields[usize::from(choice - 1) % fields.len()], depth);
        }
        message
    }

    fn set(&mut self, message: &mut DynamicMessage, field: &FieldDescriptor, depth: u32) {
        match (message.get_field_mut(field), field.kind()) {
            (Value::List(list), kind) => list.push(self.value(kind, depth)),
            (Value::Map(map), Kind::Message(entry)) => {
                let key = self.value(entry.map_entry_key_field().kind(), depth).into_map_key();
                let value = self.value(entry.map_entry_value_field().kind(), depth);
                map.insert(key.unwrap_or(MapKey::Bool(false)), value);
            }
            (value, kind) => *value = self.value(kind, depth),
        }
    }

    fn value(&mut self, kind: Kind, depth: u32) -> Value {
        match kind {
            Kind::Message(descriptor) => Value::Message(self.message(descriptor, depth + 1)),
            Kind::String => Value::String(self.text()),
            Kind::Bytes => Value::Bytes(Bytes::copy_from_slice(self.bytes())),
            Kind::Bool => Value::Bool(self.byte() % 2 == 1),
            Kind::Enum(_) => Value::EnumNumber(i32::from(self.byte() % 12) - 1),
            Kind::Double => Value::F64(self.number() as f64),
            Kind::Float => Value::F32(self.number() as f32),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => Value::I32(self.number() as i32),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => Value::I64(self.number()),
            Kind::Uint32 | Kind::Fixed32 => Value::U32(self.number() as u32),
            Kind::Uint64 | Kind::Fixed64 => Value::U64(self.number() as u64),
        }
    }
}
