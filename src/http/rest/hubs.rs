//! Operations on task hubs, and on their workers and statistics.

use axum::Json;
use axum::http::StatusCode;
use durahub_api::Call;
use durahub_api::changes::{ChangeSettings, CreateHub, DeleteHub};
use durahub_api::hub_settings::retention_values;
use durahub_api::model::{
    Backlog, Count, Failures, HubCounts, HubHealth, Items, RefusedName, Series, SeriesRange,
    TaskHub, Time, UnclaimedName, Work, Worker,
};
use durahub_base::input::time::{Direction, TimeReader};
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;
use utoipa_axum::routes;

use super::request::{ApiRequest, invalid};
use super::{Answer, Problem, Routes};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_hubs))
        .routes(routes!(get_hub, create_hub, delete_hub))
        .routes(routes!(set_retention))
        .routes(routes!(set_settings))
        .routes(routes!(preview_settings))
        .routes(routes!(get_work))
        .routes(routes!(list_workers))
        .routes(routes!(list_unclaimed_names))
        .routes(routes!(list_refused_names))
        .routes(routes!(get_failures))
        .routes(routes!(get_health))
        .routes(routes!(get_series))
}

/// A task hub with its numbers of instances and work items.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct HubDetails {
    hub: TaskHub,
    counts: HubCounts,
    backlog: Vec<Backlog>,
    /// Nodes that have not answered. The backlog and the list of workers lack their parts.
    missing_nodes: Vec<u64>,
}

/// New retention times in milliseconds. 0 means forever, and null means the server's setting. A missing field changes
/// nothing.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RetentionRequest {
    #[serde(default, deserialize_with = "present")]
    completed: Option<Option<u64>>,
    #[serde(default, deserialize_with = "present")]
    failed: Option<Option<u64>>,
    #[serde(default, deserialize_with = "present")]
    terminated: Option<Option<u64>>,
}

/// Distinguishes a field with the value null from a missing field.
fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Option<u64>>, D::Error> {
    Deserialize::deserialize(deserializer).map(Some)
}

/// Lists the task hubs that the caller may view.
#[utoipa::path(get, path = "/hubs", tag = "Task hubs", params(("current", Query)), responses((status = 200, body = Items<TaskHub>)))]
async fn list_hubs(request: ApiRequest) -> Answer<Items<TaskHub>> {
    if request.switch("current")? {
        request.caller.backend.api.catch_up_with_hubs().await?;
    }
    Ok(Json(request.caller.hubs().into()))
}

/// Returns a task hub with its counts and its backlog.
#[utoipa::path(get, path = "/hubs/{hub}", tag = "Task hubs", responses((status = 200, body = HubDetails)))]
async fn get_hub(request: ApiRequest) -> Answer<HubDetails> {
    let hub = request.hub().await?;
    let (counts, report) = (hub.counts().await?, hub.read_report().await);
    Ok(Json(HubDetails {
        hub: hub.settings()?,
        counts,
        backlog: report.backlog.into(),
        missing_nodes: report.missing_nodes,
    }))
}

/// Creates a task hub, unless it exists.
#[utoipa::path(put, path = "/hubs/{hub}", tag = "Task hubs", responses((status = 204)))]
async fn create_hub(request: ApiRequest) -> Result<StatusCode, Problem> {
    request.apply_without_answer(CreateHub).await
}

/// Deletes a task hub with all its instances.
#[utoipa::path(delete, path = "/hubs/{hub}", tag = "Task hubs", responses((status = 204)))]
async fn delete_hub(request: ApiRequest) -> Result<StatusCode, Problem> {
    request.apply_without_answer(DeleteHub).await
}

/// Sets how long a task hub keeps its ended instances.
#[utoipa::path(patch, path = "/hubs/{hub}/retention", tag = "Task hubs",
    request_body = RetentionRequest, responses((status = 204)))]
async fn set_retention(request: ApiRequest) -> Result<StatusCode, Problem> {
    let RetentionRequest { completed, failed, terminated } = request.json()?;
    let values = retention_values([completed, failed, terminated]);
    request.apply_without_answer(ChangeSettings { call: Call::SetRetention, values }).await
}

