//! Background tasks for the database and the data folder of a node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::host::spawn_blocking;
use crate::metrics;
use crate::node::data_dir::DataDir;
use crate::store::{FaultHook, KeyValueEngine};

/// Time between two checks whether the database should be compacted.
const COMPACTION_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Time between two measurements of the database size.
const SIZE_INTERVAL: Duration = Duration::from_secs(10);

/// Compacts the database when a large part of its file is unused. While `disk_is_short` returns true, the size of the
/// unused part is measured more often.
pub(crate) async fn run_compaction(
    engine: Arc<dyn KeyValueEngine>,
    disk_is_short: Arc<dyn Fn() -> bool + Send + Sync>,
    fault: FaultHook,
) {
    loop {
        tokio::time::sleep(COMPACTION_CHECK_INTERVAL).await;
        let engine = Arc::clone(&engine);
        let disk_is_short = disk_is_short();
        match spawn_blocking(move || engine.compact(disk_is_short)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => fault.report(&format!("compacting the database: {error}")),
            Err(error) => fault.report(&format!("compacting the database: {error}")),
        }
    }
}

/// Measures the size of the database at regular intervals and stores the result. A measurement reads the file system,
/// so it would be too slow for each request.
pub(crate) async fn measure_store(engine: Arc<dyn KeyValueEngine>, store_bytes: Arc<AtomicU64>) {
    loop {
        let engine = Arc::clone(&engine);
        if let Ok(bytes) = spawn_blocking(move || engine.size_on_disk()).await {
            metrics::SIZE_ON_DISK.set(bytes as f64);
            store_bytes.store(bytes, Ordering::Relaxed);
        }
        tokio::time::sleep(SIZE_INTERVAL).await;
    }
}

/// Writes each change of the command set that all nodes have confirmed to the data folder, if the node has one.
pub(crate) async fn store_command_set(
    mut confirmed: watch::Receiver<u32>,
    data_dir: Arc<Mutex<Option<DataDir>>>,
) {
    while confirmed.changed().await.is_ok() {
        let (command_set, data_dir) = (*confirmed.borrow_and_update(), Arc::clone(&data_dir));
        let write = move || data_dir.lock().as_ref().map(|it| it.write_command_set(command_set));
        if let Ok(Some(Err(error))) = spawn_blocking(write).await {
            tracing::warn!(%error, "could not store the version of the cluster; after a restart, new features of this node wait until all nodes answer");
        }
    }
}
