//! `durahub job`: applies one action to all orchestrations that match a filter. It prints the JSON of the REST API.

use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::time::Duration;

use clap::{Args, Subcommand};
use durahub_api::actions::arguments_of;
use durahub_api::model::{
    Action, CreatedJob, DryRun, InstanceStatus, Items, Job, JobPhase, JobRequest, Skipped,
};
use durahub_base::input::words::{clean, words};
use durahub_base::telemetry::logs;
use prost_types::Timestamp;
use serde_json::json;

use super::connect::{ChangesData, Output, ServerArgs};
use super::failure::{Failure, Reason};
use super::instance::{Input, preview_text};
use super::json::{self, cell};
use super::reconnect::Reconnect;
use super::rest::Rest;
use super::values::{add_parser, filter_text, parse_time};
use super::{confirm, output};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Without a terminal, each of this many polls prints a line about the progress.
const POLLS_PER_LINE: usize = 20;
/// Width of the progress bar in characters.
const BAR: u64 = 30;

/// The phases in which a job makes progress by itself.
const ACTIVE: [JobPhase; 2] = [JobPhase::Waiting, JobPhase::Running];

const EXAMPLES: &str = "Examples:
  durahub job create repair error:TaxServiceError --dry-run
  durahub job create terminate name:Import idle:1d --recursive --yes
  durahub job create raise name:Approval status:running --event approve --input true";

#[derive(Debug, Subcommand)]
pub enum JobCommand {
    /// Apply an action to all instances that match a filter.
    ///
    /// The command shows a dry run, asks, and then shows the progress. The server runs the job, so it continues after
    /// Ctrl-C or a crash, and it changes each instance once. It begins after ten seconds; until then, `durahub job stop`
    /// prevents all changes. --input is the data of an event, or the output of a termination.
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
pub struct Number {
    /// Number of the job.
    number: u32,
}

#[derive(Args, Debug)]
#[command(mut_args(add_parser))]
pub struct CreateArgs {
    #[command(flatten)]
    request: JobRequest,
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
    /// Omit the instances that were created, or have ended, after this time. Default: the time of the dry run.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    as_of: Option<Timestamp>,
    #[command(flatten)]
    input: Input,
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
    fn request(&self) -> anyhow::Result<JobRequest> {
        let action = self.request.action;
        let input = self.input.clone().payload()?.map(String::from);
        let mut options: Vec<_> = arguments_of(&self.request).into_iter().map(|it| it.0).collect();
        options.extend(input.is_some().then(|| "input".to_owned()));
        options.extend(self.reason.is_some().then(|| "reason".to_owned()));
        options.iter().try_for_each(|option| check_option(action, option))?;
        // The reason of a termination becomes the output, which the SDKs read as JSON.
        let reason = match &self.reason {
            Some(reason) if action == Action::Terminate => Some(json!(reason).to_string()),
            reason => reason.clone(),
        };
        let filter = filter_text(&self.words);
        // A script with an unset variable must not select everything.
        if !self.all && words(&clean(&filter)).is_empty() {
            return Err(Failure::usage(
                "the filter is empty; to select all instances of the task hub, use --all",
            )
            .into());
        }
        Ok(JobRequest {
            q: if self.all { JobRequest::ALL.to_owned() } else { filter },
            as_of: self.as_of.map(Into::into),
            payload: input.or(reason),
            ..self.request.clone()
        })
    }
}

/// Refuses an option that belongs to other actions.
fn check_option(action: Action, option: &str) -> Result<(), Failure> {
    let has_option = |it: &Action| match (it, option) {
        // Both become its output.
        (Action::Terminate, "input" | "reason") => true,
        _ => it.has_option(option),
    };
    let owners: Vec<_> = Action::ALL.into_iter().filter(has_option).map(Action::name).collect();
    // An option of no action, such as the rate, belongs to the job itself.
    if owners.is_empty() || has_option(&action) {
        return Ok(());
    }
    let text =
        format!("--{option} has no effect on {}; it is for {}", action.name(), owners.join(", "));
    Err(Failure::usage(text))
}

/// Runs a command and prints its output.
pub async fn run(command: JobCommand, server: &ServerArgs, task_hub: &str) -> anyhow::Result<()> {
    let jobs = Jobs { rest: server.open(task_hub).await?, server, task_hub };
    match command {
        JobCommand::Create(args) => jobs.create(&args).await,
        JobCommand::List => jobs.list().await,
        JobCommand::Get { number, watch: false } => jobs.print(&jobs.get(number).await?),
        JobCommand::Get { number, watch: true } => jobs.watch(number).await,
        JobCommand::Pause(Number { number }) => {
            jobs.change(number, "pause", &[JobPhase::Paused]).await
        }
        JobCommand::Resume(Number { number }) => jobs.change(number, "resume", &ACTIVE).await,
        JobCommand::Stop(Number { number }) => {
            jobs.change(number, "stop", &[JobPhase::Stopped, JobPhase::Finished]).await
        }
    }
}

struct Jobs<'a> {
    rest: Rest,
    server: &'a ServerArgs,
    task_hub: &'a str,
}

