//! The service for jobs. Its requests and answers contain the JSON of the REST API.

use durahub_proto::own;
use durahub_proto::own::job_service_server::JobService;
use tonic::{Request, Status};

use super::RpcResult;
use super::own_services::{OwnServices, parse_json};
use crate::api::changes::ChangeJob;
use crate::api::model::{Items, JobRequest, JobState};
use crate::auth::AuditSubject;

#[tonic::async_trait]
impl JobService for OwnServices {
    async fn list_jobs(
        &self,
        request: Request<own::ListJobsRequest>,
    ) -> RpcResult<own::JsonResponse> {
        let (hub, _, reservation) = self.view(request).await?;
        self.respond_with_json(&reservation, async { hub.jobs().await.map(Items::from) }).await
    }

    async fn get_job(&self, request: Request<own::GetJobRequest>) -> RpcResult<own::JsonResponse> {
        let (hub, request, reservation) = self.view(request).await?;
        self.respond_with_json(&reservation, hub.job(request.number)).await
    }

    async fn preview_job(&self, request: Request<own::JobRequest>) -> RpcResult<own::JsonResponse> {
        let (hub, request, reservation) = self.view(request).await?;
        let job = parse_json(&request.json)?;
        hub.check_job(&job)?;
        self.respond_with_json(&reservation, hub.dry_run(&job)).await
    }

    async fn create_job(&self, request: Request<own::JobRequest>) -> RpcResult<own::JsonResponse> {
        let job: JobRequest = parse_json(&request.get_ref().json)?;
        AuditSubject::of(request.extensions()).set_instance(&job.subject());
        if job.dry_run {
            return Err(Status::invalid_argument(
                "dryRun: this call creates the job; use PreviewJob",
            ));
        }
        let (_, created, reservation) = self.apply(request, |_| Ok(job)).await?;
        self.respond_with_json(&reservation, async { Ok(created.output) }).await
    }

    async fn change_job(
        &self,
        request: Request<own::ChangeJobRequest>,
    ) -> RpcResult<own::JsonResponse> {
        let number = request.get_ref().number;
        let state = match request.get_ref().action.as_str() {
            "pause" => JobState::Paused,
            "resume" => JobState::Running,
            "stop" => JobState::Stopped,
            _ => return Err(Status::invalid_argument("action: write one of pause, resume, stop")),
        };
        let (hub, _, reservation) =
            self.apply(request, |_| Ok(ChangeJob { number, state })).await?;
        self.respond_with_json(&reservation, hub.job(number)).await
    }
}
