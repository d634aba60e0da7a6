//! The health of each activity, orchestration and entity name: the figures of the last hour, added up over all nodes.

mod trouble;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use durahub_engine::read;
use durahub_engine::read::EXCERPT_LENGTH;
use durahub_engine::state::{NamePattern, WorkLimit, WorkLimits};
use durahub_proto::peer::{ErrorGroup, NameFigures, NamesOf, RunSample};
use durahub_runtime::dispatch::reporting::names::figures::{self, first_minute};
use durahub_runtime::dispatch::reporting::time_series::SAMPLES;
use durahub_runtime::partition::state_machine::EngineView;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tonic::Status;
use utoipa::ToSchema;

use crate::model::{
    HeldInstances, HubView, InstanceStatus, ItemKind, MINUTE, Percentiles, Time, excerpt,
};

pub use durahub_runtime::dispatch::reporting::names::OTHER_NAMES;
use trouble::{Failing, Slowdown};

/// All pages share the names that need attention for this time, plus the time that the read has taken.
const LIFETIME: Duration = Duration::from_secs(1);

/// The names of a task hub. The nodes keep the figures of one hour in memory.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct HubHealth {
    /// The names that need attention come first, then those with the most failures, then the others by kind and name.
    pub names: Vec<NameHealth>,
    /// Beginning of the hour.
    pub since: Time,
    /// The last start of a node. Its earlier figures are missing.
    pub complete_since: Time,
    /// Nodes that have not answered, or that have an older version. Their figures are missing.
    pub missing_nodes: Vec<u64>,
}

/// The figures of one name. `runs` counts the attempts of an activity, the ended generations of an orchestration, or the operations
/// of an entity.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct NameHealth {
    pub kind: ItemKind,
    /// `(other)` stands for the names beyond the limit of a node.
    pub name: String,
    pub runs: u64,
    /// A cancellation and a termination are no failures.
    pub failed: u64,
    /// The durations of the successful attempts or generations. For an entity, those of its batches.
    pub duration: Option<Percentiles>,
    /// Work items that workers have now. For an orchestrator, its running instances.
    pub running: u64,
    /// Work items that wait for a worker or a limit. For an orchestrator, its pending and suspended instances.
    pub waiting: u64,
    pub is_paused: bool,
    pub failing: Option<Failing>,
    pub slowdown: Option<Slowdown>,
    pub last_error: Option<RunError>,
    /// The held instances by the type of their error, the most frequent first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub held: Vec<HeldInstances>,
    /// Only in the answer for one name: the last ten causes, the most frequent first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub causes: Vec<ErrorCause>,
    /// One point for each minute.
    #[serde(skip)]
    pub points: Vec<RunPoint>,
}

/// The beginning of the innermost error of a failure. The role viewer sees no message.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RunError {
    pub error_type: String,
    pub error_message: Option<String>,
    pub at: Time,
    pub instance_id: String,
}

/// Errors of one type whose messages differ only in numbers and ids.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ErrorCause {
    /// Number of the errors since `firstAt`, which can be more than an hour ago.
    pub count: u64,
    pub first_at: Time,
    pub last: RunError,
}

#[derive(Clone, Debug)]
pub struct RunPoint {
    pub start: Time,
    pub runs: u64,
    pub failed: u64,
    pub duration: Option<Percentiles>,
}

impl NameHealth {
    /// What a run of this kind is called.
    pub fn noun(&self) -> &'static str {
        ["instances", "attempts", "operations"][self.kind as usize]
    }

    /// Says what needs attention, such as `fails in 100 % of its attempts`, and since when.
    pub fn trouble(&self) -> Option<(String, Time)> {
        let failing = self.failing.map(|it| (it.text(self.noun()), it.since));
        failing.or_else(|| self.slowdown.map(|it| (it.text(), it.since)))
    }

    pub fn failed_share(&self) -> String {
        percent(self.failed, self.runs)
    }

    /// Whether this is the whole name of one kind of work. A long name may have been cut.
    pub fn is_exact(&self) -> bool {
        let is_short = self.name.chars().count() < EXCERPT_LENGTH;
        is_short && !["", OTHER_NAMES].contains(&self.name.as_str())
    }

    /// In a rule, `*` would stand for any text.
    pub fn can_have_own_rule(&self) -> bool {
        self.is_exact() && !self.name.contains('*')
    }

    /// Whether a limit or a handler for `pattern` applies to this name.
    pub fn matches(&self, pattern: &str) -> bool {
        NamePattern(pattern).matches(&self.name.to_lowercase())
    }

    /// A failing activity comes before a failing orchestration, because it is usually the cause.
    fn urgency(&self) -> impl Ord + use<> {
        let failing = self.failing.map(|it| (self.kind != ItemKind::Orchestrator, it.failed));
        (failing, self.slowdown.map(|it| it.p50_nanos - it.usual_p50_nanos), self.failed)
    }
}

