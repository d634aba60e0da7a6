//! The command line: parses the arguments, runs the command and prints errors.
//!
//! `durahub` without a command is the same as `durahub serve`. [`Config`] contains the settings of a node.
//!
//! A command that fails prints one error message to standard error. The exit code is then:
//!
//! | Code | Meaning |
//! | --- | --- |
//! | 1 | the command failed |
//! | 2 | the arguments are invalid |
//! | 3 to 9 | a command for a running server failed; [`failure`] defines the meaning of each code |
//! | 10 | `hub diff` has found a difference, and prints no error |
//! | 78 | the data directory of the node is incomplete, damaged or a copy, or the cluster rejected the node |
//!
//! The package [`durahub_cli`] has the commands for a running server. Here are those that need the code of a node, and [`bench`](mod@bench),
//! which must be as optimized as the node.

mod bench;
mod demo;
mod restore;

use std::process::ExitCode;

use anyhow::{Context, anyhow};
use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use durahub_base::auth;
use durahub_base::input::age_key;
use durahub_base::platform;
use durahub_base::telemetry::logs;
use durahub_base::telemetry::{FAST_BUILD_COMMAND, IS_SLOW_BUILD};
use durahub_cli::output::{self, print};
use durahub_cli::{
    backup, cluster, connect, entity, failure, health, hub, instance, job, replay, rule, schedule,
    time, values, worker,
};
use durahub_cluster::StartError;
use durahub_cluster::config::EXPELLED_EXIT_CODE;
use durahub_cluster::threads::EVENT_INTERVAL;

use crate::config::{Config, ConfigErrors, Flags, UnlistedFlags};
use crate::node;
use crate::node::panics;
use bench::BenchArgs;

/// Minimum number of threads of the async runtime. With fewer threads, a task that blocks for a moment could stop all
/// other tasks.
const MIN_THREADS: usize = 2;

#[derive(Debug, Parser)]
#[command(
    name = "durahub",
    // Otherwise the help would say `durahub.exe` on Windows.
    bin_name = "durahub",
    version,
    long_version = durahub_base::telemetry::version_text(env!("CARGO_PKG_VERSION"), node::COMMIT),
    about = "A self-hosted, Raft-replicated scheduler for durable orchestrations",
    long_about = "A self-hosted, Raft-replicated scheduler for durable orchestrations: the server behind the \
        Durable Task SDKs.\n\nWithout a command, durahub runs a node. The default settings are for a single node \
        that stores its data on disk, accepts connections from this machine only, and has the task hub \"default\". \
        You can give a setting as a flag, as a DURAHUB_* variable if it has one, or as a key of the TOML file; the first of these wins. \
        `durahub serve --help` lists all settings.",
    override_usage = "durahub [OPTIONS | COMMAND]",
    args_conflicts_with_subcommands = true,
    // The short help must fit into 24 lines.
    help_template = "{about-with-newline}{usage-heading} {usage}\nCommands:\n{subcommands}\n{options}",
    disable_version_flag = true,
    arg = clap::arg!(-V --version "Print version").action(clap::ArgAction::Version).hide_short_help(true),
    max_term_width = 120
)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    serve: UnlistedFlags,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a node (the default command). Its help lists all settings.
    ///
    /// The node runs until SIGTERM or Ctrl-C. A flag overrides a DURAHUB_* variable, and a variable overrides the TOML
    /// file.
    Serve(Flags),
    /// Run a temporary server with a small shop, to look around.
    ///
    /// The shop needs no SDK. It has orders to approve, to cancel and to repair after an outage. The command touches no data
    /// directory, reads no settings, and can run beside a real server.
    Demo(demo::DemoArgs),
    /// Check the configuration, or print all settings.
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Check whether a node is ready to accept work.
    ///
    /// The exit code is 0 if the node is ready, otherwise 1. Use this command for the health checks of containers,
    /// which may contain no other HTTP client.
    Health(health::HealthArgs),
    /// Show a cluster, add and remove nodes, and move leaders.
    Cluster(cluster::ClusterArgs),
    /// Create and configure task hubs, by command or from a file.
    Hub(hub::HubArgs),
    /// Start, show and control orchestration instances.
    Instance(connect::InHub<instance::InstanceCommand>),
    /// Apply one action to many instances, with a dry run.
    Job(connect::InHub<job::JobCommand>),
    /// Show, signal and call entities, and show their locks.
    Entity(connect::InHub<entity::EntityCommand>),
    /// Start orchestrations at planned times.
    Schedule(connect::InHub<schedule::ScheduleCommand>),
    /// Show the connected workers, and work without a worker.
    Worker(connect::InHub<worker::WorkerCommand>),
    /// Check new worker code against running orchestrations.
    ///
    /// The command reads their histories, and waits for the new worker on a port of its own. The worker receives only
    /// turns, and nothing that it answers is stored or executed. The exit code is 1 if an orchestration would break,
    /// and 8 if a history is unchecked.
    Replay(replay::ReplayArgs),
    /// Store a backup of a running server, or list backups.
    ///
    /// The backup contains all task hubs, as they were at one point in time. The server continues to work. For backups at an
    /// interval, see the setting backup.to.
    Backup(backup::BackupArgs),
    /// Create the data directory of a new node from a backup.
    ///
    /// The command accepts all flags of durahub serve, such as --data-dir. The directory must be empty. For a cluster, run
    /// the command on each node with its --node-id and --initial-cluster, and with the same backup. The number of nodes
    /// may differ from the old cluster, and with --repartition also the number of partitions. Stop the old cluster and its workers first.
    Restore(restore::RestoreArgs),
    /// Move the clock of a server for tests.
    Time(time::TimeArgs),
    /// Print a completion script for a shell.
    #[command(after_help = "Bash: run source <(durahub completions bash)\n\
        Zsh:  write the script to a file named _durahub in a directory of $fpath\n\
        Fish: write the script to ~/.config/fish/completions/durahub.fish\n\
        PowerShell: run durahub completions powershell | Out-String | Invoke-Expression")]
    Completions {
        /// Shell that reads the script.
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
    /// Create static tokens for authentication.
    #[command(subcommand)]
    Token(TokenCommand),
    /// Measure the throughput and latency of a server.
    ///
    /// The command starts instances, executes them with its own worker and checks their results. Latency is the time
    /// from the start call to the response that the instance has completed. The exit code is 1 if an instance failed or
    /// was lost.
    Bench(BenchArgs),
}

