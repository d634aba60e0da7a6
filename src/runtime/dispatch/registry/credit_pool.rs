//! The gateway of a worker stream uses a credit pool to divide the credit of the stream between the leaders. Each kind
//! of work has its own pool. But some workers limit the items of all kinds together. Such a stream has a single pool,
//! in which each leader counts once for each kind of work ([`CreditHolder`]).
//!
//! Credit is the number of work items that a leader may send to the stream. The worker requests a total number, and the
//! gateway divides it between the leaders. So the worker never has more items than it requested. There is one
//! exception: a new leader may take over leases from the previous leader without having credit for them. The gateway
//! then revokes the same amount of credit, at first from leaders that do not use it.
//!
//! If a leader requests more credit, it gets the free credit at once. The gateway revokes the rest from other leaders.
//! There are two kinds of revoked credit:
//!
//! - `idle`: the other leader returns this credit only if it does not need it.
//! - `owed`: the other leader returns this credit in any case, as soon as leases end. The gateway uses this kind only
//!   while the requesting leader has less than its fair share, or while all leaders together have too much credit.
//!
//! So no credit stays unused at a leader without work, and a leader with much work cannot block the others.

use std::collections::{BTreeMap, VecDeque};

use crate::dispatch::queue::{CreditChange, WorkKind};

/// A message to a leader about its credit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CreditOrder {
    /// The leader gets this amount of additional credit.
    Grant(usize),
    /// The gateway wants credit back. There are two amounts:
    ///
    /// - `idle`: the leader returns this credit only if it does not need it;
    /// - `owed`: the leader must return this credit as soon as leases end.
    ///
    /// Both amounts replace those of the previous message.
    Revoke { idle: usize, owed: usize },
}

/// The leaders on one node, identified by the node id.
pub(crate) type LeaderNode = u64;

/// A participant of a credit pool: the leaders on one node, for one kind of work.
pub(crate) type CreditHolder = (LeaderNode, WorkKind);

/// Messages that the leaders must receive after a change of their credit.
pub(crate) type CreditOrders<L = CreditHolder> = Vec<(L, CreditOrder)>;

/// Maximum credit that other leaders must give up at a time for one leader that is below its fair share.
const REVOKE_BATCH: usize = 16;

#[derive(Default)]
struct LeaderCredit {
    count: usize,
    /// Part of `count` that the leader may keep ([`CreditPool::divide_credit`]).
    kept: usize,
    idle: usize,
    owed: usize,
}

/// The credit of one worker stream, for one kind of work or for all kinds together. `L` identifies a leader.
pub(crate) struct CreditPool<L = CreditHolder> {
    total: usize,
    free: usize,
    /// Amount by which the credit of all leaders together exceeds `total`. Returned credit first reduces this amount.
    excess: usize,
    by_leader: BTreeMap<L, LeaderCredit>,
    /// Leaders that request more credit, with the amount. The leader that has waited longest comes first.
    requests: VecDeque<(L, usize)>,
    /// Whether all credit is being revoked, and no more is granted.
    is_closing: bool,
}

impl<L: Copy + Ord> CreditPool<L> {
    /// Divides the credit evenly between the leaders. The first leader also gets the remainder.
    pub(crate) fn new(total: usize, leaders: &[L]) -> CreditPool<L> {
        let share = total / leaders.len().max(1);
        let mut by_leader: BTreeMap<_, _> = leaders
            .iter()
            .map(|leader| (*leader, LeaderCredit { count: share, ..LeaderCredit::default() }))
            .collect();
        let mut free = total - share * leaders.len();
        if let Some(first) = leaders.first().and_then(|first| by_leader.get_mut(first)) {
            first.count += std::mem::take(&mut free);
        }
        CreditPool {
            total,
            free,
            excess: 0,
            by_leader,
            requests: VecDeque::new(),
            is_closing: false,
        }
    }

    /// How much credit a leader has.
    pub(crate) fn granted(&self, to: L) -> usize {
        self.by_leader.get(&to).map_or(0, |credit| credit.count)
    }

    /// Whether the pool can give credit to this leader.
    pub(crate) fn contains(&self, leader: L) -> bool {
        self.by_leader.contains_key(&leader)
    }

    /// How many work items the worker accepts at the same time.
    pub(crate) fn total(&self) -> usize {
        self.total
    }

