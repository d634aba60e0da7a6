//! The transport between simulated nodes. It has the handshake and the errors of the gRPC transport.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use durahub_cluster::MessageChannel;
use durahub_cluster::peer::{
    Call, ExpelledHook, GreetingCheck, GreetingError, Peer, PeerError, PeerService, SnapshotCall,
    Transport,
};
use durahub_proto::peer::{Hello, IdentifyRequest, IdentifyResponse, JoinRequest, JoinResponse};
use futures::future::{BoxFuture, Shared};
use futures::{FutureExt as _, TryFutureExt as _};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_stream::wrappers::UnboundedReceiverStream;

use crate::machine::{self, id_of_address};
use crate::network::{Broken, Connection, Side};
use crate::process::Process;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const JOIN_TIMEOUT: Duration = Duration::from_secs(20);
/// After a failed attempt to connect, calls fail at once for this time.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

/// An attempt to connect. The error is the time of the failure.
type Link = Shared<BoxFuture<'static, Result<Arc<Connection>, Instant>>>;

pub(crate) struct SimulatedTransport {
    process: Arc<Process>,
    identity: OnceLock<(Hello, GreetingCheck, ExpelledHook)>,
    links: Mutex<BTreeMap<u64, Link>>,
}

fn unreachable(peer: u64) -> PeerError {
    PeerError::Unreachable { peer, reason: "no connection".into() }
}

/// Runs `work` on the node at the other end of a connection.
async fn call_service<T: Send + 'static, F: Future<Output = T> + Send>(
    connection: &Arc<Connection>,
    deadline: Instant,
    work: impl FnOnce(Arc<dyn PeerService>) -> F + Send + 'static,
) -> Result<T, PeerError> {
    let (server, peer) = (Arc::clone(connection.server()), connection.server().id);
    let limit = deadline - Instant::now();
    let call = connection.call(async move {
        let service = server.node.lock().as_ref().expect("the port is open").cluster.service();
        work(service).await
    });
    match timeout_at(deadline, call).await {
        Ok(Ok(result)) => Ok(result),
        Ok(Err(Broken)) => Err(PeerError::Lost { peer, reason: "the connection broke".into() }),
        Err(_) => Err(PeerError::Timeout { peer, timeout: limit }),
    }
}

impl SimulatedTransport {
    pub(crate) fn new(process: Arc<Process>) -> SimulatedTransport {
        SimulatedTransport { process, identity: OnceLock::new(), links: Mutex::default() }
    }

    fn connect(&self, peer: u64) -> Result<Arc<Connection>, PeerError> {
        let server = machine::process(peer).filter(|process| process.node.lock().is_some());
        Ok(Connection::open(Arc::clone(&self.process), server.ok_or_else(|| unreachable(peer))?))
    }

    fn connect_and_greet(&self, peer: u64) -> Link {
        let (connection, identity) = (self.connect(peer), self.identity.get().cloned());
        let greet = async move {
            let (connection, (hello, check, expelled)) = (connection.ok()?, identity?);
            let greet = async move |service: Arc<dyn PeerService>| {
                service.greet(&Hello { to: peer, ..hello })
            };
            match call_service(&connection, Instant::now() + CONNECT_TIMEOUT, greet).await.ok()? {
                Ok(remote) => return check(&remote).ok().map(|()| connection),
                Err(GreetingError::Expelled(reason)) => expelled(&reason),
                Err(_) => {}
            }
            None
        };
        let link = greet.map(|connection| connection.ok_or_else(Instant::now)).boxed().shared();
        // The attempt continues if its first caller leaves.
        tokio::spawn(link.clone());
        link
    }

    async fn link(&self, peer: u64) -> Result<Arc<Connection>, PeerError> {
        let known = self.links.lock().get(&peer).cloned().filter(|link| match link.peek() {
            Some(Ok(connection)) => connection.is_open(),
            Some(Err(failed)) => failed.elapsed() < RECONNECT_PAUSE,
            None => true,
        });
        let link = known.unwrap_or_else(|| self.connect_and_greet(peer));
        self.links.lock().insert(peer, link.clone());
        link.map_err(|_| unreachable(peer)).await
    }
}

#[tonic::async_trait]
impl Transport for SimulatedTransport {
    fn set_identity(&self, hello: Hello, check: GreetingCheck, expelled: ExpelledHook) {
        let _ = self.identity.set((hello, check, expelled));
    }

    async fn identify(
        &self,
        address: &str,
        request: IdentifyRequest,
    ) -> Result<IdentifyResponse, PeerError> {
        let (connection, deadline) =
            (self.connect(id_of_address(address))?, Instant::now() + CONNECT_TIMEOUT);
        call_service(&connection, deadline, async move |service| service.identify(&request)).await
    }

    async fn join(&self, address: &str, request: JoinRequest) -> Result<JoinResponse, PeerError> {
        let (peer, deadline) = (id_of_address(address), Instant::now() + JOIN_TIMEOUT);
        let join = async move |service: Arc<dyn PeerService>| service.join(request).await;
        call_service(&self.connect(peer)?, deadline, join).await?.map_err(|error| match error {
            GreetingError::NotNow(reason) => PeerError::Unreachable { peer, reason },
            GreetingError::Mismatch(reason) | GreetingError::Expelled(reason) => {
                PeerError::Failed { peer, reason }
            }
        })
    }

    async fn call(&self, to: &Peer, call: Call, limit: Duration) -> Result<Bytes, PeerError> {
        let (peer, deadline) = (to.id, Instant::now() + limit);
        let connection = timeout(limit, self.link(peer)).await.map_err(|_| unreachable(peer))??;
        let result = call_service(&connection, deadline, async |service| service.call(call).await);
        result.await?.map_err(|error| PeerError::Failed { peer, reason: error.reason() })
    }

    async fn open_channel(&self, to: &Peer) -> Result<MessageChannel, PeerError> {
        let connection = self.link(to.id).await?;
        let ((local, local_port), (remote, remote_port)) =
            (MessageChannel::pair(), MessageChannel::pair());
        connection.forward(
            Side::Client,
            UnboundedReceiverStream::new(local_port.receiver),
            remote_port.sender,
        );
        connection.forward(
            Side::Server,
            UnboundedReceiverStream::new(remote_port.receiver),
            local_port.sender,
        );
        let (from, server) = (self.process.id, Arc::clone(connection.server()));
        tokio::spawn(async move {
            let accept = async move {
                let node = server.node.lock().clone().expect("the port is open");
                node.cluster.service().accept_channel(from, remote);
            };
            connection.call(accept).await
        });
        Ok(local)
    }

    async fn send_snapshot(
        &self,
        to: &Peer,
        call: SnapshotCall,
        limit: Duration,
    ) -> Result<Bytes, PeerError> {
        let (peer, connection) = (to.id, self.link(to.id).await?);
        let failed =
            move |error: std::io::Error| PeerError::Failed { peer, reason: error.to_string() };
        let (mut source, mut bytes) = (call.body.open().map_err(failed)?, Vec::new());
        let mut piece = [0; 4096];
        while let length @ 1.. = source.read(&mut piece).map_err(failed)? {
            bytes.extend(&piece[..length]);
            // The rows change while the leader reads them.
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let install = async move |service: Arc<dyn PeerService>| {
            let incoming = service.begin_snapshot(call.group).await?;
            let body = incoming.receive(&mut &bytes[..]).map_err(failed)?;
            service.install_snapshot(SnapshotCall { body, ..call }).await
        };
        call_service(&connection, Instant::now() + limit, install).await?
    }
}
