//! Requests of operators to a cluster. Every node answers these requests on its peer port. An application can also
//! serve them on a port of its own, with [`AdminGrpcService`].
//!
//! [`AdminService`] is the server side, which a running node implements. [`AdminClient`] is the client side, for
//! command line tools.

use std::sync::Arc;

use durahub_proto::peer::admin_server::{Admin, AdminServer};
use durahub_proto::peer::backup_part::Part;
use durahub_proto::peer::{
    AddNodeRequest, AddNodeResponse, BackupPart, BackupRequest, CompactRequest, CompactResponse,
    DrainRequest, DrainResponse, RemoveNodeRequest, RemoveNodeResponse, StatusRequest,
    StatusResponse, TransferLeaderRequest, TransferLeaderResponse, admin_client,
};
use futures::stream::{self, BoxStream, StreamExt as _};
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Extensions, Request, Response, Status};

use crate::backup::BackupStream;

pub use durahub_proto::peer as messages;

/// Error of an operator's request. The text is one sentence for the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    /// The cluster refuses the request. The same request would be refused again.
    #[error("{0}")]
    Refused(String),
    /// The request has failed, or its outcome is unknown. The operator should check the status of the cluster and then
    /// repeat the request.
    #[error("{0}")]
    Unavailable(String),
    /// The operator is not authenticated, or has no permission for the request.
    #[error("{0}")]
    Denied(String),
}

/// Executes the requests of operators.
#[tonic::async_trait]
pub trait AdminService: Send + Sync + 'static {
    /// Returns the status of the cluster: nodes, partitions, leaders, replication lag and database sizes. If a node
    /// does not answer, the status contains no data of this node.
    async fn status(&self) -> Result<StatusResponse, AdminError>;

    /// Reserves an id for a node that will join. Returns the id.
    async fn add_node(&self, request: AddNodeRequest) -> Result<u64, AdminError>;

    /// Marks a node for removal. The controller then moves its replicas to other nodes.
    async fn remove_node(&self, node: u64) -> Result<(), AdminError>;

    /// Transfers the leadership of a Raft group to the node `to`.
    async fn transfer_leader(&self, group: u32, to: u64) -> Result<(), AdminError>;

    /// Drains a node: the controller moves the leaders on this node to other nodes. If `undo` is true, the node may
    /// lead Raft groups again.
    async fn drain(&self, node: u64, undo: bool) -> Result<(), AdminError>;

    /// Begins a backup with the state of all groups at one moment. If `without_quorum` is true, the backup instead
    /// contains the newest remaining replica of each group.
    async fn backup(&self, without_quorum: bool) -> Result<BackupStream, AdminError>;

    /// Makes a node begin a compaction of its whole database. The status of the node shows when it has finished.
    async fn compact(&self, node: u64) -> Result<(), AdminError>;

    /// The value of `BackupHeader::origin` in the backups of this cluster.
    fn origin(&self) -> u64;
}

/// Decides which operators may send which requests.
pub trait AdminAuthorizer: Send + Sync + 'static {
    /// Returns an error if the operator may not call `method`. `subject` names the object of the request, such as
    /// `node 3`. At the peer port, `extensions` contains the [`PeerInfo`](crate::peer::certificate::PeerInfo) of the
    /// connection.
    fn admit(
        &self,
        method: &str,
        subject: &str,
        headers: &MetadataMap,
        extensions: &Extensions,
    ) -> Result<(), Status>;
}

/// Allows all requests of operators. Use this type only in networks that no other party can reach.
#[derive(Clone, Copy, Debug, Default)]
pub struct AllowAll;

impl AdminAuthorizer for AllowAll {
    fn admit(&self, _: &str, _: &str, _: &MetadataMap, _: &Extensions) -> Result<(), Status> {
        Ok(())
    }
}

/// gRPC service that authorizes requests and passes them to an [`AdminService`].
pub struct AdminGrpcService(Arc<dyn AdminService>, Arc<dyn AdminAuthorizer>);

impl AdminGrpcService {
    /// Creates the gRPC service for the requests of operators.
    pub fn server(
        service: Arc<dyn AdminService>,
        authorizer: Arc<dyn AdminAuthorizer>,
    ) -> AdminServer<Self> {
        AdminServer::new(Self(service, authorizer))
    }

