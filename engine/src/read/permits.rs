//! Reads limits and permits. Only the metadata group stores them.

use std::collections::BTreeMap;

use crate::state::tables::{LIMIT_COUNTERS, PERMITS, WORK_LIMITS};
use crate::state::{PermitKey, PermitRecord, WorkLimits};
use crate::view::View;

/// Returns the limits of all task hubs that have limits, by the number of the task hub.
pub fn work_limits(view: &dyn View) -> BTreeMap<u32, WorkLimits> {
    WORK_LIMITS.with(()).rows(view).into_iter().collect()
}

/// Returns at most `count` permits of a partition that follow the permit `after`.
pub fn permits(
    view: &dyn View,
    partition: u32,
    after: Option<&PermitKey>,
    count: usize,
) -> Vec<PermitRecord> {
    PERMITS.with(partition).after(after.map(|key| (partition, key))).limit(count).values(view)
}

/// Returns the tag value and the number of permits for at most `count` counters of a limit that follow the value `after`.
pub fn running_counts(
    view: &dyn View,
    (hub, limit): (u32, u64),
    after: Option<&str>,
    count: usize,
) -> Vec<(String, u32)> {
    let rows = LIMIT_COUNTERS.with((hub, limit)).after(after.map(|value| (hub, limit, value)));
    let rows = rows.limit(count).rows(view).into_iter();
    rows.map(|((.., value), counter)| (value, counter.running)).collect()
}
