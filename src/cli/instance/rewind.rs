//! `durahub instance rewind` and `durahub instance reset`.

use clap::Args;
use durahub_api::actions::{ResetOptions, RewindOptions};
use durahub_api::model::RepairPreview;
use serde_json::json;

use super::preview::{preview_text, print};
use super::{ActionArgs, ORCHESTRATIONS};
use crate::connect::Output;
use crate::failure::Failure;
use crate::rest::Rest;
use crate::{confirm, output};

const NO_STEP: &str = "No step runs again.";

#[derive(Args, Debug)]
pub struct RewindArgs {
    #[command(flatten)]
    pub(super) action: ActionArgs<RewindOptions>,
    /// Only show what would happen.
    #[arg(long)]
    pub(super) dry_run: bool,
    /// At a terminal, do not ask, even if a handler has run.
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,
}

#[derive(Args, Debug)]
pub struct ResetArgs {
    #[command(flatten)]
    action: ActionArgs<ResetOptions>,
    /// Only show what would happen.
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Do not ask. Without a terminal, the command needs this option.
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,
}

pub(super) async fn rewind(rest: &Rest, output: Output, args: RewindArgs) -> anyhow::Result<()> {
    let RewindArgs { action: ActionArgs { id, options }, dry_run, yes } = args;
    let plan = rest.get(&[ORCHESTRATIONS, &id, "preview"]).with("undoAnyway", options.undo_anyway);
    let plan =
        plan.with("repeatFailed", options.repeat_failed).with("shiftTimers", options.shift_timers);
    let mut preview: RepairPreview = plan.read().await?;
    if dry_run {
        return print(&preview, output, NO_STEP);
    }
    let mut warnings = std::mem::take(&mut preview.warnings);
    if !yes && !preview.handlers.is_empty() && confirm::has_terminal() {
        warnings.drain(..).for_each(|warning| output::note(&warning));
        confirm::ask("A handler has run, and may have undone steps. Rewind anyway?", "rewind")?;
    }
    let request = options.into_wire(id.clone());
    rest.rpc().rewind_instance(request).await.map_err(Failure::from)?;
    warnings.iter().for_each(|warning| output::note(warning));
    let result = format!("{}{}: rewound\n", preview_text(&preview), output::escape_controls(&id));
    output.print(&result, &json!({ "instanceId": id }))
}

pub(super) async fn reset(rest: &Rest, output: Output, args: ResetArgs) -> anyhow::Result<()> {
    let ActionArgs { id: instance_id, options } = args.action;
    let call = rest.post(&[ORCHESTRATIONS, &instance_id, "reset"]);
    let preview: RepairPreview = call.clone().with("dryRun", true).body(&options).read().await?;
    print(&preview, output, NO_STEP)?;
    if args.dry_run {
        return Ok(());
    }
    let id = output::escape_controls(&instance_id);
    let to = preview.step.filter(|_| !options.to_end).map(|step| step.to_string());
    let (question, result) = match &to {
        None => {
            (format!("Take the termination of {id} back?"), "its termination is taken back".into())
        }
        Some(to) => (format!("Reset {id} to step {to}?"), format!("continues before step {to}")),
    };
    if !args.yes {
        confirm::ask(&question, "reset")?;
    }
    let (to, revision) = (to.unwrap_or_default(), Some(preview.revision));
    // The preview has shown the warnings.
    call.body(ResetOptions { to, revision, ..options }).send().await?;
    match output {
        Output::Table => output::print(&format!("{id}: {result}\n")),
        Output::Json => Ok(()),
    }
}
