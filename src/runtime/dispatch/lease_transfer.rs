//! Moves leases to the next leader of a partition during a leader transfer. A leader transfer is a planned change of
//! the leader: to balance the cluster, to drain a node, or because an operator requests it. Without the leases, the
//! next leader would send items again that workers already have.
//!
//! 1. The old leader stops sending items of the partition, and accepts no more completions. It waits a short time until
//!    the connections of the workers have accepted all items that were sent, and until the results that have already
//!    arrived are committed. An item that is still in transit afterwards is in doubt, until its gateway reports
//!    its loss.
//! 2. The old leader sends its leases to the next leader ([`TransferredLease`]), and a last copy to all voters. Then
//!    the next leader takes over.
//! 3. The next leader uses the leases only if it leads in the very next term. It adds them to its queues if the rows
//!    show that the work is still open. Each lease names its worker stream by an id that is valid in the whole cluster.
//! 4. The completion token of an item still contains the lease id of the old leader. The next leader stores this id
//!    with the lease. So it can find the lease when the worker returns the token.
//!
//! The transferred leases are not stored on disk, and the correctness of the results does not depend on them. If the
//! leases do not arrive or another node becomes the leader, that node uses a copy of the leases ([`crate::dispatch::lease_copies`]).
//! A wrong lease cannot block an item, because each lease ends when it expires or when its worker stream ends.
//!
//! For a short time after a transfer, a worker may receive more items than it requested. The reason is that its gateway
//! first has to revoke credit (the right to send items to the worker) from other leaders. To keep this excess small,
//! the old leader waits a while before it uses the credit of the transferred leases for other items.
//!
//! The gateways repeat the completions that the old leader refuses, until the next leader accepts them
//! ([`crate::dispatch::requests::client`]). So only one leader at a time can end a lease.
//!
//! If the leader transfer fails, the old leader reads its rows again and continues.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use durahub_cluster::{GroupId, PeerClient};
use durahub_engine::HubId;
use durahub_engine::read::OpenItem;
use durahub_proto::peer::ask::About;
use durahub_proto::peer::{Ask, Lease, TakeOver};
use prost::Message as _;
use tokio::time::Instant;

use crate::dispatch::dispatcher::{Dispatcher, work_key};
use crate::dispatch::leader_terms::TRANSFER_TIMEOUT;
use crate::dispatch::lease_copies::send_transferred_copy;
use crate::dispatch::lease_encoding::{decode_lease, encode_lease};
use crate::dispatch::queue::token::LeasedWork;
use crate::dispatch::queue::{Cause, TransferredLease, WallTime, WorkKey};
use crate::dispatch::work_item::is_current;
use crate::partition::state_machine::{EngineView, Partition};

/// Maximum time for which the old leader waits for items in transit and for unfinished commits.
const SETTLE_TIMEOUT: Duration = Duration::from_millis(200);
const SETTLE_CHECK_INTERVAL: Duration = Duration::from_millis(2);
/// The time limit of the two other steps of a transfer: this node loads its queues, and sends its leases.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends the leases of this node to the next leader of a partition, and receives leases from previous leaders.
pub(crate) struct LeaseTransfer {
    pub(super) dispatcher: Arc<Dispatcher>,
    pub(super) peers: PeerClient,
}

impl LeaseTransfer {
    /// Sends the leases of a partition to the node `to`, which is about to become the leader.
    pub(crate) async fn send_leases(&self, group: GroupId, to: u64) {
        let terms = &self.dispatcher.terms;
        let Some(partition) = self.dispatcher.partitions.find(group) else { return };
        self.wait_for_queues(partition).await;
        // The Raft state names the new leader earlier than `LeaderTerms`.
        let progress = partition.progress();
        if progress.leader != Some(self.peers.node()) {
            return;
        }
        let term = progress.term;
        let has_all_leases = terms.is_queue_complete(partition);
        terms.begin_transfer(partition, term);
        let leases = self.collect_leases(partition, term).await;
        // An incomplete list would replace the copy from the previous leader, or the list of a concurrent transfer.
        if has_all_leases && terms.leading_term(partition) == Some(term) {
            let take_over = TakeOver { partition: group.0, term, leases };
            send_transferred_copy(&self.dispatcher, partition, take_over.clone());
            self.send_to_next_leader(take_over, to).await;
        }
        tokio::spawn(expire_transfer(self.dispatcher.clone(), partition.clone(), term));
    }

    async fn send_to_next_leader(&self, take_over: TakeOver, to: u64) {
        let (group, count) = (GroupId(take_over.partition), take_over.leases.len());
        let request = Ask { hub: 0, about: Some(About::TakeOver(take_over)) };
        let request = Bytes::from(request.encode_to_vec());
        match self.peers.request(to, request, STEP_TIMEOUT).await {
            Ok(_) => {
                tracing::debug!(partition = %group, to, count, "sent the leases to the next leader");
            }
            Err(error) => tracing::debug!(
                partition = %group,
                to,
                %error,
                "could not send the leases to the next leader"
            ),
        }
    }

    /// A transfer can follow directly on another one. This node must then install the leases of the previous leader
    /// first, or the next leader would not get them.
    async fn wait_for_queues(&self, partition: &Partition) {
        let until = Instant::now() + STEP_TIMEOUT;
        // The Raft state names the new leader earlier than `Partition::leadership`.
        while partition.progress().leader == Some(self.peers.node())
            && !self.dispatcher.terms.is_queue_complete(partition)
            && Instant::now() < until
        {
            tokio::time::sleep(SETTLE_CHECK_INTERVAL).await;
        }
    }

