//! The channel from a client or worker to the gRPC services of a simulated node.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};
use harness::history_checker::calls;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::{Request, Response};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;

use crate::machine;
use crate::network::{Broken, Connection, Side};
use crate::process::Process;

/// Connects to one machine, and again after the connection has broken. Clones share the connection.
#[derive(Clone)]
struct Channel {
    client: Arc<Process>,
    machine: u64,
    connection: Arc<Mutex<Option<Arc<Connection>>>>,
}

pub(crate) fn connect(client: &Arc<Process>, machine: u64) -> calls::Channel {
    calls::Channel::new(Channel { client: Arc::clone(client), machine, connection: Arc::default() })
}

impl Channel {
    fn connect(&self) -> Option<Arc<Connection>> {
        let mut connection = self.connection.lock();
        if !connection.as_ref().is_some_and(|it| it.is_open()) {
            let server = machine::process(self.machine).filter(|it| it.services.lock().is_some());
            *connection = server.map(|server| Connection::open(Arc::clone(&self.client), server));
        }
        connection.clone()
    }

    async fn send(self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let connection = self.connect().ok_or_else(|| Status::unavailable("connection refused"))?;
        let server_side = Arc::clone(&connection);
        let call = connection.call(async move {
            let mut services =
                server_side.server().services.lock().clone().expect("the port is open");
            let is_endless = request.uri().path().ends_with("/GetWorkItems");
            let Ok(response) = services.call(request).await;
            let (head, body) = response.into_parts();
            if !is_endless {
                return Response::from_parts(head, Body::new(body.collect().await.unwrap()));
            }
            let (sender, frames) = mpsc::unbounded_channel();
            // The trailers end a body. A further poll is not allowed.
            let sent = stream::unfold(Some(body), async |body| {
                let mut body = body?;
                let frame = body.frame().await?.unwrap();
                let rest = frame.is_data().then_some(body);
                Some((Ok(frame), rest))
            });
            server_side.forward(Side::Server, sent.boxed(), sender);
            let end = stream::iter([Err(Status::unknown("the connection broke"))]);
            let frames = UnboundedReceiverStream::new(frames).chain(end);
            Response::from_parts(head, Body::new(StreamBody::new(frames)))
        });
        call.await.map_err(|Broken| Status::unknown("the connection broke"))
    }
}

/// Reads the time limit of a call. tonic writes limits between 0.1 s and one day in microseconds or milliseconds.
fn time_limit(request: &Request<Body>) -> Duration {
    let Some(text) = request.headers().get("grpc-timeout") else { return Duration::MAX };
    match text.to_str().unwrap().split_at(text.len() - 1) {
        (count, "u") => Duration::from_micros(count.parse().unwrap()),
        (count, _) => Duration::from_millis(count.parse().unwrap()),
    }
}

impl Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Response<Body>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let response = tokio::time::timeout(time_limit(&request), self.clone().send(request));
        response
            .map(|it| it.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response"))))
            .boxed()
    }
}
