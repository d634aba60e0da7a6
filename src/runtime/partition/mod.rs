//! Access to partitions. A partition is a Raft group that stores some of the instances.
//!
//! - [`Partitions`]: finds the partition of an instance;
//! - [`state_machine`]: runs the engine as the state machine of a partition;
//! - [`reader`]: reads a partition from any node;
//! - [`compensations`]: says whether an unfinished compensation needs an instance;
//! - [`change_tag`]: says whether an instance has changed;
//! - [`watch`]: notifies calls that wait for an instance.

pub mod change_tag;
pub mod compensations;
pub mod reader;
pub mod state_machine;
pub mod watch;

use std::sync::Arc;

use durahub_cluster::{GroupId, Leadership, placement};
use durahub_engine::HubId;
use tokio::task::JoinError;

use self::state_machine::Partition;

/// All partitions in the order of their numbers. Clones share the same list.
#[derive(Clone)]
pub struct Partitions(Arc<[Partition]>);

impl Partitions {
    /// Creates the list. `partitions` must contain all partitions in the order of their numbers.
    pub fn new(partitions: impl IntoIterator<Item = Partition>) -> Partitions {
        Partitions(partitions.into_iter().collect())
    }

    /// All partitions in the order of their numbers.
    pub fn all(&self) -> &[Partition] {
        &self.0
    }

    /// The partition that stores an instance.
    pub fn of(&self, hub: HubId, instance: &str) -> &Partition {
        let group = placement::partition_of(hub, instance, self.0.len() as u32);
        &self.0[group.0 as usize - 1]
    }

    /// Returns a function that says whether a partition stores an instance of the task hub.
    pub(crate) fn instance_filter(
        &self,
        partition: &Partition,
        hub: HubId,
    ) -> impl Fn(&str) -> bool + use<'_> {
        let id = partition.id();
        move |instance| self.of(hub, instance).id() == id
    }

    /// The partition with this id. `None` if there is none, or if the id belongs to the metadata group.
    pub(crate) fn find(&self, group: GroupId) -> Option<&Partition> {
        self.0.iter().find(|partition| partition.id() == group)
    }
}

/// Whether this node leads a partition.
pub fn leads(partition: &Partition) -> bool {
    matches!(*partition.leadership().borrow(), Leadership::Leader { .. })
}

/// Runs a function on a thread that may wait for the disk. `None` if the node is stopping.
pub async fn run_blocking<T: Send + 'static>(
    function: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    match durahub_cluster::host::spawn_blocking(function).await.map_err(JoinError::try_into_panic) {
        Ok(result) => Some(result),
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        Err(Err(_)) => None,
    }
}
