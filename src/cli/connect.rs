//! Connects to a running server. This module also defines the arguments that all commands for a running server share.

use std::error::Error as _;
use std::time::Duration;

use clap::{Args, ValueEnum};
use durahub_base::input::choice;
use durahub_base::input::endpoint::means_task_hub;
use durahub_base::telemetry::logs;
use durahub_cluster::admin::AdminClient;
use durahub_proto::wire::task_hub_sidecar_service_client::TaskHubSidecarServiceClient;
use durahub_proto::{ErrorReason, RECEIVE_BYTES_HEADER};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use super::failure::{EXIT_CODES, Failure, Reason, add_causes};
use super::rest::Rest;
use super::{health, hub, output};
use crate::client_args::ClientArgs;

pub use durahub_base::input::endpoint::ServerAddress;

/// A connection to a server. It adds headers to each call: the credentials, and the name of the task hub if the command
/// works with one task hub.
pub type Connection = InterceptedService<Channel, Headers>;
/// A client of the Durable Task service.
pub type Rpc = TaskHubSidecarServiceClient<Connection>;

pub(crate) const HUB_VARIABLE: &str = "DURAHUB_TASK_HUB";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time between two HTTP/2 pings. They detect a lost server even while a call waits for hours.
const KEEPALIVE: Duration = Duration::from_secs(20);
/// Time limit for the response to an HTTP/2 ping. Without a response, the connection counts as broken.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// HTTP/2 flow control window of each call, in bytes.
const STREAM_WINDOW: u32 = 1 << 20;
/// HTTP/2 flow control window of each connection, in bytes.
const CONNECTION_WINDOW: u32 = 8 << 20;
/// Maximum size of a message in bytes. Servers must not send messages above 4 MiB (R1.23), but the command line also
/// accepts larger ones.
pub(crate) const MAX_MESSAGE: usize = 64 << 20;

/// Arguments for the connection to a server and for the output.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Server")]
pub struct ServerArgs {
    /// URL of the gRPC port of any node, or the connection string that the server prints.
    #[arg(
        long,
        global = true,
        value_name = "URL",
        env = "DURAHUB_ENDPOINT",
        default_value = "http://127.0.0.1:8080"
    )]
    endpoint: ServerAddress,
    /// Output format.
    #[arg(id = "format", long = "output", value_name = "OUTPUT", global = true)]
    #[arg(value_enum, default_value_t = Output::Table)]
    pub(crate) output: Output,
    /// Exit with 0 if the wanted state exists already.
    #[arg(long, global = true, env = "DURAHUB_IDEMPOTENT", value_parser = choice::switch)]
    pub(crate) idempotent: bool,
    #[command(flatten)]
    dial: ClientArgs,
}

/// Arguments of a command that works in one task hub.
#[derive(Args, Clone, Debug)]
pub struct InHub<C: clap::Subcommand> {
    #[command(subcommand)]
    pub(crate) command: C,
    #[command(flatten)]
    pub(crate) server: ServerArgs,
    #[command(flatten)]
    pub(crate) hub: HubArg,
}

/// Argument for the task hub of a command.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Server", after_help = EXIT_CODES)]
pub(crate) struct HubArg {
    /// Task hub. Default: that of the connection string, or default.
    #[arg(long, global = true, value_name = "NAME", env = HUB_VARIABLE)]
    task_hub: Option<String>,
}

/// A command that works in one task hub.
pub trait ChangesData {
    fn changes_data(&self) -> bool;
}

impl<C: clap::Subcommand + ChangesData> InHub<C> {
    /// Runs the command with the name of its task hub.
    pub async fn run(
        self,
        run: impl AsyncFnOnce(C, &ServerArgs, &str) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let task_hub = self.server.task_hub(&self.hub)?;
        if self.command.changes_data() {
            logs::print_error(&format!("task hub: {}\n", output::escape_controls(&task_hub)));
        }
        let Err(error) = Box::pin(run(self.command, &self.server, &task_hub)).await else {
            return Ok(());
        };
        // The server cannot name a similar task hub, because the caller may have no role in it.
        if error
            .downcast_ref()
            .is_some_and(|it: &Failure| it.error_reason == Some(ErrorReason::HubNotFound))
            && let Some(similar) = hub::similar_name(&self.server, &task_hub).await
        {
            return Err(Failure::new(
                Reason::NotFound,
                format!("Task hub not found: {task_hub}. Did you mean {similar}?"),
            )
            .because(ErrorReason::HubNotFound)
            .into());
        }
        Err(error)
    }
}

