//! `durahub hub limit`: pauses and resumes work, and shows how much waits for the limits of a task hub.

use clap::{ArgGroup, Args};
use durahub_api::model::{Items, Limit};
use durahub_base::input::duration;
use durahub_proto::ErrorReason;
use durahub_proto::own::{self, WorkKind};
use durahub_runtime::policy::limit_options::{
    NEVER, list_text, retry_time_text, time_or_never_text,
};
use serde_json::json;

use super::connect::{Output, ServerArgs};
use super::failure::{Failure, Reason};
use super::hub_name::HubFlag;
use super::output;

const EXAMPLES: &str = "Examples:
  durahub hub limit default
  durahub hub limit default --activity charge-card --pause
  durahub hub limit default --activity charge-card --resume";

/// Arguments of `durahub hub limit`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
#[command(group(ArgGroup::new("target").args(["activity", "orchestration", "entity"]).requires("change")))]
#[command(group(ArgGroup::new("change").args(["pause", "resume"]).requires("target")))]
pub(crate) struct LimitArgs {
    /// Name of the task hub.
    hub: Option<String>,
    /// The activities with this name. In a name, * stands for any text, and case does not matter.
    #[arg(long, value_name = "NAME")]
    activity: Option<String>,
    /// The orchestrations with this name.
    #[arg(long, value_name = "NAME")]
    orchestration: Option<String>,
    /// The entities with this name.
    #[arg(long, value_name = "NAME")]
    entity: Option<String>,
    /// Choose the limit that this name has for each value of this tag.
    #[arg(long, value_name = "TAG", requires = "target")]
    per_tag: Option<String>,
    /// Start no further work with this name. Running work continues. Only --resume ends a pause.
    #[arg(long)]
    pause: bool,
    /// Let the work start again, with the numbers of its rule.
    #[arg(long)]
    resume: bool,
}

impl LimitArgs {
    /// The kind and the name of the work. `None` if the arguments only ask for the list.
    fn target(&self) -> Option<(&str, &str)> {
        let names = [
            ("activity", &self.activity),
            ("orchestration", &self.orchestration),
            ("entity", &self.entity),
        ];
        names.into_iter().find_map(|(kind, name)| Some((kind, name.as_deref()?)))
    }
}

/// Pauses or resumes work if the arguments name some, and prints all limits.
pub(crate) async fn run(
    server: &ServerArgs,
    flag: &HubFlag,
    args: LimitArgs,
) -> anyhow::Result<()> {
    let hub = flag.select(server, args.hub.clone())?;
    let (rest, mut warnings) = (server.rest(&["hubs", &hub]).await?, Vec::new());
    if let Some((kind, name)) = args.target() {
        let call = rest.post(&["limits", kind, name, if args.pause { "pause" } else { "resume" }]);
        match call.with("perTag", args.per_tag.as_deref().unwrap_or_default()).run().await {
            Err(failure) if failure.error_reason == Some(ErrorReason::NotFound) => {
                let text = format!(
                    "task hub {hub} has no such limit, so nothing has changed; `durahub hub limit {hub}` lists its limits"
                );
                let failure = Failure::new(Reason::Unchanged, text).because(ErrorReason::NotFound);
                failure.unless(server.idempotent)?;
            }
            response => warnings = response?.warnings,
        }
    }
    let Items::<Limit> { items, .. } = rest.get(&["limits"]).read().await?;
    let is_new = |text: &&String| !warnings.iter().any(|it| it.contains(*text));
    items.iter().flat_map(|it| &it.warning).filter(is_new).for_each(|it| output::note(it));
    let limits = Vec::from_iter(items.iter().map(|it| (it.stored(), it.running, it.waiting)));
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
                "running": running,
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
            running.map(|count| count.to_string()),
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
    output::further_list(["ORCHESTRATION", "ONCE"], &rules, |(name, is_once)| {
        [output::escape_controls(name), if *is_once { "yes" } else { "no" }.to_owned()]
    })
}

/// The rules for retries have a table of their own, because their errors can be long texts.
fn retry_table<'a>(limits: impl Iterator<Item = &'a own::Limit>) -> String {
    let rules: Vec<_> = limits.filter(|it| it.has_retry_option()).collect();
    output::further_list(["ACTIVITY", "RETRY FOR", "RETRY EXCEPT"], &rules, |limit| {
        let time = limit.retry_for_milliseconds.map(retry_time_text);
        [Some(limit.name.clone()), time, list_text(&limit.retry_except)]
            .map(|cell| output::escape_controls(cell.as_deref().unwrap_or("-")))
    })
}
