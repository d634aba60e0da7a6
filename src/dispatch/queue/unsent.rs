//! Says which items no worker has received. A cancel need not wait for them, and a handler need not undo them.

use super::{HubQueue, ItemState, WorkKey};
use crate::engine::WorkClass;

impl HubQueue {
    /// Like [`HubQueue::mark_ready`], for work that a leader has found in the rows. An earlier leader may have sent it.
    pub(crate) fn mark_found(&mut self, key: &WorkKey, class: WorkClass, since: i64) {
        self.mark_ready(key.clone(), class, since);
        match self.items.get_mut(key) {
            Some(ItemState::Ready(item)) => item.may_have_run = true,
            Some(ItemState::Delayed(delayed)) => delayed.item.may_have_run = true,
            Some(ItemState::Leased(lease)) => lease.item.may_have_run = true,
            None => {}
        }
    }

    /// Returns `None` while the dispatcher builds the first message of the item, which it may or may not send.
    pub(crate) fn is_unsent(&self, key: &WorkKey) -> Option<bool> {
        match self.items.get(key) {
            Some(ItemState::Leased(lease)) => {
                (lease.item.may_have_run || lease.work.is_some()).then_some(false)
            }
            _ => Some(self.item(key).is_some_and(|item| !item.may_have_run)),
        }
    }
}
