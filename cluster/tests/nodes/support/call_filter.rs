//! A transport for tests. It can delay large log entries and block elections in partition 1. It can also interrupt the
//! move of a partition.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use durahub_cluster::peer::application::MessageChannel;
use durahub_cluster::peer::{Call, Method, Peer, PeerError, SnapshotCall, Transport};
use durahub_cluster::{GroupId, Partition};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::Counters;

/// A Raft append call is delayed if it has more than this number of bytes. Only the command of [`long_command`] is so
/// large.
const LONG_BYTES: usize = 4 << 10;

/// Returns a command that is large enough for the delay. The command adds one to the row `n`.
pub(crate) fn long_command() -> String {
    format!("add n 1 {}", "x".repeat(2 * LONG_BYTES))
}

/// Settings of a test: the calls that are delayed or blocked. All nodes of a cluster share these settings.
#[derive(Default)]
pub(crate) struct CallFilter {
    /// Id of the node for which large log entries are delayed. The delay ends after this node has received a request to
    /// take over the leadership.
    pub(crate) delayed_node: watch::Sender<Option<u64>>,
    /// If true, normal elections are blocked. A node can then become the leader only by a leader transfer.
    pub(crate) block_elections: AtomicBool,
    /// Replicas with the ids of their nodes. While one of these replicas leads without a vote, all calls of its
    /// partition fail. So the leadership cannot follow the vote.
    pub(crate) watched: Mutex<Vec<(u64, Partition<Counters>)>>,
}

impl CallFilter {
    /// Returns the watched replicas that lead without a vote: the partition, the leader, and the voters.
    pub(crate) fn leaders_without_vote(&self) -> Vec<(GroupId, u64, Vec<u64>)> {
        let watched = self.watched.lock();
        let found = watched.iter().filter_map(|(node, partition)| {
            let progress = partition.progress();
            let fits = progress.leader == Some(*node) && !progress.voters.contains(node);
            fits.then(|| (partition.id(), *node, progress.voters))
        });
        found.collect()
    }
}

/// Ends the delay of large log entries when this value is dropped.
struct ResumeOnDrop<'a>(&'a CallFilter);

impl Drop for ResumeOnDrop<'_> {
    fn drop(&mut self) {
        self.0.delayed_node.send_replace(None);
    }
}

/// A transport that delays or blocks some calls, and passes all other calls to the transport `inner`.
pub(crate) struct FilteredTransport {
    pub(crate) inner: Arc<dyn Transport>,
    pub(crate) filter: Arc<CallFilter>,
}

#[tonic::async_trait]
impl Transport for FilteredTransport {
    async fn call(&self, to: &Peer, call: Call, timeout: Duration) -> Result<Bytes, PeerError> {
        let (filter, is_partition_1) = (&*self.filter, call.group == GroupId(1));
        if filter.leaders_without_vote().iter().any(|(group, ..)| *group == call.group) {
            let reason = "the test interrupts the move of this partition".into();
            return Err(PeerError::Unreachable { peer: to.id, reason });
        }
        let mut resume = None;
        match call.method {
            Method::PreVote if is_partition_1 && filter.block_elections.load(Ordering::SeqCst) => {
                let reason = "the test blocks elections".into();
                return Err(PeerError::Unreachable { peer: to.id, reason });
            }
            Method::Append if is_partition_1 && call.payload.len() > LONG_BYTES => {
                let is_resumed = |delayed_node: &Option<u64>| *delayed_node != Some(to.id);
                filter.delayed_node.subscribe().wait_for(is_resumed).await.unwrap();
            }
            Method::TransferLeader
                if is_partition_1 && *filter.delayed_node.borrow() == Some(to.id) =>
            {
                resume = Some(ResumeOnDrop(filter));
            }
            _ => {}
        }
        let answer = self.inner.call(to, call, timeout).await;
        drop(resume);
        answer
    }

    async fn open_channel(&self, to: &Peer) -> Result<MessageChannel, PeerError> {
        self.inner.open_channel(to).await
    }

    async fn send_snapshot(
        &self,
        to: &Peer,
        call: SnapshotCall,
        timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        self.inner.send_snapshot(to, call, timeout).await
    }
}
