//! `durahub instance`: starts, shows and controls orchestration instances.
//!
//! - this file defines the arguments;
//! - [`raise`]: external events;
//! - [`change`]: start, cancel, terminate, suspend, resume, restart;
//! - [`purge`]: the deletion of instances;
//! - [`list`]: the list of instances, their number, and their errors;
//! - [`read`], [`show`]: get and wait, and the formats of an instance;
//! - [`repair`], [`rewind`], [`preview`]: repair, rewind and reset, and their one preview;
//! - [`steps`]: steps, executions, step;
//! - [`history`]: the events of an instance.
//!
//! The SDKs read payloads as JSON, so a text needs quotation marks: `--input '"Ann"'`, not `--input Ann`. The command
//! refuses a payload that is not JSON. A worker can also use another format, so `--input-file` takes any text with `--raw`.

mod change;
mod history;
mod list;
mod preview;
mod purge;
mod raise;
mod read;
mod repair;
mod rewind;
mod show;
mod steps;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use durahub_api::actions::{
    CancelOptions, PurgeOptions, RestartOptions, ResumeOptions, SuspendOptions, TerminateOptions,
};
use durahub_api::model::InstanceStatus;
use durahub_base::input::duration;
use durahub_base::input::words::key_and_value;
use prost_types::Timestamp;

use super::connect::{ChangesData, ServerArgs};
use super::failure::{Failure, Reason};
use super::values::{
    Period, add_parser, parse_future_time, parse_json, parse_period, parse_tag, parse_time,
};

pub(crate) use preview::preview_text;
pub(crate) use read::{ORCHESTRATIONS, read_instance};
pub(crate) use steps::{read_executions, read_steps};

#[derive(Debug, Subcommand)]
pub enum InstanceCommand {
    /// Start an orchestration and print its instance id.
    Start(StartArgs),
    /// Show one instance.
    Get {
        /// Id of the instance.
        id: String,
        /// Omit the input, the output and the custom status.
        #[arg(long)]
        no_payloads: bool,
        #[command(flatten)]
        watch: Watch,
    },
    /// List the instances of a task hub.
    ///
    /// The newest instance comes first. With --prefix or the word id:, the list is sorted by id.
    List(list::ListArgs),
    /// Wait until an instance has ended, then show it.
    Wait {
        /// Id of the instance.
        id: String,
        /// State to wait for.
        #[arg(long = "for", value_enum, default_value_t = Until::End)]
        until: Until,
        /// Print the instance after each change.
        #[arg(long)]
        watch: bool,
        #[command(flatten)]
        wait: Timeout,
    },
    /// Show the history events of an instance.
    History(history::HistoryArgs),
    /// List the steps of an instance, with their numbers.
    Steps {
        /// Id of the instance.
        id: String,
        /// Execution id. Default: the current execution.
        #[arg(long, value_name = "ID")]
        execution: Option<String>,
    },
    /// List the earlier executions whose histories are stored, and the current one.
    Executions {
        /// Id of the instance.
        id: String,
    },
    /// Send an external event to an instance.
    Raise(raise::RaiseArgs),
    /// Cancel an instance and its descendants, and start its handler.
    ///
    /// No further step starts. After the running steps, the instance is terminated, and its handler can undo them. The
    /// command returns at once. `durahub hub rule --on-cancel` sets the handler.
    Cancel(ActionArgs<CancelOptions>),
    /// Terminate an instance.
    Terminate {
        #[command(flatten)]
        args: ActionArgs<TerminateOptions>,
        /// Reason, which becomes the output as a JSON text.
        #[arg(long, conflicts_with = "output")]
        reason: Option<String>,
    },
    /// Suspend an instance until you resume it.
    Suspend(ActionArgs<SuspendOptions>),
    /// Resume a suspended instance.
    Resume(ActionArgs<ResumeOptions>),
    /// Run an ended instance again with the same input, and print its id.
    Restart(ActionArgs<RestartOptions>),
    /// Do the next safe thing for an instance and its failed descendants, and say what is left.
    ///
    /// A failed instance continues from its failed step. If its compensation is unfinished, its handler runs again. With --start-over, an
    /// instance that was undone runs again from its beginning. Completed children stay untouched. The command waits for the
    /// handlers. After an interruption, the same command continues.
    Repair(repair::RepairArgs),
    /// Rewind a failed instance, so that its failed activities and child orchestrations run again.
    ///
    /// The server refuses if new steps, such as a refund, have followed the failure, or if a compensation handler (--undoes) has begun a step.
    Rewind(rewind::RewindArgs),
    /// Continue an instance from just before a step.
    ///
    /// The command first shows which steps run again. Events that were raised after the step arrive again.
    Reset(rewind::ResetArgs),
    /// Say that a person has settled what a failed or terminated handler has left undone.
    ///
    /// Until a compensation handler (--undoes) has completed or is waived, its instance cannot be restarted or reset. After the waiver, no
    /// repair runs the handler again. `durahub instance list due:yes` lists the handlers that need a repair or a waiver.
    Waive {
        /// Id of the handler, or of its instance.
        id: String,
    },
    /// Send an open activity again, complete it or fail it, or fire a timer.
    ///
    /// For an activity that waits for its retry, complete and fail apply to the next attempt. For the failed
    /// activity of a failed instance, complete also rewinds the instance.
    Step(steps::StepArgs),
    /// Delete ended instances and print their number.
    Purge(PurgeArgs),
}