/// Returns the task hub for a command. `named` is the value of `--task-hub` or of its variable.
pub fn select_task_hub(address: &ServerAddress, named: Option<&str>) -> Result<String, Failure> {
    let variable = std::env::var(HUB_VARIABLE).ok();
    if let (Some(named), Some(other)) = (named, &address.task_hub)
        && named.trim() != other
        && variable.as_deref() == Some(named)
    {
        output::note(&format!(
            "{HUB_VARIABLE}={named} overrides TaskHub={other} of the connection string"
        ));
    }
    let set = std::env::vars_os()
        .filter(|(_, value)| !value.is_empty())
        .filter_map(|(name, _)| name.into_string().ok());
    // DURAHUB_TASK_HUBS is a setting of the server.
    let mut misspelt = set.filter(|name| name != "DURAHUB_TASK_HUBS" && name != HUB_VARIABLE);
    match (
        named.or(address.task_hub.as_deref()),
        misspelt.find(|it| it.strip_prefix("DURAHUB_").is_some_and(means_task_hub)),
    ) {
        (None, Some(name)) => {
            Err(Failure::usage(format!("unknown variable {name}; did you mean {HUB_VARIABLE}?")))
        }
        (task_hub, _) => Ok(task_hub.unwrap_or("default").trim().to_owned()),
    }
}

/// Output format of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Text for people. The format can change between versions.
    Table,
    /// JSON for programs.
    Json,
}

impl Output {
    /// Prints a result in this format.
    pub fn print(self, text: &str, json: &impl serde::Serialize) -> anyhow::Result<()> {
        match self {
            Output::Table => output::print(text),
            Output::Json => output::print_json(json),
        }
    }
}

impl ServerArgs {
    pub(crate) fn task_hub(&self, named: &HubArg) -> Result<String, Failure> {
        select_task_hub(&self.endpoint, named.task_hub.as_deref())
    }

    /// The task hub of the connection string.
    pub(crate) fn task_hub_of_endpoint(&self) -> Option<String> {
        self.endpoint.task_hub.clone()
    }

    /// Connects a client of the Durable Task service for one task hub.
    pub(crate) async fn connect_to_hub(&self, task_hub: &str) -> Result<Rpc, Failure> {
        Ok(durable_task_client(self.connect(Some(task_hub)).await?))
    }

    /// Connects for the work in a task hub. As for the SDKs, the server may create a missing one.
    pub(crate) async fn open(&self, task_hub: &str) -> Result<Rest, Failure> {
        Ok(Rest::new(self.connect(Some(task_hub)).await?, &["hubs", task_hub]))
    }

    /// Connects for the requests below a path. This creates no task hub.
    pub(crate) async fn rest(&self, base: &[&str]) -> Result<Rest, Failure> {
        Ok(Rest::new(self.connect(None).await?, base))
    }

    pub(crate) fn has_credential(&self) -> bool {
        self.dial.has_credential()
    }

    pub(crate) async fn connect_as_operator(&self) -> Result<AdminClient, Failure> {
        admin_client(&self.endpoint.url, &self.dial).await
    }

    /// Connects to the services of the server, for one task hub or for all.
    pub(crate) async fn connect(&self, task_hub: Option<&str>) -> Result<Connection, Failure> {
        let headers = Headers::new(task_hub, &self.dial)?;
        Ok(InterceptedService::new(channel(&self.endpoint.url, &self.dial).await?, headers))
    }
}

/// Creates a client of the Durable Task service.
pub fn durable_task_client(connection: Connection) -> Rpc {
    TaskHubSidecarServiceClient::new(connection)
        .max_decoding_message_size(MAX_MESSAGE)
        .max_encoding_message_size(MAX_MESSAGE)
}

/// Connects a client for the requests of operators.
pub(crate) async fn admin_client(url: &str, args: &ClientArgs) -> Result<AdminClient, Failure> {
    let channel = channel(url, args).await?;
    Ok(AdminClient::new(channel, args.authorization().map_err(invalid_argument)?))
}

