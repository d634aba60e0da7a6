//! The properties of a work item that decide which workers accept the item, and when the item is sent.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::state::{InstanceRecord, TaskRecord};

/// The tag with the priority of an orchestration or activity.
pub const PRIORITY_TAG: &str = "durahub.priority";
/// The tag whose values share the workers evenly.
pub(crate) const FAIRNESS_TAG: &str = "durahub.fairness-key";

/// While two adjacent priorities wait, the better one gets this many items for each item of the other one. The results of
/// commands depend on this number.
pub const PRIORITY_RATIO: u32 = 4;

const PRIORITIES: RangeInclusive<u8> = 1..=5;
const DEFAULT_PRIORITY: u8 = 3;

type Tags = BTreeMap<String, String>;

/// Name, version, priority and fairness key of a work item.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct WorkClass {
    /// Name of the orchestration, activity or entity. Workers can accept only certain names (R3.8).
    pub name: String,
    /// Version of the orchestration or activity (R3.10). An unset version counts as empty.
    pub version: String,
    /// 1 comes first, and 5 comes last.
    pub priority: u8,
    /// Value of [`FAIRNESS_TAG`]. All items without this tag share one turn.
    pub fairness_key: Option<Arc<str>>,
}

impl WorkClass {
    /// Creates the class of an item without tags.
    pub fn new(name: impl Into<String>, version: impl Into<String>) -> WorkClass {
        let (name, version) = (name.into(), version.into());
        WorkClass { name, version, priority: DEFAULT_PRIORITY, fairness_key: None }
    }

    pub(crate) fn of_turn(record: &InstanceRecord) -> WorkClass {
        WorkClass::new(record.name(), record.filter_version()).with_tags(record.tags())
    }

    /// The tags of the activity override `inherited`, the tags of its orchestration.
    pub(crate) fn of_activity(task: &TaskRecord, inherited: &Tags) -> WorkClass {
        WorkClass::new(&task.name, &task.filter_version).with_tags(inherited).with_tags(&task.tags)
    }

    fn with_tags(mut self, tags: &Tags) -> WorkClass {
        let priority = tags.get(PRIORITY_TAG).and_then(|text| parse_priority(text));
        self.priority = priority.unwrap_or(self.priority);
        self.fairness_key =
            tags.get(FAIRNESS_TAG).map(|key| key.as_str().into()).or(self.fairness_key);
        self
    }
}

/// Returns `None` if `text` is not a valid value of [`PRIORITY_TAG`].
pub fn parse_priority(text: &str) -> Option<u8> {
    text.parse().ok().filter(|priority| PRIORITIES.contains(priority))
}

/// Adds the priority and the fairness key of `parent` to `tags`, unless `tags` has its own.
pub(super) fn inherit_tags(tags: &mut Tags, parent: &Tags) {
    for name in [PRIORITY_TAG, FAIRNESS_TAG] {
        if let Some(value) = parent.get(name) {
            tags.entry(name.to_owned()).or_insert_with(|| value.clone());
        }
    }
}
