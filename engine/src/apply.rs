//! [`apply`] computes the row changes for each command. The rows of a partition change in no other way.

use bytes::Bytes;

use super::command::{Feature, UnknownCommand};
use super::decide::{Plan, decide, deliver};
use super::reply::{self, CommandResult, Rejection};
use super::state::tables::TASKS;
use super::view::{Changes, View};
use super::{Command, Effect, Event, Stamp, evolve};
use crate::decide::hubs::freeze;

/// Result of a command: events, row changes, reply and effects.
#[derive(Debug)]
pub struct Applied {
    /// Events that the command caused. The changes and some effects are derived from them, so a caller need not read them.
    pub events: Vec<Event>,
    /// Rows to write. The caller must write all of them in one atomic batch.
    pub changes: Changes,
    /// The encoded [`CommandResult`].
    pub reply: Bytes,
    /// Hints for the leader about work that can be done now.
    pub effects: Vec<Effect>,
}

/// Applies one encoded command to the rows of a partition.
///
/// `clock` is the time that the leader's clock has shown, which can be earlier than that of the stamp. Invalid input must result
/// in a rejection and never in a panic, because every replica would panic.
pub fn apply(
    view: &dyn View,
    stamp: Stamp,
    clock: i64,
    command: &Bytes,
) -> Result<Applied, UnknownCommand> {
    let Some((command, rules)) = Command::from_bytes(command)? else {
        return Ok(finish(Plan::new(view, stamp), &Err(Rejection::UndecodableCommand)));
    };
    if freeze::is_refused(view, &command) {
        return Ok(finish(Plan::new(view, stamp), &Err(Rejection::HubFrozen)));
    }
    let uses_clock = rules.command_set >= Feature::LeaderClock.command_set();
    let clock = if uses_clock { clock } else { stamp.now };
    let mut applied = match command {
        Command::Deliver(command) => deliver(view, stamp, clock, rules.command_set, command),
        command => {
            let mut plan = Plan::new(view, stamp);
            (plan.limits, plan.command_set, plan.clock) = (rules.limits, rules.command_set, clock);
            let answer = decide(&mut plan, command);
            finish(plan, &answer)
        }
    };
    #[cfg(any(test, feature = "testing"))]
    check_phases(&applied.changes);
    // Many events delete activities. The changed rows show all of them. A result counts too, because another copy of its
    // activity may still wait or run.
    let deleted = applied.changes.iter().filter(|(_, row)| row.is_none());
    let items = deleted.filter_map(|(key, _)| TASKS.parse(key));
    applied.effects.extend(items.map(|item| Effect::ActivityGone { item }));
    applied.effects.extend(applied.events.iter().filter_map(|event| match event {
        Event::EntityStateWritten { at, .. } => Some(Effect::EntityChanged { at: at.clone() }),
        _ => None,
    }));
    Ok(applied)
}

/// Panics if a command has written a record with an illegal combination of fields.
#[cfg(any(test, feature = "testing"))]
fn check_phases(changes: &Changes) {
    use super::state::keys::Value as _;
    use super::state::tables::INSTANCES;
    for (key, row) in changes {
        if let (Some(at), Some(row)) = (INSTANCES.parse(key), row) {
            let record = super::InstanceRecord::from_row(row.clone());
            if let Err(rule) = record.check_phase() {
                panic!("{} is {:?}, and breaks the rule: {rule}", at.instance, record.phase());
            }
        }
    }
}

fn finish(mut plan: Plan<'_>, answer: &CommandResult) -> Applied {
    let view = plan.view;
    let (events, effects) = if answer.is_ok() { plan.finish() } else { Default::default() };
    let mut changes = Changes::new();
    events.iter().for_each(|event| evolve::evolve(view, event, &mut changes));
    Applied { events, changes, reply: reply::encode(answer), effects }
}
