//! Tables, and the encoding of their keys.
//!
//! A key begins with the prefix of its table. The encoded fields of the key follow. Keys are sorted by their fields.
//! For this purpose numbers are big-endian, times have an inverted sign bit, and texts are escaped and terminated, so
//! that no text is a prefix of another text.

use std::marker::PhantomData;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;

use super::{GenerationRef, LockOwner, Position, QueueLane, entity_name};
use crate::view::{Changes, View, after_prefix, continue_if};

/// A key with more bytes is shortened, because older versions refuse it. Stored keys depend on this value.
pub(crate) const KEY_BYTES: usize = 2047;

/// Identifies an instance: an orchestration or an entity of a task hub.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Message)]
pub struct InstanceKey {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// Instance id. It is unique within the task hub.
    #[prost(string, tag = "2")]
    pub instance: String,
}

impl InstanceKey {
    /// Creates the key of `instance` in `hub`.
    pub fn new(hub: u32, instance: impl Into<String>) -> InstanceKey {
        InstanceKey { hub, instance: instance.into() }
    }

    /// Whether the instance is an entity. Lists of orchestrations do not contain entities (R2.79).
    pub fn is_entity(&self) -> bool {
        is_entity(&self.instance)
    }
}

/// Whether `id` is an entity id. The form is `@name@key`, and the name is not empty (R5.1).
pub fn is_entity(id: &str) -> bool {
    entity_name(id).is_some()
}

/// Identifies a task, a timer or a child by a number that the engine has chosen. The ids that workers choose are not
/// unique (R3.34, R4.48).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ActionKey {
    /// The instance that owns the task, timer or child.
    pub at: InstanceKey,
    /// Generation of the instance. Each restart and each continue-as-new begins a new generation.
    pub generation: u64,
    /// Number of the task, timer or child within the generation.
    pub number: u64,
}

/// Position of an instance in a list. A list is sorted by `time` and then by instance id.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub struct ListCursor {
    /// Time by which the list is ordered, since the Unix epoch: in nanoseconds for orchestrations, in seconds for
    /// entities. 0 in lists that are ordered by id.
    #[prost(int64, tag = "1")]
    pub time: i64,
    /// Id of the instance.
    #[prost(string, tag = "2")]
    pub instance: String,
}

/// Rows of one kind. `K` is the type of their keys, `V` the type of their values.
pub(crate) struct Table<K, V> {
    prefix: &'static [u8],
    types: PhantomData<fn() -> (K, V)>,
}

impl<K, V> Table<K, V> {
    pub(crate) const fn new(prefix: &'static [u8]) -> Table<K, V> {
        Table { prefix, types: PhantomData }
    }

    pub(crate) const fn prefix(&self) -> &'static [u8] {
        self.prefix
    }

    /// Returns the key with these `fields`. If the last fields are missing, the result is the common prefix of several
    /// keys.
    pub(crate) fn key(&self, fields: impl WriteKey) -> Vec<u8> {
        let mut key = Vec::with_capacity(64);
        key.extend(self.prefix);
        fields.write(&mut key);
        key
    }

    /// Returns the rows whose keys begin with these `fields`. `()` means all rows.
    pub(crate) fn with(&self, fields: impl WriteKey) -> Rows<K, V> {
        let start = self.key(fields);
        let table = Table::new(self.prefix);
        let end = after_prefix(&start);
        Rows { table, range: start..end, limit: usize::MAX }
    }

    pub(crate) fn delete(&self, changes: &mut Changes, key: impl WriteKey) {
        changes.insert(self.key(key), None);
    }

    pub(crate) fn contains(&self, view: &dyn View, key: impl WriteKey) -> bool {
        view.get(&self.key(key)).is_some()
    }
}

impl<K: ReadKey, V> Table<K, V> {
    /// Reads the fields of a key. Returns `None` if the key belongs to another table.
    pub(crate) fn parse(&self, key: &[u8]) -> Option<K> {
        K::read(&mut key.strip_prefix(self.prefix)?)
    }
}

