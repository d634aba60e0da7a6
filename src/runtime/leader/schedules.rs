//! Advances the schedules of a partition when they are due. The task keeps no state, so a new leader just continues.

use std::sync::Arc;
use std::time::Duration;

use durahub_engine::state::ScheduleRecord;
use durahub_engine::{Command, InstanceKey, InstanceSizes, calendar, read};
use futures::future::join_all;
use tokio::sync::Notify;

use crate::dispatch::dispatcher::Dispatcher;
use crate::partition::state_machine::{EngineView, Partition, VersionGate as _};

/// Maximum number of schedules that advance, or are read, at the same time.
const BATCH: usize = 64;
/// Pause after an error.
const PAUSE: Duration = Duration::from_millis(500);

/// Advances schedules until the future is dropped. `changed` is notified when a schedule has changed.
pub(crate) async fn run(dispatcher: Arc<Dispatcher>, partition: Partition, changed: Arc<Notify>) {
    tokio::join!(
        advance_when_due(&dispatcher, &partition, &changed),
        find_gaps(&dispatcher, &partition),
    );
}

/// Tells the metrics of the long gaps that have begun under earlier leaders.
async fn find_gaps(dispatcher: &Dispatcher, partition: &Partition) {
    let mut after = None;
    loop {
        let schedules = partition
            .read_stale(|rows| read::schedules_after(&EngineView(rows), after.take(), BATCH));
        let Some((last, _)) = schedules.last() else { return };
        after = Some(last.clone());
        let may_have_gap = |it: &ScheduleRecord| it.long_gap.is_some() || !it.waiting.is_empty();
        for (at, _) in schedules.into_iter().filter(|(_, record)| may_have_gap(record)) {
            dispatcher.metrics.gaps.add(at);
        }
        tokio::task::yield_now().await;
    }
}

async fn advance_when_due(dispatcher: &Dispatcher, partition: &Partition, changed: &Notify) {
    loop {
        let due = partition.read_stale(|rows| read::next_schedule_due(&EngineView(rows)));
        tokio::select! {
            biased;
            () = dispatcher.clock.sleep_until(due.unwrap_or_default()), if due.is_some() => {}
            () = changed.notified() => continue,
        }
        dispatcher.wait_until_resumed().await;
        let now = dispatcher.clock.now();
        let due = partition.read_stale(|rows| read::due_schedules(&EngineView(rows), now, BATCH));
        let steps = due.into_iter().map(|(at, record)| advance(dispatcher, partition, at, record));
        if join_all(steps).await.contains(&false) {
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Returns false after an error.
async fn advance(
    dispatcher: &Dispatcher,
    partition: &Partition,
    at: InstanceKey,
    record: ScheduleRecord,
) -> bool {
    let (hub, schedule) = (|| dispatcher.metrics.hub_name(at.hub), &at.instance);
    let command = match calendar::advance(at.clone(), &record, dispatcher.clock.now()) {
        Ok(command) => command,
        Err(reason) => {
            tracing::warn!(hub = %hub(), partition = %partition.id(), schedule, reason, "this version cannot read the schedule; update the schedule");
            return false;
        }
    };
    let command = partition.encode(Command::AdvanceSchedule(command), &InstanceSizes::DEFAULT);
    let result = partition.propose_as_leader(command).await;
    if let Err(error) = &result {
        // If the partition has lost its quorum, `node/readiness.rs` reports that.
        tracing::debug!(hub = %hub(), partition = %partition.id(), schedule, %error, "cannot advance the schedule now; the leader will try again");
    }
    result.is_ok()
}
