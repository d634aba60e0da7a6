//! Operations on the schedules that the server runs. The path `/schedules` belongs to the schedules of the SDKs.

use axum::Json;
use axum::http::StatusCode;
use durahub_api::changes::ChangeSchedule;
use durahub_api::model::{
    AddedRuns, BackfillRequest, Items, Overlap, ScheduleSettings, ServerSchedule,
    ServerScheduleChange,
};
use serde::Deserialize;
use utoipa::ToSchema;
use utoipa_axum::routes;

use super::request::ApiRequest;
use super::{Answer, Problem, Routes};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_server_schedules))
        .routes(routes!(get_server_schedule, put_server_schedule, delete_server_schedule))
        .routes(routes!(pause_server_schedule))
        .routes(routes!(resume_server_schedule))
        .routes(routes!(trigger_server_schedule))
        .routes(routes!(backfill_server_schedule))
}

/// A request for one run now.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct TriggerRequest {
    overlap: Option<Overlap>,
}

fn change(request: &ApiRequest, change: ServerScheduleChange) -> ChangeSchedule {
    ChangeSchedule { name: request.path.get("schedule").to_owned(), change }
}

/// Lists the schedules that the server runs, in the order of their names.
#[utoipa::path(get, path = "/hubs/{hub}/server-schedules", tag = "Schedules",
    params(("limit", Query), ("page", Query)), responses((status = 200, body = Items<ServerSchedule>)))]
async fn list_server_schedules(request: ApiRequest) -> Answer<Items<ServerSchedule>> {
    Ok(Json(
        request.hub().await?.server_schedules(request.query.get("page"), request.limit()?).await?,
    ))
}

/// Returns a schedule with its next five times and its last ten runs.
#[utoipa::path(get, path = "/hubs/{hub}/server-schedules/{schedule}", tag = "Schedules",
    responses((status = 200, body = ServerSchedule)))]
async fn get_server_schedule(request: ApiRequest) -> Answer<ServerSchedule> {
    Ok(Json(request.hub().await?.server_schedule(request.path.get("schedule")).await?))
}

/// Creates a schedule, or replaces all its settings.
#[utoipa::path(put, path = "/hubs/{hub}/server-schedules/{schedule}", tag = "Schedules",
    params(("onlyIfMissing", Query), ("revision", Query), ("paused", Query)),
    request_body = ScheduleSettings, responses((status = 204)))]
async fn put_server_schedule(request: ApiRequest) -> Result<StatusCode, Problem> {
    request.require_value("revision")?;
    let revision =
        request.query.has("revision").then(|| request.query.number("revision")).transpose()?;
    let revision = request.switch("onlyIfMissing")?.then_some(0).or(revision);
    let put = ServerScheduleChange::Put {
        settings: request.json()?,
        revision,
        is_paused: request.switch("paused")?,
    };
    request.apply_without_answer(change(&request, put)).await
}

/// Deletes a schedule. Its orchestrations remain.
#[utoipa::path(delete, path = "/hubs/{hub}/server-schedules/{schedule}", tag = "Schedules", responses((status = 204)))]
async fn delete_server_schedule(request: ApiRequest) -> Result<StatusCode, Problem> {
    request.apply_without_answer(change(&request, ServerScheduleChange::Delete)).await
}

/// Stops the planned runs of a schedule, and drops the runs that wait.
#[utoipa::path(post, path = "/hubs/{hub}/server-schedules/{schedule}/pause", tag = "Schedules",
    responses((status = 204)))]
async fn pause_server_schedule(request: ApiRequest) -> Result<StatusCode, Problem> {
    request.apply_without_answer(change(&request, ServerScheduleChange::Pause)).await
}

/// Continues a schedule with its next planned time.
#[utoipa::path(post, path = "/hubs/{hub}/server-schedules/{schedule}/resume", tag = "Schedules",
    responses((status = 204)))]
async fn resume_server_schedule(request: ApiRequest) -> Result<StatusCode, Problem> {
    request.apply_without_answer(change(&request, ServerScheduleChange::Resume)).await
}

/// Adds one run to a schedule now.
#[utoipa::path(post, path = "/hubs/{hub}/server-schedules/{schedule}/trigger", tag = "Schedules",
    request_body = TriggerRequest, responses((status = 200, body = AddedRuns)))]
async fn trigger_server_schedule(request: ApiRequest) -> Answer<AddedRuns> {
    let TriggerRequest { overlap } = request.json()?;
    Ok(Json(request.apply(change(&request, ServerScheduleChange::Trigger(overlap))).await?))
}

/// Adds a run for each planned time of a past period, at most 1,000.
///
/// A time whose orchestration exists does not run again.
#[utoipa::path(post, path = "/hubs/{hub}/server-schedules/{schedule}/backfill", tag = "Schedules",
    request_body = BackfillRequest, responses((status = 200, body = AddedRuns)))]
async fn backfill_server_schedule(request: ApiRequest) -> Answer<AddedRuns> {
    let backfill = ServerScheduleChange::Backfill(request.json()?);
    Ok(Json(request.apply(change(&request, backfill)).await?))
}
