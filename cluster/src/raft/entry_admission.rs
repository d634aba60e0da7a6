//! A follower with a full disk refuses log entries and stays up. The other replicas continue, and it catches up later.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::store::KeyValueEngine;

/// A refusal comes after this time, so that the leader does not try again in a busy loop.
const REFUSAL_PAUSE: Duration = Duration::from_millis(500);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
const REFUSAL: &str = "the disk of the node is full, so it accepts no log entries: make its disk larger, or purge instances";

/// Decides about the log entries of all groups of one node.
pub(crate) struct EntryAdmission {
    engine: Arc<dyn KeyValueEngine>,
    warned: Mutex<Option<Instant>>,
}

impl EntryAdmission {
    pub(crate) fn new(engine: Arc<dyn KeyValueEngine>) -> Arc<Self> {
        Arc::new(Self { engine, warned: Mutex::default() })
    }

    pub(super) async fn admit(&self, bytes: usize) -> io::Result<()> {
        if self.engine.disk_space().is_none_or(|space| space.admits_entries(bytes)) {
            return Ok(());
        }
        self.warn();
        tokio::time::sleep(REFUSAL_PAUSE).await;
        Err(io::Error::new(io::ErrorKind::StorageFull, REFUSAL))
    }

    fn warn(&self) {
        let mut warned = self.warned.lock();
        if warned.is_none_or(|time| time.elapsed() >= WARNING_INTERVAL) {
            *warned = Some(Instant::now());
            tracing::warn!("{REFUSAL}");
        }
    }
}
