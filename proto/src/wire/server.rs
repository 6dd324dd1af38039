//! One path through tonic's server for all methods with a single request message.
//!
//! The generated servers would compile tonic's framing once more for every method. `build.rs` makes them call this module,
//! where only decoding and encoding depend on the message. A stream of requests keeps its type, because handlers receive it.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use futures_util::future::{self, BoxFuture};
use futures_util::stream::BoxStream;
use futures_util::{Stream, TryFutureExt, TryStreamExt};
use prost::Message;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::server::{ServerStreamingService, UnaryService};
use tonic::{Request, Response, Status};

type Responding<R> = BoxFuture<'static, Result<Response<R>, Status>>;

/// A method that takes an encoded request.
pub(crate) struct Method<R>(Box<dyn FnMut(Request<Bytes>) -> Responding<R> + Send>);

impl<R> tower::Service<Request<Bytes>> for Method<R> {
    type Response = Response<R>;
    type Error = Status;
    type Future = Responding<R>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Bytes>) -> Responding<R> {
        (self.0)(request)
    }
}

pub(crate) fn unary<Q, S>(mut service: S) -> Method<Reply>
where
    Q: Message + Default + 'static,
    S: UnaryService<Q, Response: Message + 'static, Future: Send + 'static> + Send + 'static,
{
    decoding(move |request| {
        Box::pin(
            service
                .call(request)
                .map_ok(|response| response.map(Reply::new)),
        )
    })
}

pub(crate) fn server_streaming<Q, S>(mut service: S) -> Method<Replies>
where
    Q: Message + Default + 'static,
    S: ServerStreamingService<Q> + Send + 'static,
    S::Response: Message + 'static,
    S::ResponseStream: Send + 'static,
    S::Future: Send + 'static,
{
    let replies = |stream: S::ResponseStream| Replies(Box::pin(stream.map_ok(Reply::new)));
    decoding(move |request| {
        Box::pin(
            service
                .call(request)
                .map_ok(move |response| response.map(replies)),
        )
    })
}

fn decoding<Q: Message + Default + 'static, R: Send + 'static>(
    mut call: impl FnMut(Request<Q>) -> Responding<R> + Send + 'static,
) -> Method<R> {
    Method(Box::new(move |request: Request<Bytes>| {
        let (metadata, extensions, bytes) = request.into_parts();
        match Q::decode(bytes) {
            Ok(message) => call(Request::from_parts(metadata, extensions, message)),
            // The code that gRPC specifies for a message that cannot be parsed.
            Err(error) => Box::pin(future::err(Status::internal(error.to_string()))),
        }
    }))
}

type Encode = dyn FnOnce(&mut EncodeBuf<'_>) -> Result<(), prost::EncodeError> + Send;

/// A response of any type. It is encoded straight into the connection's buffer, so a large one is not copied.
pub(crate) struct Reply(Box<Encode>);

impl Reply {
    fn new<M: Message + 'static>(message: M) -> Self {
        Self(Box::new(move |buffer| message.encode(buffer)))
    }
}

/// A named type: rustc cannot prove a future `Send` that holds the boxed stream in tonic's adapters.
pub(crate) struct Replies(BoxStream<'static, Result<Reply, Status>>);

impl Stream for Replies {
    type Item = Result<Reply, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.as_mut().poll_next(context)
    }
}

pub(crate) struct ByteCodec;

impl Codec for ByteCodec {
    type Encode = Reply;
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

impl Encoder for ByteCodec {
    type Item = Reply;
    type Error = Status;

    fn encode(&mut self, reply: Reply, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        (reply.0)(buffer).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for ByteCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_handler_gets_the_callers_identity_and_no_malformed_request() {
        let mut method = decoding(|request: Request<u64>| {
            let identity = request.extensions().get::<char>().copied();
            Box::pin(future::ok(Response::new((*request.get_ref(), identity))))
        });

        let mut request = Request::new(Bytes::from(7_u64.encode_to_vec()));
        request.extensions_mut().insert('a');
        assert_eq!(
            (method.0)(request).await.unwrap().into_inner(),
            (7, Some('a'))
        );

        let refused = (method.0)(Request::new(Bytes::from_static(&[8]))).await;
        assert_eq!(refused.unwrap_err().code(), tonic::Code::Internal);
    }
}
