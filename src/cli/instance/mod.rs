//! `durahub instance`: starts, shows and controls orchestration instances. The command sends the same gRPC calls as the
//! SDKs.
//!
//! - this file defines the arguments;
//! - [`change`]: start, raise, terminate, suspend, resume, restart, rewind, purge;
//! - [`list`]: the list of instances;
//! - [`read`]: get, wait;
//! - [`repair`]: steps, executions, reset, step, and the preview of a rewind;
//! - [`history`]: the events of an instance.
//!
//! The SDKs read payloads as JSON, so a text needs quotation marks: `--input '"Ann"'`, not `--input Ann`. The command
//! refuses an `--input` that is not JSON. It sends the content of `--input-file` unchanged, because a worker can also use
//! another format.

mod change;
mod history;
mod list;
mod read;
mod repair;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use durahub_proto::wire::OrchestrationStatus;
use prost_types::Timestamp;

use super::connect::{InHub, durable_task_client};
use super::output;
use crate::clock;

pub(super) use repair::Repairs;

#[derive(Debug, Subcommand)]
pub(super) enum InstanceCommand {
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
    /// List the executions that rewinds and resets have replaced, and the current one.
    Executions {
        /// Id of the instance.
        id: String,
    },
    /// Send an external event to an instance.
    Raise {
        /// Id of the instance.
        id: String,
        /// Name of the event.
        name: String,
        #[command(flatten)]
        data: Input,
    },
    /// Terminate an instance.
    Terminate {
        /// Id of the instance.
        id: String,
        /// Output of the terminated instance, as JSON.
        #[arg(long, value_name = "JSON", value_parser = parse_json)]
        output_payload: Option<String>,
        /// Terminate the child orchestrations too.
        #[arg(long)]
        recursive: bool,
    },
    /// Suspend an instance until you resume it.
    Suspend {
        /// Id of the instance.
        id: String,
        /// Reason that the history records.
        #[arg(long)]
        reason: Option<String>,
    },
    /// Resume a suspended instance.
    Resume {
        /// Id of the instance.
        id: String,
        /// Reason that the history records.
        #[arg(long)]
        reason: Option<String>,
    },
    /// Run an ended instance again with the same input, and print its id.
    Restart {
        /// Id of the instance.
        id: String,
        /// Start a new instance with a new id, and keep the old instance.
        #[arg(long)]
        new_id: bool,
    },
    /// Rewind a failed instance, so that its failed activities and child orchestrations run again.
    ///
    /// The server refuses if new steps, such as a refund, have followed the failure. Its message names the reset to use.
    Rewind {
        /// Id of the instance.
        id: String,
        /// Reason that the history records.
        #[arg(long)]
        reason: Option<String>,
        /// Only show what would happen.
        #[arg(long)]
        dry_run: bool,
    },
    /// Continue an instance from just before a step.
    ///
    /// The command first shows which steps run again. Events that were raised after the step arrive again.
    Reset(repair::ResetArgs),
    /// Send an open activity again, complete it or fail it, or fire a timer.
    Step(repair::StepArgs),
    /// Delete ended instances and print their number.
    Purge(PurgeArgs),
}

/// Arguments for a payload.
#[derive(Args, Clone, Debug)]
pub(super) struct Input {
    /// Payload as JSON. A text needs quotation marks, such as '"Ann"'.
    #[arg(long, value_name = "JSON", value_parser = parse_json)]
    input: Option<String>,
    /// File that contains the payload. Its content is sent unchanged. Use - for standard input.
    #[arg(long, value_name = "FILE", conflicts_with = "input")]
    input_file: Option<PathBuf>,
}

/// Argument for the time limit of a wait.
#[derive(Args, Clone, Debug)]
pub(super) struct Timeout {
    /// Time limit for the wait, such as 30s or 5m. Default: no limit.
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    timeout: Option<Duration>,
}

/// Arguments of commands that can wait for the end of the instance.
#[derive(Args, Clone, Debug)]
pub(super) struct Watch {
    /// Print the instance after each change, until it ends. If it does not change, print what it waits for.
    #[arg(long)]
    watch: bool,
    /// Time limit for --watch, such as 30s or 5m. Default: no limit.
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration, requires = "watch")]
    timeout: Option<Duration>,
}

