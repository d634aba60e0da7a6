//! Before [`Feature::TimerAnswers`](crate::command::Feature::TimerAnswers), each timer ends all retries, and the last failures come
//! before it.

use std::collections::BTreeSet;

use crate::decide::Plan;
use crate::event::EarlyEnd;
use crate::state::tables::{TASKS, TIMERS};
use crate::state::{ActionKey, TimerKind};
use crate::{Event, read};

/// Ends the retries in the orchestrations whose own timers are due. Returns whether that has changed a row.
pub(crate) fn end_retries_before_timers(plan: &mut Plan<'_>, due: &[(i64, ActionKey)]) -> bool {
    let view = plan.view;
    let is_of_code =
        |item: &ActionKey| TIMERS.get(view, item).is_some_and(|it| it.kind() == TimerKind::Timer);
    let timers = due.iter().map(|(_, item)| item).filter(|it| is_of_code(it));
    let mut has_changed = false;
    for (at, generation) in BTreeSet::from_iter(timers.map(|it| (&it.at, it.generation))) {
        // The timer itself is a pending step.
        let Some(mut record) =
            read::active(view, at, generation).filter(|it| it.steps().pending() > 1)
        else {
            continue;
        };
        if TASKS.with((at, generation)).is_empty(view) {
            continue;
        }
        let (old, next) = (record.retries().ended_below(), record.next_number());
        plan.end_retries(at, &mut record, next, EarlyEnd::Timer);
        if record.retries().ended_below() != old {
            plan.push(Event::InstanceWritten { at: at.clone(), record: Box::new(record) });
            has_changed = true;
        }
    }
    has_changed
}
