//! The speed of a load.
//!
//! A fault shows a defect only if it meets running calls, so a test needs its full load around each fault. In between, it
//! waits for elections and moves. The full load would only take CPU time from other tests then.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// The pauses of a light load are this many times as long as those of the full load.
const LIGHT_FACTOR: u32 = 5;

/// Decides whether the clients of a load run at full speed. They do by default. All clones share the decision.
#[derive(Clone, Default)]
pub struct Pace {
    light_from: watch::Sender<Option<Instant>>,
}

impl Pace {
    pub fn set_full(&self) {
        self.light_from.send_replace(None);
    }

    pub fn set_light_after(&self, delay: Duration) {
        self.light_from.send_replace(Some(Instant::now() + delay));
    }

    /// The pause of a client between two calls. `time` is its length at full speed.
    pub(super) async fn pause(&self, time: Duration) {
        sleep(time).await;
        let mut light_from = self.light_from.subscribe();
        let is_full = |from: &Option<Instant>| from.is_none_or(|from| Instant::now() < from);
        let _ = timeout(time * (LIGHT_FACTOR - 1), light_from.wait_for(is_full)).await;
    }
}
