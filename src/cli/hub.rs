//! `durahub hub`: creates, lists and deletes task hubs, and changes their settings and their rules.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Arg, ArgMatches, Args, FromArgMatches, Subcommand};
use durahub_api::hubs::hub_file::json_schema;
use durahub_api::model::{InstanceStatus, Items, Retention, TaskHub};
use durahub_base::input::choice::most_similar;
use durahub_base::input::duration;
use durahub_proto::{ErrorReason, wire};
use durahub_runtime::policy::hub_settings::{FROZEN, HUB_SETTINGS, retention_values};
use durahub_runtime::policy::retention;
use serde_json::{Value, json};
use tonic::Code;

use super::connect::{Output, ServerArgs};
use super::failure::{EXIT_CODES, Failure, Reason};
use super::hub_name::HubFlag;
use super::rest::Rest;
use super::{confirm, freeze, hub_file, hub_health, limit, output, resend, rule};

/// The statuses that have a retention.
const ENDED: [InstanceStatus; 3] =
    [InstanceStatus::Completed, InstanceStatus::Failed, InstanceStatus::Terminated];

/// Arguments of `durahub hub`.
#[derive(Args, Debug)]
#[command(after_help = EXIT_CODES)]
pub struct HubArgs {
    #[command(subcommand)]
    command: HubCommand,
    #[command(flatten)]
    server: ServerArgs,
    #[command(flatten)]
    flag: HubFlag,
}

