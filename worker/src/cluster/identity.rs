//! This node's identity: its key and certificate on disk, joining a cluster, and certificate renewal.
//!
//! The key never leaves the node. Ids and role are taken from the cluster's response.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use skep_proto::channel::{self, Credentials, Identity, JoinToken, csr};
use skep_proto::ids::{ClusterId, NodeId, RaftId};
use skep_proto::level;
use skep_proto::node::{Availability, Role};
use skep_proto::unlock::Autolock;
use skep_proto::wire;
use tokio::sync::watch;

use crate::cluster::dial::Dial;
use crate::cluster::info::ClusterInfo;

mod error;
mod store;

pub use error::IdentityFault;
pub use store::{IdentityStore, KeySeal};

/// Timeout for a manager's response to a join or a renewal.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay between two rounds of renewal attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// After a root rotation, nodes spread their renewals over this period instead of renewing all at once.
const ROTATION_SPREAD: Duration = Duration::from_secs(2);
/// The message for an expired certificate, with the fix.
const EXPIRED_MESSAGE: &str = "this node's certificate has expired or is not valid yet; its containers go on running. If this machine's clock is \
 correct, let it come back with a join token for its role, which \"skep swarm join-token\" prints on a manager: \
 skep swarm join --token TOKEN HOST:PORT";
/// Maximum sleep, so that a change of the clock is noticed within this time.
const MAX_SLEEP: Duration = Duration::from_secs(600);

/// Options for joining a cluster.
#[derive(Clone, Debug)]
pub struct JoinOptions {
    /// The node's host name.
    pub hostname: String,
    /// Its advertised address; `None` uses the request's source address.
    pub address: Option<IpAddr>,
    /// The port that it listens on.
    pub port: u16,
    /// Its labels in the cluster.
    pub labels: std::collections::BTreeMap<String, String>,
    /// Whether it gets tasks.
    pub availability: Availability,
    /// Makes the join idempotent: a repeat with the same id gets the same node.
    pub request: skep_proto::ids::RequestId,
}

/// The result of a join.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Joined {
    /// To be saved with [`IdentityStore::store`].
    pub credentials: Credentials,
    /// This node.
    pub node: NodeId,
    /// Its cluster.
    pub cluster: ClusterId,
    /// Its role.
    pub role: Role,
    /// The managers' addresses.
    pub managers: Vec<SocketAddr>,
    /// Its Raft id, if it is a manager.
    pub raft: Option<RaftId>,
    /// The autolock setting for its keys, if it is a manager.
    pub lock: Autolock,
}

/// Whether this machine can join a cluster that encrypts all traffic between nodes.
pub fn can_encrypt() -> bool {
    skep_netd::kernel::has_wireguard()
}

/// Joins the cluster of `token` through `manager`. Saves nothing.
///
/// # Errors
/// Fails if the manager is unreachable, belongs to another cluster, or rejects the request.
pub async fn join(
    manager: SocketAddr,
    token: &JoinToken,
    node: &JoinOptions,
) -> Result<Joined, IdentityFault> {
    let request = csr::request()?;
    let message = wire::JoinRequest {
        secret: token.secret.to_vec(),
        csr: request.csr,
        hostname: node.hostname.clone(),
        address: node.address.map(wire::address_bytes),
        port: node.port.into(),
        labels: node.labels.clone(),
        level: level::KNOWN,
        request: wire::WireId::to_bytes(node.request),
        availability: wire::Availability::from(node.availability).into(),
        wireguard: can_encrypt(),
        ..Default::default()
    };
    ask(manager, token, (message, request.key)).await
}

/// Gets a new certificate for a node whose certificate in `credentials` has expired. The token authorizes the request, and the
/// node's key proves its identity. Saves nothing.
///
/// # Errors
/// As for [`join`].
pub async fn rejoin(
    manager: SocketAddr,
    token: &JoinToken,
    credentials: &Credentials,
) -> Result<Joined, IdentityFault> {
    let request = csr::request_with(&credentials.key)?;
    let message = wire::JoinRequest {
        secret: token.secret.to_vec(),
        csr: request.csr,
        level: level::KNOWN,
        former: credentials.chain.first().cloned().unwrap_or_default(),
        ..Default::default()
    };
    ask(manager, token, (message, request.key)).await
}

async fn ask(
    manager: SocketAddr,
    token: &JoinToken,
    (message, key): (wire::JoinRequest, Vec<u8>),
) -> Result<Joined, IdentityFault> {
    let channel = channel::connect_pinned(manager, token).await?;
    let mut client = wire::ca_client::CaClient::new(channel);
    let result = client.join(message);
    let response = tokio::time::timeout(REQUEST_TIMEOUT, result).await;
    let response = response
        .map_err(|_| IdentityFault::Silent(manager))??
        .into_inner();
    let credentials = Credentials {
        chain: response.chain,
        key,
        root: response.root,
    };
    // Validate the credentials before they are saved.
    Identity::new(&credentials)?;
    Ok(Joined {
        credentials,
        node: wire::id(&response.node, "node")?,
        cluster: wire::id(&response.cluster, "cluster")?,
        role: wire::enumeration::<wire::Role, _>(response.role, "role")?,
        managers: wire::list(response.managers, "managers")?,
        raft: response.raft.map(RaftId),
        lock: wire::optional(response.lock, "lock")?.unwrap_or_default(),
    })
}

/// Signs this node's next credentials locally, replacing the given expired ones. Returns `None` if this node is not a
/// manager that can do so.
pub type LocalSigner =
    Arc<dyn Fn(Credentials) -> BoxFuture<'static, Option<Credentials>> + Send + Sync>;

