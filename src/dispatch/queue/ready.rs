//! Ready work items of one kind in one task hub.
//!
//! Items with the same name and version form a group, ordered by age. To find the oldest item for a worker stream, the
//! queue compares only the oldest items of the groups. So the search stays fast even if no connected worker accepts
//! most of the items. All items of a group share one copy of the name and version.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::StreamId;
use crate::collections::HashMap;
use crate::engine::FilterKey;

/// Sort key of a work item, oldest first: (ready time in nanoseconds since the Unix epoch, tie-breaker). The ready time
/// survives redeliveries and leader changes.
pub(crate) type Age = (i64, u64);

/// Properties of a work item that decide which worker streams accept it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ReadyKey {
    /// Name and version, compared with worker filters. The name is in lower case.
    pub(crate) class: FilterKey,
    /// Whether the history is so large that the worker must request it separately (R3.30).
    pub(crate) needs_history_streaming: bool,
    /// Streams with ids up to this one cannot receive the item during its retry delay. They were already open when a
    /// worker abandoned the item. 0 if there is no restriction.
    pub(crate) refused_up_to: StreamId,
}

impl ReadyKey {
    /// The properties of a new item. The name is converted to lower case, because worker filters ignore case (R3.12).
    pub(crate) fn new(mut class: FilterKey) -> ReadyKey {
        if class.name.chars().any(char::is_uppercase) {
            class.name = class.name.to_lowercase();
        }
        ReadyKey { class, needs_history_streaming: false, refused_up_to: 0 }
    }
}

/// Ready work items, grouped by [`ReadyKey`].
pub(crate) struct ReadyQueue<K> {
    groups: HashMap<Arc<ReadyKey>, BTreeMap<Age, K>>,
    ready: usize,
}

impl<K> Default for ReadyQueue<K> {
    fn default() -> Self {
        ReadyQueue { groups: HashMap::default(), ready: 0 }
    }
}

impl<K> ReadyQueue<K> {
    /// Adds an item to its group. All items of a group share one key, which the function returns.
    pub(crate) fn push(&mut self, key: Arc<ReadyKey>, age: Age, item: K) -> Arc<ReadyKey> {
        let key = self.groups.get_key_value(&key).map_or(key, |(shared, _)| shared.clone());
        if self.groups.entry(key.clone()).or_default().insert(age, item).is_none() {
            self.ready += 1;
        }
        key
    }

    /// Removes and returns the oldest item of all groups that `accepts` selects.
    pub(crate) fn pop(&mut self, accepts: impl Fn(&ReadyKey) -> bool) -> Option<K> {
        let (key, age) = self
            .groups
            .iter()
            .filter(|(key, _)| accepts(key))
            .filter_map(|(key, items)| Some((key, *items.first_key_value()?.0)))
            .min_by_key(|(_, age)| *age)?;
        self.remove(&key.clone(), age)
    }

    /// Removes an item.
    pub(crate) fn remove(&mut self, key: &Arc<ReadyKey>, age: Age) -> Option<K> {
        let items = self.groups.get_mut(key)?;
        let item = items.remove(&age);
        self.ready -= usize::from(item.is_some());
        if items.is_empty() {
            self.groups.remove(key);
        }
        item
    }

    /// The different values of [`ReadyKey::refused_up_to`], except 0.
    pub(crate) fn refusals(&self) -> BTreeSet<StreamId> {
        self.groups.keys().map(|key| key.refused_up_to).filter(|id| *id > 0).collect()
    }

    /// Age of the oldest item.
    pub(crate) fn oldest(&self) -> Option<Age> {
        self.groups.values().filter_map(BTreeMap::first_key_value).map(|(age, _)| *age).min()
    }

    /// How many items are in the groups that `accepts` selects.
    pub(crate) fn count_accepted(&self, accepts: impl Fn(&ReadyKey) -> bool) -> usize {
        let accepted = self.groups.iter().filter(|(key, _)| accepts(key));
        accepted.map(|(_, items)| items.len()).sum()
    }

    /// All groups, each with the number of its items, and with its oldest item and the age of this item.
    pub(crate) fn groups(&self) -> impl Iterator<Item = (&ReadyKey, usize, (&Age, &K))> {
        let groups = self.groups.iter();
        groups.filter_map(|(key, items)| Some((&**key, items.len(), items.first_key_value()?)))
    }

    /// How many items are ready.
    pub(crate) fn len(&self) -> usize {
        self.ready
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str) -> Arc<ReadyKey> {
        Arc::new(ReadyKey::new(FilterKey { name: name.into(), version: String::new() }))
    }

    #[test]
    fn the_oldest_accepted_item_comes_first() {
        let mut queue = ReadyQueue::default();
        for (age, name) in [(3, "a"), (1, "b"), (2, "a"), (0, "c")] {
            queue.push(key(name), (age, 0), age);
        }
        let mut pop = |names: &[&str]| queue.pop(|key| names.contains(&key.class.name.as_str()));
        assert_eq!(pop(&["a"]), Some(2));
        assert_eq!(pop(&["a", "b"]), Some(1));
        assert_eq!(pop(&["b"]), None);
        assert_eq!(pop(&["a", "b", "c"]), Some(0));
        assert_eq!(queue.len(), 1);
    }

    #[test]
    fn removing_all_items_of_a_group_removes_the_group() {
        let mut queue = ReadyQueue::default();
        queue.push(key("a"), (1, 0), "one");
        queue.push(key("a"), (2, 0), "two");
        queue.remove(&key("a"), (1, 0));
        queue.remove(&key("a"), (7, 0));
        assert_eq!(queue.pop(|_| true), Some("two"));
        assert_eq!((queue.len(), queue.groups.len()), (0, 0));
    }

    #[test]
    fn items_of_a_group_share_one_key() {
        let mut queue = ReadyQueue::default();
        let first = queue.push(key("a"), (1, 0), "one");
        let second = queue.push(key("a"), (2, 0), "two");
        assert!(Arc::ptr_eq(&first, &second));
    }
}
