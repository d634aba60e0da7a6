//! Ready work items of one kind in one task hub, and their order.
//!
//! 1. The best priority comes first. A waiting priority gets one item after it was passed over 4 times by the next
//!    better priority, 16 times by the one before, and so on. So no priority starves.
//! 2. Within a priority, the fairness keys take turns.
//! 3. Within a fairness key, the oldest item comes first.
//!
//! Items that the same workers accept, and that have the same priority, form a group. The search for the next item
//! looks only at the first item of each group. So neither unaccepted items nor many fairness keys slow it down.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, Hash, Hasher};
use std::sync::Arc;

use durahub_base::collections::HashMap;
use durahub_engine::{PRIORITY_RATIO, WorkClass};
use foldhash::quality::FixedState;

use super::{ALL_STREAMS, LimitQueueKey};
use crate::dispatch::queue::streams::WorkerIdentity;
use crate::dispatch::queue::suspects::Suspicion;
use crate::dispatch::queue::{StreamId, WallTime};

/// An empty group with memory for more lanes is not used again.
const SPARE_LANES: usize = 16;

/// Sort key of a work item, oldest first: the time at which it became ready, and a tie-breaker. The time survives
/// redeliveries and leader changes.
pub(crate) type Age = (WallTime, u64);

/// Properties of a work item that decide which worker streams accept it, and its position in the queue.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ReadyKey {
    /// The name in the class is in lower case.
    pub(crate) class: WorkClass,
    /// Tells `Charge` from `charge`, because a Python worker refuses one and runs the other. 0 if the name was in lower case.
    pub(crate) spelling: u64,
    /// Whether the history is so large that the worker must request it separately (R3.30).
    pub(crate) needs_history_streaming: bool,
    /// The worker must have stated that it accepts messages of this size (R10.3). 0 for most items.
    pub(crate) needed_bytes: usize,
    /// The worker must have this orchestrator, whose name is in lower case (R10.19). The first assignment finds it out.
    pub(crate) needed_orchestrator: Option<Arc<str>>,
    /// Streams with ids up to this one cannot receive the item during its pause. 0 if it has none.
    pub(crate) paused_up_to: StreamId,
    /// The one stream to which the pause does not apply.
    pub(crate) reserved_for: Option<StreamId>,
    /// Whether a worker may have received the item before this node started, and may still list it.
    pub(crate) may_be_listed: bool,
    pub(crate) suspicion: Suspicion,
    /// These streams have the maximum number of unanswered copies.
    pub(crate) excluded_streams: Vec<StreamId>,
    /// These workers have given the activity back too often.
    pub(crate) returned_by: Vec<WorkerIdentity>,
    /// The queue in which the item waits for a limit. `None` if the item waits for a worker.
    pub(crate) limit_queue: Option<Arc<LimitQueueKey>>,
}

impl ReadyKey {
    /// The properties of a new item. The name is converted to lower case, because worker filters ignore case (R3.12).
    pub(crate) fn new(mut class: WorkClass) -> ReadyKey {
        let mut spelling = 0;
        if class.name.chars().any(char::is_uppercase) {
            spelling = FixedState::default().hash_one(&class.name);
            class.name = class.name.to_lowercase();
        }
        ReadyKey {
            class,
            spelling,
            needs_history_streaming: false,
            needed_bytes: 0,
            needed_orchestrator: None,
            paused_up_to: 0,
            reserved_for: None,
            may_be_listed: false,
            suspicion: Suspicion::None,
            excluded_streams: Vec::new(),
            returned_by: Vec::new(),
            limit_queue: None,
        }
    }

    /// The properties of a new item with the same class.
    pub(crate) fn renewed(&self) -> ReadyKey {
        ReadyKey { spelling: self.spelling, ..ReadyKey::new(self.class.clone()) }
    }

    pub(crate) fn has_same_class(&self, other: &ReadyKey) -> bool {
        (&self.class, self.spelling) == (&other.class, other.spelling)
    }

    /// Whether a worker has had the activity as often as it may.
    pub(crate) fn excludes(&self, stream: StreamId, worker: WorkerIdentity) -> bool {
        self.excluded_streams.contains(&stream) || self.returned_by.contains(&worker)
    }

    /// Whether the item waits for a time, so that no further worker would help it.
    pub(crate) fn is_postponed(&self) -> bool {
        self.paused_up_to == ALL_STREAMS
    }
}

/// A [`ReadyKey`] that is compared without its fairness key.
struct GroupKey(Arc<ReadyKey>);