impl Jobs<'_> {
    async fn create(&self, args: &CreateArgs) -> anyhow::Result<()> {
        let mut request = args.request()?;
        let call = self.rest.post(&["jobs"]);
        let found: DryRun =
            call.clone().body(JobRequest { dry_run: true, ..request.clone() }).read().await?;
        found.notes.iter().for_each(|note| output::note(note));
        let DryRun { affected, is_exact, .. } = found;
        let targets = output::instances_count(affected, is_exact);
        let verb = match request.action {
            Action::Raise => "raise an event for",
            action => action.name(),
        };
        let preview = format!("{}\nThe job would {verb} {targets}.\n", dry_run_text(&found));
        match (args.dry_run, self.server.output) {
            (true, Output::Json) => return json::print(&found),
            (true, Output::Table) => return output::print(&preview),
            (false, _) => logs::print_error(&preview),
        }
        if affected == 0 && is_exact {
            let failure = Failure::new(
                Reason::Unchanged,
                "nothing has changed: no matching instance allows this action",
            );
            // A refused repair leaves its instance in a state that nobody wants.
            return Ok(failure.unless(
                self.server.idempotent
                    && found.refused == 0
                    && found.repair.is_none_or(|it| it.groups.is_empty()),
            )?);
        }
        if !args.yes {
            confirm::ask(&format!("Create this job in task hub {}?", self.task_hub), "job")?;
        }
        request.as_of = Some(found.as_of);
        let CreatedJob { number: job } = call.body(request).read().await?;
        logs::print_error(&format!(
            "job {job} begins in ten seconds; `durahub job stop {job}` ends it, and Ctrl-C does not\n"
        ));
        if args.no_wait { self.print(&self.get(job).await?) } else { self.watch(job).await }
    }

    async fn get(&self, number: u32) -> Result<Job, Failure> {
        self.rest.get(&["jobs", &number.to_string()]).read().await
    }

    /// `phases` are those in which the action changes nothing.
    async fn change(&self, number: u32, action: &str, phases: &[JobPhase]) -> anyhow::Result<()> {
        let mut job = self.get(number).await?;
        let phase = json::name(job.phase);
        if phases.contains(&job.phase) {
            Failure::new(
                Reason::Unchanged,
                format!("nothing has changed: job {number} is {phase}"),
            )
            .unless(self.server.idempotent)?;
        } else {
            self.rest.post(&["jobs", &number.to_string(), action]).run().await?;
            job = self.get(number).await?;
        }
        self.print(&job)
    }

    /// Shows the progress on standard error, and then prints the job. Fails unless the job has finished.
    async fn watch(&self, number: u32) -> anyhow::Result<()> {
        let (is_terminal, mut reconnect) = (std::io::stderr().is_terminal(), Reconnect::default());
        for poll in 0.. {
            let job: Job = match self.get(number).await {
                Err(failure) => {
                    reconnect.wait_after(failure).await?;
                    continue;
                }
                Ok(job) => job,
            };
            let phase = json::name(job.phase);
            let has_ended = !ACTIVE.contains(&job.phase);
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
                anyhow::ensure!(
                    job.phase == JobPhase::Finished,
                    "job {number} was {phase} before its end"
                );
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn list(&self) -> anyhow::Result<()> {
        let list: Items<Job> = self.rest.get(&["jobs"]).read().await?;
        if self.server.output == Output::Json {
            return json::print(&list);
        }
        let head = ["JOB", "ACTION", "STATE", "MATCHES", "CHANGED", "SKIPPED", "USER", "FILTER"];
        output::print(&output::list(head, &list.items, |job| {
            [
                job.number.to_string(),
                job.action.name().to_owned(),
                json::name(job.phase),
                job.matches.to_string(),
                job.changed.to_string(),
                job.skipped.to_string(),
                output::escape_controls(&job.created_by),
                output::escape_controls(&job.q),
            ]
        }))
    }

    fn print(&self, job: &Job) -> anyhow::Result<()> {
        if self.server.output == Output::Json {
            return json::print(job);
        }
        let result = if job.changed > 0 { job.result_filter.as_ref() } else { None };
        let result =
            result.map(|it| format!("durahub instance list '{it}' --task-hub {}", self.task_hub));
        let creator = output::escape_controls(&job.created_by);
        let mut rows = vec![
            ("Job", job.number.to_string()),
            ("Action", job.action.name().to_owned()),
            ("Filter", output::escape_controls(&job.q)),
            ("Event", cell(&job.event)),
            ("Step", if job.to_end { "the end".to_owned() } else { cell(&job.step) }),
            ("State", json::name(job.phase)),
            ("Matches", output::instances_count(job.matches, job.is_exact)),
            ("Changed", job.changed.to_string()),
            ("Skipped", job.skipped.to_string()),
            ("Created", format!("{} by {creator}", output::time(job.created_at))),
            ("Result", result.unwrap_or_default()),
        ];
        rows.retain(|(_, value)| !value.is_empty());
        output::print(&(output::pairs(&rows) + &skipped(&job.skipped_instances)))
    }
}

fn progress(job: &Job) -> String {
    let done = job.changed + job.skipped;
    let all = job.matches.max(done);
    let filled = if job.phase == JobPhase::Finished { BAR } else { done * BAR / all.max(1) };
    let (bar, width) = ("#".repeat(filled as usize), BAR as usize);
    format!(
        "[{bar:width$}] {done} of {}, {}",
        output::instances_count(all, job.is_exact),
        json::name(job.phase)
    )
}

fn skipped(instances: &[Skipped]) -> String {
    let row =
        |it: &Skipped| [&it.instance_id, &it.reason].map(|text| output::escape_controls(text));
    output::further_list(["SKIPPED", "REASON"], instances, row)
}

fn dry_run_text(found: &DryRun) -> String {
    let counts = InstanceStatus::ALL.map(|status| (status.name(), found.matches.of(status)));
    let counts = BTreeMap::from(counts).into_iter().filter(|(_, count)| *count > 0);
    let matches: Vec<_> = counts.map(|(status, count)| format!("{count} {status}")).collect();
    let examples: Vec<_> =
        found.examples.iter().map(|it| output::escape_controls(&it.instance_id)).collect();
    let mut rows =
        vec![("Matches", if matches.is_empty() { "none".to_owned() } else { matches.join(", ") })];
    rows.extend((!examples.is_empty()).then(|| ("Such as", examples.join(", "))));
    for (count, reason) in [
        (
            found.skipped_children,
            "children, which their parents run again or cancel; to include them, add root:no",
        ),
        (found.skipped_handlers, "handlers and their descendants"),
        (found.refused, "for which this is not safe"),
    ] {
        rows.extend((count > 0).then(|| ("Skips", format!("{count} {reason}"))));
    }
    preview_text(&found.preview()) + &output::pairs(&rows) + &skipped(&found.refused_instances)
}
