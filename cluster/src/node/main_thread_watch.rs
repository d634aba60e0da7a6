//! Notices that a read of the rows stands still, or that the main threads run no task any more. A broken disk can cause both.
//!
//! The heartbeats have [threads of their own](crate::threads), so the node would keep its leaders, and serve nobody. Therefore it
//! stops its Raft calls, and other nodes take over. It still stores their log entries. If the store stays stuck, the node ends.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::store::stall::wait_unless_stuck;
use crate::store::{FaultHook, KeyValueEngine, running_reads};
use crate::threads::spawn_on_main_threads;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The threads are stuck after this many checks. A pause of the whole process counts as only one.
const MISSED_CHECKS: u32 = 5;
/// A stuck node gives up its leaders within this time.
pub const GIVE_UP_TIME: Duration = CHECK_INTERVAL.saturating_mul(MISSED_CHECKS + 1);

pub(super) struct MainThreadWatch {
    pub(super) engine: Arc<dyn KeyValueEngine>,
    pub(super) fault: FaultHook,
    pub(super) are_stuck: Arc<AtomicBool>,
    pub(super) on_stuck: Arc<dyn Fn(&str) + Send + Sync>,
}

impl MainThreadWatch {
    /// Must run on diskless threads.
    pub(super) async fn run(self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            let mut probe = spawn_on_main_threads(async {
                running_reads::wait_for_progress().await;
                Ok(())
            });
            if ends_in_time(&mut probe).await {
                continue;
            }
            let problem =
                "calls of this node stand still, so it gives up its leaders; check its disk";
            tracing::warn!("{problem}");
            (self.on_stuck)(problem);
            self.are_stuck.store(true, Ordering::Relaxed);
            if self.engine.is_volatile() {
                // A restart would lose all data.
                drop(probe.await);
            } else if let Ok(Err(error)) = wait_unless_stuck(&*self.engine, probe).await {
                return self.fault.report(&format!("calls stand still: {error}"));
            }
            self.are_stuck.store(false, Ordering::Relaxed);
            tracing::info!("this node serves calls again");
        }
    }
}

async fn ends_in_time(probe: &mut JoinHandle<io::Result<()>>) -> bool {
    for _ in 0..MISSED_CHECKS {
        if timeout(CHECK_INTERVAL, &mut *probe).await.is_ok() {
            return true;
        }
    }
    false
}
