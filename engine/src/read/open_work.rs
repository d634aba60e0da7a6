//! Finds all turns, entity batches and activities that wait for a worker.
//!
//! A new leader fills its queues with this work. The cost depends on the amount of waiting work and not on the number
//! of stored instances. The scan consists of short steps, so that it does not block commands.

use super::entity::{entity, first_operation};
use super::inbox::first_event;
use super::instance::head;
use super::retries::is_in_backoff;
use crate::event::time_of;
use crate::state::tables::{INBOX, QUEUED_ENTITIES, TASKS};
use crate::state::{ActionKey, InstanceKey};
use crate::view::View;
use crate::{Effect, WorkClass};

/// A work item that waits for a worker: an orchestrator turn, an entity batch or an activity.
#[derive(Debug)]
pub struct OpenItem {
    /// Time at which the work became ready, in nanoseconds since the Unix epoch.
    pub since: i64,
    /// The `Effect` that tells the leader to queue this work item.
    pub effect: Effect,
}

/// A scan for work that waits for a worker.
///
/// The scan runs in steps, so it can miss new work and return finished work. Both are harmless: the engine reports new
/// work separately, and the leader checks each item before sending it. The scan does not include timers.
#[derive(Debug, Default)]
pub struct OpenWorkScan {
    progress: ScanProgress,
    found: Vec<OpenItem>,
}

/// The last instance or activity that the scan has read. The scan reads all turns, then all entity batches, then all
/// activities.
#[derive(Debug)]
enum ScanProgress {
    Turns(Option<InstanceKey>),
    Batches(Option<InstanceKey>),
    Activities(Option<ActionKey>),
}

impl Default for ScanProgress {
    fn default() -> ScanProgress {
        ScanProgress::Turns(None)
    }
}

impl OpenWorkScan {
    /// Reads the next `at_most` instances, entities or activities. Returns whether the scan must continue.
    pub fn read_next(&mut self, view: &dyn View, at_most: usize) -> bool {
        for left in (1..=at_most).rev() {
            self.progress = match &self.progress {
                ScanProgress::Turns(last) => {
                    match INBOX.with(()).after(last.as_ref()).first_key(view) {
                        Some((at, _)) => {
                            self.found.extend(open_turn(view, &at));
                            ScanProgress::Turns(Some(at))
                        }
                        None => ScanProgress::Batches(None),
                    }
                }
                ScanProgress::Batches(last) => {
                    match QUEUED_ENTITIES.with(()).after(last.as_ref()).first_key(view) {
                        Some(at) => {
                            self.found.extend(open_batch(view, &at));
                            ScanProgress::Batches(Some(at))
                        }
                        None => ScanProgress::Activities(None),
                    }
                }
                ScanProgress::Activities(last) => {
                    let tasks = TASKS.with(()).after(last.as_ref()).limit(left).rows(view);
                    let last = tasks.last().map(|(item, _)| item.clone());
                    let more = tasks.len() == left;
                    for tasks in tasks.chunk_by(|a, b| a.0.at == b.0.at) {
                        let record = head(view, &tasks[0].0.at).unwrap_or_default();
                        let ready =
                            tasks.iter().filter(|(item, task)| !is_in_backoff(view, item, task));
                        self.found.extend(ready.map(|(item, task)| {
                            let class = WorkClass::of_activity(task, record.tags());
                            let effect = Effect::ActivityReady { item: item.clone(), class };
                            OpenItem { since: task.scheduled, effect }
                        }));
                    }
                    self.progress = ScanProgress::Activities(last);
                    return more;
                }
            };
        }
        true
    }

    /// Returns the work in the order of its waiting time, the oldest first.
    pub fn oldest_first(mut self) -> Vec<OpenItem> {
        self.found.sort_by_key(|open| open.since);
        self.found
    }
}

/// Returns the turn of an orchestration with inbox events, if a worker may receive it.
fn open_turn(view: &dyn View, at: &InstanceKey) -> Option<OpenItem> {
    let effect = Effect::turn_ready(at, &head(view, at)?)?;
    Some(OpenItem { since: time_of(&first_event(view, at)?), effect })
}

/// Returns the batch of an entity with waiting requests, if a worker may receive it.
fn open_batch(view: &dyn View, at: &InstanceKey) -> Option<OpenItem> {
    let record = entity(view, at)?;
    let effect = Effect::entity_ready(at, &record)?;
    let since = first_operation(view, at, &record).map_or(0, |event| time_of(&event));
    Some(OpenItem { since, effect })
}

/// Returns all work that waits for a worker, the oldest first.
pub fn open_work(view: &dyn View) -> Vec<OpenItem> {
    let mut work = OpenWorkScan::default();
    while work.read_next(view, usize::MAX) {}
    work.oldest_first()
}

#[cfg(test)]
mod tests {
    use durahub_proto::wire;
    use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;

    use super::*;
    use crate::tests::counting_partition::CountingPartition;

    /// Creates four orchestrations. Three of them wait for an orchestrator worker, and one waits for seven activities.
    /// One of the orchestrations has many unprocessed events.
    fn busy() -> CountingPartition {
        let mut partition = CountingPartition::default();
        for id in ["a", "b", "c", "d"] {
            partition.start(id);
        }
        let task = wire::ScheduleTaskAction { name: "T".into(), ..Default::default() };
        partition.turn("c", (0..7).map(|_| Action::ScheduleTask(task.clone())).collect());
        (0..1_000).for_each(|_| partition.raise("b"));
        partition
    }

    fn debug_texts(open: Vec<OpenItem>) -> Vec<String> {
        open.iter().map(|open| format!("{open:?}")).collect()
    }

    #[test]
    fn scans_with_any_step_size_find_the_same_work() {
        let partition = busy();
        let all = debug_texts(open_work(&partition));
        assert_eq!(all.len(), 3 + 7, "{all:#?}");
        for at_most in 1..=12 {
            let mut work = OpenWorkScan::default();
            while work.read_next(&partition, at_most) {}
            assert_eq!(debug_texts(work.oldest_first()), all, "steps of {at_most}");
        }
    }

    #[test]
    fn a_step_reads_a_limited_number_of_rows() {
        let partition = busy();
        let (mut work, mut more) = (OpenWorkScan::default(), true);
        while more {
            partition.read.set(0);
            more = work.read_next(&partition, 2);
            // For an inbox, a step reads a key, the instance record and the first event. For an activity, it reads one
            // row. A step can also read the first key of the next phase.
            assert!(partition.read.get() <= 2 * 3 + 3, "{} rows", partition.read.get());
        }
    }

    #[test]
    fn a_scan_continues_when_rows_were_deleted_between_steps() {
        let mut partition = busy();
        let mut work = OpenWorkScan::default();
        // The first step of the scan finds two turns. Then the test deletes all inboxes.
        assert!(work.read_next(&partition, 2));
        partition.rows.retain(|key, _| INBOX.parse(key).is_none());
        while work.read_next(&partition, 2) {}
        assert_eq!(work.oldest_first().len(), 2 + 7);
    }
}
