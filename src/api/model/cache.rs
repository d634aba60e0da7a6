//! Shares the result of an expensive read between callers. So ten open dashboards cost little more than one.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tonic::Status;

/// Maximum number of values. A full cache is emptied.
const VALUES_MAX: usize = 64;

/// A value and the time at which it expires. The lock makes other callers wait while one caller reads the value.
type Slot<T> = tokio::sync::Mutex<Option<(Arc<T>, Instant)>>;

pub(super) struct Cache<K, T>(Mutex<HashMap<K, Arc<Slot<T>>>>);

impl<K, T> Default for Cache<K, T> {
    fn default() -> Self {
        Cache(Mutex::default())
    }
}

impl<K: Hash + Eq, T> Cache<K, T> {
    /// Returns the stored value, or awaits `read`. `read` returns a value and the time for which the value is valid.
    pub(super) async fn get(
        &self,
        key: K,
        read: impl Future<Output = Result<(T, Duration), Status>>,
    ) -> Result<Arc<T>, Status> {
        let slot = {
            let mut slots = self.0.lock();
            if slots.len() >= VALUES_MAX && !slots.contains_key(&key) {
                slots.clear();
            }
            slots.entry(key).or_default().clone()
        };
        let mut slot = slot.lock().await;
        if let Some((value, _)) = slot.as_ref().filter(|(_, expires)| Instant::now() < *expires) {
            return Ok(value.clone());
        }
        let (value, lifetime) = Box::pin(read).await?;
        Ok(slot.insert((Arc::new(value), Instant::now() + lifetime)).0.clone())
    }
}
