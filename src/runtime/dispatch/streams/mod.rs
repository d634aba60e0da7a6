//! Worker streams, and the channels between gateways and the leaders on other nodes.
//!
//! A worker connects to one node, its *gateway*, and receives all work items on one *worker stream*. But the leaders of
//! the partitions are on several nodes. So each gateway opens a channel to every other node:
//!
//! 1. The gateway announces its worker streams on the channel ([`leader_links`]). The leaders add them to their queues
//!    ([`gateway_sessions`]).
//! 2. The gateway grants *credit* to the leaders: the number of work items of one kind that a leader may send to a
//!    stream. It moves unused credit to leaders that have work ([`credit_pool`](super::registry::credit_pool)).
//! 3. A leader gives an item to a stream and stores a *lease* for it. It sends the item with its *completion token* to
//!    the gateway. The gateway forwards the item to the worker ([`worker_stream`]).
//! 4. The worker returns its result with the completion token. Results do not use the channels.
//!    [`crate::dispatch::requests::client`] sends them to the leader, because only the leader knows the leases.
//! 5. The gateway reports the end of a stream, and later the end of the worker's connection ([`stream_end`]).
//!
//! If a channel breaks, the leader closes the worker streams that were announced on it. Their items are sent again
//! after a grace period. The gateway takes back the credit, opens a new channel, and announces its streams again. A
//! single node has no channels and uses all credit itself.
//!
//! `proto/peer/peer.proto` defines the messages. A node holds the lock of its tables while it changes them and sends
//! the message about the change. So the receiving node gets all changes in the right order.

pub(crate) mod gateway_sessions;
pub(crate) mod leader_links;
pub(crate) mod stream_end;
mod token_expiry;
pub(crate) mod worker_stream;

pub(crate) use self::gateway_sessions::GatewaySessions;

use std::sync::Arc;
use std::time::Duration;

use durahub_cluster::PeerClient;
use tokio::sync::Semaphore;

use crate::dispatch::dispatcher::Dispatcher;
use crate::dispatch::work_queues::WorkQueues;

/// The gateway of this node: the streams of its workers, and its channels to the leaders on other nodes.
pub(crate) struct WorkerStreams {
    pub(super) dispatcher: Arc<Dispatcher>,
    pub(super) queues: Arc<WorkQueues>,
    pub(super) peers: PeerClient,
    /// Interval between health pings on an idle worker stream (R1.28).
    pub(super) health_ping: Duration,
    /// See [`LeaseTimes::live_worker`](super::LeaseTimes::live_worker).
    pub(super) live_worker: Duration,
    /// Limits the number of ended streams whose connections the gateway watches.
    pub(super) watched_streams: Arc<Semaphore>,
}
