//! `Purge` deletes ended orchestrations. `Sweep` deletes the rows that tombstones mark (contract section 2.11,
//! invariant S11). `PurgeEntities` (R2.90) and `ExpireEntities` delete the states of entities.
//!
//! A purge deletes the instance record and its index rows immediately. From then on the instance does not exist, and a
//! new instance can use its id. If the old instance has few other rows, the purge deletes them too. Otherwise it stores
//! a tombstone, and several `Sweep` commands of limited size delete the rows. A tombstone contains the generation, so
//! `Sweep` does not delete the rows of the new instance.

use std::collections::BTreeSet;

use crate::command::{ExpireEntities, Feature, Purge, PurgeEntities};
use crate::decide::Plan;
use crate::decide::entities::entity_queue::EntityUpdate;
use crate::read::Idleness;
use crate::reply::{CommandResult, Reply};
use crate::state::{InstanceKey, InstanceRecord, Request};
use crate::{Effect, Event, read};

/// Maximum number of rows that one command deletes. Instance records, inbox events and index rows do not count.
const ROWS: u32 = 512;
/// Maximum size in bytes of the history rows that one command deletes.
const BYTES: u64 = 1 << 20;

/// Number and size of rows that one command may still delete.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeletionBudget {
    rows: u32,
    bytes: u64,
}

impl Default for DeletionBudget {
    fn default() -> DeletionBudget {
        DeletionBudget { rows: ROWS, bytes: BYTES }
    }
}

impl DeletionBudget {
    /// Subtracts the rows of an instance from the budget. Returns `false` if the budget is too small.
    fn spend(&mut self, record: &InstanceRecord) -> bool {
        let mut rows = u64::from(record.history().events()).saturating_add(record.next_number());
        let mut bytes = record.history().bytes();
        for earlier in record.earlier().all() {
            (rows, bytes) =
                (rows + u64::from(earlier.history_events), bytes + earlier.history_bytes);
        }
        self.spend_rows(rows, bytes)
    }

    /// Like [`DeletionBudget::spend`], for this number of rows with this size.
    pub(crate) fn spend_rows(&mut self, rows: u64, bytes: u64) -> bool {
        let enough = rows <= u64::from(self.rows) && bytes <= self.bytes;
        if enough {
            self.rows -= rows as u32;
            self.bytes -= bytes;
        }
        enough
    }
}

impl Purge {
    /// Whether an instance may be purged. It must have ended, have the requested generation, and match the filter.
    fn matches(&self, generation: u64, record: &InstanceRecord) -> bool {
        record.accepts(Request::Purge)
            && (generation == 0 || generation == record.generation())
            && (self.statuses.is_empty() || self.statuses.contains(&record.status().into()))
            && self.created_from.is_none_or(|from| record.created() >= from)
            && self.created_before.is_none_or(|before| record.created() < before)
            && self.ended_before.is_none_or(|before| record.completed().is_some_and(|at| at < before))
            // Retention waits for the handler, which may read the instance.
            && (self.ended_before.is_none() || !record.has_running_handler())
    }
}

/// Purges the instances that meet all conditions. The reply contains their number.
pub(crate) fn purge(plan: &mut Plan<'_>, command: Purge) -> CommandResult {
    let mut seen = BTreeSet::new();
    for target in &command.targets {
        let at = InstanceKey::new(command.hub, target.instance.clone());
        let record = read::head(plan.view, &at);
        let Some(record) = record.filter(|record| command.matches(target.generation, record))
        else {
            continue;
        };
        if plan.outlasts_purge(&record)
            || (command.ended_before.is_some() && plan.outlasts_retention(&at, &record))
        {
            continue;
        }
        if seen.insert(target.instance.clone()) {
            plan.remove(&at, &record);
        }
    }
    Ok(Reply::Purged { count: seen.len() as u32 })
}

/// Deletes the states of entities. The reply contains the number of deleted states. Waiting operations stay in the
/// queue and start with an empty state.
pub(crate) fn purge_entities(plan: &mut Plan<'_>, command: PurgeEntities) -> CommandResult {
    let mut count = 0;
    let instances: BTreeSet<String> = command.instances.into_iter().collect();
    for instance in instances {
        let mut entity = EntityUpdate::load(plan, &InstanceKey::new(command.hub, instance));
        if !entity.record.has_state {
            continue;
        }
        count += 1;
        entity.delete_state(plan);
        entity.finish(plan);
    }
    Ok(Reply::Purged { count })
}

/// Like [`purge_entities`], but skips an entity that has got work since the leader has chosen it.
pub(crate) fn expire_entities(plan: &mut Plan<'_>, command: ExpireEntities) -> CommandResult {
    let ExpireEntities { hub, mut instances, idle_since } = command;
    instances.retain(|id| {
        read::idleness(plan.view, &InstanceKey::new(hub, id), idle_since) == Idleness::Idle
    });
    purge_entities(plan, PurgeEntities { hub, instances })
}

/// Deletes as many tombstoned rows as one command may delete.
pub(crate) fn sweep(plan: &mut Plan<'_>) -> CommandResult {
    let (mut rows, mut bytes) = (ROWS as usize, BYTES as usize);
    for tombstone in read::tombstones(plan.view, ROWS as usize / 4) {
        let found = read::tombstone_rows(plan.view, &tombstone, rows, bytes);
        rows -= found.keys.len().min(rows);
        bytes -= found.bytes.min(bytes);
        let done = found.done;
        plan.push(Event::LeftoverSwept { tombstone, keys: found.keys, done });
        if !done {
            break;
        }
    }
    Ok(Reply::Done)
}

impl Plan<'_> {
    /// See [`InstanceRecord::handler_before_purge`].
    pub(crate) fn outlasts_purge(&self, record: &InstanceRecord) -> bool {
        self.has(Feature::Waivers) && record.handler_before_purge().is_some()
    }

    /// Retention waits for a compensation that is due, and for the end of the retention of each replaced run.
    fn outlasts_retention(&self, at: &InstanceKey, record: &InstanceRecord) -> bool {
        !record.earlier().replaced_runs().is_empty()
            || (!self.has(Feature::LostSteps)
                && read::has_unawaited_activities(self.view, at, record))
            || (self.has(Feature::Waivers) && read::due_handler(self.view, at, record).is_some())
    }

    /// Deletes an orchestration.
    pub(crate) fn remove(&mut self, at: &InstanceKey, record: &InstanceRecord) {
        self.clear_events(at, record);
        self.count_purged_activities(at, record);
        self.waive_purged(at, record);
        let later = !self.budget.spend(record);
        self.push(Event::InstanceRemoved {
            at: at.clone(),
            generation: record.generation(),
            later,
        });
        self.emit(Effect::InstanceGone { at: at.clone() });
        self.emit(later.then_some(Effect::SweepDue));
    }

    /// Deletes the current generation of an orchestration, because a new one replaces it.
    pub(crate) fn discard(&mut self, at: &InstanceKey, record: &InstanceRecord) {
        let later = !self.budget.spend(record);
        self.discard_generation(at, record, later);
    }

    /// Like [`Plan::discard`], but also deletes all earlier histories that the next record does not list.
    pub(crate) fn discard_all(&mut self, at: &InstanceKey, record: &InstanceRecord) {
        self.discard_generation(at, record, true);
    }

    fn discard_generation(&mut self, at: &InstanceKey, record: &InstanceRecord, later: bool) {
        self.push(Event::GenerationDiscarded {
            at: at.clone(),
            generation: record.generation(),
            later,
        });
        self.emit(later.then_some(Effect::SweepDue));
    }
}

#[cfg(test)]
mod tests;
