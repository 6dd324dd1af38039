//! Requests the overlay addresses of this node's standalone containers from the managers, and returns them.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use skep_proto::ids::{NetworkId, NodeId, TaskId};
use skep_proto::node::Role;
use skep_proto::view::View;
use skep_proto::wire::endpoint_request::Action;
use skep_proto::wire::{self, WireId};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

use crate::cluster::dial::Dial;

/// Timeout of one attempt, which includes the time that the other nodes take to learn of an attachment.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long a stopping container or a leaving node waits for its addresses to be freed.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// An address that the managers hold for a container of this node.
#[derive(Clone, Debug)]
pub(crate) struct Grant {
    pub(crate) container: TaskId,
    pub(crate) container_name: String,
    pub(crate) network: NetworkId,
    pub(crate) network_name: String,
    pub(crate) address: Ipv4Addr,
    /// The revision of the view that shows it.
    revision: u64,
}

/// Returns those that a view shows.
pub(crate) fn grants(me: NodeId, view: &View) -> Vec<Grant> {
    let all = view.networks.iter().flat_map(|network| {
        let own = network
            .endpoints
            .iter()
            .filter(move |it| it.node == me && it.task.is_standalone());
        own.map(move |it| Grant {
            container: it.task,
            container_name: it.name.clone(),
            network: network.id,
            network_name: network.name.clone(),
            address: it.address,
            revision: network.revision,
        })
    });
    all.collect()
}

/// Calls the manager of the current session.
#[derive(Clone)]
pub(crate) struct OverlayClient {
    dial: Dial,
    session: watch::Receiver<Option<SocketAddr>>,
    /// The manager to call once the sessions have ended.
    last: Option<SocketAddr>,
}

impl OverlayClient {
    pub(crate) fn new(dial: Dial, session: watch::Receiver<Option<SocketAddr>>) -> Self {
        Self {
            dial,
            session,
            last: None,
        }
    }

    /// A node that leaves has no more sessions, and must not attach its containers again.
    fn manager(&self) -> Option<SocketAddr> {
        match self.session.has_changed() {
            Ok(_) => *self.session.borrow(),
            Err(_) => self.last,
        }
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.manager().is_some()
    }

    /// Returns a client that outlasts the sessions, for a node that leaves. If it has addresses to free, it waits for a
    /// session first.
    pub(crate) async fn pinned(&self, has_grants: bool) -> Self {
        if has_grants {
            let mut session = self.session.clone();
            let opened = async { session.wait_for(Option::is_some).await.is_ok() };
            let _ = timeout(ATTEMPT_TIMEOUT, opened).await;
        }
        Self {
            last: self.manager(),
            ..self.clone()
        }
    }

    /// Sends a request, and repeats it for `retry_for` while no leader responds.
    pub(crate) async fn call(
        &self,
        network: &str,
        action: Option<Action>,
        retry_for: Duration,
    ) -> Result<wire::EndpointAnswer, Status> {
        let request = wire::EndpointRequest {
            network: network.to_owned(),
            action,
        };
        let started = Instant::now();
        loop {
            let response = timeout(ATTEMPT_TIMEOUT, self.attempt(request.clone())).await;
            let status = match response.unwrap_or_else(|_| Err(Status::unavailable("timed out"))) {
                Ok(response) => return Ok(response),
                Err(status) => status,
            };
            match status.code() {
                Code::NotFound
                | Code::FailedPrecondition
                | Code::InvalidArgument
                | Code::PermissionDenied => return Err(status),
                _ if started.elapsed() < retry_for => sleep(RETRY_INTERVAL).await,
                _ => {
                    let cause = status.message();
                    return Err(Status::unavailable(format!(
                        "the managers do not respond: {cause}"
                    )));
                }
            }
        }
    }

    async fn attempt(
        &self,
        request: wire::EndpointRequest,
    ) -> Result<wire::EndpointAnswer, Status> {
        let manager = self
            .manager()
            .ok_or_else(|| Status::unavailable("this node has no session"))?;
        let channel = (self.dial)(manager, Some(Role::Manager)).await;
        let channel = channel.map_err(|error| Status::unavailable(error.to_string()))?;
        let mut client = wire::dispatch_client::DispatchClient::new(channel);
        Ok(client.change_endpoint(request).await?.into_inner())
    }

    /// Frees addresses that no interface has any more. The view keeps showing those for which this fails.
    pub(crate) async fn release(&self, grants: Vec<Grant>) {
        let release = |grant: Grant| async move {
            let action = Action::Detach(wire::DetachContainer {
                container: grant.container.to_bytes(),
                revision: grant.revision,
            });
            if let Err(status) = self
                .call(&grant.network.to_string(), Some(action), Duration::ZERO)
                .await
            {
                tracing::debug!(container.id = %grant.container, error = status.message(), "cannot free an overlay address");
            }
        };
        let _ = timeout(RELEASE_TIMEOUT, join_all(grants.into_iter().map(release))).await;
    }
}
