//! Connects to the selected daemon or cluster, and maps failed calls to exit codes.

pub(crate) mod ssh;

use std::ops::{Deref, DerefMut};
use std::process::ExitCode;

use anyhow::Context;
use skep_deploy::client::{AuthTransport, Client as ApiClient, Connection};
pub use skep_deploy::client::{
    CallAuth, RpcError, is_not_found, is_unreachable, request, require_cluster_feature,
    require_feature, rpc_error, text_of, with_retries,
};
use skep_deploy::rollout::RolloutResult;
use skep_proto::channel::NoManager;
pub use skep_proto::channel::repeats;
use skep_proto::wire::successor::Warnings;
use skep_proto::wire::v2::backups_client::BackupsClient;
use skep_proto::wire::v2::cluster_volumes_client::ClusterVolumesClient;
use skep_proto::wire::v2::local_backups_client::LocalBackupsClient;
use skep_proto::wire::v2::notifications_client::NotificationsClient;
use skep_proto::wire::v2::routing_client::RoutingClient;
use skep_proto::wire::v2::scheduling_client::SchedulingClient;
use tonic::{Code, Status, Streaming};

#[doc(hidden)]
pub use crate::compat::in_commands_client::*;
use crate::endpoint::ssh::Ssh;
use crate::endpoint::{Target, TargetOptions, access};
use crate::output::hangup::stdout_closed;

/// What a command acts on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scope {
    /// Any manager gives the same result.
    Cluster,
    /// The daemon that it connects to.
    Node,
}

/// The API client for the target that the flags and the environment select.
#[derive(Clone)]
pub struct Client {
    connection: Connection,
    ssh: Option<Ssh>,
    /// It reaches another manager than the host of its context.
    is_substitute: bool,
}

impl Client {
    /// Connects to the target that `options` selects.
    ///
    /// # Errors
    /// Fails if the context or address is invalid or unreachable.
    pub async fn connect(options: &TargetOptions) -> anyhow::Result<Self> {
        Self::connect_for(Scope::Cluster, options).await
    }

    /// Like [`Self::connect`]. Only for the cluster does an SSH context try other managers than its host.
    pub(crate) async fn connect_for(scope: Scope, options: &TargetOptions) -> anyhow::Result<Self> {
        if let Some(destination) = options.ssh()? {
            return Box::pin(ssh::connect(options, destination, scope)).await;
        }
        let connection = match options.reach()? {
            Target::Socket(path) => {
                let client = Connection::local(&path).await.map_err(access::with_advice);
                match (&options.token, &options.host) {
                    (Some(_), None) => client.context(
                        "SKEP_TOKEN is set, but no SKEP_HOST gives the cluster's address",
                    )?,
                    _ => client?,
                }
            }
            Target::Outside(managers, token) => Connection::remote(managers, token).await?,
        };
        Ok(Self {
            connection,
            ssh: None,
            is_substitute: false,
        })
    }

    /// Connects through the remote command `relay`.
    pub(crate) async fn over_ssh(ssh: &Ssh, relay: &[&str]) -> anyhow::Result<Self> {
        let channel = Box::pin(ssh.channel(relay)).await?;
        Ok(Self {
            connection: Connection::to_daemon(channel),
            ssh: Some(ssh.clone()),
            is_substitute: false,
        })
    }

    /// Returns the way to the daemon's machine, if that is reached over SSH.
    pub(crate) fn ssh(&self) -> Option<&Ssh> {
        self.ssh.as_ref()
    }

    /// Whether it reaches another manager than the host of its context.
    pub(crate) fn is_substitute(&self) -> bool {
        self.is_substitute
    }

    pub(crate) fn connection(&self) -> &Connection {
        &self.connection
    }

    pub(crate) fn backups(&self) -> BackupsClient<AuthTransport> {
        self.connection.backups.clone()
    }

    pub(crate) fn local_backups(&self) -> LocalBackupsClient<AuthTransport> {
        self.connection.local_backups.clone()
    }

    pub(crate) fn cluster_volumes(&self) -> ClusterVolumesClient<AuthTransport> {
        self.connection.cluster_volumes.clone()
    }

    pub(crate) fn notifications(&self) -> NotificationsClient<AuthTransport> {
        self.connection.notifications.clone()
    }

    pub(crate) fn routing(&self) -> RoutingClient<AuthTransport> {
        self.connection.routing.clone()
    }

    pub(crate) fn scheduling(&self) -> SchedulingClient<AuthTransport> {
        self.connection.scheduling.clone()
    }
}

impl Deref for Client {
    type Target = ApiClient;

    fn deref(&self) -> &ApiClient {
        &self.connection.client
    }
}

impl DerefMut for Client {
    fn deref_mut(&mut self) -> &mut ApiClient {
        &mut self.connection.client
    }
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

/// Prints the warnings of a response, and returns its message.
pub(crate) fn show_warnings<T: Warnings>(response: tonic::Response<T>) -> T {
    let mut message = T::from_response(response);
    for warning in message.warnings_mut() {
        crate::output::notice(&format!("Warning: {warning}"));
    }
    message
}
