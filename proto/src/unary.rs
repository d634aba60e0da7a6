//! Passes the messages of unary calls through tonic without their types. `build.rs` makes the generated code use this.
//!
//! The compiler copies tonic's generic code for each pair of message types. With one pair for all unary calls, it
//! compiles this code once instead of more than a hundred times.

use bytes::{Buf as _, Bytes};
use prost::Message;
use tonic::body::Body;
use tonic::client::{Grpc, GrpcService};
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{BoxFuture, StdError};
use tonic::server::UnaryService;
use tonic::{Request, Response, Status};

use crate::codec::{buffer_settings, write};

/// Writes a message to the buffer of a call.
type Outgoing = Box<dyn FnOnce(&mut EncodeBuf<'_>) + Send + Sync>;

fn outgoing(message: impl Message + 'static) -> Outgoing {
    Box::new(move |buffer| write(&message, buffer))
}

fn decode<T: Message + Default>(bytes: Bytes) -> Result<T, Status> {
    // gRPC prescribes the code `INTERNAL` for a message that cannot be parsed.
    T::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

/// Makes a call as a client.
pub(crate) async fn call<C, Q: Message + 'static, A: Message + Default>(
    client: &mut Grpc<C>,
    request: Request<Q>,
    path: PathAndQuery,
    codec: UntypedCodec,
) -> Result<Response<A>, Status>
where
    C: GrpcService<Body>,
    C::ResponseBody: Send + 'static,
    <C::ResponseBody as tonic::codegen::Body>::Error: Into<StdError>,
{
    let response = client.unary(request.map(outgoing), path, codec).await?;
    let (metadata, bytes, extensions) = response.into_parts();
    Ok(Response::from_parts(metadata, decode(bytes)?, extensions))
}

type UntypedResponse = BoxFuture<Response<Outgoing>, Status>;

/// A method of a server.
pub(crate) struct UntypedMethod(Box<dyn FnMut(Request<Bytes>) -> UntypedResponse + Send>);

impl UntypedMethod {
    pub(crate) fn new<Q: Message + Default, A: Message + 'static>(
        mut method: impl UnaryService<Q, Response = A, Future = BoxFuture<Response<A>, Status>>
        + Send
        + 'static,
    ) -> Self {
        Self(Box::new(move |request| {
            let (metadata, extensions, bytes) = request.into_parts();
            let request = decode(bytes).map(|it| Request::from_parts(metadata, extensions, it));
            let response = request.map(|request| method.call(request));
            Box::pin(async move { Ok(response?.await?.map(outgoing)) })
        }))
    }
}

impl UnaryService<Bytes> for UntypedMethod {
    type Response = Outgoing;
    type Future = UntypedResponse;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        self.0(request)
    }
}

pub(crate) struct UntypedCodec;

impl Codec for UntypedCodec {
    type Encode = Outgoing;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for UntypedCodec {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, write: Outgoing, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        write(buffer);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}

impl Decoder for UntypedCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}
