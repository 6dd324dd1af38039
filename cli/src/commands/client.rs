//! The connection to the local daemon or a remote cluster, and retries while the cluster has no leader.

use std::error::Error as _;
use std::future::Future;
use std::process::ExitCode;

use anyhow::Context;
use skep_deploy::rollout::RolloutResult;
pub use skep_proto::channel::repeats;
use skep_proto::channel::retry;
use skep_proto::channel::{self, ConnectError, NoManager, RemoteChannel};
use skep_proto::ids::RequestId;
use skep_proto::level::Feature;
use skep_proto::wire::v1;
use skep_proto::wire::v1::containers_client::ContainersClient;
use skep_proto::wire::v1::control_client::ControlClient;
use skep_proto::wire::v1::drills_client::DrillsClient;
use skep_proto::wire::v1::images_client::ImagesClient;
use skep_proto::wire::v1::local_client::LocalClient;
use skep_proto::wire::v1::streams_client::StreamsClient;
use skep_proto::wire::v1::tokens_client::TokensClient;
use skep_proto::wire::v1::volumes_client::VolumesClient;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status, Streaming};
use tower::util::Either;

#[doc(hidden)]
pub use crate::compat::in_commands_client::*;
use crate::endpoint::{Target, TargetOptions};
use crate::output::hangup::stdout_closed;

/// The error for an RPC that the server does not implement.
const UNIMPLEMENTED_HINT: &str = "the server runs an older release, which does not support this request; upgrade it, managers first";

/// The maximum response size in bytes: a list of 100,000 tasks takes 40 MB.
const MAX_RESPONSE_BYTES: usize = 256 << 20;

/// A transport that adds the token, if any, to each call.
type AuthTransport = InterceptedService<Transport, CallAuth>;

/// A channel to the local daemon or to a remote cluster.
type Transport = Either<Channel, RemoteChannel>;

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
            Self::NotFromHere => Err(Status::failed_precondition(
                "this command needs a node's own daemon (its status, containers, images or volumes) and is not \
                 available remotely; run it on the node, or with: skep --context default",
            )),
        }
    }
}

/// The gRPC clients for the local daemon or a remote cluster.
#[derive(Clone)]
pub struct Client {
    /// The cluster control API.
    pub control: ControlClient<AuthTransport>,
    /// Access tokens.
    pub tokens: TokensClient<AuthTransport>,
    /// The daemon itself.
    pub local: LocalClient<AuthTransport>,
    /// Images of this node.
    pub images: ImagesClient<AuthTransport>,
    /// Volumes of this node.
    pub volumes: VolumesClient<AuthTransport>,
    /// The containers of this node.
    pub containers: ContainersClient<AuthTransport>,
    /// Failover drills.
    pub drills: DrillsClient<AuthTransport>,
    /// Logs and exec sessions across the cluster.
    pub streams: StreamsClient<AuthTransport>,
}

impl Client {
    /// Connects to the target that `said` selects.
    ///
    /// # Errors
    /// Fails if the context or address is invalid or unreachable.
    pub async fn connect(said: &TargetOptions) -> anyhow::Result<Self> {
        match said.reach()? {
            Target::Socket(path) => {
                let channel = channel::connect_unix(&path).await;
                let channel = match (&said.token, &said.host) {
                    (Some(_), None) => channel.context(
                        "SKEP_TOKEN is set, but no SKEP_HOST gives the cluster's address",
                    )?,
                    _ => channel?,
                };
                let way = Either::Left(channel);
                Ok(Self::over(&way, &CallAuth::Nothing, &CallAuth::Nothing))
            }
            Target::Outside(managers, token) => {
                let outside = channel::connect_remote(managers, token.root_digest).await?;
                let mut shown = MetadataValue::try_from(format!("Bearer {token}"))?;
                shown.set_sensitive(true);
                let shown = CallAuth::Token(shown);
                Ok(Self::over(
                    &Either::Right(outside),
                    &shown,
                    &CallAuth::NotFromHere,
                ))
            }
        }
    }

    /// `shown` is sent with cluster calls, `own` with node-local calls.
    fn over(way: &Transport, shown: &CallAuth, own: &CallAuth) -> Self {
        let line = |shown: &CallAuth| InterceptedService::new(way.clone(), shown.clone());
        Self {
            control: ControlClient::new(line(shown)).max_decoding_message_size(MAX_RESPONSE_BYTES),
            tokens: TokensClient::new(line(shown)),
            local: LocalClient::new(line(own)),
            images: ImagesClient::new(line(own)),
            volumes: VolumesClient::new(line(own)),
            containers: ContainersClient::new(line(own)),
            drills: DrillsClient::new(line(shown)),
            streams: StreamsClient::new(line(shown)),
        }
    }
}

