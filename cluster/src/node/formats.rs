//! Raises the format of the data directory as soon as no member can return to a version that would refuse it.
//!
//! A dead member never reports its version. So the [confirmed command set](crate::controller::command_sets) stands in for a missing
//! report, and the answer to a join says with which format the new node may begin.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;

use crate::controller::reports::ReportCollector;
use crate::host::spawn_blocking;
use crate::metadata::Metadata;
use crate::metrics;
use crate::node::data_dir::DataDir;
use crate::node::identity::{BASELINE_FORMAT, FORMAT};
use crate::store::KeyValueEngine;

/// Time between two requests for the reports of the other nodes.
const CHECK_PAUSE: Duration = Duration::from_secs(1);
/// Pause after the format could not be stored.
const FAILURE_PAUSE: Duration = Duration::from_secs(10);

/// The newest format that another member is known to open.
fn known_format(reports: &ReportCollector, node: u64) -> u32 {
    let sets = &reports.command_sets;
    reports.reported_format(node).unwrap_or_else(|| match sets.confirmed() {
        0 => 0,
        set if set >= sets.own() => FORMAT,
        set if (1..=set).contains(&sets.baseline()) => BASELINE_FORMAT,
        _ => 0,
    })
}

/// The newest format that this node and all these members can open.
pub(super) fn common_format(reports: &ReportCollector, others: impl Iterator<Item = u64>) -> u32 {
    others.map(|node| known_format(reports, node)).fold(FORMAT, u32::min)
}

/// Says why the newest features wait for another member, and the remedy.
pub(super) fn wait_reason(reports: &ReportCollector, node: u64) -> Option<String> {
    if known_format(reports, node) >= FORMAT {
        return None;
    }
    let cause = match reports.reported_format(node) {
        Some(_) => "which runs an older version: upgrade it",
        None => "whose version is unknown: start it, or remove it",
    };
    let version = env!("CARGO_PKG_VERSION");
    Some(format!("the features of version {version} wait for node {node}, {cause}"))
}

/// The task that raises the format.
pub(super) struct FormatUpgrade {
    pub(super) node: u64,
    pub(super) engine: Arc<dyn KeyValueEngine>,
    pub(super) reports: Arc<ReportCollector>,
    pub(super) data_dir: Arc<Mutex<Option<DataDir>>>,
}

impl FormatUpgrade {
    /// Returns when the directory has the newest format, or if the node has no directory.
    pub(super) async fn run(self) {
        while let Some(mut format) = self.current_format() {
            if format < FORMAT
                && let Some(metadata) = self.reports.ask_all_members().await
            {
                format = self.raise(format, &metadata).await;
            }
            let may_move = self.data_dir.lock().as_ref().is_some_and(DataDir::may_move_rows);
            if may_move {
                self.engine.cold_tier().inspect(|cold| cold.allow_moves());
            }
            metrics::MOVES_WAITING.set(f64::from(!may_move));
            if format == FORMAT {
                return;
            }
            sleep(CHECK_PAUSE).await;
        }
    }

    fn current_format(&self) -> Option<u32> {
        self.data_dir.lock().as_ref().map(|directory| directory.identity().format)
    }

    /// Returns the format that the directory has afterwards.
    async fn raise(&self, current: u32, metadata: &Metadata) -> u32 {
        let others = metadata.other_members(self.node).map(|it| it.node);
        let format = common_format(&self.reports, others);
        if format <= current {
            return current;
        }
        let data_dir = Arc::clone(&self.data_dir);
        let write = move || data_dir.lock().as_mut().map(|it| it.set_format(format));
        match spawn_blocking(write).await {
            Ok(Some(Ok(()))) => format,
            Ok(Some(Err(error))) => {
                tracing::warn!(%error, "could not store the format of the data directory");
                sleep(FAILURE_PAUSE).await;
                current
            }
            _ => current,
        }
    }
}
