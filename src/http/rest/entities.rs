//! Operations on entities, their locks, and schedules.

use std::time::Duration;

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use durahub_api::changes::{
    CallEntity, CallRequest, ChangeSdkSchedule, DeleteEntity, PurgeEntity, SignalEntity,
    SignalRequest,
};
use durahub_api::model::{
    DeletedEntity, Entity, EntityCall, EntityDetails, Items, Lock, Schedule, ScheduleChange,
};
use utoipa_axum::routes;

use super::request::ApiRequest;
use super::{Answer, Problem, Routes};

/// Time for which a call without the header `Prefer` waits. Many proxies end a request after a minute.
const CALL_WAIT: Duration = Duration::from_secs(30);

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_entities))
        .routes(routes!(get_entity, purge_entity))
        .routes(routes!(signal_entity))
        .routes(routes!(call_entity))
        .routes(routes!(get_entity_answer))
        .routes(routes!(list_locks))
        .routes(routes!(list_schedules))
        .routes(routes!(delete_schedule))
        .routes(routes!(pause_schedule))
        .routes(routes!(resume_schedule))
}

/// Lists entities in the order of their ids.
#[utoipa::path(get, path = "/hubs/{hub}/entities", tag = "Entities",
    params(("prefix", Query), ("limit", Query), ("page", Query)), responses((status = 200, body = Items<Entity>)))]
async fn list_entities(request: ApiRequest) -> Answer<Items<Entity>> {
    let (prefix, page) = (request.query.get("prefix"), request.query.get("page"));
    Ok(Json(request.hub().await?.entities(prefix, page, request.limit()?).await?))
}

/// Returns an entity with its state, its queue and its lock.
///
/// With `If-None-Match` and `Prefer: wait`, the request waits for a change of the state.
#[utoipa::path(get, path = "/hubs/{hub}/entities/{id}", tag = "Entities",
    params(("If-None-Match", Header), ("Prefer", Header), ("values", Query)),
    responses((status = 200, body = EntityDetails), (status = 304)))]
async fn get_entity(mut request: ApiRequest) -> Result<Response, Problem> {
    let hub = Box::pin(request.hub()).await?;
    let (known, time) = (request.known_tags(), request.take_wait_time());
    request.read_if_changed::<EntityDetails>(&hub, known, time).await
}

/// Deletes the state of an entity.
///
/// Without the parameters `waiting` and `result`, this also works under a lock. The lock and the waiting operations then remain.
#[utoipa::path(delete, path = "/hubs/{hub}/entities/{id}", tag = "Entities",
    params(("waiting", Query), ("result", Query)), responses((status = 204), (status = 200, body = DeletedEntity)))]
async fn purge_entity(request: ApiRequest) -> Result<Response, Problem> {
    let id = request.id();
    if !request.query.has("waiting") && !request.switch("result")? {
        return Ok(request.apply_without_answer(PurgeEntity { id }).await?.into_response());
    }
    request
        .apply_with_optional_answer(
            StatusCode::OK,
            DeleteEntity { id, waiting: request.switch("waiting")? },
        )
        .await
}

/// Sends an operation to an entity.
///
/// The entity remembers the header `Idempotency-Key` for some minutes.
#[utoipa::path(post, path = "/hubs/{hub}/entities/{id}/signals/{operation}", tag = "Entities",
    params(("Idempotency-Key", Header)), request_body = SignalRequest, responses((status = 204)))]
async fn signal_entity(request: ApiRequest) -> Result<StatusCode, Problem> {
    let (id, operation) = (request.id(), request.path.get("operation").to_owned());
    let change =
        SignalEntity { id, operation, request: request.json()?, request_id: request.id_from_key() };
    request.apply_without_answer(change).await
}

/// Calls an operation of an entity, and returns its result or its error.
///
/// The request waits for 30 seconds, or as long as the header `Prefer` says. With the header `Idempotency-Key`, a repetition
/// gets the same answer, and runs nothing.
#[utoipa::path(post, path = "/hubs/{hub}/entities/{id}/calls/{operation}", tag = "Entities",
    params(("Idempotency-Key", Header), ("Prefer", Header), ("values", Query)), request_body = CallRequest,
    responses((status = 200, body = EntityCall), (status = 202, body = EntityCall)))]
