//! Schedules start orchestrations at planned times (invariant S18).
//!
//! A report is planned for two o'clock, and the leader crashes at that moment. One command moves the schedule past the planned
//! time, and puts the start of the run into the outbox. So each time starts one run, whatever crashes.
//!
//! The orchestration reports its end with a message, which can start a waiting run. [`gaps`] remembers the times without a run.

mod gaps;

use durahub_proto::own::{InstanceStatus, Overlap, ScheduleRun, ScheduleSpec};
use durahub_proto::wire::{self, OrchestrationStatus};

use self::gaps::Omission;
use super::Plan;
use super::instances::start::hash_seed;
use crate::command::{
    AddRuns, AdvanceSchedule, DeleteSchedule, Feature, PauseSchedule, PutSchedule, ReplanSchedule,
};
use crate::reply::{CommandResult, Rejection, Reply};
use crate::state::message::{MessageBody, RunEndedMessage, StartRunMessage, TerminateMessage};
use crate::state::tables::SCHEDULES;
use crate::state::{InstanceKey, PlannedRun, RunRef, ScheduleRecord, WAITING_RUNS_MAX};
use crate::time::timestamp;
use crate::{Effect, Event, read};

const SECOND: i64 = 1_000_000_000;
/// A schedule shows ten runs. It stores more, because it removes a run whose id turns out to be in use.
const RUNS_KEPT: usize = 20;

pub(crate) fn put_schedule(plan: &mut Plan<'_>, command: PutSchedule) -> CommandResult {
    let (request, now) = (command.request, plan.clock);
    plan.check_hub(command.hub)?;
    let at = InstanceKey::new(command.hub, request.name);
    let stored = SCHEDULES.get(plan.view, &at);
    match (request.revision, &stored) {
        (Some(0), Some(_)) => return Err(Rejection::ScheduleExists { name: at.instance }),
        (Some(1..), None) => return Err(Rejection::NoSchedule { name: at.instance }),
        (Some(revision), Some(stored)) if revision != stored.revision => {
            return Err(Rejection::ScheduleChanged { name: at.instance });
        }
        _ => {}
    }
    let record = stored.unwrap_or_else(|| ScheduleRecord {
        id: plan.stamp.sequence,
        is_paused: request.is_paused,
        created: now,
        ..Default::default()
    });
    let (mut schedule, spec) = (Schedule { at, record }, request.spec.unwrap_or_default());
    if !has_same_times(&schedule.record.spec, &spec) {
        schedule.plan_again(now);
    }
    (schedule.record.spec, schedule.record.revision) = (spec, plan.stamp.sequence);
    schedule.write(plan);
    Ok(Reply::Done)
}

fn has_same_times(a: &ScheduleSpec, b: &ScheduleSpec) -> bool {
    (&a.cron, &a.every_seconds, &a.zone, a.jitter_seconds, a.first, a.last)
        == (&b.cron, &b.every_seconds, &b.zone, b.jitter_seconds, b.first, b.last)
}

pub(crate) fn pause_schedule(plan: &mut Plan<'_>, command: PauseSchedule) -> CommandResult {
    let mut schedule = Schedule::load(plan, command.at)?;
    let waiting = &schedule.record.waiting;
    let dropped = waiting.iter().map(|run| run.time).min().map(|since| Omission {
        skipped: waiting.len() as u64,
        missed: 0,
        since,
        due: plan.clock,
    });
    if command.is_paused {
        schedule.drop_waiting_runs();
        schedule.forget_gaps();
    }
    if schedule.record.is_paused != command.is_paused {
        (schedule.record.is_paused, schedule.record.revision) =
            (command.is_paused, plan.stamp.sequence);
        schedule.plan_again(plan.clock);
    }
    // An operator who pauses a stuck schedule may not know that five payouts were waiting.
    if let Some(dropped) = dropped.filter(|_| command.is_paused && plan.has(Feature::GapsOfPauses))
    {
        plan.emit(Effect::RunsOmitted {
            hub: schedule.at.hub,
            skipped: dropped.skipped,
            missed: 0,
        });
        schedule.extend_gap(plan, dropped);
    }
    schedule.write(plan);
    Ok(Reply::Done)
}

