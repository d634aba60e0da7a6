//! Jobs as callers see them: dry run, creation, progress, and changes of their state. [`super::runner`] executes them.

use std::collections::BTreeSet;

use durahub_engine::command::{CreateJob, SetJobState};
use durahub_engine::read::{EndState, GetJobs, GetState, ListFilter};
use durahub_engine::repair::Preview;
use durahub_engine::state::{
    HANDLER_TAG, JobAction, JobProgress, JobRecord, SKIPPED_KEPT, SkipReason,
};
use durahub_engine::{Command, InstanceKey, Reply};
use durahub_proto::ErrorReason;
use durahub_proto::wire::OrchestrationState;
use serde::{Deserialize, Serialize};
use tonic::Status;
use utoipa::ToSchema;

use super::runner::UNDO_TIME;
use crate::instances::filter;
use crate::instances::list::StateDetail;
use crate::model::{
    Action, AffectedSteps, DEFAULT_RATE, HubView, Instance, InstanceStatus, JobRequest,
    RepairPreview, StatusCounts, Time, affected_steps, skip_text,
};
use crate::pages::PAGE_MAX;
use crate::repairs::warnings::warnings;
use crate::{Api, propose, read_partition};

pub use durahub_engine::state::JobState;

/// A dry run stops counting after this many pages, so that the user does not wait long.
const COUNTED_PAGES: usize = 20;

/// Number of matching instances that a dry run lists.
const EXAMPLES: usize = 10;

/// Maximum number of instances whose repair a dry run checks. Each check reads a whole history.
const CHECKED_MAX: usize = 2000;

/// A job that was created.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct CreatedJob {
    pub number: u32,
}

/// The instances that a job would visit.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DryRun {
    pub as_of: Time,
    pub matches: StatusCounts,
    /// False if counting has stopped early. The numbers are then lower bounds.
    pub is_exact: bool,
    /// Number of matches that the job would change.
    pub affected: u64,
    /// Number of child orchestrations that a restart, a rewind or a cancellation leaves to their parents. A filter
    /// with `root:no` or `parent:` skips none.
    pub skipped_children: u64,
    /// Number of handlers, and of their descendants, that a cancellation or a termination skips.
    #[serde(default)]
    pub skipped_handlers: u64,
    /// For a repair: number of instances for which the dry run has made a preview. At most 2,000.
    pub checked: u64,
    /// Number of checked instances whose repair or purge is not safe. The job skips them, and `affected` omits them.
    pub refused: u64,
    /// The first ten of them.
    pub refused_instances: Vec<Skipped>,
    /// What the job would do to the steps of the checked instances.
    pub steps: Vec<AffectedSteps>,
    /// For the action `repair`: what its pass would do in the families of the checked instances.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repair: Option<RepairPreview>,
    /// The first ten matches.
    pub examples: Vec<Instance>,
    /// Sentences for people about the words of the filter. Without matches, they name near matches. They also warn of
    /// harm that a repair can do.
    pub notes: Vec<String>,
    /// The statuses of the ended matches whose unawaited activities or descendants the job would stop.
    #[serde(skip)]
    pub with_work_to_drop: Vec<InstanceStatus>,
    /// Whether the job would keep repairs from continuing failed instances.
    #[serde(skip)]
    pub stores_late_stops: bool,
}

/// One action on all orchestrations that match a filter. A job acts on each orchestration at most once.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Job {
    pub number: u32,
    pub action: Action,
    /// The filter, with fixed times.
    pub q: String,
    pub recursive: bool,
    pub new_id: bool,
    pub event: Option<String>,
    /// Name of the step of a reset.
    pub step: Option<String>,
    /// Whether a reset continues terminated instances where they have stopped.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub to_end: bool,
    pub rate: u32,
    pub phase: JobPhase,
    pub created_by: String,
    pub created_at: Time,
    /// A job that is stopped before this time has changed nothing.
    pub starts_at: Time,
    pub ended_at: Option<Time>,
    /// Number of matches at the creation of the job. The job omits instances that no longer match.
    pub matches: u64,
    /// False if `matches` is a lower bound.
    pub is_exact: bool,
    pub changed: u64,
    pub skipped: u64,
    /// Up to 100 skipped instances. Empty in a list of jobs.
    pub skipped_instances: Vec<Skipped>,
    /// The filter for the instances that the job has changed or started. Null after a purge.
    pub result_filter: Option<String>,
}

