//! Operations on the cluster, and the identity of the caller.

use axum::Json;
use axum::http::StatusCode;
use durahub_api::model::{AdvanceTime, AdvancedTime, Cluster, ClusterChange, Time};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa_axum::routes;

use super::request::ApiRequest;
use super::{Answer, Problem, Routes};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(get_caller))
        .routes(routes!(get_cluster))
        .routes(routes!(drain_node))
        .routes(routes!(undrain_node))
        .routes(routes!(transfer_leader))
        .routes(routes!(advance_time))
}

/// The caller of the request.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Me {
    name: String,
    /// Roles in the form `ROLE@HUB`.
    roles: Vec<String>,
    /// Expiry of the token.
    expires_at: Option<Time>,
}

/// The next leader of a partition.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct LeadRequest {
    node: u64,
}

/// Returns the name and the roles of the caller.
#[utoipa::path(get, path = "/me", tag = "Cluster", responses((status = 200, body = Me)))]
async fn get_caller(request: ApiRequest) -> Answer<Me> {
    let identity = &request.caller.identity;
    let roles = identity.grants.iter().map(ToString::to_string).collect();
    Ok(Json(Me { name: identity.name.clone(), roles, expires_at: identity.expires.map(Time) }))
}

/// Returns the nodes, the partitions and their replicas.
#[utoipa::path(get, path = "/cluster", tag = "Cluster", responses((status = 200, body = Cluster)))]
async fn get_cluster(request: ApiRequest) -> Answer<Cluster> {
    Ok(Json(request.caller.cluster().await?))
}

/// Moves all leaders away from a node.
#[utoipa::path(post, path = "/cluster/nodes/{node}/drain", tag = "Cluster", responses((status = 204)))]
async fn drain_node(request: ApiRequest) -> Result<StatusCode, Problem> {
    let change = ClusterChange::Drain { node: request.path.number("node")?, undo: false };
    request.apply_without_answer(change).await
}

/// Allows a drained node to lead partitions again.
#[utoipa::path(post, path = "/cluster/nodes/{node}/undrain", tag = "Cluster", responses((status = 204)))]
async fn undrain_node(request: ApiRequest) -> Result<StatusCode, Problem> {
    let change = ClusterChange::Drain { node: request.path.number("node")?, undo: true };
    request.apply_without_answer(change).await
}

/// Makes another node the leader of a partition.
#[utoipa::path(post, path = "/cluster/partitions/{partition}/lead", tag = "Cluster",
    request_body = LeadRequest, responses((status = 204)))]
async fn transfer_leader(request: ApiRequest) -> Result<StatusCode, Problem> {
    let change = ClusterChange::Lead {
        partition: request.path.number("partition")?,
        node: request.json::<LeadRequest>()?.node,
    };
    request.apply_without_answer(change).await
}

/// Moves the clock of a server for tests forward.
///
/// The clock stops at each timer on the way, until its work is done. A server that keeps its data refuses the request.
#[utoipa::path(post, path = "/time/advance", tag = "Cluster", request_body = AdvanceTime,
    responses((status = 200, body = AdvancedTime)))]
async fn advance_time(request: ApiRequest) -> Answer<AdvancedTime> {
    Ok(Json(request.apply(request.json::<AdvanceTime>()?).await?))
}
