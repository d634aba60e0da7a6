//! Shows whether a read of the rows stands still.
//!
//! Say that a purge needs a block that the disk never returns. Its partition then applies no further command, although the other
//! threads of the node are free. So each thread records when its read begins, gets an entry, and ends. A long scan is thus not
//! mistaken for a stuck one.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

const CHECK_INTERVAL: Duration = Duration::from_millis(50);

static THREADS: Mutex<Vec<Weak<ThreadReads>>> = Mutex::new(Vec::new());

thread_local! {
    static OWN: Arc<ThreadReads> = ThreadReads::register();
}

/// Only its own thread writes these numbers, so it needs no atomic additions.
#[derive(Default)]
struct ThreadReads {
    /// The visitor of a scan can begin another read.
    running: AtomicU64,
    steps: AtomicU64,
}

impl ThreadReads {
    fn register() -> Arc<Self> {
        let own = Arc::default();
        let mut threads = THREADS.lock();
        threads.retain(|thread| thread.strong_count() > 0);
        threads.push(Arc::downgrade(&own));
        own
    }

    fn is_reading(&self) -> bool {
        self.running.load(Ordering::Relaxed) > 0
    }

    fn steps(&self) -> u64 {
        self.steps.load(Ordering::Relaxed)
    }
}

fn add(number: &AtomicU64, change: i64) {
    number.store(number.load(Ordering::Relaxed).wrapping_add_signed(change), Ordering::Relaxed);
}

/// A read of this thread, which runs until the value is dropped.
pub(super) struct RunningRead(());

impl RunningRead {
    pub(super) fn begin() -> Self {
        OWN.with(|own| add(&own.running, 1));
        Self(())
    }
}

impl Drop for RunningRead {
    fn drop(&mut self) {
        OWN.with(|own| add(&own.running, -1));
        record_progress();
    }
}

/// Records that the read of this thread has got an entry.
pub(super) fn record_progress() {
    OWN.with(|own| add(&own.steps, 1));
}

/// Waits until each read that runs now has got another entry, or has ended.
pub(crate) async fn wait_for_progress() {
    let threads = Vec::from_iter(THREADS.lock().iter().filter_map(Weak::upgrade));
    let steps = Vec::from_iter(threads.iter().map(|thread| thread.steps()));
    for (thread, steps) in threads.iter().zip(steps) {
        while thread.is_reading() && thread.steps() == steps {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}
