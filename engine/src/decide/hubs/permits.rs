//! `SetLimit` changes the limits of a task hub. `UpdatePermits` counts the work that they apply to (invariant S17).

use std::cmp::Reverse;
use std::collections::BTreeSet;

use durahub_proto::own;

use crate::command::{Feature, PermitRequest, SetLimit, UpdatePermits};
use crate::decide::Plan;
use crate::ledger::{PermitLedger, RATE_TOLERANCE};
use crate::reply::{CommandResult, Rejection, Reply};
use crate::state::keys::{Raw, Value as _};
use crate::state::tables::{COUNTER_CURSOR, LIMIT_COUNTERS, PERMIT_OWNERS, PERMITS, WORK_LIMITS};
use crate::state::{LIMITS_MAX, LimitCounter, PermitRecord, WorkLimit};
use crate::view::continue_if;
use crate::{Effect, Event, read};

pub(crate) fn set_limit(plan: &mut Plan<'_>, command: SetLimit) -> CommandResult {
    let hub = read::hub(plan.view, &command.hub_name).ok_or(Rejection::HubDeleted)?.id;
    let mut all = WORK_LIMITS.get(plan.view, hub).unwrap_or_default();
    let mut has_effect = false;
    for (position, limit) in (0..).zip([command.limit].into_iter().chain(command.further_limits)) {
        let settings = own::Limit { name: limit.name.to_lowercase(), ..limit };
        let index = all.limits.iter().position(|it| it.settings.has_same_target(&settings));
        let stays_paused =
            command.keeps_pause && index.is_some_and(|it| all.limits[it].settings.is_paused());
        let settings = if stays_paused { settings.with_pause(true) } else { settings };
        let id = plan.stamp.sequence ^ (position << 56);
        match (index, settings.is_set()) {
            (Some(index), true) => all.limits[index].settings = settings,
            (Some(index), false) => drop(all.limits.remove(index)),
            (None, true) => all.limits.push(WorkLimit { id, settings }),
            (None, false) => continue,
        }
        has_effect = true;
    }
    if all.limits.len() > LIMITS_MAX {
        return Err(Rejection::TooManyLimits);
    }
    if !has_effect {
        return Ok(Reply::Done);
    }
    // A partition queues at the first limit that refuses its work. If that were a general limit, work that a specific limit
    // stops would reserve the permits of other work.
    all.limits.sort_by_key(|WorkLimit { settings, .. }| {
        let pattern = settings.name.contains('*').then_some(Reverse(settings.name.len()));
        (settings.concurrent != Some(0), settings.per_tag.is_empty(), pattern)
    });
    all.revision = plan.stamp.sequence;
    plan.derive_from_limits(hub, &all);
    match all.limits.is_empty() {
        true => plan.delete(&WORK_LIMITS, hub),
        false => plan.put(&WORK_LIMITS, hub, &all),
    }
    plan.emit(Effect::LimitsChanged);
    Ok(Reply::Done)
}

pub(crate) fn update_permits(plan: &mut Plan<'_>, command: &UpdatePermits) -> CommandResult {
    let UpdatePermits { partition, owner, .. } = *command;
    if command.takes_over {
        plan.put(&PERMIT_OWNERS, partition, &owner);
    } else if PERMIT_OWNERS.get(plan.view, partition) != Some(owner) {
        return Err(Rejection::StalePermitOwner);
    }
    // The events of the ledger come later, so they restore a counter that this command uses again.
    delete_unused_counters(plan, command.requests.len() + 1);
    let mut ledger = PermitLedger::new(plan.view, partition, plan.clock);
    ledger.forgets_wrong_times = plan.has(Feature::LeaderClock);
    let mut keys = BTreeSet::new();
    for permit in &command.releases {
        if keys.insert(PERMITS.key((partition, permit))) {
            ledger.release(permit);
        }
    }
    plan.push(Event::RowsDeleted { keys: keys.into_iter().collect() });
    let requests = command.requests.iter();
    let granted = requests.map(|request| grant(plan, &mut ledger, partition, request)).collect();
    for ((hub, key), counter) in ledger.counters {
        plan.emit(Effect::CounterChanged { hub, key: key.clone() });
        plan.put(&LIMIT_COUNTERS, (hub, &key), &counter);
    }
    plan.emit(Effect::PermitsChanged);
    Ok(Reply::Permits { granted })
}

/// Gives permits to the first items of a request, and returns their number.
fn grant(
    plan: &mut Plan<'_>,
    ledger: &mut PermitLedger<'_>,
    partition: u32,
    request: &PermitRequest,
) -> u32 {
    let PermitRequest { hub, revision, counters, items, has_more, rank } = request;
    ledger.rank = *rank;
    if ledger.revision(*hub) != *revision {
        return 0;
    }
    for (granted, key) in (0..).zip(items) {
        if ledger.check(*hub, counters).is_err() {
            return granted;
        }
        let permit = PermitRecord { key: key.clone(), counters: ledger.acquire(*hub, counters) };
        if !permit.counters.is_empty() {
            plan.put(&PERMITS, (partition, &permit.key), &permit);
        }
    }
    if *has_more {
        let _ = ledger.check(*hub, counters);
    }
    items.len() as u32
}

/// Visits the next counters, and deletes those that limit nothing. Each value of a tag would otherwise leave a row. The
/// function visits more counters than `requests` requests usually create.
fn delete_unused_counters(plan: &mut Plan<'_>, requests: usize) {
    let mut rows = LIMIT_COUNTERS.with(());
    if let Some(Raw(cursor)) = COUNTER_CURSOR.get(plan.view, ()) {
        rows.range.start = rows.range.start.max(cursor.to_vec());
    }
    let (count, mut found) = (4 * requests, Vec::new());
    rows.scan(plan.view, &mut |key, row| {
        found.push((key.to_vec(), LimitCounter::from_row(row.to_vec().into())));
        continue_if(found.len() <= count)
    });
    let cursor = found.get(count).map_or_else(Vec::new, |(key, _)| key.clone());
    let unused = found.into_iter().filter(|(key, counter)| is_unused(plan, key, counter));
    let keys = unused.map(|(key, _)| key).collect();
    plan.push(Event::RowsDeleted { keys });
    plan.put(&COUNTER_CURSOR, (), &Raw(cursor.into()));
}

fn is_unused(plan: &Plan<'_>, key: &[u8], counter: &LimitCounter) -> bool {
    let now = plan.clock;
    let has_waiters = counter.waiters.iter().any(|it| it.deadline.is_none_or(|time| time > now));
    let is_removed = || {
        let (hub, limit, _) = LIMIT_COUNTERS.parse(key).unwrap_or_default();
        WORK_LIMITS.get(plan.view, hub).is_none_or(|all| all.limits.iter().all(|it| it.id != limit))
    };
    let is_idle = !has_waiters && counter.next_start < now.saturating_sub(RATE_TOLERANCE);
    counter.running == 0 && (is_idle || is_removed())
}
