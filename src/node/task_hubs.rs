//! Creates the task hubs of the configuration and applies the file of `--apply`, before the node becomes ready.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail};
use durahub_api::Api;
use durahub_api::hubs::hub_file::{NewSchedules, task_hub_in};
use durahub_base::input::file;
use durahub_proto::own;
use tonic::{Code, Status};

use super::CHECK_PAUSE;
use crate::config::Config;

pub(super) struct TaskHubs {
    /// The task hub of the file comes first, because test kits take the first one of the banner.
    pub(super) names: Vec<String>,
    file: Option<(PathBuf, own::TaskHubFile)>,
    new_schedules: NewSchedules,
}

impl TaskHubs {
    pub(super) fn of(config: &Config) -> anyhow::Result<TaskHubs> {
        let mut names = config.task_hubs.clone();
        let new_schedules =
            if config.apply_pause_schedules { NewSchedules::Paused } else { NewSchedules::Active };
        let Some(path) = &config.apply else {
            return Ok(TaskHubs { names, file: None, new_schedules });
        };
        let text =
            file::read(path).map_err(|problem| invalid(path, &format!("the file {problem}")))?;
        if let Some(name) = task_hub_in(&text).map_err(|problem| invalid(path, &problem))? {
            names.retain(|it| *it != name);
            names.insert(0, name);
        }
        let file = own::TaskHubFile {
            text,
            prunes: config.apply_prune,
            allows_deletion: config.apply_yes,
        };
        Ok(TaskHubs { names, file: Some((path.clone(), file)), new_schedules })
    }

    pub(super) async fn set_up(&self, api: &Api) -> anyhow::Result<()> {
        if let (Some((path, file)), Some(hub)) = (&self.file, self.names.first()) {
            Box::pin(apply(api, hub, path, file, self.new_schedules)).await?;
        }
        for hub in &self.names {
            create(api, hub).await?;
        }
        Ok(())
    }
}

async fn create(api: &Api, hub: &str) -> anyhow::Result<()> {
    let created = when_available(hub, || api.create_hub(hub)).await;
    created.map(drop).with_context(|| format!("cannot create the task hub {hub}"))
}

async fn apply(
    api: &Api,
    hub: &str,
    path: &Path,
    file: &own::TaskHubFile,
    new_schedules: NewSchedules,
) -> anyhow::Result<()> {
    let refused = |status: Status| invalid(path, status.message());
    let deletions =
        when_available(hub, || api.diff_file(hub, file)).await.map_err(refused)?.deletions;
    if !deletions.is_empty() && !file.allows_deletion {
        bail!(
            "{} can delete data, so nothing has changed: {}; add --apply-yes to confirm",
            path.display(),
            deletions.join("; ")
        );
    }
    // The apply itself would obey task_hub_calls, which concerns only clients.
    create(api, hub).await?;
    let report =
        when_available(hub, || api.apply_file(hub, file, new_schedules)).await.map_err(refused)?;
    for warning in &report.warnings {
        tracing::warn!(hub, "{}: {warning}", path.display());
    }
    if let Some(first) = report.not_in_file.first() {
        let count = report.not_in_file.len();
        tracing::info!(
            hub,
            count,
            first,
            "entries that the file lacks stay; `durahub hub diff` lists them"
        );
    }
    Ok(())
}

fn invalid(path: &Path, problems: &str) -> anyhow::Error {
    anyhow!("{} cannot be applied:\n  {}", path.display(), problems.replace('\n', "\n  "))
}

/// Repeats a call until the groups have leaders, and the nodes have reported their versions.
async fn when_available<T, F>(hub: &str, call: impl Fn() -> F) -> Result<T, Status>
where
    F: Future<Output = Result<T, Status>>,
{
    let mut last_reason = String::new();
    loop {
        let status = match call().await {
            Err(status) if matches!(status.code(), Code::Unavailable | Code::Unknown) => status,
            result => return result,
        };
        if last_reason != status.message() {
            last_reason = status.message().to_owned();
            tracing::info!(
                hub,
                reason = last_reason,
                "the task hub cannot be set up yet; trying again"
            );
        }
        tokio::time::sleep(CHECK_PAUSE).await;
    }
}