async fn call_entity(mut request: ApiRequest) -> Result<Response, Problem> {
    let (id, operation) = (request.id(), request.path.get("operation").to_owned());
    let key = request.key()?;
    let time = request.take_wait_time().unwrap_or(CALL_WAIT);
    let change = CallEntity { id: id.clone(), operation, request: request.take_json()?, key };
    let call_id = Box::pin(request.apply(change)).await?;
    let hub = Box::pin(request.caller.view(request.path.get("hub"))).await?;
    let call =
        request.caller.while_allowed(&hub.name, Box::pin(hub.accepted_call(&id, &call_id, time)));
    Ok(request.answer_call(&hub, call.await??))
}

/// Returns the answer of a call.
///
/// With `Prefer: wait`, the request waits for it.
#[utoipa::path(get, path = "/hubs/{hub}/entities/{id}/answers/{call}", tag = "Entities", params(("Prefer", Header), ("values", Query)),
    responses((status = 200, body = EntityCall), (status = 202, body = EntityCall)))]
async fn get_entity_answer(mut request: ApiRequest) -> Result<Response, Problem> {
    let (hub, id) = (Box::pin(request.hub()).await?, request.id());
    let time = request.take_wait_time().unwrap_or_default();
    let call = Box::pin(hub.call(&id, request.path.get("call"), time));
    Ok(request.answer_call(&hub, request.caller.while_allowed(&hub.name, call).await??))
}

/// Lists the locks of entities, with their owners and the waiting orchestrations.
#[utoipa::path(get, path = "/hubs/{hub}/locks", tag = "Entities",
    params(("prefix", Query), ("limit", Query), ("page", Query)), responses((status = 200, body = Items<Lock>)))]
async fn list_locks(request: ApiRequest) -> Answer<Items<Lock>> {
    let (prefix, page) = (request.query.get("prefix"), request.query.get("page"));
    Ok(Json(request.hub().await?.locks(prefix, page, request.limit()?).await?))
}

/// Lists the schedules that the .NET and Python SDKs have created.
#[utoipa::path(get, path = "/hubs/{hub}/schedules", tag = "Schedules",
    params(("prefix", Query), ("limit", Query), ("page", Query)), responses((status = 200, body = Items<Schedule>)))]
async fn list_schedules(request: ApiRequest) -> Answer<Items<Schedule>> {
    let (prefix, page) = (request.query.get("prefix"), request.query.get("page"));
    Ok(Json(request.hub().await?.schedules(prefix, page, request.limit()?).await?))
}

/// Asks a worker to pause a schedule.
#[utoipa::path(post, path = "/hubs/{hub}/schedules/{id}/pause", tag = "Schedules", responses((status = 204)))]
async fn pause_schedule(request: ApiRequest) -> Result<StatusCode, Problem> {
    change_schedule(&request, ScheduleChange::Pause).await
}

/// Asks a worker to resume a schedule.
#[utoipa::path(post, path = "/hubs/{hub}/schedules/{id}/resume", tag = "Schedules", responses((status = 204)))]
async fn resume_schedule(request: ApiRequest) -> Result<StatusCode, Problem> {
    change_schedule(&request, ScheduleChange::Resume).await
}

/// Asks a worker to delete a schedule.
#[utoipa::path(delete, path = "/hubs/{hub}/schedules/{id}", tag = "Schedules", responses((status = 204)))]
async fn delete_schedule(request: ApiRequest) -> Result<StatusCode, Problem> {
    change_schedule(&request, ScheduleChange::Delete).await
}

async fn change_schedule(
    request: &ApiRequest,
    change: ScheduleChange,
) -> Result<StatusCode, Problem> {
    request.apply_without_answer(ChangeSdkSchedule { id: request.id(), change }).await
}
