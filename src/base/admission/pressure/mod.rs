//! Measures whether the node is short of disk space or memory, and refuses commands when it is.
//!
//! A node must stop when its disk is full. To avoid this, the node refuses work earlier. There are two levels:
//!
//! - `Low`: the node refuses new instances and new task hubs. Existing work continues.
//! - `Critical`: the node also refuses events and signals, sends no work items, and fires no timers. It still accepts
//!   completions from workers, messages between instances, reads, and everything that ends or deletes instances.
//!
//! A level ends only when a little more space is free than at its beginning ([`level`]). Otherwise the level would
//! change too often. The level `Low` of the disk also lasts until the file `reserve` fits.
//!
//! The highest level of all resources applies. [`disk`] measures the file system of the data directory. [`memory`]
//! measures the memory of this process. A lack of memory causes at most the level `Low`, because at `Critical` the node
//! would also stop the work that frees memory when it ends. [`monitor`] measures disk and memory once a second, and more
//! often while little disk space is left ([`poll_interval`]).
//!
//! Only the leader of a partition checks the level of its node, before it appends a command to the log
//! ([`Pressure::admit`]). Every replica applies the commands in the log, whatever its level is. If a node has the level
//! `Critical`, the controller moves its leaders to other nodes. The replicas on the critical node remain followers.
//!
//! Each node has its own level. A leader with enough disk space accepts commands even if the disk of a follower is
//! full.

mod disk;
mod level;
mod memory;
pub(crate) mod monitor;
pub(crate) mod poll_interval;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use durahub_cluster::{AdmissionClass, Refusal};
use parking_lot::Mutex;
use tokio::sync::watch;

pub use level::{Capacity, Level, Watermark, Watermarks};
pub use memory::{cache_share, limit as memory_limit, request_share};
pub use monitor::ResourceMonitor;

use crate::telemetry::metrics as names;

/// Time after which the caller of a refused command should try again. Disk space and memory seldom become free earlier.
const RETRY: Duration = Duration::from_secs(5);

/// Memory has the level `Low` when less than this percentage of the memory budget is free.
const MEMORY_LOW: Watermark = Watermark::Percent(10);

/// Resource of a node that can become scarce.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResourceKind {
    /// The file system of the data directory.
    Disk,
    /// The memory of this process.
    Memory,
}

impl ResourceKind {
    const COUNT: usize = 2;
    const ALL: [ResourceKind; ResourceKind::COUNT] = [ResourceKind::Disk, ResourceKind::Memory];

    /// Default watermarks of the resource.
    fn watermarks(self) -> Watermarks {
        match self {
            ResourceKind::Disk => Watermarks::default(),
            ResourceKind::Memory => Watermarks { low: MEMORY_LOW, critical: Watermark::Bytes(0) },
        }
    }

    /// Name of the resource in metrics.
    fn label(self) -> &'static str {
        match self {
            ResourceKind::Disk => "disk",
            ResourceKind::Memory => "memory",
        }
    }
}

/// The pressure level of this node. Clones share it.
#[derive(Clone)]
pub struct Pressure(Arc<Shared>);

struct Shared {
    /// Id of this node for error messages. Unset until the node knows its id.
    node: OnceLock<u64>,
    /// Last measurement of each resource, by [`ResourceKind`].
    resources: Mutex<[ResourceState; ResourceKind::COUNT]>,
    /// Highest pressure level of all resources.
    level: watch::Sender<Level>,
    /// Memory budget of this process in bytes. 0: memory is not checked.
    memory_budget: AtomicU64,
}

/// Last measurement of a resource.
#[derive(Clone, Copy, Default)]
struct ResourceState {
    watermarks: Watermarks,
    level: Level,
    capacity: Capacity,
    /// The part of the free bytes that the file `reserve` is about to take.
    reserve_shortfall: u64,
}

