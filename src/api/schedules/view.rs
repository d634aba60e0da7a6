//! The schedules that the server runs. [`super::of_sdks`] has those of the SDKs.

use std::collections::BTreeMap;

use durahub_base::clock::exact_duration;
use durahub_base::input::choice::deserialize_by_name;
use durahub_base::input::{cron, payload};
use durahub_engine::calendar::Calendar;
use durahub_proto::own;
use serde::{Deserialize, Serialize};
use tonic::Status;
use utoipa::ToSchema;

use crate::model::{HubView, InstanceStatus, Items, Time};

/// Number of times in a preview.
const PREVIEWED_TIMES: usize = 5;

/// The settings of a schedule. It needs at least one cron expression or interval.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ScheduleSettings {
    /// Cron expressions with five fields, with the six fields of Azure Functions, or names such as `@daily`.
    #[serde(default)]
    #[schema(example = json!(["0 3 * * mon-fri"]))]
    pub cron: Vec<String>,
    /// Intervals. They count from `firstAt`, or else from the beginning of 1970 in UTC.
    #[serde(default)]
    pub every_seconds: Vec<u32>,
    /// IANA or Windows time zone of the cron expressions. Default: UTC.
    #[schema(example = "Europe/Berlin")]
    pub zone: Option<String>,
    /// Each run starts up to this time after its planned time.
    pub jitter_seconds: Option<u32>,
    /// The schedule plans no time before this one.
    pub first_at: Option<Time>,
    /// The schedule plans no time after this one.
    pub last_at: Option<Time>,
    pub overlap: Option<Overlap>,
    /// After an outage, the server makes up for the planned times that are at most this old. Default: 3600.
    pub catch_up_seconds: Option<u32>,
    /// Name of the orchestrator to start.
    #[schema(example = "Report", min_length = 1)]
    pub orchestration: String,
    pub version: Option<String>,
    /// The input as text. Lists omit it.
    #[serde(default, deserialize_with = "payload::text_or_json")]
    pub input: Option<String>,
    /// Tags of each run. Lists omit them.
    #[serde(default)]
    pub tags: BTreeMap<String, String>,
}

/// The rule for a run whose previous run has not ended. Without it, a stored schedule keeps its rule, and a new one gets `wait`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub enum Overlap {
    Skip,
    Wait,
    Allow,
    Terminate,
}

deserialize_by_name!(Overlap);

impl Overlap {
    /// In the order of their numbers in the protocol.
    pub const ALL: [Overlap; 4] =
        [Overlap::Skip, Overlap::Wait, Overlap::Allow, Overlap::Terminate];

    pub fn name(self) -> &'static str {
        self.stored().name()
    }

    pub(crate) fn stored(self) -> own::Overlap {
        own::Overlap::ALL[self as usize]
    }
}

/// A schedule that the server runs.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ServerSchedule {
    pub name: String,
    pub settings: ScheduleSettings,
    pub is_paused: bool,
    /// Changes when a user changes the schedule.
    pub revision: u64,
    pub created_at: Time,
    /// The next five planned times, without jitter. A list has only the first one.
    pub next_times: Vec<Time>,
    /// The last ten runs, newest first. A list has only the newest one.
    pub runs: Vec<ScheduleRun>,
    /// Number of runs that wait for the previous run.
    pub waiting: u32,
    /// Number of planned times without a run, because of an overlap or a pause.
    pub skipped: u64,
    /// Number of planned times without a run, because of an outage.
    pub missed: u64,
    /// Number of planned times without a run, because the instance existed.
    pub existing: u64,
    /// Sentences for people about times that are probably not meant.
    pub warnings: Vec<String>,
    /// Set while a long gap is open, and for a day after its last planned time without a run.
    pub gap: Option<ScheduleGap>,
}

/// Planned times in a row that got no run, or whose runs still wait. A gap is long if it leaves the schedule without a new run for 15 minutes.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScheduleGap {
    /// Number of the times at which the previous run had not ended.
    pub skipped: u64,
    /// Number of the times for which the server was too late.
    pub missed: u64,
    /// Number of the runs that are not lost, but wait for the previous run.
    pub waiting: u64,
    /// The first of these planned times.
    pub since: Time,
    /// When the server has last skipped or missed one of them.
    pub last_at: Time,
    /// True until the next run starts, or the schedule has no further time.
    pub is_open: bool,
    /// The run that had not ended. Null if no time was skipped and no run waits.
    pub blocking_instance_id: Option<String>,
    /// The same for people, such as `skipped 2 runs`.
    pub summary: String,
}

impl From<own::ScheduleGap> for ScheduleGap {
    fn from(gap: own::ScheduleGap) -> ScheduleGap {
        ScheduleGap {
            summary: gap.summary(),
            skipped: gap.skipped,
            missed: gap.missed,
            waiting: gap.waiting,
            since: Time(gap.since),
            last_at: Time(gap.last),
            is_open: gap.is_open,
            blocking_instance_id: Some(gap.blocking_instance_id).filter(|id| !id.is_empty()),
        }
    }
}

/// When a schedule with certain settings would run.
pub struct SchedulePreview {
    /// The IANA name of the zone.
    pub zone: String,
    pub next_times: Vec<Time>,
    pub warnings: Vec<String>,
}

impl ScheduleSettings {
    /// The cron expressions and the intervals, for people.
    pub fn times(&self) -> String {
        let zone = self.zone.as_deref().unwrap_or_default();
        let crons = self.cron.iter().map(|cron| format!("{cron} ({zone})"));
        let intervals =
            self.every_seconds.iter().map(|it| format!("every {}", exact_duration(*it)));
        crons.chain(intervals).collect::<Vec<_>>().join("; ")
    }

