//! Operations on entities, their locks, and schedules.

use axum::Json;
use axum::http::StatusCode;
use utoipa_axum::routes;

use super::request::ApiRequest;
use super::{Answer, Problem, Routes};
use crate::api::model::{Entity, EntityDetails, Items, Lock, Schedule, ScheduleChange};
use crate::http::changes::{Change, SignalRequest};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_entities))
        .routes(routes!(get_entity, purge_entity))
        .routes(routes!(signal_entity))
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
#[utoipa::path(get, path = "/hubs/{hub}/entities/{id}", tag = "Entities",
    responses((status = 200, body = EntityDetails)))]
async fn get_entity(request: ApiRequest) -> Answer<EntityDetails> {
    Ok(Json(request.hub().await?.entity(&request.id()).await?))
}

/// Deletes the state of an entity. Its lock and its waiting operations remain.
#[utoipa::path(delete, path = "/hubs/{hub}/entities/{id}", tag = "Entities", responses((status = 204)))]
async fn purge_entity(request: ApiRequest) -> Result<StatusCode, Problem> {
    request.apply_without_answer(Change::PurgeEntity { id: request.id() }).await
}

/// Sends an operation to an entity.
///
/// The entity remembers the header `Idempotency-Key` for some minutes.
#[utoipa::path(post, path = "/hubs/{hub}/entities/{id}/signals/{operation}", tag = "Entities",
    params(("Idempotency-Key", Header)), request_body = SignalRequest, responses((status = 204)))]
async fn signal_entity(request: ApiRequest) -> Result<StatusCode, Problem> {
    let (id, operation) = (request.id(), request.path.get("operation").to_owned());
    let change = Change::Signal {
        id,
        operation,
        request: request.json()?,
        request_id: request.id_from_key(),
    };
    request.apply_without_answer(change).await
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
    request
        .apply_without_answer(Change::Schedule { id: request.id(), change: ScheduleChange::Pause })
        .await
}

/// Asks a worker to resume a schedule.
#[utoipa::path(post, path = "/hubs/{hub}/schedules/{id}/resume", tag = "Schedules", responses((status = 204)))]
async fn resume_schedule(request: ApiRequest) -> Result<StatusCode, Problem> {
    request
        .apply_without_answer(Change::Schedule { id: request.id(), change: ScheduleChange::Resume })
        .await
}

/// Asks a worker to delete a schedule.
#[utoipa::path(delete, path = "/hubs/{hub}/schedules/{id}", tag = "Schedules", responses((status = 204)))]
async fn delete_schedule(request: ApiRequest) -> Result<StatusCode, Problem> {
    request
        .apply_without_answer(Change::Schedule { id: request.id(), change: ScheduleChange::Delete })
        .await
}