/// Phase of a job. `waiting`: the job is younger than ten seconds, and has changed nothing.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema, Copy, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub enum JobPhase {
    Waiting,
    Running,
    Paused,
    Stopped,
    Finished,
}

/// An instance that a job could not change.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Skipped {
    pub instance_id: String,
    pub reason: String,
}

impl DryRun {
    /// The effects on the steps of all targets, as one preview.
    pub fn preview(&self) -> RepairPreview {
        let of_steps = || RepairPreview { steps: self.steps.clone(), ..Default::default() };
        self.repair.clone().unwrap_or_else(of_steps)
    }

    fn refuse(&mut self, instance_id: String, reason: SkipReason) {
        self.refused += 1;
        self.affected -= 1;
        if self.refused_instances.len() < EXAMPLES {
            let reason = skip_text(reason);
            self.refused_instances.push(Skipped { instance_id, reason });
        }
    }
}

impl HubView {
    /// Shows what a job would do.
    pub async fn dry_run(&self, request: &JobRequest) -> Result<DryRun, Status> {
        let (mut found, mut targets) = self.count_matches(request).await?;
        found.notes.splice(..0, self.filter_notes(&request.q, found.matches.total() == 0).await);
        let options = self.api.complete_options(self.id, request.stored_options()?).await?;
        let are_all_checked = targets.len() <= CHECKED_MAX;
        targets.truncate(CHECKED_MAX);
        if request.action == Action::Repair {
            let spec = self.job_spec(request, self.job_filter(&request.q, found.as_of)?)?;
            found.checked = targets.len() as u64;
            let report = Box::pin(self.api.plan_families(&spec, targets)).await?;
            (found.affected, found.repair) = (report.changes.into(), Some(report));
            found.is_exact &= are_all_checked;
            return Ok(found);
        }
        if request.action == Action::Restart && self.api.has_obstacles(self.id) {
            found.checked = targets.len() as u64;
            for it in self.api.refused_restarts(self.id, targets, request.new_id).await? {
                found.refuse(it.instance.clone(), it.reason());
            }
            return Ok(found);
        }
        if request.action == Action::Purge && self.api.has_obstacles(self.id) {
            found.checked = targets.len() as u64;
            for id in self.api.needed_by_compensations(self.id, targets).await? {
                found.refuse(id, SkipReason::DueCompensation);
            }
            return Ok(found);
        }
        if !matches!(request.action, Action::Reset | Action::Rewind) {
            return Ok(found);
        }
        // Only its history shows whether an instance can be repaired, and which of its steps would run again.
        let checks = self.api.check_repairs(self.id, targets, request.step_of_reset(), &options);
        let mut all = Preview::default();
        for (instance_id, checked) in checks.await? {
            found.checked += 1;
            match checked {
                Ok(checked) => all.include(checked.preview),
                Err(reason) => found.refuse(instance_id, reason),
            }
        }
        found.notes.extend(Box::pin(self.handler_warning(&all.hazards.handlers)).await);
        found.notes.extend(warnings(&all, request.shift_timers));
        found.steps = affected_steps("", &all.steps);
        Ok(found)
    }