impl Pressure {
    /// Creates the pressure level of a node. Until the first measurement, the node accepts all commands.
    #[must_use]
    pub fn new() -> Pressure {
        Pressure(Arc::new(Shared {
            node: OnceLock::new(),
            resources: Mutex::new(ResourceKind::ALL.map(|source| ResourceState {
                watermarks: source.watermarks(),
                ..ResourceState::default()
            })),
            level: watch::Sender::default(),
            memory_budget: AtomicU64::new(0),
        }))
    }

    /// Sets the id of this node for error messages.
    pub fn set_node_id(&self, node: u64) {
        let _ = self.0.node.set(node);
    }

    /// Sets the watermarks of a resource. They apply from the next measurement.
    pub fn set_watermarks(&self, source: ResourceKind, watermarks: Watermarks) {
        self.0.resources.lock()[source as usize].watermarks = watermarks;
    }

    /// Sets how many bytes the file `reserve` lacks. They count from the next measurement.
    fn set_reserve_shortfall(&self, bytes: u64) {
        self.0.resources.lock()[ResourceKind::Disk as usize].reserve_shortfall = bytes;
    }

    fn watermarks(&self, source: ResourceKind) -> Watermarks {
        self.0.resources.lock()[source as usize].watermarks
    }

    /// Whether the disk has the level `Low` or `Critical`. Memory does not count.
    #[must_use]
    pub fn is_disk_short(&self) -> bool {
        self.0.resources.lock()[ResourceKind::Disk as usize].level > Level::Normal
    }

    /// Whether the process uses more than two thirds of its memory budget. The store then has time to free memory before the level
    /// `Low` begins.
    #[must_use]
    pub fn is_memory_tight(&self) -> bool {
        let memory = self.measurement(ResourceKind::Memory);
        memory.is_some_and(|(Capacity { free, total }, _)| free < total / 3)
    }

    /// Returns the free bytes that the reserve file must leave on a disk of this size. With them, the level is `Low`. So
    /// the node refuses new work until its reserve is complete, and existing work continues.
    #[must_use]
    pub fn kept_free(&self, disk_bytes: u64) -> u64 {
        let (watermarks, disk) =
            (self.watermarks(ResourceKind::Disk), Capacity { free: 0, total: disk_bytes });
        watermarks.low_bytes(disk).midpoint(watermarks.critical_bytes(disk))
    }

    /// Returns the last measurement of a resource, and its level. `None` if the node does not measure the resource.
    #[must_use]
    pub fn measurement(&self, resource: ResourceKind) -> Option<(Capacity, Level)> {
        let ResourceState { capacity, level, .. } = self.0.resources.lock()[resource as usize];
        (capacity.total > 0).then_some((capacity, level))
    }

    /// Sets the memory budget of this process in bytes. It applies from the next measurement. `None`: memory is not
    /// checked.
    pub fn set_memory_budget(&self, bytes: Option<u64>) {
        self.0.memory_budget.store(bytes.unwrap_or(0), Ordering::Relaxed);
    }