impl GroupKey {
    fn fields(&self) -> impl Eq + Hash {
        let (key, class) = (&*self.0, &self.0.class);
        let needs = (key.needs_history_streaming, key.needed_bytes, &key.needed_orchestrator);
        let pause = (key.paused_up_to, key.reserved_for);
        let past = (key.may_be_listed, key.suspicion, &key.excluded_streams, &key.returned_by);
        (&class.name, key.spelling, &class.version, class.priority, needs, pause, past)
    }
}

impl PartialEq for GroupKey {
    fn eq(&self, other: &GroupKey) -> bool {
        self.fields() == other.fields()
    }
}

impl Eq for GroupKey {}

impl Hash for GroupKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.fields().hash(state);
    }
}

type FairnessKey = Option<Arc<str>>;

/// The items of a group that have the same fairness key.
struct Lane<K> {
    /// All items of the lane share this copy.
    key: Arc<ReadyKey>,
    /// Key of this lane in [`Group::turns`].
    turn: u64,
    items: BTreeMap<Age, K>,
}

struct Group<K> {
    lanes: HashMap<FairnessKey, Lane<K>>,
    /// The lanes in the order in which they send items.
    turns: BTreeMap<u64, FairnessKey>,
    len: usize,
    /// How many items of better priorities were sent since the last item of this priority.
    passed_over: u32,
}

impl<K> Default for Group<K> {
    fn default() -> Self {
        Group { lanes: HashMap::default(), turns: BTreeMap::new(), len: 0, passed_over: 0 }
    }
}

impl<K> Group<K> {
    fn oldest(&self) -> Option<(&Age, &K)> {
        self.lanes.values().filter_map(|it| it.items.first_key_value()).min_by_key(|it| it.0)
    }
}

pub(crate) struct GroupSummary<'a, K> {
    pub(crate) key: &'a Arc<ReadyKey>,
    pub(crate) len: usize,
    pub(crate) oldest: &'a K,
    /// When the oldest item became ready.
    pub(crate) since: WallTime,
}

/// Ready work items.
pub(crate) struct ReadyQueue<K> {
    groups: HashMap<GroupKey, Group<K>>,
    ready: usize,
    last_turn: u64,
    /// Empty collections that keep their memory. While workers are free, each item creates and removes a group.
    spare_group: Option<Group<K>>,
    spare_items: BTreeMap<Age, K>,
}

impl<K> Default for ReadyQueue<K> {
    fn default() -> Self {
        ReadyQueue {
            groups: HashMap::default(),
            ready: 0,
            last_turn: 0,
            spare_group: None,
            spare_items: BTreeMap::new(),
        }
    }
}

impl<K> ReadyQueue<K> {
    /// Adds an item. Items with equal keys share one copy of the key, which the function returns.
    pub(crate) fn push(&mut self, key: Arc<ReadyKey>, age: Age, item: K) -> Arc<ReadyKey> {
        let group = self
            .groups
            .entry(GroupKey(key.clone()))
            .or_insert_with(|| self.spare_group.take().unwrap_or_default());
        let lane = group.lanes.entry(key.class.fairness_key.clone()).or_insert_with(|| {
            self.last_turn += 1;
            group.turns.insert(self.last_turn, key.class.fairness_key.clone());
            Lane { key, turn: self.last_turn, items: std::mem::take(&mut self.spare_items) }
        });
        if lane.items.insert(age, item).is_none() {
            group.len += 1;
            self.ready += 1;
        }
        lane.key.clone()
    }

    /// Removes and returns the next item of the groups that `accepts` selects. The other groups keep their state, so
    /// workers with different filters do not influence each other.
    pub(crate) fn pop(&mut self, accepts: impl Fn(&ReadyKey) -> bool) -> Option<K> {
        let accepted = self.groups.iter_mut().filter(|(key, _)| accepts(&key.0));
        let mut groups: Vec<_> = accepted.map(|(key, it)| (key.0.class.priority, it)).collect();
        select_priority(&mut groups)?;
        let first_turns = groups.iter().filter_map(|(_, group)| group.turns.first_key_value());
        let fairness_key = first_turns.min()?.1.clone();
        self.last_turn += 1;
        let lanes = groups.into_iter().filter_map(|(_, Group { lanes, turns, .. })| {
            let lane = lanes.get_mut(&fairness_key)?;
            turns.remove(&std::mem::replace(&mut lane.turn, self.last_turn));
            turns.insert(self.last_turn, fairness_key.clone());
            Some((*lane.items.first_key_value()?.0, &lane.key))
        });
        let (age, key) = lanes.min_by_key(|(age, _)| *age)?;
        let key = key.clone();
        self.remove(&key, age)
    }

