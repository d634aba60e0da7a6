//! What only a handler and its descendants store. `decide/endings/handlers.rs` starts handlers, and `waivers.rs` waives them.

use super::InstanceRecord;

/// The role of a handler, or of a descendant of a handler.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HandlerRole {
    pub(super) instance: String,
    pub(super) has_begun_step: bool,
    pub(super) is_waived: bool,
    /// Belongs to one generation.
    pub(super) awaits_consent: bool,
    /// Belongs to one generation.
    pub(super) hears_of_waiver: bool,
}

impl HandlerRole {
    /// Whether a rewind of its instance will notify this ended handler. False if it has ended before command set 13.
    pub fn hears_of_waiver(&self) -> bool {
        self.hears_of_waiver
    }

    pub(super) fn in_next_generation(self) -> HandlerRole {
        HandlerRole { awaits_consent: false, hears_of_waiver: false, ..self }
    }

    /// A turn has begun a step with a side effect.
    pub(crate) fn step_begun(&mut self) {
        self.has_begun_step = true;
    }

    /// The work of the handler is settled in another way.
    pub(crate) fn waive(&mut self) {
        self.is_waived = true;
    }

    /// A client has started or repaired the handler, which has asked its instance whether it may run.
    pub(crate) fn consent_asked(&mut self) {
        self.awaits_consent = true;
    }

    pub(crate) fn consent_given(&mut self) {
        self.awaits_consent = false;
    }

    /// The handler has ended.
    pub(crate) fn ended(&mut self, is_compensation: bool) {
        self.hears_of_waiver = is_compensation;
    }
}

impl InstanceRecord {
    /// Set for a handler and for its descendants.
    pub fn handler_role(&self) -> Option<&HandlerRole> {
        self.handler_role.as_ref()
    }

    pub(crate) fn handler_role_mut(&mut self) -> Option<&mut HandlerRole> {
        self.handler_role.as_mut()
    }

    /// For a handler and its descendants: the id of the instance that has ended.
    pub fn handler_of(&self) -> Option<&str> {
        Some(&self.handler_role()?.instance)
    }

    /// Whether the orchestration is a handler, and not only a descendant of one.
    pub fn is_handler(&self) -> bool {
        self.handler_role.is_some() && self.parent().is_none()
    }

    /// Whether this handler has begun a step with a side effect.
    pub(crate) fn has_begun_step(&self) -> bool {
        self.handler_role().is_some_and(|role| role.has_begun_step)
    }

    /// Whether the work of this handler is settled in another way. No repair runs it again.
    pub fn is_waived(&self) -> bool {
        self.handler_role().is_some_and(|role| role.is_waived)
    }

    /// Whether this repaired handler waits for the answer of its instance.
    pub(crate) fn awaits_consent(&self) -> bool {
        self.handler_role().is_some_and(|role| role.awaits_consent)
    }
}
