//! Connects to a running server. This module also defines the arguments that all commands for a running server share.

use std::error::Error as _;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args, ValueEnum};
use durahub_cluster::admin::AdminClient;
use durahub_proto::wire::task_hub_sidecar_service_client::TaskHubSidecarServiceClient;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use super::failure::{EXIT_CODES, Failure, Reason, add_causes};
use super::health;
use crate::cli::client_args::ClientArgs;

/// A connection to a server. It adds headers to each call: the credentials, and the name of the task hub if the command
/// works with one task hub.
pub(super) type Connection = InterceptedService<Channel, Headers>;
/// A client of the Durable Task service.
pub(super) type Rpc = TaskHubSidecarServiceClient<Connection>;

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
const MAX_MESSAGE: usize = 64 << 20;

/// Arguments for the connection to a server and for the output.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Server")]
pub(super) struct ServerArgs {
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
    #[arg(long, global = true, value_enum, default_value_t = Output::Table)]
    pub(super) output: Output,
    #[command(flatten)]
    dial: ClientArgs,
}

/// Arguments of a command that works in one task hub.
#[derive(Args, Clone, Debug)]
pub(super) struct InHub<C: clap::Subcommand> {
    #[command(subcommand)]
    pub(super) command: C,
    #[command(flatten)]
    pub(super) server: ServerArgs,
    #[command(flatten)]
    pub(super) hub: HubArg,
}

/// Argument for the task hub of a command.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Server", after_help = EXIT_CODES)]
pub(super) struct HubArg {
    /// Task hub. Default: that of the connection string, or default.
    #[arg(long, global = true, value_name = "NAME", env = "DURAHUB_TASK_HUB")]
    task_hub: Option<String>,
}

/// The value of `--endpoint`: a URL, or a connection string such as `Endpoint=URL;TaskHub=NAME`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ServerAddress {
    pub(super) url: String,
    /// The task hub of a connection string.
    task_hub: Option<String>,
}

impl FromStr for ServerAddress {
    type Err = String;

    /// Reads the keys of a connection string in any order, and ignores keys that only concern the SDKs.
    fn from_str(text: &str) -> Result<ServerAddress, String> {
        let text = text.trim();
        let pairs = text.split(';').filter_map(|pair| pair.split_once('='));
        let value_of = |name: &str| {
            let mut found = pairs.clone().filter(|(key, _)| key.trim().eq_ignore_ascii_case(name));
            found.next().map(|(_, value)| value.trim().to_owned())
        };
        match value_of("Endpoint") {
            Some(url) => Ok(ServerAddress { url, task_hub: value_of("TaskHub") }),
            None if text.contains(';') => Err("a connection string needs Endpoint=URL".to_owned()),
            None => Ok(ServerAddress { url: text.to_owned(), task_hub: None }),
        }
    }
}

impl ServerAddress {
    /// Returns the task hub for a command. `named` is the value of `--task-hub`.
    pub(super) fn task_hub(&self, named: Option<&str>) -> String {
        named.or(self.task_hub.as_deref()).unwrap_or("default").to_owned()
    }
}

/// Output format of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Output {
    /// Text for people. The format can change between versions.
    Table,
    /// JSON for programs.
    Json,
}

impl ServerArgs {
    pub(super) fn task_hub(&self, named: &HubArg) -> String {
        self.endpoint.task_hub(named.task_hub.as_deref())
    }

    /// Connects a client of the Durable Task service for one task hub.
    pub(super) async fn connect_to_hub(&self, task_hub: &str) -> Result<Rpc, Failure> {
        Ok(durable_task_client(self.connect(Some(task_hub)).await?))
    }

    pub(super) async fn connect_as_operator(&self) -> Result<AdminClient, Failure> {
        admin_client(&self.endpoint.url, &self.dial).await
    }

    /// Connects to the services of the server, for one task hub or for all.
    pub(super) async fn connect(&self, task_hub: Option<&str>) -> Result<Connection, Failure> {
        let headers = Headers::new(task_hub, &self.dial)?;
        Ok(InterceptedService::new(channel(&self.endpoint.url, &self.dial).await?, headers))
    }
}

/// Creates a client of the Durable Task service.
pub(super) fn durable_task_client(connection: Connection) -> Rpc {
    TaskHubSidecarServiceClient::new(connection)
        .max_decoding_message_size(MAX_MESSAGE)
        .max_encoding_message_size(MAX_MESSAGE)
}

/// Connects a client for the requests of operators.
pub(super) async fn admin_client(url: &str, args: &ClientArgs) -> Result<AdminClient, Failure> {
    let channel = channel(url, args).await?;
    Ok(AdminClient::new(channel, args.authorization().map_err(invalid_argument)?))
}

/// Opens a connection to the server at a URL. If the URL is that of an HTTP port, the error says so.
pub(super) async fn channel(url: &str, args: &ClientArgs) -> Result<Channel, Failure> {
    let dialer = args.grpc_dialer().map_err(invalid_argument)?;
    let error: Box<dyn std::error::Error + Send + Sync> =
        match endpoint(url)?.connect_with_connector(dialer).await {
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
        return Err(Failure::new(Reason::Usage, text));
    }
    let mut text = format!("cannot connect to {url}");
    add_causes(&mut text, &*error);
    Err(Failure::new(Reason::Unreachable, text))
}

/// Returns the settings for connections to the server at a URL.
pub(super) fn endpoint(url: &str) -> Result<Endpoint, Failure> {
    let endpoint = Endpoint::from_shared(with_scheme(url)).map_err(|error| {
        Failure::new(
            Reason::Usage,
            format!("--endpoint {url} is not valid ({error}); write http://HOST:PORT"),
        )
    })?;
    Ok(endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT))
}

/// Adds `http://` to an address without a scheme.
pub(super) fn with_scheme(url: &str) -> String {
    if url.contains("://") { url.to_owned() } else { format!("http://{url}") }
}

/// Converts an error about the TLS or authentication arguments to a `Failure`.
pub(super) fn invalid_argument(error: anyhow::Error) -> Failure {
    Failure::new(Reason::Usage, format!("{error:#}"))
}

/// Adds the same headers to every call as the SDKs (R1.12).
#[derive(Clone)]
pub(super) struct Headers {
    task_hub: Option<MetadataValue<Ascii>>,
    /// Id of the worker. Only workers send this header.
    pub(super) worker: Option<MetadataValue<Ascii>>,
    authorization: Option<MetadataValue<Ascii>>,
}

impl Headers {
    /// Creates the headers for calls. `task_hub` is `None` if the calls do not belong to a single task hub.
    pub(super) fn new(task_hub: Option<&str>, args: &ClientArgs) -> Result<Headers, Failure> {
        let task_hub = task_hub.map(|name| {
            name.parse().map_err(|_| {
                let text = format!(
                    "the task hub name {name:?} is not valid; use letters, digits, - and _ only"
                );
                Failure::new(Reason::Usage, text)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_is_a_url_or_a_connection_string() {
        for (text, url, hub) in [
            ("http://a:8080", "http://a:8080", "default"),
            ("Endpoint=http://a:1;TaskHub=orders;Authentication=None", "http://a:1", "orders"),
            (" taskhub = b; endpoint = https://a ", "https://a", "b"),
        ] {
            let address: ServerAddress = text.parse().unwrap();
            assert_eq!((address.url.as_str(), address.task_hub(None).as_str()), (url, hub));
            assert_eq!(address.task_hub(Some("mine")), "mine");
        }
        "TaskHub=b;Authentication=None".parse::<ServerAddress>().unwrap_err();
    }
}