pub(crate) fn delete_schedule(plan: &mut Plan<'_>, command: DeleteSchedule) -> CommandResult {
    let at = Schedule::load(plan, command.at)?.at;
    plan.push(Event::ScheduleWritten { at, record: None });
    Ok(Reply::Done)
}

pub(crate) fn replan_schedule(plan: &mut Plan<'_>, command: ReplanSchedule) -> CommandResult {
    let mut schedule = Schedule::load(plan, command.at)?;
    let record = &mut schedule.record;
    (record.cursor, record.next) = (plan.clock, None);
    record.due = (!record.is_paused).then_some(plan.clock);
    // The leader must not use a next time that it has computed from the old cursor.
    record.revision = plan.stamp.sequence;
    record.waiting.retain(|run| run.is_manual || run.time <= plan.clock);
    // The times that the wrong clock has passed will come again.
    schedule.forget_gaps();
    schedule.write(plan);
    Ok(Reply::Done)
}

/// Starts the run of a planned time that has come, and stores the next time.
///
/// The engine knows no calendar, so the leader passes both times. For example, at 03:00 it says that 03:00 was planned, and that
/// 03:00 of tomorrow is next. A new or changed schedule has no planned time yet, and only gets its next one.
pub(crate) fn advance_schedule(plan: &mut Plan<'_>, command: AdvanceSchedule) -> CommandResult {
    if read::hub_closed(plan.view, command.at.hub) {
        plan.push(Event::ScheduleWritten { at: command.at, record: None });
        return Ok(Reply::Done);
    }
    let (mut schedule, now) = (Schedule::load(plan, command.at)?, plan.clock);
    let record = &mut schedule.record;
    // The schedule may have changed since the leader has read it, or this command is a repetition.
    let is_current = (record.revision, record.next) == (command.revision, command.planned);
    let Some(due) = record.due.filter(|due| is_current && *due <= now) else {
        return Ok(Reply::Done);
    };
    let (omitted_before, since) = (record.omitted, command.planned.unwrap_or(record.cursor));
    // After an outage, only the times within the catch-up window still get a run.
    let is_too_late = now.saturating_sub(due) > i64::from(record.spec.catch_up()) * SECOND;
    record.omitted.missed += u64::from(command.missed);
    record.cursor = command.planned.map_or(record.cursor, |time| time.max(record.cursor));
    record.next = command.next.filter(|next| *next > record.cursor);
    let jitter =
        hash_seed(plan.stamp.seed) % (u64::from(record.spec.jitter_seconds) * SECOND as u64 + 1);
    // The jitter of a run also delays the following times. They must not count as missed because of it.
    let earliest = command.planned.map_or(i64::MIN, |_| due);
    record.due = record.next.map(|next| next.saturating_add_unsigned(jitter).max(earliest));
    if let Some(time) = command.planned {
        let overlap = record.spec.overlap();
        let run = PlannedRun { time, is_manual: false };
        let id = run.instance_id(&schedule.at.instance);
        if is_too_late {
            record.omitted.missed += 1;
        } else if plan.has(Feature::LeaderClock)
            && record.runs.iter().any(|it| it.instance_id == id)
        {
            // A time can come again after a clock was ahead, and its orchestration may have been purged.
            record.omitted.existing += 1;
        } else {
            schedule.add_run(plan, run, due, overlap);
        }
    }
    let skipped = schedule.record.omitted.skipped - omitted_before.skipped;
    let missed = schedule.record.omitted.missed - omitted_before.missed;
    if skipped + missed > 0 {
        plan.emit(Effect::RunsOmitted { hub: schedule.at.hub, skipped, missed });
        if plan.has(Feature::OmittedRunTimes) {
            schedule.extend_gap(plan, Omission { skipped, missed, since, due });
        }
    }
    if schedule.record.next.is_none() {
        schedule.close_gap();
    }
    schedule.write(plan);
    Ok(Reply::Done)
}

