//! `durahub hub`: creates, lists and deletes task hubs, and sets their retention times and their limits.

use std::time::Duration;

use clap::{Args, Subcommand};
use durahub_proto::own::task_hub_service_client::TaskHubServiceClient;
use durahub_proto::{own, wire};
use serde_json::{Value, json};

use super::connect::{Output, ServerArgs};
use super::failure::{EXIT_CODES, Failure, Reason};
use super::{limit, output};

/// Arguments of `durahub hub`.
#[derive(Args, Debug)]
#[command(after_help = EXIT_CODES)]
pub(super) struct HubArgs {
    #[command(subcommand)]
    command: HubCommand,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Subcommand)]
enum HubCommand {
    /// Create a task hub if it does not exist.
    ///
    /// The exit code is 0 even if the task hub exists, so that a setup script can run several times.
    Create {
        /// Name of the task hub: 1 to 64 letters, digits, '-' or '_'.
        name: String,
        /// Delete an existing task hub with this name and all its data first. Needs --yes.
        #[arg(long)]
        recreate: bool,
        /// Confirm that the command deletes data.
        #[arg(long)]
        yes: bool,
    },
    /// List all task hubs and how long they keep ended instances.
    ///
    /// If a task hub has no retention of its own, the setting of the server applies. The list marks such times with
    /// "(default)".
    List,
    /// Show how long a task hub keeps ended instances, or change these times.
    ///
    /// The time begins when an instance ends. An instance is not deleted while one of its child orchestrations runs.
    /// Entities are never deleted.
    Retention {
        /// Name of the task hub.
        name: String,
        /// Time to keep completed instances, from 1s to 10years. off: forever. default: the setting of the server.
        #[arg(long, value_name = "TIME", value_parser = parse_retention)]
        completed: Option<own::KeepFor>,
        /// Time to keep failed instances. The values are the same as for --completed.
        #[arg(long, value_name = "TIME", value_parser = parse_retention)]
        failed: Option<own::KeepFor>,
        /// Time to keep terminated instances. The values are the same as for --completed.
        #[arg(long, value_name = "TIME", value_parser = parse_retention)]
        terminated: Option<own::KeepFor>,
    },
    /// Show the limits of a task hub, or change one.
    ///
    /// A limit says how many activities, orchestrations or entities with a name may run at the same time, and how many
    /// may start per second, in the whole cluster. Other work continues. If several limits apply, the work waits for all
    /// of them. A new limit counts only work that starts afterwards. Flags that you omit keep their values.
    Limit(limit::LimitArgs),
    /// Delete a task hub and all its data.
    Delete {
        /// Name of the task hub.
        name: String,
        /// Confirm that the command deletes data.
        #[arg(long)]
        yes: bool,
    },
}

/// Runs a command and prints its output.
pub(super) async fn run(args: HubArgs) -> anyhow::Result<()> {
    match args.command {
        HubCommand::Create { name, recreate, yes } => {
            confirm(!recreate || yes, &name)?;
            let existed = exists(&args.server, &name).await?;
            let request = wire::CreateTaskHubRequest { recreate_if_exists: recreate };
            let mut rpc = args.server.connect_to_hub(&name).await?;
            rpc.create_task_hub(request).await.map_err(Failure::from)?;
            let result = match (existed, recreate) {
                (true, true) => "deleted and created again",
                (true, false) => return Err(unchanged(&name, "already exists")),
                (false, _) => "created",
            };
            print_done(args.server.output, &name, result)
        }
        HubCommand::Delete { name, yes } => {
            confirm(yes, &name)?;
            let existed = exists(&args.server, &name).await?;
            let mut rpc = args.server.connect_to_hub(&name).await?;
            rpc.delete_task_hub(wire::DeleteTaskHubRequest {}).await.map_err(Failure::from)?;
            let result = match existed {
                true => "deleted; the server removes its data in the background",
                false => return Err(unchanged(&name, "does not exist")),
            };
            print_done(args.server.output, &name, result)
        }
        HubCommand::Limit(limit) => limit::run(&args.server, limit).await,
        HubCommand::List => {
            let hubs = list_hubs(&args.server).await?;
            print_hubs(args.server.output, &hubs)
        }
        HubCommand::Retention { name, completed, failed, terminated } => {
            let request = own::SetRetentionRequest { completed, failed, terminated };
            let hub = set_retention(&args.server, &name, request).await?;
            match args.server.output {
                Output::Table => print_hubs(Output::Table, &[hub]),
                Output::Json => output::print_json(&hub_json(&hub)),
            }
        }
    }
}

async fn exists(server: &ServerArgs, name: &str) -> anyhow::Result<bool> {
    Ok(list_hubs(server).await?.iter().any(|hub| hub.name == name))
}

