//! Reads the cold files in the background, and has a replica replaced if any read has found damage in them.
//!
//! A damaged replica still has most rows, and votes. Say that two of three replicas have damage: if both stopped, the partition
//! would stop for good. So each one first shows the damage in its reports, and then asks the others. It stops only if most voters
//! report none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use durahub_proto::peer::{GroupReport, NodeReport};
use tokio::time::sleep;

use crate::controller::metadata_client::MetadataClient;
use crate::controller::reports::ReportCollector;
use crate::host::spawn_blocking;
use crate::metrics;
use crate::partition::Partition;
use crate::store::KeyValueEngine;

/// Time between two looks at the replicas.
const PAUSE: Duration = Duration::from_secs(1);
/// Speed of the check. It needs ten hours for 150 GB.
const BYTES_PER_SECOND: u64 = 4 << 20;

pub(super) struct LateDamage {
    pub(super) engine: Arc<dyn KeyValueEngine>,
    pub(super) groups: Arc<[Partition]>,
    pub(super) metadata: Arc<MetadataClient>,
    pub(super) reports: Arc<ReportCollector>,
}

impl LateDamage {
    /// Runs until the node stops. `seed` must differ between starts.
    pub(super) async fn watch(self, seed: u64) {
        tokio::join!(self.check_files(seed), self.replace_damaged_replicas());
    }

    async fn check_files(&self, seed: u64) {
        let mut pause = PAUSE;
        loop {
            sleep(pause).await;
            let engine = Arc::clone(&self.engine);
            let check = spawn_blocking(move || engine.cold_tier()?.check_next_file(seed));
            pause = match check.await {
                Ok(Some(bytes)) => Duration::from_millis(bytes * 1000 / BYTES_PER_SECOND),
                _ => PAUSE,
            };
        }
    }

    async fn replace_damaged_replicas(&self) {
        let mut logged = BTreeSet::new();
        loop {
            let with_damage = |partition| Some((partition, Partition::cold_damage(partition)?));
            let damaged: Vec<_> = self.groups.iter().filter_map(with_damage).collect();
            metrics::DAMAGED_PARTITIONS.set(damaged.len() as f64);
            for (partition, reason) in &damaged {
                if logged.insert(reason.clone()) {
                    tracing::error!(
                        partition = %partition.id(), reason,
                        "some cold rows are damaged, and calls that need them fail; see docs/recovery.md#damaged-data"
                    );
                }
                self.give_up_if_safe(partition, reason).await;
            }
            sleep(PAUSE).await;
        }
    }

    async fn give_up_if_safe(&self, partition: &Partition, reason: &str) {
        let (node, progress) = (self.metadata.node_id, partition.progress());
        if progress.voters.len() < 2 || progress.joint_target.is_some() {
            return;
        }
        let reports = self.reports.collect(&self.metadata.read_stale()).await;
        let intact = intact_voters(partition.id().0, &progress.voters, &reports);
        if 2 * intact.len() <= progress.voters.len() {
            return;
        }
        // After a transfer, calls need not wait for an election.
        let result = match progress.leader == Some(node) {
            true => partition.transfer_leader(intact[0]).await,
            false => partition.give_up_replica(reason).await,
        };
        if let Err(error) = result {
            tracing::warn!(partition = %partition.id(), %error, "could not stop a damaged replica");
        }
    }
}

/// The voters that run without damage, and agree on who the voters are.
fn intact_voters(group: u32, voters: &[u64], reports: &BTreeMap<u64, NodeReport>) -> Vec<u64> {
    let is_intact = |it: &GroupReport| {
        let has_fault = it.quarantined || it.growing || it.has_damaged_rows;
        it.group == group && !has_fault && it.voters == voters && it.joint_target.is_empty()
    };
    let reports_intact =
        |node: &u64| reports.get(node).is_some_and(|it| it.groups.iter().any(is_intact));
    voters.iter().copied().filter(reports_intact).collect()
}
