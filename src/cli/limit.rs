//! `durahub hub limit`: shows and changes the limits of a task hub.

use std::str::FromStr;
use std::time::Duration;

use clap::{ArgGroup, Args};
use durahub_proto::ErrorReason;
use durahub_proto::own::task_hub_service_client::TaskHubServiceClient;
use durahub_proto::own::{self, WorkKind};
use serde_json::json;

use super::connect::{Output, ServerArgs};
use super::failure::{Failure, Reason};
use super::output;
use super::values::parse_duration;
use crate::input::choice;
use crate::input::duration::{self, milliseconds};

const EXAMPLES: &str = "Examples:
  durahub hub limit default --activity charge-card --concurrent 5 --per-second 10
  durahub hub limit default --orchestration 'import-*' --per-tag tenant --concurrent 1
  durahub hub limit default --activity charge-card --pause
  durahub hub limit default --activity send-mail --lease 2m
  durahub hub limit default --activity charge-card --timeout 2m
  durahub hub limit default --orchestration order --deadline 3d
  durahub hub limit default --entity chat --batch 1
  durahub hub limit default --activity charge-card --lift";

/// Arguments of `durahub hub limit`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
#[command(group(ArgGroup::new("target").args(["activity", "orchestration", "entity"]).requires("change")))]
#[command(group(ArgGroup::new("change").args(["concurrent", "per_second", "grace", "lease", "timeout", "deadline", "batch", "lift", "pause", "resume"]).multiple(true).requires("target")))]
pub(super) struct LimitArgs {
    /// Name of the task hub.
    hub: String,
    /// Limit the activities with this name. In a name, * stands for any text, and case does not matter.
    #[arg(long, value_name = "NAME")]
    activity: Option<String>,
    /// Limit the orchestrations with this name. An orchestration runs from its first turn to its end, even while it
    /// waits for a timer or a child.
    #[arg(long, value_name = "NAME")]
    orchestration: Option<String>,
    /// Limit the entities with this name. An entity runs while a worker executes a batch of its operations.
    #[arg(long, value_name = "NAME")]
    entity: Option<String>,
    /// Give each value of this tag its own limit. An activity also has the tags of its orchestration. All work without
    /// the tag shares one limit.
    #[arg(long, value_name = "TAG", requires = "target")]
    per_tag: Option<String>,
    /// How many may run at the same time. 0: none starts. off: any number.
    #[arg(long, value_name = "COUNT")]
    concurrent: Option<OrOff<u32>>,
    /// How many may start per second, such as 10 or 0.5. The starts are spread evenly. off: any number.
    #[arg(long, value_name = "RATE")]
    per_second: Option<OrOff<f64>>,
    /// How long an activity or entity batch still counts as running after its worker or its leader is lost. The server
    /// sends it again only after this time. Use more than its longest run time. off: the default of 30s.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration_or_off)]
    grace: Option<OrOff<Duration>>,
    /// Send an activity again if it has no result after this time, for example because a proxy has lost the result. Also
    /// applies to running activities. Use more than the longest run time. off: the setting limits.activity_lease applies.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration_or_off)]
    lease: Option<OrOff<Duration>>,
    /// Fail an attempt of an activity with DurahubTimeout if it has run for this time. The orchestrator's retry policy or
    /// error handler then decides. The run itself is not stopped. A timeout replaces a lease. off: no timeout.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration_or_off)]
    timeout: Option<OrOff<Duration>>,
    /// Cancel an orchestration this long after its planned start. A new or shorter deadline applies only to new instances.
    /// off: no deadline.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration_or_off)]
    deadline: Option<OrOff<Duration>>,
    /// How many operations of an entity a worker gets at once. Their answers return together, so use 1 for slow
    /// operations. off: 100.
    #[arg(long, value_name = "COUNT")]
    batch: Option<OrOff<u32>>,
    /// Remove the limit.
    #[arg(long, conflicts_with_all = ["concurrent", "per_second", "grace", "lease", "timeout", "deadline", "batch"])]
    lift: bool,
    /// Start no further work with this name. Running work continues. With --concurrent, that number applies after the
    /// resume. Without --pause, --concurrent ends a pause.
    #[arg(long, conflicts_with = "lift")]
    pause: bool,
    /// Let the work start again, with the numbers from before the pause.
    #[arg(long, conflicts_with_all = ["concurrent", "lift", "pause"])]
    resume: bool,
}

