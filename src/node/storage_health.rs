//! The health check `storage`: the progress of a long start, and a warning before the stored data outgrows the memory.

use std::convert::Infallible;
use std::time::Duration;

use durahub_base::admission::pressure::{Pressure, ResourceKind};
use durahub_base::telemetry::health::Health;
use durahub_cluster::CheckProgress;
use durahub_cluster::node::data_dir::has_node;
use tokio::time::{Instant, sleep};

use crate::config::Config;

/// Name of the health check that this module reports.
pub(super) const STORAGE: &str = "storage";

/// A start that takes longer than this reports its progress. The log repeats it at the same interval.
pub(super) const LONG_START: Duration = Duration::from_secs(5);
const CHECK_PAUSE: Duration = Duration::from_secs(1);

/// The node warns if its rows need more than this fraction of its memory. The alert `DurahubDataOutgrowsMemory` has the
/// same threshold. The cache and the requests can need half of the memory, so the data can still double.
const MEMORY_FRACTION: u64 = 5;

/// Reports the progress of the start until the future is dropped.
pub(super) async fn report_start(
    config: &Config,
    progress: &CheckProgress,
    health: &Health,
) -> Infallible {
    let began = Instant::now();
    let mut logged = began;
    loop {
        sleep(CHECK_PAUSE).await;
        let step = match progress.keys() {
            None if !config.join.is_empty() && !has_node(&config.data_dir) => {
                "joining the cluster".to_owned()
            }
            None => "opening the database".to_owned(),
            Some((checked, total)) if checked < total => {
                format!("checking the stored rows: {} % of {total}", checked * 100 / total)
            }
            Some((checked, _)) => format!("opening the partitions: {checked} rows are checked"),
        };
        if logged.elapsed() >= LONG_START {
            logged = Instant::now();
            tracing::info!(
                seconds = began.elapsed().as_secs(),
                "the node is still starting; {step}"
            );
        }
        health.fail(STORAGE, format!("starting; {step}"));
    }
}

/// Compares the memory that the rows need with the budget of the node, until the future is dropped.
pub(super) async fn watch_memory(
    memory_of_rows: impl Fn() -> u64,
    pressure: Pressure,
    health: Health,
) {
    // The log gets a further line whenever the need has grown by a tenth.
    let mut logged = 0;
    loop {
        let needed = memory_of_rows();
        let budget = pressure.measurement(ResourceKind::Memory).map(|(memory, _)| memory.total);
        match budget.filter(|budget| needed > budget / MEMORY_FRACTION) {
            None => health.pass(STORAGE),
            Some(budget) => {
                let warning = format!(
                    "the stored data needs about {} of {} MiB (memory_budget); give the node more memory, or finish a \
                     running upgrade; see docs/alerts.md#durahubdataoutgrowsmemory",
                    needed >> 20,
                    budget >> 20
                );
                if needed > logged + logged / 10 {
                    logged = needed;
                    tracing::warn!("{warning}");
                }
                health.warn(STORAGE, warning);
            }
        }
        sleep(CHECK_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;
    use durahub_base::admission::pressure::Capacity;
    use durahub_base::telemetry::health::Phase;

    #[tokio::test]
    async fn a_node_warns_about_its_data_and_stays_ready() {
        let pressure = Pressure::new();
        pressure.update(ResourceKind::Memory, Capacity { free: 500 << 20, total: 1000 << 20 });
        let health = Health::new(&[STORAGE]);
        let warning = |mib: u64| {
            watch_memory(|| mib << 20, pressure.clone(), health.clone()).now_or_never();
            assert_eq!(health.phase(), Phase::Ready);
            health.report().checks[0].warning.clone()
        };
        assert!(warning(201).unwrap().contains("about 201 of 1000 MiB"));
        assert_eq!(warning(200), None);
    }
}
