//! Operations on jobs.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use durahub_api::changes::ChangeJob;
use durahub_api::model::{CreatedJob, DryRun, Items, Job, JobRequest, JobState};
use tonic::Status;
use utoipa_axum::routes;

use super::request::ApiRequest;
use super::{Answer, Problem, Routes};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_jobs, create_job))
        .routes(routes!(get_job))
        .routes(routes!(pause_job))
        .routes(routes!(resume_job))
        .routes(routes!(stop_job))
}

/// Lists the last 100 jobs, newest first.
#[utoipa::path(get, path = "/hubs/{hub}/jobs", tag = "Jobs", responses((status = 200, body = Items<Job>)))]
async fn list_jobs(request: ApiRequest) -> Answer<Items<Job>> {
    Ok(Json(request.hub().await?.jobs().await?.into()))
}

/// Applies one action to all orchestrations that match a filter.
///
/// The job begins after ten seconds, and continues after a restart of the server.
#[utoipa::path(post, path = "/hubs/{hub}/jobs", tag = "Jobs", request_body = JobRequest,
    responses((status = 201, body = CreatedJob), (status = 200, body = DryRun, description = "A dry run.")))]
async fn create_job(request: ApiRequest) -> Result<Response, Problem> {
    let job: JobRequest = request.json()?;
    // A script with an unset variable must not purge the whole task hub.
    if job.q.trim().is_empty() && !job.dry_run {
        let text =
            format!("q: is empty; write a filter, or {} for the whole task hub", JobRequest::ALL);
        return Err(Status::invalid_argument(text).into());
    }
    if job.dry_run {
        let hub = request.hub().await?;
        hub.check_job(&job)?;
        return Ok(Json(hub.dry_run(&job).await?).into_response());
    }
    Ok((StatusCode::CREATED, Json(request.apply(job).await?)).into_response())
}

/// Returns a job with its progress.
#[utoipa::path(get, path = "/hubs/{hub}/jobs/{job}", tag = "Jobs", responses((status = 200, body = Job)))]
async fn get_job(request: ApiRequest) -> Answer<Job> {
    Ok(Json(request.hub().await?.job(request.path.number("job")?).await?))
}

/// Pauses a job. Up to 32 further instances can still change.
#[utoipa::path(post, path = "/hubs/{hub}/jobs/{job}/pause", tag = "Jobs", responses((status = 204)))]
async fn pause_job(request: ApiRequest) -> Result<StatusCode, Problem> {
    set_state(&request, JobState::Paused).await
}

/// Resumes a paused job.
#[utoipa::path(post, path = "/hubs/{hub}/jobs/{job}/resume", tag = "Jobs", responses((status = 204)))]
async fn resume_job(request: ApiRequest) -> Result<StatusCode, Problem> {
    set_state(&request, JobState::Running).await
}

/// Ends a job. Up to 32 further instances can still change.
#[utoipa::path(post, path = "/hubs/{hub}/jobs/{job}/stop", tag = "Jobs", responses((status = 204)))]
async fn stop_job(request: ApiRequest) -> Result<StatusCode, Problem> {
    set_state(&request, JobState::Stopped).await
}

async fn set_state(request: &ApiRequest, state: JobState) -> Result<StatusCode, Problem> {
    request.apply_without_answer(ChangeJob { number: request.path.number("job")?, state }).await
}
