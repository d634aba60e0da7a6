//! Jobs: one action on all orchestrations that match a filter.
//!
//! After an outage, an operator rewinds 5,000 failed orders. `CreateJob` stores the job in the metadata group, and `SetJobState`
//! can pause it. Each `AdvanceJob` rewinds a few orders of one partition, and moves the cursor of the job in the same command. So
//! no order is rewound twice, even if a command is repeated.

use durahub_proto::{Text, wire};

use super::instances::start;
use super::repairs::repair;
use super::repairs::repair::{Goal, RepairRequest};
use super::{Plan, decide};
use crate::command::{
    AdvanceJob, Cancel, CreateJob, Feature, RaiseEvent, Restart, Resume, Rewind, SetJobState,
    Suspend, Terminate,
};
use crate::functions::SOURCE_TAG;
use crate::repair::StepRef;
use crate::reply::{CommandResult, Rejection, Reply};
use crate::rerun::Rerun;
use crate::state::message::{MessageBody, StartMessage};
use crate::state::tables::{JOB_PROGRESS, JOBS};
use crate::state::{
    InstanceKey, InstanceRecord, JOBS_KEPT, JobAction, JobRecord, JobSpec, SKIPPED_KEPT,
    SkipReason, SkippedInstance,
};
use crate::{Command, Effect, Event, read};

/// A command takes no further orchestrations when their histories have reached this size in bytes. The cost of a
/// rewind grows with the history.
const HISTORY_BYTES: u64 = 1 << 20;

pub(crate) fn create_job(plan: &mut Plan<'_>, command: CreateJob) -> CommandResult {
    let (hub, now) = (command.job.spec.filter.hub, plan.stamp.now);
    if read::hub(plan.view, &command.hub_name).is_none_or(|record| record.id != hub) {
        return Err(Rejection::HubDeleted);
    }
    let number = JOBS.with(hub).keys(plan.view).last().map_or(0, |(_, number)| *number) + 1;
    if let Some(oldest) = JOBS.get(plan.view, (hub, number.saturating_sub(JOBS_KEPT))) {
        if !oldest.state().has_ended() {
            return Err(Rejection::TooManyJobs { oldest: oldest.number });
        }
        plan.delete(&JOBS, (hub, oldest.number));
    }
    write_job(plan, JobRecord { number, created: now, updated: now, ..command.job });
    Ok(Reply::Job { number })
}

/// Changes the state of a job. Changes nothing if the job does not exist or has ended.
pub(crate) fn set_job_state(plan: &mut Plan<'_>, command: SetJobState) -> CommandResult {
    let job = JOBS.get(plan.view, (command.hub, command.number));
    if let Some(job) = job.filter(|job| !job.state().has_ended()) {
        write_job(plan, JobRecord { state: command.state, updated: plan.stamp.now, ..job });
    }
    Ok(Reply::Done)
}

fn write_job(plan: &mut Plan<'_>, job: JobRecord) {
    plan.push(Event::JobWritten { job: Box::new(job) });
    plan.emit(Effect::JobChanged);
}

/// Applies the action of a job, and moves the cursor of the job. A repeated command changes nothing, because it begins
/// at an old cursor.
pub(crate) fn advance_job(plan: &mut Plan<'_>, command: &AdvanceJob) -> CommandResult {
    let (filter, number) = (&command.spec.filter, command.number);
    let hub = filter.hub;
    plan.check_hub(hub)?;
    let mut progress = JOB_PROGRESS.get(plan.view, (hub, number)).unwrap_or_default();
    // The clock of this leader can be behind. An orchestration that restarted before `as_of` would match again.
    let is_early = filter.as_of.is_none_or(|as_of| plan.stamp.now < as_of);
    if progress.finished || progress.cursor != command.after || is_early {
        return Ok(Reply::Progress { done: progress.finished });
    }
    if command.after.is_none() {
        let expired = JOB_PROGRESS.with(hub).through((hub, number.saturating_sub(JOBS_KEPT)));
        let keys = expired.keys(plan.view).into_iter().map(|key| JOB_PROGRESS.key(key)).collect();
        plan.push(Event::RowsDeleted { keys });
    }
    progress.cursor.clone_from(&command.reached);
    progress.changed += u64::from(command.repaired);
    let mut bytes = 0;
    for target in &command.targets {
        let Some((at, record)) = read::listed_record(plan.view, filter, target) else { continue };
        // The engine derives execution ids from the seed, so each orchestration needs a different seed.
        plan.stamp.seed = start::hash_seed(plan.stamp.seed);
        match apply_action(plan, command, &at, &record) {
            Ok(()) => {
                progress.changed += 1;
                if command.marks_instances && command.spec.action() != JobAction::RestartWithNewId {
                    plan.push(Event::ChangedByJob { at, number });
                }
            }
            Err(reason) => {
                progress.skipped += 1;
                progress
                    .first_skipped
                    .push(SkippedInstance { instance: at.instance, reason: reason.into() });
            }
        }
        bytes += record.history().bytes();
        if bytes >= HISTORY_BYTES {
            progress.cursor = Some(target.clone());
            break;
        }
    }
    progress.first_skipped.truncate(SKIPPED_KEPT);
    progress.finished = progress.cursor.is_none();
    let done = progress.finished;
    plan.put(&JOB_PROGRESS, (hub, number), &progress);
    Ok(Reply::Progress { done })
}

