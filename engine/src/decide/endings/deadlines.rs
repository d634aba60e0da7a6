//! Cancels orchestrations after their deadlines, and ends the graces of cancels.
//!
//! These times are no timers. They belong to the record and have their own index, so they outlast continue-as-new, and a
//! frozen task hub can be skipped.

use crate::decide::Plan;
use crate::state::tables::{DUE_ENDS, END_RULES, RESTORE_MARKS};
use crate::state::{
    CancelRequest, DEFAULT_GRACE, Deadline, InstanceKey, InstanceRecord, Request, RestoreMark,
};
use crate::{Effect, read};

/// One command handles at most this many orchestrations, and no further ones after histories of this size in bytes.
const INSTANCES: usize = 64;
const HISTORY_BYTES: u64 = 1 << 20;

impl Plan<'_> {
    /// Returns the deadline of a new or repaired orchestration.
    pub(crate) fn new_deadline(
        &self,
        at: &InstanceKey,
        record: &InstanceRecord,
        since: i64,
    ) -> Option<Deadline> {
        END_RULES.get(self.view, at.hub)?.deadline_for(record, since)
    }

    /// Writes a record whose [`InstanceRecord::end_due`] has changed, although its status may be the same.
    pub(crate) fn write_with_new_end(&mut self, at: &InstanceKey, mut record: InstanceRecord) {
        record.invalidate_index();
        self.write(at, record);
    }

    /// Lets the deadlines and idle times of restored task hubs begin.
    pub(crate) fn resume_restored_hubs(&mut self) {
        for hub in read::resuming_hubs(self.view) {
            self.put(&RESTORE_MARKS, hub, &RestoreMark { resumed: Some(self.clock) });
        }
    }

    pub(crate) fn handle_due_ends(&mut self, now: i64) {
        let Some((due, hub)) = read::next_end(self.view).filter(|(due, _)| *due <= now) else {
            return;
        };
        self.emit(Effect::TimerSet { due });
        self.afterwards(|plan| {
            let mut bytes = 0;
            for (_, cursor) in
                DUE_ENDS.with(hub).through((hub, now)).limit(INSTANCES).keys(plan.view)
            {
                let at = InstanceKey::new(hub, cursor.instance);
                let Some(record) = read::head(plan.view, &at) else { continue };
                bytes += record.history().bytes();
                plan.handle_due_end(&at, record);
                if bytes >= HISTORY_BYTES {
                    break;
                }
            }
        });
    }

    fn handle_due_end(&mut self, at: &InstanceKey, mut record: InstanceRecord) {
        if record.is_cancelling() {
            self.end_grace(at, record);
        } else if !self.cancel_if_overdue(at, &record) {
            let deadline =
                read::current_deadline(self.view, at.hub, &record).filter(|it| it.due > self.clock);
            record.limit_time(deadline);
            self.write_with_new_end(at, record);
        }
    }

    /// Cancels an orchestration whose deadline has passed. Returns whether it did.
    pub(crate) fn cancel_if_overdue(&mut self, at: &InstanceKey, record: &InstanceRecord) -> bool {
        let is_overdue = record.accepts(Request::Deadline)
            && record.end_due().is_some_and(|due| due <= self.clock)
            && read::current_deadline(self.view, at.hub, record)
                .is_some_and(|it| it.due <= self.clock)
            && !read::hub_frozen(self.view, at.hub)
            && read::periods_begin(self.view, at.hub).is_some();
        if is_overdue {
            let until = self.clock.saturating_add(DEFAULT_GRACE);
            self.begin_cancel(
                at,
                record.clone(),
                CancelRequest { is_deadline: true, until, ..Default::default() },
            );
        }
        is_overdue
    }
}
