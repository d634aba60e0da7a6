//! `durahub instance repair`: shows the plan for a family, and makes passes until no handler has to finish first.

use std::time::Duration;

use clap::Args;
use durahub_proto::own::repair_service_client::RepairServiceClient;
use durahub_proto::{ErrorReason, own};
use serde_json::json;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::{ActionArgs, Reconnect, Timeout};
use crate::api::actions::FamilyOptions;
use crate::api::model::{RepairGroup, RepairReport, Treatment};
use crate::cli::connect::{Connection, Output, ServerArgs};
use crate::cli::failure::{Failure, Reason};
use crate::cli::json::{self, parse};
use crate::cli::{confirm, output};
use crate::telemetry::logs;

/// Each pass that repairs a child writes its parent's history anew. So the pause between two passes doubles.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(8);

/// A row of the table names this many instances.
const NAMED_INSTANCES: usize = 3;

#[derive(Args, Debug)]
pub(in crate::cli) struct RepairArgs {
    #[command(flatten)]
    pub(super) action: ActionArgs<FamilyOptions>,
    /// Only show what would happen.
    #[arg(long)]
    pub(super) dry_run: bool,
    /// At a terminal, do not ask, even if a side effect runs again.
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,
    /// Make one pass, and do not wait for handlers.
    #[arg(long, conflicts_with_all = ["dry_run", "timeout"])]
    no_wait: bool,
    #[command(flatten)]
    wait: Timeout,
}

pub(super) async fn run(
    connection: Connection,
    server: &ServerArgs,
    args: RepairArgs,
) -> anyhow::Result<()> {
    let RepairArgs { action: ActionArgs { id, mut options }, dry_run, yes, no_wait, wait } = args;
    let mut client = RepairServiceClient::new(connection);
    let request = |options: &FamilyOptions| own::RepairInstanceRequest {
        instance_id: id.clone(),
        json: json!(options).to_string(),
    };
    let preview: RepairReport = parse(client.plan_repair(request(&options)).await)?;
    let is_idle = preview.changes == 0 && !preview.is_waiting;
    if dry_run {
        return print(&preview, server.output);
    }
    if is_idle {
        if !preview.groups.is_empty() || server.output == Output::Json {
            print(&preview, server.output)?;
        }
        return Ok(explain_idle(&preview, server.idempotent)?);
    }
    logs::print_error(&format!("The plan:\n{}", report_text(&preview)));
    if !yes && !preview.repeats.is_empty() && confirm::has_terminal() {
        confirm::ask(&format!("Repair {}?", output::escape_controls(&id)), "repair")?;
    }
    options.attempt = Some(preview.attempt);
    let time_limit = if no_wait { Some(Duration::ZERO) } else { wait.timeout };
    let (mut result, is_complete) = make_passes(client, request(&options), time_limit).await?;
    if server.output == Output::Table {
        result.warnings.retain(|it| !preview.warnings.contains(it));
    }
    output::progress("The result:");
    print(&result, server.output)?;
    if result.is_waiting && !no_wait {
        let text = "the handlers have not finished within --timeout; the same command continues";
        return Err(Failure::new(Reason::TimedOut, text).into());
    }
    if is_complete && result.changes == 0 && !result.is_waiting && !result.groups.is_empty() {
        return Ok(explain_idle(&result, server.idempotent)?);
    }
    Ok(())
}