/// Says why a job skips an orchestration without trying its action.
fn check_target(
    plan: &Plan<'_>,
    step: &AdvanceJob,
    at: &InstanceKey,
    record: &InstanceRecord,
) -> Result<(), SkipReason> {
    let (action, filter) = (step.spec.action(), &step.spec.filter);
    let may_drop_work = plan.has(Feature::UnawaitedSteps)
        && action.drops_unawaited(filter, record.status())
        && (step.spec.recursive || read::has_work_to_drop(plan.view, at, record));
    let is_cancel = action == JobAction::Cancel;
    let may_stop_late = plan.has(Feature::LateRequests)
        && action.drops_unawaited(filter, record.status())
        && record.takes_late_stop(is_cancel);
    if !action.applies_to(record.status()) && !may_drop_work {
        if !may_stop_late {
            return Err(SkipReason::WrongStatus);
        }
        if is_cancel && plan.needs_handler_after_failure(at, record) {
            return Err(SkipReason::NeedsHandler);
        }
    }
    if (record.handler_of().is_some() && is_cancel)
        || (action.skips_compensation(filter, record.name()) && plan.is_compensation(at, record))
    {
        return Err(SkipReason::Handler);
    }
    if record.parent().is_some() && action.skips_children(filter) {
        return Err(SkipReason::Child);
    }
    if let Some(refused) = step.refused.iter().find(|it| it.instance == at.instance) {
        return Err(refused.reason());
    }
    let rerun = match action {
        JobAction::Restart => Rerun::Restart,
        JobAction::RestartWithNewId => Rerun::Copy,
        _ => return Ok(()),
    };
    plan.gate(at).pass(record, rerun).map(drop)
}

/// Applies the action of a job to one orchestration. Each command that this function uses adds nothing to `plan` before
/// its rejection.
fn apply_action(
    plan: &mut Plan<'_>,
    step: &AdvanceJob,
    at: &InstanceKey,
    record: &InstanceRecord,
) -> Result<(), SkipReason> {
    let JobSpec { recursive, event, payload, .. } = &step.spec;
    check_target(plan, step, at, record)?;
    let (hub, instance_id, reason): (_, _, Option<Text>) =
        (at.hub, at.instance.clone(), payload.clone());
    let command = match step.spec.action() {
        JobAction::Suspend => {
            Command::Suspend(Suspend { hub, request: wire::SuspendRequest { instance_id, reason } })
        }
        JobAction::Resume => {
            Command::Resume(Resume { hub, request: wire::ResumeRequest { instance_id, reason } })
        }
        JobAction::Terminate => {
            let request = wire::TerminateRequest {
                instance_id,
                output: reason,
                recursive: *recursive,
                no_handler: step.spec.no_handler,
            };
            Command::Terminate(Terminate { hub, request })
        }
        JobAction::Cancel => Command::Cancel(Cancel {
            at: at.clone(),
            reason: reason.map(String::from),
            grace: step.spec.grace,
        }),
        JobAction::RaiseEvent => {
            let request =
                wire::RaiseEventRequest { instance_id, name: event.clone(), input: reason };
            Command::RaiseEvent(RaiseEvent { hub, request })
        }
        action @ (JobAction::Rewind | JobAction::Reset) if step.repairs => {
            let to = (action == JobAction::Reset)
                .then(|| StepRef { number: None, name: step.spec.step.clone() });
            let options = step.spec.options.as_ref();
            let request = RepairRequest {
                goal: Goal::ResetOrRewind(to.as_ref()),
                reason,
                options,
                completes: None,
            };
            return repair::by_operator(plan, at, record.clone(), request);
        }
        JobAction::Reset | JobAction::Repair => return Err(SkipReason::WrongStatus),
        JobAction::Rewind => Command::Rewind(Rewind {
            hub,
            request: wire::RewindInstanceRequest { instance_id, reason, ..Default::default() },
        }),
        JobAction::Restart => {
            Command::Restart(Restart { hub, instance: instance_id, is_retry: false })
        }
        JobAction::RestartWithNewId => {
            start_copy(plan, step, at, record);
            return Ok(());
        }
        JobAction::Purge if step.with_active_descendants.contains(&instance_id) => {
            return Err(SkipReason::ActiveDescendant);
        }
        JobAction::Purge if plan.outlasts_purge(record) => return Err(SkipReason::DueCompensation),
        JobAction::Purge => {
            plan.remove(at, record);
            return Ok(());
        }
    };
    decide(plan, command).map(drop).map_err(|rejection| match rejection {
        Rejection::InboxFull { .. } => SkipReason::InboxFull,
        Rejection::Terminating { .. } => SkipReason::Terminating,
        Rejection::LocksLost { .. } => SkipReason::LocksLost,
        _ => SkipReason::WrongStatus,
    })
}

/// Starts a copy of an orchestration. The copy can belong to another partition, so the start goes through the outbox.
fn start_copy(plan: &mut Plan<'_>, step: &AdvanceJob, at: &InstanceKey, record: &InstanceRecord) {
    let mut id = format!("{}-job{}", at.instance, step.number);
    if plan.id_limit(step.id_length, false).excess(&id).is_some() {
        id = start::new_execution_id(plan.stamp.seed);
    }
    let mut request = wire::CreateInstanceRequest {
        instance_id: id.clone(),
        ..start::restart_request(plan, at, record)
    };
    if plan.has(Feature::SourceTags) {
        request.tags.insert(SOURCE_TAG.to_owned(), at.instance.clone());
    }
    plan.send(at.hub, id, MessageBody::Start(StartMessage { request, ..Default::default() }));
}
