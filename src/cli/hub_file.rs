//! `durahub hub init`, `apply`, `diff` and `export`. The server reads the file, and these commands print its answers.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use durahub_api::hubs::hub_file::{Report, check_hub_name, task_hub_in};
use durahub_base::input::duration;
use durahub_base::input::file;
use durahub_base::telemetry::logs;
use durahub_proto::own::task_hub_file_service_client::TaskHubFileServiceClient;
use durahub_proto::{ErrorReason, own};
use serde_json::json;
use tonic::{Code, Response, Status};

use super::connect::{Connection, MAX_MESSAGE, Output, ServerArgs};
use super::failure::{Failure, Reason};
use super::hub_name::HubFlag;
use super::{confirm, json, output};

/// Pause between two attempts of `--wait`.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Apps can create thousands of schedules, so only JSON lists all entries that a file lacks.
const SHOWN_ENTRIES: usize = 20;

#[derive(Args, Debug)]
pub(crate) struct FileArgs {
    /// The TOML file, or - for standard input.
    file: PathBuf,
    /// Include the removal of all entries that the file lacks, even schedules that an app has created.
    #[arg(long)]
    prune: bool,
}

#[derive(Args, Debug)]
pub(crate) struct ApplyArgs {
    #[command(flatten)]
    file: FileArgs,
    /// Confirm changes that can delete data, such as a shorter retention.
    #[arg(long)]
    yes: bool,
    /// Keep trying for this time while the server is starting or being upgraded.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    wait: Option<Duration>,
}

/// A file, and the task hub to which it applies.
struct Input {
    path: PathBuf,
    task_hub: String,
    file: own::TaskHubFile,
}

impl Input {
    fn read(server: &ServerArgs, flag: &HubFlag, args: FileArgs) -> Result<Input, Failure> {
        let path = args.file;
        let text =
            read_text(&path).map_err(|problem| invalid(&path, &format!("the file {problem}")))?;
        let named = task_hub_in(&text).map_err(|problem| invalid(&path, &problem))?;
        let file = own::TaskHubFile { text, prunes: args.prune, allows_deletion: false };
        Ok(Input { path, task_hub: flag.for_file(server, named)?, file })
    }

    fn report(
        &self,
        answer: Result<Response<own::JsonResponse>, Status>,
    ) -> anyhow::Result<Report> {
        match answer {
            Err(status) if status.code() == Code::InvalidArgument => {
                Err(invalid(&self.path, status.message()).into())
            }
            answer => Ok(json::decode(&answer.map_err(Failure::from)?.into_inner().json)?),
        }
    }

    async fn apply(&mut self, server: &ServerArgs) -> anyhow::Result<Report> {
        let mut rpc = connect(server, &self.task_hub).await?;
        if !self.file.allows_deletion {
            let report = self.report(rpc.diff_file(self.file.clone()).await)?;
            if !report.deletions.is_empty() {
                logs::print_error(&changes_text(&report));
                note_deletions(&report);
                confirm::ask(
                    &format!("Apply this to task hub {}?", self.task_hub),
                    "shorter retention",
                )?;
                self.file.allows_deletion = true;
            }
        }
        self.report(rpc.apply_file(self.file.clone()).await)
    }
}

/// The rules that we advise for a new application.
const ADVISED_FILE: &str = include_str!("hub_init.toml");

pub(crate) fn init(server: &ServerArgs, task_hub: &str) -> anyhow::Result<()> {
    check_hub_name(task_hub).map_err(|remedy| Failure::usage(format!("task hub: {remedy}")))?;
    print_file(server.output, &ADVISED_FILE.replace("\"default\"", &format!("\"{task_hub}\"")))
}

