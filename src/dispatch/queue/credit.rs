//! Credit of this leader for worker streams.
//!
//! Credit is the number of work items of one kind that a leader may send to one worker stream. The gateway of the
//! stream divides it between the leaders. A work item uses one credit until its lease ends. Then the leader can use
//! this credit for another item without asking the gateway.
//!
//! [`HubQueue::credit_notices`] tells the gateways when this leader needs more credit and when it returns some.

use super::HubQueue;
use super::item::WorkKind;
use super::stream::{CreditAmounts, StreamId};

/// A message to the gateway of a worker stream about the credit of this leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CreditNotice {
    pub(crate) stream: StreamId,
    pub(crate) kind: WorkKind,
    pub(crate) change: CreditChange,
}

/// Change of the credit that a leader has or needs for a worker stream. The leader reports the change to the gateway of
/// the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CreditChange {
    /// The leader requests this amount of additional credit, because items are waiting. This request replaces the
    /// previous one.
    Requested(usize),
    /// The leader returns this amount of credit.
    Returned(usize),
    /// The leader has received leases from the previous leader. These leases use this amount of credit, which the
    /// gateway has not granted to the leader.
    Claimed(usize),
}

impl HubQueue {
    /// Returns the messages about credit that the gateways must receive. The caller must first assign all items that
    /// can be assigned. If `can_dispatch` is false, this node sends no items and requests no credit.
    pub(crate) fn credit_notices(&mut self, can_dispatch: bool) -> Vec<CreditNotice> {
        let report = |amounts: CreditAmounts, change: fn(usize) -> CreditChange| {
            let notice =
                move |((stream, kind), count)| CreditNotice { stream, kind, change: change(count) };
            amounts.into_iter().map(notice)
        };
        // The credit of received leases is reported first. Otherwise the leader could return this credit before the
        // gateway knows that the leader has it.
        let mut notices: Vec<CreditNotice> =
            report(self.streams.take_claimed_credit(), CreditChange::Claimed).collect();
        let wanted = std::mem::take(&mut self.wanted_credit);
        for kind in WorkKind::ALL {
            let queue = &self.queues[kind as usize];
            // A delayed item may wait for the credit that is requested.
            let has_items = queue.len() > 0 || self.delayed[kind as usize] > 0;
            let requests: Vec<(StreamId, usize)> = if !has_items || !can_dispatch || self.is_frozen
            {
                self.streams.requested(kind).map(|id| (id, 0)).collect()
            } else {
                let exhausted = self.streams.exhausted(kind);
                let waiting = exhausted.map(|(id, it)| {
                    let ready = queue
                        .count_accepted(|ready_key| self.streams.may_send(it, kind, ready_key));
                    (id, ready + usize::from(wanted.contains(&(id, kind))))
                });
                waiting.filter(|(_, count)| *count > 0).collect()
            };
            for (stream, count) in requests {
                self.streams.request_credit(stream, kind, count);
                notices.push(CreditNotice { stream, kind, change: CreditChange::Requested(count) });
            }
        }
        notices.extend(report(self.streams.take_returned_credit(), CreditChange::Returned));
        notices
    }
}
