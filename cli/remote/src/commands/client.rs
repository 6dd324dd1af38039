//! Connects to the selected daemon or cluster, and maps failed calls to exit codes.

pub(crate) mod ssh;

use std::ops::Deref;
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};

use anyhow::Context;
use futures_util::{Stream, StreamExt};
use skep_client::transport::Channels;
use skep_client::{Client as ApiClient, Code, RpcError};
use skep_deploy::rollout::RolloutResult;
use skep_proto::channel::{ConnectError, NoManager};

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
pub(crate) struct Client {
    api: ApiClient,
    ssh: Option<Ssh>,
    /// It reaches another manager than the host of its context.
    is_substitute: bool,
    /// It has a token, which reaches the cluster and no single node.
    is_remote: bool,
    /// The SSH context that it is connected through.
    context: Option<String>,
    /// Once it is set, SSH does not reconnect to a daemon of another cluster.
    cluster: Arc<OnceLock<String>>,
}

impl Client {
    /// Connects to the target that `options` selects.
    ///
    /// # Errors
    /// Fails if the context or address is invalid or unreachable.
    pub(crate) async fn connect(options: &TargetOptions) -> anyhow::Result<Self> {
        Self::connect_for(Scope::Cluster, options).await
    }

    /// Like [`Self::connect`]. Only for the cluster does an SSH context try other managers than its host.
    pub(crate) async fn connect_for(scope: Scope, options: &TargetOptions) -> anyhow::Result<Self> {
        if let Some(destination) = options.ssh()? {
            return Box::pin(ssh::connect(options, destination, scope)).await;
        }
        let target = options.reach()?;
        let is_remote = matches!(target, Target::Outside(..));
        let api = match target {
            Target::Socket(path) => {
                let client = ApiClient::local(&path).await.map_err(access::with_advice);
                match (&options.token, &options.host) {
                    (Some(_), None) => client.context(
                        "SKEP_TOKEN is set, but no SKEP_HOST gives the cluster's address",
                    )?,
                    _ => client?,
                }
            }
            Target::Outside(managers, token) => {
                ApiClient::new(Channels::remote(managers, token).await?)
            }
        };
        Ok(Self {
            api,
            ssh: None,
            cluster: Arc::default(),
            is_remote,
            is_substitute: false,
            context: None,
        })
    }

    /// Connects through the remote command `relay`.
    pub(crate) async fn over_ssh(ssh: &Ssh, relay: &[&str]) -> anyhow::Result<Self> {
        let cluster = Arc::default();
        let admit = ssh::same_cluster(ssh.clone(), Arc::clone(&cluster));
        let channel = Box::pin(ssh.channel(relay, admit)).await?;
        Ok(Self {
            api: ApiClient::new(Channels::to_daemon(channel)),
            ssh: Some(ssh.clone()),
            cluster,
            is_remote: false,
            is_substitute: false,
            context: None,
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

    /// Whether it has a token, which reaches the cluster and no single node.
    pub(crate) fn is_remote(&self) -> bool {
        self.is_remote
    }

    /// Lets its context follow the daemon into the cluster that it has just created or joined.
    pub(crate) async fn adopt_cluster(&self) {
        if let Some(context) = &self.context {
            // If this fails, the next command says how to update the context.
            drop(ssh::adopt_cluster(self, context).await);
        }
    }
}

impl Deref for Client {
    type Target = ApiClient;

    fn deref(&self) -> &ApiClient {
        &self.api
    }
}

/// Returns whether `error` means that no server is reachable, as opposed to an invalid request.
pub(crate) fn is_unreachable(error: &anyhow::Error) -> bool {
    let mut causes = error.chain();
    causes.any(|cause| match cause.downcast_ref::<NoManager>() {
        Some(nobody) => !nobody.all_foreign(),
        None => cause.is::<ConnectError>(),
    })
}

/// Returns whether a manager responded with `NotFound`.
pub(crate) fn is_not_found(error: &anyhow::Error) -> bool {
    let refusal = error.downcast_ref::<RpcError>();
    refusal.is_some_and(|refusal| refusal.code == Code::NotFound)
}

/// Returns the exit code for a failed command: 15 if the token is rejected, 16 if no manager responds.
pub(crate) fn code_of(error: &anyhow::Error) -> ExitCode {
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

/// Returns the next response of a possibly endless stream, or `None` once standard output has no reader.
pub(crate) async fn next_response<T>(
    responses: &mut (impl Stream<Item = Result<T, RpcError>> + Unpin),
) -> Result<Option<T>, RpcError> {
    tokio::select! {
        next = responses.next() => next.transpose(),
        () = stdout_closed() => Ok(None),
    }
}

/// Prints the warnings of a response.
pub(crate) fn show_warnings(warnings: &[String]) {
    for warning in warnings {
        crate::output::notice(&format!("Warning: {warning}"));
    }
}
