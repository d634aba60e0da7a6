//! `durahub restore`.

use std::path::PathBuf;

use clap::Args;
use durahub_backup::{format_millis, format_time};
use durahub_base::clock;
use durahub_cli::backup::{LOCATIONS, parse_location};
use durahub_cli::failure::Failure;
use durahub_cli::output::{self, print};
use durahub_cli::stored_backups::describe;
use durahub_cli::values::parse_nanos;

use crate::config::{Config, UnlistedFlags};
use crate::node::restore::{find_backup, restore};

/// Arguments of `durahub restore`.
#[derive(Debug, Args)]
#[command(after_help = LOCATIONS)]
pub(super) struct RestoreArgs {
    /// A location, or one backup or chain in it. Without --at, a single node restores the newest state of a location or
    /// chain, and a backup stands for exactly its own state.
    #[arg(long, value_name = "LOCATION")]
    from: String,
    /// Restore the last state at or before this time, such as '2030-01-31 08:00' (UTC), 2030-01-31T09:00+01:00 or '10m ago'.
    #[arg(long, value_name = "TIME", value_parser = parse_nanos, allow_hyphen_values = true)]
    at: Option<i64>,
    /// Create a cluster with this number of partitions, from 1 to 128. Without it, the number comes from the backup.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=128))]
    repartition: Option<u32>,
    /// Restore only this task hub. Repeat the flag for more task hubs.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    only_task_hub: Vec<String>,
    /// Freeze all task hubs, so that you can read their instances before a retention or a deadline acts. durahub hub unfreeze
    /// lets a task hub continue.
    #[arg(long)]
    frozen: bool,
    /// File with the secret key of an encrypted backup, as age-keygen writes it.
    #[arg(long, value_name = "FILE")]
    secret_key_file: Option<PathBuf>,
    #[command(flatten)]
    pub(super) flags: UnlistedFlags,
}

/// Runs `durahub restore` and prints its output. `config` contains the settings of the node.
pub(super) async fn run(args: &RestoreArgs, mut config: Config) -> anyhow::Result<()> {
    if config.ephemeral || !config.join.is_empty() {
        let text = "a restore needs a node with a data directory that begins a new cluster: remove the settings \
            ephemeral and join. A node that joins gets its data from the cluster";
        return Err(Failure::usage(text).into());
    }
    let settings = &mut config.backup;
    settings.restore_repartition = args.repartition.unwrap_or(settings.restore_repartition);
    settings.restore_frozen |= args.frozen;
    settings.secret_key_file =
        args.secret_key_file.clone().or_else(|| settings.secret_key_file.take());
    if !args.only_task_hub.is_empty() {
        settings.restore_only_task_hubs =
            args.only_task_hub.iter().map(|it| it.trim().to_owned()).collect();
    }
    let at = args.at;
    // The setting may be left over from an earlier restore.
    if at.is_none() && config.backup.restore_at.is_some() {
        let text = "backup.restore_at applies only to backup.restore_from; name the time with --at, or remove the setting";
        return Err(Failure::usage(text).into());
    }
    if let Some(at) = at.filter(|at| *at > clock::now()) {
        output::note(&format!(
            "--at {} is in the future; a time without a zone is in UTC",
            format_time(at)
        ));
    }
    let choice = find_backup(&config, &parse_location(&args.from)?, at).await?;
    choice.warnings.iter().for_each(|warning| output::note(warning));
    let identity = restore(&config, &choice, output::progress).await?;
    let mut text = format!(
        "{} is restored into {}, as node {} of the new cluster {}\n",
        describe(&choice.backup),
        config.data_dir.display(),
        identity.node,
        identity.cluster
    );
    let time = format_millis(choice.millis);
    if choice.log.is_some() {
        text += &format!("With the changes after this backup, the restore has reached {time}.\n");
    } else {
        text += &format!("The restore has reached {time}.\n");
    }
    if config.backup.restore_frozen {
        text += "All task hubs are frozen until `durahub hub unfreeze`.\n";
    }
    if config.initial_cluster.len() > 1 && at.is_some() {
        text += &format!(
            "Restore with --at {time} and the same options on the other nodes of --initial-cluster.\n"
        );
    } else if config.initial_cluster.len() > 1 {
        text += "Restore the same backup with the same options on the other nodes of --initial-cluster.\n";
    }
    text += "Start the node with `durahub serve` and the same settings";
    if identity.partitions != config.partitions {
        text += &format!(", and with --partitions {}", identity.partitions);
    }
    print(&(text + ".\n"))
}
