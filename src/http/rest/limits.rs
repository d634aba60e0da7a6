//! Operations on the limits of a task hub.

use axum::Json;
use axum::http::StatusCode;
use durahub_api::changes::ChangeLimit;
use durahub_api::model::{Items, Limit, LimitChange, LimitSettings, LimitTarget};
use utoipa_axum::routes;

use super::request::ApiRequest;
use super::{Answer, Problem, Routes};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_limits))
        .routes(routes!(put_limit, delete_limit))
        .routes(routes!(pause_limit))
        .routes(routes!(resume_limit))
}

/// Lists the limits, with the work that runs and waits.
#[utoipa::path(get, path = "/hubs/{hub}/limits", tag = "Limits", responses((status = 200, body = Items<Limit>)))]
async fn list_limits(request: ApiRequest) -> Answer<Items<Limit>> {
    Ok(Json(request.hub().await?.limits().await?.into()))
}

/// Creates a limit, or replaces all its numbers.
///
/// A pause stays until a resume. With `paused=true`, this also pauses the work.
#[utoipa::path(put, path = "/hubs/{hub}/limits/{kind}/{name}", tag = "Limits",
    params(("perTag", Query), ("paused", Query)), request_body = LimitSettings, responses((status = 204)))]
async fn put_limit(request: ApiRequest) -> Result<StatusCode, Problem> {
    let set = if request.switch("paused")? { LimitChange::SetPaused } else { LimitChange::Set };
    change(&request, set(request.json()?)).await
}

/// Lifts a limit.
///
/// A pause stays until a resume. `once: true` stays as well. To remove it too, set it to false first.
#[utoipa::path(delete, path = "/hubs/{hub}/limits/{kind}/{name}", tag = "Limits",
    params(("perTag", Query)), responses((status = 204)))]
async fn delete_limit(request: ApiRequest) -> Result<StatusCode, Problem> {
    change(&request, LimitChange::Lift).await
}

/// Starts no further work with this name. Running work continues.
///
/// The name needs no existing limit.
#[utoipa::path(post, path = "/hubs/{hub}/limits/{kind}/{name}/pause", tag = "Limits",
    params(("perTag", Query)), responses((status = 204)))]
async fn pause_limit(request: ApiRequest) -> Result<StatusCode, Problem> {
    change(&request, LimitChange::Pause).await
}

/// Lets the work start again, with the numbers from before the pause.
#[utoipa::path(post, path = "/hubs/{hub}/limits/{kind}/{name}/resume", tag = "Limits",
    params(("perTag", Query)), responses((status = 204)))]
async fn resume_limit(request: ApiRequest) -> Result<StatusCode, Problem> {
    change(&request, LimitChange::Resume).await
}

async fn change(request: &ApiRequest, change: LimitChange) -> Result<StatusCode, Problem> {
    let target = LimitTarget::new(
        request.path.get("kind"),
        request.path.get("name"),
        request.query.get("perTag"),
    )?;
    request.apply_without_answer(ChangeLimit { target, change }).await
}