    fn admit<T>(&self, method: &str, subject: &str, request: &Request<T>) -> Result<(), Status> {
        self.1.admit(method, subject, request.metadata(), request.extensions())
    }
}

impl From<AdminError> for Status {
    fn from(error: AdminError) -> Status {
        match error {
            AdminError::Refused(reason) => Status::failed_precondition(reason),
            AdminError::Unavailable(reason) => Status::unavailable(reason),
            AdminError::Denied(reason) => Status::permission_denied(reason),
        }
    }
}

#[tonic::async_trait]
impl Admin for AdminGrpcService {
    async fn status(
        &self,
        request: Request<StatusRequest>,
    ) -> Result<Response<StatusResponse>, Status> {
        self.admit("Status", "", &request)?;
        self.0.status().await.map(Response::new).map_err(Status::from)
    }

    async fn add_node(
        &self,
        request: Request<AddNodeRequest>,
    ) -> Result<Response<AddNodeResponse>, Status> {
        self.admit("AddNode", &format!("node {}", request.get_ref().node), &request)?;
        let node = self.0.add_node(request.into_inner()).await?;
        Ok(Response::new(AddNodeResponse { node }))
    }

    async fn remove_node(
        &self,
        request: Request<RemoveNodeRequest>,
    ) -> Result<Response<RemoveNodeResponse>, Status> {
        self.admit("RemoveNode", &format!("node {}", request.get_ref().node), &request)?;
        self.0.remove_node(request.into_inner().node).await?;
        Ok(Response::new(RemoveNodeResponse {}))
    }

    async fn transfer_leader(
        &self,
        request: Request<TransferLeaderRequest>,
    ) -> Result<Response<TransferLeaderResponse>, Status> {
        let TransferLeaderRequest { group, to } = *request.get_ref();
        self.admit("TransferLeader", &format!("partition {group} to node {to}"), &request)?;
        self.0.transfer_leader(group, to).await?;
        Ok(Response::new(TransferLeaderResponse {}))
    }

    async fn drain(
        &self,
        request: Request<DrainRequest>,
    ) -> Result<Response<DrainResponse>, Status> {
        let DrainRequest { node, undo } = *request.get_ref();
        let subject = format!("node {node}{}", if undo { ", undo" } else { "" });
        self.admit("Drain", &subject, &request)?;
        self.0.drain(node, undo).await?;
        Ok(Response::new(DrainResponse {}))
    }

    async fn compact(
        &self,
        request: Request<CompactRequest>,
    ) -> Result<Response<CompactResponse>, Status> {
        self.admit("Compact", &format!("node {}", request.get_ref().node), &request)?;
        self.0.compact(request.into_inner().node).await?;
        Ok(Response::new(CompactResponse {}))
    }

    type BackupStream = BoxStream<'static, Result<BackupPart, Status>>;

    async fn backup(
        &self,
        request: Request<BackupRequest>,
    ) -> Result<Response<Self::BackupStream>, Status> {
        let BackupRequest { without_quorum, can_encrypt } = *request.get_ref();
        self.admit("Backup", if without_quorum { "without quorum" } else { "" }, &request)?;
        let BackupStream { header, data } = self.0.backup(without_quorum).await?;
        if !can_encrypt && !header.public_keys.is_empty() {
            let text = "the backups of this node must be encrypted; use a newer version of durahub for this command";
            return Err(AdminError::Refused(text.to_owned()).into());
        }
        let parts =
            stream::iter([Ok(Part::Header(header))]).chain(data.map(|it| it.map(Part::Data)));
        let parts = parts.map(|part| Ok(BackupPart { part: Some(part?) }));
        Ok(Response::new(parts.boxed()))
    }
}

/// Client for the admin requests of one node.
#[derive(Clone)]
pub struct AdminClient(admin_client::AdminClient<InterceptedService<Channel, AuthorizationHeader>>);

/// Adds an `authorization` header to every request.
#[derive(Clone)]
struct AuthorizationHeader(Option<MetadataValue<Ascii>>);

impl Interceptor for AuthorizationHeader {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = &self.0 {
            request.metadata_mut().insert("authorization", value.clone());
        }
        Ok(request)
    }
}

