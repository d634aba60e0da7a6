//! Leadership of this node in each partition: the term, the valid leases of this term, and the state of a leader
//! transfer.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use durahub_cluster::Leadership;
use durahub_cluster::node::GIVE_UP_TIME;
use durahub_cluster::partition::leader_search::REQUEST_SEARCH_TIMEOUT;
use durahub_proto::peer::Lease;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::dispatch::queue::LeaseId;
use crate::partition::state_machine::Partition;

/// Time limit for a leader transfer. If Raft still confirms the old leader after this time, the transfer has failed.
/// Leases that the next leader has received are valid only if its term begins within this time.
pub(super) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// Gateways repeat a completion for longer, so a failover within this time loses no result.
pub(crate) const FAILOVER_TIME: Duration =
    REQUEST_SEARCH_TIMEOUT.saturating_sub(Duration::from_secs(2));

/// After a longer outage, the next leader sends all items again. A stuck leader stops its copies before its failover begins.
const COPY_LIFETIME: Duration = GIVE_UP_TIME.saturating_add(FAILOVER_TIME);

/// A deferred item is tried once per second. So the gateways have at least a second for their kept results.
const AFTER_LOST_QUORUM: Duration = Duration::from_secs(2);

/// Leases of another term: this term, the time of their arrival, and the leases.
type ReceivedLeases = Mutex<Option<(u64, Instant, Vec<Lease>)>>;

/// Leadership of this node in all partitions.
pub struct LeaderTerms(Vec<TermState>);

/// Leadership of this node in one partition.
#[derive(Default)]
struct TermState {
    /// The term in which this node leads the partition. 0 if it does not lead.
    leading_term: AtomicU64,
    /// The term for which this leader has loaded all unfinished work into the queues. 0 until loading is done.
    complete_term: AtomicU64,
    /// The smallest valid lease id. Leases with smaller ids are from earlier terms.
    first_lease: AtomicU64,
    /// The term in which the current leader transfer has begun. 0 if there is no transfer.
    transfer_term: AtomicU64,
    /// The number of leader transfers that have begun and have not expired, in all terms.
    open_transfers: Mutex<usize>,
    /// The leases of a leader transfer.
    received_leases: ReceivedLeases,
    copied_leases: ReceivedLeases,
    /// Notified when the time limit for a leader transfer is over.
    transfer_due: Notify,
    /// The last time at which this node has found itself without a quorum.
    without_quorum_at: Mutex<Option<Instant>>,
}

impl LeaderTerms {
    /// Creates the state for a number of partitions. This node leads none of them yet.
    pub(crate) fn new(partitions: usize) -> LeaderTerms {
        LeaderTerms((0..partitions).map(|_| TermState::default()).collect())
    }

    fn state(&self, partition: &Partition) -> &TermState {
        &self.0[partition.id().0 as usize - 1]
    }

    /// Stores the term in which this node leads a partition, or `None` if it no longer leads. All leases of the
    /// partition with an id below `first_lease` become invalid. Returns the leases that the previous leader has sent
    /// for the new term.
    pub(crate) fn begin_term(
        &self,
        partition: &Partition,
        term: Option<u64>,
        first_lease: LeaseId,
    ) -> Vec<Lease> {
        let state = self.state(partition);
        state.complete_term.store(0, Ordering::Release);
        state.first_lease.store(first_lease, Ordering::Release);
        state.leading_term.store(term.unwrap_or(0), Ordering::Release);
        let Some(term) = term else { return Vec::new() };
        let copy = state.copied_leases.lock().clone();
        let copy = copy
            .filter(|(sent_in, arrived, _)| *sent_in < term && arrived.elapsed() < COPY_LIFETIME);
        match state.received_leases.lock().take() {
            Some((sent_in, arrived, leases))
                if sent_in + 1 == term && arrived.elapsed() < TRANSFER_TIMEOUT =>
            {
                leases
            }
            _ => copy.map(|(.., leases)| leases).unwrap_or_default(),
        }
    }

    /// Whether a leader has just sent its leases for a transfer to this node. [`LeaderTerms::begin_term`] takes them.
    pub(crate) fn has_received_leases(&self, partition: &Partition) -> bool {
        let received = self.state(partition).received_leases.lock();
        received.as_ref().is_some_and(|(_, arrived, _)| arrived.elapsed() < TRANSFER_TIMEOUT)
    }

    /// Whether this leader has no quorum now, or had none at a call within [`AFTER_LOST_QUORUM`].
    pub(super) fn has_recently_lacked_quorum(&self, partition: &Partition) -> bool {
        let has_quorum = partition.progress().has_quorum;
        let mut last = self.state(partition).without_quorum_at.lock();
        if !has_quorum {
            *last = Some(Instant::now());
        }
        last.is_some_and(|time| time.elapsed() < AFTER_LOST_QUORUM)
    }

