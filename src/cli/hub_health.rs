//! `durahub hub health`: the runs, failures and durations of each name.

use clap::Args;
use durahub_api::model::{HubHealth, NameHealth, RunError, short_error_type};
use durahub_base::clock::duration;

use super::connect::{Output, ServerArgs};
use super::hub_name::HubFlag;
use super::{json, output};

#[derive(Args, Debug)]
pub(crate) struct HealthArgs {
    /// Name of the task hub. Default: default.
    #[arg(value_name = "NAME")]
    hub: Option<String>,
    /// Show only this activity, orchestration or entity, with the causes of its errors.
    #[arg(long, value_name = "NAME")]
    only: Option<String>,
}

pub(crate) async fn run(
    server: &ServerArgs,
    flag: &HubFlag,
    args: HealthArgs,
) -> anyhow::Result<()> {
    let rest = server.open(&flag.select_or_default(server, args.hub)?).await?;
    let health: HubHealth =
        rest.get(&["health"]).with("only", args.only.as_deref().unwrap_or_default()).read().await?;
    if server.output == Output::Json {
        return json::print(&health);
    }
    for node in &health.missing_nodes {
        output::note(&format!(
            "the figures of node {node} are missing, because it does not answer or has an older version"
        ));
    }
    let since = output::time(health.since.max(health.complete_since));
    if health.names.is_empty() {
        let subject = args.only.map_or_else(
            || "nothing".to_owned(),
            |it| format!("nothing with the name {}", output::escape_controls(&it)),
        );
        return output::print(&format!("{subject} has run since {since}\n"));
    }
    let notes: String = health.names.iter().map(notes).collect();
    output::print(&format!(
        "{}the figures are complete since {since}\n{notes}",
        table(&health.names)
    ))
}

fn table(names: &[NameHealth]) -> String {
    let head = [
        "NAME",
        "KIND",
        "RUNS",
        "FAILED",
        "SHARE",
        "P50",
        "P95",
        "RUNNING",
        "WAITING",
        "LAST ERROR",
    ];
    output::list(head, names, |it| {
        let time = |nanos: Option<i64>| nanos.map_or_else(|| "-".to_owned(), duration);
        [
            output::escape_controls(&it.name),
            it.kind.limit_name().to_owned(),
            it.runs.to_string(),
            it.failed.to_string(),
            it.failed_share(),
            time(it.duration.map(|it| it.p50_nanos)),
            time(it.duration.map(|it| it.p95_nanos)),
            it.running.to_string(),
            it.waiting.to_string(),
            output::first_line(&last_error(it)),
        ]
    })
}

/// A hold still lasts, so it is newer than each failure.
fn last_error(health: &NameHealth) -> String {
    match health.held.first() {
        Some(held) => format!("{} held by {}", held.count, held.error_type),
        None => health.last_error.as_ref().map(error_text).unwrap_or_default(),
    }
}

fn notes(health: &NameHealth) -> String {
    let (name, mut text) = (output::escape_controls(&health.name), String::new());
    if let Some((trouble, since)) = health.trouble() {
        text += &format!("{name} {trouble} since {}\n", output::time(since));
    }
    for held in &health.held {
        text += &output::escape_controls(&format!(
            "{}: {} held by {}, such as {}; {}: {}",
            health.name,
            held.count,
            held.error_type,
            held.instance_id,
            held.remedy(),
            held.error_message.as_deref().unwrap_or_default()
        ));
        text.push('\n');
    }
    if health.is_paused {
        text += &format!("{name} is paused\n");
    }
    let head = ["COUNT", "FIRST", "LAST", "LAST INSTANCE", "ERROR"];
    text + &output::further_list(head, &health.causes, |it| {
        [
            it.count.to_string(),
            output::time(it.first_at),
            output::time(it.last.at),
            output::escape_controls(&it.last.instance_id),
            output::escape_controls(&error_text(&it.last)),
        ]
    })
}

fn error_text(error: &RunError) -> String {
    format!(
        "{}: {}",
        short_error_type(&error.error_type),
        error.error_message.as_deref().unwrap_or_default()
    )
}
