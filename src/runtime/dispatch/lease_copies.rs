//! Copies of leases for the case that a leader is lost without a transfer.
//!
//! Several times per second, each node sends the leases of its running activities and entity batches to the other
//! voters. A new leader installs the latest copy like the leases of a transfer ([`crate::dispatch::lease_transfer`]). It sends at
//! once only the items that the lost leader had sent after its last copy.
//!
//! A copy can contain a lease whose result was lost with the leader. So all its leases are in doubt, and end when they
//! are overdue. The nodes also exchange the run times that decide this, and the progress and the answers of workers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use durahub_cluster::{GroupId, PeerClient};
use durahub_proto::peer::{Lease, RunTimes, TakeOver, WorkerAnswers, WorkerProgress, gateway_item};

use crate::dispatch::dispatcher::Dispatcher;
use crate::dispatch::lease_encoding::encode_lease;
use crate::dispatch::queue::time::{duration, nanos};
use crate::dispatch::queue::token::{CompletionToken, LeasedWork};
use crate::dispatch::queue::{HubQueue, TransferredLease};
use crate::dispatch::registry::GlobalStreamId;
use crate::partition::state_machine::Partition;

const COPY_INTERVAL: Duration = Duration::from_millis(250);
/// Each lease makes the interval longer, so that the copies use a bounded share of the CPU and the network.
const PAUSE_PER_LEASE: Duration = Duration::from_micros(100);
/// Maximum number of leases in the copies of one node. The oldest ones have precedence.
const LEASES_MAX: usize = 20_000;
/// Leases and run times beyond this size would not fit into one message between nodes.
const MESSAGE_BYTES: usize = 2 << 20;

/// Sends copies until the future is dropped.
pub(crate) async fn run_copies(dispatcher: Arc<Dispatcher>, peers: PeerClient) {
    let (mut members, mut copied) = (peers.members(), BTreeSet::new());
    while members.wait_for(|others| !others.is_empty()).await.is_ok() {
        let count = send_copies(&dispatcher, &mut copied);
        tokio::time::sleep(COPY_INTERVAL + PAUSE_PER_LEASE * count as u32).await;
    }
}

/// Sends what a stopping node has learned since its last copy. Without the run time of its name, an activity in doubt would
/// wait for its whole lease.
pub(super) fn send_last_copies(dispatcher: &Dispatcher) {
    send_copies(dispatcher, &mut BTreeSet::new());
}

/// `copied` contains the partitions whose last copy had leases. Returns the number of leases.
fn send_copies(dispatcher: &Dispatcher, copied: &mut BTreeSet<GroupId>) -> usize {
    let queues = &dispatcher.queues;
    let mut leases = Vec::new();
    let mut news = RunTimes { sender: queues.boot_id(), ..Default::default() };
    let has_news = |it: &HubQueue| {
        it.is_busy() || it.rules.run_times.has_unshared() || it.streams.has_news(it.now.uptime)
    };
    for hub in queues.hub_ids_where(has_news) {
        queues.with_hub(hub, |queue| {
            let registry = queues.stream_registry.lock();
            for lease in queue.copy_leases(queues.boot_id()) {
                leases.push((lease.stream.and_then(|id| registry.global_id(id)), lease));
            }
            news.times.extend(queue.rules.run_times.take_unshared(hub));
            let now = queue.now.uptime;
            for (id, of_worker) in queue.streams.take_news(&queue.leases, &queue.rules, now) {
                let Some((boot_id, stream)) = registry.global_id(id) else { continue };
                news.answers.push(WorkerAnswers { hub, boot_id, stream, ..of_worker.answers });
                if let Some(sent) = of_worker.oldest_answered {
                    news.progress.push(WorkerProgress {
                        hub,
                        boot_id,
                        stream,
                        age_nanos: nanos(now.since(sent)),
                    });
                }
            }
        });
    }
    let count = leases.len();
    send_news(dispatcher, news);
    send_leases(dispatcher, leases, copied);
    count
}

fn send_news(dispatcher: &Dispatcher, news: RunTimes) {
    if news.times.is_empty() && news.answers.is_empty() {
        return;
    }
    let news = gateway_item::Item::RunTimes(RunTimes {
        times: fitting(news.times),
        progress: fitting(news.progress),
        answers: fitting(news.answers),
        sender: news.sender,
    });
    let links = dispatcher.queues.stream_registry.lock().links();
    links.iter().for_each(|link| link.send(0, news.clone()));
}