#[derive(Debug, Subcommand)]
enum HubCommand {
    /// Print a file with the rules that we advise for a new application.
    ///
    /// Save it with `durahub hub init > hub.toml`, read its comments, and apply it. The command needs no server.
    Init {
        /// Name of the task hub. Default: default.
        name: Option<String>,
    },
    /// Make a task hub match a file, and print each change.
    ///
    /// The command checks the whole file first, and creates the task hub if it is missing. An option that an entry omits
    /// returns to its default. Pauses and a freeze stay. You can repeat an interrupted apply.
    Apply(hub_file::ApplyArgs),
    /// Print what an apply would change.
    ///
    /// The exit code is 0 if the task hub matches the file, and 10 if it differs. Any other code is an error.
    Diff(hub_file::FileArgs),
    /// Print the file of a task hub.
    Export {
        /// Name of the task hub.
        name: Option<String>,
    },
    /// Print the JSON Schema of the file, for the completion in an editor.
    Schema,
    /// Show the rules of a name, or change single options of it.
    ///
    /// The flags are the options of the file, and those that you omit keep their values. The command prints each change as a line
    /// for the file. Copy it there, because the next apply resets each name that the file has.
    ///
    /// Without options, the command lists the rules of the name and of each pattern that matches it, the most specific first. All
    /// of their limits and exceptions apply. For any other option, only the first value counts, or either of two patterns with
    /// the same length.
    Rule(rule::RuleArgs),
    /// Create a task hub.
    ///
    /// If the task hub exists, the exit code is 9. For a setup script that can run several times, add --idempotent.
    Create {
        /// Name of the task hub: 1 to 64 letters, digits, '-' or '_'.
        name: Option<String>,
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
    /// Show the executions, failures and durations of each activity, orchestration and entity in the last hour.
    ///
    /// An execution is an attempt of an activity, an orchestration that has ended or continued as new, or an operation of an entity.
    /// Names that fail, are held or have become slow come first.
    Health(hub_health::HealthArgs),
    /// Run all activities with a name now that wait for their next attempt.
    ///
    /// After an outage, the backoff of a retried activity can be five minutes (hub rule --retry-for). This command ends
    /// the backoff. It also resends the activities that all workers have given back. Limits still apply. If no such activity waits, the exit code is 9.
    Resend(resend::ResendArgs),
    /// Make a task hub refuse changes and hand out no work, for example before its last backup.
    ///
    /// Reads continue, and running activities finish. The command waits for them. If you interrupt it, the task hub stays
    /// frozen. A backup of a frozen task hub is frozen after its restore.
    Freeze {
        /// Name of the task hub.
        name: Option<String>,
    },
    /// Let a frozen task hub continue.
    Unfreeze {
        /// Name of the task hub.
        name: Option<String>,
    },
    /// Delete a task hub and all its data.
    Delete {
        /// Name of the task hub.
        name: Option<String>,
        /// Confirm that the command deletes data.
        #[arg(long)]
        yes: bool,
    },
    /// Show how long a task hub keeps ended instances, or change these times.
    ///
    /// The time begins when an instance ends. An instance is not deleted while one of its child orchestrations runs.
    /// An entity is deleted only if its name has a rule: hub rule --entity chat --idle 30d.
    Retention {
        /// Name of the task hub.
        name: Option<String>,
        /// Time to keep completed instances, from 1s to 10years. off: forever. default: the setting of the server.
        #[arg(long, value_name = "TIME", value_parser = parse_retention)]
        completed: Option<KeepFor>,
        /// Time to keep failed instances. The values are the same as for --completed.
        #[arg(long, value_name = "TIME", value_parser = parse_retention)]
        failed: Option<KeepFor>,
        /// Time to keep terminated instances. The values are the same as for --completed.
        #[arg(long, value_name = "TIME", value_parser = parse_retention)]
        terminated: Option<KeepFor>,
        /// At a terminal, do not ask before a shorter time deletes instances.
        #[arg(long)]
        yes: bool,
    },
    /// Show the settings of a task hub, or change them.
    ///
    /// With the value "default", the setting of the server applies.
    Set {
        /// Name of the task hub.
        name: Option<String>,
        #[command(flatten)]
        values: SettingArgs,
        /// At a terminal, do not ask before a shorter retention deletes instances.
        #[arg(long)]
        yes: bool,
    },
    /// Pause or resume the work with a name, or show how much work waits for each limit.
    ///
    /// A limit says how many activities, orchestrations or entities with a name may run at the same time, and how many
    /// may start per second, in the whole cluster. `hub rule` sets these numbers. You can pause any name, even without a limit.
    Limit(limit::LimitArgs),
}

/// A retention in milliseconds. 0 means forever, and `None` the setting of the server.
#[derive(Clone, Copy, Debug)]
struct KeepFor(Option<u64>);

/// One flag for each setting of a task hub.
#[derive(Debug)]
struct SettingArgs(BTreeMap<String, String>);

impl Args for SettingArgs {
    fn augment_args(command: clap::Command) -> clap::Command {
        let flags = HUB_SETTINGS.iter().map(|it| Arg::new(it.name).long(it.name).help(it.help));
        command.args(flags.map(|flag| flag.value_name("VALUE")))
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for SettingArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let value = |name: &str| Some((name.to_owned(), matches.get_one::<String>(name)?.clone()));
        Ok(Self(HUB_SETTINGS.iter().filter_map(|it| value(it.name)).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|new| self.0.extend(new.0))
    }
}

/// Runs a command and prints its output.
pub async fn run(args: HubArgs) -> anyhow::Result<()> {
    let (server, flag) = (&args.server, &args.flag);
    match args.command {
        HubCommand::Init { name } => hub_file::init(server, &flag.select_or_default(server, name)?),
        HubCommand::Apply(file) => hub_file::apply(server, flag, file).await,
        HubCommand::Diff(file) => hub_file::diff(server, flag, file).await,
        HubCommand::Export { name } => hub_file::export(server, &flag.select(server, name)?).await,
        HubCommand::Health(health) => hub_health::run(server, flag, health).await,
        HubCommand::Resend(resend) => resend::run(server, flag, resend).await,
        HubCommand::Schema => output::print(&format!("{:#}\n", json_schema())),
        HubCommand::Create { name, recreate, yes } => {
            let name = if recreate { flag.explicit(name) } else { flag.select(server, name) }?;
            require_yes(!recreate || yes, &name)?;
            let hubs = list_hubs(server).await?;
            let existed = hubs.iter().any(|hub| hub.name == name);
            if let Some(other) =
                hubs.iter().find(|hub| !existed && hub.name.eq_ignore_ascii_case(&name))
            {
                output::note(&format!(
                    "the task hub {} differs only in case, and is another task hub",
                    other.name
                ));
            }
            let request = wire::CreateTaskHubRequest { recreate_if_exists: recreate };
            let mut rpc = server.connect_to_hub(&name).await?;
            rpc.create_task_hub(request).await.map_err(Failure::from)?;
            let result = match (existed, recreate) {
                (true, true) => "deleted and created again",
                (true, false) => unchanged(server, &name, "already exists")?,
                (false, _) => "created",
            };
            print_done(server.output, &name, result)
        }
        HubCommand::Delete { name, yes } => {
            let name = flag.explicit(name)?;
            require_yes(yes, &name)?;
            let existed = list_hubs(server).await?.iter().any(|hub| hub.name == name);
            let mut rpc = server.connect_to_hub(&name).await?;
            rpc.delete_task_hub(wire::DeleteTaskHubRequest {}).await.map_err(Failure::from)?;
            let result = match existed {
                true => "deleted; the server removes its data in the background",
                false => unchanged(server, &name, "does not exist")
                    .map_err(|it| it.because(ErrorReason::HubNotFound))?,
            };
            print_done(server.output, &name, result)
        }
        HubCommand::Rule(rule) => rule::run(server, flag, rule).await,
        HubCommand::Limit(limit) => limit::run(server, flag, limit).await,
        HubCommand::Freeze { name } => {
            let name = flag.select(server, name)?;
            let hub = server.rest(&["hubs", &name]).await?;
            freeze::set(&hub, true).await?;
            freeze::wait_for_workers(&hub, &name).await?;
            print_done(server.output, &name, "is frozen, and no work runs")
        }
        HubCommand::Unfreeze { name } => {
            let name = flag.select(server, name)?;
            freeze::set(&server.rest(&["hubs", &name]).await?, false).await?;
            print_done(server.output, &name, "continues")
        }
        HubCommand::List => {
            let hubs = match &flag.task_hub {
                Some(name) => vec![find(server, name.trim()).await?],
                None => list_hubs(server).await?,
            };
            for hub in hubs
                .iter()
                .filter(|hub| hub.settings.get(FROZEN).is_some_and(|it| it.value == "yes"))
            {
                output::note(&format!("task hub {} is frozen", hub.name));
            }
            print_hubs(server.output, &hubs)
        }
        HubCommand::Set { name, values: SettingArgs(values), yes } => {
            let name = flag.select(server, name)?;
            if !values.is_empty() {
                let rest = confirm_settings(server, &name, &values, yes).await?;
                rest.call("PATCH", &["settings"]).body(values).run().await?;
            }
            let hub = find(server, &name).await?;
            if server.output == Output::Json {
                return output::print_json(&hub_json(&hub));
            }
            let settings = Vec::from_iter(hub.settings);
            output::print(&output::list(["SETTING", "VALUE"], &settings, |(name, it)| {
                let mark = if it.is_default { " (default)" } else { "" };
                [output::escape_controls(name), it.value.clone() + mark]
            }))
        }
        HubCommand::Retention { name, completed, failed, terminated, yes } => {
            let name = flag.select(server, name)?;
            let times = [completed, failed, terminated].map(|it| Some(it?.0));
            let values = retention_values(times);
            if !values.is_empty() {
                let rest = confirm_settings(server, &name, &values, yes).await?;
                let given =
                    ENDED.iter().zip(times).filter_map(|(status, time)| Some((status, time?)));
                rest.call("PATCH", &["retention"]).body(BTreeMap::from_iter(given)).run().await?;
            }
            let hub = find(server, &name).await?;
            match server.output {
                Output::Table => print_hubs(Output::Table, &[hub]),
                Output::Json => output::print_json(&hub_json(&hub)),
            }
        }
    }
}

/// Returns an error if the user did not confirm that the command deletes data.
fn require_yes(confirmed: bool, name: &str) -> Result<(), Failure> {
    if confirmed {
        return Ok(());
    }
    let text =
        format!("this command deletes all data of the task hub {name}; add --yes to confirm");
    Err(Failure::usage(text))
}

/// Fails without `--idempotent`. Otherwise returns `state`.
fn unchanged<'a>(server: &ServerArgs, name: &str, state: &'a str) -> Result<&'a str, Failure> {
    let failure =
        Failure::new(Reason::Unchanged, format!("task hub {name} {state}; nothing has changed"));
    if server.idempotent { Ok(state) } else { Err(failure) }
}

