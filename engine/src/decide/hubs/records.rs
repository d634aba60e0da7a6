//! Creation and deletion of task hubs, and their settings (contract section 2.13).
//!
//! Each task hub has a number. The keys of its rows contain this number and not the name. No other task hub ever gets
//! the same number. Therefore a new task hub can use the name of a deleted one at once.
//!
//! The metadata group remembers a deleted task hub until all partitions have deleted its rows. Each partition remembers
//! the number forever, so that a late command cannot create new rows for the deleted task hub.

use std::collections::BTreeMap;

use crate::command::{ClearHub, CreateHub, DeleteHub, ForgetHub, SetRetention};
use crate::decide::Plan;
use crate::reply::{CommandResult, Rejection, Reply};
use crate::state::keys::Raw;
use crate::state::tables::{
    END_RULES, FROZEN_HUBS, INSTANCES, JOB_PROGRESS, JOBS, LAST_HUB, RESTORE_MARKS, RUNNING_JOBS,
    SCHEDULES, TOMBSTONES, WORK_LIMITS,
};
use crate::state::{DeletedHubRecord, FORMAT, HubRecord};
use crate::{Effect, Event, read};

/// Maximum number of instances that one command deletes.
const INSTANCE_LIMIT: usize = 64;
/// Maximum number of inbox events that one command deletes.
const EVENT_LIMIT: usize = 1024;
/// Approximate maximum number of entity rows that one command deletes.
const ENTITY_ROW_LIMIT: usize = 1024;

pub(crate) fn create_hub(plan: &mut Plan<'_>, command: CreateHub) -> CommandResult {
    match read::hub(plan.view, &command.name) {
        Some(hub) if !command.recreate => return Ok(Reply::Hub { id: hub.id }),
        Some(hub) => delete(plan, command.name.clone(), &hub),
        None => {}
    }
    let last = LAST_HUB.get(plan.view, ()).and_then(|Raw(row)| row[..].try_into().ok());
    let id = last.map_or(0, u32::from_be_bytes) + 1;
    let hub = HubRecord {
        format: FORMAT,
        id,
        created: plan.stamp.now,
        retention: None,
        settings: command.settings,
    };
    plan.push(Event::HubCreated { name: command.name, hub });
    Ok(Reply::Hub { id })
}

/// Deletes a task hub. The command succeeds if the task hub does not exist.
pub(crate) fn delete_hub(plan: &mut Plan<'_>, command: DeleteHub) -> CommandResult {
    if let Some(hub) = read::hub(plan.view, &command.name) {
        delete(plan, command.name, &hub);
    }
    Ok(Reply::Done)
}

fn delete(plan: &mut Plan<'_>, name: String, hub: &HubRecord) {
    let deleted = plan.stamp.now;
    let id = hub.id;
    plan.push(Event::HubDeleted { hub: DeletedHubRecord { format: FORMAT, id, name, deleted } });
    // The leaders release the permits of the task hub when its instances are deleted.
    plan.delete_ranges(&[
        JOBS.with(id).range,
        RUNNING_JOBS.with(id).range,
        WORK_LIMITS.with(id).range,
        FROZEN_HUBS.with(id).range,
        END_RULES.with(id).range,
    ]);
    // Tell all nodes about the deletion now. `HubGone` reaches all of them, because every node has a replica of the
    // metadata group.
    plan.emit(Effect::HubGone { hub: id });
}

/// Deletes some instances of a deleted task hub, even active ones. From now on, this partition rejects new instances of
/// the task hub. The reply says whether the partition has deleted all rows of the task hub.
pub(crate) fn clear_hub(plan: &mut Plan<'_>, command: ClearHub) -> CommandResult {
    let hub = command.hub;
    if !read::hub_closed(plan.view, hub) {
        plan.push(Event::HubClosed { hub });
        plan.emit(Effect::HubGone { hub });
    }
    let instances = INSTANCES.with(hub).limit(INSTANCE_LIMIT).keys(plan.view);
    let mut events = EVENT_LIMIT;
    for at in &instances {
        let waiting = read::inbox_positions(plan.view, at, events + 1);
        if waiting.len() > events {
            // If an inbox has too many events for one command, this command deletes only some of them. Later commands
            // delete the remaining events and the instance.
            for position in waiting.into_iter().take(events) {
                plan.push(Event::EventTaken { at: at.clone(), position });
            }
            break;
        }
        events -= waiting.len();
        if let Some(record) = read::head(plan.view, at) {
            plan.remove(at, &record);
            let Some(left) = events.checked_sub(record.kept().count() as usize) else { break };
            events = left;
        }
    }
    let schedules = SCHEDULES.with(hub).limit(INSTANCE_LIMIT).keys(plan.view);
    let has_more = !instances.is_empty() || !schedules.is_empty();
    schedules.into_iter().for_each(|at| plan.push(Event::ScheduleWritten { at, record: None }));
    if has_more {
        return Ok(Reply::Progress { done: false });
    }
    let ranges = [
        &read::entity_ranges(hub)[..],
        &[
            JOB_PROGRESS.with(hub).range,
            FROZEN_HUBS.with(hub).range,
            END_RULES.with(hub).range,
            RESTORE_MARKS.with(hub).range,
        ],
    ]
    .concat();
    let keys = read::deletable_rows(plan.view, &ranges, ENTITY_ROW_LIMIT, usize::MAX).keys;
    let done = keys.is_empty() && TOMBSTONES.with(hub).is_empty(plan.view);
    plan.push(Event::RowsDeleted { keys });
    Ok(Reply::Progress { done })
}

/// Deletes the record of a deleted task hub after all partitions have deleted its rows.
pub(crate) fn forget_hub(plan: &mut Plan<'_>, command: ForgetHub) -> CommandResult {
    plan.push(Event::HubForgotten { id: command.id });
    Ok(Reply::Done)
}

/// Stores the settings of a task hub. This command deletes no orchestrations. The leader of each partition later
/// purges the orchestrations whose retention time has passed.
pub(crate) fn set_settings(
    plan: &mut Plan<'_>,
    command: SetRetention,
    values: BTreeMap<String, String>,
) -> CommandResult {
    // The gateway sends this command only if the task hub exists. If the record is missing now, the task hub was
    // deleted in the meantime.
    let mut hub = read::hub(plan.view, &command.name).ok_or(Rejection::HubDeleted)?;
    let id = hub.id;
    let mut retention = hub.retention.unwrap_or_default();
    for (kept, new) in [
        (&mut retention.completed, command.completed),
        (&mut retention.failed, command.failed),
        (&mut retention.terminated, command.terminated),
    ] {
        if let Some(new) = new {
            *kept = new.milliseconds;
        }
    }
    hub.retention = Some(retention);
    if let Some(value) = values.get(HubRecord::FROZEN) {
        plan.set_frozen(id, !value.is_empty());
        plan.emit(Effect::LimitsChanged);
    }
    hub.settings.extend(values);
    hub.settings.retain(|_, value| !value.is_empty());
    plan.derive_handlers(&hub);
    plan.push(Event::RetentionSet { name: command.name, hub });
    plan.emit(Effect::RetentionSet);
    Ok(Reply::Hub { id })
}
