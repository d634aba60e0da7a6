//! A scheduler that knows only the calls with which a worker receives and answers turns. It stores nothing.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use durahub_api::model::Instance;
use durahub_proto::{Extensions, wire};
use futures::future::{BoxFuture, Ready, ready};
use futures::{FutureExt as _, stream};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio_stream::wrappers::{TcpListenerStream, UnboundedReceiverStream};
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::{Grpc, UnaryService};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

use super::verdict::Replay;

/// The SDKs accept messages of 4 MiB (R1.23). A worker must request a history above this size separately.
const HISTORY_BYTES: usize = (4 << 20) - (128 << 10);

/// The actions of a turn, or why there are none.
type Answer = Result<Vec<wire::OrchestratorAction>, &'static str>;

/// The stream of a worker.
#[derive(Clone)]
struct Worker {
    request: wire::GetWorkItemsRequest,
    items: mpsc::UnboundedSender<Result<wire::WorkItem, Status>>,
}

impl Worker {
    fn accepts(&self, instance: &Instance) -> bool {
        let filters =
            self.request.work_item_filters.as_ref().filter(|it| **it != Default::default());
        filters.is_none_or(|filters| {
            filters.orchestrations.iter().any(|it| {
                it.name.to_lowercase() == instance.name.to_lowercase()
                    && (it.versions.is_empty()
                        || it
                            .versions
                            .iter()
                            .any(|it| it == instance.version.as_deref().unwrap_or_default()))
            })
        })
    }
}

/// A turn that a worker has received.
struct OpenTurn {
    history: Vec<Bytes>,
    /// The actions of the parts that have arrived.
    actions: Vec<wire::OrchestratorAction>,
    done: oneshot::Sender<Answer>,
}

/// All clones share one state.
#[derive(Clone, Default)]
pub(super) struct Scheduler {
    workers: watch::Sender<Vec<Worker>>,
    /// By instance id, which is also the completion token. The Go SDK returns no token.
    turns: Arc<Mutex<HashMap<String, OpenTurn>>>,
    /// The task hub that each call must name.
    secret: Option<Arc<str>>,
}

impl Scheduler {
    /// Serves workers until the returned task is dropped.
    pub(super) fn start(listener: TcpListener, secret: Option<String>) -> (Scheduler, JoinSet<()>) {
        let scheduler = Scheduler { secret: secret.map(Arc::from), ..Default::default() };
        let server = tonic::transport::Server::builder()
            .serve_with_incoming(scheduler.clone(), TcpListenerStream::new(listener));
        (scheduler, JoinSet::from_iter([server.map(drop)]))
    }

    /// Waits for a worker, and returns its answer to a history.
    pub(super) async fn answer(&self, instance: &Instance, replay: &Replay) -> Answer {
        let id = &instance.instance_id;
        let is_open = |worker: &Worker| !worker.items.is_closed();
        let mut workers = self.workers.subscribe();
        let connected =
            workers.wait_for(|all| all.iter().any(is_open)).await.map(|all| all.clone());
        let mut connected = connected.into_iter().flatten().filter(is_open);
        let worker =
            connected.find(|it| it.accepts(instance)).ok_or("the worker's filters exclude it")?;
        let is_long =
            replay.past_events.iter().map(|event| event.len() + 8).sum::<usize>() > HISTORY_BYTES;
        if is_long
            && !worker
                .request
                .capabilities()
                .any(|it| it == wire::WorkerCapability::HistoryStreaming)
        {
            return Err("its history does not fit into a message");
        }
        let turn = wire::OrchestratorRequest {
            instance_id: id.clone(),
            execution_id: Some(instance.execution_id.as_str().into()),
            past_events: if is_long { Vec::new() } else { replay.past_events.clone() },
            new_events: replay.new_events.clone(),
            requires_history_streaming: is_long,
            ..wire::OrchestratorRequest::for_worker()
        };
        let (done, answer) = oneshot::channel();
        let open = OpenTurn { history: replay.past_events.clone(), actions: Vec::new(), done };
        self.turns.lock().insert(id.clone(), open);
        let request = Some(wire::work_item::Request::OrchestratorRequest(turn));
        let _ = worker.items.send(Ok(wire::WorkItem { request, completion_token: id.clone() }));
        tokio::select! {
            biased;
            Ok(answer) = answer => answer,
            () = worker.items.closed() => Err("the worker has disconnected; a Go worker crashes on non-determinism"),
        }
    }