pub(crate) fn add_runs(plan: &mut Plan<'_>, mut command: AddRuns) -> CommandResult {
    let overlap = command.overlap.map(|_| command.overlap());
    let mut schedule = Schedule::load(plan, command.at)?;
    let overlap = overlap.unwrap_or_else(|| schedule.record.spec.overlap());
    if plan.has(Feature::UniqueRuns) {
        command.runs.retain(|run| run.is_manual || !schedule.has_open_run(*run));
    }
    if overlap == Overlap::Wait
        && schedule.record.waiting.len() + command.runs.len() > WAITING_RUNS_MAX
    {
        return Err(Rejection::TooManyRuns { name: schedule.at.instance });
    }
    let (mut started, mut waiting, mut skipped) = (0, 0, 0);
    for run in command.runs {
        match schedule.add_run(plan, run, plan.clock, overlap) {
            RunOutcome::Started => started += 1,
            RunOutcome::Waiting => waiting += 1,
            RunOutcome::Skipped => skipped += 1,
        }
    }
    if started + waiting > 0 {
        // A person has made up for the lost runs.
        schedule.forget_gaps();
    }
    schedule.write(plan);
    Ok(Reply::Runs { started, waiting, skipped })
}

/// Records the result of a run, and starts the next waiting run.
pub(super) fn receive_run_end(plan: &mut Plan<'_>, at: InstanceKey, message: &RunEndedMessage) {
    let Ok(mut schedule) = Schedule::load(plan, at) else { return };
    let record = &mut schedule.record;
    if record.id != message.run.schedule_id {
        return;
    }
    let index = record.runs.iter().position(|run| run.number == message.run.number);
    match (message.status, index) {
        (Some(status), Some(index)) => {
            (record.runs[index].status, record.runs[index].ended) = (status, Some(plan.clock));
        }
        (Some(_), None) => return,
        (None, _) => {
            record.runs.retain(|run| run.number != message.run.number);
            record.omitted.existing += 1;
        }
    }
    // A schedule that allows overlaps may always have an active run.
    let may_start =
        record.spec.overlap() == Overlap::Allow || record.active_runs().next().is_none();
    if may_start && !record.waiting.is_empty() {
        let run = record.waiting.remove(0);
        schedule.start_run(plan, run);
    }
    schedule.write(plan);
}

impl Plan<'_> {
    /// Tells a schedule that a run has ended. `status` is `None` if the id of the run was in use.
    pub(super) fn report_run_end(
        &mut self,
        hub: u32,
        run: Option<&RunRef>,
        status: Option<OrchestrationStatus>,
    ) {
        if let Some(run) = run {
            let message = RunEndedMessage { run: run.clone(), status: status.map(Into::into) };
            self.send(hub, &run.schedule, MessageBody::RunEnded(message));
        }
    }
}

enum RunOutcome {
    Started,
    Waiting,
    Skipped,
}

/// A schedule that a command changes.
struct Schedule {
    at: InstanceKey,
    record: ScheduleRecord,
}

impl Schedule {
    fn load(plan: &Plan<'_>, at: InstanceKey) -> Result<Schedule, Rejection> {
        match SCHEDULES.get(plan.view, &at) {
            Some(record) => Ok(Schedule { at, record }),
            None => Err(Rejection::NoSchedule { name: at.instance }),
        }
    }

    fn write(self, plan: &mut Plan<'_>) {
        plan.emit(Effect::ScheduleChanged);
        plan.push(Event::ScheduleWritten { at: self.at, record: Some(Box::new(self.record)) });
    }

    /// Whether a run waits, or has started and not ended. Its orchestration may not exist yet.
    fn has_open_run(&self, run: PlannedRun) -> bool {
        let id = run.instance_id(&self.at.instance);
        self.record.waiting.contains(&run)
            || self.record.active_runs().any(|it| it.instance_id == id)
    }

