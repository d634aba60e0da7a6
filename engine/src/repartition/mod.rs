//! Converts the rows of a backup into the rows of a cluster with another number of partitions, or with fewer task hubs.
//!
//! The caller follows these steps:
//!
//! 1. It passes the rows of the metadata group to [`Repartition::convert`], and calls [`Repartition::check_hubs`].
//! 2. It passes the rows of all partitions, in any order.
//! 3. It calls [`Repartition::finish`] for the rows that depend on several old partitions.
//! 4. When it has stored all rows, it calls [`Repartition::deliver_next`] for each new partition until the result is `None`.
//!
//! Each node does this alone, so the result depends only on the rows and on the [`Layout`]. The memory grows with the
//! task hubs and their jobs, and not with the instances.
//!
//! - [`rules`]: one rule for each table;
//! - [`jobs`]: the progress of jobs;
//! - [`messages`]: the messages that were on their way.

mod jobs;
mod messages;
mod rules;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use self::jobs::MergedJob;
use crate::decide::{expiry_timer, request_ids_timer};
use crate::state::keys::{Table, Value, WriteKey};
use crate::state::tables::{CHILD_INDEX, DUE_TIMERS, HELD_COUNTS, KEY_USAGE, TERM_INDEX, TIMERS};
use crate::state::{ChildIndex, HubId, InstanceKey, KeyUsage, Position, TermIndex};

/// Version of the rules. Raise it when the same backup gives other rows, so that nodes of two versions form no cluster.
pub const RULES_VERSION: u32 = 2;

/// Number of the group that stores the task hubs. The partitions begin at 1.
const METADATA: u32 = 0;

/// Returns the partition of an instance, from 1 on. The arguments are its task hub, its id, and the number of partitions.
pub type Placement = fn(HubId, &str, u32) -> u32;

/// Describes the old and the new cluster.
#[derive(Clone, Debug)]
pub struct Layout {
    /// Number of partitions in the backup.
    pub old_partitions: u32,
    /// Number of partitions in the new cluster.
    pub new_partitions: u32,
    /// Names of the task hubs that the new cluster gets. Empty means all.
    pub only_hubs: BTreeSet<String>,
    /// Assigns instances to partitions in both clusters.
    pub placement: Placement,
}

/// A row, and the group that stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// 0 for the metadata group, otherwise the number of a partition.
    pub group: u32,
    /// Key of the row.
    pub key: Vec<u8>,
    /// Value of the row.
    pub value: Bytes,
}

/// Reason why a backup cannot be converted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RepartitionError {
    /// The backup lacks a requested task hub.
    #[error("the backup contains no task hub {name}; its task hubs are: {}", known.join(", "))]
    NoSuchHub {
        /// The requested name.
        name: String,
        /// Names of the task hubs in the backup.
        known: Vec<String>,
    },
    /// A row is invalid, or belongs to an unknown table.
    #[error(
        "partition {group} of the backup has a row that this version cannot move, in table {table}; use a newer version"
    )]
    UnknownRow {
        /// The group that has stored the row.
        group: u32,
        /// First byte of the key.
        table: u8,
    },
}

/// A running conversion.
pub struct Repartition {
    layout: Layout,
    /// Names of all task hubs in the backup.
    hub_names: Vec<String>,
    /// The task hubs that the new cluster gets. The rows of deleted task hubs are left out.
    hubs: BTreeSet<HubId>,
    /// New rows that the caller has not received yet.
    converted: Vec<Row>,
    /// By task hub and number.
    jobs: BTreeMap<(HubId, u32), MergedJob>,
    /// Numbers of held orchestrations, by new partition and task hub.
    held: BTreeMap<(u32, HubId), u64>,
    /// The periods that have request ids, each with its new partition and its task hub.
    request_periods: BTreeSet<(u32, HubId, u32)>,
    /// The idempotency keys and their first expiry, by new partition and task hub.
    keys: BTreeMap<(u32, HubId), (KeyUsage, Option<i64>)>,
    /// The old partitions with orchestrations, and those whose index of children or search index is complete.
    with_instances: BTreeSet<u32>,
    with_child_index: BTreeSet<u32>,
    with_term_index: BTreeSet<u32>,
    /// The last applied message, by old sending and old receiving partition.
    delivered: BTreeMap<(u32, u32), Position>,
    /// The key at which [`Repartition::deliver_next`] continues, by new partition.
    next_messages: BTreeMap<u32, (u32, Position)>,
}

