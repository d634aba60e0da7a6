//! Commands that show the steps of an instance, and that change one. They print the JSON of the REST API.

use clap::{Args, ValueEnum};
use durahub_proto::own;
use durahub_proto::own::instance_control_service_client::InstanceControlServiceClient;
use durahub_proto::own::instance_service_client::InstanceServiceClient;
use serde_json::json;

use super::preview::{parse_preview, preview_text, print};
use crate::api::model::{ExecutionInfo, Items, Step, StepKind, StepState};
use crate::cli::connect::{Connection, Output};
use crate::cli::failure::Failure;
use crate::cli::json::{self, cell, parse};
use crate::cli::values::parse_json;
use crate::cli::{confirm, output};

#[derive(Args, Debug)]
pub(in crate::cli) struct StepArgs {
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

#[derive(Clone, Copy, Debug, ValueEnum)]
enum StepAction {
    /// Send the activity again now. Only the new result counts.
    Resend,
    /// Give the activity its result.
    Complete,
    /// Fail the activity.
    Fail,
    /// Fire the timer now.
    Fire,
    /// Delete an external event that is still queued, or one in the history whose wrong data holds or has failed the instance.
    Drop,
}

fn step_row(step: &Step) -> [String; 6] {
    let due = step.due_at.map(|time| time.to_string());
    let attempts =
        step.attempts.filter(|count| *count > 1).map(|count| format!("{count} attempts"));
    let retries = step
        .server_retries
        .as_ref()
        .map(|it| it.text.clone())
        .or_else(|| step.retries_ended.clone());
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
        json::time(step.scheduled_at),
        details.join(", "),
    ]
}

/// A client for the steps of instances.
#[derive(Clone)]
pub(in crate::cli) struct Steps {
    client: InstanceServiceClient<Connection>,
    control: InstanceControlServiceClient<Connection>,
    output: Output,
}

impl Steps {
    pub(in crate::cli) fn new(connection: Connection, output: Output) -> Steps {
        Steps {
            control: InstanceControlServiceClient::new(connection.clone()),
            client: InstanceServiceClient::new(connection),
            output,
        }
    }

    pub(in crate::cli) async fn read_steps(
        &mut self,
        id: &str,
        execution: &str,
    ) -> anyhow::Result<Vec<Step>> {
        let mut steps = Vec::new();
        loop {
            let (instance_id, execution_id) = (id.to_owned(), execution.to_owned());
            let request =
                own::ListStepsRequest { instance_id, execution_id, from: steps.len() as u32 };
            let page: Items<Step> = parse(self.client.list_steps(request).await)?;
            steps.extend(page.items);
            if page.next.is_none() {
                return Ok(steps);
            }
        }
    }

    pub(super) async fn steps(mut self, id: &str, execution: Option<String>) -> anyhow::Result<()> {
        let steps = self.read_steps(id, &execution.unwrap_or_default()).await?;
        if self.output == Output::Json {
            return json::print(&Items::from(steps));
        }
        output::print(&output::list(
            ["STEP", "KIND", "NAME", "STATE", "BEGAN", "DETAILS"],
            &steps,
            step_row,
        ))
    }

    pub(in crate::cli) async fn read_executions(
        &mut self,
        id: &str,
    ) -> anyhow::Result<Items<ExecutionInfo>> {
        let request = own::ListExecutionsRequest { instance_id: id.to_owned() };
        parse(self.client.list_executions(request).await)
    }

    pub(super) async fn executions(mut self, id: String) -> anyhow::Result<()> {
        let list = self.read_executions(&id).await?;
        if self.output == Output::Json {
            return json::print(&list);
        }
        output::print(&output::list(["EXECUTION", "STATUS", "UNTIL"], &list.items, |it| {
            [
                output::escape_controls(&it.execution_id),
                it.status_word().to_owned(),
                json::time(it.ended_at),
            ]
        }))
    }

    /// Shows the preview on standard error, and asks. Then the request names the shown step by its number.
    async fn confirm_step(&mut self, request: &mut own::ControlStepRequest) -> anyhow::Result<()> {
        let preview = parse_preview(self.control.preview_step(request.clone()).await)?;
        preview.check().map_err(Failure::from)?;
        preview_text(&preview).lines().for_each(output::progress);
        if let Some(number) = preview.step {
            request.step = number.to_string();
        }
        request.revision = (request.action == "drop").then_some(preview.revision);
        let question = format!(
            "Apply {} to step {} of {}?",
            request.action, request.step, request.instance_id
        );
        confirm::ask(&output::escape_controls(&question), "action")
    }

    pub(super) async fn control_step(mut self, args: StepArgs) -> anyhow::Result<()> {
        let StepArgs { id, step, action, result, error, no_retry, dry_run, yes } = args;
        let (action, done) = match action {
            StepAction::Resend => ("resend", "was sent again"),
            StepAction::Complete => ("complete", "was completed"),
            StepAction::Fail => ("fail", "has failed"),
            StepAction::Fire => ("fire", "has fired"),
            StepAction::Drop => ("drop", "was dropped"),
        };
        let mut request = own::ControlStepRequest {
            instance_id: id.clone(),
            step,
            action: action.to_owned(),
            result,
            error,
            no_retry,
            revision: None,
        };
        if dry_run {
            let preview = parse_preview(self.control.preview_step(request).await)?;
            return print(&preview, self.output, "No other step runs again.");
        }
        if !yes && confirm::has_terminal() {
            self.confirm_step(&mut request).await?;
        }
        let own::ControlStepResponse { step, notes, is_next_attempt } =
            self.client.control_step(request).await.map_err(Failure::from)?.into_inner();
        notes.iter().for_each(|note| output::note(note));
        match self.output {
            Output::Table if is_next_attempt => output::print(&format!(
                "{}: the next attempt of step {step} will {action}\n",
                output::escape_controls(&id)
            )),
            Output::Table => {
                output::print(&format!("{}: step {step} {done}\n", output::escape_controls(&id)))
            }
            Output::Json => output::print_json(&json!({ "instanceId": id, "step": step })),
        }
    }
}
