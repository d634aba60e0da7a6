//! The limit queues of one partition, by the counter for which each of them waits.
//!
//! The keeper visits only the counters that are *due*, because they have changed or a queue has changed. So the tenants
//! that wait for other counters cost no time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use durahub_base::collections::HashMap;
use durahub_engine::state::CounterKey;
use durahub_engine::{HubId, PRIORITY_RATIO};

use crate::dispatch::queue::LimitQueueKey;

/// Number of counters that become due at a time although no change was reported.
const REVISITED: usize = 256;

/// A limit queue and the number of its task hub.
pub(super) type QueueKey = (HubId, Arc<LimitQueueKey>);
/// A counter and the number of its task hub.
pub(super) type Counter = (HubId, CounterKey);

#[derive(Default)]
pub(super) struct WaitingQueues {
    /// Whether the keeper must collect all queues again, for example after a change of the limits.
    pub(super) is_outdated: bool,
    lines: BTreeMap<Counter, Line>,
    /// For each queue in `lines`: the index of the counter for which it waits.
    places: HashMap<QueueKey, usize>,
    due: VecDeque<Counter>,
    /// The counters that become due at a time, in nanoseconds since the Unix epoch.
    wake_times: BTreeSet<(i64, Counter)>,
    last_revisited: Option<Counter>,
}

/// The queues that wait for one counter.
#[derive(Default)]
struct Line {
    /// Not empty.
    by_priority: BTreeMap<u8, Turns>,
    is_due: bool,
    wake_at: Option<i64>,
}

/// The queues of one priority, in the order in which they get permits. Not empty.
#[derive(Default)]
struct Turns {
    queues: VecDeque<Arc<LimitQueueKey>>,
    /// How many permits better priorities have got since the last permit of this priority.
    passed_over: u32,
}

impl WaitingQueues {
    /// Notes that a queue has a new item. Ignores the queues of parked items.
    pub(super) fn add(&mut self, queue: QueueKey) {
        let Some(key) = queue.1.counters.get(self.places.get(&queue).copied().unwrap_or(0)) else {
            return;
        };
        let counter = (queue.0, key.clone());
        if !self.places.contains_key(&queue) {
            self.wait_for(queue, 0);
        }
        self.mark_due(&counter);
    }

    /// Appends a queue to the line of one of its counters.
    pub(super) fn wait_for(&mut self, (hub, queue): QueueKey, index: usize) {
        let line = self.lines.entry((hub, queue.counters[index].clone())).or_default();
        line.by_priority.entry(queue.priority).or_default().queues.push_back(queue.clone());
        self.places.insert((hub, queue), index);
    }

    /// Moves the first queue of a line behind the queues that wait for one of its later counters. Otherwise it could
    /// take all permits of this counter. Returns false if no such queue waits.
    pub(super) fn join_later_line(&mut self, key @ (hub, queue): &QueueKey) -> bool {
        let counter = |index: usize| (*hub, queue.counters[index].clone());
        let Some(&place) = self.places.get(key) else { return false };
        let mut later = place + 1..queue.counters.len();
        let Some(index) = later.find(|it| self.lines.contains_key(&counter(*it))) else {
            return false;
        };
        self.remove_first(&counter(place), queue.priority);
        self.wait_for(key.clone(), index);
        self.mark_due(&counter(index))
    }

    /// Returns false if no queue waits for the counter.
    pub(super) fn mark_due(&mut self, counter: &Counter) -> bool {
        let Some(line) = self.lines.get_mut(counter) else { return false };
        if !std::mem::replace(&mut line.is_due, true) {
            self.due.push_back(counter.clone());
        }
        true
    }

    /// Makes the next few counters due. So each counter is visited after a while, even if a change was not reported.
    pub(super) fn mark_some_due(&mut self) {
        let after = self.last_revisited.take().map_or(Bound::Unbounded, Bound::Excluded);
        let next = self.lines.range((after, Bound::Unbounded)).take(REVISITED);
        let next: Vec<_> = next.map(|(counter, _)| counter.clone()).collect();
        self.last_revisited = next.get(REVISITED - 1).cloned();
        for counter in next {
            self.mark_due(&counter);
        }
    }

    /// Sets the time at which a counter is due without a change.
    pub(super) fn wake_at(&mut self, counter: &Counter, time: Option<i64>) {
        let Some(line) = self.lines.get_mut(counter) else { return };
        if let Some(old) = std::mem::replace(&mut line.wake_at, time) {
            self.wake_times.remove(&(old, counter.clone()));
        }
        self.wake_times.extend(time.map(|time| (time, counter.clone())));
    }

