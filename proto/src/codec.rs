//! The protobuf codec for the streams of the SDK services. Unary calls use [`unary`](crate::unary).

use std::marker::PhantomData;

use prost::Message;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, EncodeBuf, Encoder};
use tonic_prost::ProstCodec;

/// Initial size of a buffer. tonic's default is 8 KiB for each request and each response, but most messages are small.
const BUFFER_BYTES: usize = 512;

/// A stream passes its messages to the connection when they have this size. This is tonic's default.
const YIELD_BYTES: usize = 32 << 10;

pub(crate) fn buffer_settings() -> BufferSettings {
    BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)
}

/// Enlarges the buffer once for each message. With tonic's encoder, the buffer doubles and is copied many times.
pub(crate) fn write(message: &impl Message, buffer: &mut EncodeBuf<'_>) {
    buffer.reserve(message.encoded_len());
    message.encode_raw(buffer);
}

/// tonic's protobuf codec with small initial buffers.
pub(crate) struct SmallBufferCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for SmallBufferCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T: Message + Send + 'static, U: Message + Default + Send + 'static> Codec
    for SmallBufferCodec<T, U>
{
    type Encode = T;
    type Decode = U;
    type Encoder = ReservingEncoder<T>;
    type Decoder = <ProstCodec<T, U> as Codec>::Decoder;

    fn encoder(&mut self) -> Self::Encoder {
        ReservingEncoder(PhantomData)
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstCodec::<T, U>::raw_decoder(buffer_settings())
    }
}

pub(crate) struct ReservingEncoder<T>(PhantomData<T>);

impl<T: Message> Encoder for ReservingEncoder<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        write(&message, buffer);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}
