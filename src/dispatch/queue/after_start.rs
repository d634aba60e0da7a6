//! The first seconds after a start of the node.
//!
//! Two hosts run activities, and the only node restarts. It has stored no leases, so the host that connects first would get
//! the activities of the other one. Therefore older activities and batches wait until all hosts have had time to list their
//! items ([`super::held_items`]). Workers that list nothing get them at once.

use std::time::Duration;

use super::lease_rules::after;
use super::{HubQueue, WorkKind};

/// The provider pauses for at most two seconds between its attempts to connect.
const WAIT_FOR_LISTS: Duration = Duration::from_secs(3);

/// Both times are in nanoseconds since the Unix epoch.
#[derive(Clone, Copy)]
pub(super) struct ListWait {
    node_start: i64,
    pub(super) until: i64,
}

impl HubQueue {
    /// Begins the wait. It applies to the items that are added during it, and were ready before `node_start`.
    pub(crate) fn wait_for_lists(&mut self, node_start: i64, now: i64) {
        self.list_wait = Some(ListWait { node_start, until: after(now, WAIT_FOR_LISTS) });
        self.streams.set_waiting_for_lists(true);
    }

    pub(super) fn may_be_running(&self, kind: WorkKind, ready_since: i64) -> bool {
        kind != WorkKind::Turn && self.list_wait.is_some_and(|it| ready_since < it.node_start)
    }

    pub(super) fn end_list_wait_if_due(&mut self, now: i64) {
        if self.list_wait.take_if(|it| it.until <= now).is_none() {
            return;
        }
        // A list may have arrived while the leader was adding its items.
        for stream in self.recent_lists(now).map(|it| it.id).collect::<Vec<_>>() {
            self.restore_held_items(stream, now);
        }
        self.streams.set_waiting_for_lists(false);
    }
}