impl<K, V: Value> Table<K, V> {
    pub(crate) fn get(&self, view: &dyn View, key: impl WriteKey) -> Option<V> {
        view.get(&self.key(key)).map(V::from_row)
    }

    pub(crate) fn put(&self, changes: &mut Changes, key: impl WriteKey, value: &V) {
        changes.insert(self.key(key), Some(value.to_row()));
    }
}

impl<K> Table<K, Raw> {
    pub(crate) fn put_raw(&self, changes: &mut Changes, key: impl WriteKey, row: Bytes) {
        changes.insert(self.key(key), Some(row));
    }
}

/// The keys from `start` to `end`, without `end`.
pub(crate) type KeyRange = Range<Vec<u8>>;

/// A range of rows in a table. For example, `TASKS.with((at, generation)).limit(9).keys(view)` reads the keys of the
/// first nine activities of a generation.
pub(crate) struct Rows<K, V> {
    table: Table<K, V>,
    pub(crate) range: KeyRange,
    limit: usize,
}

impl<K, V> Rows<K, V> {
    /// Skips the rows before the key with these `fields`.
    pub(crate) fn from(mut self, fields: impl WriteKey) -> Self {
        self.range.start = self.range.start.max(self.table.key(fields));
        self
    }

    /// Skips all rows up to and including the key with these `fields`. `None` skips no rows.
    pub(crate) fn after(mut self, fields: Option<impl WriteKey>) -> Self {
        if let Some(fields) = fields {
            self.range.start = self.range.start.max(after_prefix(&self.table.key(fields)));
        }
        self
    }

    /// Ends the range after the key with these `fields`.
    pub(crate) fn through(mut self, fields: impl WriteKey) -> Self {
        self.range.end = self.range.end.min(after_prefix(&self.table.key(fields)));
        self
    }

    /// Sets the maximum number of rows that `keys`, `values` and `rows` return.
    pub(crate) fn limit(mut self, limit: usize) -> Self {
        self.limit = limit;
        self
    }

    /// Visits the encoded rows in ascending order, until `visit` returns `Break`.
    pub(crate) fn scan(
        &self,
        view: &dyn View,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) {
        if self.range.start < self.range.end {
            view.scan(&self.range.start, &self.range.end, visit);
        }
    }

    fn collect<T>(&self, view: &dyn View, read: impl Fn(&[u8], &[u8]) -> T) -> Vec<T> {
        let mut found = Vec::new();
        self.scan(view, &mut |key, value| {
            found.push(read(key, value));
            continue_if(found.len() < self.limit)
        });
        found
    }

    pub(crate) fn is_empty(&self, view: &dyn View) -> bool {
        let mut is_empty = true;
        self.scan(view, &mut |_, _| {
            is_empty = false;
            ControlFlow::Break(())
        });
        is_empty
    }
}

impl<K: ReadKey, V> Rows<K, V> {
    pub(crate) fn keys(&self, view: &dyn View) -> Vec<K> {
        self.collect(view, |key, _| self.fields(key))
    }

    pub(crate) fn first_key(self, view: &dyn View) -> Option<K> {
        self.limit(1).keys(view).pop()
    }

    fn fields(&self, key: &[u8]) -> K {
        self.table.parse(key).expect("a stored key is valid")
    }
}

impl<K, V: Value> Rows<K, V> {
    pub(crate) fn values(&self, view: &dyn View) -> Vec<V> {
        self.collect(view, |_, value| V::from_row(Bytes::copy_from_slice(value)))
    }
}

impl<K: ReadKey, V: Value> Rows<K, V> {
    pub(crate) fn rows(&self, view: &dyn View) -> Vec<(K, V)> {
        self.collect(view, |key, value| {
            (self.fields(key), V::from_row(Bytes::copy_from_slice(value)))
        })
    }

