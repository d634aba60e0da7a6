//! The backlog of an orchestration: the external events that wait until its history has room.
//!
//! These events are the last rows of the inbox, and one bit of their positions marks them. No turn contains them. An end, a
//! repair and a purge treat them like the other rows.

use bytes::Bytes;
use durahub_proto::wire::history_event::EventType;

use super::Position;
use crate::event::event_type;
use crate::read::hash_event;

const BACKLOG_BIT: u64 = 1 << 63;

impl Position {
    /// A turn can contain the events up to this position.
    pub(crate) const BEFORE_BACKLOG: Position =
        Position { sequence: BACKLOG_BIT - 1, sub: u32::MAX };

    pub(crate) fn in_backlog(self) -> Position {
        Position { sequence: self.sequence | BACKLOG_BIT, ..self }
    }

    pub(crate) fn is_in_backlog(self) -> bool {
        self > Position::BEFORE_BACKLOG
    }
}

/// A generation has this record from its first waiting event on.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Backlog {
    /// Number of the waiting external events. Without them, the backlog has no rows.
    #[prost(uint32, tag = "1")]
    pub(crate) events: u32,
    /// Their size in bytes.
    #[prost(uint64, tag = "2")]
    pub(crate) bytes: u64,
    /// `Position::sequence` of the first timer that has fired behind these events, or 0.
    #[prost(uint64, tag = "3")]
    pub(crate) first_timer: u64,
    /// Whether the previous generation or run had a backlog, and has left events to this one.
    #[prost(bool, tag = "4")]
    pub(crate) is_inherited: bool,
    /// Whether events of this generation have waited for a step until the end of the first pause.
    #[prost(bool, tag = "5")]
    pub(crate) has_waited: bool,
    /// Whether a later pause has just ended.
    #[prost(bool, tag = "6")]
    pub(crate) is_overdue: bool,
    /// Events do not wait for steps with a lower number. The orchestrator has reacted to an event while these were open.
    #[prost(uint64, tag = "7")]
    pub(crate) first_step: u64,
    /// Hash of the name of this generation's first waiting event.
    #[prost(fixed64, tag = "8")]
    pub(crate) first_name: u64,
    /// Whether an event with another name has followed it, such as `cancel` behind many `progress`.
    #[prost(bool, tag = "9")]
    pub(crate) has_other_name: bool,
}

impl Backlog {
    pub(crate) fn add(&mut self, event: &Bytes) {
        if let Some(EventType::EventRaised(raised)) = event_type(event) {
            let name = hash_event(raised.name.as_bytes());
            if self.first_name == 0 {
                self.first_name = name;
            }
            self.has_other_name |= name != self.first_name;
        }
        self.events += 1;
        self.bytes += event.len() as u64;
    }
}
