//! A limit and a schedule that exist during the faults (S17).

use std::time::Duration;

use durahub_proto::own::schedule_service_client::ScheduleServiceClient;
use durahub_proto::own::task_hub_service_client::TaskHubServiceClient;
use durahub_proto::{own, wire};
use tokio::time::{sleep, timeout};

use crate::checks::{LIMIT, exchange_versions, wait_until_stable};
use crate::live_worker::in_own_hub;
use crate::load::Load;
use harness::history_checker::calls::{Client, within};

const SCHEDULE: &str = "tick";

/// Repeats a call on changing nodes until it succeeds.
async fn repeat<T, E>(mut call: impl AsyncFnMut() -> Result<T, E>) -> T {
    loop {
        match call().await {
            Ok(answer) => return answer,
            Err(_) => sleep(Duration::from_millis(200)).await,
        }
    }
}

/// Limits the activities of the load, and creates a schedule with one run per second.
pub(crate) async fn begin(load: &Load) {
    let limit = own::Limit {
        kind: own::WorkKind::Activity.into(),
        name: "*".into(),
        concurrent: Some(4),
        grace_milliseconds: Some(500),
        ..Default::default()
    };
    let hubs = || TaskHubServiceClient::new(load.any_channel());
    repeat(async || hubs().set_limit(within(2, limit.clone())).await).await;
    let spec = own::ScheduleSpec {
        every_seconds: vec![1],
        overlap: own::Overlap::Allow.into(),
        orchestration: "Tick".into(),
        ..Default::default()
    };
    let request =
        own::PutScheduleRequest { name: SCHEDULE.into(), spec: Some(spec), ..Default::default() };
    let schedules = || ScheduleServiceClient::new(load.any_channel());
    // A repeated call must not replace the schedule, because a replacement can skip a planned time.
    let request = own::PutScheduleRequest { revision: Some(0), ..request };
    repeat(async || {
        let _ = schedules().put_schedule(in_own_hub(request.clone())).await;
        schedules().get_schedule(in_own_hub(own::ScheduleName { name: SCHEDULE.into() })).await
    })
    .await;
}

/// Checks that no permit is left, and that each planned time has exactly one run.
pub(crate) async fn check(load: &Load) -> Result<(), String> {
    wait_until_stable().await?;
    exchange_versions().await;
    let mut schedules = ScheduleServiceClient::new(load.any_channel());
    let name = || in_own_hub(own::ScheduleName { name: SCHEDULE.into() });
    let has_runs = repeat(async || {
        let schedule = schedules.get_schedule(name()).await.map_err(drop)?.into_inner();
        schedule.runs.first().map(drop).ok_or(())?;
        schedules.pause_schedule(name()).await.map_err(drop)
    });
    let failure = "the schedule has no run, or cannot be paused";
    let schedule = timeout(LIMIT, has_runs).await.map_err(|_| failure)?.into_inner();
    let last = &schedule.runs[0];
    // The planned times are the full seconds after the creation, which can itself fall on a full second.
    let planned = ((last.planned - schedule.created) as u64).div_ceil(1_000_000_000);
    if last.number != planned || schedule.omitted.is_some_and(|it| it != Default::default()) {
        return Err(format!(
            "the schedule has not started one run for each of {planned} times: {schedule:?}"
        ));
    }
    let query = wire::InstanceQuery { max_instance_count: 1000, ..Default::default() };
    let is_settled = repeat(async || {
        let request = in_own_hub(wire::QueryInstancesRequest { query: Some(query.clone()) });
        let runs = Client::new(load.any_channel()).query_instances(request).await.map_err(drop)?;
        let mut hubs = TaskHubServiceClient::new(load.any_channel());
        let limits = hubs.list_limits(within(2, own::ListLimitsRequest {})).await.map_err(drop)?;
        let found = (
            runs.into_inner().orchestration_state.len() as u64,
            limits.into_inner().limits[0].running,
        );
        tracing::info!(?found, planned, "runs and permits");
        (found == (planned, 0)).then_some(()).ok_or(())
    });
    let failure = format!("a permit remains (S17), or the schedule has not {planned} instances");
    timeout(LIMIT, is_settled).await.map_err(|_| failure)
}
