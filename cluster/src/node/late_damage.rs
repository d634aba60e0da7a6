//! Reads the cold files in the background, and raises the alert if any read has found damage in them.
//!
//! A damaged replica still has most rows, and votes. The controller learns of the damage from the reports, and replaces the replica.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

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
}

impl LateDamage {
    /// Runs until the node stops. `seed` must differ between starts.
    pub(super) async fn watch(self, seed: u64) {
        tokio::join!(self.check_files(seed), self.report_damage());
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

    async fn report_damage(&self) {
        let mut logged = BTreeSet::<String>::new();
        loop {
            let with_damage = |partition| Some((partition, Partition::cold_damage(partition)?));
            let damaged: Vec<_> = self.groups.iter().filter_map(with_damage).collect();
            metrics::DAMAGED_PARTITIONS.set(damaged.len() as f64);
            for (partition, reason) in &damaged {
                if !logged.contains(reason) {
                    tracing::error!(
                        partition = %partition.id(), reason,
                        "some cold rows are damaged, and calls that need them fail; see docs/recovery.md#damaged-data"
                    );
                }
            }
            logged = damaged.into_iter().map(|(_, reason)| reason).collect();
            sleep(PAUSE).await;
        }
    }
}