    /// Removes an item.
    pub(crate) fn remove(&mut self, key: &Arc<ReadyKey>, age: Age) -> Option<K> {
        let (group_key, fairness_key) = (GroupKey(key.clone()), &key.class.fairness_key);
        let group = self.groups.get_mut(&group_key)?;
        let lane = group.lanes.get_mut(fairness_key)?;
        let item = lane.items.remove(&age)?;
        (group.len, self.ready) = (group.len - 1, self.ready - 1);
        if lane.items.is_empty() {
            group.turns.remove(&lane.turn);
            self.spare_items = std::mem::take(&mut lane.items);
            group.lanes.remove(fairness_key);
        }
        if group.len == 0 {
            let group =
                self.groups.remove(&group_key).filter(|it| it.lanes.capacity() <= SPARE_LANES);
            self.spare_group = group.map(|group| Group { passed_over: 0, ..group });
        }
        Some(item)
    }

    /// The different values of [`ReadyKey::paused_up_to`], except 0.
    pub(crate) fn pauses(&self) -> BTreeSet<StreamId> {
        self.groups.keys().map(|key| key.0.paused_up_to).filter(|id| *id > 0).collect()
    }

    /// The streams and workers that any item excludes, or is reserved for.
    pub(crate) fn named_streams(&self) -> Vec<StreamId> {
        let keys = self.groups.keys().map(|key| &key.0);
        let named = keys.flat_map(|key| {
            key.excluded_streams.iter().chain(&key.returned_by).chain(&key.reserved_for)
        });
        named.copied().collect()
    }

    /// Since when the oldest item is ready. An item that no worker may have yet does not count.
    pub(crate) fn oldest(&self) -> Option<WallTime> {
        self.groups(|key| !key.is_postponed()).map(|group| group.since).min()
    }

    /// Returns the fairness key and the oldest age of the items, if they all have the same fairness key.
    pub(crate) fn only_lane(&self) -> Option<(&FairnessKey, WallTime)> {
        let mut lanes = self.groups.values().flat_map(|group| group.lanes.keys());
        let key = lanes.next()?;
        lanes.all(|other| other == key).then(|| Some((key, self.oldest()?)))?
    }

    /// How many items are in the groups that `accepts` selects.
    pub(crate) fn count_accepted(&self, accepts: impl Fn(&ReadyKey) -> bool) -> usize {
        self.groups.iter().filter(|(key, _)| accepts(&key.0)).map(|(_, group)| group.len).sum()
    }

    /// The groups that `is_selected` selects.
    pub(crate) fn groups(
        &self,
        is_selected: impl Fn(&ReadyKey) -> bool,
    ) -> impl Iterator<Item = GroupSummary<'_, K>> {
        let selected = self.groups.iter().filter(move |(key, _)| is_selected(&key.0));
        selected.filter_map(|(key, group)| {
            let (&(since, _), oldest) = group.oldest()?;
            Some(GroupSummary { key: &key.0, len: group.len, oldest, since })
        })
    }

    /// How many items are ready.
    pub(crate) fn len(&self) -> usize {
        self.ready
    }
}

