//! A client for the REST API of the task hub `default`.

use std::io;
use std::net::SocketAddr;

use durahub_proto::own::RestRequest;
use durahub_proto::own::rest_service_client::RestServiceClient;
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::{IntoRequest, Status};

use crate::wait::{CALL_LIMIT, within_time};

/// `route` is a method and a path, such as `GET /entities`. The path of the task hub is added unless it begins with `/api`.
pub fn message(route: &str, body: Value) -> RestRequest {
    let (method, path) = route.split_once(' ').expect("a route has a method");
    let hub = if path.starts_with("/api") { "" } else { "/api/v1/hubs/default" };
    let body = if body.is_null() { String::new() } else { body.to_string() };
    RestRequest { method: method.into(), path: format!("{hub}{path}"), body, ..Default::default() }
}

/// Sends a request through the gRPC port, as the command line does. Returns null if the answer has no body.
pub async fn forward<C>(channel: C, request: impl IntoRequest<RestRequest>) -> Result<Value, Status>
where
    C: GrpcService<Body, ResponseBody = Body>,
{
    let body = RestServiceClient::new(channel).call(request).await?.into_inner().body;
    Ok(if body.is_empty() { Value::Null } else { serde_json::from_str(&body).expect("JSON") })
}

/// A request for the HTTP port. Each one uses a connection of its own.
#[derive(Clone, Debug)]
pub struct Request {
    head: String,
    body: String,
}

/// The answer to a request.
#[derive(Clone, Debug, PartialEq)]
pub struct Answer {
    pub status: u16,
    /// The header `Location`, or the empty text.
    pub location: String,
    /// The header `ETag`, or the empty text.
    pub tag: String,
    /// The headers `Durahub-Warning`, as one text.
    pub warning: String,
    /// The header `Retry-After`, or the empty text.
    pub retry_after: String,
    /// Null without a body.
    pub body: Value,
}

/// A request that the node has received, or will receive.
pub struct Sent(TcpStream);

impl Request {
    /// [`message`] describes `route`.
    pub fn new(route: &str, body: Value) -> Request {
        let RestRequest { method, path, body, .. } = message(route, body);
        Request {
            head: format!("{method} {path} HTTP/1.0\r\nContent-Length: {}\r\n", body.len()),
            body,
        }
    }

    pub fn get(path: &str) -> Request {
        Request::new(&format!("GET {path}"), Value::Null)
    }

    pub fn header(mut self, name: &str, value: &str) -> Request {
        self.head += &format!("{name}: {value}\r\n");
        self
    }

    pub fn key(self, key: &str) -> Request {
        self.header("Idempotency-Key", key)
    }

    /// Waits for a change since an earlier answer.
    pub fn after(&self, earlier: &Answer, seconds: u32) -> Request {
        self.clone().header("If-None-Match", &earlier.tag).wait(seconds)
    }

    pub fn wait(self, seconds: u32) -> Request {
        self.header("Prefer", &format!("wait={seconds}"))
    }

    /// Sends the request, and does not read its answer yet.
    pub async fn begin(&self, address: SocketAddr) -> io::Result<Sent> {
        let mut socket = TcpStream::connect(address).await?;
        socket.write_all(format!("{}\r\n{}", self.head, self.body).as_bytes()).await?;
        Ok(Sent(socket))
    }

    /// Returns the answer of a node that must give one.
    pub async fn send(&self, address: SocketAddr) -> Answer {
        self.try_send(address).await.expect("the node answers")
    }

    pub async fn try_send(&self, address: SocketAddr) -> io::Result<Answer> {
        self.begin(address).await?.answer().await
    }
}

impl Sent {
    pub async fn answer(mut self) -> io::Result<Answer> {
        let mut text = String::new();
        within_time(CALL_LIMIT, "a request is answered", self.0.read_to_string(&mut text)).await?;
        let (head, body) = text.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
        let status = head[9..12].parse().map_err(io::Error::other)?;
        let [location, tag, warning, retry_after] =
            ["location: ", "etag: ", "durahub-warning: ", "retry-after: "]
                .map(|name| head.lines().filter_map(|line| line.strip_prefix(name)).collect());
        let body =
            if matches!(status, 204 | 304) { Value::Null } else { serde_json::from_str(body)? };
        Ok(Answer { status, location, tag, warning, retry_after, body })
    }
}

impl Answer {
    /// Checks the status and the text of a warning.
    #[track_caller]
    pub fn warns(&self, status: u16, part: &str) {
        assert!(
            self.status == status && self.warning.contains(part),
            "expected {status} {part:?}: {self:?}"
        );
    }

    /// Checks the status and the text of an error.
    #[track_caller]
    pub fn is_problem(&self, status: u16, part: &str) {
        let detail = self.body["detail"].as_str().unwrap_or_default();
        assert!(
            self.status == status && detail.contains(part),
            "expected {status} {part:?}: {self:?}"
        );
    }
}
