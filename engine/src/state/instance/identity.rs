//! The name, tags and origin of an orchestration. A repair keeps them, and continue-as-new can change the version and tags.

use std::collections::BTreeMap;

use bytes::Bytes;
use durahub_proto::{Text, wire};
use prost_types::Timestamp;

use super::InstanceRecord;
use crate::state::message::{ChildRef, Parent, ParentRef};
use crate::state::{Ancestors, RunRef};

/// The values of a start. The methods of [`InstanceRecord`] with the same names explain them.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Identity {
    pub(crate) name: String,
    pub(crate) version: Option<Text>,
    pub(crate) tags: BTreeMap<String, String>,
    pub(crate) created: i64,
    pub(crate) scheduled_start: Option<Timestamp>,
    pub(crate) parent_trace: Option<wire::TraceContext>,
    pub(crate) origin: Origin,
}

/// The client, the parent or the schedule that has started an orchestration.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Origin {
    pub(crate) start_id: Option<String>,
    pub(crate) start_hash: Bytes,
    pub(crate) parent: Option<Parent>,
    pub(crate) ancestors: Option<Box<Ancestors>>,
    pub(crate) run: Option<Box<RunRef>>,
}

impl InstanceRecord {
    /// Name of the orchestration.
    pub fn name(&self) -> &str {
        &self.identity.name
    }

    /// Version of the orchestration. An unset version differs from an empty one (R2.8).
    pub fn version(&self) -> Option<&Text> {
        self.identity.version.as_ref()
    }

    /// Version by which workers can filter. An unset version counts as empty (R3.10).
    pub(crate) fn filter_version(&self) -> &str {
        self.version().map_or("", Text::as_str)
    }

    /// Tags of the start request (R2.9).
    pub fn tags(&self) -> &BTreeMap<String, String> {
        &self.identity.tags
    }

    /// Time at which the start request was accepted, in nanoseconds since the Unix epoch (R4.15).
    pub fn created(&self) -> i64 {
        self.identity.created
    }

    /// Start time that the client has requested (R2.6).
    pub fn scheduled_start(&self) -> Option<Timestamp> {
        self.identity.scheduled_start
    }

    /// Trace context of the start request (R6.2).
    pub fn parent_trace(&self) -> Option<&wire::TraceContext> {
        self.identity.parent_trace.as_ref()
    }

    /// The execution id of the start request, if the client has chosen one. It identifies a repeated request (R10.6).
    pub fn start_id(&self) -> Option<&str> {
        self.identity.origin.start_id.as_deref()
    }

    /// The field `Start::value_hash` of the request that has created the orchestration.
    pub fn start_hash(&self) -> &Bytes {
        &self.identity.origin.start_hash
    }

    /// Set if a schedule has started the orchestration, and waits for its end.
    pub(crate) fn scheduled_run(&self) -> Option<&RunRef> {
        self.identity.origin.run.as_deref()
    }

    /// Set for a child or a handler, in a task hub with a compensation handler.
    pub fn ancestors(&self) -> Option<&Ancestors> {
        self.identity.origin.ancestors.as_deref()
    }

    /// The parent that waits for the result of this orchestration, if there is one.
    pub fn parent(&self) -> Option<&Parent> {
        self.identity.origin.parent.as_ref()
    }

    /// Like [`InstanceRecord::parent`], with only what identifies the parent and this child.
    pub fn parent_ref(&self) -> Option<ParentRef> {
        Some(ParentRef { instance: self.parent_instance()?.to_owned(), link: self.parent()?.link })
    }

    /// Instance id of the parent, if an orchestration started this one.
    pub fn parent_instance(&self) -> Option<&str> {
        let parent = self.parent()?.info.orchestration_instance.as_ref()?;
        Some(&parent.instance_id)
    }

    /// Whether the orchestration `parent` has started this orchestration as the child `link`.
    pub(crate) fn is_child(&self, parent: &str, link: ChildRef) -> bool {
        self.parent().is_some_and(|own| own.instance() == parent && own.link == link)
    }

    /// Whether a request that names this parent means this orchestration. A request without a parent means any.
    pub(crate) fn fits_parent(&self, parent: Option<&ParentRef>) -> bool {
        parent.is_none_or(|it| self.is_child(&it.instance, it.link))
    }

    /// A repair has given the parent a new generation, to which this child now reports.
    pub(crate) fn follow_parent(&mut self, parent: Parent) {
        self.identity.origin.parent = Some(parent);
    }
}
