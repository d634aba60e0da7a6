//! Limits the bytes in the log. openraft limits only the number of entries, and an entry can have megabytes.
//!
//! A group with several members keeps old entries, so that a follower can catch up from the log. All groups of a node share one
//! bound for these entries, so a busy group may use most of it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{Raft, RaftMetrics};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::state_machine::{ReplicatedState, SharedGroupState};
use super::types::{LogId, TypeConfig};

/// A group creates a compaction point whenever it has applied this many bytes of log entries.
pub(super) const PURGE_STEP_BYTES: usize = 2 << 20;

/// A node keeps this many bytes of old entries, or this fraction of its disk if that is less.
const KEPT_BYTES: u64 = 256 << 20;
const KEPT_FRACTION: u64 = 16;
/// The kept entries are purged in this many steps.
const KEPT_STEPS: u64 = 8;

/// Longest wait for a compaction point, and the pause before a postponed purge is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// A follower that is behind counts as catching up for this time after its last progress.
const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(3);
/// After its snapshot, a follower gets this time for the entries that have followed.
const CATCH_UP_TIME: Duration = Duration::from_secs(10);

/// Counts the log entries that all groups of a node have applied, in steps.
pub(crate) struct NodeLog {
    step_bytes: u64,
    bytes: AtomicU64,
    step: watch::Sender<u64>,
}

impl NodeLog {
    pub(crate) fn new(disk_bytes: Option<u64>) -> Self {
        let kept = disk_bytes.map_or(KEPT_BYTES, |disk| KEPT_BYTES.min(disk / KEPT_FRACTION));
        let step_bytes = (kept / KEPT_STEPS).max(1 << 20);
        Self { step_bytes, bytes: AtomicU64::new(0), step: watch::Sender::default() }
    }

    pub(super) fn add(&self, bytes: u64) {
        let before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        let steps = (before + bytes) / self.step_bytes - before / self.step_bytes;
        if steps > 0 {
            self.step.send_modify(|step| *step += steps);
        }
    }
}

impl Default for NodeLog {
    fn default() -> Self {
        Self::new(None)
    }
}

/// The reason why a group looks at its log.
#[derive(Clone, Copy, PartialEq)]
enum Occasion {
    GroupHasGrown,
    NodeHasGrown,
    /// The node is short of disk space, or an operator has asked for a compaction.
    Shortage,
    Retry,
}