#[derive(Debug, Subcommand)]
enum TokenCommand {
    /// Create a token and print it together with its entry for auth.tokens_file.
    ///
    /// The entry contains only a hash of the token, so the token cannot be shown again.
    New {
        /// Name of the caller that will use the token. Grants and the audit log use this name.
        name: String,
        /// Roles of the caller, as ROLE@HUB, comma separated. The roles are viewer, reader, worker, contributor, admin.
        /// ROLE@* applies to all task hubs.
        #[arg(long, value_name = "GRANTS", value_delimiter = ',')]
        grants: Vec<String>,
    },
}

#[derive(Debug, Subcommand)]
enum ConfigCommand {
    /// Check all settings, and print them as TOML or list the problems.
    ///
    /// The command accepts all flags of durahub serve. The check includes the files that the settings name, such as
    /// certificates, keys and tokens, and the variables that a bucket for backups needs. The exit code is 1 if there is a problem.
    Check {
        /// The TOML file, instead of --config.
        #[arg(conflicts_with = "config")]
        file: Option<std::path::PathBuf>,
        /// Check only the settings, not the files that they name. Use this when the files are on another machine.
        #[arg(long)]
        without_files: bool,
        /// Print only the settings that differ from their defaults.
        #[arg(long)]
        changed: bool,
        #[command(flatten)]
        flags: UnlistedFlags,
    },
    /// Print all settings with their defaults and explanations as a TOML file.
    Reference,
}

/// Runs the command that the arguments name, and prints its error.
#[must_use]
pub fn main() -> ExitCode {
    panics::install();
    platform::enable_escape_sequences();
    platform::keep_new_files_private();
    let matches = values::with_common_rules(Cli::command()).try_get_matches().unwrap_or_else(|error| {
        if age_key::contains_secret(&error.to_string()) {
            let text = "an argument is a secret key; save it in a file, and name this file in --secret-key-file\n";
            clap::Error::raw(error.kind(), text).exit();
        }
        rule::with_better_tip(error).exit()
    });
    match run(Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())) {
        Ok(()) => {
            logs::flush(logs::FLUSH_TIME);
            ExitCode::SUCCESS
        }
        Err(error)
            if error
                .downcast_ref()
                .is_some_and(|it: &failure::Failure| it.reason == failure::Reason::Differs) =>
        {
            logs::flush(logs::FLUSH_TIME);
            exit_code(&error)
        }
        Err(error) => {
            let lines: Vec<_> =
                format!("error: {error:#}").lines().map(output::escape_controls).collect();
            logs::print_error(&(lines.join("\n") + "\n"));
            let reason = error.downcast_ref::<failure::Failure>().and_then(|it| it.error_reason);
            if let Some(reason) = reason
                && has_json_output(&matches)
            {
                // Scripts take any text on standard output for a result.
                let json =
                    serde_json::json!({ "message": format!("{error:#}"), "reason": reason.name() });
                logs::print_error(&format!("{json}\n"));
            }
            exit_code(&error)
        }
    }
}

