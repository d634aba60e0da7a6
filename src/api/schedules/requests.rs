//! Operations on the schedules that the server runs.

use std::collections::BTreeSet;

use durahub_base::input::cron;
use durahub_engine::calendar::Calendar;
use durahub_engine::command::{AddRuns, DeleteSchedule, PauseSchedule, PutSchedule};
use durahub_engine::read::{GetSchedules, TreeNodeRef, excerpt};
use durahub_engine::state::{PlannedRun, WAITING_RUNS_MAX};
use durahub_engine::{Command, HubId, InstanceKey, Rejection, Reply};
use durahub_proto::own::{self, Overlap};
use durahub_proto::wire;
use prost::Message as _;
use tonic::Status;

use crate::model::{AddedRuns, BackfillRequest, Items, SECOND, Time};
use crate::{Api, SEND_LIMIT, read_partition, status};

/// With this length of a name, the id of each run has at most 100 characters.
const NAME_LENGTH: usize = 64;
/// Maximum size of the settings, in bytes. Each run writes the record of its schedule again.
const SPEC_BYTES: usize = 64 << 10;
/// Maximum size of the runs that one backfill starts at once, in bytes.
const BACKFILL_BYTES: usize = 4 << 20;
const SHOWN_TIMES: usize = 5;
const MILLISECOND: i64 = SECOND / 1000;

impl Api {
    /// Creates a schedule, or replaces its settings.
    pub(crate) async fn put_schedule(
        &self,
        hub: HubId,
        mut request: own::PutScheduleRequest,
    ) -> Result<(), Status> {
        let (name, spec) = (request.name.clone(), request.spec.take().unwrap_or_default());
        let spec = cron::normalize(spec).map_err(Status::invalid_argument)?;
        self.check_schedule(&name, &spec).map_err(Status::invalid_argument)?;
        self.0.dispatch.task_queue_tag().check(hub, &spec.tags);
        request.spec = Some(spec);
        let command = Command::PutSchedule(PutSchedule { hub, request });
        self.change_schedule(hub, &name, command, "schedule stored").await.map(drop)
    }

    pub(crate) fn check_schedule(
        &self,
        name: &str,
        spec: &own::ScheduleSpec,
    ) -> Result<(), String> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if !name.starts_with(|c: char| c.is_ascii_alphanumeric())
            || name.len() > NAME_LENGTH
            || !name.chars().all(is_allowed)
        {
            return Err(format!(
                "name: needs 1 to {NAME_LENGTH} letters, digits, '-', '_' and '.', and must begin with a letter or a digit"
            ));
        }
        if spec.encoded_len() > SPEC_BYTES {
            return Err(format!(
                "input: the settings take {} bytes, the limit is {SPEC_BYTES}; let the orchestration load large data",
                spec.encoded_len()
            ));
        }
        if spec.orchestration.is_empty() {
            return Err(
                "orchestration: is empty; set it to the name of the orchestration to start"
                    .to_owned(),
            );
        }
        if spec.catch_up() == 0 {
            return Err(
                "catchUp: is 0, but each run is a moment late; use at least one second".to_owned()
            );
        }