    fn memory_budget(&self) -> Option<u64> {
        Some(self.0.memory_budget.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }

    /// Returns a receiver for the pressure level. It contains the current level and reports each change.
    #[must_use]
    pub fn level(&self) -> watch::Receiver<Level> {
        self.0.level.subscribe()
    }

    /// Checks whether the node currently accepts the commands of an admission class. An admission class is a group of
    /// commands, for example all commands that begin new work.
    ///
    /// # Errors
    /// A [`Refusal`] whose reason names the node, the free bytes, the setting, and what to do.
    pub fn admit(&self, class: AdmissionClass) -> Result<(), Refusal> {
        if !self.0.level.borrow().refuses(class) {
            return Ok(());
        }
        let resources = *self.0.resources.lock();
        // A new measurement may have ended the shortage since the check above. In this case, the node accepts the
        // command.
        let mut states = ResourceKind::ALL.into_iter().map(|kind| (kind, resources[kind as usize]));
        let Some((source, state)) = states.find(|(_, state)| state.level.refuses(class)) else {
            return Ok(());
        };
        let node = self.0.node.get().copied().unwrap_or_default();
        let (shortage, seconds) = (state.explain(source), RETRY.as_secs());
        let reason = format!("node {node} is short of {shortage}; try again in {seconds} s");
        Err(Refusal { reason, retry: RETRY })
    }

    /// Records a measurement of a resource, and updates level and metrics.
    pub fn update(&self, source: ResourceKind, capacity: Capacity) {
        let (before, now, highest) = {
            let mut resources = self.0.resources.lock();
            let state = &mut resources[source as usize];
            let before = *state;
            state.level = before.next_level(capacity);
            state.capacity = capacity;
            let now = *state;
            (before, now, resources.iter().map(|state| state.level).max().unwrap_or_default())
        };
        match source {
            ResourceKind::Disk => metrics::gauge!(names::DISK_FREE).set(capacity.free as f64),
            ResourceKind::Memory => {
                metrics::gauge!(names::MEMORY_USED).set((capacity.total - capacity.free) as f64);
                metrics::gauge!(names::MEMORY_BUDGET).set(capacity.total as f64);
            }
        }
        metrics::gauge!(names::PRESSURE, "source" => source.label())
            .set(f64::from(now.level as u8));
        self.0.level.send_if_modified(|level| std::mem::replace(level, highest) != highest);
        if before.level != now.level {
            now.log_change(source);
        }
    }
}

impl Default for Pressure {
    fn default() -> Self {
        Pressure::new()
    }
}

impl ResourceState {
    /// A compaction or a shorter log frees space a moment before the reserve takes it back. New work in each such moment
    /// would use up the reserve. So a shortage ends only if the space suffices for the reserve too.
    fn next_level(&self, capacity: Capacity) -> Level {
        let level = self.watermarks.level_for(capacity, self.level);
        let free = capacity.free.saturating_sub(self.reserve_shortfall);
        let with_reserve = self.watermarks.level_for(Capacity { free, ..capacity }, self.level);
        level.max(with_reserve.min(self.level).min(Level::Low))
    }

    /// Describes the shortage of a resource for an error message: free bytes, setting, and what to do.
    fn explain(&self, source: ResourceKind) -> String {
        let ResourceState { watermarks, level, capacity, reserve_shortfall } = *self;
        let Capacity { free, total } = capacity;
        let (watermark, setting, refused) = match level {
            Level::Critical => (
                watermarks.critical_bytes(capacity),
                "critical_free",
                "new instances, events and signals",
            ),
            _ => (watermarks.low_bytes(capacity), "low_free", "new instances and new task hubs"),
        };
        let for_reserve = match free >= watermark && reserve_shortfall > 0 {
            true => format!(" (the file `reserve` needs {reserve_shortfall} more)"),
            false => String::new(),
        };
        match source {
            ResourceKind::Disk => format!(
                "disk space: {free} bytes are free{for_reserve}, and below {watermark} (storage.{setting}) the node \
                 refuses {refused}; free disk space for its data directory or purge ended instances"
            ),
            ResourceKind::Memory => format!(
                "memory: {free} of {total} bytes (memory_budget) are free, and below {watermark} the node \
                 refuses {refused}; give the node more memory, or start fewer instances at a time"
            ),
        }
    }

