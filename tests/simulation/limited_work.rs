//! A limit and a schedule that exist during the faults (S17).

use std::time::Duration;

use durahub_proto::wire;
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::checks::{LIMIT, exchange_versions, wait_until_stable};
use crate::live_worker::in_own_hub;
use crate::load::Load;
use harness::history_checker::calls::{Client, within};
use harness::rest::{forward, message};
use serde_json::{Value, json};

const SCHEDULE: &str = "/api/v1/hubs/own/server-schedules/tick";

/// Repeats a call on changing nodes until it succeeds.
async fn repeat<T, E>(mut call: impl AsyncFnMut() -> Result<T, E>) -> T {
    loop {
        match call().await {
            Ok(answer) => return answer,
            Err(_) => sleep(Duration::from_millis(200)).await,
        }
    }
}

/// Sends a request of the REST API to any node.
async fn send(load: &Load, route: &str, body: Value) -> Result<Value, Status> {
    forward(load.any_channel(), within(10, message(route, body))).await
}

/// Limits the activities of the load, and creates a schedule with one run per second.
pub(crate) async fn begin(load: &Load) {
    let limit = json!({ "concurrent": 4, "graceMilliseconds": 500 });
    let limit = message("PUT /limits/activity/*", limit);
    repeat(async || forward(load.any_channel(), within(2, limit.clone())).await).await;
    let settings = json!({ "everySeconds": [1], "overlap": "allow", "orchestration": "Tick" });
    repeat(async || {
        // A repeated call must not replace the schedule, because a replacement can skip a planned time.
        let _ = send(load, &format!("PUT {SCHEDULE}?revision=0"), settings.clone()).await;
        send(load, &format!("GET {SCHEDULE}"), Value::Null).await
    })
    .await;
}

fn nanoseconds(time: &Value) -> i64 {
    let time: prost_types::Timestamp = time.as_str().unwrap().parse().unwrap();
    time.seconds * 1_000_000_000 + i64::from(time.nanos)
}

/// Checks that no permit is left, and that each planned time has exactly one run.
pub(crate) async fn check(load: &Load) -> Result<(), String> {
    wait_until_stable().await?;
    exchange_versions().await;
    let read = async || send(load, &format!("GET {SCHEDULE}"), Value::Null).await.map_err(drop);
    let has_runs = repeat(async || {
        read().await?["runs"].get(0).ok_or(())?;
        send(load, &format!("POST {SCHEDULE}/pause"), Value::Null).await.map_err(drop)?;
        read().await
    });
    let failure = "the schedule has no run, or cannot be paused";
    let schedule = timeout(LIMIT, has_runs).await.map_err(|_| failure)?;
    // The planned times are the full seconds after the creation, which can itself fall on a full second.
    let period =
        nanoseconds(&schedule["runs"][0]["plannedAt"]) - nanoseconds(&schedule["createdAt"]);
    let planned = (period as u64).div_ceil(1_000_000_000);
    if ["skipped", "missed", "existing"].iter().any(|omitted| schedule[omitted] != 0) {
        return Err(format!(
            "the schedule has not started one run for each of {planned} times: {schedule:?}"
        ));
    }
    let query = wire::InstanceQuery { max_instance_count: 1000, ..Default::default() };
    let is_settled = repeat(async || {
        let request = in_own_hub(wire::QueryInstancesRequest { query: Some(query.clone()) });
        let runs = Client::new(load.any_channel()).query_instances(request).await.map_err(drop)?;
        let limits = send(load, "GET /limits", Value::Null).await.map_err(drop)?;
        let permits = limits["items"][0]["running"].as_u64().ok_or(())?;
        let found = (runs.into_inner().orchestration_state.len() as u64, permits);
        tracing::info!(?found, planned, "runs and permits");
        (found == (planned, 0)).then_some(()).ok_or(())
    });
    let failure = format!("a permit remains (S17), or the schedule has not {planned} instances");
    timeout(LIMIT, is_settled).await.map_err(|_| failure)
}