    /// Asks the leader for the next planned time after `now`. A past time that still waits for the leader stays possible.
    fn plan_again(&mut self, now: i64) {
        let record = &mut self.record;
        // A past time that waits for its jitter starts now. The new settings apply only to later times.
        let is_delayed =
            |next: i64| next <= now && (record.due > Some(now) || next <= record.cursor);
        if !record.is_paused && record.next.is_some_and(is_delayed) {
            (record.cursor, record.due) = (now, Some(now));
            return;
        }
        // If the leader has not answered the last change yet, the cursor is already right.
        if record.next.is_some() || record.due.is_none() {
            let unhandled = record.next.take().map(|next| next.saturating_sub(1));
            record.cursor = record.cursor.max(unhandled.map_or(now, |time| time.min(now)));
        }
        record.due = (!record.is_paused).then_some(now);
    }

    /// Applies the rule for overlaps to a run that was due at the time `due`.
    fn add_run(
        &mut self,
        plan: &mut Plan<'_>,
        run: PlannedRun,
        due: i64,
        overlap: Overlap,
    ) -> RunOutcome {
        if overlap == Overlap::Allow || self.record.active_runs().next().is_none() {
            self.start_run(plan, run);
            return RunOutcome::Started;
        }
        // After an outage, the previous run has started later than this run was due. The two would not have overlapped
        // without the outage, so this run only waits. A run that a backfill has started must not terminate itself.
        let id = run.instance_id(&self.at.instance);
        let must_wait =
            self.record.active_runs().all(|it| it.started > due || it.instance_id == id);
        let overlap = if must_wait { Overlap::Wait } else { overlap };
        if overlap == Overlap::Terminate {
            for previous in self.record.active_runs() {
                let output = Some("\"the next run of the schedule has replaced this run\"".into());
                let message = TerminateMessage { output, recurse: true, ..Default::default() };
                plan.send(self.at.hub, &previous.instance_id, MessageBody::Terminate(message));
            }
            self.drop_waiting_runs();
        }
        if overlap == Overlap::Skip || self.record.waiting.len() >= WAITING_RUNS_MAX {
            self.record.omitted.skipped += 1;
            return RunOutcome::Skipped;
        }
        self.record.waiting.push(run);
        plan.emit(
            (self.record.waiting.len() == 1).then(|| Effect::RunsWait { at: self.at.clone() }),
        );
        RunOutcome::Waiting
    }

    fn drop_waiting_runs(&mut self) {
        self.record.omitted.skipped += std::mem::take(&mut self.record.waiting).len() as u64;
    }

    fn start_run(&mut self, plan: &mut Plan<'_>, planned: PlannedRun) {
        self.close_gap();
        let (name, record) = (&self.at.instance, &mut self.record);
        let (instance_id, spec) = (planned.instance_id(name), &record.spec);
        let mut tags = spec.tags.clone();
        tags.insert("durahub.schedule".to_owned(), name.clone());
        tags.insert("durahub.planned-time".to_owned(), timestamp(planned.time).to_string());
        let request = wire::CreateInstanceRequest {
            name: spec.orchestration.clone(),
            version: spec.version.clone().map(Into::into),
            input: spec.input.clone().map(Into::into),
            tags,
            ..Default::default()
        };
        record.last_run += 1;
        let run =
            RunRef { schedule: name.clone(), schedule_id: record.id, number: record.last_run };
        plan.send(
            self.at.hub,
            &instance_id,
            MessageBody::StartRun(StartRunMessage { request, run }),
        );
        record.runs.push(ScheduleRun {
            number: record.last_run,
            instance_id,
            planned: planned.time,
            started: plan.clock,
            ended: None,
            status: InstanceStatus::Running.into(),
        });
        if record.runs.len() > RUNS_KEPT {
            // The oldest active run stays, because the rule for overlaps needs it.
            record.runs.remove(usize::from(record.runs[0].status() == InstanceStatus::Running));
        }
    }
}