        self.limits().check_start(&wire::CreateInstanceRequest {
            name: spec.orchestration.clone(),
            version: spec.version.clone().map(Into::into),
            input: spec.input.clone().map(Into::into),
            tags: spec.tags.clone(),
            ..Default::default()
        })?;
        Calendar::new(spec)?.check_dates(self.now())?;
        let longest = PlannedRun { time: MILLISECOND, is_manual: true }.instance_id(name);
        let checked = self.check_id("name, with the time of a run", &longest);
        checked.map_err(|status| status.message().to_owned())
    }

    /// Proposes a command for a schedule, and logs the change.
    async fn change_schedule(
        &self,
        hub: HubId,
        name: &str,
        command: Command,
        log_message: &'static str,
    ) -> Result<Reply, Status> {
        check_name_length(name)?;
        let reply = self.propose(hub, name, command).await?;
        tracing::info!(
            hub = %self.0.dispatch.hub_name(hub),
            partition = %self.0.partitions.of(hub, name).id(),
            schedule = name,
            "{log_message}"
        );
        Ok(reply)
    }

    pub(crate) async fn get_schedule(
        &self,
        hub: HubId,
        name: &str,
    ) -> Result<own::Schedule, Status> {
        check_name_length(name)?;
        let query = GetSchedules { hub, name: name.to_owned(), limit: None };
        let found = read_partition(self.0.partitions.of(hub, name), query).await?.schedules.pop();
        let mut schedule = found.ok_or_else(|| no_schedule(name))?;
        self.add_next_times(&mut schedule, SHOWN_TIMES);
        schedule.choose_gap(self.now());
        Ok(schedule)
    }

    /// Extends the next times of a schedule to `count`.
    fn add_next_times(&self, schedule: &mut own::Schedule, count: usize) {
        let missing = if schedule.is_paused { 0 } else { count - schedule.next_times.len() };
        if missing > 0
            && let Some(Ok(calendar)) = schedule.spec.as_ref().map(Calendar::new)
        {
            // Just after a change, the leader has not stored the next time yet.
            let last = schedule.next_times.last().copied().unwrap_or_else(|| self.now());
            schedule.next_times.extend(calendar.times_after(last).take(missing));
        }
    }

    /// Returns a page of schedules in the order of their names.
    pub(crate) async fn list_schedules(
        &self,
        hub: HubId,
        after: &str,
        count: usize,
    ) -> Result<Items<own::Schedule>, Status> {
        let query =
            GetSchedules { hub, name: excerpt(after).to_owned(), limit: Some(count as u32 + 1) };
        let parts = self.read_all(query).await?;
        let mut all: Vec<_> = parts.into_iter().flat_map(|it| it.schedules).collect();
        all.sort_by(|a, b| a.name.cmp(&b.name));
        let (mut page, mut bytes) = (Items::<own::Schedule>::from(Vec::new()), 0);
        for mut schedule in all {
            bytes += schedule.encoded_len();
            let is_full = page.items.len() == count || bytes > SEND_LIMIT / 2;
            if is_full && let Some(last) = page.items.last() {
                page.next = Some(last.name.clone());
                break;
            }
            self.add_next_times(&mut schedule, 1);
            schedule.choose_gap(self.now());
            page.items.push(schedule);
        }
        Ok(page)
    }

    pub(crate) async fn pause_schedule(
        &self,
        hub: HubId,
        name: &str,
        is_paused: bool,
    ) -> Result<(), Status> {
        let command =
            Command::PauseSchedule(PauseSchedule { at: InstanceKey::new(hub, name), is_paused });
        let log_message = if is_paused { "schedule paused" } else { "schedule resumed" };
        self.change_schedule(hub, name, command, log_message).await.map(drop)
    }

    pub(crate) async fn delete_schedule(&self, hub: HubId, name: &str) -> Result<(), Status> {
        let command = Command::DeleteSchedule(DeleteSchedule { at: InstanceKey::new(hub, name) });
        self.change_schedule(hub, name, command, "schedule deleted").await.map(drop)
    }

    pub(crate) async fn trigger_schedule(
        &self,
        hub: HubId,
        name: &str,
        overlap: Option<Overlap>,
    ) -> Result<AddedRuns, Status> {
        let runs =
            vec![PlannedRun { time: self.now() / MILLISECOND * MILLISECOND, is_manual: true }];
        self.add_runs(hub, name, runs, overlap).await
    }

    pub(crate) async fn backfill_schedule(
        &self,
        hub: HubId,
        name: &str,
        request: &BackfillRequest,
    ) -> Result<AddedRuns, Status> {
        let runs = self.planned_runs(hub, name, request).await?;
        let overlap = if request.at_once { Overlap::Allow } else { Overlap::Wait };
        let planned = runs.len() as u32;
        let runs = self.without_existing(hub, name, runs).await?;
        let added = self.add_runs(hub, name, runs, Some(overlap)).await?;
        let existing = planned - added.started - added.waiting - added.skipped;
        Ok(AddedRuns { existing, ..added })
    }

    /// Returns a run for each planned time in the period of a backfill.
    pub(super) async fn planned_runs(
        &self,
        hub: HubId,
        name: &str,
        request: &BackfillRequest,
    ) -> Result<Vec<PlannedRun>, Status> {
        let (from, to) = (request.from.0, request.to.unwrap_or_else(Time::now).0);
        if from > to || to > self.now().saturating_add(SECOND) {
            return Err(Status::invalid_argument("to: must be between the time `from` and now"));
        }
        let spec = self.get_schedule(hub, name).await?.spec.unwrap_or_default();
        let most = match request.at_once {
            true => WAITING_RUNS_MAX.min(BACKFILL_BYTES / spec.encoded_len().max(1)),
            false => WAITING_RUNS_MAX,
        };
        let calendar = Calendar::new(&spec).map_err(Status::failed_precondition)?;
        let times = calendar.times_after(from.saturating_sub(1)).take_while(|time| *time <= to);
        let runs: Vec<_> =
            times.take(most + 1).map(|time| PlannedRun { time, is_manual: false }).collect();
        if runs.len() > most {
            return Err(Status::invalid_argument(format!(
                "from: the period has more than {most} planned times, the limit of this backfill; choose a shorter period"
            )));
        }
        Ok(runs)
    }

    /// Removes the runs whose orchestrations exist. They would start nothing, but the schedule would learn that only later.
    pub(super) async fn without_existing(
        &self,
        hub: HubId,
        name: &str,
        mut runs: Vec<PlannedRun>,
    ) -> Result<Vec<PlannedRun>, Status> {
        let ids = runs.iter().map(|run| TreeNodeRef::root(run.instance_id(name))).collect();
        let found = self.read_tree_nodes(hub, ids).await?;
        let existing: BTreeSet<_> = found.into_iter().map(|it| it.target.instance).collect();
        runs.retain(|run| !existing.contains(&run.instance_id(name)));
        Ok(runs)
    }

    async fn add_runs(
        &self,
        hub: HubId,
        name: &str,
        runs: Vec<PlannedRun>,
        overlap: Option<Overlap>,
    ) -> Result<AddedRuns, Status> {
        let instance_id = runs.first().map(|run| run.instance_id(name));
        let (at, overlap) = (InstanceKey::new(hub, name), overlap.map(i32::from));
        let command = Command::AddRuns(AddRuns { at, runs, overlap });
        match self.change_schedule(hub, name, command, "runs added to the schedule").await? {
            Reply::Runs { started, waiting, skipped } => {
                Ok(AddedRuns { started, waiting, skipped, instance_id, existing: 0 })
            }
            other => Err(Status::internal(format!("unexpected reply: {other:?}"))),
        }
    }
}

/// Keeps a long name out of the log and out of error messages. No schedule has such a name.
fn check_name_length(name: &str) -> Result<(), Status> {
    if name.len() > NAME_LENGTH { Err(no_schedule(excerpt(name))) } else { Ok(()) }
}

fn no_schedule(name: &str) -> Status {
    status::from_rejection(Rejection::NoSchedule { name: name.to_owned() })
}