/// A number, or `None` for the word `off`.
#[derive(Clone, Copy, Debug)]
struct OrOff<T>(Option<T>);

impl<T: FromStr> FromStr for OrOff<T> {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<OrOff<T>, &'static str> {
        match text {
            _ if choice::is(text, "off") => Ok(OrOff(None)),
            _ => text.parse().map(Some).map(OrOff).map_err(|_| "write a number or off"),
        }
    }
}

fn parse_duration_or_off(text: &str) -> Result<OrOff<Duration>, String> {
    let time = (!choice::is(text, "off")).then(|| parse_duration(text)).transpose();
    time.map(OrOff).map_err(|_| "write a duration such as 2m, or off".to_owned())
}

impl LimitArgs {
    /// Returns the changed limit. `None` if the arguments only ask for the list.
    fn change(
        self,
        stored: &[own::LimitStatus],
        is_idempotent: bool,
    ) -> Result<Option<own::Limit>, Failure> {
        let (kind, name) = match (self.activity, self.orchestration, self.entity) {
            (Some(name), ..) => (WorkKind::Activity, name),
            (_, Some(name), _) => (WorkKind::Orchestrator, name),
            (.., Some(name)) => (WorkKind::Entity, name),
            _ => return Ok(None),
        };
        let per_tag = self.per_tag.unwrap_or_default();
        let target = own::Limit { kind: kind.into(), name, per_tag, ..Default::default() };
        let old = stored.iter().flat_map(|it| &it.limit).find(|it| it.has_same_target(&target));
        let mut limit = old.filter(|_| !self.lift).unwrap_or(&target).clone();
        limit.concurrent = self.concurrent.map_or(limit.concurrent, |count| count.0);
        limit.per_second = self.per_second.map_or(limit.per_second, |rate| rate.0);
        limit.grace_milliseconds =
            self.grace.map_or(limit.grace_milliseconds, |it| it.0.map(milliseconds));
        limit.lease_milliseconds =
            self.lease.map_or(limit.lease_milliseconds, |it| it.0.map(milliseconds));
        limit.timeout_milliseconds =
            self.timeout.map_or(limit.timeout_milliseconds, |it| it.0.map(milliseconds));
        limit.deadline_milliseconds =
            self.deadline.map_or(limit.deadline_milliseconds, |it| it.0.map(milliseconds));
        limit.batch = self.batch.map_or(limit.batch, |size| size.0);
        if limit.lease().is_some()
            && limit.timeout().is_some()
            && self.lease.or(self.timeout).is_some()
        {
            output::note("the lease has no effect while this name has a timeout");
        }
        if self.grace.is_some_and(|it| it.0.is_some()) && limit.deadline().is_some() {
            output::note("--grace does not apply to a deadline, whose grace is five minutes");
        }
        if self.pause || self.resume {
            limit = limit.with_pause(self.pause);
        }
        if old.is_some_and(own::Limit::is_paused) && self.concurrent.is_some() && !limit.is_paused()
        {
            let name = &limit.name;
            output::note(&format!(
                "the pause of {name} ends, so its work starts again; add --pause to keep a pause"
            ));
        }
        if old.is_none() && !limit.is_set() {
            let text = format!(
                "task hub {0} has no such limit, so nothing has changed; `durahub hub limit {0}` lists its limits",
                self.hub
            );
            let failure = Failure::new(Reason::Unchanged, text).because(ErrorReason::NotFound);
            return failure.unless(is_idempotent).map(|()| None);
        }
        Ok(Some(limit))
    }
}

/// Returns a flag whose value the server has not stored.
fn ignored_flag(sent: &own::Limit, stored: &own::Limit) -> Option<&'static str> {
    let flags = [
        ("--lease", sent.lease().is_some() && stored.lease().is_none()),
        ("--timeout", sent.timeout().is_some() && stored.timeout().is_none()),
        ("--deadline", sent.deadline().is_some() && stored.deadline().is_none()),
        ("--batch", sent.batch.is_some() && stored.batch.is_none()),
    ];
    flags.into_iter().find_map(|(flag, is_ignored)| is_ignored.then_some(flag))
}