impl HubView {
    /// Returns all names, or only one name with the causes of its errors. The case of a name does not matter.
    pub async fn health(&self, name: Option<&str>) -> Result<HubHealth, Status> {
        let name = name.map(|it| excerpt(it).to_lowercase());
        let mut active = self.active_orchestrations().await?;
        active.retain(|it| name.as_ref().is_none_or(|name| it.name.to_lowercase() == *name));
        let mut health = self.read_health(&NamesOf { name, has_open_items: true }, active).await;
        for held in self.held_instances().await {
            let is_meant = |it: &&mut NameHealth| {
                it.kind == ItemKind::Orchestrator
                    && it.name.to_lowercase() == held.name.to_lowercase()
            };
            if let Some(name) = health.names.iter_mut().find(is_meant) {
                name.held.push(held);
            }
        }
        health.names.sort_by_key(|it| it.held.is_empty() && it.failing.is_none());
        Ok(health)
    }

    /// Returns the names that fail or have become slow, without the messages of their errors.
    pub(crate) async fn troubled_names(&self) -> Result<Arc<Vec<NameHealth>>, Status> {
        let read = async {
            let (began, view) = (Instant::now(), HubView { shows_payloads: false, ..self.clone() });
            let mut names = view.read_health(&NamesOf::default(), Vec::new()).await.names;
            names.retain(|it| it.trouble().is_some());
            // The orchestrations usually fail because of this activity or entity, and their lines would only bury it.
            if names.iter().any(|it| it.failing.is_some() && it.kind != ItemKind::Orchestrator) {
                names.retain(|it| it.kind != ItemKind::Orchestrator);
            }
            Ok((names, LIFETIME + began.elapsed()))
        };
        self.shared().troubled_names.get(self.id, read).await
    }

    /// Returns the limits in this node's copy of the metadata. Needs no quorum.
    pub(crate) fn known_limits(&self) -> WorkLimits {
        let mut all = self.api.0.metadata.read_stale(|rows| read::work_limits(&EngineView(rows)));
        all.remove(&self.id).unwrap_or_default()
    }

    pub(crate) fn paused_limits(&self) -> Vec<WorkLimit> {
        self.known_limits().limits.into_iter().filter(|it| it.settings.is_paused()).collect()
    }

    async fn active_orchestrations(&self) -> Result<Vec<NameFigures>, Status> {
        let counts = self.counts().await?;
        let figures = |name: &str, counts: &crate::model::StatusCounts| NameFigures {
            kind: ItemKind::Orchestrator as u32,
            name: excerpt(name).to_owned(),
            running: counts.of(InstanceStatus::Running),
            waiting: counts.active() - counts.of(InstanceStatus::Running),
            ..Default::default()
        };
        let mut all: Vec<_> =
            counts.by_name.iter().map(|(name, counts)| figures(name, counts)).collect();
        let mut rest = figures(OTHER_NAMES, &counts.total);
        rest.running = rest.running.saturating_sub(all.iter().map(|it| it.running).sum());
        rest.waiting = rest.waiting.saturating_sub(all.iter().map(|it| it.waiting).sum());
        all.push(rest);
        all.retain(|it| it.running + it.waiting > 0);
        Ok(all)
    }

