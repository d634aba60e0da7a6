//! Starts the search index of a partition, and adds the orchestrations that an older version has stored.

use std::time::Duration;

use durahub_base::telemetry::metrics::SEARCH_INDEX;
use durahub_cluster::AdmissionClass::NewWork;
use durahub_engine::command::IndexTerms;
use durahub_engine::{Command, read};
use tokio::time::{Instant, sleep};

use crate::partition::Partitions;
use crate::partition::state_machine::VersionGate as _;
use crate::partition::state_machine::{EngineView, Partition};

/// Pause after a failed command, and while the index must wait.
const REPEAT_PAUSE: Duration = Duration::from_millis(250);
/// Ratio of pauses to working time. All partitions build their index at the same time.
const PAUSE_FACTOR: u32 = 7;
/// Time before the first line about the progress, and between two further lines.
const FIRST_REPORT: Duration = Duration::from_secs(2);
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Returns how much of the index this node's replica has, in percent.
fn percent(partition: &Partition) -> Option<u8> {
    partition.try_read_stale(|rows| read::search_index_percent(&EngineView(rows)))
}

pub fn update_gauge(partitions: &Partitions) {
    let missing = partitions.all().iter().filter_map(percent).map(|it| f64::from(100 - it) / 100.0);
    let missing: Vec<_> = missing.collect();
    let average = missing.iter().sum::<f64>() / missing.len().max(1) as f64;
    metrics::gauge!(SEARCH_INDEX).set(1.0 - average);
}

/// Returns when the index is complete.
pub(super) async fn run(partition: Partition) {
    let command = partition.encode_upkeep(Command::IndexTerms(IndexTerms {}));
    let mut next_report = Instant::now() + FIRST_REPORT;
    let mut has_reported = false;
    while let percent @ ..100 = percent(&partition).unwrap_or(0) {
        let began = Instant::now();
        let has_space = partition.has_spare_disk_space();
        let is_applied =
            has_space && partition.propose_if_admitted(command.clone(), NewWork).await.is_ok();
        if began >= next_report {
            let state = if has_space { "is being built" } else { "waits for more disk space" };
            tracing::info!(partition = %partition.id(), percent, "the search index {state}");
            next_report = began + REPORT_INTERVAL;
            has_reported = true;
        }
        sleep(if is_applied { began.elapsed() * PAUSE_FACTOR } else { REPEAT_PAUSE }).await;
    }
    if has_reported {
        tracing::info!(partition = %partition.id(), "the search index is complete");
    }
}
