//! [`apply`] computes the row changes for each command. The rows of a partition change in no other way.

use bytes::Bytes;

use super::decide::{Plan, decide, deliver};
use super::reply::{self, Rejection};
use super::view::{Changes, View};
use super::{Command, Effect, Event, Stamp, evolve};

/// Result of a command: events, row changes, reply and effects.
#[derive(Debug)]
pub struct Applied {
    /// Events that the command caused. Only tests and logging use them.
    pub events: Vec<Event>,
    /// Rows to write. The caller must write all of them in one atomic batch.
    pub changes: Changes,
    /// The encoded [`CommandResult`](super::CommandResult).
    pub reply: Bytes,
    /// Hints for the leader about work that can be done now.
    pub effects: Vec<Effect>,
}

/// Applies one encoded command to the rows of a partition.
///
/// Invalid input must result in a rejection and never in a panic, because every replica would panic.
pub fn apply(view: &dyn View, stamp: Stamp, command: &Bytes) -> Applied {
    let mut plan = Plan::new(view, stamp);
    let answer = match Command::from_bytes(command) {
        Some((Command::Deliver(command), _)) => return deliver(view, stamp, command),
        Some((command, limits)) => {
            plan.limits = limits;
            decide(&mut plan, command)
        }
        None => Err(Rejection::UnknownCommand),
    };
    let (events, effects) = if answer.is_ok() { plan.finish() } else { Default::default() };
    let mut changes = Changes::new();
    events.iter().for_each(|event| evolve::evolve(view, event, &mut changes));
    Applied { events, changes, reply: reply::encode(&answer), effects }
}