    /// An answer names the default zone and the default time for catching up. Without them, the settings are as they were sent.
    pub fn without_defaults(mut self) -> ScheduleSettings {
        let defaults = own::ScheduleSpec::default();
        self.zone.take_if(|zone| zone == defaults.zone_name());
        self.catch_up_seconds.take_if(|seconds| *seconds == defaults.catch_up());
        self
    }

    pub fn preview(&self) -> Result<SchedulePreview, String> {
        let (spec, now) = (cron::normalize(self.clone().into())?, Time::now().0);
        let calendar = Calendar::new(&spec)?;
        calendar.check_dates(now)?;
        let next_times = calendar.times_after(now).take(PREVIEWED_TIMES).map(Time).collect();
        Ok(SchedulePreview {
            zone: spec.zone_name().to_owned(),
            next_times,
            warnings: cron::warnings(&spec),
        })
    }
}

/// A run of a schedule.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScheduleRun {
    pub instance_id: String,
    /// `running` until the run has ended.
    pub status: InstanceStatus,
    pub planned_at: Time,
    pub started_at: Time,
    pub ended_at: Option<Time>,
}

/// A request for the runs of a past period.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct BackfillRequest {
    pub from: Time,
    /// Default: now.
    pub to: Option<Time>,
    /// Starts all runs at the same time. Otherwise they run one after the other.
    #[serde(default)]
    pub at_once: bool,
}

/// The numbers of runs that a trigger or a backfill has started, queued or skipped.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct AddedRuns {
    pub started: u32,
    pub waiting: u32,
    pub skipped: u32,
    /// The planned times of a backfill that have a run already.
    pub existing: u32,
    /// Id of the first run.
    pub instance_id: Option<String>,
}

/// A change of a schedule that the server runs.
#[derive(Clone, Debug)]
pub enum ServerScheduleChange {
    /// The change fails unless the schedule has the given revision. A missing schedule has the revision 0.
    Put {
        settings: Box<ScheduleSettings>,
        revision: Option<u64>,
        /// An existing schedule keeps its state.
        is_paused: bool,
    },
    Pause,
    Resume,
    Trigger(Option<Overlap>),
    Backfill(BackfillRequest),
    Delete,
}

impl HubView {
    pub async fn server_schedules(
        &self,
        page: &str,
        limit: usize,
    ) -> Result<Items<ServerSchedule>, Status> {
        let Items { items, next } = self.api.list_schedules(self.id, page, limit).await?;
        Ok(Items { items: items.into_iter().map(|it| self.describe_schedule(it)).collect(), next })
    }

    pub async fn server_schedule(&self, name: &str) -> Result<ServerSchedule, Status> {
        Ok(self.describe_schedule(self.api.get_schedule(self.id, name).await?))
    }

    /// Counts the planned times of a backfill whose orchestrations do not exist.
    pub async fn count_backfill(
        &self,
        name: &str,
        request: &BackfillRequest,
    ) -> Result<usize, Status> {
        let runs = self.api.planned_runs(self.id, name, request).await?;
        Ok(self.api.without_existing(self.id, name, runs).await?.len())
    }

    fn describe_schedule(&self, schedule: own::Schedule) -> ServerSchedule {
        let (spec, omitted) =
            (schedule.spec.unwrap_or_default(), schedule.omitted.unwrap_or_default());
        let run = |run: own::ScheduleRun| ScheduleRun {
            status: InstanceStatus::ALL
                .into_iter()
                .find(|it| it.wire() as i32 == run.status)
                .unwrap_or(InstanceStatus::Running),
            instance_id: run.instance_id,
            planned_at: Time(run.planned),
            started_at: Time(run.started),
            ended_at: run.ended.map(Time),
        };
        ServerSchedule {
            name: schedule.name,
            warnings: cron::warnings(&spec),
            settings: ScheduleSettings {
                zone: Some(spec.zone_name().to_owned()),
                overlap: Some(Overlap::ALL[spec.overlap() as usize]),
                catch_up_seconds: Some(spec.catch_up()),
                cron: spec.cron,
                every_seconds: spec.every_seconds,
                jitter_seconds: Some(spec.jitter_seconds),
                first_at: spec.first.map(Time),
                last_at: spec.last.map(Time),
                orchestration: spec.orchestration,
                version: spec.version,
                input: self.visible(spec.input),
                tags: spec.tags,
            },
            is_paused: schedule.is_paused,
            revision: schedule.revision,
            created_at: Time(schedule.created),
            next_times: schedule.next_times.into_iter().map(Time).collect(),
            runs: schedule.runs.into_iter().map(run).collect(),
            waiting: schedule.waiting,
            skipped: omitted.skipped,
            missed: omitted.missed,
            existing: omitted.existing,
            gap: schedule.gap.map(ScheduleGap::from),
        }
    }
}

impl From<ScheduleSettings> for own::ScheduleSpec {
    fn from(settings: ScheduleSettings) -> own::ScheduleSpec {
        own::ScheduleSpec {
            cron: settings.cron,
            every_seconds: settings.every_seconds,
            zone: settings.zone.unwrap_or_default(),
            jitter_seconds: settings.jitter_seconds.unwrap_or(0),
            first: settings.first_at.map(|time| time.0),
            last: settings.last_at.map(|time| time.0),
            overlap: settings
                .overlap
                .map_or(own::Overlap::FOR_NEW_SCHEDULES as i32, |it| it as i32),
            catch_up_seconds: settings.catch_up_seconds,
            orchestration: settings.orchestration,
            version: settings.version.filter(|version| !version.is_empty()),
            input: settings.input,
            tags: settings.tags,
        }
    }
}
