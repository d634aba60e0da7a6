//! The service for the repair of a family. Its requests and answers contain the JSON of the REST API.

use durahub_proto::own;
use durahub_proto::own::repair_service_server::RepairService;
use futures::FutureExt as _;
use tonic::Request;

use super::RpcResult;
use super::own_services::{OwnServices, parse_json};
use crate::api::changes::RepairInstance;
use crate::auth::AuditSubject;

#[tonic::async_trait]
impl RepairService for OwnServices {
    async fn plan_repair(
        &self,
        request: Request<own::RepairInstanceRequest>,
    ) -> RpcResult<own::JsonResponse> {
        let (hub, request, reservation) = self.view(request).await?;
        let options = parse_json(&request.json)?;
        let report = hub.plan_repair(&request.instance_id, &options).boxed();
        self.respond_with_json(&reservation, report).await
    }

    async fn repair_instance(
        &self,
        request: Request<own::RepairInstanceRequest>,
    ) -> RpcResult<own::JsonResponse> {
        AuditSubject::of(request.extensions()).set_instance(&request.get_ref().instance_id);
        let describe = |it: own::RepairInstanceRequest| {
            Ok(RepairInstance { options: parse_json(&it.json)?, id: it.instance_id })
        };
        let (_, done, reservation) = self.apply(request, describe).await?;
        self.respond_with_json(&reservation, async { Ok(done.output) }).await
    }
}