    #[allow(deprecated, reason = "workers still send large answers in parts")]
    fn complete(&self, response: wire::OrchestratorResponse) {
        let mut turns = self.turns.lock();
        let Some(mut turn) = turns.remove(&response.instance_id) else { return };
        turn.actions.extend(response.actions);
        if response.is_partial {
            turns.insert(response.instance_id, turn);
        } else if response.requires_history {
            let _ = turn.done.send(Err("the worker has lost the history"));
        } else {
            let _ = turn.done.send(Ok(turn.actions));
        }
    }

    /// Compares hashes, so that the time of an answer says nothing about the secret.
    fn admits(&self, headers: &http::HeaderMap) -> bool {
        let hash = |bytes: &[u8]| digest(&SHA256, bytes);
        let named = headers.get("taskhub").map_or(&[][..], http::HeaderValue::as_bytes);
        self.secret.as_ref().is_none_or(|it| hash(it.as_bytes()).as_ref() == hash(named).as_ref())
    }

    async fn route(self, request: http::Request<Body>) -> http::Response<Body> {
        fn grpc<T: prost::Message + 'static, U: prost::Message + Default + 'static>()
        -> Grpc<ProstCodec<T, U>> {
            let grpc = Grpc::new(ProstCodec::default()).max_decoding_message_size(usize::MAX);
            grpc.accept_compressed(tonic::codec::CompressionEncoding::Gzip)
        }
        if !self.admits(request.headers()) {
            let text = "this durahub replay needs its secret; use the TaskHub of the connection string that it has printed";
            return Status::unauthenticated(text).into_http();
        }
        match request.uri().path().strip_prefix("/TaskHubSidecarService/") {
            Some("Hello") => grpc().unary(Hello, request).await,
            Some("GetWorkItems") => {
                let connect = |request| {
                    let (items, receiver) = mpsc::unbounded_channel();
                    // The first message tells the worker that its stream is open (R1.28).
                    let ping = Some(wire::work_item::Request::HealthPing(wire::HealthPing {}));
                    let _ = items.send(Ok(wire::WorkItem { request: ping, ..Default::default() }));
                    self.workers.send_modify(|workers| workers.push(Worker { request, items }));
                    UnboundedReceiverStream::new(receiver)
                };
                grpc().server_streaming(Call(connect), request).await
            }
            Some("CompleteOrchestratorTask") => {
                grpc().unary(Call(|response| self.complete(response)), request).await
            }
            Some("AbandonTaskOrchestratorWorkItem") => {
                let abandon = |it: wire::AbandonOrchestrationTaskRequest| {
                    if let Some(turn) = self.turns.lock().remove(&it.completion_token) {
                        let _ = turn.done.send(Err(
                            "the worker has refused it, for example because of its version",
                        ));
                    }
                };
                grpc().unary(Call(abandon), request).await
            }
            Some("StreamInstanceHistory") => {
                let read = |it: wire::StreamInstanceHistoryRequest| {
                    let events =
                        self.turns.lock().get(&it.instance_id).map(|turn| turn.history.clone());
                    let chunks = events
                        .into_iter()
                        .flatten()
                        .map(|event| Ok(wire::HistoryChunk { events: vec![event] }));
                    stream::iter(chunks)
                };
                grpc().server_streaming(Call(read), request).await
            }
            _ => {
                Status::unimplemented("durahub replay serves only the turns of workers").into_http()
            }
        }
    }
}

impl Service<http::Request<Body>> for Scheduler {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        self.clone().route(request).map(Ok).boxed()
    }
}

/// Announces the extensions, without which the provider for Durable Functions takes no work. A replay has no limits.
struct Hello;

impl UnaryService<()> for Hello {
    type Response = ();
    type Future = Ready<Result<Response<()>, Status>>;

    fn call(&mut self, _: Request<()>) -> Self::Future {
        let mut response = Response::new(());
        Extensions { payload_bytes: usize::MAX, id_length: usize::MAX }.announce(&mut response);
        ready(Ok(response))
    }
}

/// A gRPC method that answers at once.
struct Call<F>(F);

impl<F: FnMut(T) -> U, T, U> Service<Request<T>> for Call<F> {
    type Response = Response<U>;
    type Error = Status;
    type Future = Ready<Result<Response<U>, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<T>) -> Self::Future {
        ready(Ok(Response::new(self.0(request.into_inner()))))
    }
}
