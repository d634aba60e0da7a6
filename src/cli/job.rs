//! `durahub job`: applies one action to all orchestrations that match a filter. It prints the JSON of the REST API.

use std::io::IsTerminal as _;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Args, Subcommand};
use durahub_proto::own;
use durahub_proto::own::job_service_client::JobServiceClient;
use prost_types::Timestamp;
use serde_json::{Value, json};

use super::connect::{ChangesData, Connection, Output, ServerArgs};
use super::failure::{Failure, Reason};
use super::instance::{Input, Reconnect};
use super::json::{cell, items, parse, time};
use super::values::{filter_text, parse_time};
use super::{confirm, output};
use crate::api::model::Action;
use crate::input::words::{clean, words};
use crate::telemetry::logs;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Without a terminal, each of this many polls prints a line about the progress.
const POLLS_PER_LINE: usize = 20;
/// Width of the progress bar in characters.
const BAR: u64 = 30;

const EXAMPLES: &str = "Examples:
  durahub job create rewind error:TaxServiceError --dry-run
  durahub job create terminate name:Import idle:1d --recursive --yes
  durahub job create raise name:Approval status:running --event approve --input true";

#[derive(Debug, Subcommand)]
pub(super) enum JobCommand {
    /// Apply an action to all instances that match a filter.
    ///
    /// The command shows a dry run, asks, and then shows the progress. The server runs the job, so it continues after
    /// Ctrl-C or a crash, and it changes each instance once. It begins after ten seconds; until then, `durahub job stop`
    /// prevents all changes.
    #[command(after_help = EXAMPLES)]
    Create(Box<CreateArgs>),
    /// List the last 100 jobs.
    List,
    /// Show a job, and the instances that it has skipped.
    Get {
        /// Number of the job.
        number: u32,
        /// Show the progress until the job ends or is paused.
        #[arg(long)]
        watch: bool,
    },
    /// Pause a job. Up to 32 further instances can still change.
    Pause(Number),
    /// Resume a paused job.
    Resume(Number),
    /// End a job. The changes that it has made remain.
    Stop(Number),
}

#[derive(Args, Debug)]
pub(super) struct Number {
    /// Number of the job.
    number: u32,
}

#[derive(Args, Debug)]
pub(super) struct CreateArgs {
    /// The action.
    #[arg(value_parser = PossibleValuesParser::new(Action::ALL.map(Action::name)).map(|it| it.to_lowercase()))]
    action: String,
    /// Filter as in durahub instance list, such as error:TimeoutError ended:today.
    #[arg(value_name = "FILTER", required_unless_present = "all")]
    words: Vec<String>,
    /// Select all instances of the task hub.
    #[arg(long, conflicts_with = "words")]
    all: bool,
    /// Only show what would happen.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask. Without a terminal, the command needs this option.
    #[arg(long)]
    yes: bool,
    /// Print the new job, and do not wait for its end.
    #[arg(long)]
    no_wait: bool,
    /// Maximum number of instances per second. Default: 200.
    #[arg(long, value_name = "N")]
    rate: Option<u32>,
    /// Omit the instances that were created, or have ended, after this time. Default: the time of the dry run.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    as_of: Option<Timestamp>,
    /// For terminate and purge: include all descendants.
    #[arg(long)]
    recursive: bool,
    /// For restart: start a copy with the id ID-jobN, and keep the old instance.
    #[arg(long)]
    new_id: bool,
    /// For raise: name of the event. --input is its data, or the output of a termination.
    #[arg(long, value_name = "NAME")]
    event: Option<String>,
    #[command(flatten)]
    input: Input,
    /// For reset: name of the step.
    #[arg(long, value_name = "STEP")]
    to: Option<String>,
    /// For rewind: repeat the last failed steps even if the orchestrator has ended with an error of its own.
    #[arg(long)]
    repeat_failed: bool,
    /// For rewind and reset: move the open timers by the time since the end of each instance.
    #[arg(long)]
    shift_timers: bool,
    /// For reset: do not deliver the external events with this name again. Can be repeated.
    #[arg(long, value_name = "NAME")]
    drop_event: Vec<String>,
    /// Reason that the history records.
    #[arg(long, conflicts_with_all = ["input", "input_file"])]
    reason: Option<String>,
}

impl ChangesData for JobCommand {
    fn changes_data(&self) -> bool {
        match self {
            JobCommand::Create(args) => !args.dry_run,
            JobCommand::List | JobCommand::Get { .. } => false,
            JobCommand::Pause(_) | JobCommand::Resume(_) | JobCommand::Stop(_) => true,
        }
    }
}

