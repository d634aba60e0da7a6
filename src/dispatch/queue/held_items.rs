//! Workers that list the items which they hold when they open a stream (R10.5).
//!
//! The end of a stream leaves open which of its last items have arrived. The list answers this: the worker keeps the listed
//! items without a time limit, and the others are ready again at once.
//!
//! A gateway announces a stream again after it has lost its channel to this node, and the list is then outdated. So each
//! stream of such a worker has a number, and a list applies only to the leases of streams with lower numbers.

use std::cmp::Reverse;
use std::time::Duration;

use super::item::ItemState;
use super::lease::{Afterwards, Lease};
use super::stream::StreamState;
use super::token::CompletionToken;
use super::{
    HubQueue, LeaseId, LeasedWork, Phase, StreamEnd, StreamId, StreamOffer, TransferredLease,
    WorkKey, WorkKind, nanos,
};
use crate::collections::HashMap;

/// How long a new leader believes a list. A worker often reconnects before the election.
const LIST_LIFETIME: Duration = Duration::from_secs(30);

/// The items that a worker held when it opened a stream. The default is a worker that lists nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct HeldItems {
    /// Grows with each stream of the worker. 0 if the worker lists nothing.
    pub(super) stream_number: u64,
    /// When the stream was opened, in nanoseconds since the Unix epoch.
    pub(super) received: i64,
    /// Whether the worker opens a new stream after it has handed back a listed item. Otherwise a restored lease is in doubt,
    /// because the item may have come back since the worker made its list.
    pub(crate) is_renewed: bool,
    /// The `run` and the work of each token, by the item and the `lease` of the token.
    tokens: HashMap<(WorkKey, LeaseId), (u64, LeasedWork)>,
}

impl HeldItems {
    /// Ignores texts that are no completion tokens.
    pub(crate) fn new(stream_number: u64, tokens: &[String]) -> HeldItems {
        let tokens = tokens.iter().filter(|_| stream_number > 0).filter_map(|text| {
            let CompletionToken { run, lease, work, .. } = CompletionToken::from_text(text)?;
            work.map(|work| ((work.key(), lease), (run, work)))
        });
        HeldItems { stream_number, tokens: tokens.collect(), ..Default::default() }
    }
}

impl HubQueue {
    /// Ends the earlier streams of a worker, whose connections may be broken without a sign. Returns false if the offered
    /// stream is itself an earlier one.
    pub(super) fn end_earlier_streams(&mut self, offer: &StreamOffer, now: i64) -> bool {
        let number = offer.held.stream_number;
        if number == 0 || offer.worker.is_empty() {
            return true;
        }
        let own = self.streams.all().filter(|it| it.worker == offer.worker);
        let own: Vec<_> = own.map(|it| (it.id, it.held.stream_number)).collect();
        for (id, _) in own.iter().filter(|(_, other)| *other < number) {
            self.end_stream(*id, StreamEnd::default(), now);
        }
        own.iter().all(|(_, other)| *other <= number)
    }

    /// Whether the worker of the stream `newer` holds an item of its stream with the number `earlier`. `None` if the worker
    /// has not said this.
    pub(super) fn is_held(
        &self,
        (key, id_in_token): (&WorkKey, LeaseId),
        newer: StreamId,
        earlier: u64,
    ) -> Option<bool> {
        let held = &self.streams.get(newer)?.held;
        (earlier > 0 && held.stream_number > earlier)
            .then(|| held.tokens.contains_key(&(key.clone(), id_in_token)))
    }

    /// Leases the listed items that wait for a worker to the stream `id`. Their leases have ended during a long outage,
    /// or with a restart, but the worker still runs them.
    pub(super) fn restore_held_items(&mut self, id: StreamId, now: i64) {
        let held = self.streams.get(id).map(|it| it.held.clone()).unwrap_or_default();
        let phase = Phase::open((!held.is_renewed).then_some(now));
        // A worker also lists the previous batch of an entity, if the answer to its result was lost.
        let mut tokens = Vec::from_iter(held.tokens);
        tokens.sort_by_key(|(_, (_, work))| match work {
            LeasedWork::Entity(batch) => Reverse(batch.version),
            _ => Reverse(0),
        });
        for ((key, lease_id), (run, work)) in tokens {
            let Some(ItemState::Ready(item)) = self.items.get(&key) else { continue };
            let past = item.retry_history.as_ref();
            let is_returned = past.is_some_and(|it| it.abandoned > 0 && it.expired_lease.is_none());
            if key.kind() == WorkKind::Turn || is_returned {
                continue;
            }
            let Some(item) = self.take_ready(&key) else { continue };
            self.streams.take_over_lease(id, &key);
            self.restored_leases.push((lease_id, work.clone()));
            let mut lease = self.new_lease(lease_id, item, id, phase, now);
            if key.kind() == WorkKind::Entity {
                // The batch may just have been committed, and the entity be ready because of later operations.
                lease.afterwards = Afterwards::NewWork;
            }
            self.add_lease(
                &key,
                Lease { work: Some(work), original: Some((run, lease_id)), ..lease },
            );
        }
    }

    pub(super) fn recent_lists(&self, now: i64) -> impl Iterator<Item = &StreamState> {
        self.streams.all().filter(move |it| now - it.held.received < nanos(LIST_LIFETIME))
    }

    /// Returns a lease for each item in a recent list. A new leader needs them, because the previous one has not
    /// reported its last leases.
    pub(crate) fn listed_leases(&self, now: i64) -> Vec<TransferredLease> {
        let mut leases = Vec::new();
        for stream in self.recent_lists(now) {
            let tokens = stream.held.tokens.iter();
            let items = tokens.filter(|((key, _), _)| key.kind() != WorkKind::Turn);
            leases.extend(items.map(|((_, id), (run, work))| TransferredLease {
                work: work.clone(),
                original: (*run, *id),
                stream: Some(stream.id),
                remaining: None,
                remaining_if_resumed: None,
                age: 0,
                worker: stream.worker.clone(),
                stream_number: stream.held.stream_number,
                queued: 0,
                timeouts: 0,
                doubt_age: (!stream.held.is_renewed).then_some(0),
            }));
        }
        leases
    }
}

impl Lease {
    pub(super) fn id_in_token(&self) -> LeaseId {
        self.original.map_or(self.id, |(_, id)| id)
    }
}
