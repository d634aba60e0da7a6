//! `durahub hub limit`: shows and changes the limits of a task hub.

use std::collections::BTreeMap;

use clap::{Arg, ArgGroup, ArgMatches, Args, FromArgMatches};
use durahub_proto::own::task_hub_service_client::TaskHubServiceClient;
use durahub_proto::own::{self, WorkKind};
use durahub_proto::{ErrorReason, KEEPS_PAUSE_HEADER};
use serde_json::json;

use super::connect::{Output, ServerArgs};
use super::failure::{Failure, Reason};
use super::hub_name::HubFlag;
use super::output;
use crate::input::{choice, duration};
use crate::policy::limit_options::{
    LIMIT_OPTIONS, NEVER, OFF, lift_notes, list_text, retry_time_text, time_or_never_text,
};

const EXAMPLES: &str = "Examples:
  durahub hub limit default --activity charge-card --concurrent 5 --per-second 10
  durahub hub limit default --orchestration 'import-*' --per-tag tenant --concurrent 1
  durahub hub limit default --activity charge-card --pause
  durahub hub limit default --activity send-mail --lease 2m
  durahub hub limit default --activity charge-card --timeout 2m
  durahub hub limit default --activity '*' --retry-for 1d
  durahub hub limit default --activity charge-card --retry-except CardDeclined
  durahub hub limit default --orchestration order --deadline 3d
  durahub hub limit default --orchestration payout --once yes
  durahub hub limit default --entity chat --batch 1
  durahub hub limit default --activity charge-card --lift";

/// Arguments of `durahub hub limit`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
#[command(group(ArgGroup::new("target").args(["activity", "orchestration", "entity"]).requires("change")))]
#[command(group(ArgGroup::new("change").args(option_names()).args(["lift", "pause", "resume"]).multiple(true).requires("target")))]
pub(super) struct LimitArgs {
    /// Name of the task hub.
    hub: Option<String>,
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
    #[command(flatten)]
    options: OptionArgs,
    /// Remove all options of the limit, except `--once yes` and a pause.
    #[arg(long, conflicts_with_all = option_names())]
    lift: bool,
    /// Start no further work with this name. Running work continues. Only --resume ends a pause, and other options
    /// apply after it.
    #[arg(long, conflicts_with = "lift")]
    pause: bool,
    /// Let the work start again, with the numbers from before the pause.
    #[arg(long, conflicts_with = "pause")]
    resume: bool,
}

/// One flag for each option of a limit. The map has the typed values.
#[derive(Clone, Debug)]
struct OptionArgs(BTreeMap<&'static str, String>);

impl OptionArgs {
    fn is_off(&self, flag: &str) -> bool {
        self.0.get(flag).is_some_and(|text| choice::is(text, OFF))
    }
}

fn option_names() -> impl Iterator<Item = &'static str> {
    LIMIT_OPTIONS.iter().map(|it| it.name)
}

