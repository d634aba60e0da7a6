//! The requests of operators (`durahub cluster`) at the gRPC port. The peer port answers the same requests, but clients
//! often cannot reach it.

use std::sync::Arc;

use durahub_base::auth::{AuditSubject, Requirement, rpc};
use durahub_base::tls::ConnectionInfo;
use durahub_cluster::admin::{AdminAuthorizer, AdminGrpcService, AdminService};
use durahub_proto::peer::admin_server::AdminServer;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Status};

use super::is_forwarded;

/// Executes the requests of operators that arrive at the gRPC port.
pub(crate) struct OperatorRequests {
    /// The cluster that the requests concern.
    pub(crate) cluster: Arc<dyn AdminService>,
    pub(crate) changes: ChangePolicy,
}

/// Says which callers may change the cluster at the gRPC port. This port must not bypass the protection of the peer
/// port.
#[derive(Clone, Copy)]
pub(crate) enum ChangePolicy {
    /// Clients authenticate, and [`layers`](super::layers) has already checked their roles.
    ByRole,
    /// Only a private network protects the peer port. So only callers on this machine may change the cluster.
    LoopbackOnly,
    /// The peer port requires a certificate, and the gRPC port requires no credentials.
    Refused,
}

impl OperatorRequests {
    pub(super) fn service(self) -> AdminServer<AdminGrpcService> {
        AdminGrpcService::server(self.cluster, Arc::new(self.changes))
    }
}

impl AdminAuthorizer for ChangePolicy {
    fn admit(
        &self,
        method: &str,
        subject: &str,
        headers: &MetadataMap,
        extensions: &Extensions,
    ) -> Result<(), Status> {
        AuditSubject::of(extensions).set_instance(subject);
        let rule = rpc(&format!("/durahub.peer.v1.Admin/{method}"));
        if rule.is_some_and(|rule| rule.needs == Requirement::Observe) {
            return Ok(());
        }
        // A proxy on this machine connects from loopback, but its clients can be anywhere.
        let is_local =
            extensions.get().is_some_and(ConnectionInfo::is_local) && !is_forwarded(headers);
        match self {
            ChangePolicy::ByRole => Ok(()),
            ChangePolicy::LoopbackOnly if is_local => Ok(()),
            ChangePolicy::LoopbackOnly => Err(Status::unauthenticated(
                "without authentication, this port accepts changes of the cluster and backups only from the node's machine: \
                 run the command there without a proxy, or send it to an open peer port (--endpoint http://HOST:8083)",
            )),
            ChangePolicy::Refused => Err(Status::unauthenticated(
                "this call needs a certificate that the nodes trust: send it to the peer port (--endpoint \
                 https://HOST:8083) with --cert-file and --key-file, or set auth.mode on the nodes",
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_authentication_other_machines_may_only_read() {
        let is_admitted = |method, remote: &str| {
            let mut extensions = Extensions::new();
            extensions.insert(ConnectionInfo::new(remote.parse().expect("an address"), None));
            ChangePolicy::LoopbackOnly.admit(method, "", &MetadataMap::new(), &extensions).is_ok()
        };
        assert!(is_admitted("Drain", "127.0.0.1:1") && is_admitted("Status", "192.0.2.1:1"));
        assert!(!is_admitted("Drain", "192.0.2.1:1"));
    }

    #[test]
    fn client_of_a_proxy_on_this_machine_is_not_local() {
        let (mut headers, mut extensions) = (MetadataMap::new(), Extensions::new());
        headers.insert("x-forwarded-for", "192.0.2.1".parse().expect("a header"));
        extensions.insert(ConnectionInfo::new("127.0.0.1:1".parse().expect("an address"), None));
        assert!(ChangePolicy::LoopbackOnly.admit("Drain", "", &headers, &extensions).is_err());
    }
}