    /// Logs a change of the level.
    fn log_change(&self, source: ResourceKind) {
        let (Capacity { free, total }, watermarks) = (self.capacity, self.watermarks);
        let (low, critical) =
            (watermarks.low_bytes(self.capacity), watermarks.critical_bytes(self.capacity));
        let resource = match source {
            ResourceKind::Disk => "DISK SPACE",
            ResourceKind::Memory => "MEMORY",
        };
        macro_rules! log {
            ($level:ident, $text:literal) => {
                tracing::$level!(free, total, low, critical, $text)
            };
        }
        match self.level {
            Level::Normal => log!(info, "{resource} IS BACK: the node accepts all commands again"),
            Level::Low => {
                log!(warn, "{resource} IS LOW: the node refuses new instances and new task hubs");
            }
            Level::Critical => log!(
                error,
                "{resource} IS CRITICAL: the node refuses new instances, events and signals, and sends no work items"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn an_incomplete_reserve_prolongs_a_shortage_and_begins_none() {
        // The watermarks of this disk are 100 and 40 MiB.
        let pressure = Pressure::new();
        let level = |free: u64, shortfall: u64| {
            pressure.set_reserve_shortfall(shortfall * MIB);
            pressure.update(ResourceKind::Disk, Capacity { free: free * MIB, total: 1000 * MIB });
            *pressure.level().borrow()
        };
        assert_eq!(level(200, 190), Level::Normal, "a running copy has borrowed the reserve");
        assert_eq!(level(30, 190), Level::Critical);
        assert_eq!(level(200, 190), Level::Low);
        assert_eq!(level(200, 90), Level::Low);
        let reason = pressure.admit(AdmissionClass::NewWork).unwrap_err().reason;
        assert!(reason.contains("free (the file `reserve` needs 94371840 more)"), "{reason}");
        assert_eq!(level(200, 70), Level::Normal);
    }

    #[test]
    fn refusals_name_the_short_resource_and_end_when_enough_is_free() {
        let pressure = Pressure::new();
        let disk = |low, critical| Watermarks {
            low: Watermark::Bytes(low),
            critical: Watermark::Bytes(critical),
        };
        pressure.set_watermarks(ResourceKind::Disk, disk(100 * MIB, 10 * MIB));
        pressure.set_node_id(7);
        let level = pressure.level();
        let all = [AdmissionClass::Always, AdmissionClass::Growth, AdmissionClass::NewWork];
        let refused = || all.map(|class| pressure.admit(class).is_err());
        let total = 1000 * MIB;
        assert_eq!(refused(), [false, false, false]);

        pressure.update(ResourceKind::Disk, Capacity { free: 50 * MIB, total });
        assert_eq!((*level.borrow(), refused()), (Level::Low, [false, false, true]));
        let Refusal { reason, retry } = pressure.admit(AdmissionClass::NewWork).unwrap_err();
        assert_eq!(retry, RETRY);
        for part in ["node 7", "52428800 bytes are free", "below 104857600 (storage.low_free)"] {
            assert!(reason.contains(part), "{part:?} is missing in {reason}");
        }

        pressure.update(ResourceKind::Disk, Capacity { free: 5 * MIB, total });
        assert_eq!((*level.borrow(), refused()), (Level::Critical, [false, true, true]));
        let reason = pressure.admit(AdmissionClass::Growth).unwrap_err().reason;
        assert!(reason.contains("below 10485760 (storage.critical_free)"), "{reason}");

        // Memory can be `Low`, but never `Critical`.
        pressure.update(ResourceKind::Memory, Capacity { free: 0, total });
        assert!(pressure.is_disk_short());
        assert!(pressure.admit(AdmissionClass::Growth).unwrap_err().reason.contains("disk space"));
        pressure.update(ResourceKind::Disk, Capacity { free: total, total });
        assert_eq!((*level.borrow(), refused()), (Level::Low, [false, false, true]));
        let reason = pressure.admit(AdmissionClass::NewWork).unwrap_err().reason;
        assert!(!pressure.is_disk_short(), "only memory is short");
        assert!(reason.contains("memory: 0 of 1048576000 bytes (memory_budget)"), "{reason}");
        pressure.update(ResourceKind::Memory, Capacity { free: 200 * MIB, total });
        assert_eq!((*level.borrow(), refused()), (Level::Normal, [false, false, false]));

        // New watermarks apply from the next measurement.
        pressure.update(ResourceKind::Disk, Capacity { free: 5 * MIB, total });
        pressure.set_watermarks(ResourceKind::Disk, disk(MIB, 0));
        pressure.update(ResourceKind::Disk, Capacity { free: 5 * MIB, total });
        assert_eq!((*level.borrow(), refused()), (Level::Normal, [false, false, false]));
    }
}
