//! Interfaces for the simulation and for the fuzz targets. Only tests turn on the feature `testing`, so a release
//! contains none of this code.
//!
//! - [`SimulatedHost`]: replaces the threads and the disk syncs of a node;
//! - [`Mistake`]: known mistakes that the simulation must find;
//! - [`fuzz`]: passes arbitrary bytes to the parsers of this package.

pub mod fuzz;

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;

pub use durahub_proto::mistakes::Mistake;

/// The machine of a simulated node. Such a node starts no threads, and stores its rows in a journal instead of sled.
pub trait SimulatedHost: Send + Sync {
    /// Waits as long as one disk operation takes.
    fn wait_for_disk(&self) -> BoxFuture<'static, ()>;

    /// Makes the content of a file durable, or the names in a directory.
    fn sync(&self, file: &File) -> io::Result<()>;

    /// The time since the start of the process, on its own clock.
    fn uptime(&self) -> Duration;
}

thread_local! {
    static HOST: RefCell<Option<Arc<dyn SimulatedHost>>> = const { RefCell::new(None) };
}

/// Sets the machine of all code that this thread runs from now on.
pub fn set_simulated_host(host: Option<Arc<dyn SimulatedHost>>) {
    HOST.set(host);
}

pub(crate) fn simulated_host() -> Option<Arc<dyn SimulatedHost>> {
    HOST.with_borrow(Clone::clone)
}

/// Makes the mistake [`Mistake::UseOwnClock`] if it is on.
pub(crate) fn distort_time(stamp: crate::Stamp) -> crate::Stamp {
    if !Mistake::UseOwnClock.is_on() {
        return stamp;
    }
    let Some(host) = simulated_host() else {
        return stamp;
    };
    crate::Stamp { now: stamp.now + host.uptime().as_millis() as i64, ..stamp }
}