    /// Whether any leader has credit.
    pub(crate) fn has_grants(&self) -> bool {
        self.by_leader.values().any(|credit| credit.count > 0)
    }

    /// Adds a leader without credit. The leader can now request credit.
    pub(crate) fn add_leader(&mut self, leader: L) {
        self.by_leader.entry(leader).or_default();
    }

    /// Removes a leader whose connection is lost. Its credit is free again.
    pub(crate) fn remove_leader(&mut self, leader: L) -> CreditOrders<L> {
        let count = self.by_leader.remove(&leader).map_or(0, |credit| credit.count);
        self.reclaim(count);
        self.requests.retain(|(requesting, _)| *requesting != leader);
        self.orders()
    }

    /// Processes a message of a leader about its credit.
    pub(crate) fn apply(&mut self, leader: L, change: CreditChange) -> CreditOrders<L> {
        match change {
            CreditChange::Requested(count) => self.request(leader, count),
            CreditChange::Returned(count) => self.return_credit(leader, count),
            CreditChange::Claimed(count) => self.claim(leader, count),
        }
    }

    /// Stores how much more credit a leader requests. Ignores a late request of a leader that was removed.
    fn request(&mut self, leader: L, count: usize) -> CreditOrders<L> {
        if !self.by_leader.contains_key(&leader) {
            return Vec::new();
        }
        match self.requests.iter_mut().find(|(requesting, _)| *requesting == leader) {
            Some((_, wanted)) => *wanted = count,
            None => self.requests.push_back((leader, count)),
        }
        self.requests.retain(|(_, wanted)| *wanted > 0);
        self.orders()
    }

    /// Takes back credit that a leader returns.
    fn return_credit(&mut self, leader: L, count: usize) -> CreditOrders<L> {
        let Some(credit) = self.by_leader.get_mut(&leader) else { return Vec::new() };
        let count = count.min(credit.count);
        credit.count -= count;
        // Returned credit reduces `owed` first and `idle` afterwards. The leader calculates in the same way.
        let owed = credit.owed.min(count);
        credit.owed -= owed;
        credit.idle = credit.idle.saturating_sub(count - owed);
        self.reclaim(count);
        if owed > 0
            && let Some(at) = self.requests.iter().position(|(requesting, _)| *requesting == leader)
        {
            // Move the request of `leader` to the end of the list. Otherwise it could get back the credit that it just
            // had to give up for another leader.
            let request = self.requests.remove(at);
            self.requests.extend(request);
        }
        self.orders()
    }

    /// Records that a leader has received leases from the previous leader. These leases use credit that the gateway has
    /// not granted. If there is not enough free credit, the gateway revokes the missing amount from the leaders.
    fn claim(&mut self, leader: L, count: usize) -> CreditOrders<L> {
        let Some(credit) = self.by_leader.get_mut(&leader) else { return Vec::new() };
        credit.count += count;
        let free = self.free.min(count);
        self.free -= free;
        self.excess += count - free;
        self.orders()
    }

    fn reclaim(&mut self, count: usize) {
        let excess = self.excess.min(count);
        self.excess -= excess;
        self.free += count - excess;
    }

    /// Revokes all credit. No credit is granted until [`CreditPool::resume`].
    pub(crate) fn revoke_all(&mut self) -> CreditOrders<L> {
        self.is_closing = true;
        self.orders()
    }

    pub(crate) fn resume(&mut self) -> CreditOrders<L> {
        self.is_closing = false;
        self.orders()
    }

    fn orders(&mut self) -> CreditOrders<L> {
        let mut orders = self.grant_free();
        orders.extend(self.revoke_excess());
        orders
    }

    /// Grants the free credit, one unit at a time. Leaders with less than their fair share come first, then the leader
    /// that has waited longest.
    fn grant_free(&mut self) -> CreditOrders<L> {
        let mut granted: BTreeMap<L, usize> = BTreeMap::new();
        let share = self.fair_share();
        while self.free > 0 && !self.is_closing {
            let is_below_share = |(leader, _): &(L, usize)| self.granted(*leader) < share;
            let at = self.requests.iter().position(is_below_share).unwrap_or(0);
            let Some((leader, wanted)) = self.requests.remove(at) else { break };
            let Some(credit) = self.by_leader.get_mut(&leader) else { continue };
            self.free -= 1;
            credit.count += 1;
            *granted.entry(leader).or_default() += 1;
            if wanted > 1 {
                self.requests.push_back((leader, wanted - 1));
            }
        }
        granted.into_iter().map(|(leader, count)| (leader, CreditOrder::Grant(count))).collect()
    }