impl AdminClient {
    /// Creates a client for the node at the other end of `channel`. The client sends `authorization` as a header of
    /// every request.
    pub fn new(channel: Channel, authorization: Option<MetadataValue<Ascii>>) -> Self {
        let authorization = AuthorizationHeader(authorization);
        Self(admin_client::AdminClient::with_interceptor(channel, authorization))
    }

    /// Returns the status of the cluster: nodes, partitions, leaders, replication lag and database sizes.
    ///
    /// # Errors
    /// [`AdminError`] if the node does not answer or refuses the request.
    pub async fn status(&mut self) -> Result<StatusResponse, AdminError> {
        self.0.status(StatusRequest {}).await.map(Response::into_inner).map_err(error)
    }

    /// Reserves an id for a node that will join. If `node` is 0, the cluster chooses the id.
    ///
    /// # Errors
    /// [`AdminError`] if the node does not answer or refuses the request.
    pub async fn add_node(
        &mut self,
        node: u64,
        address: String,
        zone: String,
    ) -> Result<u64, AdminError> {
        let request = AddNodeRequest { node, address, zone };
        self.0.add_node(request).await.map(|answer| answer.into_inner().node).map_err(error)
    }

    /// Marks a node for removal.
    ///
    /// # Errors
    /// [`AdminError`] if the node does not answer or refuses the request.
    pub async fn remove_node(&mut self, node: u64) -> Result<(), AdminError> {
        self.0.remove_node(RemoveNodeRequest { node }).await.map(drop).map_err(error)
    }

    /// Transfers the leadership of a Raft group to the node `to`.
    ///
    /// # Errors
    /// [`AdminError`] if the node does not answer or refuses the request.
    pub async fn transfer_leader(&mut self, group: u32, to: u64) -> Result<(), AdminError> {
        self.0.transfer_leader(TransferLeaderRequest { group, to }).await.map(drop).map_err(error)
    }

    /// Drains a node: the controller moves the leaders on this node to other nodes. If `undo` is true, the node may
    /// lead Raft groups again.
    ///
    /// # Errors
    /// [`AdminError`] if the node does not answer or refuses the request.
    pub async fn drain(&mut self, node: u64, undo: bool) -> Result<(), AdminError> {
        self.0.drain(DrainRequest { node, undo }).await.map(drop).map_err(error)
    }

    /// Makes a node begin a compaction. See [`AdminService::compact`].
    ///
    /// # Errors
    /// [`AdminError`] if the node does not answer or refuses the request.
    pub async fn compact(&mut self, node: u64) -> Result<(), AdminError> {
        self.0.compact(CompactRequest { node }).await.map(drop).map_err(error)
    }

    /// Begins a backup. See [`AdminService::backup`].
    ///
    /// # Errors
    /// [`AdminError`] if the node does not answer or refuses the request.
    pub async fn backup(&mut self, without_quorum: bool) -> Result<BackupStream, AdminError> {
        let unexpected = || AdminError::Unavailable("the node has sent an invalid backup".into());
        let response = self
            .0
            .backup(BackupRequest { without_quorum, can_encrypt: true })
            .await
            .map_err(error)?;
        let mut parts = response.into_inner();
        let first = parts.message().await.map_err(error)?.and_then(|first| first.part);
        let Some(Part::Header(header)) = first else { return Err(unexpected()) };
        let data = parts.map(move |part| match part.map_err(error)?.part {
            Some(Part::Data(data)) => Ok(data),
            _ => Err(unexpected()),
        });
        Ok(BackupStream { header, data: data.boxed() })
    }
}

fn error(status: Status) -> AdminError {
    match status.code() {
        tonic::Code::FailedPrecondition | tonic::Code::InvalidArgument => {
            AdminError::Refused(status.message().to_owned())
        }
        tonic::Code::Unauthenticated | tonic::Code::PermissionDenied => {
            AdminError::Denied(status.message().to_owned())
        }
        tonic::Code::Unimplemented => {
            AdminError::Refused("the node does not know this request: upgrade the node".to_owned())
        }
        _ => AdminError::Unavailable(status.message().to_owned()),
    }
}
