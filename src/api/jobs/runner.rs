//! Executes the running jobs on the leader of the metadata group.
//!
//! The runner keeps no state. For each step it reads the cursor of one partition, lists the next instances, and
//! proposes `AdvanceJob`. The partition ignores a step with an old cursor, so a crash or a second runner does no harm.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use durahub_base::clock::Clock;
use durahub_cluster::placement::partition_of;
use durahub_engine::command::{AdvanceJob, SetJobState};
use durahub_engine::read::{self, GetJobs, ListInstances};
use durahub_engine::state::{JobAction, JobRecord, JobSpec, JobState, SkipReason, SkippedInstance};
use durahub_engine::{Command, HubId, Reply};
use durahub_runtime::partition::leads;
use durahub_runtime::partition::state_machine::{EngineView, Partition, VersionGate as _};
use futures::FutureExt as _;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::Status;

use super::families::VisitedMatches;
use crate::admission::admission_class;
use crate::model::SECOND;
use crate::{Api, propose, propose_admitted, read_partition};

/// A new job waits for this time in nanoseconds, so that its user can undo a mistake.
pub(crate) const UNDO_TIME: i64 = 10 * SECOND;

/// Maximum number of instances in one command. A slow job uses smaller commands, to keep its rate even.
const STEP_MAX: u32 = 32;
const STEPS_PER_SECOND: u32 = 5;

/// Pause after a step has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

impl Api {
    /// Runs jobs while this node leads the metadata group. `metadata_changes` is notified when a job has changed.
    pub async fn run_jobs(self, clock: Clock, mut metadata_changes: watch::Receiver<()>) {
        let metadata = &self.0.metadata;
        let mut leadership = metadata.leadership();
        // Dropping a `JoinSet` ends the task of its job.
        let mut tasks: HashMap<(u32, u32), JoinSet<()>> = HashMap::new();
        loop {
            leadership.mark_unchanged();
            let running = match leads(metadata) {
                true => metadata.read_stale(|rows| read::running_jobs(&EngineView(rows))),
                false => Vec::new(),
            };
            tasks.retain(|job, _| running.contains(job));
            for (hub, number) in running {
                tasks.entry((hub, number)).or_insert_with(|| {
                    JoinSet::from_iter([self.clone().run_job(clock.clone(), hub, number)])
                });
            }
            tokio::select! {
                Ok(()) = metadata_changes.changed() => {}
                Ok(()) = leadership.changed() => {}
                else => return,
            }
        }
    }

    /// Runs one job until the future is dropped. The future never ends by itself, because a user can resume the job
    /// before `run_jobs` notices the pause.
    async fn run_job(self, clock: Clock, hub: HubId, number: u32) {
        let mut unfinished: VecDeque<Partition> = self.0.partitions.all().iter().cloned().collect();
        let (mut last_warning, mut families) = (None::<Instant>, VisitedMatches::new());
        loop {
            let pause = self.run_step(&clock, hub, number, &mut unfinished, &mut families).boxed().await.unwrap_or_else(|status| {
                if last_warning.is_none_or(|time| time.elapsed() > 60 * RETRY_PAUSE) {
                    last_warning = Some(Instant::now());
                    let (hub, reason) = (self.0.dispatch.hub_name(hub), status.message());
                    tracing::warn!(%hub, job = number, reason, "the job cannot continue now, and will try again");
                }
                RETRY_PAUSE
            });
            tokio::time::sleep(pause).await;
        }
    }

    /// Advances a job in the next of its `unfinished` partitions. Returns the pause before the next step.
    async fn run_step(
        &self,
        clock: &Clock,
        hub: HubId,
        number: u32,
        unfinished: &mut VecDeque<Partition>,
        families: &mut VisitedMatches,
    ) -> Result<Duration, Status> {
        let began = Instant::now();
        let job = self.job_record(hub, number).await?;
        let Some(job) = job.filter(|job| job.state() == JobState::Running && !self.is_frozen(hub))
        else {
            return Ok(RETRY_PAUSE);
        };
        if let Ok(nanos @ 1..) = u64::try_from(job.created + UNDO_TIME - clock.now()) {
            return Ok(Duration::from_nanos(nanos));
        }
        let Some(partition) = unfinished.front().cloned() else {
            let command = SetJobState { hub, number, state: JobState::Finished.into() };
            // The command makes `run_jobs` drop this future, so the log line comes first.
            tracing::info!(hub = %self.0.dispatch.hub_name(hub), job = number, "job finished");
            return propose(&self.0.metadata, Command::SetJobState(command))
                .await
                .map(|_| RETRY_PAUSE);
        };
        // The partition moves to the end even if the step fails, so that it cannot block the other partitions.
        unfinished.rotate_left(1);
        let (visited, is_finished) = self.advance(&partition, &job, families).await?;
        if is_finished {
            unfinished.pop_back();
        }
        Ok(match visited {
            // The rate does not limit a search without matches.
            0 => began.elapsed(),
            _ => (Duration::from_secs(visited as u64) / job.rate.max(1))
                .saturating_sub(began.elapsed()),
        })
    }

