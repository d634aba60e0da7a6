//! Limits the bytes in the log of a group. openraft limits only the number of entries, and an entry can have megabytes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::Instant as _;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{Raft, RaftMetrics};

use super::state_machine::{ReplicatedState, SharedGroupState};
use super::types::TypeConfig;

/// A group creates a compaction point whenever it has applied this many bytes of log entries.
pub(super) const PURGE_STEP_BYTES: usize = 2 << 20;

/// A group with several members keeps the entries of this many steps, so that a follower can catch up from the log.
const KEPT_STEPS: usize = 32;

/// Longest wait for a compaction point, and the pause before a postponed purge is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// A follower counts as connected for this time after its last answer. It may be silent while it installs a snapshot.
const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(600);

/// Purges the log while it grows. Returns when the group has stopped.
pub(super) async fn purge_by_size(
    raft: Raft<TypeConfig, ReplicatedState>,
    shared: Arc<SharedGroupState>,
) {
    // The last log entry of each step that the log keeps.
    let mut steps = VecDeque::new();
    let (mut obsolete, mut requested) = (None, None);
    loop {
        // A node that is short of disk space refuses new work. So a postponed purge must not wait for more entries.
        let is_only_member = || shared.is_only_member.load(Ordering::Acquire);
        let (is_new_step, kept) = tokio::select! {
            () = shared.log_has_grown.notified() => (true, KEPT_STEPS),
            () = shared.needs_shorter_log.notified() => (true, 1),
            () = tokio::time::sleep(RETRY_PAUSE), if requested < obsolete => (false, KEPT_STEPS),
        };
        let metrics = raft.metrics().borrow_watched().clone();
        steps.extend(metrics.last_applied.filter(|_| is_new_step));
        let kept = if is_only_member() { 0 } else { kept };
        obsolete = obsolete.max(steps.drain(..steps.len().saturating_sub(kept)).next_back());

        // A leader postpones a purge while it sends the entries, and must not get another request in that time.
        let is_purging = metrics.replication.is_some() && metrics.purged < requested;
        let is_done = metrics.snapshot >= metrics.last_applied && requested >= obsolete;
        if is_done || is_purging || is_follower_catching_up(&metrics) {
            continue;
        }
        if raft.trigger().snapshot().await.is_err() {
            return;
        }
        let has_point = |now: &RaftMetrics<TypeConfig>| now.snapshot >= metrics.last_applied;
        if raft.wait(Some(RETRY_PAUSE)).metrics(has_point, "compaction point").await.is_ok()
            && let Some(last) = obsolete.filter(|_| requested < obsolete)
        {
            requested = obsolete;
            if raft.trigger().purge_log(last.index()).await.is_err() {
                return;
            }
        }
    }
}

/// Whether a connected follower is behind the last compaction point. A purge could then force this follower to receive
/// one snapshot after the other.
fn is_follower_catching_up(metrics: &RaftMetrics<TypeConfig>) -> bool {
    let is_connected = |node| {
        let answered = metrics.heartbeat.as_ref().and_then(|times| *times.get(node)?);
        answered.is_some_and(|time| time.into_inner().elapsed() < FOLLOWER_TIMEOUT)
    };
    metrics
        .replication
        .iter()
        .flatten()
        .any(|(node, matched)| *matched < metrics.snapshot && is_connected(node))
}