fn has_json_output(matches: &clap::ArgMatches) -> bool {
    matches!(matches.try_get_one("format"), Ok(Some(connect::Output::Json)))
        || matches.subcommand().is_some_and(|(_, inner)| has_json_output(inner))
}

fn exit_code(error: &anyhow::Error) -> ExitCode {
    if let Some(failure) = error.downcast_ref::<failure::Failure>() {
        return ExitCode::from(failure.reason as u8);
    }
    match error.downcast_ref::<StartError>() {
        Some(
            StartError::Incomplete { .. }
            | StartError::UnfinishedRestore { .. }
            | StartError::Identity { .. }
            | StartError::SecondProcess { .. }
            | StartError::Broken { .. }
            | StartError::Damaged { .. },
        ) => ExitCode::from(EXPELLED_EXIT_CODE as u8),
        _ => ExitCode::FAILURE,
    }
}

fn run(cli: Cli) -> anyhow::Result<()> {
    match cli.command.unwrap_or(Command::Serve(cli.serve.0)) {
        Command::Serve(flags) => serve(flags),
        Command::Config(ConfigCommand::Check {
            file,
            without_files,
            changed,
            flags: UnlistedFlags(mut flags),
        }) => {
            flags.config = flags.config.or(file);
            let config = load(&flags)?.with_checked_ports()?;
            let warnings = if without_files {
                node::check_without_files(&config)?;
                Vec::new()
            } else {
                node::check(&config)?
            };
            let warnings =
                warnings.iter().chain(&config.warnings).map(|it| format!("\n# Warning: {it}\n"));
            let unused = config.unused.iter().map(|it| format!("\n# Not used: {it}\n"));
            let settings = if changed { config.changes_to_toml() } else { config.to_toml() };
            print(&(settings + &warnings.chain(unused).collect::<String>()))
        }
        Command::Config(ConfigCommand::Reference) => print(&Config::default().to_toml()),
        Command::Demo(args) => runtime()?.block_on(demo::run(args)),
        Command::Health(args) => print(&runtime()?.block_on(health::run(&args))?),
        Command::Cluster(args) => runtime()?.block_on(cluster::run(args)),
        Command::Hub(args) => runtime()?.block_on(hub::run(args)),
        Command::Instance(args) => runtime()?.block_on(args.run(instance::run)),
        Command::Job(args) => runtime()?.block_on(args.run(job::run)),
        Command::Entity(args) => runtime()?.block_on(args.run(entity::run)),
        Command::Schedule(args) => runtime()?.block_on(args.run(schedule::run)),
        Command::Time(args) => runtime()?.block_on(time::run(args)),
        Command::Worker(args) => runtime()?.block_on(args.run(worker::run)),
        Command::Replay(args) => runtime()?.block_on(replay::run(args)),
        Command::Backup(args) => runtime()?.block_on(backup::run(args)),
        Command::Restore(args) => runtime()?.block_on(restore::run(&args, load(&args.flags.0)?)),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "durahub", &mut script);
            print(&String::from_utf8(script).context("write the completion script")?)
        }
        Command::Token(TokenCommand::New { name, grants }) => print(&new_token(&name, &grants)?),
        Command::Bench(args) => run_benchmark(&args),
    }
}

fn serve(flags: Flags) -> anyhow::Result<()> {
    let file = Config::file(&flags, |name| std::env::var(name).ok());
    let source = node::ConfigSource::new(file, move || load(&flags)?.with_checked_ports());
    let config = source.load()?;
    logs::start(&config.log_level, config.log_format)?;
    if config.exit_when_input_closes {
        node::shutdown::exit_when_input_closes();
    }
    runtime()?.block_on(async {
        let first_signal = node::shutdown::first_signal()?;
        let drain_timeout = config.limits.drain_timeout;
        // Some steps of a start do not look at the signal, so it gets a task of its own.
        let stop = tokio::spawn(async move {
            first_signal.await;
            node::shutdown::exit_if_stop_hangs(drain_timeout);
        });
        Box::pin(node::run(node::Purpose::Server, config, source, async { drop(stop.await) })).await
    })
}