    /// Decides how much credit each leader must return. Returns messages only for leaders whose amount has changed.
    fn revoke_excess(&mut self) -> CreditOrders<L> {
        self.divide_credit();
        let wanted = self.excess + self.requests.iter().map(|(_, wanted)| wanted).sum::<usize>();
        let mut orders = Vec::new();
        for (leader, credit) in &mut self.by_leader {
            let own_request = self.requests.iter().find(|(requesting, _)| requesting == leader);
            let idle = credit.count.min(wanted - own_request.map_or(0, |(_, wanted)| *wanted));
            let (idle, owed) = match self.is_closing {
                true => (credit.count, credit.count),
                false => (idle, credit.count - credit.kept),
            };
            // Skip two needless messages. A leader without credit has nothing to return. And a lower, nonzero `idle` is
            // not worth reporting: at worst, the leader returns more unused credit than necessary.
            let is_changed =
                owed != credit.owed || idle > credit.idle || (idle == 0 && credit.idle > 0);
            if is_changed && credit.count > 0 {
                (credit.idle, credit.owed) = (idle, owed);
                orders.push((*leader, CreditOrder::Revoke { idle, owed }));
            }
        }
        orders
    }

    /// Fair share of a leader: if the leader requests credit, it has a right to this amount.
    fn fair_share(&self) -> usize {
        (self.total / self.by_leader.len().max(1)).max(1)
    }

