//! Moves the tasks of a Raft group to the [diskless threads](crate::threads) when the group has a second member.
//!
//! Each command then changes its thread twice more. A group with one member has no heartbeats, so it saves this time.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use super::state_machine::SharedGroupState;
use crate::threads::DisklessThreads;

tokio::task_local! {
    /// Only set on the main threads. openraft starts its tasks without naming their group.
    static PLACEMENT: TaskPlacement;
}

#[derive(Clone)]
pub(super) struct TaskPlacement {
    pub(super) threads: DisklessThreads,
    pub(super) group: Arc<SharedGroupState>,
}

impl TaskPlacement {
    /// Runs a future. The placement applies to all tasks that openraft starts in it, and to their tasks.
    pub(super) async fn scope<F: Future>(self, future: F) -> F::Output {
        if self.threads.exist() { PLACEMENT.scope(self, future).await } else { future.await }
    }

    /// `None` if a new task belongs on the runtime of the caller.
    pub(super) fn current() -> Option<Self> {
        PLACEMENT.try_with(Self::clone).ok()
    }

    /// Runs one task of openraft. It moves when it next wakes, which the tasks for heartbeats do several times in a second.
    pub(super) async fn run<F>(self, task: F) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let mut task = Box::pin(task);
        let while_alone = poll_fn(|context| {
            if self.group.is_only_member.load(Ordering::Acquire) {
                task.as_mut().poll(context).map(Some)
            } else {
                Poll::Ready(None)
            }
        });
        match self.clone().scope(while_alone).await {
            Some(output) => output,
            None => self.threads.run(task).await,
        }
    }
}