#[derive(Args, Debug)]
pub(super) struct StartArgs {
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
    /// Replace an existing instance with the same id if it has one of these statuses. The history of the old instance is
    /// deleted. pending, running and suspended include terminated. Without this option, an existing instance is never
    /// replaced.
    #[arg(long, value_enum, value_name = "STATUS", value_delimiter = ',')]
    replace: Vec<StatusName>,
    #[command(flatten)]
    watch: Watch,
}

#[derive(Args, Debug)]
pub(super) struct PurgeArgs {
    /// Ids of the instances to delete.
    #[arg(conflicts_with_all = ["status", "created_from", "created_to"])]
    ids: Vec<String>,
    #[command(flatten)]
    filter: Filter,
    /// Delete the child orchestrations too.
    #[arg(long)]
    recursive: bool,
    /// Delete all ended instances of the task hub.
    #[arg(long, conflicts_with_all = ["ids", "status", "created_from", "created_to"])]
    all: bool,
    /// Time limit for a purge that selects instances by --all or by a filter. After this time, some of the instances
    /// may remain; the output then says so.
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration, conflicts_with = "ids")]
    timeout: Option<Duration>,
}

/// Arguments that select instances.
#[derive(Args, Debug)]
struct Filter {
    /// Select only instances with one of these statuses.
    #[arg(long, value_enum, value_name = "STATUS", value_delimiter = ',')]
    status: Vec<StatusName>,
    /// Select only instances that were created at this time or later: a time in UTC such as 2030-01-31T08:00:00Z, or a
    /// duration before now such as 1h.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    created_from: Option<Timestamp>,
    /// Select only instances that were created at this time or earlier.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    created_to: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Until {
    /// The instance has started.
    Start,
    /// The instance has ended.
    End,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum StatusName {
    Pending,
    Running,
    Suspended,
    Completed,
    Failed,
    Terminated,
}

impl StatusName {
    /// Whether an instance with this status has not ended.
    fn is_active(self) -> bool {
        matches!(self, StatusName::Pending | StatusName::Running | StatusName::Suspended)
    }
}

impl From<StatusName> for OrchestrationStatus {
    fn from(name: StatusName) -> Self {
        match name {
            StatusName::Pending => OrchestrationStatus::Pending,
            StatusName::Running => OrchestrationStatus::Running,
            StatusName::Suspended => OrchestrationStatus::Suspended,
            StatusName::Completed => OrchestrationStatus::Completed,
            StatusName::Failed => OrchestrationStatus::Failed,
            StatusName::Terminated => OrchestrationStatus::Terminated,
        }
    }
}

/// Converts statuses to their numbers in the protocol.
fn statuses(names: &[StatusName]) -> Vec<i32> {
    names.iter().map(|&name| OrchestrationStatus::from(name).into()).collect()
}

/// Parses a time in the past. A duration such as `1h` means the time before now.
pub(super) fn parse_time(text: &str) -> Result<Timestamp, String> {
    parse_relative_time(text, time_before_now)
}

/// Parses a time in the future. A duration such as `10s` means the time after now.
pub(super) fn parse_future_time(text: &str) -> Result<Timestamp, String> {
    parse_relative_time(text, |duration| time_after(clock::now(), nanos(duration)))
}

fn parse_relative_time(
    text: &str,
    to_time: impl Fn(Duration) -> Timestamp,
) -> Result<Timestamp, String> {
    let time = text.parse().ok().or_else(|| humantime::parse_duration(text).ok().map(to_time));
    time.ok_or_else(|| "write a time such as 2030-01-31T08:00:00Z, or a duration such as 1h".into())
}

fn time_before_now(duration: Duration) -> Timestamp {
    time_after(clock::now(), -nanos(duration))
}

fn time_after(now: i64, nanos: i64) -> Timestamp {
    output::nanos_to_timestamp(now.saturating_add(nanos))
}

fn nanos(duration: Duration) -> i64 {
    i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX)
}

/// Checks that a payload is JSON, which the SDKs require. The error shows how to quote the payload for the shell.
fn parse_json(text: &str) -> Result<String, String> {
    let is_json = |text: &str| serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok();
    if is_json(text) {
        return Ok(text.to_owned());
    }
    let with_double_quotes = text.replace('\'', "\"");
    let json = match text.chars().next() {
        Some('[' | '{') if is_json(&with_double_quotes) => with_double_quotes,
        Some('[' | '{') => {
            return Err("this is not JSON; put the whole value into single quotes, and each name and text into double \
                        quotes, such as '{\"name\": \"Ann\"}'"
                .to_owned());
        }
        _ => serde_json::json!(text).to_string(),
    };
    Err(format!("this is not JSON; write '{}'", json.replace('\'', r"'\''")))
}