    /// Decides how much credit each leader may keep. Each leader must return the rest as soon as leases end. The
    /// returned credit first reduces the excess over `total`. Then it goes to requesting leaders that have less than
    /// their fair share.
    fn divide_credit(&mut self) {
        let share = self.fair_share();
        self.by_leader.values_mut().for_each(|credit| credit.kept = credit.count);
        for _ in 0..self.excess {
            let largest = self.by_leader.values_mut().max_by_key(|credit| credit.kept);
            if let Some(credit) = largest.filter(|credit| credit.kept > 0) {
                credit.kept -= 1;
            }
        }
        for (requesting, wanted) in &self.requests {
            let granted = self.by_leader.get(requesting).map_or(0, |credit| credit.count);
            let due = (*wanted).min(share.saturating_sub(granted)).min(REVOKE_BATCH);
            for more in 0..due {
                let others = self.by_leader.iter_mut().filter(|(leader, _)| *leader != requesting);
                match others.map(|(_, credit)| credit).max_by_key(|credit| credit.kept) {
                    Some(credit) if credit.kept > granted + more => credit.kept -= 1,
                    _ => break,
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REVOKE_1: CreditOrder = CreditOrder::Revoke { idle: 1, owed: 1 };

    #[test]
    fn credit_moves_to_leaders_with_work() {
        let mut pool = CreditPool::new(10, &[0, 1, 2]);
        assert_eq!([0, 1, 2].map(|leader| pool.granted(leader)), [4, 3, 3]);
        // Leader 1 has many items. The other leaders must return only credit that they do not need.
        let idle = |count| CreditOrder::Revoke { idle: count, owed: 0 };
        assert_eq!(pool.request(1, 100), [(0, idle(4)), (2, idle(3))]);
        assert_eq!(pool.return_credit(0, 4), [(1, CreditOrder::Grant(4))]);
        assert_eq!(
            pool.return_credit(2, 3),
            [(1, CreditOrder::Grant(3))],
            "no credit stays unused"
        );
        assert_eq!(pool.granted(1), 10);
        // Leader 1 uses all credit (the right to send items to the worker). But leader 2 has a right to a fair share,
        // so leader 1 must return some.
        let owed = pool.request(2, 2);
        assert_eq!(owed, [(1, CreditOrder::Revoke { idle: 2, owed: 2 })]);
        // Leader 1 still has waiting items. It gets the credit back as soon as leader 2 does not need it.
        assert_eq!(pool.return_credit(1, 1), [(2, CreditOrder::Grant(1)), (2, idle(1))]);
        assert_eq!(
            pool.return_credit(1, 1),
            [(2, CreditOrder::Grant(1)), (1, idle(0)), (2, idle(2))]
        );
        assert_eq!((pool.granted(0), pool.granted(1), pool.granted(2)), (0, 8, 2));
    }

    #[test]
    fn a_removed_leader_gets_no_credit() {
        let mut pool = CreditPool::new(2, &[0, 1]);
        assert_eq!(pool.remove_leader(1), []);
        assert_eq!(pool.request(1, 5), [], "the message arrived after the removal");
        assert_eq!(pool.request(0, 1), [(0, CreditOrder::Grant(1))]);
        assert_eq!(pool.request(1, 5), [], "no credit is revoked for it");
        pool.add_leader(1);
        assert_eq!(pool.request(1, 1), [(0, REVOKE_1)], "the leader is connected again");
    }

    #[test]
    fn leaders_take_turns_with_a_single_credit() {
        let mut pool = CreditPool::new(1, &[0, 1, 2]);
        assert_eq!(pool.request(1, 5), [(0, REVOKE_1)]);
        assert_eq!(pool.request(2, 5), []);
        assert_eq!(pool.return_credit(0, 1), [(1, CreditOrder::Grant(1)), (1, REVOKE_1)]);
        assert_eq!(pool.request(0, 5), []);
        assert_eq!(pool.return_credit(1, 1), [(2, CreditOrder::Grant(1)), (2, REVOKE_1)]);
        assert_eq!(pool.request(1, 5), []);
        assert_eq!(pool.return_credit(2, 1), [(0, CreditOrder::Grant(1)), (0, REVOKE_1)]);
    }

    #[test]
    fn a_cancelled_request_moves_no_more_credit() {
        let mut pool = CreditPool::new(4, &[0, 1]);
        assert_eq!(pool.request(1, 2), [(0, CreditOrder::Revoke { idle: 2, owed: 0 })]);
        assert_eq!(pool.request(1, 0), [(0, CreditOrder::Revoke { idle: 0, owed: 0 })]);
        // Leader 0 returns its credit (the right to send items to the worker), although leader 1 no longer needs it.
        // The credit is then free for the next leader that requests some.
        assert_eq!(pool.return_credit(0, 2), []);
        assert_eq!(pool.request(1, 1), [(1, CreditOrder::Grant(1))]);
        assert_eq!(pool.request(0, 1), [(0, CreditOrder::Grant(1))]);
    }

    #[test]
    fn a_request_above_the_total_remains_until_it_is_cancelled() {
        let mut pool = CreditPool::new(1, &[0, 1]);
        assert_eq!(pool.request(1, 9), [(0, REVOKE_1)]);
        assert_eq!(pool.return_credit(0, 1), [(1, CreditOrder::Grant(1))]);
        assert_eq!(pool.request(0, 1), [(1, REVOKE_1)]);
        assert_eq!(
            pool.return_credit(1, 1),
            [(0, CreditOrder::Grant(1)), (0, REVOKE_1)],
            "leader 1 still requests 8"
        );
    }

    #[test]
    fn credit_of_a_removed_leader_is_free_and_a_closing_pool_revokes_all_credit() {
        let mut pool = CreditPool::new(3, &[0, 1, 2]);
        pool.request(0, 9);
        assert_eq!(pool.remove_leader(2), [(0, CreditOrder::Grant(1))]);
        pool.add_leader(2);
        assert_eq!(pool.granted(2), 0);
        let all = |count| CreditOrder::Revoke { idle: count, owed: count };
        assert_eq!(pool.revoke_all(), [(0, all(2)), (1, all(1))]);
        assert!(pool.has_grants());
        assert_eq!((pool.return_credit(0, 2), pool.return_credit(1, 1)), (vec![], vec![]));
        assert!(!pool.has_grants());
        assert_eq!(pool.request(0, 3), [], "a closing pool grants no credit");
    }

    #[test]
    fn claimed_credit_is_revoked_from_other_leaders() {
        let mut pool = CreditPool::new(4, &[0, 1]);
        // Leader 0 receives the leases of two items from leader 1. The pool then revokes the unused credit of leader 1.
        let orders = pool.claim(0, 2);
        assert!(orders.contains(&(1, CreditOrder::Revoke { idle: 2, owed: 0 })), "{orders:?}");
        assert_eq!((pool.granted(0), pool.granted(1), pool.excess), (4, 2, 2));
        pool.return_credit(1, 2);
        assert_eq!(
            (pool.free, pool.excess),
            (0, 0),
            "the returned credit covers the claimed credit"
        );
        // While the leaders together have more credit than the worker allows, no leader gets additional credit.
        pool.claim(0, 1);
        assert!(
            pool.request(1, 1).iter().all(|(_, order)| !matches!(order, CreditOrder::Grant(_)))
        );
        pool.return_credit(0, 1);
        assert_eq!((pool.free, pool.excess), (0, 0));
        assert!(pool.return_credit(0, 1).contains(&(1, CreditOrder::Grant(1))));
        // A closing pool revokes all credit. This includes the credit that received leases use.
        pool.revoke_all();
        let closing = pool.claim(1, 3);
        assert!(closing.contains(&(1, CreditOrder::Revoke { idle: 4, owed: 4 })), "{closing:?}");
        pool.return_credit(1, 4);
        pool.return_credit(0, 3);
        assert!(!pool.has_grants() && pool.excess == 0);
        assert_eq!(pool.claim(7, 1), [], "unknown leader");
    }

    /// The worker never has more items than it requested, and every leader that requests credit gets some.
    #[test]
    fn the_total_credit_never_changes() {
        for (total, leaders) in [(1, 3), (2, 3), (3, 2), (7, 4), (100, 5)] {
            let nodes: Vec<LeaderNode> = (0..leaders).collect();
            let mut pool = CreditPool::new(total, &nodes);
            // Numbers for each leader: its credit, its leased items, its ready items, its last request, and the credit
            // that the pool wants back. Leader 0 always has many ready items. The other leaders have a few.
            let mut credit: Vec<usize> = nodes.iter().map(|node| pool.granted(*node)).collect();
            let mut leased = vec![0_usize; nodes.len()];
            let mut ready = vec![0_usize; nodes.len()];
            let mut requested = vec![0_usize; nodes.len()];
            let mut revoked = vec![(0_usize, 0_usize); nodes.len()];
            let mut served = vec![0; nodes.len()];
            let mut seed = 7_u64;
            for round in 0..4_000 {
                seed = seed.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
                let index = (seed >> 33) as usize % nodes.len();
                let mut orders = Vec::new();
                ready[index] += if index == 0 { 3 } else { usize::from(round % 3 == 0) };
                if leased[index] > 0 {
                    // A lease ends.
                    leased[index] -= 1;
                    let owed = revoked[index].1.min(credit[index] - leased[index]);
                    (credit[index], revoked[index].1) =
                        (credit[index] - owed, revoked[index].1 - owed);
                    orders.extend(pool.return_credit(nodes[index], owed));
                }
                let assigned = ready[index].min(credit[index] - leased[index]);
                (leased[index], ready[index]) = (leased[index] + assigned, ready[index] - assigned);
                served[index] += assigned;
                let is_changed = (requested[index] == 0) != (ready[index] == 0);
                if is_changed {
                    requested[index] = ready[index];
                    orders.extend(pool.request(nodes[index], ready[index]));
                }
                let spare = credit[index] - leased[index];
                let owed = revoked[index].1.min(spare);
                let idle = revoked[index].0.min(spare - owed);
                revoked[index] = (revoked[index].0 - idle, revoked[index].1 - owed);
                credit[index] -= owed + idle;
                orders.extend(pool.return_credit(nodes[index], owed + idle));
                for (leader, order) in orders {
                    let leader = leader as usize;
                    match order {
                        CreditOrder::Grant(count) => {
                            credit[leader] += count;
                            requested[leader] = requested[leader].saturating_sub(count);
                        }
                        CreditOrder::Revoke { idle, owed } => revoked[leader] = (idle, owed),
                    }
                }
                let sum = credit.iter().sum::<usize>() + pool.free;
                assert_eq!(sum, total, "round {round}: {total} credits for {leaders} leaders");
            }
            assert!(served.iter().all(|served| *served > 50), "{total}: {served:?}");
        }
    }
}
