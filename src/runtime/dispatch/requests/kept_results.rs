//! Keeps the results of workers that no leader has taken, and delivers them when a leader returns.
//!
//! Suppose that two of three nodes stand still for 20 seconds, and an activity ends meanwhile. Its worker gets an error, and the
//! SDKs do not send a result twice. The leader returns with the lease, and would wait for a result that nobody has.
//!
//! The results are only in the memory of the gateway, so the worker still gets its error (R3.56).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use durahub_cluster::GroupId;
use durahub_engine::read::GetHead;
use durahub_engine::{HubId, InstanceKey};
use durahub_proto::peer::Ask;
use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::Notify;

use super::client::LeaderClient;
use super::request::LeaderRequest;
use crate::partition::reader::linearizable_reader;
use crate::partition::state_machine::Partition;

/// Memory for results. Above it, the gateway keeps only a notice that the result is lost, and the item runs again.
const RESULT_BYTES: usize = 32 << 20;
/// Memory for results and notices together. Above it, only the lease brings an item back.
const TOTAL_BYTES: usize = 48 << 20;
/// The memory of an entry without its token and its request.
const ENTRY_BYTES: usize = 128;
/// Number of results that one partition gets at the same time.
const SENT_AT_ONCE: usize = 32;
const REPEAT_PAUSE: Duration = Duration::from_millis(50);

/// The requests of workers that wait for a leader.
#[derive(Default)]
pub(crate) struct KeptResults {
    entries: Mutex<Entries>,
    added: Notify,
}

#[derive(Default)]
struct Entries {
    /// The entries of each partition, by completion token. The provider repeats its calls, and needs only one entry.
    by_token: BTreeMap<GroupId, BTreeMap<String, Entry>>,
    bytes: usize,
}

#[derive(Clone)]
struct Entry {
    /// An encoded [`LeaderRequest`].
    request: Bytes,
    /// False if the request only gives the item back.
    has_result: bool,
}

impl Entry {
    fn of(hub: HubId, request: &LeaderRequest) -> Entry {
        let has_result = !matches!(request, LeaderRequest::Abandon(_));
        Entry { request: request.encode(hub), has_result }
    }

    fn bytes(&self, token: &str) -> usize {
        ENTRY_BYTES + token.len() + self.request.len()
    }
}

impl KeptResults {
    /// Keeps a request that ends a work item. Ignores other requests, and those without a token: a leader could take such a
    /// result for that of a later item.
    pub(super) fn keep(&self, partition: GroupId, hub: HubId, request: &LeaderRequest) {
        let Some(notice) = request.without_result() else { return };
        let token = notice.token.clone();
        let mut entry = Entry::of(hub, request);
        let Entries { by_token, bytes } = &mut *self.entries.lock();
        let waiting = by_token.entry(partition).or_default();
        // After an error, a worker does not send the remaining parts of a completion.
        let is_lost = entry.has_result
            && (request.is_partial() || *bytes + entry.bytes(&token) > RESULT_BYTES);
        if is_lost {
            entry = Entry::of(hub, &LeaderRequest::Abandon(notice));
        }
        if waiting.get(&token).is_some_and(|old| old.has_result || !entry.has_result) {
            return;
        }
        if is_lost {
            tracing::warn!(
                %partition,
                instance = request.instance(),
                "no leader takes a result, and this node cannot keep it; the work item must run again"
            );
        } else if waiting.is_empty() {
            tracing::warn!(%partition, "no leader takes the results of workers; this node keeps them until one returns");
        }
        if *bytes + entry.bytes(&token) <= TOTAL_BYTES {
            *bytes += entry.bytes(&token);
            *bytes -= waiting.insert(token.clone(), entry).map_or(0, |old| old.bytes(&token));
            self.added.notify_waiters();
        }
    }

    pub(super) fn has_result(&self, token: &str) -> bool {
        self.entries.lock().by_token.values().filter_map(|it| it.get(token)).any(|it| it.has_result)
    }

    fn of(&self, partition: GroupId) -> BTreeMap<String, Entry> {
        self.entries.lock().by_token.get(&partition).cloned().unwrap_or_default()
    }