/// Connects for a change of settings, and asks a person at a terminal if the new ones delete instances.
async fn confirm_settings(
    server: &ServerArgs,
    name: &str,
    values: &BTreeMap<String, String>,
    is_confirmed: bool,
) -> anyhow::Result<Rest> {
    let rest = server.rest(&["hubs", name]).await?;
    if !is_confirmed && confirm::has_terminal() {
        match rest.post(&["settings", "preview"]).body(values).read().await {
            Err(failure)
                if matches!(failure.code, Some(Code::InvalidArgument | Code::NotFound)) =>
            {
                return Err(failure.into());
            }
            count => confirm::ask_to_delete(count, name, "new retention")?,
        }
    }
    Ok(rest)
}

/// Returns the task hub that a misspelt name probably means.
pub(crate) async fn similar_name(server: &ServerArgs, name: &str) -> Option<String> {
    let hubs = list_hubs(server).await.ok()?;
    most_similar(name, hubs.iter().map(|hub| hub.name.as_str())).map(str::to_owned)
}

fn print_done(output: Output, name: &str, result: &str) -> anyhow::Result<()> {
    output.print(&format!("task hub {name} {result}\n"), &json!({ "name": name }))
}

/// Parses the value of `--completed`, `--failed` or `--terminated`.
fn parse_retention(text: &str) -> Result<KeepFor, &'static str> {
    retention::parse_retention(text).map(KeepFor)
}