    /// Counts the instances that a job would visit. Also returns the ids of those that it would change.
    ///
    /// These can be far fewer. A cancel of `name:order*` matches an order, its child and its handler, but changes only the order.
    async fn count_matches(&self, request: &JobRequest) -> Result<(DryRun, Vec<String>), Status> {
        let action = request.action;
        let as_of = request.as_of.unwrap_or(Time(i64::MAX)).min(Time::now());
        let list = self.job_filter(&request.q, as_of)?;
        let skips_children = action.info().in_job.skips_children(&list);
        let mut found = DryRun { as_of, ..DryRun::default() };
        let mut targets = Vec::new();
        let mut names = BTreeSet::new();
        let mut after = None;
        for _ in 0..COUNTED_PAGES {
            let missing_examples = EXAMPLES - found.examples.len();
            let detail =
                if missing_examples > 0 { StateDetail::Excerpts } else { StateDetail::NoPayloads };
            let page = self.scan(&list, after, PAGE_MAX, detail).await?;
            for state in page.entries.iter().map(|row| &row.state) {
                let status = state.orchestration_status().into();
                found.matches.add(status, 1);
                if !action.applies_to(status) {
                    if self.stores_late_stop(action, &list, state).await? {
                        found.stores_late_stops = true;
                    } else if self.drops_work(request, &list, state).await? {
                        found.with_work_to_drop.push(status);
                    } else {
                        continue;
                    }
                }
                let belongs_to_handler = state.tags.contains_key(HANDLER_TAG);
                if belongs_to_handler && self.skips_handler(action, &list, state).await? {
                    // The job would stop the compensation that it has caused itself.
                    found.skipped_handlers += 1;
                } else if skips_children && state.parent_instance_id.is_some() {
                    found.skipped_children += 1;
                } else {
                    targets.push(state.instance_id.clone());
                    // The end of a handler starts no further one.
                    if !belongs_to_handler && action.applies_to(status) {
                        names.insert(state.name.clone());
                    }
                }
            }
            let examples = page.entries.into_iter().take(missing_examples);
            found.examples.extend(examples.map(|it| self.listed_instance(it)));
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        found.affected = targets.len() as u64;
        found.is_exact = after.is_none();
        found.notes = self.handler_notes(request, &names);
        found.notes.extend(found.stores_late_stops.then(|| {
            "failed instances keep their status, but no repair continues them afterwards".to_owned()
        }));
        Ok((found, targets))
    }

    /// Whether a job would store its cancellation or termination in a failed instance.
    async fn stores_late_stop(
        &self,
        action: Action,
        list: &ListFilter,
        state: &OrchestrationState,
    ) -> Result<bool, Status> {
        Ok(action.info().in_job.drops_unawaited(list, state.orchestration_status())
            && self.api.takes_late_stop(self.id, &state.instance_id, action).await?)
    }

    /// Whether a job would stop something that an ended instance has left running.
    async fn drops_work(
        &self,
        request: &JobRequest,
        list: &ListFilter,
        state: &OrchestrationState,
    ) -> Result<bool, Status> {
        let (action, id) = (request.action, &state.instance_id);
        if !action.info().in_job.drops_unawaited(list, state.orchestration_status()) {
            return Ok(false);
        }
        let is_recursive = request.recursive && action == Action::Terminate;
        Ok(is_recursive || self.end_state(id).await?.has_unawaited_activities)
    }

    /// Whether a job skips a handler, or a descendant of one.
    async fn skips_handler(
        &self,
        action: Action,
        list: &ListFilter,
        state: &OrchestrationState,
    ) -> Result<bool, Status> {
        let skips_compensation = action.info().in_job.skips_compensation(list, &state.name);
        Ok(action == Action::Cancel
            || (skips_compensation && self.end_state(&state.instance_id).await?.is_compensation))
    }

    async fn end_state(&self, id: &str) -> Result<EndState, Status> {
        let query = GetState { at: InstanceKey::new(self.id, id), ..Default::default() };
        let answer = read_partition(self.api.0.partitions.of(self.id, id), query).await?;
        Ok(answer.end.map(|it| *it).unwrap_or_default())
    }

    /// Says which handlers a job would start for orchestrations with these names.
    fn handler_notes(&self, request: &JobRequest, names: &BTreeSet<String>) -> Vec<String> {
        let starts_handlers = match request.action {
            Action::Cancel => true,
            Action::Terminate => !request.no_handler,
            _ => false,
        };
        if !starts_handlers || names.is_empty() {
            return Vec::new();
        }
        let notes =
            names.iter().filter_map(|name| self.coming_handler_of_name(name, request.action));
        notes.take(EXAMPLES).chain(self.handlers_of_descendants(names)).collect()
    }

    fn job_filter(&self, query: &str, as_of: Time) -> Result<ListFilter, Status> {
        Ok(ListFilter { as_of: Some(as_of.0), ..self.parse_filter(query, as_of)? })
    }

    /// Returns the last 100 jobs, newest first.
    pub async fn jobs(&self) -> Result<Vec<Job>, Status> {
        self.read_jobs(None).await
    }

    pub async fn job(&self, number: u32) -> Result<Job, Status> {
        self.read_jobs(Some(number)).await?.pop().ok_or_else(|| self.no_job(number))
    }

    fn no_job(&self, number: u32) -> Status {
        ErrorReason::JobNotFound
            .error(format!("job {number} does not exist in task hub {}", self.name))
    }

    async fn read_jobs(&self, number: Option<u32>) -> Result<Vec<Job>, Status> {
        let query = GetJobs { hub: self.id, number };
        // The records come first, so that a finished job always has its final progress.
        let records = read_partition(&self.api.0.metadata, query).await?.jobs;
        let parts = self.api.read_all(query).await?;
        let jobs = records.into_iter().rev().map(|record| {
            let progress: Vec<_> =
                parts.iter().filter_map(|part| part.progress.get(&record.number)).collect();
            job_of(record, &progress)
        });
        Ok(jobs.collect())
    }
}

impl Api {
    /// Creates a job and returns its number.
    pub(crate) async fn create_job(
        &self,
        hub: &HubView,
        request: JobRequest,
        creator: &str,
    ) -> Result<u32, Status> {
        hub.check_job(&request)?;
        // A wrong option must not cost a search.
        request.stored_options()?;
        let metadata = &self.0.metadata;
        let (found, _) = hub.count_matches(&request).await?;
        let job = JobRecord {
            spec: hub.job_spec(&request, hub.job_filter(&request.q, found.as_of)?)?,
            query: filter::with_fixed_times(&request.q, found.as_of.0),
            creator: creator.to_owned(),
            rate: request.rate.unwrap_or(DEFAULT_RATE),
            matches: found.matches.total(),
            is_exact: found.is_exact,
            ..Default::default()
        };
        match propose(metadata, Command::CreateJob(CreateJob { hub_name: hub.name.clone(), job }))
            .await?
        {
            Reply::Job { number } => {
                tracing::info!(
                    hub = hub.name,
                    job = number,
                    action = request.action.name(),
                    creator,
                    "job created"
                );
                Ok(number)
            }
            other => Err(Status::internal(format!("unexpected reply: {other:?}"))),
        }
    }

