//! The activities that are open when their orchestration completes or continues as new, such as a mail that it has not awaited.
//!
//! The leader reads from the settings of the task hub whether they still run, and says so in `CompleteTurn`. Their results go nowhere.
//!
//! An order that completes in the turn of a timer may have given up its charge, so that turn always drops the older activities.

use durahub_proto::wire::OrchestrationStatus::{Completed, Terminated};

use super::generation_end::Ending;
use crate::command::Feature;
use crate::decide::Plan;
use crate::sizes::InstanceSizes;
use crate::state::tables::TASKS;
use crate::state::{ActionKey, InstanceKey, InstanceRecord, Phase, TaskRecord};
use crate::{Effect, Event, read};

type Activities = Vec<(ActionKey, TaskRecord)>;

impl Plan<'_> {
    /// Decides about the open activities of a generation that ends. Returns those that must outlast the deletion of its rows.
    ///
    /// The activities of the last turn have no rows yet, so no end closes them (R4.26).
    pub(crate) fn end_activities(
        &mut self,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        ending: &Ending<'_>,
    ) -> Activities {
        let (view, generation) = (self.view, record.generation());
        let open = || TASKS.with((at, generation)).rows(view);
        // No retry outlives its generation.
        let lasting = || open().into_iter().filter(|(_, task)| task.retry.is_none()).collect();
        match ending {
            Ending::Result { end, .. } if end.orchestration_status() != Completed => {
                self.close_activities(at, record);
                if end.orchestration_status() == Terminated {
                    self.drop_unawaited(at, record);
                }
            }
            Ending::Result { follows_timer: false, .. } if record.keeps_activities() => {
                self.drop_retried(at, record)
            }
            Ending::ContinueAsNew if record.keeps_activities() => {
                self.drop_retried(at, record);
                return self.carry_activities(at, record, lasting());
            }
            Ending::Result { .. } | Ending::ContinueAsNew => {
                self.drop_activities(at, record, open(), false)
            }
            Ending::Successor(_) if has_left_activities(record) => {
                return lasting();
            }
            // A repair sends the open activities again.
            Ending::Successor(_) | Ending::Repair => {}
        }
        Vec::new()
    }

    fn drop_retried(&mut self, at: &InstanceKey, record: &mut InstanceRecord) {
        let retried = read::retried_tasks(self.view, at, record);
        self.drop_activities(at, record, retried, false);
    }

    /// Deletes the open activities of the current generation.
    fn close_activities(&mut self, at: &InstanceKey, record: &InstanceRecord) {
        for item in TASKS.with((at, record.generation())).keys(self.view) {
            self.push(Event::TaskClosed { item });
        }
    }

    /// An endless loop could leave any number of activities, so the limit for open steps applies to them.
    fn carry_activities(
        &mut self,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        open: Activities,
    ) -> Activities {
        let of_last_turn = self.events.iter().filter_map(|event| match event {
            Event::TaskOpened { item, task } => Some((item.clone(), TaskRecord::clone(task))),
            _ => None,
        });
        let (mut carried, mut excess) = (Vec::new(), Vec::new());
        for (item, task) in open.into_iter().chain(of_last_turn) {
            let unawaited = record.unawaited_mut();
            if InstanceSizes::exceeds(self.limits.pending, u64::from(unawaited.carried) + 1) {
                excess.push((item, task));
                continue;
            }
            if unawaited.carried == 0 {
                unawaited.since = item.generation;
            }
            unawaited.carried += 1;
            carried.push((item, TaskRecord { is_carried: true, ..task }));
        }
        self.drop_activities(at, record, excess, true);
        carried
    }

    /// Counts the result of an activity that has outlasted a continue-as-new.
    pub(crate) fn close_carried(&mut self, item: &ActionKey) {
        let Some(mut record) = read::head(self.view, &item.at) else { return };
        if record.unawaited().is_some_and(|it| it.carried > 0 && it.since <= item.generation) {
            record.unawaited_mut().carried -= 1;
            self.push(Event::InstanceWritten { at: item.at.clone(), record: Box::new(record) });
        }
    }

    /// Handles the result of an activity that a completion has dropped. A worker had it, so it no longer counts as dropped.
    pub(crate) fn note_run_of_dropped(
        &mut self,
        at: &InstanceKey,
        mut record: InstanceRecord,
        task_id: i32,
    ) {
        if record.unawaited().is_some_and(|it| it.dropped.contains(&task_id)) {
            let unawaited = record.unawaited_mut();
            unawaited.dropped.retain(|it| *it != task_id);
            unawaited.dropped_count = unawaited.dropped_count.saturating_sub(1);
            self.push(Event::InstanceWritten { at: at.clone(), record: Box::new(record) });
        }
    }

    /// Drops the activities that ended generations have left. Returns whether there were any, and the caller must write `record`.
    pub(crate) fn drop_unawaited(&mut self, at: &InstanceKey, record: &mut InstanceRecord) -> bool {
        let mut open = Vec::new();
        if record.unawaited().is_some_and(|it| it.carried > 0) {
            let unawaited = record.unawaited_mut();
            unawaited.carried = 0;
            open = TASKS.with(at).from((at, unawaited.since)).rows(self.view);
            open.retain(|(_, task)| task.is_carried);
        }
        if has_left_activities(record)
            || (record.is_terminal() && self.has(Feature::UnawaitedSteps))
        {
            open = TASKS.with(at).rows(self.view);
        }
        let has_any = !open.is_empty();
        self.drop_activities(at, record, open, false);
        has_any
    }

    /// Closes the activities before a compensation. Those of the last turn should have run, so they count as dropped.
    pub(crate) fn give_up_activities(&mut self, at: &InstanceKey, record: &mut InstanceRecord) {
        self.close_activities(at, record);
        let mut of_last_turn = TASKS.with((at, record.generation())).rows(self.view);
        of_last_turn.retain(|(_, task)| !task.is_cancelled);
        self.drop_activities(at, record, of_last_turn, false);
    }

    fn drop_activities(
        &mut self,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        activities: Activities,
        exceeds_limit: bool,
    ) {
        let count = activities.len() as u64;
        self.emit((count > 0).then(|| Effect::ActivitiesDropped {
            at: at.clone(),
            count,
            exceeds_limit,
        }));
        for (item, task) in activities {
            if self.has(Feature::UnawaitedActivities) {
                let is_own = item.generation == record.generation();
                let unawaited = record.unawaited_mut();
                unawaited.dropped_count += 1;
                unawaited.dropped.extend(is_own.then_some(task.task_id));
            }
            self.push(Event::TaskClosed { item });
        }
    }

    /// Counts the activities that a purge deletes together with their orchestration.
    pub(crate) fn count_purged_activities(&mut self, at: &InstanceKey, record: &InstanceRecord) {
        if record.is_terminal() && read::has_unawaited_activities(self.view, at, record) {
            let count = TASKS.with(at).keys(self.view).len() as u64;
            self.emit(Effect::ActivitiesDropped { at: at.clone(), count, exceeds_limit: false });
        }
    }
}

/// Whether the orchestration has completed without closing its activities.
fn has_left_activities(record: &InstanceRecord) -> bool {
    record.keeps_activities() && record.phase() == Phase::Completed
}
