//! Measures free disk space and memory once a second, and more often while little disk space is left. A measurement can
//! block, so it does not run on the threads that execute async code.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::poll_interval::{MAX_PAUSE, pause};
use super::{Capacity, Pressure, ResourceKind, disk, memory};

/// Measures the free disk space and memory of a node periodically.
pub struct ResourceMonitor {
    pressure: Pressure,
    /// The data directory. `None` for a node that stores nothing on disk.
    directory: Option<PathBuf>,
    reserve_shortfall: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// Resources whose last measurement failed. Only the first failure in a row is logged.
    has_failed: [bool; ResourceKind::COUNT],
    /// Time until the next measurement.
    pause: Duration,
}

impl ResourceMonitor {
    /// Creates a monitor, and measures disk and memory once. If a measurement fails, the pressure level does not
    /// change.
    pub async fn start(pressure: Pressure, directory: Option<PathBuf>) -> ResourceMonitor {
        let mut monitor = ResourceMonitor {
            pressure,
            directory,
            reserve_shortfall: Arc::new(|| 0),
            has_failed: [false; ResourceKind::COUNT],
            pause: MAX_PAUSE,
        };
        monitor.measure().await;
        monitor
    }

    /// `shortfall` returns how many bytes the file `reserve` lacks.
    pub fn with_reserve(self, shortfall: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        ResourceMonitor { reserve_shortfall: Arc::new(shortfall), ..self }
    }

    /// Measures periodically until the future is dropped.
    pub async fn run(mut self) {
        loop {
            tokio::time::sleep(self.pause).await;
            self.measure().await;
        }
    }

    async fn measure(&mut self) {
        let (directory, budget) = (self.directory.clone(), self.pressure.memory_budget());
        let reserve_shortfall = Arc::clone(&self.reserve_shortfall);
        // The measurement runs on a blocking thread, because a call to a network file system can take a long time.
        let measurement = tokio::task::spawn_blocking(move || {
            // In this order, a reserve that grows meanwhile counts twice, and is never overlooked.
            let shortfall = reserve_shortfall();
            let disk = directory.map(|directory| (ResourceKind::Disk, disk::capacity(&directory)));
            let memory = budget.map(|budget| (ResourceKind::Memory, memory::capacity(budget)));
            (shortfall, [disk, memory])
        });
        let Ok((shortfall, measured)) = measurement.await else { return };
        self.pressure.set_reserve_shortfall(shortfall);
        self.pause = match &measured[0] {
            Some((source, Ok(disk))) => pause(*disk, &self.pressure.watermarks(*source)),
            _ => MAX_PAUSE,
        };
        for (source, capacity) in measured.into_iter().flatten() {
            self.record(source, capacity);
        }
    }

    fn record(&mut self, source: ResourceKind, capacity: io::Result<Capacity>) {
        let has_failed = &mut self.has_failed[source as usize];
        match capacity {
            Ok(capacity) => {
                *has_failed = false;
                self.pressure.update(source, capacity);
            }
            Err(error) => {
                if !std::mem::replace(has_failed, true) {
                    tracing::warn!(source = source.label(), %error, "could not measure a resource");
                }
            }
        }
    }
}
