//! Finds out whether a single node has nothing to do before its next timer. A server for tests then skips time.

use durahub_engine::read::{self, OpenItem};

use crate::dispatch::dispatcher::{Dispatcher, work_key};
use crate::partition::state_machine::EngineView;

/// The state of a node without work. If two states in a row are equal, no command was applied between them.
#[derive(Debug, PartialEq, Eq)]
pub struct IdleState {
    applied: Vec<Option<u64>>,
    /// See [`next_event`].
    pub next_event: Option<i64>,
}

/// Returns `None` if work is running or waits for a worker, or if this node does not lead all partitions.
pub(crate) fn idle_state(dispatcher: &Dispatcher) -> Option<IdleState> {
    if dispatcher.queues.loads().iter().any(|(_, load)| load.items.iter().any(|it| *it != (0, 0))) {
        return None;
    }
    let mut applied = Vec::new();
    for partition in dispatcher.partitions.all() {
        dispatcher.terms.is_queue_complete(partition).then_some(())?;
        // The queues get new work a moment after the rows, so only the rows prove that there is none.
        let open = partition.try_read_stale(|rows| {
            let view = &EngineView(rows);
            read::outbox_after(view, None, 1).is_empty().then(|| read::open_work(view))
        })??;
        open.into_iter().all(|item| waits_for_limit(dispatcher, item)).then_some(())?;
        applied.push(partition.progress().applied_index);
    }
    let next_event = next_event(dispatcher);
    next_event
        .is_none_or(|time| time > dispatcher.clock.now())
        .then_some(IdleState { applied, next_event })
}

/// Returns the time at which a timer, a schedule or a rate creates new work, in nanoseconds since the Unix epoch.
pub(crate) fn next_event(dispatcher: &Dispatcher) -> Option<i64> {
    let of_partitions = dispatcher.partitions.all().iter().filter_map(|partition| {
        partition.try_read_stale(|rows| {
            [
                read::next_skip(&EngineView(rows), dispatcher.clock.now()),
                read::next_schedule_due(&EngineView(rows)),
            ]
        })
    });
    of_partitions.flatten().chain([dispatcher.limiter.next_search()]).flatten().min()
}

fn waits_for_limit(dispatcher: &Dispatcher, item: OpenItem) -> bool {
    let status = work_key(item.effect)
        .and_then(|(hub, key, _)| dispatcher.queues.with_hub(hub, |it| it.item_status(&key)));
    status.is_some_and(|status| status.limited_name.is_some())
}
