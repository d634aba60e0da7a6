//! Remembers the planned times that got no run, so that people hear of them.
//!
//! Monday's payouts wait for an approval, so Tuesday's run is skipped. Somebody must know this at once. But a poll that is planned
//! every five seconds and takes twelve skips most of its times by design. So the length of a gap counts, and not the number of its
//! times. A gap lasts from its first planned time to the next start of a run.

use durahub_proto::own::ScheduleGap;

use super::Schedule;
use crate::Effect;
use crate::decide::Plan;

/// The planned times to which one command of the leader has given no run.
#[derive(Clone, Copy)]
pub(super) struct Omission {
    pub(super) skipped: u64,
    pub(super) missed: u64,
    /// None of them is earlier than this time.
    pub(super) since: i64,
    /// Time at which the command was due, with its jitter.
    pub(super) due: i64,
}

impl Schedule {
    /// The record must already have its next time.
    pub(super) fn extend_gap(&mut self, plan: &mut Plan<'_>, omission: Omission) {
        let (Omission { skipped, missed, since, due }, now) = (omission, plan.clock);
        let record = &mut self.record;
        let mut gap =
            record.gap.take().unwrap_or_else(|| ScheduleGap { since, ..Default::default() });
        gap.skipped += skipped;
        gap.missed += missed;
        gap.last = now;
        gap.is_open = record.next.is_some();
        if skipped > 0
            && let Some(run) = record.active_runs().next()
        {
            gap.blocking_instance_id.clone_from(&run.instance_id);
        }
        let was_long = record.long_gap.as_ref().is_some_and(|it| it.is_open);
        // No run starts before the next planned time, and none has started during an outage.
        let is_long = was_long
            || record.next.is_none_or(|next| next.saturating_sub(gap.since) >= ScheduleGap::LONG)
            || now.saturating_sub(due) >= ScheduleGap::LONG;
        if is_long {
            record.long_gap = Some(gap.clone());
        }
        record.gap = gap.is_open.then_some(gap);
        if is_long && !was_long {
            plan.emit(Effect::LongGapBegan { at: self.at.clone() });
        }
    }

    /// A run starts, or the schedule has no further times. A long gap stays in the record, because it may have passed while everybody was asleep.
    pub(super) fn close_gap(&mut self) {
        self.record.gap = None;
        if let Some(gap) = &mut self.record.long_gap {
            gap.is_open = false;
        }
    }

    /// Nobody needs to hear of the gaps any more, for example because a person has paused the schedule.
    pub(super) fn forget_gaps(&mut self) {
        (self.record.gap, self.record.long_gap) = (None, None);
    }
}

#[cfg(test)]
mod tests;