    /// Stops sending items of a partition. Returns the leases of the partition, so that they can be sent to the next
    /// leader. Does nothing if the term has changed.
    pub(crate) async fn collect_leases(&self, partition: &Partition, term: u64) -> Vec<Lease> {
        let Dispatcher { queues, terms, partitions, .. } = &*self.dispatcher;
        let mut leased_items = Vec::new();
        for hub in queues.hub_ids() {
            let keys = queues.with_hub(hub, |tables| {
                // If the term has changed, the queue may contain items of the new term. These items must stay in the
                // queue.
                let is_current = terms.leading_term(partition) == Some(term);
                let is_affected = partitions.instance_filter(partition, hub);
                tables.pause_partition(|instance| is_current && is_affected(instance))
            });
            leased_items.push((hub, keys));
            self.dispatcher.dispatch_ready(hub);
        }
        let until = Instant::now() + SETTLE_TIMEOUT;
        let is_unsettled = |(hub, keys): &(HubId, Vec<WorkKey>)| {
            queues.with_hub(*hub, |tables| tables.has_unsettled(keys))
        };
        while leased_items.iter().any(is_unsettled) && Instant::now() < until {
            tokio::time::sleep(SETTLE_CHECK_INTERVAL).await;
        }
        let mut leases = Vec::new();
        for (hub, keys) in leased_items {
            queues.with_hub(hub, |tables| {
                let registry = queues.stream_registry.lock();
                for lease in tables.export_leases(&keys, queues.boot_id()) {
                    let stream = lease.stream.and_then(|stream| registry.global_id(stream));
                    leases.push(encode_lease(lease, stream));
                }
            });
        }
        leases
    }

    /// Stores the leases that the current leader sends before this node becomes the leader.
    pub(crate) fn receive_leases(&self, message: TakeOver) {
        let TakeOver { partition: number, term, leases } = message;
        if let Some(partition) = self.dispatcher.partitions.find(GroupId(number)) {
            self.dispatcher.terms.store_received_leases(partition, term, leases);
        }
    }

    /// Adds the previous leader's leases to the queues, and those that workers have listed. Skips the leases of finished
    /// work. Returns the items of `open` that still need a worker.
    pub(crate) fn install_leases(
        &self,
        partition: &Partition,
        received: Vec<Lease>,
        mut open: Vec<OpenItem>,
    ) -> Vec<OpenItem> {
        let Dispatcher { queues, partitions, .. } = &*self.dispatcher;
        self.wait_for_lists(&open);
        // All batches of an entity have the same key, so a committed one must not replace the running one.
        let is_no_old_batch = |lease: &TransferredLease| {
            !matches!(lease.work, LeasedWork::Entity(_))
                || partition.read_stale(|rows| is_current(&EngineView(rows), &lease.work))
        };
        let mut leases: HashMap<(HubId, WorkKey), TransferredLease> = HashMap::default();
        for hub in queues.hub_ids() {
            let is_affected = partitions.instance_filter(partition, hub);
            let listed = queues.with_hub(hub, |tables| {
                tables.streams.release_retained_credit(|_, key| is_affected(key.instance()));
                tables.listed_leases()
            });
            let own =
                listed.into_iter().filter(|lease| lease.work.hub() == hub).filter(is_no_old_batch);
            leases.extend(own.map(|lease| ((hub, lease.work.key()), lease)));
        }
        let streams = queues.stream_registry.lock().by_global_id();
        let received = received.into_iter().filter_map(|lease| decode_lease(lease, &streams));
        leases.extend(
            received
                .filter(is_no_old_batch)
                .map(|lease| ((lease.work.hub(), lease.work.key()), lease)),
        );
        if leases.is_empty() {
            return open;
        }
        let mut changed_hubs = BTreeSet::new();
        open.retain(|open| {
            let Some((hub, key, class)) = work_key(open.effect.clone()) else { return true };
            let Some(lease) = leases.remove(&(hub, key.clone())) else { return true };
            let id = queues.next_id();
            let work = lease.work.clone();
            queues.with_hub(hub, |tables| {
                tables.import_lease(id, class, WallTime(open.since), lease);
            });
            // Check the rows only after adding the lease, because a completion may commit concurrently. In this order,
            // either the completion ends the new lease, or the check sees that the work is done.
            let is_current = partition.read_stale(|rows| is_current(&EngineView(rows), &work));
            if !is_current {
                queues.with_hub(hub, |tables| tables.end_delivery(&key, id, Cause::Resend));
            } else {
                changed_hubs.insert(hub);
            }
            !is_current
        });
        // The received leases use credit that no gateway has granted yet. `dispatch_ready` reports this to the gateways
        // at once.
        changed_hubs.into_iter().for_each(|hub| self.dispatcher.dispatch_ready(hub));
        open
    }

    /// Begins the wait for the lists of workers in the task hubs with work from before the start of this node.
    fn wait_for_lists(&self, open: &[OpenItem]) {
        let queues = &self.dispatcher.queues;
        let older = open.iter().filter(|it| it.since < queues.node_start);
        let hubs: BTreeSet<_> =
            older.filter_map(|it| Some(work_key(it.effect.clone())?.0)).collect();
        for hub in hubs {
            queues.with_hub(hub, |queue| queue.wait_for_lists(WallTime(queues.node_start)));
        }
    }
}

/// Lets the leader continue if its transfer has failed.
async fn expire_transfer(dispatcher: Arc<Dispatcher>, partition: Partition, term: u64) {
    loop {
        tokio::time::sleep(TRANSFER_TIMEOUT).await;
        // If the chosen node has not taken over, Raft still waits for an election, and confirms no leadership.
        let leads = dispatcher.terms.leading_term(&partition) == Some(term);
        if !leads || partition.confirm_leadership().await.is_ok() {
            return dispatcher.terms.expire_transfer(&partition);
        }
    }
}