    pub(crate) fn first(self, view: &dyn View) -> Option<(K, V)> {
        self.limit(1).rows(view).pop()
    }

    /// Visits the rows in ascending order, until `visit` returns `Break`.
    pub(crate) fn visit(&self, view: &dyn View, mut visit: impl FnMut(K, V) -> ControlFlow<()>) {
        self.scan(view, &mut |key, value| {
            visit(self.fields(key), V::from_row(Bytes::copy_from_slice(value)))
        });
    }
}

/// Content of a row.
pub(crate) trait Value {
    /// # Panics
    ///
    /// If the bytes are invalid. Only damaged storage or a defect of the binary can cause this. The replica must stop,
    /// because it would diverge from the others.
    fn from_row(row: Bytes) -> Self;

    fn to_row(&self) -> Bytes;
}

/// A record is the value of one row. An index row has the value `()`, whose encoding is empty.
impl<R: prost::Message + Default> Value for R {
    fn from_row(row: Bytes) -> R {
        R::decode(row).expect("a stored record is valid")
    }

    fn to_row(&self) -> Bytes {
        self.encode_to_vec().into()
    }
}

/// A value that is stored without further encoding.
pub(crate) struct Raw(pub(crate) Bytes);

impl Value for Raw {
    fn from_row(row: Bytes) -> Raw {
        Raw(row)
    }

    fn to_row(&self) -> Bytes {
        self.0.clone()
    }
}

impl Value for Position {
    fn from_row(row: Bytes) -> Position {
        Position::read(&mut &row[..]).expect("a stored position is valid")
    }

    fn to_row(&self) -> Bytes {
        let mut row = Vec::with_capacity(12);
        self.write(&mut row);
        row.into()
    }
}

/// A type that can be written as one or more fields of a key.
pub(crate) trait WriteKey {
    fn write(&self, key: &mut Vec<u8>);
}

/// A type that can be read from one or more fields of a key.
pub(crate) trait ReadKey: Sized {
    /// Reads the fields and removes their bytes from `key`. Returns `None` if the bytes do not have the expected form.
    fn read(key: &mut &[u8]) -> Option<Self>;
}

impl<T: WriteKey + ?Sized> WriteKey for &T {
    fn write(&self, key: &mut Vec<u8>) {
        (**self).write(key);
    }
}

macro_rules! numbers {
    ($($number:ty)+) => {$(
        impl WriteKey for $number {
            fn write(&self, key: &mut Vec<u8>) {
                key.extend(self.to_be_bytes());
            }
        }

        impl ReadKey for $number {
            fn read(key: &mut &[u8]) -> Option<$number> {
                let (number, rest) = key.split_first_chunk()?;
                *key = rest;
                Some(<$number>::from_be_bytes(*number))
            }
        }
    )+};
}

numbers! { u8 u32 u64 }

const SIGN: u64 = 1 << 63;

/// A time.
impl WriteKey for i64 {
    fn write(&self, key: &mut Vec<u8>) {
        (*self as u64 ^ SIGN).write(key);
    }
}

impl ReadKey for i64 {
    fn read(key: &mut &[u8]) -> Option<i64> {
        Some((u64::read(key)? ^ SIGN) as i64)
    }
}

/// Matches all keys whose text field starts with this string. It must be the last field of a key prefix.
pub(crate) struct TextPrefix<'a>(pub(crate) &'a str);

impl WriteKey for TextPrefix<'_> {
    fn write(&self, key: &mut Vec<u8>) {
        for &byte in self.0.as_bytes() {
            key.push(byte);
            if byte == 0 {
                key.push(0xff);
            }
        }
    }
}

impl WriteKey for str {
    fn write(&self, key: &mut Vec<u8>) {
        TextPrefix(self).write(key);
        key.extend([0, 0]);
    }
}

impl WriteKey for String {
    fn write(&self, key: &mut Vec<u8>) {
        self.as_str().write(key);
    }
}