/// An instance, and the options of an action.
#[derive(Args, Debug)]
#[command(mut_args(add_parser))]
pub struct ActionArgs<T: Args> {
    /// Id of the instance.
    id: String,
    #[command(flatten)]
    options: T,
}

/// Arguments for a payload.
#[derive(Args, Clone, Debug)]
pub struct Input {
    /// Payload as JSON. A text needs quotation marks, such as '"Ann"'.
    #[arg(long, value_name = "JSON", value_parser = parse_json)]
    input: Option<String>,
    /// File that contains the payload as JSON, in UTF-8 or UTF-16. Use - for standard input.
    #[arg(long, value_name = "FILE", conflicts_with = "input")]
    input_file: Option<PathBuf>,
    /// Send the text of --input-file even if it is not JSON. Most SDKs cannot read such a payload.
    #[arg(long, requires = "input_file", conflicts_with = "input")]
    raw: bool,
}

/// Argument for the time limit of a wait.
#[derive(Args, Clone, Debug)]
pub struct Timeout {
    /// Time limit for the wait, such as 30s or 5m. Default: no limit.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    timeout: Option<Duration>,
}

/// Arguments of commands that can wait for the end of the instance.
#[derive(Args, Clone, Debug)]
pub struct Watch {
    /// Print the instance after each change, until it ends. If it does not change, print what it waits for.
    #[arg(long)]
    watch: bool,
    /// Time limit for --watch, such as 30s or 5m. Default: no limit.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, requires = "watch")]
    timeout: Option<Duration>,
}

#[derive(Args, Debug)]
pub struct StartArgs {
    /// Name of the orchestrator.
    name: String,
    /// Id of the new instance. Default: the server creates an id.
    #[arg(long, value_name = "ID")]
    id: Option<String>,
    #[command(flatten)]
    input: Input,
    /// Version of the orchestrator.
    #[arg(long, value_name = "TEXT")]
    version_name: Option<String>,
    /// Start time: a time in UTC such as 2030-01-31T08:00:00Z, or a duration from now such as 10s. Default: the instance
    /// starts at once.
    #[arg(long, value_name = "TIME", value_parser = parse_future_time)]
    at: Option<Timestamp>,
    /// Tag of the instance. Repeat the option for several tags.
    #[arg(long = "tag", value_name = "KEY=VALUE", value_parser = parse_tag)]
    tags: Vec<(String, String)>,
    /// Replace an existing instance with the same id if it has one of these statuses. Unless it has completed, it stays
    /// readable as an earlier execution. If you name pending, running or suspended, a terminated instance is replaced too. Without this option, an
    /// existing instance is never replaced.
    #[arg(long, value_enum, value_name = "STATUS", value_delimiter = ',')]
    replace: Vec<InstanceStatus>,
    #[command(flatten)]
    watch: Watch,
}

#[derive(Args, Debug)]
pub struct PurgeArgs {
    /// Ids of the instances to delete.
    #[arg(conflicts_with_all = ["status", "created_from", "created_to"])]
    ids: Vec<String>,
    #[command(flatten)]
    filter: Filter,
    #[command(flatten)]
    options: PurgeOptions,
    /// Delete all ended instances of the task hub.
    #[arg(long, conflicts_with_all = ["ids", "status", "created_from", "created_to"])]
    all: bool,
    /// Time limit for a purge that selects instances by --all or by a filter. After this time, some of the instances
    /// may remain; the output then says so.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, conflicts_with = "ids")]
    timeout: Option<Duration>,
    /// At a terminal, do not ask before a purge by --all or by a filter.
    #[arg(long)]
    yes: bool,
}

/// Arguments that select instances.
#[derive(Args, Debug)]
struct Filter {
    /// Select only instances with one of these statuses.
    #[arg(long, value_enum, value_name = "STATUS", value_delimiter = ',')]
    status: Vec<InstanceStatus>,
    /// Select only instances that were created at this time or later: a time in UTC such as 2030-01-31T08:00:00Z, or a
    /// duration before now such as 1h.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    created_from: Option<Timestamp>,
    /// Select only instances that were created at this time or earlier. A list includes all of a day that you name, but a
    /// purge stops at its beginning.
    #[arg(long, value_name = "TIME", value_parser = parse_period)]
    created_to: Option<Period>,
}