    /// Pauses, resumes or stops a job. One group of instances that the job has already sent can still change.
    pub(crate) async fn set_job_state(
        &self,
        hub: &HubView,
        number: u32,
        state: JobState,
    ) -> Result<(), Status> {
        let job = self.job_record(hub.id, number).await?.ok_or_else(|| hub.no_job(number))?;
        if job.state().has_ended() && job.state() != state {
            return Err(Status::failed_precondition(format!("job {number} has already ended")));
        }
        let command = SetJobState { hub: hub.id, number, state: state.into() };
        propose(&self.0.metadata, Command::SetJobState(command)).await?;
        tracing::info!(hub = hub.name, job = number, ?state, "state of the job changed");
        Ok(())
    }
}

fn job_of(record: JobRecord, progress: &[&JobProgress]) -> Job {
    let (stored, starts_at) = (record.spec.action(), Time(record.created + UNDO_TIME));
    let to_end = record.spec.options.as_ref().is_some_and(|it| it.to_end);
    let skipped = progress
        .iter()
        .flat_map(|part| &part.first_skipped)
        .take(SKIPPED_KEPT)
        .map(|it| Skipped { instance_id: it.instance.clone(), reason: skip_text(it.reason()) });
    Job {
        number: record.number,
        result_filter: match stored {
            JobAction::Purge => None,
            JobAction::RestartWithNewId => Some(format!("id:*-job{}", record.number)),
            _ => Some(format!("job:{}", record.number)),
        },
        action: Action::ALL
            .into_iter()
            .find(|action| action.info().in_job == stored)
            .unwrap_or(Action::Restart),
        phase: match record.state() {
            JobState::Running if Time::now() < starts_at => JobPhase::Waiting,
            JobState::Running => JobPhase::Running,
            JobState::Paused => JobPhase::Paused,
            JobState::Stopped => JobPhase::Stopped,
            JobState::Finished => JobPhase::Finished,
        },
        ended_at: record.state().has_ended().then_some(Time(record.updated)),
        q: record.query,
        recursive: record.spec.recursive,
        new_id: stored == JobAction::RestartWithNewId,
        event: (stored == JobAction::RaiseEvent).then_some(record.spec.event),
        step: (stored == JobAction::Reset && !to_end).then_some(record.spec.step),
        to_end,
        rate: record.rate,
        created_by: record.creator,
        created_at: Time(record.created),
        starts_at,
        matches: record.matches,
        is_exact: record.is_exact,
        changed: progress.iter().map(|part| part.changed).sum(),
        skipped: progress.iter().map(|part| part.skipped).sum(),
        skipped_instances: skipped.collect(),
    }
}