/// Purges the log while it grows. Returns when the group has stopped.
pub(super) async fn purge_by_size(
    raft: Raft<TypeConfig, ReplicatedState>,
    shared: Arc<SharedGroupState>,
) {
    let mut node_step = shared.node_log.step.subscribe();
    // The last entry that the group had applied at some steps of the node.
    let mut marks: VecDeque<(u64, LogId)> = VecDeque::new();
    let (mut obsolete, mut requested, mut urgent) = (None, None, None);
    let mut followers = Followers::default();
    loop {
        // A node that is short of disk space refuses new work. So a postponed purge must not wait for more entries.
        let occasion = tokio::select! {
            () = shared.log_has_grown.notified() => Occasion::GroupHasGrown,
            _ = node_step.changed() => Occasion::NodeHasGrown,
            () = shared.needs_shorter_log.notified() => Occasion::Shortage,
            () = tokio::time::sleep(RETRY_PAUSE), if requested < obsolete => Occasion::Retry,
        };
        let (metrics, step) = (raft.metrics().borrow_watched().clone(), *node_step.borrow());
        if occasion == Occasion::Shortage {
            obsolete = obsolete.max(marks.drain(..).next_back().map(|(_, last)| last));
            urgent = obsolete;
        }
        if shared.is_only_member.load(Ordering::Acquire) && occasion != Occasion::NodeHasGrown {
            obsolete = metrics.last_applied;
        }
        if matches!(occasion, Occasion::NodeHasGrown | Occasion::Shortage) {
            marks.extend(metrics.last_applied.map(|last| (step, last)));
        }
        while let Some((_, last)) =
            marks.pop_front_if(|(marked, _)| *marked + KEPT_STEPS <= step + 1)
        {
            obsolete = obsolete.max(Some(last));
        }

        // A purge of entries that a follower needs could force it to receive one snapshot after the other. A shortage lets
        // a slow follower get one snapshot.
        let snapshots = shared.sent_snapshots.first_position();
        let needed = followers.first_position(&metrics).into_iter().chain(snapshots).min();
        let up_to = |last: Option<LogId>, needed: Option<Option<LogId>>| {
            needed.map_or(last, |it| it.min(last))
        };
        let last = up_to(obsolete, needed).max(up_to(urgent, snapshots));
        // A leader postpones a purge while it sends the entries, and must not get another request in that time.
        let is_purging = metrics.replication.is_some() && metrics.purged < requested;
        let last = last.filter(|_| requested < last && !is_purging);
        // After each compaction point, openraft purges by the number of entries.
        let is_behind = needed.is_some_and(|it| it < metrics.snapshot);
        let point = match occasion {
            Occasion::GroupHasGrown | Occasion::Shortage if !is_behind && !is_purging => {
                metrics.last_applied
            }
            _ => last,
        };
        if metrics.snapshot < point {
            if raft.trigger().snapshot().await.is_err() {
                return;
            }
            let has_point = |now: &RaftMetrics<TypeConfig>| now.snapshot >= point;
            if raft.wait(Some(RETRY_PAUSE)).metrics(has_point, "compaction point").await.is_err() {
                continue;
            }
        }
        if let Some(last) = last {
            requested = Some(last);
            if raft.trigger().purge_log(last.index()).await.is_err() {
                return;
            }
        }
    }
}

/// The position of each follower, and since when it holds.
#[derive(Default)]
struct Followers(BTreeMap<u64, (Option<LogId>, Instant)>);

impl Followers {
    /// The lowest position of the followers that are catching up from the log. A follower without progress does not count:
    /// it is down, or refuses entries, or waits for a snapshot.
    fn first_position(&mut self, metrics: &RaftMetrics<TypeConfig>) -> Option<Option<LogId>> {
        let (known, now) = (std::mem::take(&mut self.0), Instant::now());
        for (node, matched) in metrics.replication.iter().flatten() {
            let unchanged = known.get(node).filter(|(position, _)| position == matched);
            self.0.insert(*node, unchanged.copied().unwrap_or((*matched, now)));
        }
        let moving = self.0.values().filter(|(_, since)| now - *since < FOLLOWER_TIMEOUT);
        moving.map(|(position, _)| *position).filter(|it| *it >= metrics.purged).min()
    }
}

/// The position of the snapshot that a leader sends to each follower, and when the follower has installed it.
#[derive(Default)]
pub(crate) struct SentSnapshots(Mutex<BTreeMap<u64, (Option<LogId>, Option<Instant>)>>);

impl SentSnapshots {
    /// Keeps the log after `position` until the result is dropped.
    pub(super) fn begin(&self, follower: u64, position: Option<LogId>) -> SentSnapshot<'_> {
        self.0.lock().insert(follower, (position, None));
        SentSnapshot { all: self, follower }
    }

    fn first_position(&self) -> Option<Option<LogId>> {
        let mut all = self.0.lock();
        all.retain(|_, (_, installed)| installed.is_none_or(|it| it.elapsed() < CATCH_UP_TIME));
        all.values().map(|(position, _)| *position).min()
    }
}

pub(super) struct SentSnapshot<'a> {
    all: &'a SentSnapshots,
    follower: u64,
}

impl SentSnapshot<'_> {
    /// Keeps the log for a further [`CATCH_UP_TIME`].
    pub(super) fn set_installed(self) {
        self.all.0.lock().entry(self.follower).and_modify(|it| it.1 = Some(Instant::now()));
    }
}

impl Drop for SentSnapshot<'_> {
    fn drop(&mut self) {
        self.all
            .0
            .lock()
            .retain(|node, (_, installed)| *node != self.follower || installed.is_some());
    }
}