/// Changes a limit if the arguments name one, and prints all limits.
pub(super) async fn run(server: &ServerArgs, args: LimitArgs) -> anyhow::Result<()> {
    let mut rpc = TaskHubServiceClient::new(server.connect(Some(&args.hub)).await?);
    let mut answer = rpc.list_limits(own::ListLimitsRequest {}).await.map_err(Failure::from)?;
    let removes_number = args.pause && args.concurrent.is_some_and(|it| it.0.is_none());
    if let Some(mut limit) = args.change(&answer.get_ref().limits, server.idempotent)? {
        if removes_number {
            // Without a number, the server would keep the old one.
            limit.resumes_with = Some(0);
        }
        answer = rpc.set_limit(limit.clone()).await.map_err(Failure::from)?;
        let mut stored = answer.get_ref().limits.iter().flat_map(|it| &it.limit);
        let stored = stored.find(|it| it.has_same_target(&limit)).cloned().unwrap_or_default();
        if let Some(flag) = ignored_flag(&limit, &stored) {
            let text =
                format!("this server is too old for {flag} and has ignored it; upgrade the server");
            return Err(Failure::new(Reason::Refused, text)
                .because(ErrorReason::NotSupported)
                .into());
        }
    }
    let limits = answer.into_inner().limits;
    limits.iter().filter(|it| !it.warning.is_empty()).for_each(|it| output::note(&it.warning));
    let limits = limits.into_iter();
    let limits: Vec<_> =
        limits.map(|it| (it.limit.unwrap_or_default(), it.running, it.waiting)).collect();
    if server.output == Output::Json {
        let limits = limits.iter().map(|(limit, running, waiting)| {
            json!({
                "kind": limit.kind_name(),
                "name": limit.name,
                "perTag": Some(&limit.per_tag).filter(|tag| !tag.is_empty()),
                "concurrent": limit.concurrent,
                "perSecond": limit.per_second,
                "grace": humantime::format_duration(limit.grace()).to_string(),
                "lease": limit.lease().map(|it| humantime::format_duration(it).to_string()),
                "timeout": limit.timeout().map(|it| humantime::format_duration(it).to_string()),
                "deadline": limit.deadline().map(|it| humantime::format_duration(it).to_string()),
                "batch": limit.batch,
                "running": limit.concurrent.map(|_| running),
                "waiting": waiting,
                "isPaused": limit.is_paused(),
                "resumesWith": limit.resumes_with,
            })
        });
        return output::print_json(&json!({ "limits": limits.collect::<Vec<_>>() }));
    }
    let head = [
        "KIND",
        "NAME",
        "PER TAG",
        "CONCURRENT",
        "PER SECOND",
        "GRACE",
        "RUNNING",
        "LEASE",
        "TIMEOUT",
        "DEADLINE",
        "BATCH",
        "WAITING",
    ];
    output::print(&output::list(head, &limits, |(limit, running, waiting)| {
        let has_grace = limit.concurrent.is_some() && limit.kind() != WorkKind::Orchestrator;
        [
            Some(limit.kind_name().to_owned()),
            Some(output::escape_controls(&limit.name)),
            Some(output::escape_controls(&limit.per_tag)).filter(|tag| !tag.is_empty()),
            match limit.resumes_with.filter(|count| *count > 0) {
                _ if !limit.is_paused() => limit.concurrent.map(|count| count.to_string()),
                Some(count) => Some(format!("paused({count})")),
                None => Some("paused".to_owned()),
            },
            limit.per_second.map(|rate| rate.to_string()),
            has_grace.then(|| duration::format(limit.grace())),
            limit.concurrent.map(|_| running.to_string()),
            limit.lease().map(duration::format),
            limit.timeout().map(duration::format),
            limit.deadline().map(duration::format),
            limit.batch.map(|size| size.to_string()),
            Some(waiting.to_string()),
        ]
        .map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
    }))
}
