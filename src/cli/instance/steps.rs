//! Commands that show the steps of an instance, and that change one. They print the JSON of the REST API.

use clap::Args;
use durahub_api::model::{
    ChangedStep, ExecutionInfo, Items, RepairPreview, Step, StepAction, StepKind, StepRequest,
    StepState,
};
use serde_json::json;

use super::ORCHESTRATIONS;
use super::preview::{preview_text, print};
use crate::connect::Output;
use crate::failure::Failure;
use crate::json::{self, cell};
use crate::rest::Rest;
use crate::values::parse_json;
use crate::{confirm, output};

#[derive(Args, Debug)]
pub struct StepArgs {
    /// Id of the instance.
    id: String,
    /// Number of the step, or its name if no other open step or queued event has this name.
    step: String,
    /// The change.
    #[arg(value_enum)]
    action: StepAction,
    /// For complete: the result as JSON.
    #[arg(long, value_name = "JSON", value_parser = parse_json)]
    result: Option<String>,
    /// For fail: the error message.
    #[arg(long, value_name = "TEXT")]
    error: Option<String>,
    /// For fail: the retry policy of the activity does not try again. Go and some Functions apps ignore this.
    #[arg(long)]
    no_retry: bool,
    /// Only show what would happen.
    #[arg(long)]
    pub(super) dry_run: bool,
    /// At a terminal, do not ask.
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,
}

fn step_row(step: &Step) -> [String; 6] {
    let due = step.due_at.map(|time| time.to_string());
    let attempts =
        step.attempts.filter(|count| *count > 1).map(|count| format!("{count} attempts"));
    let retries = step.server_retries.as_ref().map(|it| it.text.clone());
    let retries = retries.or_else(|| step.retries_ended.clone());
    let details = [&step.instance_id, &step.error_type, &step.worker, &due, &attempts, &retries];
    let details = details.map(cell);
    let marks = step.interventions.iter().map(|it| format!("{} by an operator", it.action.name()));
    let details: Vec<_> = details.into_iter().filter(|it| !it.is_empty()).chain(marks).collect();
    let has_result = !matches!(step.kind, StepKind::Timer | StepKind::Lock);
    [
        step.number.to_string(),
        json::name(step.kind),
        output::escape_controls(&step.name),
        match step.state {
            _ if step.is_dropped => "dropped".to_owned(),
            _ if step.is_unawaited => "open, not awaited".to_owned(),
            StepState::TooLate => "too late".to_owned(),
            StepState::Unneeded if has_result => "result unused".to_owned(),
            // The server cannot see whether the orchestrator has read the event.
            StepState::Completed if step.kind == StepKind::EventReceived => "delivered".to_owned(),
            state => json::name(state),
        },
        output::time(step.scheduled_at),
        details.join(", "),
    ]
}

pub(crate) async fn read_steps(
    rest: &Rest,
    id: &str,
    execution: &str,
) -> Result<Vec<Step>, Failure> {
    rest.get(&[ORCHESTRATIONS, id, "steps"]).with("execution", execution).read_all().await
}

pub(super) fn print_steps(steps: Vec<Step>, format: Output) -> anyhow::Result<()> {
    let head = ["STEP", "KIND", "NAME", "STATE", "BEGAN", "DETAILS"];
    match format {
        Output::Json => json::print(&Items::from(steps)),
        Output::Table => output::print(&output::list(head, &steps, step_row)),
    }
}

pub(crate) async fn read_executions(
    rest: &Rest,
    id: &str,
) -> Result<Items<ExecutionInfo>, Failure> {
    rest.get(&[ORCHESTRATIONS, id, "executions"]).read().await
}

pub(super) fn print_executions(list: &Items<ExecutionInfo>, format: Output) -> anyhow::Result<()> {
    if format == Output::Json {
        return json::print(list);
    }
    output::print(&output::list(["EXECUTION", "STATUS", "UNTIL"], &list.items, |it| {
        let id = output::escape_controls(&it.execution_id);
        [id, it.status_word().to_owned(), output::time(it.ended_at)]
    }))
}

pub(super) async fn control(rest: &Rest, format: Output, args: StepArgs) -> anyhow::Result<()> {
    let StepArgs { id, mut step, action, result, error, no_retry, dry_run, yes } = args;
    let (name, shown_id) = (action.name(), output::escape_controls(&id));
    let call = |step: &str| rest.post(&[ORCHESTRATIONS, &id, "steps", step, "control"]);
    let mut request = StepRequest { result, error, no_retry, ..StepRequest::of(action) };
    if dry_run || (!yes && confirm::has_terminal()) {
        let preview: RepairPreview =
            call(&step).body(StepRequest { dry_run: true, ..request.clone() }).read().await?;
        if dry_run {
            return print(&preview, format, "No other step runs again.");
        }
        preview.check().map_err(Failure::from)?;
        preview_text(&preview).lines().for_each(output::progress);
        // The request must name the step that the preview has shown.
        step = preview.step.map_or(step, |number| number.to_string());
        request.revision = (action == StepAction::Drop).then_some(preview.revision);
        confirm::ask(&format!("Apply {name} to step {step} of {shown_id}?"), "action")?;
    }
    let ChangedStep { step, is_next_attempt, .. } =
        call(&step).with("result", true).body(request).read().await?;
    let result = match action {
        _ if is_next_attempt => format!("the next attempt of step {step} will {name}"),
        StepAction::Resend => format!("step {step} was sent again"),
        StepAction::Complete => format!("step {step} was completed"),
        StepAction::Fail => format!("step {step} has failed"),
        StepAction::Fire => format!("step {step} has fired"),
        StepAction::Drop => format!("step {step} was dropped"),
    };
    format.print(&format!("{shown_id}: {result}\n"), &json!({ "instanceId": id, "step": step }))
}
