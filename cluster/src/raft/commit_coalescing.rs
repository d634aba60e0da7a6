//! Sends the commit position together with the next log entries, to save one message per commit.
//!
//! openraft sends each new commit position to the followers at once. If there are no new log entries, the commit
//! position needs a message of its own, and the next entries must wait for the response to this message. A leader
//! usually has new entries within a few milliseconds. Therefore this module delays a message without entries, unless a
//! caller on a follower waits for the commit. If another message follows in this time, only the later message is sent.
//! Its commit position is at least as high.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::{Stream, StreamExt};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::types::{LogId, TypeConfig};

type Request = openraft::raft::AppendEntriesRequest<TypeConfig>;

/// Maximum delay of a message that carries only a commit position.
const COMMIT_DELAY: Duration = Duration::from_millis(3);

/// A leader that commits more commands at once is busy. Its next entries soon carry the commit position.
const FEW_COMMANDS: usize = 2;

/// The commit for which a caller on a follower may be waiting.
#[derive(Default)]
pub(crate) struct AwaitedCommit {
    index: watch::Sender<u64>,
    is_busy: AtomicBool,
}

impl AwaitedCommit {
    /// Records the number of commands that the leader has just committed.
    pub(super) fn record_commands(&self, count: usize) {
        self.is_busy.store(count > FEW_COMMANDS, Ordering::Relaxed);
    }

    /// Lets the followers learn without a delay that the entry `index` is committed, unless the leader is busy.
    pub(crate) fn raise(&self, index: u64) {
        if !self.is_busy.load(Ordering::Relaxed) {
            self.index.send_if_modified(|old| std::mem::replace(old, index.max(*old)) < index);
        }
    }
}

/// Removes a request from `input` if it contains only a commit position and the next request follows within
/// [`COMMIT_DELAY`]. The delay ends early if the commit is awaited.
pub(crate) fn coalesce_commits<S>(
    input: S,
    awaited: &AwaitedCommit,
) -> impl Stream<Item = Request> + Send + Unpin + use<S>
where
    S: Stream<Item = Request> + Send + Unpin + 'static,
{
    let start = (input.fuse(), awaited.index.subscribe(), 0);
    Box::pin(futures::stream::unfold(start, async |(mut input, mut awaited, sent_commit)| {
        let mut request = input.next().await?;
        let deadline = Instant::now() + COMMIT_DELAY;
        while request.entries.is_empty() {
            // A request that arrives after the end of the delay stays in the stream.
            let next = tokio::select! {
                biased;
                next = input.next() => next,
                Ok(_) = awaited.wait_for(|index| *index > sent_commit) => None,
                () = sleep_until(deadline) => None,
            };
            let Some(next) = next else { break };
            request = next;
        }
        let commit = request.leader_commit.as_ref().map_or(0, LogId::index);
        Some((request, (input, awaited, commit)))
    }))
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt as _, stream};
    use openraft::entry::RaftEntry;

    use super::super::types::{CommittedLeaderId, Entry, Vote};
    use super::*;
    use crate::wait::within;

    fn request(commit: u64, entries: &[u64]) -> Request {
        let id = |index| LogId::new(CommittedLeaderId::new(1), index);
        Request {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            entries: entries.iter().map(|index| Entry::new_blank(id(*index))).collect(),
            leader_commit: Some(id(commit)),
        }
    }

    async fn coalesced(
        input: impl Stream<Item = Request> + Send + Unpin + 'static,
        count: usize,
    ) -> Vec<(u64, usize)> {
        let summary = |request: Request| {
            (request.leader_commit.map_or(0, |id| id.index()), request.entries.len())
        };
        let all =
            coalesce_commits(input, &AwaitedCommit::default()).take(count).map(summary).collect();
        within("all requests are sent", all).await
    }

    #[tokio::test]
    async fn commit_message_is_merged_into_the_next_entries() {
        let requests = [request(1, &[2]), request(2, &[]), request(3, &[]), request(3, &[4, 5])];
        assert_eq!(coalesced(stream::iter(requests), 9).await, [(1, 1), (3, 2)]);
    }

    #[tokio::test]
    async fn commit_without_following_entries_is_sent_alone() {
        let requests = stream::iter([request(1, &[2]), request(2, &[])]);
        assert_eq!(coalesced(requests.clone(), 9).await, [(1, 1), (2, 0)], "the stream has ended");
        let silent = requests.chain(stream::pending());
        assert_eq!(coalesced(silent, 2).await, [(1, 1), (2, 0)], "nothing comes");
    }

    #[tokio::test]
    async fn only_an_awaited_commit_that_the_follower_lacks_is_sent_at_once() {
        let awaited = AwaitedCommit::default();
        let requests = stream::iter([request(1, &[2]), request(2, &[])]).chain(stream::pending());
        let mut sent = coalesce_commits(requests, &awaited);
        let mut commit = || sent.next().now_or_never()??.leader_commit.map(|id| id.index());
        awaited.raise(1);
        assert_eq!([commit(), commit()], [Some(1), None]);
        awaited.record_commands(FEW_COMMANDS + 1);
        awaited.raise(2);
        assert_eq!(commit(), None, "the leader is busy");
        awaited.record_commands(FEW_COMMANDS);
        awaited.raise(2);
        awaited.raise(1);
        assert_eq!(commit(), Some(2));
    }

    #[tokio::test]
    #[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
    async fn request_that_is_ready_after_the_delay_is_not_lost() {
        let late = stream::once(async {
            tokio::time::sleep(COMMIT_DELAY * 20).await;
            request(2, &[3])
        });
        let requests = stream::iter([request(2, &[])]).chain(Box::pin(late));
        assert_eq!(coalesced(requests, 9).await, [(2, 0), (2, 1)]);
    }
}
