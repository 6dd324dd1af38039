//! Carries encoded messages to a daemon, to a remote cluster, or to the services in this process.
//!
//! The generated clients would compile tonic's client once more for every method. Here it is compiled for bytes, and only
//! the encoding of the messages is generic.

use bytes::{Buf, BufMut, Bytes};
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, Stream, StreamExt};
use http::Extensions;
use http::uri::PathAndQuery;
use skep_proto::backup::MAX_STATE_BYTES;
use skep_proto::channel::{self, AccessToken, Managers, NoManager, RemoteChannel};
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::interceptor::InterceptedService;
use tonic::service::{Interceptor, Routes};
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};
use tower::util::Either;

use crate::method::{Route, Scope};

/// The maximum size of a manager's response in bytes: a list of 100,000 tasks takes 40 MB.
const MAX_RESPONSE_BYTES: usize = 256 << 20;

/// A transport that adds the token, if any, to each call.
pub type AuthTransport = InterceptedService<Transport, CallAuth>;

/// A channel to the local daemon or to a remote cluster.
pub type Transport = Either<Channel, RemoteChannel>;

/// The credentials sent with each call.
#[derive(Clone)]
pub enum CallAuth {
    /// None: on a Unix socket, the kernel identifies the peer.
    Nothing,
    /// A bearer token.
    Token(MetadataValue<Ascii>),
    /// The call is rejected: only a node's own daemon can serve it.
    NotFromHere,
}

impl Interceptor for CallAuth {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        match self {
            Self::Nothing => Ok(request),
            Self::Token(token) => {
                request
                    .metadata_mut()
                    .insert("authorization", token.clone());
                Ok(request)
            }
            Self::NotFromHere => {
                let route = request.extensions().get::<Route>();
                let instead = route.and_then(|route| cluster_command(route.path));
                let instead =
                    instead.map(|command| format!("; for a service, use: skep {command}"));
                Err(Status::failed_precondition(format!(
                    "this command needs a node's own daemon (its status, containers, images or volumes) and is not \
                     available remotely; run it on the node, or through an SSH context to that node{}",
                    instead.unwrap_or_default()
                )))
            }
        }
    }
}

/// Returns the command that does the work of a node's method through any manager.
fn cluster_command(path: &str) -> Option<&'static str> {
    Some(match path.rsplit('.').next()?.split_once('/')? {
        ("Standalone", "Attach") => "task exec",
        ("Containers", "Stats") => "service stats",
        ("Containers", "List") => "service ps",
        ("Containers", "Inspect") => "task inspect",
        ("Containers", "Top") => "task debug",
        ("ContainerFiles", _) => "task cp",
        ("Standalone", "Create") => "service run, or skep task debug",
        ("Standalone", "Start" | "Stop") => "service scale",
        ("Volumes", "ListVolumes") => "volume ls --cluster",
        _ => return None,
    })
}

/// One connection, with the credentials for each kind of call.
#[derive(Clone)]
pub struct Channels {
    /// For the calls that any manager serves.
    pub cluster: AuthTransport,
    /// For the calls that a node's own daemon serves.
    pub node: AuthTransport,
}

impl Channels {
    /// Uses a channel that ends at a daemon's Unix socket.
    pub fn to_daemon(channel: Channel) -> Self {
        let node = InterceptedService::new(Either::Left(channel), CallAuth::Nothing);
        Self {
            cluster: node.clone(),
            node,
        }
    }

    /// Connects to any of `managers` that responds, and authenticates with `token`.
    ///
    /// # Errors
    /// Fails if no manager of the token's cluster responds.
    pub fn remote(
        managers: Managers,
        token: AccessToken,
    ) -> BoxFuture<'static, Result<Self, NoManager>> {
        Box::pin(async move {
            let transport =
                Either::Right(channel::connect_remote(managers, token.root_digest).await?);

            // A token prints as ASCII, so it is a valid header.
            let bearer = MetadataValue::<Ascii>::try_from(format!("Bearer {token}"));
            let auth = bearer.map_or(CallAuth::Nothing, |mut bearer| {
                bearer.set_sensitive(true);
                CallAuth::Token(bearer)
            });
            Ok(Self {
                cluster: InterceptedService::new(transport.clone(), auth),
                node: InterceptedService::new(transport, CallAuth::NotFromHere),
            })
        })
    }
}

/// The encoded responses of a call.
pub(crate) type RawResponses = BoxStream<'static, Result<Bytes, Status>>;

/// A call that waits for the headers of its response.
pub(crate) type Opening = BoxFuture<'static, Result<Response<RawResponses>, Status>>;

/// Starts calls.
pub(crate) trait Server: Send + Sync {
    fn open(&self, route: Route, requests: BoxStream<'static, Bytes>) -> Opening;
}

/// A server in another process.
pub(crate) struct Connected {
    pub(crate) cluster: Grpc<AuthTransport>,
    pub(crate) node: Grpc<AuthTransport>,
}

impl Server for Connected {
    fn open(&self, route: Route, requests: BoxStream<'static, Bytes>) -> Opening {
        let mut grpc = match route.scope {
            Scope::Cluster => self
                .cluster
                .clone()
                .max_decoding_message_size(MAX_RESPONSE_BYTES),
            Scope::Node => self.node.clone().max_decoding_message_size(MAX_STATE_BYTES),
        };
        let mut request = Request::new(Requests(requests));
        request.extensions_mut().insert(route);
        let path = PathAndQuery::from_static(route.path);

        Box::pin(async move {
            if let Err(error) = grpc.ready().await {
                return Err(Status::unknown(format!(
                    "the connection is not ready: {error}"
                )));
            }
            grpc.streaming(request, path, RawCodec).await.map(boxed)
        })
    }
}

/// The services of this process, as the Engine API calls them for one caller.
pub(crate) struct InProcess {
    pub(crate) routes: Routes,
    pub(crate) identity: Extensions,
}

impl Server for InProcess {
    fn open(&self, route: Route, requests: BoxStream<'static, Bytes>) -> Opening {
        let mut grpc = Grpc::new(self.routes.clone()).max_decoding_message_size(usize::MAX);
        let mut request = Request::new(Requests(requests));
        *request.extensions_mut() = self.identity.clone();
        request
            .metadata_mut()
            .insert(skep_proto::engine_api::HEADER, 1_u16.into());
        let path = PathAndQuery::from_static(route.path);

        Box::pin(async move { grpc.streaming(request, path, RawCodec).await.map(boxed) })
    }
}

fn boxed(response: Response<Streaming<Bytes>>) -> Response<RawResponses> {
    response.map(StreamExt::boxed)
}

/// A request stream as a named type: rustc cannot prove a future `Send` that holds the boxed one in tonic's adapters.
struct Requests(BoxStream<'static, Bytes>);

impl Stream for Requests {
    type Item = Bytes;

    fn poll_next(
        mut self: std::pin::Pin<&mut Self>,
        context: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Bytes>> {
        self.0.poll_next_unpin(context)
    }
}

/// Passes encoded messages through.
struct RawCodec;

impl Codec for RawCodec {
    type Encode = Bytes;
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

impl Encoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(item);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