fn new_token(name: &str, grants: &[String]) -> anyhow::Result<String> {
    if let Some(invalid) = grants.iter().find(|grant| auth::Grant::parse(grant).is_none()) {
        let text = format!(
            "--grants: {invalid:?} is not a grant; write ROLE@HUB, such as worker@orders or admin@*"
        );
        return Err(failure::Failure::usage(text).into());
    }
    let (token, sha256) = auth::new_token()
        .map_err(|_| anyhow!("the operating system returned no random numbers for the token"))?;
    // The values are written as JSON. A string or an array of strings has the same form in TOML.
    let (name, grants) = (serde_json::json!(name), serde_json::json!(grants));
    Ok(format!(
        "# The token. It cannot be shown again:\n{token}\n\n# Entry for auth.tokens_file:\n[[token]]\nname = {name}\n\
         sha256 = \"{sha256}\"\ngrants = {grants}\n"
    ))
}

fn load(flags: &Flags) -> Result<Config, ConfigErrors> {
    let mut config = Config::load(flags, |name| std::env::var(name).ok())?;
    let variables = std::env::vars_os().filter_map(|(name, value)| {
        Some((name.into_string().ok()?, value.to_string_lossy().into_owned()))
    });
    let mut of_commands = Vec::new();
    collect_variables(&Cli::command(), &mut of_commands);
    config.unused.extend(Config::unknown_variables(variables, of_commands));
    if Config::file(flags, |name| std::env::var(name).ok()).is_none()
        && std::path::Path::new("durahub.toml").exists()
    {
        config.unused.push(
            "the file durahub.toml in this directory; to use it, add --config durahub.toml"
                .to_owned(),
        );
    }
    Ok(config)
}

/// Collects the names of the environment variables that a command and its subcommands read.
fn collect_variables(command: &clap::Command, names: &mut Vec<String>) {
    let variables = command.get_arguments().filter_map(clap::Arg::get_env);
    names.extend(variables.map(|name| name.to_string_lossy().into_owned()));
    command.get_subcommands().for_each(|command| collect_variables(command, names));
}

fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(cores.max(MIN_THREADS))
        .event_interval(EVENT_INTERVAL)
        .thread_name("durahub")
        .enable_all()
        .build()
        .context("start the async runtime")
}

fn run_benchmark(args: &BenchArgs) -> anyhow::Result<()> {
    if IS_SLOW_BUILD {
        output::note(&format!(
            "this is a slow build, without optimization; to measure the real speed, install the fast one for the \
             server and the benchmark: {FAST_BUILD_COMMAND}"
        ));
    }
    // All errors of the benchmark must have the exit code 1. A `Failure` has its own exit code, so only its text is kept.
    bench::run(args).map_err(|error| anyhow!("{error:#}"))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn command_line_definition_is_valid() {
        values::with_common_rules(Cli::command()).debug_assert();
    }

    #[test]
    fn flags_work_with_and_without_serve() {
        for line in
            [&["durahub", "--partitions", "3"][..], &["durahub", "serve", "--partitions", "3"]]
        {
            let cli = Cli::try_parse_from(line).unwrap();
            let Command::Serve(flags) = cli.command.unwrap_or(Command::Serve(cli.serve.0)) else {
                panic!("{line:?}")
            };
            assert_eq!(Config::load(&flags, |_| None).unwrap().partitions, 3);
        }
        assert!(Cli::try_parse_from(["durahub", "--partitions", "3", "serve"]).is_err());
    }

    #[test]
    fn short_help_fits_one_screen() {
        let help = Cli::command().term_width(80).render_help().to_string();
        assert!(help.lines().count() <= 24, "{help}");
        for command in ["serve", "instance", "cluster", "bench", "--config"] {
            assert!(help.contains(&format!("  {command} ")), "{command} is missing in:\n{help}");
        }
        let check = Cli::command().find_subcommand_mut("config").unwrap().clone();
        let help = check.find_subcommand("check").unwrap().clone().render_help().to_string();
        assert!(help.lines().count() <= 24, "{help}");
    }

    #[test]
    fn help_names_flag_unit_default_and_variable_of_every_setting() {
        let mut command = Cli::command();
        let help = command.find_subcommand_mut("serve").unwrap().render_long_help().to_string();
        for part in [
            "--max-message-bytes <BYTES>",
            "[default: 64MiB] [env: DURAHUB_MAX_MESSAGE_BYTES]",
            "[default: default] [env: DURAHUB_TASK_HUBS, DTS_TASK_HUB_NAMES]",
            "[default: 0] [env: DURAHUB_CACHE_MB]",
            "--ephemeral[=<BOOL>]",
        ] {
            assert!(help.replace('\n', " ").contains(part), "{part:?} is missing in:\n{help}");
        }
    }
}