/// Keeps only the groups of the priority that sends the next item. Each group comes with its priority. Returns `None` if
/// there is no group.
fn select_priority<K>(groups: &mut Vec<(u8, &mut Group<K>)>) -> Option<()> {
    let best = groups.iter().map(|(priority, _)| *priority).min()?;
    let overdue = groups.iter().filter(|(priority, group)| {
        group.passed_over >= PRIORITY_RATIO.pow((priority - best).into())
    });
    let selected = overdue.map(|(priority, _)| *priority).max().unwrap_or(best);
    groups.retain_mut(|(priority, group)| {
        if *priority > selected {
            group.passed_over += 1;
        } else if *priority == selected {
            group.passed_over = 0;
        }
        *priority == selected
    });
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str) -> Arc<ReadyKey> {
        Arc::new(ReadyKey::new(WorkClass::new(name, "")))
    }

    /// Adds `count` items that are younger than all others. Each item consists of its priority and its fairness key.
    fn fill(
        queue: &mut ReadyQueue<(u8, &'static str)>,
        name: &str,
        item: (u8, &'static str),
        count: usize,
    ) {
        let (priority, fairness_key) = (item.0, Some(item.1.into()));
        let class = WorkClass { priority, fairness_key, ..WorkClass::new(name, "") };
        let key = Arc::new(ReadyKey::new(class));
        for _ in 0..count {
            queue.push(key.clone(), (WallTime(queue.last_turn as i64), queue.len() as u64), item);
        }
    }

    fn take<K>(queue: &mut ReadyQueue<K>, count: usize) -> Vec<K> {
        (0..count).filter_map(|_| queue.pop(|_| true)).collect()
    }

    #[test]
    fn a_better_priority_overtakes_older_items_but_does_not_starve_them() {
        let mut queue = ReadyQueue::default();
        fill(&mut queue, "a", (3, ""), 4);
        fill(&mut queue, "b", (2, ""), 9);
        let order: Vec<_> = take(&mut queue, 13).into_iter().map(|item| item.0).collect();
        assert_eq!(order, [2, 2, 2, 2, 3, 2, 2, 2, 2, 3, 2, 3, 3]);
    }

    #[test]
    fn each_of_five_waiting_priorities_gets_less_than_the_one_before() {
        let mut queue = ReadyQueue::default();
        (1..=5).rev().for_each(|priority| fill(&mut queue, "a", (priority, ""), 1000));
        let sent = take(&mut queue, 1000);
        let counts = [1, 2, 3, 4, 5].map(|it| sent.iter().filter(|item| item.0 == it).count());
        assert!(counts.is_sorted_by(|better, worse| *better > 2 * worse), "{counts:?}");
        assert_eq!(counts[4], 3, "one in 257 items has the last priority");
    }

    #[test]
    fn a_tenant_with_many_items_delays_another_tenant_by_one_item() {
        for name in ["a", "b"] {
            let mut queue = ReadyQueue::default();
            fill(&mut queue, "a", (3, "large"), 100_000);
            take(&mut queue, 10);
            fill(&mut queue, name, (3, "small"), 1);
            assert_eq!(take(&mut queue, 3), [(3, "large"), (3, "small"), (3, "large")]);
        }
    }

    #[test]
    fn a_tenant_gets_no_larger_share_for_more_names() {
        let mut queue = ReadyQueue::default();
        ["a", "b", "c"].into_iter().for_each(|name| fill(&mut queue, name, (3, "wide"), 50));
        fill(&mut queue, "a", (3, "narrow"), 50);
        assert_eq!(take(&mut queue, 60).iter().filter(|item| item.1 == "narrow").count(), 30);
    }

    #[test]
    fn workers_for_another_name_do_not_change_the_order() {
        let mut queue = ReadyQueue::default();
        for name in ["a", "b"] {
            ["x", "y"].into_iter().for_each(|tenant| fill(&mut queue, name, (3, tenant), 9));
        }
        let mut next = |name| queue.pop(|key| key.class.name == name).unwrap().1;
        assert_eq!(["a", "b", "a", "b", "a"].map(&mut next), ["x", "x", "y", "y", "x"]);
    }

    #[test]
    fn the_oldest_accepted_item_comes_first() {
        let mut queue = ReadyQueue::default();
        for (age, name) in [(3, "a"), (1, "b"), (2, "a"), (0, "c")] {
            queue.push(key(name), (WallTime(age), 0), age);
        }
        let mut pop = |names: &[&str]| queue.pop(|key| names.contains(&key.class.name.as_str()));
        assert_eq!(pop(&["a"]), Some(2));
        assert_eq!(pop(&["a", "b"]), Some(1));
        assert_eq!(pop(&["b"]), None);
        assert_eq!(pop(&["a", "b", "c"]), Some(0));
        assert_eq!(queue.len(), 1);
    }

    #[test]
    fn removing_all_items_of_a_group_removes_the_group() {
        let mut queue = ReadyQueue::default();
        queue.push(key("a"), (WallTime(1), 0), "one");
        queue.push(key("a"), (WallTime(2), 0), "two");
        queue.remove(&key("a"), (WallTime(1), 0));
        queue.remove(&key("a"), (WallTime(7), 0));
        assert_eq!(queue.pop(|_| true), Some("two"));
        assert_eq!((queue.len(), queue.groups.len()), (0, 0));
    }

    #[test]
    fn items_of_a_group_share_one_key() {
        let mut queue = ReadyQueue::default();
        let first = queue.push(key("a"), (WallTime(1), 0), "one");
        let second = queue.push(key("a"), (WallTime(2), 0), "two");
        assert!(Arc::ptr_eq(&first, &second));
    }
}
