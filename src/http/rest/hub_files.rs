//! Operations on the file of a task hub, and on the rules of single names in it.

use axum::Json;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use durahub_api::Call;
use durahub_api::changes::ApplyFile;
use durahub_api::hubs::hub_file::{Report, RuleChange, RuleList};
use durahub_api::model::LimitTarget;
use durahub_proto::own;
use utoipa_axum::routes;

use super::request::ApiRequest;
use super::{Answer, Problem, Routes};

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(export_file, apply_file)).routes(routes!(list_rules, change_rule))
}

/// Returns the TOML file of a task hub. Requires the role reader.
#[utoipa::path(get, path = "/hubs/{hub}/file", tag = "Task hubs",
    responses((status = 200, body = String, content_type = "application/toml")))]
async fn export_file(request: ApiRequest) -> Result<Response, Problem> {
    let hub = request.hub_with_payloads().await?;
    let text = Box::pin(hub.api.export_file(&hub.name)).await?;
    Ok(([(header::CONTENT_TYPE, "application/toml")], text).into_response())
}

/// Makes a task hub match a TOML file, and returns the changes.
///
/// The request creates the task hub if it is missing, and is safe to repeat. The path names the task hub, whatever the file says.
#[utoipa::path(put, path = "/hubs/{hub}/file", tag = "Task hubs",
    params(("prune", Query), ("allowDeletion", Query), ("dryRun", Query)),
    request_body(content = String, content_type = "text/plain", example = json!("[activities.charge]\nconcurrent = 5\n")),
    responses((status = 200, body = Report)))]
async fn apply_file(request: ApiRequest) -> Answer<Report> {
    let file = own::TaskHubFile {
        text: request.text()?,
        prunes: request.switch("prune")?,
        allows_deletion: request.switch("allowDeletion")?,
    };
    if !request.is_dry_run()? {
        return Ok(Json(request.apply(ApplyFile(file)).await?));
    }
    let hub = request.path.get("hub");
    request.caller.begin_read(Call::GetInstance, hub)?;
    Ok(Json(Box::pin(request.caller.backend.api.diff_file(hub, &file)).await?))
}

/// Lists the rules of all names.
///
/// With `kind` and `name`, the list has the rules of this name and of each pattern that matches it, the most specific first.
#[utoipa::path(get, path = "/hubs/{hub}/rules", tag = "Task hubs",
    params(("kind", Query), ("name", Query)), responses((status = 200, body = RuleList)))]
async fn list_rules(request: ApiRequest) -> Answer<RuleList> {
    let has_target = request.query.has("kind") || request.query.has("name");
    let target = has_target.then(|| target_of(&request)).transpose()?;
    let hub = request.hub().await?;
    Ok(Json(Box::pin(hub.api.list_rules(&hub.name, target.as_ref())).await?))
}

/// Changes single options of one name, and returns the changes.
///
/// The body has the options of the file, with the values of `durahub hub rule`. `default` removes the name's own value, and `never`
/// exempts the name from a pattern.
#[utoipa::path(patch, path = "/hubs/{hub}/rules", tag = "Task hubs",
    params(("kind", Query), ("name", Query), ("perTag", Query), ("allowDeletion", Query), ("dryRun", Query)),
    request_body(content = BTreeMap<String, String>, example = json!({ "concurrent": "5" })),
    responses((status = 200, body = Report)))]
async fn change_rule(request: ApiRequest) -> Answer<Report> {
    let change = RuleChange {
        target: target_of(&request)?,
        options: request.json()?,
        allows_deletion: request.switch("allowDeletion")?,
    };
    if !request.is_dry_run()? {
        return Ok(Json(request.apply(change).await?));
    }
    let hub = request.hub().await?;
    Ok(Json(Box::pin(hub.api.preview_rule(&hub.name, &change)).await?))
}

fn target_of(request: &ApiRequest) -> Result<LimitTarget, Problem> {
    let query = &request.query;
    Ok(LimitTarget::new(query.get("kind"), query.get("name"), query.get("perTag"))?)
}