    /// The term in which this node leads a partition. `None` if it does not lead.
    pub(crate) fn leading_term(&self, partition: &Partition) -> Option<u64> {
        let term = self.state(partition).leading_term.load(Ordering::Acquire);
        (term != 0).then_some(term)
    }

    /// Whether this node has created the lease in its current term as leader of the partition. The caller must make
    /// sure that the lease id is from after the start of this node.
    pub(crate) fn is_current_lease(&self, partition: &Partition, lease: LeaseId) -> bool {
        lease >= self.state(partition).first_lease.load(Ordering::Acquire)
    }

    /// Stores that the queues contain all open work of a partition. `term` is the term in which this node leads the
    /// partition.
    pub(crate) fn set_queue_complete(&self, partition: &Partition, term: u64) {
        self.state(partition).complete_term.store(term, Ordering::Release);
    }

    /// Whether the queues contain all open work of a partition, including the leases of the previous leader.
    pub(crate) fn is_queue_complete(&self, partition: &Partition) -> bool {
        let term = self.state(partition).complete_term.load(Ordering::Acquire);
        *partition.leadership().borrow() == Leadership::Leader { term }
    }

    /// Whether the queues contain all open work of a partition, so that the work can be counted. False during a leader
    /// transfer, because waiting items are then removed from the queues.
    pub(crate) fn can_count_work(&self, partition: &Partition) -> bool {
        let term = self.state(partition).complete_term.load(Ordering::Acquire);
        term != 0 && !self.is_transferring(partition)
    }

    /// Whether this node leads a partition but sends no items of it, because a leader transfer has begun.
    pub(crate) fn is_transferring(&self, partition: &Partition) -> bool {
        let state = self.state(partition);
        let transfer_term = state.transfer_term.load(Ordering::Acquire);
        transfer_term != 0 && transfer_term == state.leading_term.load(Ordering::Acquire)
    }

    /// Stops sending items of a partition in this term, because another node will become the leader.
    /// [`LeaderTerms::expire_transfer`] must follow.
    pub(crate) fn begin_transfer(&self, partition: &Partition, term: u64) {
        let state = self.state(partition);
        let mut open_transfers = state.open_transfers.lock();
        *open_transfers += 1;
        state.transfer_term.store(term, Ordering::Release);
    }

    /// Records that the time limit of one leader transfer is over.
    pub(crate) fn expire_transfer(&self, partition: &Partition) {
        let state = self.state(partition);
        *state.open_transfers.lock() -= 1;
        state.transfer_due.notify_one();
    }

    /// Allows sending items of a partition again, because the leader transfer has failed. Returns true if a transfer
    /// was in progress in this term. The caller must then add the open work to the queues again.
    ///
    /// The time limit of one transfer can end in the middle of a later one. Items that this node would send then are
    /// missing in the exported leases. So all transfers must have expired.
    pub(crate) fn cancel_transfer(&self, partition: &Partition, term: u64) -> bool {
        let TermState { open_transfers, transfer_term, .. } = self.state(partition);
        let open_transfers = open_transfers.lock();
        *open_transfers == 0
            && transfer_term.compare_exchange(term, 0, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    /// Returns a `Notify` that is notified when a leader transfer expires.
    pub(crate) fn transfer_due(&self, partition: &Partition) -> &Notify {
        &self.state(partition).transfer_due
    }

    /// Stores a copy of the leases of `term`, unless a later leader has sent one.
    pub(crate) fn store_copied_leases(&self, partition: &Partition, term: u64, leases: Vec<Lease>) {
        let mut copy = self.state(partition).copied_leases.lock();
        if copy.as_ref().is_none_or(|(sent_in, ..)| *sent_in <= term) {
            *copy = Some((term, Instant::now(), leases));
        }
    }

    /// Stores the leases that the leader of `term` has sent. [`LeaderTerms::begin_term`] returns them.
    pub(crate) fn store_received_leases(
        &self,
        partition: &Partition,
        term: u64,
        leases: Vec<Lease>,
    ) {
        *self.state(partition).received_leases.lock() = Some((term, Instant::now(), leases));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dispatch::tests::test_node::start_dispatch;

    #[tokio::test]
    async fn the_last_copy_of_a_stuck_leader_outlasts_a_slow_election() {
        let (node, dispatch, _leading) = start_dispatch().await;
        let (terms, partition) = (LeaderTerms::new(1), &dispatch.partitions().all()[0]);
        let slow_election = Duration::from_secs(3);
        for (age, leases) in [(GIVE_UP_TIME + slow_election, 1), (Duration::from_secs(20), 0)] {
            let copy = (1, Instant::now() - age, vec![Lease::default()]);
            *terms.state(partition).copied_leases.lock() = Some(copy);
            assert_eq!(terms.begin_term(partition, Some(2), 0).len(), leases, "{age:?}");
        }
        node.stop().await;
    }
}