pub(super) fn parse_tag(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("write KEY=VALUE".to_owned()),
    }
}

/// Runs a command and prints its output.
pub(super) async fn run(args: InHub<InstanceCommand>) -> anyhow::Result<()> {
    let output = args.server.output;
    let task_hub = args.server.task_hub(&args.hub);
    let connection = args.server.connect(Some(&task_hub)).await?;
    let rpc = durable_task_client(connection.clone());
    let target = |id| change::Target { rpc: rpc.clone(), output, id };
    let mut repairs = Repairs::new(connection.clone(), output);
    let text = |text: Option<String>| text.map(Into::into);
    match args.command {
        InstanceCommand::Start(start) => change::start(connection, output, start).await,
        InstanceCommand::Get { id, no_payloads, watch: Watch { watch: false, .. } } => {
            read::get(connection, output, &id, !no_payloads).await
        }
        InstanceCommand::Get { id, no_payloads, watch: Watch { watch: true, timeout } } => {
            read::watch(connection, output, &id, Until::End, !no_payloads, timeout).await
        }
        InstanceCommand::List(args) => list::run(connection, output, args).await,
        InstanceCommand::Wait { id, until, watch: false, wait } => {
            read::wait(connection, output, &id, until, wait.timeout).await
        }
        InstanceCommand::Wait { id, until, watch: true, wait } => {
            read::watch(connection, output, &id, until, true, wait.timeout).await
        }
        InstanceCommand::History(args) => history::show(rpc, output, args).await,
        InstanceCommand::Raise { id, name, data } => target(id).raise(name, data).await,
        InstanceCommand::Terminate { id, output_payload, recursive } => {
            target(id).terminate(text(output_payload), recursive).await
        }
        InstanceCommand::Suspend { id, reason } => target(id).suspend(text(reason)).await,
        InstanceCommand::Resume { id, reason } => target(id).resume(text(reason)).await,
        InstanceCommand::Restart { id, new_id } => target(id).restart(new_id).await,
        InstanceCommand::Steps { id, execution } => repairs.steps(&id, execution).await,
        InstanceCommand::Executions { id } => repairs.executions(id).await,
        InstanceCommand::Reset(args) => repairs.reset(args).await,
        InstanceCommand::Step(args) => repairs.control_step(args).await,
        InstanceCommand::Rewind { id, dry_run: true, .. } => {
            repairs.preview(&id, None).await.map(drop)
        }
        InstanceCommand::Rewind { id, reason, .. } => target(id).rewind(text(reason)).await,
        InstanceCommand::Purge(purge) => change::purge(rpc, output, purge).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_can_be_relative_to_now() {
        let now = clock::now() / 1_000_000_000;
        assert!((now - 3601..=now - 3599).contains(&parse_time("1h").unwrap().seconds));
        assert!((now + 9..=now + 11).contains(&parse_future_time("10s").unwrap().seconds));
        for parse in [parse_time, parse_future_time] {
            assert_eq!(parse("1970-01-01T00:00:07Z").unwrap().seconds, 7);
            assert!(parse("yesterday").is_err() && parse("5").is_err());
        }
        assert!(parse_time("1000000years").is_ok(), "a time before 1677 becomes the earliest time");
    }

    #[test]
    fn payloads_that_are_not_json_are_refused_with_the_right_quotation_marks() {
        for json in ["5", "\"Ann\"", "null", "{\"a\": [1, 2]}"] {
            assert_eq!(parse_json(json).as_deref(), Ok(json));
        }
        let hint = |text: &str| parse_json(text).unwrap_err();
        assert_eq!(hint("Tokyo"), "this is not JSON; write '\"Tokyo\"'");
        assert_eq!(hint("it's"), r#"this is not JSON; write '"it'\''s"'"#);
        assert_eq!(hint("['Tokyo']"), "this is not JSON; write '[\"Tokyo\"]'");
        assert!(hint("{name: Ann}").ends_with("such as '{\"name\": \"Ann\"}'"));
        assert_eq!(hint(""), "this is not JSON; write '\"\"'");
    }
}