    /// Returns the number of visited instances, and whether the partition has finished the job.
    async fn advance(
        &self,
        partition: &Partition,
        job: &JobRecord,
        families: &mut VisitedMatches,
    ) -> Result<(usize, bool), Status> {
        let (mut spec, number, hub) = (job.spec.clone(), job.number, job.spec.filter.hub);
        let mut stored = read_partition(partition, GetJobs { hub, number: Some(number) }).await?;
        let progress = stored.progress.remove(&number).unwrap_or_default();
        if progress.finished {
            return Ok((0, true));
        }
        let (after, limit) = (progress.cursor, (job.rate / STEPS_PER_SECOND).clamp(1, STEP_MAX));
        let query = ListInstances {
            list: spec.filter.clone(),
            after: after.clone(),
            limit,
            newest_first: false,
        };
        let mut slice = read_partition(partition, query).await?;
        slice.cursors.retain(|target| {
            !job.has_visited(target, |count| partition_of(hub, &target.instance, count).0)
        });
        let repairs = matches!(spec.action(), JobAction::Reset | JobAction::Rewind);
        let (visited, mut repaired) = (slice.cursors.len(), 0);
        let targets = slice.cursors.iter().map(|it| it.instance.clone()).collect();
        let mut refused = match spec.action() {
            JobAction::Restart => self.refused_restarts(hub, targets, false).await?,
            JobAction::RestartWithNewId => self.refused_restarts(hub, targets, true).await?,
            JobAction::Purge => self.prepare_purges(hub, targets, spec.recursive).await?,
            JobAction::Repair => {
                let skipped;
                (repaired, skipped) = self.repair_families(job, targets, families).await?;
                // The partition only notes the skipped targets.
                slice
                    .cursors
                    .retain(|target| skipped.iter().any(|it| it.instance == target.instance));
                skipped
            }
            _ if repairs => self.prepare_repairs(&mut spec, targets).await?,
            _ => Vec::new(),
        };
        let active = refused.extract_if(.., |it| it.reason() == SkipReason::ActiveDescendant);
        let with_active_descendants = active.map(|it| it.instance).collect();
        let policy = self.0.settings.policy.get();
        let command = Command::AdvanceJob(AdvanceJob {
            number,
            spec,
            after,
            targets: slice.cursors,
            reached: slice.reached,
            with_active_descendants,
            repairs,
            refused,
            marks_instances: true,
            repaired,
            id_length: policy.instance_id_length as u32,
        });
        let class = admission_class(&command);
        let reply =
            propose_admitted(partition, partition.encode(command, &policy.limits.engine), class)
                .await?;
        Ok((visited, reply == Reply::Progress { done: true }))
    }

    /// Returns the targets that must stay. Descendants can belong to other partitions, so `AdvanceJob` cannot purge them, and this
    /// function does. A repeated purge does no harm.
    async fn prepare_purges(
        &self,
        hub: HubId,
        targets: Vec<String>,
        is_recursive: bool,
    ) -> Result<Vec<SkippedInstance>, Status> {
        let needed = self.needed_by_compensations(hub, targets.clone()).await?;
        let mut kept = Vec::new();
        for instance in targets {
            let reason = if needed.contains(&instance) {
                Some(SkipReason::DueCompensation)
            } else if is_recursive {
                self.purge_descendants(hub, instance.clone()).await?
            } else {
                None
            };
            kept.extend(reason.map(|it| SkippedInstance { instance, reason: it.into() }));
        }
        Ok(kept)
    }

    /// A partition cannot see the descendants of its targets. So this node asks them, completes the options in `spec`, and
    /// returns the targets whose repair is not safe.
    async fn prepare_repairs(
        &self,
        spec: &mut JobSpec,
        targets: Vec<String>,
    ) -> Result<Vec<SkippedInstance>, Status> {
        let hub = spec.filter.hub;
        let mut options =
            self.complete_options(hub, spec.options.take().unwrap_or_default()).await?;
        let step = (spec.action() == JobAction::Reset).then_some(spec.step.as_str());
        let mut refused = Vec::new();
        for (instance, checked) in self.check_repairs(hub, targets, step, &options).await? {
            match checked {
                Ok(checked) => options
                    .forgotten_senders
                    .extend(checked.command.options.unwrap_or_default().forgotten_senders),
                Err(reason) => refused.push(SkippedInstance { instance, reason: reason.into() }),
            }
        }
        spec.options = Some(options);
        Ok(refused)
    }

    pub(crate) async fn job_record(
        &self,
        hub: HubId,
        number: u32,
    ) -> Result<Option<JobRecord>, Status> {
        Ok(read_partition(&self.0.metadata, GetJobs { hub, number: Some(number) })
            .await?
            .jobs
            .pop())
    }
}
