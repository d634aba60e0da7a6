//! The handlers and deadlines of a task hub.
//!
//! The command that ends an orchestration also starts its handler, and it cannot read the metadata group. So this group
//! derives one row from the settings and limits of the task hub, and each partition stores a copy.

use std::collections::BTreeMap;

use super::permit::matches_pattern;
use super::{Deadline, InstanceRecord};

/// The keys of each map are names of orchestrations in lower case, in which `*` stands for any text.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct EndRules {
    /// Increases with each change.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// Names of the handlers after a cancel or a deadline.
    #[prost(btree_map = "string, string", tag = "2")]
    pub on_cancel: BTreeMap<String, String>,
    /// Names of the handlers after a failure or a termination.
    #[prost(btree_map = "string, string", tag = "3")]
    pub on_failure: BTreeMap<String, String>,
    /// Deadlines in milliseconds.
    #[prost(btree_map = "string, uint64", tag = "4")]
    pub deadlines: BTreeMap<String, u64>,
}

impl EndRules {
    /// The settings for [`EndRules::on_cancel`] begin with this text.
    pub const ON_CANCEL: &str = "on-cancel:";
    /// The settings for [`EndRules::on_failure`] begin with this text.
    pub const ON_FAILURE: &str = "on-failure:";
    /// This value exempts a name from a more general rule.
    pub const OFF: &str = "off";

    /// Returns the name of the handler for a name of orchestrations.
    pub fn handler_for(&self, name: &str, is_cancelled: bool) -> Option<&str> {
        let handlers = if is_cancelled { &self.on_cancel } else { &self.on_failure };
        most_specific(handlers, name).map(String::as_str).filter(|it| *it != Self::OFF)
    }

    /// Returns the deadline of an orchestration whose time begins at `since`.
    pub(crate) fn deadline_for(&self, record: &InstanceRecord, since: i64) -> Option<Deadline> {
        let milliseconds = *most_specific(&self.deadlines, &record.name)?;
        let due = since.saturating_add_unsigned(milliseconds.saturating_mul(1_000_000));
        record.handler_of.is_none().then_some(Deadline { since, due })
    }

    /// A longer or a removed rule also applies to existing orchestrations, so that an operator can correct a mistake.
    pub(crate) fn current_deadline(&self, record: &InstanceRecord) -> Option<Deadline> {
        let stored = record.deadline?;
        let due = self.deadline_for(record, stored.since)?.due.max(stored.due);
        Some(Deadline { due, ..stored })
    }
}

fn most_specific<'a, T>(rules: &'a BTreeMap<String, T>, name: &str) -> Option<&'a T> {
    let name = name.to_lowercase();
    let matching = rules.iter().filter(|(pattern, _)| matches_pattern(pattern, &name));
    matching.max_by_key(|(pattern, _)| (!pattern.contains('*'), pattern.len())).map(|(_, it)| it)
}