/// Returns what all passes have done and what the last one has left, and whether the answers of all passes have arrived.
async fn make_passes(
    mut client: RepairServiceClient<Connection>,
    request: own::RepairInstanceRequest,
    time_limit: Option<Duration>,
) -> anyhow::Result<(RepairReport, bool)> {
    let (began, mut pause, mut reconnect) = (Instant::now(), FIRST_PAUSE, Reconnect::default());
    let (mut done, mut shown) = (Vec::<RepairGroup>::new(), String::new());
    let mut is_complete = true;
    loop {
        let time_left =
            || time_limit.map_or(Duration::MAX, |it| it.saturating_sub(began.elapsed()));
        let mut pass: RepairReport = match client.repair_instance(request.clone()).await {
            Err(status) if !time_left().is_zero() => {
                reconnect.wait_after(as_interruption(status)).await?;
                is_complete = false;
                continue;
            }
            answer => parse(answer)?,
        };
        let summary = pass.summary();
        for group in pass.groups.extract_if(.., |it| it.treatment.is_change()) {
            add(&mut done, group);
        }
        if !pass.is_waiting || time_left().is_zero() {
            done.sort_by_key(|it| it.treatment);
            let changes = done.iter().map(|it| it.count).sum();
            let groups = [done, pass.groups].concat();
            return Ok((
                RepairReport { groups, changes, repeats: Vec::new(), steps: Vec::new(), ..pass },
                is_complete,
            ));
        }
        if summary != shown {
            output::progress(&summary);
            shown = summary;
        }
        tokio::time::sleep(pause.min(time_left())).await;
        pause = PAUSE_MAX.min(pause * 2);
    }
}

/// The passes of one attempt try each instance once, so even a pass with an unknown outcome can be repeated.
fn as_interruption(status: Status) -> Status {
    match status.code() {
        Code::Unknown | Code::DeadlineExceeded => Status::unavailable(status.message()),
        _ => status,
    }
}

/// A parent goes on in several passes, but counts once.
fn add(done: &mut Vec<RepairGroup>, mut group: RepairGroup) {
    let Some(known) = done.iter_mut().find(|it| it.treatment == group.treatment) else {
        return done.push(group);
    };
    let repeated = group.instance_ids.extract_if(.., |id| known.instance_ids.contains(id)).count();
    known.count += group.count - repeated as u32;
    known.instance_ids.extend(group.instance_ids);
    known.text = known.treatment.text(known.count).to_owned();
}

fn explain_idle(preview: &RepairReport, is_idempotent: bool) -> Result<(), Failure> {
    if preview.groups.is_empty() {
        let text = format!(
            "nothing has changed: neither the instance nor a child that it awaits needs a repair{}",
            preview
                .waits_for
                .as_ref()
                .map(|it| format!(". {}", output::escape_controls(it)))
                .unwrap_or_default()
        );
        return Failure::new(Reason::Unchanged, text).unless(is_idempotent);
    }
    let advice = if preview.has(Treatment::IsUndone) {
        "; add --start-over"
    } else if preview.has(Treatment::Stays) {
        "; if one was terminated by mistake, use `durahub instance reset --to-end` with its id"
    } else {
        ""
    };
    let text = format!("nothing has changed: {}{advice}", preview.summary());
    Err(Failure::new(Reason::Refused, text).because(ErrorReason::RepairRefused))
}

fn print(report: &RepairReport, output: Output) -> anyhow::Result<()> {
    match output {
        Output::Json => json::print(report),
        Output::Table if report.groups.is_empty() => {
            let wait = report.waits_for.iter().map(|it| output::escape_controls(it) + "\n");
            output::print(&format!("Nothing is left to repair.\n{}", String::from_iter(wait)))
        }
        Output::Table => output::print(&report_text(report)),
    }
}

/// The repeated side effects, the table, the other effects, and then the warnings.
pub(in crate::cli) fn report_text(report: &RepairReport) -> String {
    let mut text = String::new();
    for repeat in &report.repeats {
        text += &format!("REPEATS: {}.\n", output::escape_controls(repeat));
    }
    let width = report.groups.iter().map(|it| it.count.to_string().len()).max().unwrap_or(0);
    for RepairGroup { count, text: words, instance_ids, treatment, .. } in &report.groups {
        let named = instance_ids[..instance_ids.len().min(NAMED_INSTANCES)].join(", ");
        let more = if *count as usize > NAMED_INSTANCES { ", …" } else { "" };
        let option = if *treatment == Treatment::IsUndone { " with --start-over" } else { "" };
        text +=
            &output::escape_controls(&format!("{count:width$} {words}{option} ({named}{more})"));
        text.push('\n');
    }
    for note in report.notes() {
        text += &format!("{}\n", output::escape_controls(&note));
    }
    for warning in &report.warnings {
        text += &format!("Warning: {}.\n", output::escape_controls(warning));
    }
    text
}