/// Returns an error if the user did not confirm that the command deletes data.
fn confirm(confirmed: bool, name: &str) -> Result<(), Failure> {
    if confirmed {
        return Ok(());
    }
    let text =
        format!("this command deletes all data of the task hub {name}; add --yes to confirm");
    Err(Failure::new(Reason::Usage, text))
}

fn unchanged(name: &str, reason: &str) -> anyhow::Error {
    Failure::new(Reason::Unchanged, format!("task hub {name} {reason}; nothing has changed")).into()
}

fn print_done(output: Output, name: &str, result: &str) -> anyhow::Result<()> {
    match output {
        Output::Table => output::print(&format!("task hub {name} {result}\n")),
        Output::Json => output::print_json(&json!({ "name": name })),
    }
}

/// Parses the value of `--completed`, `--failed` or `--terminated`.
fn parse_retention(text: &str) -> Result<own::KeepFor, String> {
    let milliseconds = match text {
        "default" => None,
        "off" => Some(0),
        time => {
            let time = humantime::parse_duration(time).map_err(|_| ALLOWED_TIMES.to_owned())?;
            let time = u64::try_from(time.as_millis()).ok().filter(|time| *time > 0);
            Some(time.ok_or_else(|| ALLOWED_TIMES.to_owned())?)
        }
    };
    Ok(own::KeepFor { milliseconds })
}

const ALLOWED_TIMES: &str = "write a time such as 12h or 30d, off or default";

/// Sets the retention times that the request contains, and returns the task hub. A request without times changes
/// nothing.
async fn set_retention(
    server: &ServerArgs,
    name: &str,
    request: own::SetRetentionRequest,
) -> anyhow::Result<own::TaskHub> {
    if request == own::SetRetentionRequest::default() {
        let hub = list_hubs(server).await?.into_iter().find(|hub| hub.name == name);
        let not_found = || Failure::new(Reason::NotFound, format!("there is no task hub {name}"));
        return Ok(hub.ok_or_else(not_found)?);
    }
    let mut rpc = TaskHubServiceClient::new(server.connect(Some(name)).await?);
    let answer = rpc.set_retention(request).await.map_err(Failure::from)?.into_inner();
    Ok(answer.task_hub.unwrap_or_default())
}

async fn list_hubs(server: &ServerArgs) -> anyhow::Result<Vec<own::TaskHub>> {
    let mut rpc = TaskHubServiceClient::new(server.connect(None).await?);
    let (mut hubs, mut after) = (Vec::new(), String::new());
    loop {
        let request = own::ListTaskHubsRequest { after, page_size: 0 };
        let page = rpc.list_task_hubs(request).await.map_err(Failure::from)?.into_inner();
        hubs.extend(page.task_hubs);
        after = page.next_after;
        if after.is_empty() {
            return Ok(hubs);
        }
    }
}

fn creation_time(hub: &own::TaskHub) -> String {
    output::nanos_to_timestamp(hub.created).to_string()
}

/// Formats a retention time, such as `7days`. `off` means that the server never deletes the instances.
fn format_retention(time: &own::Retention) -> String {
    match time.milliseconds {
        0 => "off".to_owned(),
        time => humantime::format_duration(Duration::from_millis(time)).to_string(),
    }
}

/// Returns the retention times of completed, failed and terminated instances.
fn retention_times(hub: &own::TaskHub) -> [own::Retention; 3] {
    // Older servers send no retention times, because they never delete instances.
    let forever = own::Retention { milliseconds: 0, configured: true };
    [&hub.completed, &hub.failed, &hub.terminated].map(|time| time.unwrap_or(forever))
}

fn print_hubs(output: Output, hubs: &[own::TaskHub]) -> anyhow::Result<()> {
    if matches!(output, Output::Json) {
        let hubs = hubs.iter().map(hub_json);
        return output::print_json(&json!({ "taskHubs": hubs.collect::<Vec<_>>() }));
    }
    let head = ["TASK HUB", "CREATED", "KEEP COMPLETED", "KEEP FAILED", "KEEP TERMINATED"];
    output::print(&output::list(head, hubs, |hub| {
        let [completed, failed, terminated] = retention_times(hub).map(|time| {
            let kept =
                if time.milliseconds == 0 { "forever".to_owned() } else { format_retention(&time) };
            kept + if time.configured { " (default)" } else { "" }
        });
        let created = output::time(Some(&output::nanos_to_timestamp(hub.created)));
        [hub.name.clone(), created, completed, failed, terminated]
    }))
}

fn hub_json(hub: &own::TaskHub) -> Value {
    let [completed, failed, terminated] = retention_times(hub)
        .map(|time| json!({ "staysFor": format_retention(&time), "configured": time.configured }));
    json!({
        "name": hub.name,
        "createdAt": creation_time(hub),
        "retention": { "completed": completed, "failed": failed, "terminated": terminated },
    })
}