    /// Removes a delivered entry, unless a result has replaced it in the meantime.
    fn remove(&self, partition: GroupId, token: &str, delivered: &Entry) {
        let Entries { by_token, bytes } = &mut *self.entries.lock();
        let waiting = by_token.entry(partition).or_default();
        if waiting.get(token).is_some_and(|it| it.has_result == delivered.has_result) {
            waiting.remove(token);
            *bytes -= delivered.bytes(token);
        }
    }

    async fn wait_for_entry(&self, partition: GroupId) {
        loop {
            let added = self.added.notified();
            if self.entries.lock().by_token.get(&partition).is_some_and(|it| !it.is_empty()) {
                return;
            }
            added.await;
        }
    }
}

/// Delivers the kept results of one partition, until the future is dropped.
pub(crate) async fn run(client: Arc<LeaderClient>, partition: Partition) {
    loop {
        client.kept.wait_for_entry(partition.id()).await;
        // A leader without a quorum would add each repetition to its log.
        if has_quorum(&partition).await {
            let deliveries = stream::iter(client.kept.of(partition.id()));
            let deliver = |(token, entry)| deliver(&client, partition.id(), token, entry);
            deliveries.for_each_concurrent(SENT_AT_ONCE, deliver).await;
        }
        tokio::time::sleep(REPEAT_PAUSE).await;
    }
}

async fn has_quorum(partition: &Partition) -> bool {
    let Ok(reader) = linearizable_reader(partition).await else { return false };
    // A node without a replica asks the leader only when it reads a row.
    reader.read_inline(GetHead { at: InstanceKey::new(0, ""), steps: false }).await.is_ok()
}

async fn deliver(client: &LeaderClient, partition: GroupId, token: String, entry: Entry) {
    if let Ok(Ask { hub, about: Some(about) }) = Ask::decode(entry.request.clone())
        && let Some(request) = LeaderRequest::decode(about)
        && let Err(error) = Box::pin(client.send(hub, request)).await
        && error.is_leader_missing()
    {
        return;
    }
    client.kept.remove(partition, &token, &entry);
}

#[cfg(test)]
mod tests {
    use durahub_proto::wire;

    use super::*;

    const PARTITION: GroupId = GroupId(1);

    fn result(token: String, bytes: usize) -> LeaderRequest {
        LeaderRequest::Activity(Box::new(wire::ActivityResponse {
            completion_token: token,
            result: Some("x".repeat(bytes).into()),
            ..Default::default()
        }))
    }

    #[test]
    fn a_result_has_priority_over_a_notice() {
        let (kept, result) = (KeptResults::default(), result("t".into(), 1));
        let notice = LeaderRequest::Abandon(result.without_result().unwrap());
        for (request, has_result) in [(&notice, false), (&result, true), (&notice, true)] {
            kept.keep(PARTITION, 1, request);
            assert_eq!(kept.has_result("t"), has_result);
        }
        kept.remove(PARTITION, "t", &Entry::of(1, &notice));
        assert_eq!(kept.entries.lock().bytes, Entry::of(1, &result).bytes("t"));
    }

    #[test]
    fn results_and_notices_stay_within_their_memory() {
        let kept = KeptResults::default();
        kept.keep(PARTITION, 1, &result(String::new(), 1));
        for number in (0..40).chain(0..40) {
            kept.keep(PARTITION, 1, &result(number.to_string(), 1 << 20));
        }
        let entries = kept.of(PARTITION);
        assert_eq!(entries.len(), 40);
        assert_eq!(entries.values().filter(|it| it.has_result).count(), 31);

        for number in 0..2000 {
            kept.keep(PARTITION, 1, &result(format!("{number:<8000}"), 1));
        }
        assert!((TOTAL_BYTES - 20_000..=TOTAL_BYTES).contains(&kept.entries.lock().bytes));
        kept.of(PARTITION).iter().for_each(|(token, it)| kept.remove(PARTITION, token, it));
        assert_eq!(kept.entries.lock().bytes, 0);
    }
}