impl CreateArgs {
    /// Returns the body of the REST request. Refuses an option that the action would ignore.
    fn request(&self) -> anyhow::Result<Value> {
        let (action, input) =
            (self.action.as_str(), self.input.clone().payload()?.map(String::from));
        for (option, is_set, actions) in [
            ("--recursive", self.recursive, &["terminate", "purge"][..]),
            ("--new-id", self.new_id, &["restart"]),
            ("--event", self.event.is_some(), &["raise"]),
            ("--input", input.is_some(), &["raise", "terminate"]),
            ("--to", self.to.is_some(), &["reset"]),
            ("--repeat-failed", self.repeat_failed, &["rewind"]),
            ("--shift-timers", self.shift_timers, &["rewind", "reset"]),
            ("--drop-event", !self.drop_event.is_empty(), &["reset"]),
            (
                "--reason",
                self.reason.is_some(),
                &["suspend", "resume", "terminate", "rewind", "reset"],
            ),
        ] {
            if is_set && !actions.contains(&action) {
                let text =
                    format!("{option} has no effect on {action}; it is for {}", actions.join(", "));
                return Err(Failure::new(Reason::Usage, text).into());
            }
        }
        // The reason of a termination becomes the output, which the SDKs read as JSON.
        let reason = self
            .reason
            .clone()
            .map(|it| if action == "terminate" { json!(it).to_string() } else { it });
        let filter = filter_text(&self.words);
        // A script with an unset variable must not select everything.
        if !self.all && words(&clean(&filter)).is_empty() {
            return Err(Failure::new(
                Reason::Usage,
                "the filter is empty; to select all instances of the task hub, use --all",
            )
            .into());
        }
        let mut request = json!({
            "action": action, "q": filter, "asOf": self.as_of.map(|it| it.to_string()), "rate": self.rate,
            "recursive": self.recursive, "newId": self.new_id, "event": self.event, "step": self.to, "payload": input.or(reason),
        });
        // An older server refuses these fields.
        for (field, is_set, value) in [
            ("repeatFailed", self.repeat_failed, json!(true)),
            ("shiftTimers", self.shift_timers, json!(true)),
            ("dropEvents", !self.drop_event.is_empty(), json!(self.drop_event)),
        ] {
            if is_set {
                request[field] = value;
            }
        }
        Ok(request)
    }
}

/// Runs a command and prints its output.
pub(super) async fn run(
    command: JobCommand,
    server: &ServerArgs,
    task_hub: &str,
) -> anyhow::Result<()> {
    let mut jobs = Jobs {
        rpc: JobServiceClient::new(server.connect(Some(task_hub)).await?),
        server,
        task_hub,
    };
    match command {
        JobCommand::Create(args) => jobs.create(&args).await,
        JobCommand::List => jobs.list().await,
        JobCommand::Get { number, watch: false } => {
            jobs.get(number).await.and_then(|job| jobs.print(&job))
        }
        JobCommand::Get { number, watch: true } => jobs.watch(number).await,
        JobCommand::Pause(Number { number }) => jobs.change(number, "pause", &["paused"]).await,
        JobCommand::Resume(Number { number }) => {
            jobs.change(number, "resume", &["waiting", "running"]).await
        }
        JobCommand::Stop(Number { number }) => {
            jobs.change(number, "stop", &["stopped", "finished"]).await
        }
    }
}

struct Jobs<'a> {
    rpc: JobServiceClient<Connection>,
    server: &'a ServerArgs,
    task_hub: &'a str,
}

