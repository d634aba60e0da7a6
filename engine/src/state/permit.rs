//! Stored records of limits and permits. Only the metadata group stores them.
//!
//! A limit has one counter for each value of its tag. A permit lets one piece of work run, and is counted in one counter
//! of each limit that applies to this work.

use std::time::Duration;

use durahub_proto::own::{self, WorkKind};

use super::NamePattern;
use super::keys::WriteKey;
use super::long_keys::counted_value;

/// Maximum number of limits of a task hub.
pub const LIMITS_MAX: usize = 100;

/// All limits of a task hub.
#[derive(Clone, PartialEq, prost::Message)]
pub struct WorkLimits {
    /// Sequence number of the last command that has changed the limits.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// The limits, oldest first.
    #[prost(message, repeated, tag = "2")]
    pub limits: Vec<WorkLimit>,
}

impl WorkLimits {
    /// Returns the limits whose permits a name in lower case needs.
    pub fn matching<'a>(
        &'a self,
        kind: WorkKind,
        name: &'a str,
    ) -> impl Iterator<Item = &'a WorkLimit> {
        let of_kind = self.limits.iter().filter(move |it| it.settings.kind() == kind);
        of_kind.filter(move |it| {
            it.settings.needs_permits() && NamePattern(&it.settings.name).matches(name)
        })
    }

    /// Returns the lease of the most specific limit for an activity name in lower case.
    pub fn lease_of(&self, name: &str) -> Option<Duration> {
        self.setting_of(name, own::Limit::lease)
    }

    /// Returns a setting of the most specific limit that has it, for a name in lower case.
    pub fn setting_of<T>(&self, name: &str, setting: fn(&own::Limit) -> Option<T>) -> Option<T> {
        let rules =
            self.limits.iter().filter_map(|it| Some((&it.settings.name, setting(&it.settings)?)));
        NamePattern::choose(rules, name).map(|(_, value)| value)
    }

    /// Returns the limit of a counter. `None` if the limit was removed.
    pub fn of(&self, counter: &CounterKey) -> Option<&own::Limit> {
        self.limits.iter().find(|it| it.id == counter.limit).map(|it| &it.settings)
    }
}

/// One limit.
#[derive(Clone, PartialEq, prost::Message)]
pub struct WorkLimit {
    /// Sequence number of the command that has added the limit. The highest byte is its position in that command.
    /// New numbers keep the id, and so keep the counters.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The settings. Their name is in lower case.
    #[prost(message, required, tag = "2")]
    pub settings: own::Limit,
}

/// Identifies a counter in its task hub.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Message)]
pub struct CounterKey {
    /// Id of the limit.
    #[prost(uint64, tag = "1")]
    pub limit: u64,
    /// Value of the limit's tag. Empty if the limit has no tag, or if the work lacks the tag.
    #[prost(string, tag = "2")]
    pub value: String,
}

impl WriteKey for CounterKey {
    fn write(&self, key: &mut Vec<u8>) {
        (self.limit, &*counted_value(&self.value)).write(key);
    }
}

/// The use of a limit by the work with one value of the limit's tag.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct LimitCounter {
    /// Number of permits.
    #[prost(uint32, tag = "1")]
    pub(crate) running: u32,
    /// The rate allows the next start at this time, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "2")]
    pub(crate) next_start: i64,
    /// The partitions that get the next permits, in this order.
    #[prost(message, repeated, tag = "3")]
    pub(crate) waiters: Vec<PermitWaiter>,
    /// Time between two starts from which `next_start` was computed, in nanoseconds. 0 without a rate.
    #[prost(int64, tag = "4")]
    pub(crate) interval: i64,
}

/// A partition that waits for a permit.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct PermitWaiter {
    /// Number of the partition.
    #[prost(uint32, tag = "1")]
    pub(crate) partition: u32,
    /// Set when a permit is free for the partition. The partition loses its place at this time, in nanoseconds since the
    /// Unix epoch.
    #[prost(int64, optional, tag = "2")]
    pub(crate) deadline: Option<i64>,
    /// The partition's next work. A waiter without a rank keeps its place.
    #[prost(message, optional, tag = "3")]
    pub(crate) rank: Option<PermitRank>,
    /// How often work of a better priority has overtaken this waiter.
    #[prost(uint32, tag = "4")]
    pub(crate) passed_over: u32,
}

/// Describes the waiting work of a partition, so that a counter can order the partitions.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct PermitRank {
    /// The best priority.
    #[prost(uint32, tag = "1")]
    pub priority: u32,
    /// Hash of the name, the counters and the fairness key. Unset if the work of this priority differs in them.
    #[prost(fixed64, optional, tag = "2")]
    pub tenant: Option<u64>,
    /// Time at which the oldest item of `tenant` became ready, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "3")]
    pub since: i64,
}

impl PermitRank {
    /// Returns the rank of both works together. It is never worse than one of them.
    #[must_use]
    pub(crate) fn merge(self, other: PermitRank) -> PermitRank {
        if self.priority != other.priority {
            return if self.priority < other.priority { self } else { other };
        }
        let tenant = if self.tenant == other.tenant { self.tenant } else { None };
        PermitRank { tenant, since: self.since.min(other.since), ..self }
    }
}

/// Identifies the work that a permit belongs to: one run of an orchestration, one activity, or one entity batch.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PermitKey {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// Id of the instance.
    #[prost(string, tag = "2")]
    pub instance: String,
    /// Kind of the work.
    #[prost(enumeration = "WorkKind", tag = "3")]
    pub kind: i32,
    /// Creation time of an orchestration, generation of an activity, or version of an entity.
    #[prost(uint64, tag = "4")]
    pub generation: u64,
    /// Number of an activity, otherwise 0.
    #[prost(uint64, tag = "5")]
    pub number: u64,
}

impl WriteKey for PermitKey {
    fn write(&self, key: &mut Vec<u8>) {
        (self.hub, &self.instance, self.kind as u32).write(key);
        (self.generation, self.number).write(key);
    }
}

/// A permit. Work whose limits only have rates needs no record.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PermitRecord {
    /// The work.
    #[prost(message, required, tag = "1")]
    pub key: PermitKey,
    /// The counters that count this permit.
    #[prost(message, repeated, tag = "2")]
    pub counters: Vec<CounterKey>,
}