/// Changes settings of a task hub. The value `default` lets the setting of the server apply.
///
/// `keep-entity:NAME` is the time after which idle entities with this name are deleted. `on-cancel:NAME` and
/// `on-failure:NAME` are the handlers of the orchestrations with this name. `undoes:on-cancel:NAME` and
/// `undoes:on-failure:NAME` with the value `yes` mark them as handlers that undo.
#[utoipa::path(patch, path = "/hubs/{hub}/settings", tag = "Task hubs",
    request_body(content = BTreeMap<String, String>, example = json!({ "keep-completed": "30d" })),
    responses((status = 204)))]
async fn set_settings(request: ApiRequest) -> Result<StatusCode, Problem> {
    request
        .apply_without_answer(ChangeSettings { call: Call::SetSettings, values: request.json()? })
        .await
}

/// Counts the instances and entities that retention would delete at once with these settings.
///
/// The request changes nothing.
#[utoipa::path(post, path = "/hubs/{hub}/settings/preview", tag = "Task hubs",
    request_body(content = BTreeMap<String, String>, example = json!({ "keep-completed": "30d" })),
    responses((status = 200, body = Count)))]
async fn preview_settings(request: ApiRequest) -> Answer<Count> {
    let values = request.json()?;
    Ok(Json(Box::pin(request.hub().await?.count_expiring(&values)).await?))
}

/// Returns the workers, the work that none of them accepts, and the number of running work items.
#[utoipa::path(get, path = "/hubs/{hub}/work", tag = "Workers", responses((status = 200, body = Work)))]
async fn get_work(request: ApiRequest) -> Answer<Work> {
    Ok(Json(Box::pin(request.hub().await?.work()).await))
}

/// Lists the workers that are connected to any node.
#[utoipa::path(get, path = "/hubs/{hub}/workers", tag = "Workers", responses((status = 200, body = Items<Worker>)))]
async fn list_workers(request: ApiRequest) -> Answer<Items<Worker>> {
    Ok(Json(request.hub().await?.read_report().await.workers.into()))
}

/// Lists the waiting work that no connected worker accepts.
#[utoipa::path(get, path = "/hubs/{hub}/unclaimed", tag = "Workers",
    responses((status = 200, body = Items<UnclaimedName>)))]
async fn list_unclaimed_names(request: ApiRequest) -> Answer<Items<UnclaimedName>> {
    Ok(Json(request.hub().await?.read_report().await.unclaimed.into()))
}

/// Lists the names that workers have refused because they do not know them.
#[utoipa::path(get, path = "/hubs/{hub}/refused", tag = "Workers",
    responses((status = 200, body = Items<RefusedName>)))]
async fn list_refused_names(request: ApiRequest) -> Answer<Items<RefusedName>> {
    Ok(Json(request.hub().await?.read_report().await.refused.into()))
}

/// Groups the failed and terminated instances by error type and name.
#[utoipa::path(get, path = "/hubs/{hub}/failures", tag = "Task hubs",
    params(("since", Query), ("q", Query)), responses((status = 200, body = Failures)))]
async fn get_failures(request: ApiRequest) -> Answer<Failures> {
    let (hub, query) = (request.hub().await?, request.query.optional("q"));
    let since = request.query.optional("since").or_else(|| query.is_none().then_some("1h"));
    let since =
        since.map(|text| TimeReader::utc(Time::now().0).time(text, Direction::Past).map(Time));
    let since = since.transpose().map_err(|remedy| invalid("since", remedy))?;
    Ok(Json(hub.failures(query.unwrap_or_default(), since).await?))
}

/// Returns the counts, failures and durations of each activity, orchestration and entity in the last hour.
#[utoipa::path(get, path = "/hubs/{hub}/health", tag = "Task hubs",
    params(("only", Query)), responses((status = 200, body = HubHealth)))]
async fn get_health(request: ApiRequest) -> Answer<HubHealth> {
    Ok(Json(request.hub().await?.health(request.query.optional("only")).await?))
}

/// Returns the data of the charts.
#[utoipa::path(get, path = "/hubs/{hub}/series", tag = "Task hubs",
    params(("range", Query)), responses((status = 200, body = Series)))]
async fn get_series(request: ApiRequest) -> Answer<Series> {
    let range = match request.query.get("range") {
        "" | "1h" => SeriesRange::Hour,
        "24h" => SeriesRange::Day,
        _ => return Err(invalid("range", "must be 1h or 24h")),
    };
    Ok(Json(request.hub().await?.series(range).await))
}