impl Args for OptionArgs {
    fn augment_args(command: clap::Command) -> clap::Command {
        command.args(LIMIT_OPTIONS.iter().map(|option| {
            let check = |text: &str| {
                duration::warning(text).inspect(|warning| output::note(warning));
                (option.set)(&mut own::Limit::default(), text).map(|()| text.to_owned())
            };
            let flag = Arg::new(option.name).long(option.name).help(option.help());
            flag.value_name(option.value_name).value_parser(check)
        }))
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for OptionArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let value = |name| Some((name, matches.get_one::<String>(name)?.clone()));
        Ok(Self(option_names().filter_map(value).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|new| self.0.extend(new.0))
    }
}

impl LimitArgs {
    /// Returns the changed limit. `None` if the arguments only ask for the list.
    fn change(
        self,
        hub: &str,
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
        let stays_paused = old.is_some_and(own::Limit::is_paused) && !self.resume;
        let mut limit = old.unwrap_or(&target).clone().with_pause(false);
        if self.lift {
            let notes = lift_notes(&limit.clone().with_pause(stays_paused));
            notes.iter().for_each(|note| output::note(note));
            limit = limit.lifted();
        }
        for option in LIMIT_OPTIONS {
            if let Some(text) = self.options.0.get(option.name) {
                (option.set)(&mut limit, text)
                    .map_err(|remedy| Failure::new(Reason::Usage, remedy))?;
            }
        }
        let has = |flag| self.options.0.contains_key(flag);
        let has_timeout = limit.timeout_milliseconds.is_some_and(|it| it != own::Limit::NEVER);
        if limit.lease().is_some() && has_timeout && (has("lease") || has("timeout")) {
            output::note("the lease has no effect while this name has a timeout");
        }
        if has("grace") && !self.options.is_off("grace") && limit.deadline().is_some() {
            output::note("--grace does not apply to a deadline, whose grace is five minutes");
        }
        note_inherited(&target, &self.options, stored);
        if self.pause || stays_paused {
            limit = limit.with_pause(true);
            if self.lift || self.options.is_off("concurrent") {
                // Without a number, the server would keep the old one.
                limit.resumes_with = Some(0);
            }
        }
        if stays_paused && !self.pause && !self.lift {
            output::note(&format!("{} stays paused; --resume ends the pause", limit.name));
        }
        if old.is_none() && !limit.is_set() {
            let text = format!(
                "task hub {hub} has no such limit, so nothing has changed; `durahub hub limit {hub}` lists its limits"
            );
            let failure = Failure::new(Reason::Unchanged, text).because(ErrorReason::NotFound);
            return failure.unless(is_idempotent).map(|()| None);
        }
        Ok(Some(limit))
    }
}

/// Says so if a name has lost its own timeout, deadline or retries, but a pattern gives it one.
fn note_inherited(target: &own::Limit, options: &OptionArgs, stored: &[own::LimitStatus]) {
    for option in
        LIMIT_OPTIONS.iter().filter(|it| matches!(it.name, "timeout" | "deadline" | "retry-for"))
    {
        let inherited = option.inherited(target, stored.iter().flat_map(|it| &it.limit));
        if let Some((pattern, time)) =
            inherited.filter(|(_, time)| options.is_off(option.name) && time != NEVER)
        {
            let flag = option.name;
            output::note(&format!(
                "the {flag} of {pattern} applies, which is {time}; for none at all, use --{flag} never"
            ));
        }
    }
}

/// Changes a limit if the arguments name one, and prints all limits.
pub(super) async fn run(
    server: &ServerArgs,
    flag: &HubFlag,
    args: LimitArgs,
) -> anyhow::Result<()> {
    let hub = flag.select(server, args.hub.clone())?;
    let mut rpc = TaskHubServiceClient::new(server.connect(Some(&hub)).await?);
    let mut answer = rpc.list_limits(own::ListLimitsRequest {}).await.map_err(Failure::from)?;
    let resumes = args.resume;
    if let Some(limit) = args.change(&hub, &answer.get_ref().limits, server.idempotent)? {
        let mut request = tonic::Request::new(limit);
        if !resumes {
            request.metadata_mut().insert(KEEPS_PAUSE_HEADER, 1.into());
        }
        answer = rpc.set_limit(request).await.map_err(Failure::from)?;
    }
    let limits = answer.into_inner().limits;
    limits.iter().filter(|it| !it.warning.is_empty()).for_each(|it| output::note(&it.warning));
    let limits = limits.into_iter();
    let limits: Vec<_> =
        limits.map(|it| (it.limit.unwrap_or_default(), it.running, it.waiting)).collect();
    if server.output == Output::Json {
        let time_or_never = |time: std::time::Duration| match time.is_zero() {
            true => NEVER.to_owned(),
            false => humantime::format_duration(time).to_string(),
        };
        let limits = limits.iter().map(|(limit, running, waiting)| {
            json!({
                "kind": limit.kind_name(),
                "name": limit.name,
                "perTag": Some(&limit.per_tag).filter(|tag| !tag.is_empty()),
                "concurrent": limit.concurrent,
                "perSecond": limit.per_second,
                "grace": humantime::format_duration(limit.grace()).to_string(),
                "lease": limit.lease().map(|it| humantime::format_duration(it).to_string()),
                "timeout": limit.timeout().map(time_or_never),
                "deadline": limit.deadline().map(time_or_never),
                "retryFor": limit.retry_for_milliseconds.map(retry_time_text),
                "retryExcept": limit.retry_except,
                "once": limit.once,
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
    let table = output::list(head, &limits, |(limit, running, waiting)| {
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
            limit.timeout_milliseconds.map(time_or_never_text),
            limit.deadline_milliseconds.map(time_or_never_text),
            limit.batch.map(|size| size.to_string()),
            Some(waiting.to_string()),
        ]
        .map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
    });
    let all = || limits.iter().map(|(limit, ..)| limit);
    output::print(&(table + &retry_table(all()) + &once_table(all())))
}

fn once_table<'a>(limits: impl Iterator<Item = &'a own::Limit>) -> String {
    let rules: Vec<_> = limits.filter_map(|it| Some((&it.name, it.once?))).collect();
    if rules.is_empty() {
        return String::new();
    }
    let table = output::list(["ORCHESTRATION", "ONCE"], &rules, |(name, is_once)| {
        [output::escape_controls(name), if *is_once { "yes" } else { "no" }.to_owned()]
    });
    format!("\n{table}")
}

/// The rules for retries have a table of their own, because their errors can be long texts.
fn retry_table<'a>(limits: impl Iterator<Item = &'a own::Limit>) -> String {
    let rules: Vec<_> = limits.filter(|it| it.has_retry_option()).collect();
    if rules.is_empty() {
        return String::new();
    }
    let table = output::list(["ACTIVITY", "RETRY FOR", "RETRY EXCEPT"], &rules, |limit| {
        let time = limit.retry_for_milliseconds.map(retry_time_text);
        [Some(limit.name.clone()), time, list_text(&limit.retry_except)]
            .map(|cell| output::escape_controls(cell.as_deref().unwrap_or("-")))
    });
    format!("\n{table}")
}