async fn find(server: &ServerArgs, name: &str) -> anyhow::Result<TaskHub> {
    let hub = list_hubs(server).await?.into_iter().find(|hub| hub.name == name);
    Ok(hub.ok_or_else(|| {
        Failure::new(Reason::NotFound, format!("there is no task hub {name}"))
            .because(ErrorReason::HubNotFound)
    })?)
}

async fn list_hubs(server: &ServerArgs) -> anyhow::Result<Vec<TaskHub>> {
    let hubs: Items<TaskHub> =
        server.rest(&["hubs"]).await?.get(&[]).with("current", true).read().await?;
    Ok(hubs.items)
}

/// Formats a retention time for JSON, such as `7days`. `off` means that the server never deletes the instances.
fn format_retention(time: &Retention) -> String {
    match time.milliseconds {
        0 => "off".to_owned(),
        time => humantime::format_duration(Duration::from_millis(time)).to_string(),
    }
}

/// Returns the retention times of completed, failed and terminated instances.
fn retention_times(hub: &TaskHub) -> [Retention; 3] {
    ENDED.map(|status| hub.retention[&status])
}

fn print_hubs(output: Output, hubs: &[TaskHub]) -> anyhow::Result<()> {
    if matches!(output, Output::Json) {
        let hubs = hubs.iter().map(hub_json);
        return output::print_json(&json!({ "taskHubs": hubs.collect::<Vec<_>>() }));
    }
    let head = ["TASK HUB", "CREATED", "KEEP COMPLETED", "KEEP FAILED", "KEEP TERMINATED"];
    output::print(&output::list(head, hubs, |hub| {
        let [completed, failed, terminated] = retention_times(hub).map(|time| {
            let kept = if time.milliseconds == 0 {
                "forever".to_owned()
            } else {
                duration::format(Duration::from_millis(time.milliseconds))
            };
            kept + if time.is_default { " (default)" } else { "" }
        });
        let created = output::time(hub.created_at);
        [hub.name.clone(), created, completed, failed, terminated]
    }))
}

fn hub_json(hub: &TaskHub) -> Value {
    let [completed, failed, terminated] = retention_times(hub)
        .map(|time| json!({ "staysFor": format_retention(&time), "configured": time.is_default }));
    json!({
        "settings": hub.settings,
        "name": hub.name,
        "createdAt": hub.created_at,
        "retention": { "completed": completed, "failed": failed, "terminated": terminated },
    })
}
