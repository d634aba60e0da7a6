//! A reset to the end lets an orchestration wait for what it has waited for before its termination.
//!
//! For example, an operator has suspended an order to check it for fraud. Taking a wrong termination back must not ship it.

use crate::decide::Plan;
use crate::repair::{History, Rewrite, StepKind};
use crate::state::{InstanceKey, InstanceRecord, Suspension, TimerKind, TimerRecord};
use crate::time::nanos;

impl Plan<'_> {
    /// Restores a start time that has not come yet, and a suspension. The caller must give the suspension its position.
    pub(super) fn restore_standstill(
        &mut self,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        past: &History,
        rewrite: &Rewrite,
    ) {
        let start_time = record.scheduled_start().as_ref().map(nanos);
        if let Some(due) = start_time.filter(|due| rewrite.end == 0 && *due > self.clock) {
            self.store_timer(record.await_start_time(at), TimerRecord::new(TimerKind::Start, due));
        }
        let last = past.steps.iter().rfind(|step| step.kind == StepKind::Suspension);
        if let Some(step) = last.filter(|step| step.last.is_none()) {
            record.suspend(Suspension {
                event: past.encoded[step.first].clone(),
                ..Default::default()
            });
        }
    }
}
