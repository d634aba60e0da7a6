//! Restores a backup with the settings of a node: for `durahub restore`, and at the first start.

use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use durahub_backup::{Choice, Location, RestoreOptions, format_millis};
use durahub_base::clock;
use durahub_base::input::time;
use durahub_cluster::NodeIdentity;
use durahub_cluster::node::data_dir::has_node;

use super::settings::cluster_settings;
use crate::config::Config;

/// Finds the state that a node must restore.
pub(crate) async fn find_backup(
    config: &Config,
    from: &Location,
    at: Option<i64>,
) -> anyhow::Result<Choice> {
    let choice = Choice::find(from, at).await?;
    // The newest state can change before the last node restores it.
    if config.initial_cluster.len() > 1
        && at.is_none()
        && choice.backup.directory.name() != from.name()
    {
        let warnings: String = choice.warnings.iter().map(|it| format!("; {it}")).collect();
        ensure!(
            choice.log.is_none(),
            "all nodes of a cluster must use the same restore point, so name it with --at, or at a start with \
             backup.restore_at; the newest is {}{warnings}",
            format_millis(choice.millis)
        );
        bail!(
            "all nodes of a cluster must restore the same backup, so name one backup instead of the location {from}; the \
             newest is {}{warnings}",
            choice.backup.directory
        );
    }
    Ok(choice)
}

/// Creates the data directory of a node from a backup, with the settings in the table `backup`. `report` receives lines
/// about the progress.
pub(crate) async fn restore(
    config: &Config,
    choice: &Choice,
    report: fn(&str),
) -> anyhow::Result<NodeIdentity> {
    let options = RestoreOptions {
        repartition: Some(config.backup.restore_repartition).filter(|count| *count > 0),
        only_hubs: config.backup.restore_only_task_hubs.clone(),
        is_frozen: config.backup.restore_frozen,
        key_file: config.backup.secret_key_file.clone(),
        report,
    };
    let stamp = Arc::new(|| (clock::now(), clock::entropy()));
    let settings = cluster_settings(config, config.peer_addr, stamp);
    choice.restore(&config.data_dir, settings, &options).await
}

/// Restores `backup.restore_from` if the node begins a new cluster.
pub(super) async fn restore_at_first_start(config: &Config) -> anyhow::Result<()> {
    let is_new = !config.ephemeral && config.join.is_empty() && !has_node(&config.data_dir);
    if !is_new {
        return Ok(());
    }
    let Some(from) = config.backup.restore_from.as_ref() else { return Ok(()) };
    tracing::info!(from, "the data directory is empty, so the node restores a backup");
    let restored = async {
        let at = config.backup.restore_at.as_deref().and_then(time::fixed);
        let choice = find_backup(config, &Location::parse(from)?, at).await?;
        for warning in &choice.warnings {
            tracing::warn!("{warning}");
        }
        // After the restore, the node would refuse its directory, and would ignore a later `restore_repartition`.
        let (old, new) = (choice.backup.manifest.partitions, config.partitions);
        ensure!(
            old == new || config.backup.restore_repartition == new,
            "the backup has {old} partitions, but partitions is {new}; set partitions to {old}, or \
             backup.restore_repartition to {new}"
        );
        restore(config, &choice, |progress| tracing::info!(progress, "the restore continues"))
            .await?;
        Ok(choice)
    };
    let choice = restored.await.context("backup.restore_from")?;
    let time = format_millis(choice.millis);
    tracing::info!(backup = %choice.backup.directory, time, "restored a backup");
    Ok(())
}
