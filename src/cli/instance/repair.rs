//! `durahub instance repair`: shows the plan for a family, and makes passes until no handler has to finish first.

use std::time::Duration;

use clap::Args;
use durahub_api::actions::FamilyOptions;
use durahub_api::model::{RepairGroup, RepairPreview, Treatment};
use durahub_base::telemetry::logs;
use durahub_proto::{ErrorReason, Text};
use futures::{StreamExt as _, stream};
use tokio::time::Instant;

use super::preview::{preview_text, print};
use super::read::get_state;
use super::{ActionArgs, ORCHESTRATIONS, Timeout};
use crate::connect::{Output, ServerArgs};
use crate::failure::{Failure, Reason};
use crate::reconnect::Reconnect;
use crate::rest::{Rest, RestCall};
use crate::{confirm, output};

/// Each pass that repairs a child rewrites its parent's history. So the pause between two passes doubles.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(8);

/// Number of the instances that the command reads at the same time.
const READS_AT_ONCE: usize = 16;

const NOTHING: &str = "Nothing is left to repair.";

#[derive(Args, Debug)]
pub struct RepairArgs {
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

pub(super) async fn run(rest: &Rest, server: &ServerArgs, args: RepairArgs) -> anyhow::Result<()> {
    let RepairArgs { action: ActionArgs { id, mut options }, dry_run, yes, no_wait, wait } = args;
    let path = [ORCHESTRATIONS, &id, "repair"];
    let plan = rest.get(&path).with("startOver", options.start_over);
    let plan =
        plan.with("repeatFailed", options.repeat_failed).with("shiftTimers", options.shift_timers);
    let preview: RepairPreview = plan.read().await?;
    let is_idle = preview.changes == 0 && !preview.is_waiting;
    if dry_run {
        return print(&preview, server.output, NOTHING);
    }
    if is_idle {
        if !preview.groups.is_empty() || server.output == Output::Json {
            print(&preview, server.output, NOTHING)?;
        }
        return Ok(explain_idle(&preview, server.idempotent)?);
    }
    logs::print_error(&format!("The plan:\n{}", preview_text(&preview)));
    if !yes && !preview.repeats.is_empty() && confirm::has_terminal() {
        confirm::ask(&format!("Repair {}?", output::escape_controls(&id)), "repair")?;
    }
    options.attempt = Some(preview.attempt.clone());
    let time_limit = if no_wait { Some(Duration::ZERO) } else { wait.timeout };
    // A waiting parent starts its children over by itself, so no pass reports them. But each of them gets a new execution id.
    let mut awaited =
        preview.groups.iter().filter(|it| it.treatment == Treatment::StartsOverAfterCompensation);
    let awaited = awaited.next().map_or(&[][..], |it| &it.instance_ids);
    let before = executions(rest, awaited).await;
    let (mut result, is_complete) = make_passes(rest.post(&path).body(options), time_limit).await?;
    let changes = awaited.iter().zip(before).zip(executions(rest, awaited).await);
    let started = changes.filter(|((_, old), new)| old.is_some() && new.is_some() && old != new);
    let started = started.map(|((id, _), _)| id.clone()).collect();
    add(&mut result.groups, Treatment::StartsOver, started, 0);
    result.changes =
        result.groups.iter().filter(|it| it.treatment.is_change()).map(|it| it.count).sum();
    if server.output == Output::Table {
        result.warnings.retain(|it| !preview.warnings.contains(it));
    }
    output::progress("The result:");
    print(&result, server.output, NOTHING)?;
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
    call: RestCall,
    time_limit: Option<Duration>,
) -> anyhow::Result<(RepairPreview, bool)> {
    // The passes of one attempt try each instance once, so even a pass with an unknown outcome can be repeated.
    let mut reconnect = Reconnect::for_repeatable_call();
    let (began, mut pause) = (Instant::now(), FIRST_PAUSE);
    let (mut done, mut shown) = (Vec::<RepairGroup>::new(), String::new());
    let mut is_complete = true;
    loop {
        let time_left =
            || time_limit.map_or(Duration::MAX, |it| it.saturating_sub(began.elapsed()));
        let mut pass: RepairPreview = match call.clone().read().await {
            Err(failure) if !time_left().is_zero() => {
                reconnect.wait_after(failure).await?;
                is_complete = false;
                continue;
            }
            answer => answer?,
        };
        let summary = pass.summary();
        for group in pass.groups.extract_if(.., |it| it.treatment.is_change()) {
            let unnamed = group.count - group.instance_ids.len() as u32;
            add(&mut done, group.treatment, group.instance_ids, unnamed);
        }
        if !pass.is_waiting || time_left().is_zero() {
            pass.groups.splice(..0, done);
            (pass.repeats, pass.steps) = Default::default();
            return Ok((pass, is_complete));
        }
        if summary != shown {
            output::progress(&summary);
            shown = summary;
        }
        tokio::time::sleep(pause.min(time_left())).await;
        pause = PAUSE_MAX.min(pause * 2);
    }
}

/// Adds instances to their group, and `unnamed` further ones. A parent goes on in several passes, but counts once.
fn add(
    groups: &mut Vec<RepairGroup>,
    treatment: Treatment,
    mut ids: Vec<String>,
    mut unnamed: u32,
) {
    let place = groups.partition_point(|it| it.treatment < treatment);
    if groups.get(place).is_some_and(|it| it.treatment == treatment) {
        let known = groups.remove(place);
        unnamed += known.count - known.instance_ids.len() as u32;
        ids.retain(|id| !known.instance_ids.contains(id));
        ids.splice(..0, known.instance_ids);
    }
    if let count @ 1.. = ids.len() as u32 + unnamed {
        let (text, reason, remedy) = (treatment.text(count).to_owned(), None, None);
        let group = RepairGroup { treatment, count, text, reason, remedy, instance_ids: ids };
        groups.insert(place, group);
    }
}

/// Returns the execution ids of the instances in a group.
async fn executions(rest: &Rest, ids: &[String]) -> Vec<Option<Text>> {
    let read = async |id: &String| {
        let instance = get_state(&mut rest.rpc(), id, false).await;
        instance.ok()?.execution_id
    };
    stream::iter(ids).map(read).buffered(READS_AT_ONCE).collect().await
}

fn explain_idle(preview: &RepairPreview, is_idempotent: bool) -> Result<(), Failure> {
    if preview.groups.is_empty() {
        let wait =
            preview.waits_for.as_ref().map(|it| format!(". {}", output::escape_controls(it)));
        let text = format!(
            "nothing has changed: neither the instance nor a child that it awaits needs a repair{}",
            wait.unwrap_or_default()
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
