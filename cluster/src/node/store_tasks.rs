//! Background tasks for the database and the data directory of a node.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::config::Options;
use crate::controller::reports::{ReportCollector, StoreReport};
use crate::host::spawn_blocking;
use crate::metrics;
use crate::node::data_dir::DataDir;
use crate::partition::Partition;
use crate::store::space::{DiskSpace, StoreSizes, Urgency};
use crate::store::{FaultHook, KeyValueEngine, WriteBatch};

/// Time between two checks of the disk space.
const CHECK_PAUSE: Duration = Duration::from_secs(1);
/// Changed rows go to the database after at most this time. A node without changes for this time counts as idle.
const IDLE_TIME: Duration = Duration::from_secs(10);
/// A node that is short of disk space keeps the log entries of about this time.
const SHORT_LOG_TIME: Duration = Duration::from_secs(3);

/// Returns the space of deleted rows and of old log entries to the disk.
pub(crate) struct StoreTasks {
    pub(super) engine: Arc<dyn KeyValueEngine>,
    pub(super) groups: Arc<[Partition]>,
    pub(super) reports: Arc<ReportCollector>,
    disk_is_short: Arc<dyn Fn() -> bool + Send + Sync>,
    memory_is_tight: Arc<dyn Fn() -> bool + Send + Sync>,
    kept_free: Arc<dyn Fn(u64) -> u64 + Send + Sync>,
    fault: FaultHook,
    /// Only the first of several failures in a row is logged.
    has_reserve_failed: AtomicBool,
    /// Held during [`StoreTasks::with_space`]. Otherwise the reserve could grow into the space of a running copy.
    space_work: tokio::sync::Mutex<()>,
}

impl StoreTasks {
    /// Creates the reserve, and measures the store once.
    pub(crate) async fn new(
        engine: Arc<dyn KeyValueEngine>,
        groups: Arc<[Partition]>,
        reports: Arc<ReportCollector>,
        options: &Options,
    ) -> Arc<Self> {
        let tasks = Arc::new(Self {
            engine,
            groups,
            reports,
            disk_is_short: Arc::clone(&options.disk_is_short),
            memory_is_tight: Arc::clone(&options.memory_is_tight),
            kept_free: Arc::clone(&options.kept_free),
            fault: options.fault.clone(),
            has_reserve_failed: AtomicBool::new(false),
            space_work: tokio::sync::Mutex::default(),
        });
        tasks.with_space(|_| Ok(())).await;
        tasks
    }

    /// Writes the changes that wait in memory. Without this task, the last deletions of a purge would free no space.
    pub(crate) async fn store_rows_regularly(self: Arc<Self>) {
        let (mut stored, mut shortened) = (Instant::now(), Instant::now());
        loop {
            sleep(CHECK_PAUSE).await;
            let is_short = (self.disk_is_short)();
            if is_short {
                self.free_space_of_snapshots();
            }
            let is_due = is_short || stored.elapsed() >= IDLE_TIME;
            if is_due {
                stored = Instant::now();
            }
            self.store_rows(is_due).await;
            if is_short && shortened.elapsed() >= SHORT_LOG_TIME {
                self.shorten_logs().await;
                tracing::debug!("shortened the logs to free disk space");
                shortened = Instant::now();
            }
        }
    }

    /// Compacts the database when that is worthwhile.
    pub(crate) async fn compact_regularly(self: Arc<Self>) {
        let (mut row_bytes, mut changed) = (0, Instant::now());
        loop {
            let report = self.reports.store.lock().clone();
            if report.row_bytes != row_bytes {
                (row_bytes, changed) = (report.row_bytes, Instant::now());
            }
            let urgency = match ((self.disk_is_short)(), changed.elapsed() >= IDLE_TIME) {
                (true, _) => Urgency::Short,
                (false, true) => Urgency::Idle,
                (false, false) => Urgency::Busy,
            };
            if self.with_space(move |space| space.compact(urgency)).await != Some(true) {
                if urgency == Urgency::Short {
                    tracing::debug!("no compaction can free disk space");
                }
                sleep(CHECK_PAUSE).await;
            }
        }
    }

