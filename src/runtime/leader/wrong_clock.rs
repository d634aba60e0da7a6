//! Notices that a clock was ahead, and repairs the plans that it has left.
//!
//! The time of a partition never goes back, so it shows how far the clock has gone. Timers need no repair, because they keep
//! their due times. But a schedule has passed times that have not come yet.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use durahub_base::telemetry::metrics as names;
use durahub_cluster::Error;
use durahub_engine::command::ReplanSchedule;
use durahub_engine::time::CLOCK_TOLERANCE;
use durahub_engine::{Command, InstanceSizes, calendar, read};
use futures::future::try_join_all;

use crate::dispatch::dispatcher::Dispatcher;
use crate::dispatch::reporting::hub_metrics::seconds;
use crate::partition::state_machine::{EngineView, Partition, VersionGate as _};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const SCHEDULES_AT_ONCE: usize = 64;
/// A clock that shows more than a day before the creation of a schedule is probably the wrong one, such as that of a machine
/// which has started in 1970. In nanoseconds.
const BEFORE_CREATION: i64 = 86_400_000_000_000;

/// Reports a clock that is behind.
pub async fn watch(dispatcher: Arc<Dispatcher>, metadata: Partition) {
    let Dispatcher { clock, partitions, .. } = &*dispatcher;
    let mut has_warned = false;
    loop {
        let times = partitions.all().iter().chain([&metadata]).filter_map(Partition::time);
        let (latest, now) = (times.max().unwrap_or(0), clock.now());
        let behind = latest.saturating_sub(now).max(0);
        metrics::gauge!(names::CLOCK_BEHIND).set(seconds(behind));
        if behind > CLOCK_TOLERANCE && !has_warned {
            tracing::warn!(
                behind_seconds = seconds(behind).round(),
                "the clock of this node is far behind the time of a partition: it is wrong now, or a clock was ahead \
                 earlier; see docs/alerts.md#durahubclockbehind"
            );
        }
        has_warned = behind > if has_warned { CLOCK_TOLERANCE / 2 } else { CLOCK_TOLERANCE };
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Lets the schedules of the partitions that this node leads continue at the right time. `skew` returns how far the clock of
/// this node is ahead of most other nodes.
pub async fn repair_schedules(dispatcher: Arc<Dispatcher>, skew: impl Fn() -> i64) {
    let (mut seen, mut repaired) = (BTreeMap::new(), BTreeMap::new());
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        for partition in dispatcher.partitions.all() {
            let is_ahead =
                |time: &i64| time.saturating_sub(dispatcher.clock.now()) > CLOCK_TOLERANCE;
            let state =
                dispatcher.terms.leading_term(partition).zip(partition.time().filter(is_ahead));
            // The node needs the time between two checks to compare its clock with the others.
            let is_stable = seen.insert(partition.id(), state) == Some(state);
            let is_needed =
                state.is_some() && is_stable && repaired.get(&partition.id()) != Some(&state);
            let may_repair = skew() > -CLOCK_TOLERANCE / 2;
            if is_needed && may_repair && replan(&dispatcher, partition).await.is_ok() {
                repaired.insert(partition.id(), state);
            }
        }
    }
}

async fn replan(dispatcher: &Dispatcher, partition: &Partition) -> Result<(), Error> {
    let mut after = None;
    loop {
        let mut schedules = partition.read_stale(|rows| {
            read::schedules_after(&EngineView(rows), after.take(), SCHEDULES_AT_ONCE)
        });
        let Some((last, _)) = schedules.last() else { return Ok(()) };
        after = Some(last.clone());
        let now = dispatcher.clock.now();
        schedules
            .retain(|(_, it)| it.created - now < BEFORE_CREATION && calendar::is_ahead(it, now));
        let commands = schedules.into_iter().map(|(at, _)| {
            tracing::info!(
                hub = %dispatcher.metrics.hub_name(at.hub),
                partition = %partition.id(),
                schedule = at.instance,
                "a clock was ahead, so the schedule is planned again"
            );
            let command = Command::ReplanSchedule(ReplanSchedule { at });
            partition.propose_as_leader(partition.encode(command, &InstanceSizes::DEFAULT))
        });
        try_join_all(commands).await?;
        tokio::task::yield_now().await;
    }
}