impl Filter {
    /// The same conditions as words of a filter.
    fn words(&self) -> Vec<String> {
        let statuses: Vec<_> = self.status.iter().map(|status| format!("{status:?}")).collect();
        // The range of a word does not include its end.
        let end = self
            .created_to
            .map(|it| Timestamp { nanos: it.last.nanos + 1, ..it.last }.normalized());
        let [from, end] =
            [self.created_from, end].map(|time| time.map(|it| it.to_string()).unwrap_or_default());
        let words = [format!("status:{}", statuses.join(",")), format!("created:{from}..{end}")];
        words.into_iter().filter(|word| word != "status:" && word != "created:..").collect()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Until {
    /// The instance has started.
    Start,
    /// The instance has ended.
    End,
}

/// Converts statuses to their numbers in the protocol.
fn statuses(statuses: &[InstanceStatus]) -> Vec<i32> {
    statuses.iter().map(|status| status.wire().into()).collect()
}

impl ChangesData for InstanceCommand {
    fn changes_data(&self) -> bool {
        use InstanceCommand::{
            Executions, Get, History, List, Repair, Reset, Rewind, Step, Steps, Wait,
        };
        match self {
            Get { .. } | List(_) | Wait { .. } | History(_) | Steps { .. } | Executions { .. } => {
                false
            }
            Repair(repair::RepairArgs { dry_run, .. })
            | Rewind(rewind::RewindArgs { dry_run, .. })
            | Step(steps::StepArgs { dry_run, .. })
            | Reset(rewind::ResetArgs { dry_run, .. }) => !dry_run,
            _ => true,
        }
    }
}

impl InstanceCommand {
    /// Whether the user has probably meant a job, as in `instance rewind status:failed`.
    fn has_filter_as_id(&self) -> bool {
        let id = match self {
            InstanceCommand::Cancel(args) => &args.id,
            InstanceCommand::Terminate { args, .. } => &args.id,
            InstanceCommand::Suspend(args) => &args.id,
            InstanceCommand::Resume(args) => &args.id,
            InstanceCommand::Restart(args) => &args.id,
            InstanceCommand::Repair(args) => &args.action.id,
            InstanceCommand::Rewind(args) => &args.action.id,
            _ => return false,
        };
        let keys = ["status", "name", "error", "tag", "ended", "created"];
        key_and_value(id).is_some_and(|(key, _)| keys.contains(&key))
    }
}

/// Runs a command and prints its output.
pub async fn run(
    command: InstanceCommand,
    server: &ServerArgs,
    task_hub: &str,
) -> anyhow::Result<()> {
    let has_filter = command.has_filter_as_id();
    execute(command, server, task_hub).await.map_err(|error| {
        match error.downcast_ref::<Failure>() {
            Some(failure) if has_filter && failure.reason == Reason::NotFound => Failure::new(
                Reason::NotFound,
                format!("{failure}; for all matches of a filter, use `durahub job create`"),
            )
            .because(failure.error_reason)
            .into(),
            _ => error,
        }
    })
}

async fn execute(
    command: InstanceCommand,
    server: &ServerArgs,
    task_hub: &str,
) -> anyhow::Result<()> {
    let (output, is_idempotent) = (server.output, server.idempotent);
    let rest = &server.open(task_hub).await?;
    let target = |id| change::Target { rest: rest.clone(), output, id, is_idempotent };
    match command {
        InstanceCommand::Start(start) => change::start(rest, server, start).await,
        InstanceCommand::Get { id, no_payloads, watch: Watch { watch: false, .. } } => {
            read::get(rest, output, &id, !no_payloads).await
        }
        InstanceCommand::Get { id, no_payloads, watch: Watch { watch: true, timeout } } => {
            read::watch(rest, output, &id, Until::End, !no_payloads, timeout).await
        }
        InstanceCommand::List(args) => list::run(rest, output, args).await,
        InstanceCommand::Wait { id, until, watch: false, wait } => {
            read::wait(rest, output, &id, until, wait.timeout).await
        }
        InstanceCommand::Wait { id, until, watch: true, wait } => {
            read::watch(rest, output, &id, until, true, wait.timeout).await
        }
        InstanceCommand::History(args) => history::show(rest.rpc(), output, args).await,
        InstanceCommand::Raise(args) => raise::run(target(args.id.clone()), args).await,
        InstanceCommand::Terminate { mut args, reason } => {
            if let Some(reason) = reason {
                args.options.output = Some(serde_json::json!(reason).to_string());
            }
            target(args.id).terminate(args.options).await
        }
        InstanceCommand::Cancel(args) => target(args.id).cancel(args.options).await,
        InstanceCommand::Suspend(args) => target(args.id).suspend(args.options).await,
        InstanceCommand::Resume(args) => target(args.id).resume(args.options).await,
        InstanceCommand::Restart(args) => target(args.id).restart(args.options).await,
        InstanceCommand::Waive { id } => target(id).waive().await,
        InstanceCommand::Steps { id, execution } => {
            steps::print_steps(read_steps(rest, &id, &execution.unwrap_or_default()).await?, output)
        }
        InstanceCommand::Executions { id } => {
            steps::print_executions(&read_executions(rest, &id).await?, output)
        }
        InstanceCommand::Repair(args) => repair::run(rest, server, args).await,
        InstanceCommand::Reset(args) => rewind::reset(rest, output, args).await,
        InstanceCommand::Step(args) => steps::control(rest, output, args).await,
        InstanceCommand::Rewind(args) => rewind::rewind(rest, output, args).await,
        InstanceCommand::Purge(purge) => purge::run(rest, server, task_hub, purge).await,
    }
}
