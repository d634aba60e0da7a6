//! Describes the content of a queue for operators: the state of single work items, and work that no worker accepts.

use std::sync::Arc;

use super::item::ItemState;
use super::stream::StreamState;
use super::{HubQueue, LeaseId, Phase, StreamId, WorkKey, WorkKind};
use crate::engine::WorkClass;

/// State of a work item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ItemStatus {
    /// The worker stream that has the item. `None` if the item waits for a worker.
    pub(crate) leased_to: Option<StreamId>,
    /// Time at which the worker received the item, or at which the waiting item became ready. In nanoseconds since the
    /// Unix epoch.
    pub(crate) since: i64,
    /// When the item is sent again, unless its result arrives. `None` if no worker has the item, or if nothing suggests
    /// that its worker has lost it.
    pub(crate) sent_again_at: Option<i64>,
    pub(crate) is_in_doubt: bool,
    /// How many worker streams accept the item.
    pub(crate) accepting: usize,
    /// How often workers have abandoned the item.
    pub(crate) abandoned: u32,
    /// The name of the item in lower case, if the item waits for a limit.
    pub(crate) limited_name: Option<String>,
}

/// Waiting work items of one kind with the same name and version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UnclaimedGroup {
    pub(crate) kind: WorkKind,
    pub(crate) class: WorkClass,
    pub(crate) waiting: usize,
    pub(crate) oldest: WorkKey,
    /// Time at which the oldest item became ready, in nanoseconds since the Unix epoch.
    pub(crate) since: i64,
}

impl HubQueue {
    /// Returns the state of a work item. `None` if the queue does not contain it.
    pub(crate) fn item_status(&self, key: &WorkKey) -> Option<ItemStatus> {
        let (item, since, lease) = match self.items.get(key)? {
            ItemState::Ready(item) => (item, item.age.0, None),
            ItemState::Delayed(delayed) => (&delayed.item, delayed.item.age.0, None),
            ItemState::Leased(lease) => (&lease.item, lease.begun, Some(lease)),
        };
        let accepts = |stream: &&StreamState| stream.handles(key.kind(), &item.ready_key);
        Some(ItemStatus {
            leased_to: lease.map(|it| it.stream),
            since,
            sent_again_at: lease.filter(|it| it.phase != Phase::Running).and_then(|it| it.expires),
            is_in_doubt: lease.is_some_and(|it| it.phase.doubt().is_some()),
            accepting: self.streams.all().filter(accepts).count(),
            abandoned: item.retry_history.as_ref().map_or(0, |past| past.abandoned),
            limited_name: item
                .ready_key
                .limit_queue
                .as_ref()
                .map(|_| item.ready_key.class.name.clone()),
        })
    }

    /// Time at which this leader sent an item under the lease `id`, in nanoseconds since the Unix epoch. `None` if the
    /// lease has expired or comes from another leader.
    pub(crate) fn sent_at(&self, key: &WorkKey, id: LeaseId) -> Option<i64> {
        let ItemState::Leased(lease) = self.items.get(key)? else { return None };
        (lease.id == id && lease.original.is_none() && lease.begun > 0).then_some(lease.begun)
    }

    /// Returns ready work that no worker stream accepts, the oldest first. The result has at most `limit` groups.
    pub(crate) fn unclaimed(&self, limit: usize) -> Vec<UnclaimedGroup> {
        // Worker streams with the same filter accept the same items, so each filter is checked once.
        let mut streams: Vec<&StreamState> = self.streams.all().collect();
        streams.sort_by_key(|stream| (Arc::as_ptr(&stream.filter), stream.format));
        streams.dedup_by_key(|stream| (Arc::as_ptr(&stream.filter), stream.format));
        let mut unclaimed = Vec::new();
        for kind in WorkKind::ALL {
            for (key, waiting, (&(since, _), oldest)) in self.queues[kind as usize].groups() {
                if !streams.iter().any(|stream| stream.handles(kind, key)) {
                    let class = key.class.clone();
                    unclaimed.push(UnclaimedGroup {
                        kind,
                        class,
                        waiting,
                        since,
                        oldest: oldest.clone(),
                    });
                }
            }
        }
        unclaimed.sort_by_key(|group| group.since);
        unclaimed.truncate(limit);
        unclaimed
    }
}