/// Returns a new request ID in wire format.
pub fn request() -> Vec<u8> {
    RequestId::new(rand::random()).bits().to_be_bytes().to_vec()
}

/// A failed call: the message for the user, without gRPC details, and the status code.
#[derive(Clone, Debug)]
pub struct RpcError {
    /// The gRPC status code.
    pub code: Code,
    text: String,
}

impl std::fmt::Display for RpcError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for RpcError {}

/// Converts the status of a failed call into an error.
pub fn said(status: &Status) -> anyhow::Error {
    anyhow::Error::new(RpcError {
        code: status.code(),
        text: text_of(status),
    })
}

/// Returns the message of a failed call. If no manager responded, lists the error of each one tried.
pub fn text_of(status: &Status) -> String {
    if status.code() == Code::Unimplemented && status.message().is_empty() {
        return UNIMPLEMENTED_HINT.to_owned();
    }
    let nobody = status.source().and_then(NoManager::below);
    nobody.map_or_else(|| status.message().to_owned(), |it| it.to_string())
}

/// Returns whether `error` means that no server is reachable, as opposed to an invalid request.
pub fn is_unreachable(error: &anyhow::Error) -> bool {
    let mut causes = error.chain();
    causes.any(|cause| match cause.downcast_ref::<NoManager>() {
        Some(nobody) => !nobody.all_foreign(),
        None => cause.is::<ConnectError>(),
    })
}

/// Returns whether a manager responded with `NotFound`.
pub fn is_not_found(error: &anyhow::Error) -> bool {
    let refusal = error.downcast_ref::<RpcError>();
    refusal.is_some_and(|refusal| refusal.code == Code::NotFound)
}

/// Returns the exit code for a failed command: 15 if the token is rejected, 16 if no manager responds.
pub fn code_of(error: &anyhow::Error) -> ExitCode {
    for cause in error.chain() {
        if let Some(end) = cause.downcast_ref::<RolloutResult>() {
            return ExitCode::from(end.code());
        }
        if let Some(nobody) = cause.downcast_ref::<NoManager>() {
            return ExitCode::from(if nobody.all_foreign() { 15 } else { 16 });
        }
        let refused = cause.downcast_ref::<RpcError>().map(|refusal| refusal.code);
        if matches!(
            refused,
            Some(Code::PermissionDenied | Code::Unauthenticated)
        ) {
            return ExitCode::from(15);
        }
    }
    ExitCode::FAILURE
}

/// Retries `call` for up to 15 s while the cluster has no leader. The call must be idempotent: a read, or a command
/// with a request ID.
///
/// # Errors
/// Returns the error of the last attempt.
pub async fn with_retries<T, F, Fut>(call: F) -> anyhow::Result<T>
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>>,
{
    retry(call).await.map_err(|status| said(&status))
}

/// Returns the next message of a possibly endless stream, or `None` once standard output has no reader.
///
/// # Errors
/// Returns the stream's error.
pub async fn next_shown<T>(stream: &mut Streaming<T>) -> Result<Option<T>, Status> {
    tokio::select! {
        next = stream.message() => next,
        () = stdout_closed() => Ok(None),
    }
}

/// Checks that all managers support `feature`. An older manager would ignore unknown fields and apply the rest of the
/// request.
///
/// # Errors
/// Fails if the cluster's feature level, `level`, is too low.
pub fn require_feature(feature: Feature, level: u32) -> anyhow::Result<()> {
    anyhow::ensure!(
        level >= feature.level(),
        "not all managers support {feature} yet: upgrade them first (skep node ls shows the release of each)"
    );
    Ok(())
}

/// Like [`require_feature`], but fetches the feature level from the cluster.
///
/// # Errors
/// Fails if the level is too low or cannot be fetched.
pub async fn require_cluster_feature(client: &Client, feature: Feature) -> anyhow::Result<()> {
    let cluster = with_retries(|| {
        let mut control = client.control.clone();
        async move { control.get_cluster(v1::GetClusterRequest::default()).await }
    })
    .await?;
    require_feature(feature, cluster.feature_level)
}
