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

pub(crate) struct Cache<K, T>(Mutex<HashMap<K, Arc<Slot<T>>>>);

impl<K, T> Default for Cache<K, T> {
    fn default() -> Self {
        Cache(Mutex::default())
    }
}

impl<K: Hash + Eq, T> Cache<K, T> {
    /// Returns the stored value, or awaits `read`. `read` returns a value and the time for which the value is valid.
    pub(crate) async fn get(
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

/// A value that has expired longer ago would mislead.
const STALE_MAX: Duration = Duration::from_secs(30);

/// A cache for reads that can take seconds. No caller waits for them.
pub(crate) struct BackgroundCache<K, T>(Arc<Mutex<HashMap<K, BackgroundSlot<T>>>>);

struct BackgroundSlot<T> {
    value: Option<Arc<T>>,
    /// `None` during a read.
    expires: Option<Instant>,
}

impl<K, T> Default for BackgroundCache<K, T> {
    fn default() -> Self {
        BackgroundCache(Arc::default())
    }
}

impl<K: Hash + Eq + Copy + Send + 'static, T: Send + Sync + 'static> BackgroundCache<K, T> {
    /// Returns the last value. If it is missing or has expired, a new task runs `read` for later callers.
    pub(crate) fn get(
        &self,
        key: K,
        read: impl Future<Output = Result<(T, Duration), Status>> + Send + 'static,
    ) -> Option<Arc<T>> {
        let (mut slots, now) = (self.0.lock(), Instant::now());
        slots.retain(|_, it| it.expires.is_none_or(|expires| now < expires + STALE_MAX));
        let slot = slots.entry(key).or_insert(BackgroundSlot { value: None, expires: Some(now) });
        if slot.expires.take_if(|expires| *expires <= now).is_some() {
            let slots = self.0.clone();
            tokio::spawn(async move {
                let (value, lifetime) = read.await.ok().unzip();
                let expires = Some(Instant::now() + lifetime.unwrap_or_default());
                slots.lock().insert(key, BackgroundSlot { value: value.map(Arc::new), expires });
            });
        }
        slot.value.clone()
    }
}