/// Opens a connection to the server at a URL. If the URL is that of an HTTP port, the error says so.
pub async fn channel(url: &str, args: &ClientArgs) -> Result<Channel, Failure> {
    let endpoint = endpoint(url)?;
    let dialer = args.grpc_dialer(endpoint.uri()).map_err(invalid_argument)?;
    let error: Box<dyn std::error::Error + Send + Sync> =
        match endpoint.connect_with_connector(dialer).await {
            Err(error) => error.into(),
            // Check that the server speaks gRPC. Any gRPC response proves this, even `UNIMPLEMENTED`. A status with a
            // `source` is a transport error, not a response.
            Ok(channel) => {
                let mut client = HealthClient::new(channel.clone());
                match client.check(HealthCheckRequest::default()).await {
                    Err(status) if status.source().is_some() => status.into(),
                    _ => return Ok(channel),
                }
            }
        };
    if health::is_http_port(url, args).await {
        let text = format!(
            "{url} is the HTTP port of a node, for health and metrics; --endpoint must be its gRPC port (by default \
             8080)"
        );
        return Err(Failure::usage(text));
    }
    let mut text = format!("cannot connect to {url}");
    add_causes(&mut text, &*error);
    if text.contains("InvalidContentType") {
        text += "; the port has no TLS, so write http:// instead of https://";
    } else if text.contains("UnknownIssuer") || text.contains("BadSignature") {
        text +=
            "; this machine does not trust the server's certificate, so pass its CA with --ca-file";
    }
    Err(Failure::new(Reason::Unreachable, text))
}

/// Returns the settings for connections to the server at a URL.
pub fn endpoint(url: &str) -> Result<Endpoint, Failure> {
    let endpoint = Endpoint::from_shared(with_scheme(url)).map_err(|error| {
        Failure::usage(format!("--endpoint {url} is not valid ({error}); write http://HOST:PORT"))
    })?;
    if !endpoint.uri().path().trim_matches('/').is_empty() {
        let text = format!(
            "--endpoint {url} has a path; write http://HOST:PORT, and name the task hub with --task-hub"
        );
        return Err(Failure::usage(text));
    }
    Ok(endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT))
}

/// Adds `http://` to an address without a scheme.
pub(crate) fn with_scheme(url: &str) -> String {
    if url.contains("://") { url.to_owned() } else { format!("http://{url}") }
}

/// Converts an error about the TLS or authentication arguments to a `Failure`.
pub(crate) fn invalid_argument(error: anyhow::Error) -> Failure {
    Failure::usage(format!("{error:#}"))
}

/// Adds the same headers to every call as the SDKs (R1.12).
#[derive(Clone)]
pub struct Headers {
    task_hub: Option<MetadataValue<Ascii>>,
    /// Id of the worker. Only workers send this header.
    pub worker: Option<MetadataValue<Ascii>>,
    authorization: Option<MetadataValue<Ascii>>,
}

impl Headers {
    /// Creates the headers for calls. `task_hub` is `None` if the calls do not belong to a single task hub.
    pub fn new(task_hub: Option<&str>, args: &ClientArgs) -> Result<Headers, Failure> {
        let task_hub = task_hub.map(|name| {
            name.parse().map_err(|_| {
                let text = format!(
                    "the task hub name {name:?} is not valid; use letters, digits, - and _ only"
                );
                Failure::usage(text)
            })
        });
        let authorization = args.authorization().map_err(invalid_argument)?;
        Ok(Headers { task_hub: task_hub.transpose()?, worker: None, authorization })
    }
}

impl Interceptor for Headers {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let metadata = request.metadata_mut();
        let agent = MetadataValue::from_static(concat!("durahub-cli/", env!("CARGO_PKG_VERSION")));
        metadata.insert("x-user-agent", agent);
        metadata.insert(RECEIVE_BYTES_HEADER, MAX_MESSAGE.into());
        for (name, value) in [
            ("taskhub", &self.task_hub),
            ("workerid", &self.worker),
            ("authorization", &self.authorization),
        ] {
            if let Some(value) = value {
                metadata.insert(name, value.clone());
            }
        }
        Ok(request)
    }
}
