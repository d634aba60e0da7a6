//! The parts of an instance record for a handler that undoes. `decide/endings/compensation.rs` explains its steps.

use durahub_proto::wire::{self, OrchestrationStatus};

use super::{EndRules, InstanceRecord, NamePattern};

/// Each descendant stores the names of its ancestors. Above this number, they count as unknown.
const NAMES_MAX: usize = 32;

/// The end of an orchestration that has had its last turn, and waits for its compensation.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PostponedEnd {
    /// The last event of the history, which is still missing there.
    #[prost(message, required, tag = "1")]
    pub end: wire::ExecutionCompletedEvent,
    /// The id of this event.
    #[prost(int32, tag = "2")]
    pub event_id: i32,
    /// Time of the last turn, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "3")]
    pub since: i64,
    /// False after a failure or a termination. The record then has a cancel too, but only to stop the steps.
    #[prost(bool, tag = "4")]
    pub is_cancelled: bool,
}

/// The orchestrations that keep their permits while they wait for this one. An instance is an ancestor of its compensation handler.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Ancestors {
    /// Their names in lower case. Empty if they are unknown.
    #[prost(string, repeated, tag = "1")]
    pub(crate) names: Vec<String>,
    /// Whether this orchestration is a handler that undoes, or a descendant of one.
    #[prost(bool, tag = "2")]
    pub(crate) await_compensation: bool,
}

impl Ancestors {
    /// Returns the ancestors for a child or the handler of `record`.
    pub(crate) fn below(record: &InstanceRecord) -> Ancestors {
        let is_root = record.parent().is_none() && record.ancestors().is_none();
        let mut ancestors = record.ancestors().cloned().unwrap_or_default();
        let (names, name) = (&mut ancestors.names, record.name().to_lowercase());
        if (is_root || !names.is_empty()) && !names.contains(&name) {
            names.push(name);
        }
        if names.len() > NAMES_MAX {
            names.clear();
        }
        ancestors
    }

    /// Whether a compensation could wait for ever, if it needed a permit of the limit for the names in `pattern`.
    pub fn may_block_compensation(&self, pattern: &str) -> bool {
        self.await_compensation
            && (self.names.is_empty()
                || self.names.iter().any(|name| NamePattern(pattern).matches(name)))
    }
}

impl InstanceRecord {
    /// Whether the own handler may have undone a step of this generation.
    pub(crate) fn is_undone(&self) -> bool {
        self.handler().is_some_and(|it| it.undoes && it.has_begun_step)
    }

    /// Whether the own handler undoes, and has completed.
    pub(crate) fn has_completed_compensation(&self) -> bool {
        let handler = self.handler();
        handler.is_some_and(|it| it.undoes && it.status() == OrchestrationStatus::Completed)
    }

    /// Returns the id of the handler for which a purge must wait.
    ///
    /// A child whose compensation is due keeps its id occupied. Otherwise its parent's retry would find the id free, and pay again.
    pub fn handler_before_purge(&self) -> Option<&String> {
        self.due_handler().filter(|_| self.parent().is_some())
    }

    /// Returns the id of the own handler, while its compensation is due.
    pub(crate) fn due_handler(&self) -> Option<&String> {
        self.handler().filter(|it| it.is_due()).map(|it| &it.instance)
    }

    /// Number of the kept events that a handler may have got.
    pub(crate) fn events_seen_by_handler(&self) -> usize {
        let unknown = if self.handler().is_some() { self.kept().count() } else { 0 };
        self.kept().given_to_handler().unwrap_or(unknown) as usize
    }

    /// Whether this is a handler whose compensation is due.
    pub fn is_due(&self, rules: &EndRules) -> bool {
        self.is_handler()
            && rules.is_compensation(self)
            && self.status() != OrchestrationStatus::Completed
            && !self.is_waived()
    }

    /// Whether this is a handler that a person must look at: it has failed, or has ended while its compensation is due.
    pub(crate) fn needs_person(&self, rules: &EndRules) -> bool {
        let has_failed = self.status() == OrchestrationStatus::Failed;
        (has_failed && self.is_handler() && !self.is_waived())
            || (self.is_terminal() && self.is_due(rules))
    }
}
