//! `durahub health`: requests the health of a node, from its HTTP port or from its gRPC port.
//!
//! The HTTP port answers from the start of the process, and names the checks that fail. The gRPC port only says whether
//! the node is ready.
//!
//! The container image of Durahub contains no other HTTP client, so health checks of containers run this command.

use std::error::Error as _;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use axum::http::{StatusCode, Uri};
use clap::Args;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use super::connect::{self, ServerAddress};
use crate::client_args::ClientArgs;

/// Time limit for the complete response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of response bytes that the command reads. Real responses have one line per check.
const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// Arguments of `durahub health`.
#[derive(Debug, Args)]
pub struct HealthArgs {
    /// URL of the HTTP port or the gRPC port of the node. Use https:// if the node has a certificate. Only the HTTP port
    /// says why a node is not ready.
    #[arg(
        long,
        value_name = "URL",
        env = "DURAHUB_ENDPOINT",
        default_value = "http://127.0.0.1:8082"
    )]
    endpoint: ServerAddress,
    /// Check only that the process responds. This check also succeeds while the node starts, drains or has no quorum.
    #[arg(long)]
    live: bool,
    #[command(flatten)]
    dial: ClientArgs,
}

/// Requests the health of a node. Returns the text of the response if its status is 200.
///
/// # Errors
///
/// If the node does not respond within 5 seconds, or responds with another status than 200.
pub async fn run(args: &HealthArgs) -> anyhow::Result<String> {
    let url = page(&args.endpoint.url, if args.live { "/livez" } else { "/readyz" })?;
    let response = async {
        match get(&args.dial, &url).await {
            Err(error) => check_grpc(args).await.unwrap_or(Err(error)),
            response => response,
        }
    };
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, response).await;
    let response = response
        .unwrap_or_else(|_| Err(anyhow!("the node did not respond within {RESPONSE_TIMEOUT:?}")));
    let (status, body) = response.with_context(|| format!("cannot get {url}"))?;
    let text = body.trim_end().replace('\n', "; ");
    ensure!(status == StatusCode::OK, "{} is not ready ({status}): {text}", args.endpoint.url);
    Ok(body)
}

/// Returns whether a URL belongs to the HTTP port of a node.
pub(crate) async fn is_http_port(url: &str, dial: &ClientArgs) -> bool {
    let Ok(url) = page(url, "/livez") else { return false };
    let response = tokio::time::timeout(RESPONSE_TIMEOUT, get(dial, &url)).await;
    response.is_ok_and(|response| response.is_ok_and(|(_, body)| body == "alive\n"))
}

/// Returns the URL of a page of the HTTP port.
fn page(endpoint: &str, path: &str) -> anyhow::Result<Uri> {
    let full_url = connect::with_scheme(endpoint);
    let url = format!("{}{path}", full_url.trim_end_matches('/')).parse::<Uri>().ok();
    let url = url.filter(|url| matches!(url.scheme_str(), Some("http" | "https")));
    url.with_context(|| {
        format!("--endpoint {endpoint} is not valid; write http://HOST:PORT or https://HOST:PORT")
    })
}

/// Requests the health of a node from its gRPC port. Returns the status and the text that the HTTP port would return.
/// Returns `None` if no gRPC server responds.
async fn check_grpc(args: &HealthArgs) -> Option<anyhow::Result<(StatusCode, String)>> {
    let endpoint = connect::endpoint(&args.endpoint.url).ok()?;
    let dialer = args.dial.grpc_dialer(endpoint.uri()).ok()?;
    let mut client = HealthClient::new(endpoint.connect_with_connector(dialer).await.ok()?);
    let checked = client.check(HealthCheckRequest::default()).await;
    Some(match checked.map(|response| response.into_inner().status()) {
        Ok(_) if args.live => Ok((StatusCode::OK, "alive\n".to_owned())),
        Ok(ServingStatus::Serving) => Ok((StatusCode::OK, "ready\n".to_owned())),
        Ok(_) => {
            let text = "the HTTP port of the node (by default 8082) names the reason";
            Ok((StatusCode::SERVICE_UNAVAILABLE, text.to_owned()))
        }
        // A status with a `source` is a transport error, so no gRPC server has responded.
        Err(status) if status.source().is_some() => return None,
        Err(status) => Err(anyhow!("{}", status.message())),
    })
}

/// Sends a GET request. Returns the status and the body of the response.
async fn get(dial: &ClientArgs, url: &Uri) -> anyhow::Result<(StatusCode, String)> {
    let response = dial.http_client(url)?.get(url.to_string()).send().await;
    let mut response = response.map_err(|error| match error.is_connect() {
        true => anyhow!(error.without_url()),
        false => anyhow!("the response is not HTTP; check that --endpoint is the HTTP port"),
    })?;
    let mut body = Vec::new();
    while body.len() < MAX_RESPONSE_BYTES
        && let Some(chunk) = response.chunk().await?
    {
        body.extend_from_slice(&chunk);
    }
    Ok((response.status(), String::from_utf8_lossy(&body).into_owned()))
}
