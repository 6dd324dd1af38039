//! Makes calls: encodes their messages, adds request IDs, and repeats them while the cluster has no leader.

use std::marker::PhantomData;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{self, BoxStream, Stream, StreamExt, TryStreamExt};
use http::Extensions;
use prost::Message;
use skep_proto::channel::{self, ConnectError};
use skep_proto::ids::RequestId;
use tonic::client::Grpc;
use tonic::service::Routes;
use tonic::{Code, Response, Status};

use crate::error::RpcError;
use crate::method::{Method, Route, Scope, Streamed};
use crate::transport::{Channels, Connected, InProcess, Opening, RawResponses, Server};

/// How a request ID starts on the wire: field 1, with a length of 16 bytes.
const REQUEST_ID_HEADER: [u8; 2] = [0x0a, 16];

/// A call in progress. It borrows neither the client nor the request.
pub(crate) type Call<T> = BoxFuture<'static, Result<T, RpcError>>;

type RawCall<T> = BoxFuture<'static, Result<Response<T>, Status>>;

/// A connection to a daemon or a cluster. Clones share it.
#[derive(Clone)]
pub struct Client {
    server: Arc<dyn Server>,
    retries: bool,
}

impl Client {
    /// Uses an open connection, such as that of [`Channels::remote`].
    pub fn new(channels: Channels) -> Self {
        Self::of(Arc::new(Connected {
            cluster: Grpc::new(channels.cluster),
            node: Grpc::new(channels.node),
        }))
    }

    /// Connects to the daemon that listens on the Unix socket `path`.
    ///
    /// # Errors
    /// Fails if the socket is unreachable.
    pub fn local(path: &Path) -> BoxFuture<'_, Result<Self, ConnectError>> {
        Box::pin(async move {
            let channel = channel::connect_unix(path).await?;
            Ok(Self::new(Channels::to_daemon(channel)))
        })
    }

    /// Calls the services of this process. `identity` is added to the extensions of every request.
    pub fn for_engine_api(routes: Routes, identity: Extensions) -> Self {
        Self::of(Arc::new(InProcess { routes, identity }))
    }

    pub(crate) fn of(server: Arc<dyn Server>) -> Self {
        Self {
            server,
            retries: true,
        }
    }

    /// Returns a client that tries each call once, and so does not wait for a leader.
    #[must_use]
    pub fn once(&self) -> Self {
        Self {
            retries: false,
            ..self.clone()
        }
    }

    /// Calls a method that has one response. A command without a request ID gets a new one.
    pub fn call<Q: Message, R: Message + Default + 'static>(
        &self,
        method: Method<Q, R>,
        request: &Q,
    ) -> Call<R> {
        let requests = vec![with_request_id(method.route, request.encode_to_vec())];
        decoded(self.send(method.route, requests, only_response))
    }

    /// Calls a method with its default request.
    pub fn query<Q: Message + Default, R: Message + Default + 'static>(
        &self,
        method: Method<Q, R>,
    ) -> Call<R> {
        self.call(method, &Q::default())
    }

    /// Calls a method that has a stream of responses. A stream that breaks is not opened again.
    pub fn stream<Q: Message, R: 'static>(
        &self,
        method: Method<Q, Streamed<R>>,
        request: &Q,
    ) -> Call<Responses<R>> {
        let requests = vec![with_request_id(method.route, request.encode_to_vec())];
        Responses::of(self.send(method.route, requests, std::convert::identity))
    }

    /// Sends a stream of requests, and returns the one response. The call is never repeated.
    pub fn upload<Q: Message + 'static, R: Message + Default + 'static>(
        &self,
        method: Method<Streamed<Q>, R>,
        requests: impl Stream<Item = Q> + Send + 'static,
    ) -> Call<R> {
        let opening = self.server.open(method.route, encoded(requests));
        decoded(only_response(opening))
    }

    /// Like [`Self::upload`] for requests that are known in advance, so that the call can be repeated.
    pub fn upload_all<Q: Message, R: Message + Default + 'static>(
        &self,
        method: Method<Streamed<Q>, R>,
        requests: &[Q],
    ) -> Call<R> {
        let requests = requests
            .iter()
            .map(|request| request.encode_to_vec().into());
        decoded(self.send(method.route, requests.collect(), only_response))
    }

    /// Calls a method that streams in both directions. The call is never repeated.
    pub fn exchange<Q: Message + 'static, R: 'static>(
        &self,
        method: Method<Streamed<Q>, Streamed<R>>,
        requests: impl Stream<Item = Q> + Send + 'static,
    ) -> Call<Responses<R>> {
        Responses::of(self.server.open(method.route, encoded(requests)))
    }

    /// Sends `requests`, and sends them again while `read` fails for lack of a leader.
    fn send<T: Send + 'static>(
        &self,
        route: Route,
        requests: Vec<Bytes>,
        read: fn(Opening) -> RawCall<T>,
    ) -> RawCall<T> {
        let server = self.server.clone();
        let attempt = move || read(server.open(route, stream::iter(requests.clone()).boxed()));
        if !self.retries || route.scope == Scope::Node {
            return attempt();
        }

        // `retry` unwraps one response, and both ways must return the same type.
        channel::retry(move || attempt().map(|response| response.map(Response::new))).boxed()
    }
}

