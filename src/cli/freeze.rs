//! `durahub hub freeze` and `durahub hub unfreeze`. Both change the setting `frozen` of a task hub.

use std::time::Duration;

use durahub_api::model::Work;
use durahub_runtime::policy::hub_settings::FROZEN;
use serde_json::json;

use super::output;
use super::rest::Rest;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Changes the setting. The call is never skipped, because it also completes a call that has failed halfway.
pub(crate) async fn set(hub: &Rest, is_frozen: bool) -> anyhow::Result<()> {
    let values = json!({ FROZEN: if is_frozen { "yes" } else { "no" } });
    hub.call("PATCH", &["settings"]).body(values).send().await?;
    Ok(())
}

/// Waits until no worker runs a work item of a frozen task hub. Their results would be missing in an earlier backup.
pub(crate) async fn wait_for_workers(hub: &Rest, name: &str) -> anyhow::Result<()> {
    let (mut shown, mut idle_answers) = (String::new(), 0);
    loop {
        let Work { running_items, missing_nodes, .. } = hub.get(&["work"]).read().await?;
        let obstacle = match (running_items, missing_nodes.first()) {
            (None, _) => "waiting for the leaders of all partitions".to_owned(),
            (Some(0), None) => String::new(),
            (Some(0), Some(node)) => {
                format!("the nodes that answer run no work; waiting for node {node}")
            }
            (Some(count), _) => format!("waiting for running work items: {count}"),
        };
        // One answer can miss the work items of a partition whose leader changes.
        idle_answers = if obstacle.is_empty() { idle_answers + 1 } else { 0 };
        if idle_answers == 3 {
            return Ok(());
        }
        if !obstacle.is_empty() && obstacle != shown {
            output::progress(&format!("task hub {name} is frozen; {obstacle}"));
            shown = obstacle;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
