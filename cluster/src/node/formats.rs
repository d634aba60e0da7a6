//! Raises the format of the data directory as soon as no member can return to a version that would refuse it.
//!
//! Say that one of three nodes is dead, and a new node replaces it. The dead node will never report its version, but the new one
//! needs cold files for its first snapshot. So the [confirmed command set](crate::controller::command_sets) stands in for a missing
//! report, and the answer to a join says with which format the new node may begin.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::controller::reports::ReportCollector;
use crate::host::spawn_blocking;
use crate::metadata::Metadata;
use crate::metrics;
use crate::node::data_dir::DataDir;
use crate::node::identity::{BASELINE_FORMAT, COLD_FORMAT, FORMAT, SHARDS_FORMAT};
use crate::store::KeyValueEngine;
use crate::store::space::DiskSpace;

/// Time between two requests for the reports of the other nodes.
const CHECK_PAUSE: Duration = Duration::from_secs(1);
/// Pause after the format could not be stored.
const FAILURE_PAUSE: Duration = Duration::from_secs(10);
/// The nodes of a new cluster find each other within this time, so a shorter wait is not worth a line in the log.
const USUAL_WAIT: Duration = Duration::from_secs(10);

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

/// Says which features wait for another member, and the remedy.
pub(super) fn wait_reason(reports: &ReportCollector, node: u64) -> Option<String> {
    let features = match known_format(reports, node) {
        FORMAT.. => return None,
        COLD_FORMAT.. => "the features",
        _ => "cold rows and the features",
    };
    let cause = match reports.reported_format(node) {
        Some(_) => "which runs an older version: upgrade it",
        None => "whose version is unknown: start it, or remove it",
    };
    let version = env!("CARGO_PKG_VERSION");
    Some(format!("{features} of version {version} wait for node {node}, {cause}"))
}

/// The format for a directory if all members can open `common`. Format 8 only adds cold files, so a node without them omits it.
pub(super) fn needed_format(common: u32, has_cold_tables: bool) -> u32 {
    if common == COLD_FORMAT && !has_cold_tables { COLD_FORMAT - 1 } else { common.min(FORMAT) }
}

/// Lets rows move to cold files. Returns false if the node must first split a shared database.
pub(super) fn allow_moves(engine: &dyn KeyValueEngine) -> bool {
    let is_split = !engine.disk_space().is_some_and(DiskSpace::has_shared_database);
    if is_split {
        engine.cold_tier().inspect(|cold| cold.allow_moves());
    }
    is_split
}

/// The task that raises the format.
pub(super) struct FormatUpgrade {
    pub(super) node: u64,
    pub(super) engine: Arc<dyn KeyValueEngine>,
    pub(super) reports: Arc<ReportCollector>,
    pub(super) data_dir: Arc<Mutex<Option<DataDir>>>,
    pub(super) has_cold_tables: bool,
}

impl FormatUpgrade {
    /// Returns when the directory has the newest format and rows may move, or if the node has no directory.
    pub(super) async fn run(self) {
        let mut log_time = Some(Instant::now() + USUAL_WAIT);
        let mut may_split = false;
        while let Some(mut format) = self.current_format() {
            if format < FORMAT
                && let Some(metadata) = self.reports.ask_all_members().await
            {
                format = self.raise(format, &metadata).await;
                let is_waiting = self.has_cold_tables && format < COLD_FORMAT;
                if is_waiting && log_time.take_if(|it| *it < Instant::now()).is_some() {
                    self.log_awaited_members(&metadata);
                }
            }
            if format >= SHARDS_FORMAT && !std::mem::replace(&mut may_split, true) {
                self.allow_split();
            }
            // The split of a shared database can take long.
            let are_moves_waiting =
                self.has_cold_tables && !(format >= COLD_FORMAT && allow_moves(&*self.engine));
            metrics::MOVES_WAITING.set(f64::from(are_moves_waiting));
            if format == FORMAT && !are_moves_waiting {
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
        let format = needed_format(common_format(&self.reports, others), self.has_cold_tables);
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

    fn log_awaited_members(&self, metadata: &Metadata) {
        let others = metadata.other_members(self.node).map(|it| it.node);
        let awaited = others.filter(|node| known_format(&self.reports, *node) < COLD_FORMAT);
        for reason in awaited.filter_map(|node| wait_reason(&self.reports, node)) {
            tracing::warn!(reason, "no rows move to cold files yet");
        }
    }

    fn allow_split(&self) {
        let Some(space) = self.engine.disk_space().filter(|it| it.has_shared_database()) else {
            return;
        };
        space.allow_split();
        if let Some(reason) = space.obstacle() {
            tracing::warn!(
                reason,
                "the node cannot split its database into shards yet, so a purge frees little disk space"
            );
        }
    }
}
