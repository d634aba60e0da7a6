//! Reads the activities, timers and children of orchestrations.

use std::ops::ControlFlow;

use crate::state::tables::{CHILDREN, DUE_TIMERS, TASKS};
use crate::state::{ActionKey, ChildRecord, InstanceKey, InstanceRecord, Retry, TaskRecord};
use crate::view::View;

/// Returns the record of an activity. `None` if the activity has a result or is no longer needed.
pub fn task(view: &dyn View, item: &ActionKey) -> Option<TaskRecord> {
    TASKS.get(view, item)
}

/// Whether an ended orchestration, or an earlier run with its id, has left activities that must still run.
pub(crate) fn has_unawaited_activities(
    view: &dyn View,
    at: &InstanceKey,
    record: &InstanceRecord,
) -> bool {
    let has_carried = record.unawaited().is_some_and(|it| it.carried > 0);
    has_carried || (record.keeps_activities() && !TASKS.with(at).is_empty(view))
}

/// Whether a termination of an orchestration would drop an activity whose generation has ended.
pub(crate) fn has_work_to_drop(view: &dyn View, at: &InstanceKey, record: &InstanceRecord) -> bool {
    match record.is_terminal() {
        true => !TASKS.with(at).is_empty(view),
        false => record.unawaited().is_some_and(|it| it.carried > 0),
    }
}

/// A due time that has always passed.
pub const AT_ONCE: i64 = 0;

/// Returns the due time of the next timer, deadline or grace in the partition, in nanoseconds since the Unix epoch.
///
/// A restored task hub is due at once, because the command that fires timers also lets its deadlines begin.
pub fn next_due(view: &dyn View) -> Option<i64> {
    if !super::resuming_hubs(view).is_empty() {
        return Some(AT_ONCE);
    }
    or_next_end(view, DUE_TIMERS.with(()).first_key(view).map(|(time, _)| time))
}

/// Like [`next_due`], without the timers that only delete expired request ids and keys.
pub(crate) fn next_due_of_instances(view: &dyn View) -> Option<i64> {
    let mut next = None;
    DUE_TIMERS.with(()).visit(view, |(time, item), ()| {
        next = (!item.at.instance.is_empty()).then_some(time);
        crate::view::continue_if(next.is_none())
    });
    or_next_end(view, next)
}

/// Like [`next_due_of_instances`], for a server that skips time. It takes several backoffs in one step, because their jitter
/// gives each a time of its own. No attempt is later by more than this jitter.
pub fn next_skip(view: &dyn View, now: i64) -> Option<i64> {
    let first = next_due_of_instances(view)?;
    let (mut last, mut latest) = (first, i64::MAX);
    DUE_TIMERS.with(()).from(first).visit(view, |(time, item), ()| {
        let failures = TASKS.get(view, &item).map_or(0, |task| task.failures());
        if first <= now || time > latest {
            return ControlFlow::Break(());
        }
        last = time;
        latest = latest.min(time.saturating_add(Retry::longest_jitter(failures)));
        crate::view::continue_if(failures > 0)
    });
    or_next_end(view, Some(last))
}

fn or_next_end(view: &dyn View, timer: Option<i64>) -> Option<i64> {
    timer.into_iter().chain(super::next_end(view).map(|(time, _)| time)).min()
}

/// Returns all children that a generation has started, in the order of their start. Ended children are included.
///
/// The instance id of a child may now belong to another orchestration. A caller must check this with
/// `InstanceRecord::is_child` before it changes the instance.
pub(crate) fn children(
    view: &dyn View,
    at: &InstanceKey,
    generation: u64,
) -> Vec<(ActionKey, ChildRecord)> {
    CHILDREN.with((at, generation)).rows(view)
}