/// This node's cluster membership, as returned with a new certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Renewed {
    /// Its Raft id; state kept under a different id must be discarded.
    pub raft: Option<RaftId>,
    /// The managers' addresses.
    pub managers: Vec<SocketAddr>,
    /// The cluster's incarnation.
    pub incarnation: u64,
    /// The autolock setting for its keys, if it is a manager.
    pub lock: Autolock,
}

/// Requests a new certificate from each manager in turn, saves it and starts using it. A node that passes its address
/// as `addr` becomes a manager if it has been promoted.
///
/// # Errors
/// Returns the last manager's error.
pub async fn renew(
    identity: &Identity,
    dial: &Dial,
    managers: &[SocketAddr],
    addr: Option<SocketAddr>,
    store: &IdentityStore,
) -> Result<Renewed, IdentityFault> {
    // One renewal at a time: an older response must not overwrite a newer one.
    let _guard = store.renewing().await;
    let mut last = IdentityFault::Alone;
    for manager in managers {
        match renew_by(identity, dial, *manager, addr, store).await {
            Ok(renewed) => return Ok(renewed),
            Err(error) => last = error,
        }
    }
    Err(last)
}

async fn renew_by(
    identity: &Identity,
    dial: &Dial,
    manager: SocketAddr,
    addr: Option<SocketAddr>,
    store: &IdentityStore,
) -> Result<Renewed, IdentityFault> {
    let request = csr::request()?;
    let call = async {
        let channel = dial(manager, Some(Role::Manager)).await;
        let channel = channel.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
        let mut client = wire::ca_client::CaClient::new(channel);
        let (csr, addr) = (request.csr, addr.map(wire::Address::from));
        client.renew(wire::RenewRequest { csr, door: addr }).await
    };
    let response = tokio::time::timeout(REQUEST_TIMEOUT, call).await;
    let response = response
        .map_err(|_| IdentityFault::Silent(manager))??
        .into_inner();
    let credentials = Credentials {
        chain: response.chain,
        key: request.key,
        root: response.root,
    };
    let renewed = Renewed {
        raft: response.raft.map(RaftId),
        managers: wire::list(response.managers, "managers")?,
        incarnation: response.incarnation,
        lock: wire::optional(response.lock, "lock")?.unwrap_or_default(),
    };
    let (next, now) = (Identity::new(&credentials)?, SystemTime::now());
    // One of the two clocks is wrong. Using the new certificate before that is fixed would cut this node off from all
    // others.
    if identity.holds_on(now) && !next.holds_on(now) {
        return Err(IdentityFault::Clock(manager));
    }
    store.store(&credentials)?;
    identity.replace(&credentials)?;
    Ok(renewed)
}

/// Replaces an expired certificate with one signed by `itself`. Returns whether that was possible.
async fn renew_locally(
    identity: &Identity,
    itself: &LocalSigner,
    store: &IdentityStore,
) -> Result<bool, IdentityFault> {
    let _guard = store.renewing().await;
    let Some(held) = store.load()? else {
        return Ok(false);
    };
    let Some(next) = itself(held).await else {
        return Ok(false);
    };
    // If saving fails, the next start signs another one.
    identity.replace(&next)?;
    tracing::warn!("this manager's certificate was not valid; it signed a new one itself");
    store.store(&next)?;
    Ok(true)
}

/// Renews the certificate forever: at a random point in its lifetime, chosen once per certificate, and when the cluster
/// rotates its root. `info` provides the roots and the managers' addresses. An expired certificate is renewed locally
/// if `itself` can sign one.
pub async fn keep_renewed(
    identity: Identity,
    (dial, itself): (Dial, LocalSigner),
    mut info: watch::Receiver<ClusterInfo>,
    store: IdentityStore,
) {
    let mut random: u32 = rand::random();
    // A freshly issued certificate is valid by the managers' clocks, whatever this machine's says.
    let mut given = None;
    loop {
        if !identity.holds(SystemTime::now()) {
            match renew_locally(&identity, &itself, &store).await {
                Ok(true) => continue,
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(%error, "cannot save a certificate that this manager signed itself")
                }
            }
        }
        let ClusterInfo {
            managers, roots, ..
        } = info.borrow_and_update().clone();
        let now = SystemTime::now();
        let left = identity.renew_at(random).duration_since(now);
        let left = left
            .ok()
            .filter(|_| identity.holds(now) || given == Some(identity.ends()));
        let turned = roots.is_some_and(|roots| roots != identity.roots());
        let pause = pause(left.unwrap_or_default(), turned, random);
        if !pause.is_zero() {
            tokio::select! {
                () = tokio::time::sleep(pause) => if !turned { continue },
                Ok(()) = info.changed() => continue,
            }
        }
        match renew(&identity, &dial, &managers, None, &store).await {
            Ok(_) if identity.renew_at(random) > SystemTime::now() => {
                (random, given) = (rand::random(), Some(identity.ends()));
                tracing::info!("certificate renewed");
            }
            Ok(_) => tokio::time::sleep(RETRY_INTERVAL).await,
            Err(error) => {
                tracing::warn!(error = %error, "cannot renew the certificate yet");
                if !identity.holds(SystemTime::now()) {
                    tracing::error!("{EXPIRED_MESSAGE}");
                }
                if !turned {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }
}

/// Returns the delay before the next renewal; zero means now. `left` is the time until renewal is due by age, and
/// `turned` means that the cluster has rotated its root.
fn pause(left: Duration, turned: bool, random: u32) -> Duration {
    if turned {
        let share = 1.0 + f64::from(random) / f64::from(u32::MAX);
        ROTATION_SPREAD.mul_f64(share / 2.0)
    } else {
        left.min(MAX_SLEEP)
    }
}

#[cfg(test)]
mod tests;
