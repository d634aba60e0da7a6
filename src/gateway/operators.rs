//! The requests of operators (`durahub cluster`) at the gRPC port. The peer port answers the same requests, but clients
//! often cannot reach it.

use std::sync::Arc;

use durahub_cluster::admin::{AdminAuthorizer, AdminGrpcService, AdminService};
use durahub_proto::peer::admin_server::AdminServer;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Status};

use crate::auth::{AuditSubject, Requirement, rpc};

/// Executes the requests of operators that arrive at the gRPC port.
pub(crate) struct OperatorRequests {
    /// The cluster that the requests concern.
    pub(crate) cluster: Arc<dyn AdminService>,
    /// Whether the gRPC port refuses requests that change the cluster.
    pub(crate) read_only: bool,
}

impl OperatorRequests {
    pub(super) fn service(self) -> AdminServer<AdminGrpcService> {
        let authorizer = GatewayAuthorizer { read_only: self.read_only };
        AdminGrpcService::server(self.cluster, Arc::new(authorizer))
    }
}

/// Authorizer for operators at the gRPC port. It checks no roles, because [`layers`](super::layers) has already done
/// so.
struct GatewayAuthorizer {
    read_only: bool,
}

impl AdminAuthorizer for GatewayAuthorizer {
    fn admit(
        &self,
        method: &str,
        subject: &str,
        _: &MetadataMap,
        extensions: &Extensions,
    ) -> Result<(), Status> {
        AuditSubject::of(extensions).set_instance(subject);
        let rule = rpc(&format!("/durahub.peer.v1.Admin/{method}"));
        if self.read_only && rule.is_none_or(|rule| rule.needs != Requirement::Observe) {
            return Err(Status::unauthenticated(
                "this call needs a certificate that the nodes trust: send it to the peer port (--endpoint \
                 https://HOST:8083) with --cert-file and --key-file, or set auth.mode on the nodes",
            ));
        }
        Ok(())
    }
}
