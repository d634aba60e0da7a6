//! Deletes the rows of deleted task hubs from all partitions.
//!
//! The leader of the metadata group runs this task. The metadata group remembers a deleted task hub until all
//! partitions have deleted its rows. If the node stops before that, the next leader of the metadata group starts again.
//! It does no harm if some rows are already deleted.

use std::time::Duration;

use durahub_cluster::Error;
use durahub_engine::command::{ClearHub, ForgetHub};
use durahub_engine::read::{self, GetHubUsage};
use durahub_engine::state::DeletedHubRecord;
use durahub_engine::{Command, Reply, decode_answer};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::partition::reader::read;
use crate::partition::state_machine::VersionGate as _;
use crate::partition::state_machine::{EngineView, Partition};
use crate::partition::{Partitions, leads};

/// Longest delay between two steps of the deletion of a task hub.
const PAUSE: Duration = Duration::from_millis(100);
/// The task checks for deleted task hubs at this interval, even if it was not notified.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Deletes the rows of deleted task hubs until the future is dropped. `metadata_changes` is notified when a task hub
/// was deleted.
pub async fn run(
    metadata: Partition,
    partitions: Partitions,
    mut metadata_changes: watch::Receiver<()>,
) {
    let mut leadership = metadata.leadership();
    loop {
        leadership.mark_unchanged();
        if leads(&metadata)
            && let Err(error) = delete_pending_hubs(&metadata, &partitions).await
        {
            tracing::warn!(
                %error,
                "cannot delete the rows of a deleted task hub now; the node will try again"
            );
            let pause = if let Error::Refused(refusal) = error { refusal.retry } else { PAUSE };
            tokio::time::sleep(pause).await;
            continue;
        }
        tokio::select! {
            Ok(()) = metadata_changes.changed() => {}
            changed = leadership.changed() => {
                if changed.is_err() {
                    return;
                }
            }
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
        }
    }
}

async fn delete_pending_hubs(metadata: &Partition, partitions: &Partitions) -> Result<(), Error> {
    for hub in metadata.read_stale(|rows| read::deleted_hubs(&EngineView(rows))) {
        for partition in partitions.all() {
            delete_hub_rows(partition, &hub).await?;
        }
        let forget = Command::ForgetHub(ForgetHub { id: hub.id });
        metadata.propose(metadata.encode_upkeep(forget)).await?;
        tracing::info!(hub = hub.name, id = hub.id, "all rows of the deleted task hub are deleted");
    }
    Ok(())
}

/// Deletes the rows of a task hub from one partition, with several small commands.
async fn delete_hub_rows(partition: &Partition, deleted: &DeletedHubRecord) -> Result<(), Error> {
    let hub = deleted.id;
    loop {
        let started = Instant::now();
        let had_instances = read(partition, GetHubUsage { hub }).await?.has_instances;
        let command = Command::ClearHub(ClearHub { hub });
        let reply = partition.propose(partition.encode_upkeep(command)).await?;
        match decode_answer(reply) {
            Some(Ok(Reply::Progress { done: true })) => return Ok(()),
            Some(Ok(Reply::Progress { done: false })) => {}
            other => {
                let (hub, partition) = (&deleted.name, partition.id());
                tracing::warn!(
                    hub,
                    %partition,
                    ?other,
                    "unexpected reply to the deletion of a task hub's rows"
                );
            }
        }
        // Pause so that other commands can run. Once all instances are gone, the loop only polls for the sweeper to
        // finish, so it uses the full `PAUSE`.
        let pause = if had_instances { started.elapsed().min(PAUSE) } else { PAUSE };
        tokio::time::sleep(pause).await;
    }
}
