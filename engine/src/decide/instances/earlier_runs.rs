//! Lists the executions that a new start, a next run or a repair replaces. `ExpireRuns` deletes the runs after their retention time.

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
        let execution = record.execution(self.stamp.now);
        let is_repaired = self.has(Feature::SeparateRuns);
        record.remember_predecessor(EarlierExecution { is_repaired, ..execution });
    }

    /// Lists the current generation as one that a next run has replaced.
    pub(crate) fn remember_run(&self, record: &mut InstanceRecord) {
        let execution = record.execution(self.stamp.now);
        if !self.has(Feature::SeparateRuns) {
            return record.remember_predecessor(execution);
        }
        record.classify_predecessors();
        let start_id =
            record.start_id().filter(|_| self.has(Feature::StartIdsOfRuns)).map(str::to_owned);
        record.remember_predecessor(EarlierExecution { is_run: true, start_id, ..execution });
    }

    /// Lists the runs that stay readable when a new start takes the id.
    ///
    /// An order has charged a card and failed, and a watchdog starts its id again. Support still needs the receipt of that charge.
    /// So only a completed run is deleted. A run that has not ended counts as terminated.
    pub(crate) fn remember_replaced(&self, record: &mut InstanceRecord) {
        use OrchestrationStatus::{Completed, Failed, Terminated};
        if !self.has(Feature::ReplacedRuns) {
            return;
        }
        let mut runs = record.earlier().predecessors().to_vec();
        // The reset of a parent lists the failed run of its child as repaired, and the parent's next retry comes here.
        runs.retain(|it| match it.is_run {
            true => it.status() != Completed,
            false => matches!(it.status(), Failed | Terminated),
        });
        runs.iter_mut().for_each(|it| it.is_run = true);
        // The messages of one delivery can begin two generations with the same number, and so with the same rows.
        let has_own_history =
            record.history().events() > 0 && record.generation() != self.new_generation();
        if has_own_history && record.status() != Completed {
            let status = if record.is_terminal() { record.status() } else { Terminated }.into();
            let execution = record.execution(self.stamp.now);
            runs.push(EarlierExecution { status, is_run: true, ..execution });
        }
        record.remember_replaced_runs(runs);
    }
}

/// The reply has the number of deleted runs.
pub(crate) fn expire_runs(plan: &mut Plan<'_>, command: &ExpireRuns) -> CommandResult {
    let ExpireRuns { hub, status, ended_before } = *command;
    let prefix = (hub, status as u32);
    let rows = RUNS_BY_END.with(prefix).through((prefix, ended_before.saturating_sub(1)));
    let keys = rows.limit(INSTANCES).keys(plan.view);
    let instances: BTreeSet<_> = keys.into_iter().map(|(_, _, cursor)| cursor.instance).collect();
    let has_expired = |it: &EarlierExecution| it.status == status && it.ended < ended_before;
    let mut count = 0;
    for instance in instances {
        let at = InstanceKey::new(hub, instance);
        let Some(mut record) = read::head(plan.view, &at) else { continue };
        for generation in record.forget_runs(has_expired) {
            plan.push(Event::GenerationDiscarded { at: at.clone(), generation, later: true });
            count += 1;
        }
        plan.push(Event::InstanceWritten { at, record: Box::new(record) });
    }
    plan.emit((count > 0).then_some(Effect::SweepDue));
    Ok(Reply::Purged { count })
}
