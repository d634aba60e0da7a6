//! Lists the executions that a next run or a repair replaces. `ExpireRuns` deletes the runs after their retention time.

use std::collections::BTreeSet;

use durahub_proto::wire::OrchestrationStatus;

use crate::command::{ExpireRuns, Feature};
use crate::decide::Plan;
use crate::reply::{CommandResult, Reply};
use crate::state::tables::RUNS_BY_END;
use crate::state::{EarlierExecution, InstanceKey, InstanceRecord};
use crate::{Effect, Event, read};

/// Maximum number of instances that one command changes.
const INSTANCES: usize = 32;

impl Plan<'_> {
    /// Lists the current generation as one that a repair has replaced.
    pub(crate) fn remember_repaired(&self, record: &mut InstanceRecord) {
        let execution = EarlierExecution::of(record, self.stamp.now);
        if self.predates(Feature::SeparateRuns) {
            return record.remember_execution(execution);
        }
        record.remember_execution(EarlierExecution { is_repaired: true, ..execution });
    }

    /// Lists the current generation as one that a next run has replaced.
    pub(crate) fn remember_run(&self, record: &mut InstanceRecord) {
        let execution = EarlierExecution::of(record, self.stamp.now);
        if self.predates(Feature::SeparateRuns) {
            return record.remember_execution(execution);
        }
        // Older versions have stored no cause. Their completed executions from before the current run count as runs.
        let current_run = record.first_generation.unwrap_or(record.generation);
        for earlier in record.earlier.iter_mut().filter(|it| !it.is_repaired) {
            earlier.is_run |= earlier.generation < current_run
                && earlier.status() == OrchestrationStatus::Completed;
        }
        let start_id =
            if self.predates(Feature::StartIdsOfRuns) { None } else { record.start_id.clone() };
        record.remember_execution(EarlierExecution { is_run: true, start_id, ..execution });
    }
}

/// The reply has the number of deleted runs.
pub(crate) fn expire_runs(plan: &mut Plan<'_>, command: &ExpireRuns) -> CommandResult {
    let ExpireRuns { hub, status, ended_before } = *command;
    let prefix = (hub, status as u32);
    let rows = RUNS_BY_END.with(prefix).through((prefix, ended_before.saturating_sub(1)));
    let keys = rows.limit(INSTANCES).keys(plan.view);
    let instances: BTreeSet<_> = keys.into_iter().map(|(_, _, cursor)| cursor.instance).collect();
    let has_expired =
        |it: &EarlierExecution| it.is_run && it.status == status && it.ended < ended_before;
    let mut count = 0;
    for instance in instances {
        let at = InstanceKey::new(hub, instance);
        let Some(mut record) = read::head(plan.view, &at) else { continue };
        while let Some(index) = record.earlier.iter().position(has_expired) {
            let generation = record.forget_execution(index).generation;
            plan.push(Event::GenerationDiscarded { at: at.clone(), generation, later: true });
            count += 1;
        }
        plan.push(Event::InstanceWritten { at, record: Box::new(record) });
    }
    plan.emit((count > 0).then_some(Effect::SweepDue));
    Ok(Reply::Purged { count })
}
