//! Reads the activities that the server retries. The retries of a policy in the code are steps of the history (`retrying.rs`).

use durahub_proto::wire::TaskFailureDetails;
use prost::Message as _;

use super::{hub_closed, root_cause};
use crate::command::TaskId;
use crate::state::keys::Rows;
use crate::state::tables::{RETRIES, TASKS, TIMERS};
use crate::state::{ActionKey, HubId, InstanceKey, InstanceRecord, TaskRecord};
use crate::view::{View, continue_if};

/// A read for people visits at most this many activities of an orchestration, and none after this number of bytes. Jobs replicate
/// the results of filters, so these numbers must never change.
const ACTIVITIES_MAX: usize = 1_000;
const ACTIVITY_BYTES: usize = 4 << 20;

/// Maximum number of activities in a [`RetriesAnswer`].
const PAGE_SIZE: usize = 500;

/// How far the retries of an activity have come. All times are in nanoseconds since the Unix epoch.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct RetryProgress {
    /// Number of the failed attempts.
    #[prost(uint32, tag = "1")]
    pub failures: u32,
    /// Time of the first failure.
    #[prost(int64, tag = "2")]
    pub since: i64,
    /// End of the backoff. Unset while the next attempt waits for a worker, or runs.
    #[prost(int64, optional, tag = "3")]
    pub next_attempt: Option<i64>,
    /// Whether the next attempt waits for the turn of a fired timer instead.
    #[prost(bool, tag = "4")]
    pub is_held: bool,
}

/// What people see of a retried activity.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RetriedActivity {
    /// Id of the history event that has scheduled the activity.
    #[prost(int32, tag = "1")]
    pub task_id: i32,
    /// The failures so far.
    #[prost(message, required, tag = "2")]
    pub progress: RetryProgress,
    /// The beginning of the last failure's innermost error.
    #[prost(message, required, tag = "3")]
    pub failure: TaskFailureDetails,
}

impl RetriedActivity {
    pub(super) fn of(view: &dyn View, item: &ActionKey, task: &TaskRecord) -> Option<Self> {
        let retry = task.retry.as_ref()?;
        let is_in_backoff = is_in_backoff(view, item, task);
        let is_held = is_in_backoff && retry.is_held;
        let next_attempt = (is_in_backoff && !is_held).then_some(task.scheduled);
        Some(RetriedActivity {
            task_id: task.task_id,
            progress: RetryProgress {
                failures: retry.failures,
                since: retry.since,
                next_attempt,
                is_held,
            },
            failure: root_cause(&retry.failure),
        })
    }
}

/// Whether an activity waits for the end of its backoff.
pub(crate) fn is_in_backoff(view: &dyn View, item: &ActionKey, task: &TaskRecord) -> bool {
    task.retry.is_some() && TIMERS.contains(view, item)
}

/// Whether a retried activity must not go to a worker now. The leader then proposes `WithdrawAttempt`.
pub fn is_attempt_unwanted(view: &dyn View, item: &ActionKey, task: &TaskRecord) -> bool {
    let is_held = || {
        super::active(view, &item.at, item.generation).is_some_and(|it| it.retries().await_turn())
    };
    task.has_ended_retries() || (task.retry.is_some() && is_held())
}

/// The rows of a generation's activities that have had an earlier attempt, or that an operator has sent again.
pub(super) fn later_attempts(at: &InstanceKey, generation: u64) -> Rows<ActionKey, TaskRecord> {
    TASKS.with((at, generation)).from((at, generation, ActionKey::ATTEMPT))
}

/// Returns all retried activities of the current generation.
pub(crate) fn retried_tasks(
    view: &dyn View,
    at: &InstanceKey,
    record: &InstanceRecord,
) -> Vec<(ActionKey, TaskRecord)> {
    // Most orchestrations end without an open step, and so without a read.
    if record.steps().pending() == 0 {
        return Vec::new();
    }
    let mut tasks = later_attempts(at, record.generation()).rows(view);
    tasks.retain(|(_, task)| task.retry.is_some());
    tasks
}

/// Visits a limited number of the retried activities, until `wants_more` returns false.
pub(super) fn visit_retried(
    view: &dyn View,
    at: &InstanceKey,
    record: &InstanceRecord,
    mut wants_more: impl FnMut(ActionKey, TaskRecord) -> bool,
) {
    if record.steps().pending() == 0 || record.is_terminal() {
        return;
    }
    let (mut count, mut bytes) = (0, 0);
    later_attempts(at, record.generation()).visit(view, |item, task| {
        count += 1;
        bytes += task.encoded_len();
        let goes_on = task.retry.is_none() || wants_more(item, task);
        continue_if(goes_on && count < ACTIVITIES_MAX && bytes < ACTIVITY_BYTES)
    });
}

/// Returns for each task hub the time of the oldest failure that is still being retried.
pub fn oldest_retries(view: &dyn View) -> Vec<(HubId, i64)> {
    let after = |hub: Option<HubId>| RETRIES.with(()).after(hub).first_key(view);
    let firsts = std::iter::successors(after(None), |(hub, ..)| after(Some(*hub)));
    firsts.filter(|(hub, ..)| !hub_closed(view, *hub)).map(|(hub, since, _)| (hub, since)).collect()
}

/// Requests a page of the retried activities of a task hub, in the order of their first failures.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ListRetries {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// The latest first failure, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "2")]
    pub through: i64,
    /// The last activity of the previous page.
    #[prost(message, optional, tag = "3")]
    pub after: Option<ListedRetry>,
}

/// Response to [`ListRetries`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RetriesAnswer {
    /// The activities.
    #[prost(message, repeated, tag = "1")]
    pub activities: Vec<ListedRetry>,
    /// Whether a further page may follow.
    #[prost(bool, tag = "2")]
    pub has_more: bool,
}

/// A retried activity in a list.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ListedRetry {
    /// The current attempt.
    #[prost(message, required, tag = "1")]
    pub task: TaskId,
    /// Name of the activity.
    #[prost(string, tag = "2")]
    pub name: String,
    /// Time of the first failure, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "3")]
    pub since: i64,
    /// Whether the activity waits for the end of a backoff.
    #[prost(bool, tag = "4")]
    pub is_in_backoff: bool,
}

impl ListRetries {
    pub(super) fn answer(&self, view: &dyn View) -> RetriesAnswer {
        let after = self.after.as_ref().map(|last| {
            let item = last.task.key();
            (self.hub, last.since, ActionKey { number: item.first_number(), ..item })
        });
        let rows = RETRIES.with(self.hub).after(after).through((self.hub, self.through));
        let listed =
            rows.limit(PAGE_SIZE).rows(view).into_iter().map(|((hub, since, first), row)| {
                let ActionKey { at, generation, .. } = first;
                let task = TaskId { hub, instance: at.instance, generation, number: row.number };
                let is_in_backoff = TIMERS.contains(view, task.key());
                ListedRetry { task, name: row.name, since, is_in_backoff }
            });
        let activities: Vec<_> = listed.collect();
        RetriesAnswer { has_more: activities.len() == PAGE_SIZE, activities }
    }
}