impl ReadKey for String {
    fn read(key: &mut &[u8]) -> Option<String> {
        let mut text = Vec::with_capacity(key.iter().position(|byte| *byte == 0)?);
        loop {
            match u8::read(key)? {
                0 if u8::read(key)? == 0 => return String::from_utf8(text).ok(),
                byte => text.push(byte),
            }
        }
    }
}

/// Declares how the fields of a struct become fields of a key, in the given order.
macro_rules! structs {
    ($($name:ident { $($field:ident),+ })+) => {$(
        impl WriteKey for $name {
            fn write(&self, key: &mut Vec<u8>) {
                $(self.$field.write(key);)+
            }
        }

        impl ReadKey for $name {
            fn read(key: &mut &[u8]) -> Option<$name> {
                Some($name { $($field: ReadKey::read(key)?),+ })
            }
        }
    )+};
}

structs! {
    InstanceKey { hub, instance }
    ActionKey { at, generation, number }
    ListCursor { time, instance }
    Position { sequence, sub }
    GenerationRef { instance, generation }
}

macro_rules! tuples {
    ($(($($field:ident)*))+) => {$(
        #[allow(non_snake_case, unused_variables, reason = "the names of types serve as names of variables")]
        impl<$($field: WriteKey),*> WriteKey for ($($field,)*) {
            fn write(&self, key: &mut Vec<u8>) {
                let ($($field,)*) = self;
                $($field.write(key);)*
            }
        }

        #[allow(unused_variables, reason = "the empty tuple reads no bytes")]
        impl<$($field: ReadKey),*> ReadKey for ($($field,)*) {
            fn read(key: &mut &[u8]) -> Option<Self> {
                Some(($($field::read(key)?,)*))
            }
        }
    )+};
}

tuples! { () (A B) (A B C) (A B C D) }

impl WriteKey for QueueLane {
    fn write(&self, key: &mut Vec<u8>) {
        key.push(*self as u8);
    }
}

impl ReadKey for QueueLane {
    fn read(key: &mut &[u8]) -> Option<QueueLane> {
        let lane = u8::read(key)?;
        [QueueLane::Priority, QueueLane::Main].into_iter().find(|known| *known as u8 == lane)
    }
}

