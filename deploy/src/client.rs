//! The connection that the functions of this crate take, and checks of the cluster's feature level.
//!
//! Make calls with [`Client::api`]. The generated clients in the fields are for programs that already use them.

use std::path::Path;

use futures_util::future::BoxFuture;
use skep_client::rpc;
use skep_client::transport::Channels;
use skep_proto::channel::{self, AccessToken, ConnectError, Managers, NoManager};
use skep_proto::level::Feature;
use skep_proto::option;
use skep_proto::wire;
use skep_proto::wire::backups_client::BackupsClient;
use skep_proto::wire::bridges_client::BridgesClient;
use skep_proto::wire::builds_client::BuildsClient;
use skep_proto::wire::cluster_volumes_client::ClusterVolumesClient;
use skep_proto::wire::container_files_client::ContainerFilesClient;
use skep_proto::wire::containers_client::ContainersClient;
use skep_proto::wire::control_client::ControlClient;
use skep_proto::wire::drills_client::DrillsClient;
use skep_proto::wire::encryption_client::EncryptionClient;
use skep_proto::wire::images_client::ImagesClient;
use skep_proto::wire::local_backups_client::LocalBackupsClient;
use skep_proto::wire::local_client::LocalClient;
use skep_proto::wire::monitoring_client::MonitoringClient;
use skep_proto::wire::notifications_client::NotificationsClient;
use skep_proto::wire::routing_client::RoutingClient;
use skep_proto::wire::scheduling_client::SchedulingClient;
use skep_proto::wire::standalone_client::StandaloneClient;
use skep_proto::wire::streams_client::StreamsClient;
use skep_proto::wire::tokens_client::TokensClient;
use skep_proto::wire::volume_moves_client::VolumeMovesClient;
use skep_proto::wire::volumes_client::VolumesClient;
use tonic::Code;
use tonic::transport::Channel;

pub use crate::compat::in_client::*;

/// The maximum response size in bytes: a list of 100,000 tasks takes 40 MB.
const MAX_RESPONSE_BYTES: usize = 256 << 20;

/// The gRPC clients for the local daemon or a remote cluster.
#[derive(Clone)]
pub struct Client {
    /// The cluster control API.
    pub control: ControlClient<AuthTransport>,
    /// Access tokens.
    pub tokens: TokensClient<AuthTransport>,
    /// The daemon itself.
    pub local: LocalClient<AuthTransport>,
    /// Image builds on this node.
    pub builds: BuildsClient<AuthTransport>,
    /// Images of this node.
    pub images: ImagesClient<AuthTransport>,
    /// Volumes of this node.
    pub volumes: VolumesClient<AuthTransport>,
    /// Moves of volumes between nodes.
    pub volume_moves: VolumeMovesClient<AuthTransport>,
    /// The containers of this node.
    pub containers: ContainersClient<AuthTransport>,
    /// The standalone containers of this node.
    pub standalone: StandaloneClient<AuthTransport>,
    /// The files of this node's containers.
    pub container_files: ContainerFilesClient<AuthTransport>,
    /// The user-defined bridges of this node.
    pub bridges: BridgesClient<AuthTransport>,
    /// Failover drills.
    pub drills: DrillsClient<AuthTransport>,
    /// Logs and exec sessions across the cluster.
    pub streams: StreamsClient<AuthTransport>,
}

/// A [`Client`], and the clients of the services that are newer than that type.
#[derive(Clone)]
pub struct Connection {
    /// The services up to feature level 6.
    pub client: Client,
    /// The copies of volumes on all nodes.
    pub cluster_volumes: ClusterVolumesClient<AuthTransport>,
    /// Scheduled jobs, and predictions of the planner.
    pub scheduling: SchedulingClient<AuthTransport>,
    /// HTTP routes.
    pub routing: RoutingClient<AuthTransport>,
    /// The cluster's problems.
    pub monitoring: MonitoringClient<AuthTransport>,
    /// The encryption of all traffic between nodes.
    pub encryption: EncryptionClient<AuthTransport>,
    /// Webhooks.
    pub notifications: NotificationsClient<AuthTransport>,
    /// Backups in the cluster's repository.
    pub backups: BackupsClient<AuthTransport>,
    /// Captures of this node's volumes, and the repository without a cluster.
    pub local_backups: LocalBackupsClient<AuthTransport>,
    /// The daemon itself, with the fields that [`Client::local`] lacks.
    pub local: wire::local_client::LocalClient<AuthTransport>,
    /// Likewise for [`Client::images`].
    pub images: wire::images_client::ImagesClient<AuthTransport>,
    /// Likewise for [`Client::volumes`].
    pub volumes: wire::volumes_client::VolumesClient<AuthTransport>,
    /// Likewise for [`Client::tokens`].
    pub tokens: wire::tokens_client::TokensClient<AuthTransport>,
}

