//! The REST API under `/api/v1`. The OpenAPI document is generated from the handlers, and from the types of
//! `api::model`.
//!
//! The first paragraph of a handler's comment becomes the summary of its operation. [`document`] adds the parts that
//! all operations share. The command line sends its requests through the gRPC port ([`forwarded`]).

mod cluster;
mod conditional;
mod document;
mod entities;
mod forwarded;
mod hub_files;
mod hubs;
mod instances;
mod jobs;
mod limits;
mod problem;
mod repairs;
mod request;
mod schedules;
mod unused_headers;
mod values;
mod waits;

use std::sync::Arc;

use axum::routing::{any, get};
use axum::{Json, Router};
use tonic::Status;
use utoipa_axum::router::OpenApiRouter;

use super::HttpState;

pub(crate) use document::DOCUMENT;
pub use forwarded::RestForwarder;
pub(crate) use problem::{PROBLEM_TYPES, Problem, ProblemType};
pub(crate) use request::Warnings;

type Routes = OpenApiRouter<Arc<HttpState>>;

/// The answer of an operation that returns JSON with the status 200.
type Answer<T> = Result<Json<T>, Problem>;

fn operations() -> Routes {
    let all = [
        hubs::routes(),
        hub_files::routes(),
        instances::routes(),
        repairs::routes(),
        entities::routes(),
        schedules::routes(),
        jobs::routes(),
        limits::routes(),
        cluster::routes(),
    ];
    Routes::new().nest("/api/v1", all.into_iter().fold(Routes::new(), Routes::merge))
}

pub(crate) fn router() -> Router<Arc<HttpState>> {
    let unknown =
        async || Problem(Status::not_found("the API has no such path; /api lists all operations"));
    Router::from(operations())
        .method_not_allowed_fallback(async || {
            Problem(Status::unimplemented("this path does not have this method"))
        })
        .route("/api/openapi.json", get(async || Json(&*DOCUMENT)))
        .route("/api/{*unknown}", any(unknown))
}
