//! The suspension of an orchestration, and the status that it has without one.

use bytes::Bytes;

use super::InstanceRecord;
use super::life::Standing;
use crate::state::Position;

/// An active suspension. It divides the inbox: earlier events can be processed, later events must wait until the
/// orchestration is resumed (R4.69).
#[derive(Clone, PartialEq, prost::Message)]
pub struct Suspension {
    /// `Position::sequence` of the suspension in the inbox.
    #[prost(uint64, tag = "1")]
    pub(crate) sequence: u64,
    /// `Position::sub` of the suspension in the inbox. The next position is reserved for `executionResumed`.
    #[prost(uint32, tag = "2")]
    pub(crate) sub: u32,
    /// Whether the history or the inbox already contains `executionSuspended`.
    #[prost(bool, tag = "3")]
    pub(crate) recorded: bool,
    /// The encoded `executionSuspended` event.
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) event: Bytes,
}

impl Suspension {
    /// Inbox position of `executionSuspended`.
    pub(crate) fn position(&self) -> Position {
        Position { sequence: self.sequence, sub: self.sub }
    }

    /// Inbox position of `executionResumed`.
    pub(crate) fn resume_position(&self) -> Position {
        Position { sequence: self.sequence, sub: self.sub + 1 }
    }
}

impl InstanceRecord {
    /// Set while later events wait for a resume.
    pub(crate) fn suspension(&self) -> Option<&Suspension> {
        match self.life.standing()? {
            Standing::Suspended(suspension) => Some(suspension),
            Standing::Pending | Standing::Running => None,
        }
    }

    /// Whether later events wait for a resume.
    pub(crate) fn is_suspended(&self) -> bool {
        self.suspension().is_some()
    }

    pub(crate) fn suspend(&mut self, suspension: Suspension) {
        if let Some(standing) = self.life.standing_mut() {
            *standing = Standing::Suspended(suspension);
        }
    }

    /// Returns the suspension that has ended.
    pub(crate) fn resume(&mut self) -> Option<Suspension> {
        let suspension = self.suspension()?.clone();
        let has_run = self.has_run();
        *self.life.standing_mut()? = if has_run { Standing::Running } else { Standing::Pending };
        Some(suspension)
    }

    /// If the suspension has no event yet, returns that event and its position. The caller must put it into the history or the inbox.
    pub(crate) fn take_unrecorded_suspension(&mut self) -> Option<(Position, Bytes)> {
        match self.life.standing_mut()? {
            Standing::Suspended(suspension) if !suspension.recorded => {
                suspension.recorded = true;
                Some((suspension.position(), suspension.event.clone()))
            }
            _ => None,
        }
    }

    /// A new generation has reserved a position for the suspension in its inbox.
    pub(crate) fn move_suspension(&mut self, position: Position, recorded: bool) {
        if let Some(Standing::Suspended(suspension)) = self.life.standing_mut() {
            (suspension.sequence, suspension.sub) = (position.sequence, position.sub);
            suspension.recorded = recorded;
        }
    }

    /// A turn is stored, and the generation goes on. So the orchestration is not pending any more (R2.33).
    pub(crate) fn begin_running(&mut self) {
        if let Some(standing @ Standing::Pending) = self.life.standing_mut() {
            *standing = Standing::Running;
        }
    }
}