impl Connection {
    /// Connects to the daemon that listens on the Unix socket `path`.
    ///
    /// # Errors
    /// Fails if the socket is unreachable.
    pub fn local(path: &Path) -> BoxFuture<'_, Result<Self, ConnectError>> {
        Box::pin(async move { Ok(Self::to_daemon(channel::connect_unix(path).await?)) })
    }

    /// Uses a channel that ends at a daemon's Unix socket.
    pub fn to_daemon(channel: Channel) -> Self {
        Self::over(&Channels::to_daemon(channel))
    }

    /// Connects to any of `managers` that responds, and authenticates with `token`.
    ///
    /// # Errors
    /// Fails if no manager of the token's cluster responds.
    pub fn remote(
        managers: Managers,
        token: AccessToken,
    ) -> BoxFuture<'static, anyhow::Result<Self>> {
        Box::pin(async move { Ok(Self::over(&Channels::remote(managers, token).await?)) })
    }

    fn over(channels: &Channels) -> Self {
        let authorized = channels.cluster.clone();
        let on_node = channels.node.clone();
        Self {
            client: Client::over(channels),
            backups: BackupsClient::new(authorized.clone())
                .max_decoding_message_size(MAX_RESPONSE_BYTES),
            local_backups: LocalBackupsClient::new(on_node.clone())
                .max_decoding_message_size(skep_proto::backup::MAX_STATE_BYTES),
            local: wire::local_client::LocalClient::new(on_node.clone()),
            images: wire::images_client::ImagesClient::new(on_node.clone()),
            volumes: wire::volumes_client::VolumesClient::new(on_node),
            tokens: wire::tokens_client::TokensClient::new(authorized.clone()),
            monitoring: MonitoringClient::new(authorized.clone())
                .max_decoding_message_size(MAX_RESPONSE_BYTES),
            encryption: EncryptionClient::new(authorized.clone()),
            notifications: NotificationsClient::new(authorized.clone()),
            routing: RoutingClient::new(authorized.clone())
                .max_decoding_message_size(MAX_RESPONSE_BYTES),
            scheduling: SchedulingClient::new(authorized.clone())
                .max_decoding_message_size(MAX_RESPONSE_BYTES),
            cluster_volumes: ClusterVolumesClient::new(authorized)
                .max_decoding_message_size(MAX_RESPONSE_BYTES),
        }
    }
}

impl Client {
    /// Like [`Connection::local`].
    ///
    /// # Errors
    /// Fails if the socket is unreachable.
    pub fn local(path: &Path) -> BoxFuture<'_, Result<Self, ConnectError>> {
        Box::pin(async move { Ok(Connection::local(path).await?.client) })
    }

    /// Like [`Connection::remote`].
    ///
    /// # Errors
    /// Fails if no manager of the token's cluster responds.
    pub fn remote(
        managers: Managers,
        token: AccessToken,
    ) -> BoxFuture<'static, anyhow::Result<Self>> {
        Box::pin(async move { Ok(Connection::remote(managers, token).await?.client) })
    }

    /// Returns the client for all calls over this connection.
    pub fn api(&self) -> skep_client::Client {
        skep_client::Client::from_grpc(self.control.grpc().clone(), self.local.grpc().clone())
    }

    fn over(channels: &Channels) -> Self {
        let Channels { cluster, node, .. } = channels;
        Self {
            control: ControlClient::new(cluster.clone())
                .max_decoding_message_size(MAX_RESPONSE_BYTES),
            tokens: TokensClient::new(cluster.clone()),
            local: LocalClient::new(node.clone()),
            builds: BuildsClient::new(node.clone()),
            images: ImagesClient::new(node.clone()),
            volumes: VolumesClient::new(node.clone()),
            containers: ContainersClient::new(node.clone()),
            standalone: StandaloneClient::new(node.clone()),
            container_files: ContainerFilesClient::new(node.clone()),
            bridges: BridgesClient::new(node.clone()),
            drills: DrillsClient::new(cluster.clone()),
            volume_moves: VolumeMovesClient::new(cluster.clone()),
            streams: StreamsClient::new(cluster.clone()),
        }
    }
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
    require_feature(feature, feature_level(client).await?)
}

/// Checks that all managers support the options of this service. An older manager would store them as
/// labels without a meaning.
///
/// # Errors
/// Fails if the level is too low or cannot be fetched.
pub async fn require_options(
    client: &Client,
    spec: &skep_proto::spec::ServiceSpec,
) -> anyhow::Result<()> {
    let Some(feature) = option::required_feature(spec, None) else {
        return Ok(());
    };
    feature
        .require(feature_level(client).await?)
        .map_err(anyhow::Error::msg)
}

/// Returns the feature level of the cluster.
///
/// # Errors
/// Fails if it cannot be fetched.
pub async fn feature_level(client: &Client) -> anyhow::Result<u32> {
    Ok(client.api().query(rpc::GET_CLUSTER).await?.feature_level)
}
