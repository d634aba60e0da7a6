//! Routes for the streams that contain histories. The generated service cannot send events that are already encoded.

use std::marker::PhantomData;

use axum::routing::{MethodRouter, any};
use bytes::BufMut as _;
use durahub_api::{Api, OutgoingItem};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use prost::Message;
use tonic::codec::{BufferSettings, Codec, EncodeBuf, Encoder};
use tonic::server::{Grpc, ServerStreamingService};
use tonic::{Request, Status};
use tonic_prost::ProstDecoder;

use super::RpcResult;

pub(super) type Messages<M> = BoxStream<'static, Result<M, Status>>;

/// Answers the request `Q` with a stream of the messages `M`.
pub(super) type Handler<Q, M> = fn(Api, Request<Q>) -> BoxFuture<'static, RpcResult<Messages<M>>>;

/// A message that is partly or completely encoded.
pub(super) trait Encoded: Send + 'static {
    fn write(self, buffer: &mut EncodeBuf<'_>);
}

impl Encoded for OutgoingItem {
    fn write(self, buffer: &mut EncodeBuf<'_>) {
        buffer.reserve(self.encoded_len());
        self.encode(buffer);
    }
}

impl Encoded for Vec<u8> {
    fn write(self, buffer: &mut EncodeBuf<'_>) {
        buffer.put_slice(&self);
    }
}

pub(super) fn route<Q: Message + Default + 'static, M: Encoded>(
    api: Api,
    handler: Handler<Q, M>,
) -> MethodRouter {
    any(async move |request: axum::extract::Request| {
        // The throttle limits the size of the request, and the handler that of each message.
        let mut grpc = Grpc::new(EncodedCodec(PhantomData)).max_decoding_message_size(usize::MAX);
        grpc.server_streaming(Service(api, handler), request).await
    })
}

struct Service<Q, M>(Api, Handler<Q, M>);

impl<Q, M> ServerStreamingService<Q> for Service<Q, M> {
    type Response = M;
    type ResponseStream = Messages<M>;
    type Future = BoxFuture<'static, RpcResult<Messages<M>>>;

    fn call(&mut self, request: Request<Q>) -> Self::Future {
        self.1(self.0.clone(), request)
    }
}

struct EncodedCodec<Q, M>(PhantomData<fn(Q, M)>);

impl<Q: Message + Default + 'static, M: Encoded> Codec for EncodedCodec<Q, M> {
    type Encode = M;
    type Decode = Q;
    type Encoder = Self;
    type Decoder = ProstDecoder<Q>;

    fn encoder(&mut self) -> Self {
        Self(PhantomData)
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstDecoder::new(BufferSettings::default())
    }
}

impl<Q, M: Encoded> Encoder for EncodedCodec<Q, M> {
    type Item = M;
    type Error = Status;

    fn encode(&mut self, message: M, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.write(buffer);
        Ok(())
    }
}