impl Repartition {
    /// Begins a conversion.
    pub fn new(layout: Layout) -> Repartition {
        Repartition {
            layout,
            hub_names: Vec::new(),
            hubs: BTreeSet::new(),
            converted: Vec::new(),
            jobs: BTreeMap::new(),
            held: BTreeMap::new(),
            request_periods: BTreeSet::new(),
            keys: BTreeMap::new(),
            with_instances: BTreeSet::new(),
            with_child_index: BTreeSet::new(),
            with_term_index: BTreeSet::new(),
            delivered: BTreeMap::new(),
            next_messages: BTreeMap::new(),
        }
    }

    /// Returns the new rows for an old row. No key is returned twice for a group.
    ///
    /// # Errors
    /// If the row is invalid.
    pub fn convert(&mut self, row: Row) -> Result<impl Iterator<Item = Row>, RepartitionError> {
        let (group, table) = (row.group, row.key.first().copied().unwrap_or_default());
        let converted = rules::rule_for(&row.key).and_then(|rule| rule(self, row));
        converted.ok_or(RepartitionError::UnknownRow { group, table })?;
        Ok(self.converted.drain(..))
    }

    /// Checks that the metadata group has contained each requested task hub.
    ///
    /// # Errors
    /// If a task hub is missing.
    pub fn check_hubs(&self) -> Result<(), RepartitionError> {
        match self.layout.only_hubs.iter().find(|name| !self.hub_names.contains(name)) {
            Some(name) => {
                let (name, known) = (name.clone(), self.hub_names.clone());
                Err(RepartitionError::NoSuchHub { name, known })
            }
            None => Ok(()),
        }
    }

    /// Returns the last new rows.
    pub fn finish(&mut self) -> Vec<Row> {
        self.finish_jobs();
        for ((partition, hub), count) in std::mem::take(&mut self.held) {
            self.put(partition, &HELD_COUNTS, hub, &count);
        }
        let periods = std::mem::take(&mut self.request_periods).into_iter();
        let mut timers: Vec<_> = periods
            .map(|(partition, hub, period)| (partition, request_ids_timer(hub, period)))
            .collect();
        for ((partition, hub), (usage, first_expiry)) in std::mem::take(&mut self.keys) {
            self.put(partition, &KEY_USAGE, hub, &usage);
            timers.extend(first_expiry.map(|time| (partition, expiry_timer(hub, time))));
        }
        for (partition, (item, timer)) in timers {
            self.put(partition, &TIMERS, &item, &timer);
            self.put(partition, &DUE_TIMERS, (timer.due, &item), &());
        }
        // If an old partition had not finished its index, the new leaders scan all instances again.
        let through =
            |complete| (!self.with_instances.is_subset(complete)).then(InstanceKey::default);
        let partitions = self.layout.new_partitions;
        let children = ChildIndex { through: through(&self.with_child_index), partitions };
        let terms = TermIndex { through: through(&self.with_term_index), scanned: 0 };
        for partition in self.new_partitions() {
            self.put(partition, &CHILD_INDEX, (), &children);
            self.put(partition, &TERM_INDEX, (), &terms);
        }
        std::mem::take(&mut self.converted)
    }

    fn new_partitions(&self) -> std::ops::RangeInclusive<u32> {
        1..=self.layout.new_partitions
    }

    fn old_partition_of(&self, at: &InstanceKey) -> u32 {
        (self.layout.placement)(at.hub, &at.instance, self.layout.old_partitions)
    }

    /// Returns `None` if the new cluster does not get the task hub.
    fn new_partition_of(&self, at: &InstanceKey) -> Option<u32> {
        let Layout { placement, new_partitions, .. } = self.layout;
        self.hubs.contains(&at.hub).then(|| placement(at.hub, &at.instance, new_partitions))
    }

    fn put<K, V: Value>(&mut self, group: u32, table: &Table<K, V>, key: impl WriteKey, value: &V) {
        self.converted.push(Row { group, key: table.key(key), value: value.to_row() });
    }
}