impl WriteKey for LockOwner {
    fn write(&self, key: &mut Vec<u8>) {
        (&self.orchestration, &self.section).write(key);
        // Omit `request` if it is 0, so that the key matches those of older versions, which lack this field.
        if self.request != 0 {
            self.request.write(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tables::*;
    use super::*;

    fn item(instance: &str) -> ActionKey {
        ActionKey { at: InstanceKey::new(7, instance), generation: 3, number: 5 }
    }

    #[test]
    fn keys_can_be_decoded() {
        for instance in ["", "a", "a\0b", "\0", "ü@x@y"] {
            let item = item(instance);
            assert_eq!(TASKS.parse(&TASKS.key(&item)), Some(item.clone()));
            assert_eq!(
                DUE_TIMERS.parse(&DUE_TIMERS.key((-12i64, &item))),
                Some((-12, item.clone()))
            );
            let position = Position { sequence: 9, sub: 2 };
            assert_eq!(CHILDREN.parse(&CHILDREN.key(&item)), Some(item.clone()));
            assert_eq!(OUTBOX.parse(&OUTBOX.key(position)), Some(position));
            assert_eq!(INBOX.parse(&INBOX.key((&item.at, position))), Some((item.at, position)));
        }
        assert_eq!(TASKS.parse(&TIMERS.key(item("a"))), None);
        assert_eq!(TASKS.parse(&TASKS.key(item("a"))[..6]), None);
    }

    #[test]
    fn entity_ids_are_recognized() {
        for (id, is) in
            [("@a@b", true), ("@a@", true), ("@@b", false), ("@a", false), ("a@b@c", false)]
        {
            assert_eq!(is_entity(id), is, "{id}");
        }
    }

    #[test]
    fn key_ranges_of_instances_do_not_overlap() {
        let (a, ab) = (InstanceKey::new(1, "a"), InstanceKey::new(1, "a\0b"));
        assert!(!INBOX.key((&ab, Position::default())).starts_with(&INBOX.key(&a)));
        assert!(INSTANCES.key(&a) < INSTANCES.key(&ab));
    }

    #[test]
    fn a_key_prefix_matches_exactly_the_ids_with_this_prefix() {
        let begins = |id: &str, prefix| {
            INSTANCES.key((1u32, id)).starts_with(&INSTANCES.key((1u32, TextPrefix(prefix))))
        };
        for prefix in ["", "a", "a\0", "ab"] {
            for id in ["", "a", "a\0", "a\0b", "ab", "abc", "b"] {
                assert_eq!(begins(id, prefix), id.starts_with(prefix), "{id:?} {prefix:?}");
            }
        }
        let at = InstanceKey::new(1, "a");
        assert_eq!(INSTANCES.parse(&INSTANCES.key(&at)), Some(at));
    }

    #[test]
    fn timers_are_ordered_by_due_time() {
        let due = |time: i64| DUE_TIMERS.key((time, item("z")));
        assert!([i64::MIN, -1, 0, 1, i64::MAX].is_sorted_by(|a, b| due(*a) < due(*b)));
        assert!(due(4) < DUE_TIMERS.key(5i64) && DUE_TIMERS.key(5i64) < due(5));
    }

    #[test]
    fn index_rows_are_ordered_by_time_and_id() {
        let cursors = [(-5, "z"), (0, ""), (7, "a"), (7, "a\0"), (7, "ab"), (8, "a")];
        let cursors = cursors.map(|(time, id)| ListCursor { time, instance: id.to_owned() });
        assert!(cursors.is_sorted());
        let row = |cursor: &ListCursor| INSTANCES_BY_END.key((3u32, 5u32, cursor));
        assert!(cursors.is_sorted_by(|a, b| row(a) < row(b)));
        for cursor in cursors {
            assert_eq!(INSTANCES_BY_END.parse(&row(&cursor)), Some((3, 5, cursor)));
        }
    }

    #[test]
    fn entity_keys_can_be_decoded_and_do_not_overlap() {
        for id in ["@a@b", "@a@b\0", "@a@"] {
            let at = InstanceKey::new(7, id);
            assert_eq!(ENTITIES.parse(&ENTITIES.key(&at)), Some(at.clone()));
            assert_eq!(ENTITIES_BY_CHANGE.parse(&REQUEST_IDS.key((7u32, 1u32, id, "r"))), None);
            for lane in [QueueLane::Priority, QueueLane::Main] {
                let fields = (at.clone(), (lane, Position { sequence: 9, sub: 2 }));
                let key = ENTITY_QUEUES.key((&at, fields.1));
                assert!(key.starts_with(&ENTITY_QUEUES.key((&at, lane))));
                assert!(key < LOCK_REQUESTS.key((&at, LOCK_REQUEST, LockOwner::default())));
                assert_eq!(ENTITY_QUEUES.parse(&key), Some(fields));
            }
        }
        assert!(QueueLane::Priority < QueueLane::Main);
    }

    /// The test compares keys with fixed bytes, because a change of the key format would make stored rows unreadable.
    #[test]
    fn the_format_of_keys_never_changes() {
        assert_eq!(
            TASKS.key(ActionKey { at: InstanceKey::new(258, "x\0y"), generation: 1, number: 2 }),
            [
                0x13, 0, 0, 1, 2, b'x', 0, 0xff, b'y', 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0,
                0, 0, 2
            ]
        );
        assert_eq!(
            INSTANCES_BY_END.key((258u32, 3u32, 1i64, "x")),
            [0x19, 0, 0, 1, 2, 0, 0, 0, 3, 0x80, 0, 0, 0, 0, 0, 0, 1, b'x', 0, 0]
        );
    }
}