impl Jobs<'_> {
    async fn create(&mut self, args: &CreateArgs) -> anyhow::Result<()> {
        let mut request = args.request()?;
        let found =
            parse(self.rpc.preview_job(own::JobRequest { json: request.to_string() }).await)?;
        items(&found["notes"]).iter().for_each(|note| output::note(&cell(note)));
        let (affected, is_exact) = (number(&found["affected"]), found["isExact"] == true);
        let targets = output::instances_count(affected, is_exact);
        let preview =
            format!("{}\nThe job would {} {targets}.\n", dry_run_text(&found), args.action);
        match (args.dry_run, self.server.output) {
            (true, Output::Json) => return output::print_json(&found),
            (true, Output::Table) => return output::print(&preview),
            (false, _) => logs::print_error(&preview),
        }
        if affected == 0 && is_exact {
            let failure = Failure::new(
                Reason::Unchanged,
                "nothing has changed: no matching instance allows this action",
            );
            // A refused repair leaves its instance in a state that nobody wants.
            return Ok(failure.unless(self.server.idempotent && number(&found["refused"]) == 0)?);
        }
        if !args.yes {
            confirm::ask(&format!("Create this job in task hub {}?", self.task_hub), "job")?;
        }
        request["asOf"] = found["asOf"].clone();
        let created =
            parse(self.rpc.create_job(own::JobRequest { json: request.to_string() }).await)?;
        let job = number(&created["number"]) as u32;
        logs::print_error(&format!(
            "job {job} begins in ten seconds; `durahub job stop {job}` ends it, and Ctrl-C does not\n"
        ));
        if args.no_wait {
            self.get(job).await.and_then(|job| self.print(&job))
        } else {
            self.watch(job).await
        }
    }

    async fn get(&mut self, number: u32) -> anyhow::Result<Value> {
        parse(self.rpc.get_job(own::GetJobRequest { number }).await)
    }

    /// `phases` are those in which the action changes nothing.
    async fn change(&mut self, number: u32, action: &str, phases: &[&str]) -> anyhow::Result<()> {
        let mut job = self.get(number).await?;
        let phase = cell(&job["phase"]);
        if phases.contains(&phase.as_str()) {
            Failure::new(
                Reason::Unchanged,
                format!("nothing has changed: job {number} is {phase}"),
            )
            .unless(self.server.idempotent)?;
        } else {
            job = parse(
                self.rpc
                    .change_job(own::ChangeJobRequest { number, action: action.to_owned() })
                    .await,
            )?;
        }
        self.print(&job)
    }

    /// Shows the progress on standard error, and then prints the job. Fails unless the job has finished.
    async fn watch(&mut self, number: u32) -> anyhow::Result<()> {
        let (is_terminal, mut reconnect) = (std::io::stderr().is_terminal(), Reconnect::default());
        for poll in 0.. {
            let job = match self.rpc.get_job(own::GetJobRequest { number }).await {
                Err(status) => {
                    reconnect.wait_after(status).await?;
                    continue;
                }
                answer => parse(answer)?,
            };
            let phase = cell(&job["phase"]);
            let has_ended = !["waiting", "running"].contains(&phase.as_str());
            if is_terminal {
                logs::print_error(&format!(
                    "\r{}\x1b[K{}",
                    progress(&job),
                    if has_ended { "\n" } else { "" }
                ));
            } else if has_ended || poll % POLLS_PER_LINE == 0 {
                logs::print_error(&(progress(&job) + "\n"));
            }
            if has_ended {
                self.print(&job)?;
                anyhow::ensure!(phase == "finished", "job {number} was {phase} before its end");
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn list(&mut self) -> anyhow::Result<()> {
        let list = parse(self.rpc.list_jobs(own::ListJobsRequest {}).await)?;
        if self.server.output == Output::Json {
            return output::print_json(&list);
        }
        let head = ["JOB", "ACTION", "STATE", "MATCHES", "CHANGED", "SKIPPED", "USER", "FILTER"];
        output::print(&output::list(head, items(&list["items"]), |job| {
            ["number", "action", "phase", "matches", "changed", "skipped", "createdBy", "q"]
                .map(|field| cell(&job[field]))
        }))
    }

    fn print(&self, job: &Value) -> anyhow::Result<()> {
        if self.server.output == Output::Json {
            return output::print_json(job);
        }
        let result = job["resultFilter"].as_str().filter(|_| number(&job["changed"]) > 0);
        let mut rows = vec![
            ("Job", cell(&job["number"])),
            ("Action", cell(&job["action"])),
            ("Filter", cell(&job["q"])),
            ("Event", cell(&job["event"])),
            ("Step", cell(&job["step"])),
            ("State", cell(&job["phase"])),
            ("Matches", output::instances_count(number(&job["matches"]), job["isExact"] == true)),
            ("Changed", cell(&job["changed"])),
            ("Skipped", cell(&job["skipped"])),
            ("Created", format!("{} by {}", time(&job["createdAt"]), cell(&job["createdBy"]))),
            (
                "Result",
                result
                    .map(|it| format!("durahub instance list '{it}' --task-hub {}", self.task_hub))
                    .unwrap_or_default(),
            ),
        ];
        rows.retain(|(_, value)| !value.is_empty());
        output::print(&(output::pairs(&rows) + &skipped(&job["skippedInstances"])))
    }
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}

fn progress(job: &Value) -> String {
    let done = number(&job["changed"]) + number(&job["skipped"]);
    let all = number(&job["matches"]).max(done);
    let filled = if job["phase"] == "finished" { BAR } else { done * BAR / all.max(1) };
    let (bar, width) = ("#".repeat(filled as usize), BAR as usize);
    format!(
        "[{bar:width$}] {done} of {}, {}",
        output::instances_count(all, job["isExact"] == true),
        cell(&job["phase"])
    )
}

fn skipped(instances: &Value) -> String {
    match items(instances) {
        [] => String::new(),
        all => {
            "\n".to_owned()
                + &output::list(["SKIPPED", "REASON"], all, |it| {
                    [cell(&it["instanceId"]), cell(&it["reason"])]
                })
        }
    }
}

fn dry_run_text(found: &Value) -> String {
    let matches = found["matches"].as_object().into_iter().flatten();
    let matches: Vec<_> = matches.map(|(status, count)| format!("{count} {status}")).collect();
    let examples: Vec<_> =
        items(&found["examples"]).iter().map(|it| cell(&it["instanceId"])).collect();
    let mut rows =
        vec![("Matches", if matches.is_empty() { "none".to_owned() } else { matches.join(", ") })];
    rows.extend((!examples.is_empty()).then(|| ("Such as", examples.join(", "))));
    rows.extend(items(&found["steps"]).iter().map(|step| ("Steps", cell(&step["text"]))));
    for (field, reason) in [
        (
            "skippedChildren",
            "children, which their parents run again; to include them, add root:no",
        ),
        ("refused", "whose repair is not safe"),
    ] {
        rows.extend(
            (number(&found[field]) > 0).then(|| ("Skips", format!("{} {reason}", found[field]))),
        );
    }
    output::pairs(&rows) + &skipped(&found["refusedInstances"])
}