    /// Deletes the surplus chunks of all replicas. If `with_buffers` is true, also writes their buffered changes.
    pub(super) async fn store_rows(&self, with_buffers: bool) {
        for partition in self.groups.iter() {
            let Ok(replica) = partition.local_replica() else { continue };
            let mut is_due = with_buffers && replica.rows.has_buffered_changes();
            // A failed write has been reported as a fault.
            while std::mem::take(&mut is_due) || replica.rows.has_surplus_chunks() {
                if partition.store_rows().await.is_err() || !partition.has_replica() {
                    break;
                }
            }
        }
    }

    /// Ends the backups and snapshots for which this node keeps much on its disk.
    fn free_space_of_snapshots(&self) {
        for replica in self.groups.iter().filter_map(|partition| partition.local_replica().ok()) {
            replica.rows.free_space_of_dumps();
            replica.group.shared_state().node_log.report_shortage();
        }
    }

    /// Purges the log entries that were applied before the previous call, and deletes their files.
    pub(super) async fn shorten_logs(&self) {
        let replicas = self.groups.iter().filter_map(|partition| partition.group().ok());
        replicas.for_each(|group| group.shared_state().needs_shorter_log.notify_one());
        sleep(CHECK_PAUSE).await;
        self.delete_log_files().await;
    }

    /// Deletes the obsolete files of the log. Each sync deletes at most one.
    pub(super) async fn delete_log_files(&self) {
        let (flusher, mut before) = (&self.groups[0].inner.context.flusher, u64::MAX);
        while flusher.write(WriteBatch::new()).await.is_ok() {
            let bytes = self.engine.log_bytes();
            let has_shrunk = bytes < std::mem::replace(&mut before, bytes);
            if !has_shrunk && !self.engine.is_replacing_log_files() {
                break;
            }
        }
    }

    /// Runs `work` on a thread that may block. Then adapts the reserve, and publishes the sizes.
    pub(super) async fn with_space<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&dyn DiskSpace) -> io::Result<T> + Send + 'static,
    ) -> Option<T> {
        self.engine.disk_space()?;
        let _only_work = self.space_work.lock().await;
        let tasks = Arc::clone(self);
        let run = move || {
            let space = tasks.engine.disk_space()?;
            space.set_memory_tight((tasks.memory_is_tight)());
            let result = work(space);
            tasks.resize_reserve(space);
            tasks.publish(space);
            Some(result)
        };
        let result = match spawn_blocking(run).await {
            Err(error) if error.is_panic() => Err(io::Error::other(error)),
            joined => joined.ok()??,
        };
        result.map_err(|error| self.fault.report(&format!("compacting the database: {error}"))).ok()
    }

    fn resize_reserve(&self, space: &dyn DiskSpace) {
        let resized = space.resize_reserve(&*self.kept_free, (self.disk_is_short)());
        if !self.has_reserve_failed.swap(resized.is_err(), Ordering::Relaxed)
            && let Err(error) = resized
        {
            tracing::warn!(%error, "could not reserve disk space for a compaction");
        }
    }

    fn publish(&self, space: &dyn DiskSpace) {
        let (sizes, obstacle) = (space.sizes(), space.obstacle().unwrap_or_default());
        let store_bytes = sizes.database_bytes + self.engine.log_bytes();
        metrics::SIZE_ON_DISK.set(store_bytes as f64);
        metrics::COLD_BYTES.set(sizes.cold_bytes as f64);
        metrics::DEAD_BYTES.set(sizes.dead_bytes as f64);
        metrics::ROW_BYTES.set(sizes.row_bytes as f64);
        metrics::RESERVE_BYTES.set(sizes.reserve_bytes as f64);
        metrics::STORE_MEMORY.set(sizes.memory_bytes as f64);
        let StoreSizes { row_bytes, memory_bytes, .. } = sizes;
        let mut report = self.reports.store.lock();
        *report = StoreReport { store_bytes, row_bytes, memory_bytes, obstacle, ..report.clone() };
    }
}

/// Writes each change of the command set that all nodes have confirmed to the data directory, if the node has one.
pub(crate) async fn store_command_set(
    mut confirmed: watch::Receiver<u32>,
    data_dir: Arc<Mutex<Option<DataDir>>>,
) {
    while confirmed.changed().await.is_ok() {
        let (command_set, data_dir) = (*confirmed.borrow_and_update(), Arc::clone(&data_dir));
        let write = move || data_dir.lock().as_ref().map(|it| it.write_command_set(command_set));
        if let Ok(Some(Err(error))) = spawn_blocking(write).await {
            tracing::warn!(%error, "could not store the version of the cluster; after a restart, new features of this node wait until another node answers");
        }
    }
}
