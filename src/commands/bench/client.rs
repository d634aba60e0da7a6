//! The gRPC clients of the benchmark. A client repeats calls that fail with a transient error.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::Context;
use durahub_base::tls::Dialer;
use durahub_cli::connect::{self, Headers, Rpc};
use durahub_cli::failure::Failure;
use durahub_proto::wire;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Endpoint;
use tonic::{Code, Response, Status};

use super::BenchArgs;

/// Maximum number of instances in flight for each connection. Many servers allow about 200 calls at the same time on
/// one connection, including calls that wait for an instance.
const INSTANCES_PER_CONNECTION: u32 = 100;
const MAX_CONNECTIONS: u32 = 32;

/// Counters of all calls and worker streams of a run.
#[derive(Debug, Default)]
pub(in crate::commands) struct Counters {
    /// Number of calls that were repeated after a transient error.
    pub(super) retries: AtomicU64,
    /// Number of worker streams that were opened again.
    pub(super) reconnects: AtomicU64,
    /// Number of completed orchestrator turns.
    pub(super) turns: AtomicU64,
    /// Number of completed activities.
    pub(super) activities: AtomicU64,
    /// Number of work items that the worker abandoned because their completion failed.
    pub(super) refused: AtomicU64,
}

/// A task hub that the benchmark has created.
pub(super) struct TemporaryHub {
    pub(super) name: String,
    rpc: Rpc,
}

impl TemporaryHub {
    pub(super) async fn create(args: &BenchArgs) -> anyhow::Result<TemporaryHub> {
        let name = format!("bench-{:08x}", fastrand::u32(..));
        let headers = Headers::new(Some(&name), &args.dial)?;
        let channel = connect::channel(&args.endpoint.url, &args.dial).await?;
        let mut rpc = connect::durable_task_client(InterceptedService::new(channel, headers));
        let created = rpc.create_task_hub(wire::CreateTaskHubRequest::default()).await;
        created.map_err(Failure::from).context(
            "cannot create a task hub for the benchmark; to use an existing task hub, set --task-hub",
        )?;
        Ok(TemporaryHub { name, rpc })
    }

    #[allow(clippy::print_stderr)]
    pub(super) fn keep(self) {
        let name = self.name;
        eprintln!(
            "the instances stay in the task hub {name}; to delete them, run durahub hub delete {name} --yes"
        );
    }

    /// Deletes the task hub with all instances. If this fails, the function prints how to delete the task hub.
    #[allow(clippy::print_stderr)]
    pub(super) async fn delete(mut self) {
        if let Err(status) = self.rpc.delete_task_hub(wire::DeleteTaskHubRequest {}).await {
            let (name, error) = (self.name, Failure::from(status));
            eprintln!(
                "the task hub of the benchmark still exists ({error}); to delete it, run durahub hub delete {name} --yes"
            );
        }
    }
}

/// The server and the task hub that the benchmark measures.
pub(super) struct Target {
    endpoint: Endpoint,
    dialer: Dialer,
    headers: Headers,
    pub(super) counters: Arc<Counters>,
}

impl Target {
    /// Checks the arguments and the connection. A test call looks up a made-up instance id. This call fails if the
    /// server is unreachable or the task hub does not exist.
    pub(super) async fn connect(task_hub: &str, args: &BenchArgs) -> anyhow::Result<Target> {
        let url = &args.endpoint.url;
        let headers = Headers::new(Some(task_hub), &args.dial)?;
        let channel = connect::channel(url, &args.dial).await?;
        let request =
            wire::GetInstanceRequest { instance_id: "durahub-bench".into(), ..Default::default() };
        let connection = InterceptedService::new(channel, headers.clone());
        let response = connect::durable_task_client(connection).get_instance(request).await;
        response.map_err(Failure::from).with_context(|| format!("{url} refused a request"))?;
        let endpoint = connect::endpoint(url)?;
        let dialer = args.dial.grpc_dialer(endpoint.uri())?;
        Ok(Target { endpoint, dialer, headers, counters: Arc::default() })
    }

    /// Creates several clients, each with its own connection. More instances in flight need more connections.
    pub(super) fn clients(&self, in_flight: u32) -> Vec<Client> {
        let connections = in_flight.div_ceil(INSTANCES_PER_CONNECTION).clamp(1, MAX_CONNECTIONS);
        (0..connections).map(|_| self.client(self.headers.clone())).collect()
    }

    /// Creates a client with its own connection for one worker stream and its completions.
    pub(super) fn worker(&self, number: u32) -> anyhow::Result<Client> {
        let mut headers = self.headers.clone();
        headers.worker = Some(format!("durahub-bench:{}:{number}", std::process::id()).parse()?);
        Ok(self.client(headers))
    }

    /// Creates a client that connects when it sends its first call.
    fn client(&self, headers: Headers) -> Client {
        let channel = self.endpoint.connect_with_connector_lazy(self.dialer.clone());
        let rpc = connect::durable_task_client(InterceptedService::new(channel, headers));
        Client { rpc, counters: Arc::clone(&self.counters) }
    }
}

/// A client of the measured server. Clones share one connection.
#[derive(Clone)]
pub(in crate::commands) struct Client {
    pub(in crate::commands) rpc: Rpc,
    pub(in crate::commands) counters: Arc<Counters>,
}

impl Client {
    /// Sends a call, and repeats it while it fails with a transient error. The function `call` sends one attempt. Its
    /// second argument is the number of attempts that have failed.
    pub(super) async fn call<T, F>(&self, call: impl Fn(Rpc, u32) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let mut failures = 0;
        loop {
            match call(self.rpc.clone(), failures).await {
                Ok(response) => return Ok(response.into_inner()),
                Err(status) if !is_transient(&status) => return Err(status),
                Err(_) => failures += 1,
            }
            self.counters.retries.fetch_add(1, Relaxed);
            tokio::time::sleep(backoff(failures)).await;
        }
    }
}

/// Returns true if the server or the network caused the error. The same call may then succeed later.
fn is_transient(status: &Status) -> bool {
    use Code::{Aborted, Cancelled, DeadlineExceeded, Internal, Unavailable, Unknown};
    matches!(
        status.code(),
        Unavailable | Unknown | Internal | DeadlineExceeded | Cancelled | Aborted
    )
}

/// Returns the pause after a failed attempt. `failures` counts from 1. The pause doubles from 50 ms up to 2 s.
pub(super) fn backoff(failures: u32) -> Duration {
    Duration::from_millis(50 << failures.saturating_sub(1).min(6)).min(Duration::from_secs(2))
}