    /// Removes the mark of a due counter, and returns this counter.
    pub(super) fn take_due(&mut self, now: i64) -> Option<Counter> {
        while let Some((_, counter)) = self.wake_times.first().filter(|it| it.0 <= now).cloned() {
            self.wake_at(&counter, None);
            self.mark_due(&counter);
        }
        let counter = self.due.pop_front()?;
        self.lines.get_mut(&counter).into_iter().for_each(|line| line.is_due = false);
        Some(counter)
    }

    /// The earliest time at which a counter is due, in nanoseconds since the Unix epoch.
    pub(super) fn next_due(&self, now: i64) -> Option<i64> {
        self.due.front().map(|_| now).or_else(|| self.wake_times.first().map(|(time, _)| *time))
    }

    /// Returns the queue that gets the next permit of a counter, the best priority that waits, and whether several
    /// queues wait.
    pub(super) fn first(&self, counter: &Counter) -> Option<(Arc<LimitQueueKey>, u8, bool)> {
        let by_priority = &self.lines.get(counter)?.by_priority;
        let (best, first) = by_priority.first_key_value()?;
        let is_overdue = |(priority, turns): &(&u8, &Turns)| {
            turns.passed_over >= PRIORITY_RATIO.pow((*priority - best).into())
        };
        let turns = by_priority.iter().rfind(is_overdue).map_or(first, |(_, turns)| turns);
        let has_others = first.queues.len() > 1 || by_priority.len() > 1;
        Some((turns.queues[0].clone(), *best, has_others))
    }

    /// Moves the first queue of a priority to the end, because it has got a permit.
    pub(super) fn count_permit(&mut self, counter: &Counter, priority: u8) {
        let Some(line) = self.lines.get_mut(counter) else { return };
        for (other, turns) in line.by_priority.range_mut(priority..) {
            turns.passed_over += 1;
            if *other == priority {
                turns.passed_over = 0;
                turns.queues.rotate_left(1);
            }
        }
    }

    /// Removes the first queue of a priority.
    pub(super) fn remove_first(&mut self, counter: &Counter, priority: u8) {
        let Some(line) = self.lines.get_mut(counter) else { return };
        let Some(turns) = line.by_priority.get_mut(&priority) else { return };
        if let Some(queue) = turns.queues.pop_front() {
            self.places.remove(&(counter.0, queue));
        }
        if turns.queues.is_empty() {
            line.by_priority.remove(&priority);
        }
        if line.by_priority.is_empty() {
            self.wake_at(counter, None);
            self.lines.remove(counter);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dispatch::queue::WorkKind;

    fn counter(tenant: usize) -> Counter {
        (1, CounterKey { limit: 1, value: tenant.to_string() })
    }

    fn queue(tenant: usize, name: &str, priority: u8) -> QueueKey {
        let (counters, name) = (vec![counter(tenant).1], name.to_owned());
        let parked = LimitQueueKey::parked(1, WorkKind::Activity);
        (1, Arc::new(LimitQueueKey { counters, name, priority, ..parked }))
    }

    fn due(waiting: &mut WaitingQueues, now: i64) -> Vec<Counter> {
        std::iter::from_fn(|| waiting.take_due(now)).collect()
    }

    #[test]
    fn only_changed_counters_are_due_and_all_are_visited_after_a_while() {
        let mut waiting = WaitingQueues::default();
        (0..1000).for_each(|tenant| waiting.add(queue(tenant, "a", 3)));
        assert_eq!(due(&mut waiting, 0).len(), 1000);

        assert!(waiting.mark_due(&counter(7)) && waiting.mark_due(&counter(7)));
        assert!(!waiting.mark_due(&counter(1000)));
        waiting.wake_at(&counter(8), Some(50));
        assert_eq!(due(&mut waiting, 49), [counter(7)]);
        assert_eq!(waiting.next_due(49), Some(50));
        assert_eq!(due(&mut waiting, 50), [counter(8)]);
        assert_eq!(waiting.next_due(50), None);

        (0..1000_usize.div_ceil(REVISITED)).for_each(|_| waiting.mark_some_due());
        assert_eq!(due(&mut waiting, 50).len(), 1000);
    }

    #[test]
    fn the_queues_of_a_priority_take_turns_and_a_worse_priority_does_not_starve() {
        let mut waiting = WaitingQueues::default();
        for (name, priority) in [("z", 3), ("a", 2), ("b", 2), ("a", 2)] {
            waiting.add(queue(0, name, priority));
        }
        let next = |_| {
            let (queue, ..) = waiting.first(&counter(0)).unwrap();
            waiting.count_permit(&counter(0), queue.priority);
            queue.name.clone()
        };
        assert_eq!((0..10).map(next).collect::<String>(), "ababzababz");
    }
}
