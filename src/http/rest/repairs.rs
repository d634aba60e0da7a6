//! Operations that repair orchestrations.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use durahub_api::actions::{ActionRequest, FamilyOptions, ResetOptions};
use durahub_api::changes::{
    ControlStep, RepairInstance, ResendActivities, ResentActivities, WaiveHandler, WaivedHandler,
};
use durahub_api::model::{
    ChangedStep, ExecutionInfo, Items, RepairOptions, RepairPreview, StepRequest,
};
use utoipa_axum::routes;

use super::request::ApiRequest;
use super::{Answer, Problem, Routes};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(plan_repair, repair_orchestration))
        .routes(routes!(preview_repair))
        .routes(routes!(reset_orchestration))
        .routes(routes!(waive_handler))
        .routes(routes!(control_step))
        .routes(routes!(resend_activities))
        .routes(routes!(list_executions))
}

/// Shows what the repair of an orchestration and its descendants would do.
///
/// The request changes nothing.
#[utoipa::path(get, path = "/hubs/{hub}/orchestrations/{id}/repair", tag = "Orchestrations",
    params(("startOver", Query), ("repeatFailed", Query), ("shiftTimers", Query)),
    responses((status = 200, body = RepairPreview)))]
async fn plan_repair(request: ApiRequest) -> Answer<RepairPreview> {
    let options = FamilyOptions {
        start_over: request.switch("startOver")?,
        repeat_failed: request.switch("repeatFailed")?,
        shift_timers: request.switch("shiftTimers")?,
        ..Default::default()
    };
    let hub = request.hub().await?;
    Ok(Json(Box::pin(hub.plan_repair(&request.id(), &options)).await?))
}

/// Does the next safe thing for an orchestration and its failed descendants, and says what is left.
///
/// The request makes one pass. While the answer has `isWaiting`, handlers must finish first, so repeat the request with its `attempt`.
#[utoipa::path(post, path = "/hubs/{hub}/orchestrations/{id}/repair", tag = "Orchestrations",
    request_body = FamilyOptions, responses((status = 200, body = RepairPreview)))]
async fn repair_orchestration(request: ApiRequest) -> Answer<RepairPreview> {
    Ok(Json(request.apply(RepairInstance { id: request.id(), options: request.json()? }).await?))
}

/// Shows what a rewind or a reset would do.
///
/// With `to` or `toEnd`, the preview is that of a reset. The request changes nothing.
#[utoipa::path(get, path = "/hubs/{hub}/orchestrations/{id}/preview", tag = "Orchestrations",
    params(("to", Query), ("toEnd", Query), ("repeatFailed", Query), ("shiftTimers", Query), ("dropEvents", Query), ("undoAnyway", Query)),
    responses((status = 200, body = RepairPreview)))]
async fn preview_repair(request: ApiRequest) -> Answer<RepairPreview> {
    let options = RepairOptions {
        repeat_failed: request.switch("repeatFailed")?,
        shift_timers: request.switch("shiftTimers")?,
        drop_events: request.query.list("dropEvents"),
        undo_anyway: request.switch("undoAnyway")?,
        to_end: request.switch("toEnd")?,
    };
    Ok(Json(
        request.hub().await?.preview(&request.id(), request.query.optional("to"), &options).await?,
    ))
}

/// Continues an orchestration from just before a step.
///
/// Later steps run again, even if they have completed. Read the preview first.
#[utoipa::path(post, path = "/hubs/{hub}/orchestrations/{id}/reset", tag = "Orchestrations",
    params(("dryRun", Query)), request_body = ResetOptions,
    responses((status = 204), (status = 200, body = RepairPreview, description = "A dry run.")))]
async fn reset_orchestration(request: ApiRequest) -> Result<Response, Problem> {
    let options: ResetOptions = request.json()?;
    if !request.is_dry_run()? {
        return Ok(request.act(ActionRequest::Reset(options)).await?.into_response());
    }
    let (hub, id) = (request.hub().await?, request.id());
    Ok(Json(hub.preview(&id, Some(&options.to), &options.repair_options()).await?).into_response())
}

/// Says that a person has settled what a failed or terminated handler has left undone.
///
/// The id is that of the handler, or of its instance. Afterwards this instance can be restarted or reset, and no repair runs the
/// handler again. The request is safe to repeat.
#[utoipa::path(post, path = "/hubs/{hub}/orchestrations/{id}/waive", tag = "Orchestrations",
    params(("result", Query)), responses((status = 204), (status = 200, body = WaivedHandler)))]
async fn waive_handler(request: ApiRequest) -> Result<Response, Problem> {
    request.apply_with_optional_answer(StatusCode::OK, WaiveHandler { id: request.id() }).await
}

/// Sends an open activity again, completes it or fails it, or fires a timer.
///
/// For an activity that waits for a retry of its code, `complete` and `fail` apply to the next attempt. `complete` for the failed step of a failed
/// orchestration also rewinds the orchestration. Instead of its number, the path can have the name of the only such step.
#[utoipa::path(post, path = "/hubs/{hub}/orchestrations/{id}/steps/{step}/control", tag = "Orchestrations",
    params(("result", Query)), request_body = StepRequest,
    responses((status = 204), (status = 200, body = RepairPreview, description = "A dry run."), (status = 201, body = ChangedStep)))]
async fn control_step(request: ApiRequest) -> Result<Response, Problem> {
    let (id, step) = (request.id(), request.path.get("step").to_owned());
    let body: StepRequest = request.json()?;
    if body.dry_run {
        let hub = request.hub().await?;
        return Ok(Json(Box::pin(hub.preview_step(&id, &step, &body)).await?).into_response());
    }
    // The status 200 belongs to the dry run.
    request
        .apply_with_optional_answer(StatusCode::CREATED, ControlStep { id, step, request: body })
        .await
}

/// Begins the next attempt of each activity with this name that the server retries, and that is in backoff.
///
/// Limits still apply.
#[utoipa::path(post, path = "/hubs/{hub}/activities/{name}/resend", tag = "Orchestrations",
    responses((status = 200, body = ResentActivities)))]
async fn resend_activities(request: ApiRequest) -> Answer<ResentActivities> {
    let resend = ResendActivities { name: request.path.get("name").to_owned() };
    Ok(Json(request.apply(resend).await?))
}

/// Lists the earlier executions whose histories are stored, and then the current one.
#[utoipa::path(get, path = "/hubs/{hub}/orchestrations/{id}/executions", tag = "Orchestrations",
    responses((status = 200, body = Items<ExecutionInfo>)))]
async fn list_executions(request: ApiRequest) -> Answer<Items<ExecutionInfo>> {
    Ok(Json(request.hub().await?.executions(&request.id()).await?.into()))
}
