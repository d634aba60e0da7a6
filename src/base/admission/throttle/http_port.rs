//! Applies the limits of the gRPC port to the requests of the dashboard and the REST API.

use std::any::Any;

use bytes::Bytes;
use http_body::Body;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use tokio::sync::OwnedSemaphorePermit;
use tonic::Status;
use tonic::codegen::StdError;

use super::{MAX_UNRESERVED, Throttle};
use crate::tls::ConnectionInfo;

/// Maximum size of a body in bytes. Escapes can make a payload of 1 MiB six times as large.
const BODY_BYTES: usize = 8 << 20;

impl Throttle {
    /// Counts a request for its connection and its task hub. The request is in flight until the result is dropped.
    pub fn begin_http_call(
        &self,
        hub: &str,
        connection: &ConnectionInfo,
    ) -> Result<impl Any + Send + use<>, Status> {
        self.begin_call(hub, &self.connection(Some(connection)))
    }

    /// Waits until the node has memory for a body, and reads the body. Also returns the permits for this memory.
    pub async fn read_http_body(
        &self,
        connection: &ConnectionInfo,
        body: impl Body<Data = Bytes, Error: Into<StdError>>,
    ) -> Result<(Bytes, Vec<OwnedSemaphorePermit>), Status> {
        let (limits, memory) = {
            let node = self.0.node.read();
            (node.limits, node.memory[0].clone())
        };
        let limit = limits.message_bytes.min(BODY_BYTES);
        let too_large = || {
            Status::out_of_range(format!(
                "the body is larger than the limit of {limit} bytes; send less data"
            ))
        };
        let permits = match body.size_hint().upper().map_or(limit, |bytes| bytes as usize) {
            ..=MAX_UNRESERVED => Vec::new(),
            bytes if bytes > limit => return Err(too_large()),
            bytes => {
                memory.acquire(&self.connection(Some(connection)).memory[0], bytes, None).await?
            }
        };
        match tokio::time::timeout(limits.request_time, Limited::new(body, limit).collect()).await {
            Ok(Ok(body)) => Ok((body.to_bytes(), permits)),
            Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large()),
            Ok(Err(error)) => {
                Err(Status::invalid_argument(format!("body: cannot be read: {error}")))
            }
            Err(_) => {
                Err(Status::deadline_exceeded("the body did not arrive within limits.request_time"))
            }
        }
    }
}
