//! Prints the preview of a repair, a rewind, a reset, the change of a step, or a job.

use durahub_api::model::{RepairGroup, RepairPreview, Treatment};

use crate::connect::Output;
use crate::failure::Failure;
use crate::{json, output};

/// A row of the table names this many instances.
const NAMED_INSTANCES: usize = 3;

/// The repeated side effects, the table of a repair, the other effects, and then the warnings.
pub(crate) fn preview_text(preview: &RepairPreview) -> String {
    let (repeats, notes): (Vec<_>, Vec<_>) =
        preview.lines().into_iter().partition(|it| it.is_repeat);
    let mut lines = Vec::from_iter(repeats.iter().map(|it| format!("REPEATS: {}", it.text)));
    let width = preview.groups.iter().map(|it| it.count.to_string().len()).max().unwrap_or(0);
    for RepairGroup { count, text, instance_ids, treatment, .. } in &preview.groups {
        let named = instance_ids[..instance_ids.len().min(NAMED_INSTANCES)].join(", ");
        let more = if *count as usize > NAMED_INSTANCES { ", …" } else { "" };
        let option = if *treatment == Treatment::IsUndone { " with --start-over" } else { "" };
        lines.push(format!("{count:width$} {text}{option} ({named}{more})"));
    }
    lines.extend(notes.into_iter().map(|it| it.text));
    lines.extend(preview.waits_for.clone());
    lines.extend(preview.warnings.iter().map(|it| format!("Warning: {it}.")));
    lines.iter().map(|it| output::escape_controls(it) + "\n").collect()
}

/// Prints a preview, and fails if the server would refuse the request. `nothing` is the sentence for a preview without effects.
pub(super) fn print(preview: &RepairPreview, output: Output, nothing: &str) -> anyhow::Result<()> {
    let is_empty = preview.steps.is_empty() && preview.groups.is_empty();
    match output {
        Output::Json => json::print(preview)?,
        Output::Table if preview.refusal.is_some() => {}
        Output::Table if is_empty => {
            output::print(&format!("{nothing}\n{}", preview_text(preview)))?
        }
        Output::Table => output::print(&preview_text(preview))?,
    }
    Ok(preview.check().map_err(Failure::from)?)
}