fn send_leases(
    dispatcher: &Dispatcher,
    mut leases: Vec<(Option<GlobalStreamId>, TransferredLease)>,
    copied: &mut BTreeSet<GroupId>,
) {
    leases.sort_by_key(|(_, lease)| std::cmp::Reverse(lease.age));
    leases.truncate(LEASES_MAX);
    // A partition whose last lease has ended needs an empty copy, which replaces the previous one.
    let mut copies: BTreeMap<GroupId, Vec<Lease>> =
        std::mem::take(copied).into_iter().map(|group| (group, Vec::new())).collect();
    for (stream, lease) in leases {
        let group = dispatcher.partitions.of(lease.work.hub(), lease.work.key().instance()).id();
        copies.entry(group).or_default().push(encode_lease(lease, stream));
        copied.insert(group);
    }
    for (group, leases) in copies {
        let partition =
            dispatcher.partitions.find(group).filter(|it| dispatcher.terms.can_count_work(it));
        let Some(partition) = partition else { continue };
        let Some(term) = dispatcher.terms.leading_term(partition) else { continue };
        send_copy(dispatcher, partition, TakeOver { partition: group.0, term, leases });
    }
}

/// Sends the leases of a leader transfer as a copy. If the chosen node is too slow, an election decides who needs them.
pub(super) fn send_transferred_copy(
    dispatcher: &Dispatcher,
    partition: &Partition,
    mut copy: TakeOver,
) {
    copy.leases.retain(|lease| work_of(lease).is_some_and(|it| !matches!(it, LeasedWork::Turn(_))));
    copy.leases.sort_by_key(|lease| std::cmp::Reverse(lease.age_ms));
    copy.leases.iter_mut().for_each(|lease| lease.in_doubt = true);
    send_copy(dispatcher, partition, copy);
}

fn send_copy(dispatcher: &Dispatcher, partition: &Partition, mut copy: TakeOver) {
    copy.leases = fitting(copy.leases);
    let voters = partition.progress().voters;
    let links = dispatcher.queues.stream_registry.lock().links();
    for link in links.iter().filter(|link| voters.contains(&link.node)) {
        link.send(0, gateway_item::Item::LeaseCopy(copy.clone()));
    }
    // This node may win the next election itself.
    receive_copy(dispatcher, copy);
}

pub(super) fn receive_copy(
    dispatcher: &Dispatcher,
    TakeOver { partition, term, leases }: TakeOver,
) {
    if let Some(partition) = dispatcher.partitions.find(GroupId(partition)) {
        tracing::trace!(instances = ?instances_of(&leases), "received a copy of leases");
        dispatcher.terms.store_copied_leases(partition, term, leases);
    }
}

fn instances_of(leases: &[Lease]) -> Vec<String> {
    leases.iter().filter_map(work_of).map(|work| work.key().instance().to_string()).collect()
}

fn work_of(lease: &Lease) -> Option<LeasedWork> {
    CompletionToken::from_text(&lease.token)?.work
}

pub(super) fn receive_run_times(dispatcher: &Arc<Dispatcher>, message: RunTimes) {
    let RunTimes { times, progress, answers, sender } = message;
    let queues = &dispatcher.queues;
    for time in times {
        queues.with_hub(time.hub, |hub| hub.rules.run_times.merge(&time));
    }
    if progress.is_empty() && answers.is_empty() {
        return;
    }
    let streams = queues.stream_registry.lock().by_global_id();
    for news in answers {
        if let Some(id) = streams.get(&(news.boot_id, news.stream))
            && queues.with_hub(news.hub, |hub| {
                hub.streams.merge_answers(*id, &news, sender, queues.boot_id(), hub.now.uptime)
            })
        {
            dispatcher.dispatch_ready(news.hub);
        }
    }
    for WorkerProgress { hub, boot_id, stream, age_nanos } in progress {
        if let Some(id) = streams.get(&(boot_id, stream)) {
            queues.with_hub(hub, |hub| {
                hub.streams.merge_progress(*id, duration(age_nanos), hub.now.uptime)
            });
        }
    }
}

/// Returns as many of the first entries as fit into one message.
fn fitting<T: prost::Message>(mut entries: Vec<T>) -> Vec<T> {
    let mut bytes = 0;
    entries.retain(|entry| {
        bytes += entry.encoded_len();
        bytes <= MESSAGE_BYTES
    });
    entries
}