pub(crate) async fn apply(
    server: &ServerArgs,
    flag: &HubFlag,
    args: ApplyArgs,
) -> anyhow::Result<()> {
    let mut input = Input::read(server, flag, args.file)?;
    input.file.allows_deletion = args.yes;
    let started = Instant::now();
    let may_wait = || args.wait.is_some_and(|wait| started.elapsed() < wait);
    let mut last_error = String::new();
    loop {
        match input.apply(server).await {
            Err(error) if can_pass(&error) && may_wait() => {
                if last_error != error.to_string() {
                    last_error = error.to_string();
                    output::note(&format!("trying again: {last_error}"));
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            report => return print_report(server.output, &report?, "now matches the file"),
        }
    }
}

pub(crate) async fn diff(
    server: &ServerArgs,
    flag: &HubFlag,
    args: FileArgs,
) -> anyhow::Result<()> {
    let input = Input::read(server, flag, args)?;
    let mut rpc = connect(server, &input.task_hub).await?;
    let report = input.report(rpc.diff_file(input.file.clone()).await)?;
    print_report(server.output, &report, "differs from the file")?;
    match report.has_changes() {
        true => Err(Failure::new(Reason::Differs, "").into()),
        false => Ok(()),
    }
}

pub(crate) async fn export(server: &ServerArgs, task_hub: &str) -> anyhow::Result<()> {
    let file = server.rest(&["hubs", task_hub]).await?.get(&["file"]).run().await?;
    print_file(server.output, &file.body)
}

fn print_file(format: Output, text: &str) -> anyhow::Result<()> {
    match format {
        Output::Table => output::print(text),
        Output::Json => output::print_json(&json!(text.parse::<toml::Table>()?)),
    }
}

async fn connect(
    server: &ServerArgs,
    task_hub: &str,
) -> Result<TaskHubFileServiceClient<Connection>, Failure> {
    Ok(TaskHubFileServiceClient::new(server.connect(Some(task_hub)).await?)
        .max_decoding_message_size(MAX_MESSAGE))
}

fn read_text(path: &Path) -> Result<String, String> {
    if path != Path::new("-") {
        return file::read(path);
    }
    let mut bytes = Vec::new();
    std::io::stdin().read_to_end(&mut bytes).map_err(|error| format!("cannot be read: {error}"))?;
    Ok(file::decode(&bytes)?)
}

fn invalid(path: &Path, problems: &str) -> Failure {
    let problems = problems.replace('\n', "\n  ");
    Failure::usage(format!(
        "{} cannot be applied, and nothing has changed:\n  {problems}",
        path.display()
    ))
}

/// Whether a starting cluster or a rolling upgrade can cause this error. A broken connection has no reason of its own.
fn can_pass(error: &anyhow::Error) -> bool {
    error.downcast_ref().is_some_and(|it: &Failure| {
        matches!(it.reason, Reason::Unreachable | Reason::Other)
            || matches!(
                it.error_reason,
                Some(ErrorReason::UpgradePending | ErrorReason::NotSupported)
            )
    })
}

pub(crate) fn changes_text(report: &Report) -> String {
    let new_hub = report.is_new.then(|| format!("+ task hub {}", report.task_hub));
    let lines = new_hub.into_iter().chain(report.changes.iter().map(ToString::to_string));
    lines.map(|line| output::escape_controls(&line) + "\n").collect()
}

fn note_deletions(report: &Report) {
    for deletion in &report.deletions {
        output::note(&format!("with this file, {deletion}, which is sooner than before"));
    }
}

/// `result` describes a task hub with changes.
fn print_report(format: Output, report: &Report, result: &str) -> anyhow::Result<()> {
    report.warnings.iter().for_each(|warning| output::note(warning));
    note_deletions(report);
    if format == Output::Json {
        return json::print(report);
    }
    let mut text = changes_text(report);
    for entry in report.not_in_file.iter().take(SHOWN_ENTRIES) {
        text += &format!(
            "? {} is not in the file; only --prune removes it\n",
            output::escape_controls(entry)
        );
    }
    if report.not_in_file.len() > SHOWN_ENTRIES {
        text += &format!(
            "? and {} more, which --output json lists\n",
            report.not_in_file.len() - SHOWN_ENTRIES
        );
    }
    let result = if report.has_changes() { result } else { "already matches the file" };
    output::print(&format!("{text}task hub {} {result}\n", report.task_hub))
}
