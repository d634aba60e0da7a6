//! Workers that list the items which they hold when they open a stream (R10.5).
//!
//! The end of a stream leaves open which of its last items have arrived. The list answers this: the worker keeps the listed
//! items without a time limit, and the others are ready again at once.
//!
//! A gateway announces a stream again after it has lost its channel to this node, and the list is then outdated. So each
//! stream of such a worker has a number, and a list applies only to the leases of streams with lower numbers.

use std::cmp::Reverse;
use std::time::Duration;

use durahub_base::collections::HashMap;

use crate::dispatch::queue::token::{CompletionToken, LeasedWork};
use crate::dispatch::queue::{LeaseId, Uptime, WallTime, WorkKey, WorkKind};

/// How long a new leader believes a list. A worker often reconnects before the election.
pub(super) const LIST_LIFETIME: Duration = Duration::from_secs(30);
/// The provider pauses for at most two seconds between its attempts to connect.
const WAIT_FOR_LISTS: Duration = Duration::from_secs(3);

/// The items that a worker held when it opened a stream. The default is a worker that lists nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct HeldItems {
    /// Grows with each stream of the worker. 0 if the worker lists nothing.
    pub(crate) stream_number: u64,
    /// Whether the worker opens a new stream after it has handed back a listed item. Otherwise a restored lease is in doubt,
    /// because the item may have come back since the worker made its list.
    pub(crate) is_renewed: bool,
    /// The `boot_id` and the work of each token, by the item and the `lease` of the token.
    tokens: HashMap<(WorkKey, LeaseId), (u64, LeasedWork)>,
}

/// What a worker has said about an item of its earlier stream.
pub(crate) enum Listing {
    Held,
    Missing,
    Unknown,
}

impl HeldItems {
    /// Ignores texts that are no completion tokens.
    pub(crate) fn new(stream_number: u64, tokens: &[String]) -> HeldItems {
        if stream_number == 0 {
            return HeldItems::default();
        }
        let tokens = tokens.iter().filter_map(|text| {
            let CompletionToken { boot_id, lease, work, .. } = CompletionToken::from_text(text)?;
            work.map(|work| ((work.key(), lease), (boot_id, work)))
        });
        HeldItems { stream_number, is_renewed: false, tokens: tokens.collect() }
    }

    /// Looks for an item that was sent on the worker's stream with the number `sent_on`.
    pub(super) fn listing(&self, sent_on: u64, key: &WorkKey, id_in_token: LeaseId) -> Listing {
        if sent_on == 0 || self.stream_number <= sent_on {
            Listing::Unknown
        } else if self.tokens.contains_key(&(key.clone(), id_in_token)) {
            Listing::Held
        } else {
            Listing::Missing
        }
    }

    /// The activities and entity batches, each with the `boot_id` and the `lease` of its token.
    pub(crate) fn running_work(&self) -> Vec<((u64, LeaseId), &LeasedWork)> {
        let running = self.tokens.iter().filter(|((key, _), _)| key.kind() != WorkKind::Turn);
        let mut running: Vec<_> =
            running.map(|((_, lease), (boot_id, work))| ((*boot_id, *lease), work)).collect();
        // A worker also lists the previous batch of an entity, if the answer to its result was lost. The newest comes first.
        running.sort_by_key(|(_, work)| match work {
            LeasedWork::Entity(batch) => Reverse(batch.version),
            _ => Reverse(0),
        });
        running
    }
}

/// The first seconds after a start of the node.
///
/// Two hosts run activities, and the only node restarts. It has stored no leases, so the host that connects first would get
/// the activities of the other one. Therefore older activities and batches wait until all hosts have had time to list their
/// items. Workers that list nothing get them at once.
#[derive(Clone, Copy)]
pub(crate) struct ListWait {
    node_start: WallTime,
    pub(crate) until: Uptime,
}

impl ListWait {
    pub(crate) fn new(node_start: WallTime, now: Uptime) -> ListWait {
        ListWait { node_start, until: now + WAIT_FOR_LISTS }
    }

    pub(crate) fn applies_to(self, kind: WorkKind, ready_since: WallTime) -> bool {
        kind != WorkKind::Turn && ready_since < self.node_start
    }
}
