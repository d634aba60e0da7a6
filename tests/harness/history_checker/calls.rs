//! Calls with the retries of an SDK, through a load balancer.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use durahub_proto::wire::task_hub_sidecar_service_client::TaskHubSidecarServiceClient;
use parking_lot::RwLock;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::transport::Endpoint;
use tonic::{Code, Request, Response, Status};
use tower::ServiceExt as _;
use tower::util::BoxCloneSyncService;

/// A connection to a server: a real one, or one of the simulation.
pub type Channel = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, Status>;

pub type Client = TaskHubSidecarServiceClient<Channel>;

/// Retries of the .NET and JavaScript SDKs (R1.32): number of attempts, first and longest pause.
const ATTEMPTS: u32 = 10;
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_millis(250);

/// The servers by number. Each call, and each attempt of a call, uses the next server in turn.
#[derive(Default)]
pub struct Gateways {
    servers: RwLock<Vec<(u64, Channel)>>,
    turn: AtomicUsize,
}

/// A channel that connects when it is first used, and again when the connection breaks.
pub fn channel(address: &str) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("an address");
    let channel = endpoint.connect_timeout(Duration::from_secs(2)).tcp_nodelay(true).connect_lazy();
    Channel::new(channel.map_err(|error| Status::from_error(error.into())))
}

impl Gateways {
    /// Adds a server, or replaces its channel.
    pub fn add(&self, id: u64, channel: Channel) {
        let mut servers = self.servers.write();
        servers.retain(|(known, _)| *known != id);
        servers.push((id, channel));
    }

    /// Removes a server, as a load balancer does when the server is not ready.
    pub fn remove(&self, id: u64) {
        self.servers.write().retain(|(known, _)| *known != id);
    }

    /// The next server and a client of it.
    pub fn next(&self) -> (u64, Client) {
        let servers = self.servers.read();
        let turn = self.turn.fetch_add(1, Ordering::Relaxed) % servers.len();
        (servers[turn].0, Client::new(servers[turn].1.clone()))
    }

    /// The server for this number. It stays the same until a server is added or removed.
    pub fn at(&self, place: usize) -> (u64, Client) {
        let servers = self.servers.read();
        let (id, channel) = &servers[place % servers.len()];
        (*id, Client::new(channel.clone()))
    }

    /// A client of each server.
    pub fn all(&self) -> Vec<(u64, Client)> {
        let servers = self.servers.read();
        servers.iter().map(|(id, channel)| (*id, Client::new(channel.clone()))).collect()
    }

    /// Makes a call, and repeats it after a pause as an SDK does: when the server is `UNAVAILABLE`, up to ten times.
    pub async fn call<T, F: Future<Output = Result<Response<T>, Status>>>(
        &self,
        mut send: impl FnMut(Client) -> F,
    ) -> Result<T, Status> {
        let mut pause = FIRST_PAUSE;
        for attempt in 1.. {
            match send(self.next().1).await {
                Ok(answer) => return Ok(answer.into_inner()),
                Err(status) if status.code() == Code::Unavailable && attempt < ATTEMPTS => {}
                Err(status) if never_sent(&status) => {}
                Err(status) => return Err(status),
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(LONGEST_PAUSE);
        }
        unreachable!("the last attempt returns")
    }
}

/// Whether the server certainly did not process the call: the client did not send it, or the server was stopping and
/// reported that it had ignored the call. gRPC clients repeat such calls on their own.
fn never_sent(status: &Status) -> bool {
    let causes = std::iter::successors(std::error::Error::source(status), |cause| cause.source());
    let mut causes = causes.peekable();
    let closed =
        causes.peek().is_some_and(|cause| format!("{cause:?}").contains("connection closed"));
    // The GOAWAY frame names the last stream that the server processes. This stream was opened later.
    let leaves =
        |cause: &h2::Error| cause.is_go_away() && cause.reason() == Some(h2::Reason::NO_ERROR);
    (status.code() == Code::Cancelled && closed)
        || causes.any(|cause| cause.downcast_ref().is_some_and(leaves))
}

/// A request with a deadline, so that a call without an answer fails.
pub fn within<T>(seconds: u64, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(Duration::from_secs(seconds));
    request
}

/// Whether a call ends with this status when its server is killed.
pub fn is_broken(status: &Status) -> bool {
    use Code::{Cancelled, DeadlineExceeded, Internal, Unavailable, Unknown};
    matches!(status.code(), Unavailable | Unknown | Cancelled | DeadlineExceeded | Internal)
}