/// Returns a new request ID in wire format, for a caller that has to know the ID of its command.
pub fn request_id() -> Vec<u8> {
    RequestId::new(rand::random()).bits().to_be_bytes().to_vec()
}

/// Puts a new ID before an encoded command. In protobuf the last value of a field counts, so the caller's own ID stays.
fn with_request_id(route: Route, request: Vec<u8>) -> Bytes {
    if route.has_request_id {
        [&REQUEST_ID_HEADER[..], &request_id(), &request]
            .concat()
            .into()
    } else {
        request.into()
    }
}

fn encoded<Q: Message + 'static>(
    requests: impl Stream<Item = Q> + Send + 'static,
) -> BoxStream<'static, Bytes> {
    requests
        .map(|request| request.encode_to_vec().into())
        .boxed()
}

fn only_response(opening: Opening) -> RawCall<Bytes> {
    Box::pin(async move {
        let mut response = opening.await?;
        let message = response.get_mut().try_next().await?;
        let message = message.ok_or_else(|| Status::internal("the server sent no response"))?;

        // Reads the trailers; otherwise a forwarded call would be reset.
        response.get_mut().try_next().await?;
        Ok(response.map(|_| message))
    })
}

fn decoded<R: Message + Default + 'static>(call: RawCall<Bytes>) -> Call<R> {
    Box::pin(async move { decode(call.await?.into_inner()) })
}

fn decode<R: Message + Default>(bytes: Bytes) -> Result<R, RpcError> {
    R::decode(bytes).map_err(|error| RpcError::new(Code::Internal, error.to_string()))
}

/// The responses of a streaming call. Dropping them cancels the call.
pub struct Responses<T> {
    stream: RawResponses,
    message: PhantomData<fn() -> T>,
}

impl<T: 'static> Responses<T> {
    fn of(opening: Opening) -> Call<Self> {
        Box::pin(async move {
            Ok(Self {
                stream: opening.await?.into_inner(),
                message: PhantomData,
            })
        })
    }
}

impl<T: Message + Default> Responses<T> {
    /// Returns the next response, or `None` at the end. Dropping the future loses no response.
    ///
    /// # Errors
    /// Fails if the server ends the call with an error, or the connection breaks.
    pub async fn message(&mut self) -> Result<Option<T>, RpcError> {
        self.next().await.transpose()
    }
}

impl<T: Message + Default> Stream for Responses<T> {
    type Item = Result<T, RpcError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = std::task::ready!(self.stream.poll_next_unpin(context));
        Poll::Ready(next.map(|bytes| decode(bytes?)))
    }
}
