//! `GetWorkItems`, the stream from which a worker receives its work.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use durahub_api::{Api, NodeStopping, OutgoingItem, StreamRequest, WorkerInfo};
use durahub_base::auth::{Identity, StreamAccess};
use durahub_base::tls::ConnectionInfo;
use durahub_proto::{ErrorReason, wire};
use futures::future::OptionFuture;
use futures::stream::poll_fn;
use futures::{StreamExt as _, TryStreamExt as _};
use tonic::{Code, Request, Response, Status};

use super::encoded_streams::Messages;
use super::{RpcResult, is_forwarded, resolve_hub, worker_names};

/// Delay before the server refuses a worker stream, if it has already refused one on the same connection.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);
/// The name, the SDK and the identity of a worker are each truncated to this number of characters.
const WORKER_TEXT_MAX: usize = 200;

pub(super) async fn open(
    api: Api,
    mut request: Request<wire::GetWorkItemsRequest>,
) -> RpcResult<Messages<OutgoingItem>> {
    let hub = match resolve_hub(&api, request.metadata()).await {
        Err(refusal) if refusal.code() == Code::NotFound => {
            delay_repeated_refusal(&request, &refusal, "its task hub exists").await;
            return Err(refusal);
        }
        resolved => resolved?,
    };
    let names = worker_names::names_in(request.metadata());
    if let Err(refusal) = &names {
        delay_repeated_refusal(&request, refusal, "its header is corrected").await;
    }
    let names = names?;
    let states_names = names.is_some();
    if let Some(names) = names {
        names.replace_names_of(request.get_mut());
    }
    let worker = worker_info(&request);
    let header = |name| Some(request.metadata().get(name)?.to_str().ok()?.to_owned());
    let user_agent = header("user-agent").unwrap_or_default();
    let forwarded_for =
        header("x-forwarded-for").or_else(|| header("forwarded")).unwrap_or_default();
    let forwarded_for = forwarded_for.chars().take(WORKER_TEXT_MAX).collect();
    let access = request.extensions().get::<StreamAccess>().cloned();
    let lost = worker_lost(&request, access.clone());
    let connection = request.extensions().get::<ConnectionInfo>();
    let is_refused = connection.map(|it| it.completion_refused.clone()).unwrap_or_default();
    let request = request.into_inner();
    let mut stream = api.work_items(StreamRequest {
        hub,
        request,
        worker,
        user_agent,
        forwarded_for,
        states_names,
    });
    lost.into_iter().for_each(|lost| stream.follow_worker(lost));
    if let Some(access) = &access {
        stream.end_after_expiry(access.is_expired.clone(), is_refused);
    }
    // Workers connect again after a delay if the stream ends with an error. If it ended with OK, some of them would
    // connect again without any delay (R1.40).
    let closing = move |NodeStopping| match &access {
        Some(access) if *access.is_expired.borrow() => ErrorReason::Unauthenticated
            .error("the token has expired; connect again with a new token"),
        _ => ErrorReason::Unavailable
            .error("this server is shutting down, or the task hub was deleted; connect again"),
    };
    Ok(Response::new(poll_fn(move |cx| stream.poll_item(cx).map(Some)).map_err(closing).boxed()))
}

/// Slows down a worker that keeps opening streams that the server refuses. Some workers retry without a pause. The first
/// refusal on a connection is logged, and later refusals are delayed.
async fn delay_repeated_refusal<T>(request: &Request<T>, refusal: &Status, remedy: &str) {
    let Some(connection) = request.extensions().get::<ConnectionInfo>() else { return };
    if connection.worker_refused.swap(true, Ordering::Relaxed) {
        return tokio::time::sleep(REFUSAL_DELAY).await;
    }
    tracing::warn!(
        client = %connection.remote,
        reason = refusal.message(),
        "refused a worker; it gets no work until {remedy}"
    );
}

/// Describes the worker that opens a stream.
fn worker_info(request: &Request<wire::GetWorkItemsRequest>) -> WorkerInfo {
    let header = |name| request.metadata().get(name).and_then(|value| value.to_str().ok());
    let text = |text: &str| text.chars().take(WORKER_TEXT_MAX).collect();
    let worker_instance_id = request.get_ref().worker_instance_id.as_str();
    let connection = request.extensions().get::<ConnectionInfo>();
    let identity = request.extensions().get::<Arc<Identity>>();
    WorkerInfo {
        // The header `workerid` contains the name of the worker. If the header is missing, a field of the request
        // contains the name. Both are optional (R1.13).
        name: text(header("workerid").unwrap_or(worker_instance_id)),
        address: connection.map_or_else(String::new, |it| it.remote.to_string()),
        // The header `user-agent` names the gRPC library. Only some SDKs also send their own name (R1.12).
        sdk: text(header("x-user-agent").or_else(|| header("user-agent")).unwrap_or_default()),
        identity: identity.map_or_else(String::new, |it| text(&it.name)),
    }
}

/// Returns a future that ends with the reason when a worker counts as lost. `None` if the connection belongs to a proxy,
/// because it then says nothing about the worker.
fn worker_lost(
    request: &Request<wire::GetWorkItemsRequest>,
    access: Option<StreamAccess>,
) -> Option<impl Future<Output = String> + Send + use<>> {
    if is_forwarded(request.metadata()) {
        return None;
    }
    let mut end = request.extensions().get::<ConnectionInfo>()?.end.subscribe();
    Some(async move {
        let closed = async { end.wait_for(Option::is_some).await.ok().and_then(|it| it.clone()) };
        tokio::select! {
            reason = closed => reason.unwrap_or_default(),
            Some(true) = OptionFuture::from(access.map(StreamAccess::ends_by_revocation)) => {
                "its token or role was revoked".to_owned()
            }
        }
    })
}