    async fn read_health(&self, request: &NamesOf, mut parts: Vec<NameFigures>) -> HubHealth {
        let reports = self.api.0.dispatch.leaders().name_reports(self.id, request).await;
        let (now, mut complete_since, mut missing_nodes) = (Time::now().0, Time(0), Vec::new());
        for (node, report) in reports {
            missing_nodes.extend(report.is_none().then_some(node));
            let report = report.unwrap_or_default();
            complete_since = complete_since.max(Time(report.started));
            parts.extend(report.names);
        }
        // The first part gives the spelling. It must not be that of a queue, which is in lower case.
        parts.sort_by(|a, b| a.name.cmp(&b.name));
        let mut sums = BTreeMap::new();
        for mut part in parts {
            figures::expire(&mut part, now);
            let empty =
                NameFigures { kind: part.kind, name: part.name.clone(), ..Default::default() };
            figures::add(sums.entry((part.kind, part.name.to_lowercase())).or_insert(empty), part);
        }
        let paused = self.paused_limits();
        let mut names: Vec<_> =
            sums.into_values().map(|it| self.name_health(it, request, now)).collect();
        names.retain(|it| it.runs + it.running + it.waiting > 0);
        names.iter_mut().for_each(|it| it.is_paused = is_paused(it, &paused));
        names.sort_by_key(|it| Reverse(it.urgency()));
        HubHealth { names, since: Time(first_minute(now)), complete_since, missing_nodes }
    }

    fn name_health(&self, figures: NameFigures, request: &NamesOf, now: i64) -> NameHealth {
        let (kind, whole) = (ItemKind::from_number(figures.kind), sum_of(&figures.samples));
        // An orchestration waits for people, and the batches of an entity vary in size.
        let has_usual_duration = kind == ItemKind::Activity && figures.name != OTHER_NAMES;
        NameHealth {
            kind,
            runs: whole.runs,
            failed: whole.failed,
            duration: Percentiles::of(&whole.durations),
            running: figures.running,
            waiting: figures.waiting,
            is_paused: false,
            failing: Failing::find(&figures, now),
            slowdown: if has_usual_duration { Slowdown::find(&figures, now) } else { None },
            last_error: figures.errors.first().map(|it| self.run_error(it)),
            held: Vec::new(),
            causes: if request.name.is_some() { self.causes(figures.errors) } else { Vec::new() },
            points: points_of(&figures.samples, now),
            name: figures.name,
        }
    }

    fn causes(&self, all: Vec<ErrorGroup>) -> Vec<ErrorCause> {
        // Without their messages, the groups of one type would look the same.
        let mut groups = Vec::new();
        for group in all {
            let pattern = self.visible(Some(&group.pattern)).unwrap_or_default();
            figures::add_error(&mut groups, ErrorGroup { pattern, ..group });
        }
        groups.sort_by_key(|it| Reverse(it.count));
        groups
            .iter()
            .map(|it| ErrorCause {
                count: it.count,
                first_at: Time(it.first),
                last: self.run_error(it),
            })
            .collect()
    }

    fn run_error(&self, group: &ErrorGroup) -> RunError {
        RunError {
            error_type: group.error_type.clone(),
            error_message: self.visible(Some(&group.message)),
            at: Time(group.last),
            instance_id: group.instance.clone(),
        }
    }
}

pub(crate) fn is_paused(name: &NameHealth, paused: &[WorkLimit]) -> bool {
    paused.iter().any(|it| {
        it.settings.kind_name() == name.kind.limit_name() && name.matches(&it.settings.name)
    })
}

fn points_of(samples: &[RunSample], now: i64) -> Vec<RunPoint> {
    let index = |time: i64| samples.partition_point(|it| it.start < time);
    let point = |minute: i64| {
        let start = first_minute(now) + minute * MINUTE;
        let RunSample { runs, failed, durations, .. } =
            sum_of(&samples[index(start)..index(start + MINUTE)]);
        RunPoint { start: Time(start), runs, failed, duration: Percentiles::of(&durations) }
    };
    (0..SAMPLES as i64).map(point).collect()
}

fn sum_of(samples: &[RunSample]) -> RunSample {
    let mut sum = RunSample::default();
    samples.iter().for_each(|sample| figures::add_runs(&mut sum, sample));
    sum
}

/// Only none is 0 %, and only all are 100 %.
fn percent(part: u64, whole: u64) -> String {
    match part * 100 / whole.max(1) {
        0 if part > 0 => "<1 %".to_owned(),
        percent => format!("{percent} %"),
    }
}
