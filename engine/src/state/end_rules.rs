//! The handlers, the deadlines and the rules `once` of a task hub.
//!
//! The command that ends an orchestration also starts its handler, and it cannot read the metadata group. So this group
//! derives one row from the settings and limits of the task hub, and each partition stores a copy.

use std::collections::BTreeMap;

use durahub_proto::own::Limit;

use super::{CancelRequest, Deadline, InstanceRecord, NamePattern};
use crate::command::{COMMAND_SET, Feature};
use crate::functions::HTTP_CHILD;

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
    /// Deadlines in milliseconds. 0 exempts a name.
    #[prost(btree_map = "string, uint64", tag = "4")]
    pub deadlines: BTreeMap<String, u64>,
    /// The settings whose handlers undo, such as `on-cancel:order`.
    #[prost(string, repeated, tag = "5")]
    pub compensation: Vec<String>,
    /// Names of the last handlers that the rules have lost, the newest first. A search for failed handlers needs them.
    #[prost(string, repeated, tag = "6")]
    pub former_handlers: Vec<String>,
    /// Whether an id runs only once. False exempts a name.
    #[prost(btree_map = "string, bool", tag = "7")]
    pub once: BTreeMap<String, bool>,
}

/// What the rules say about one end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HandlerRule<'a> {
    /// Name of the handler.
    pub name: &'a str,
    /// Whether the instance ends only after this handler.
    pub undoes: bool,
}

impl EndRules {
    /// The settings for [`EndRules::on_cancel`] begin with this text.
    pub const ON_CANCEL: &str = "on-cancel:";
    /// The settings for [`EndRules::on_failure`] begin with this text.
    pub const ON_FAILURE: &str = "on-failure:";
    /// This text before one of these settings gives the setting that marks its handler as one that undoes.
    pub const UNDOES: &str = "undoes:";
    /// This value exempts a name from a more general rule.
    pub const OFF: &str = "off";

    /// Returns the handler for a name of orchestrations.
    pub fn handler_for(&self, name: &str, is_cancelled: bool) -> Option<HandlerRule<'_>> {
        let (prefix, handlers) = match is_cancelled {
            true => (Self::ON_CANCEL, &self.on_cancel),
            false => (Self::ON_FAILURE, &self.on_failure),
        };
        let (pattern, name) = NamePattern::choose(handlers, &name.to_lowercase())
            .filter(|(_, it)| *it != Self::OFF)?;
        let undoes = self.compensation.iter().any(|it| it.strip_prefix(prefix) == Some(pattern));
        Some(HandlerRule { name, undoes })
    }

    /// Returns the handler that starts if an orchestration ends now, without completing.
    pub fn handler_at_end(&self, record: &InstanceRecord) -> Option<HandlerRule<'_>> {
        self.handler_after(record, record.requested_cancel().map(|it| &it.request))
    }

    /// Like [`EndRules::handler_at_end`], if a client cancelled the orchestration now.
    pub fn handler_after_cancel(&self, record: &InstanceRecord) -> Option<HandlerRule<'_>> {
        match record.cancel() {
            Some(_) => self.handler_at_end(record),
            None => self.handler_after(record, Some(&CancelRequest::default())),
        }
    }

    fn handler_after(
        &self,
        record: &InstanceRecord,
        cancel: Option<&CancelRequest>,
    ) -> Option<HandlerRule<'_>> {
        if record.handler_of().is_some() || record.starts_no_handler() {
            return None;
        }
        let on_failure = self.handler_for(record.name(), false);
        let Some(cancel) = cancel else { return on_failure };
        // An application that never cancels has rules only for failures, and a failure must undo its children too.
        let substitute = on_failure.filter(|it| it.undoes && cancel.follows_failure);
        self.handler_for(record.name(), true).or(substitute)
    }

    /// Returns the names of the current handlers, some of them repeatedly.
    pub fn handlers(&self) -> impl Iterator<Item = &String> {
        self.on_cancel.values().chain(self.on_failure.values()).filter(|it| *it != Self::OFF)
    }

    /// Whether an orchestration is a handler that undoes, or a descendant of one.
    pub fn is_compensation(&self, record: &InstanceRecord) -> bool {
        match (record.handler_of(), record.ancestors()) {
            (None, _) => false,
            (_, Some(ancestors)) => ancestors.await_compensation,
            // Before `Feature::Waivers`, a restart has removed the ancestors of a handler.
            (_, None) => self.only_undoes(record.name()),
        }
    }

    /// Whether a handler has rules, and all of them say that it undoes.
    fn only_undoes(&self, handler: &str) -> bool {
        let tables = [(Self::ON_CANCEL, &self.on_cancel), (Self::ON_FAILURE, &self.on_failure)];
        let mut marks = Vec::new();
        for (prefix, rules) in tables {
            let patterns = rules.iter().filter(|(_, name)| *name == handler);
            marks.extend(
                patterns.map(|(it, _)| self.compensation.contains(&format!("{prefix}{it}"))),
            );
        }
        !marks.is_empty() && !marks.contains(&false)
    }

    /// Whether an orchestration has the rule `once`. Handlers never have it, so that `*` does not prevent their repair.
    pub fn runs_once(&self, record: &InstanceRecord) -> bool {
        self.runs_once_in_set(COMMAND_SET, record)
    }

    /// Like [`EndRules::runs_once`], for a command that states a command set.
    pub(crate) fn runs_once_in_set(&self, command_set: u32, record: &InstanceRecord) -> bool {
        let name = record.name().to_lowercase();
        let Some((pattern, is_once)) = NamePattern::choose(&self.once, &name) else { return false };
        // This child has the same id in each round of a loop, and the app cannot choose another one.
        let is_exempt = name == HTTP_CHILD
            && !NamePattern(pattern).is_exact()
            && command_set >= Feature::HttpChildren.command_set();
        *is_once && !is_exempt && record.handler_of().is_none()
    }

    /// Returns the deadline of an orchestration whose time begins at `since`.
    pub(crate) fn deadline_for(&self, record: &InstanceRecord, since: i64) -> Option<Deadline> {
        let milliseconds = *NamePattern::choose(&self.deadlines, &record.name().to_lowercase())?.1;
        let due = since.saturating_add_unsigned(milliseconds.saturating_mul(1_000_000));
        (record.handler_of().is_none() && milliseconds != Limit::NEVER)
            .then_some(Deadline { since, due })
    }

    /// A longer or a removed rule also applies to existing orchestrations, so that an operator can correct a mistake. After a
    /// restore, no period begins before `earliest_start`.
    pub(crate) fn current_deadline(
        &self,
        record: &InstanceRecord,
        earliest_start: i64,
    ) -> Option<Deadline> {
        let stored = record.deadline()?;
        let delay = earliest_start.saturating_sub(stored.since).max(0);
        let due = self.deadline_for(record, stored.since)?.due.max(stored.due);
        Some(Deadline { since: stored.since + delay, due: due.saturating_add(delay) })
    }
}
