//! Items that a worker answers without running them to their end: it refuses their name, or gives them back.
//!
//! An activity sends a mail, and then throws an error that its SDK cannot encode. The worker gives it back, and each delivery sends
//! the mail again. It must not fail, because workers also give back the work of other versions. So after three times, it waits for
//! another worker or for an operator (R3.62).

use durahub_engine::state::NamePattern;

use super::leases::Lease;
use super::{HubQueue, LeaseId, WorkKey};

impl HubQueue {
    /// Records that the worker of a lease does not know the name of its item. Returns whether the item must fail now.
    pub(crate) fn record_refusal(&mut self, key: &WorkKey, id: LeaseId) -> bool {
        let lease = self.leases.find(key, id);
        lease.is_some_and(|it| {
            self.streams.record_refusal(it.stream, key.kind(), &it.item.ready_key)
        })
    }

    pub(super) fn count_return(&self, lease: &mut Lease) {
        let returns = &mut lease.item.earlier_mut().returns;
        returns.retain(|worker| self.streams.all().any(|it| it.identity == *worker));
        returns.extend(self.streams.get(lease.stream).map(|it| it.identity));
        returns.sort_unstable();
    }

    /// Lets each worker have the activities with a name again. Returns how many of them a worker had given back too often.
    pub(crate) fn resend_returned(&mut self, name: NamePattern<'_>) -> u64 {
        let returned = self.waiting.keys_where(|_, item| {
            !item.ready_key.returned_by.is_empty() && name.matches(item.name())
        });
        for key in &returned {
            self.waiting.change(key, |item| {
                item.earlier_mut().returns.clear();
                item.end_pause();
            });
        }
        returned.len() as u64
    }
}
