//! Who this node is: its key and certificate on disk, how it got them, how it gets the next ones.
//!
//! The key never leaves the node. What the cluster says about names and role is taken from its answer.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use skep_proto::channel::{
    self, ConnectError, Credentials, Identity, IdentityError, JoinToken, csr,
};
use skep_proto::ids::{ClusterId, NodeId, RaftId};
use skep_proto::level;
use skep_proto::node::{Availability, Role};
use skep_proto::unlock::Lock;
use skep_proto::wire::{self, WireError, v1};
use tokio::sync::watch;

use crate::Told;
use crate::dial::Dial;

mod home;

pub use home::{Home, KeySeal};

/// For a manager to answer a join or a renewal.
const PATIENCE: Duration = Duration::from_secs(10);
/// Between two rounds of asking for a new certificate.
const AGAIN: Duration = Duration::from_secs(30);
/// Nodes ask for what the cluster's new root signs within this of each other, not all at once.
const SPREAD: Duration = Duration::from_secs(2);
/// What to do about a certificate that ran out.
const RAN_OUT: &str = "this node's certificate has run out, or does not hold yet; its containers go on. Where this machine's clock is right, let it \
                       come back with a join token of its role, which \"skep swarm join-token\" prints on a manager: skep \
                       swarm join --token TOKEN HOST:PORT";
/// A clock that was set should be noticed within this.
const LONGEST_SLEEP: Duration = Duration::from_secs(600);

/// What went wrong with this node's identity.
#[derive(Debug, thiserror::Error)]
pub enum IdentityFault {
    /// Its file.
    #[error("cannot {act} this node's identity in {root}: {source}")]
    File {
        /// What was tried.
        act: &'static str,
        /// Below which data root.
        root: String,
        /// Why not.
        source: io::Error,
    },
    /// What the file holds.
    #[error(
        "this node's key and certificate in {root}/identity cannot be read ({reason}): restore the file. If there \
         is no copy: move membership.json and membership.json.bak out of {root}, start the daemon, run \
         skep swarm leave --force, and join the cluster again"
    )]
    Unreadable {
        /// Below which data root.
        root: String,
        /// What is wrong with it.
        reason: String,
    },
    /// No key.
    #[error(transparent)]
    Request(#[from] csr::RequestError),
    /// No connection.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The manager says no.
    #[error("{}", .0.message())]
    Refused(#[from] tonic::Status),
    /// The manager does not answer.
    #[error("{0} does not answer: is it a manager, and is it up?")]
    Silent(SocketAddr),
    /// No manager is known.
    #[error("no manager is known to this node")]
    Alone,
    /// Its answer cannot be understood.
    #[error("the manager's answer cannot be understood: {0}")]
    Wire(#[from] WireError),
    /// What it gave cannot be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// What it gave would be refused by others.
    #[error(
        "the certificate that {0} gives does not hold at this machine's time, so this node keeps the one that it has for \
         now: compare the clocks of this machine and of the manager that leads"
    )]
    Clock(SocketAddr),
}

/// How a node wants to join.
#[derive(Clone, Debug)]
pub struct JoinAs {
    /// Its host name.
    pub hostname: String,
    /// Where it can be reached; none: where its call comes from.
    pub address: Option<IpAddr>,
    /// Port of its door.
    pub port: u16,
    /// Its labels in the cluster.
    pub labels: std::collections::BTreeMap<String, String>,
    /// Whether it gets tasks.
    pub availability: Availability,
    /// Repeating a join with the same request gets the same node.
    pub request: skep_proto::ids::RequestId,
}

/// What a join led to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Joined {
    /// To be kept with [`Home::store`].
    pub credentials: Credentials,
    /// This node.
    pub node: NodeId,
    /// Its cluster.
    pub cluster: ClusterId,
    /// What it is there.
    pub role: Role,
    /// Where managers are.
    pub managers: Vec<SocketAddr>,
    /// Its Raft number if it is a manager.
    pub raft: Option<RaftId>,
    /// How its keys are locked if it is a manager.
    pub lock: Lock,
    /// Whether it gets tasks; `None` where managers do not say, and make every new node active.
    pub availability: Option<Availability>,
}

/// Joins the cluster of `token` by the manager at `manager`. Nothing is kept here.
///
/// # Errors
/// When the manager cannot be reached, is not of that cluster, or refuses.
pub async fn join(
    manager: SocketAddr,
    token: &JoinToken,
    node: &JoinAs,
) -> Result<Joined, IdentityFault> {
    let request = csr::request()?;
    let message = v1::JoinRequest {
        secret: token.secret.to_vec(),
        csr: request.csr,
        hostname: node.hostname.clone(),
        address: node.address.map(wire::address_bytes),
        port: node.port.into(),
        labels: node.labels.clone(),
        level: level::KNOWN,
        request: wire::WireId::to_bytes(node.request),
        former: Vec::new(),
        availability: v1::Availability::from(node.availability).into(),
    };
    ask(manager, token, (message, request.key)).await
}

/// Gets a new certificate for a node of the cluster of `token` whose certificate, in `held`, has run out. The token
/// gives it the right, its key proves who it is. Nothing is kept here.
///
/// # Errors
/// As for [`join`].
pub async fn come_back(
    manager: SocketAddr,
    token: &JoinToken,
    held: &Credentials,
) -> Result<Joined, IdentityFault> {
    let request = csr::request_with(&held.key)?;
    let message = v1::JoinRequest {
        secret: token.secret.to_vec(),
        csr: request.csr,
        level: level::KNOWN,
        former: held.chain.first().cloned().unwrap_or_default(),
        ..Default::default()
    };
    // A release that knows of no way back takes this for a new node's call, and refuses it since its request has no id.
    ask(manager, token, (message, request.key)).await
}

async fn ask(
    manager: SocketAddr,
    token: &JoinToken,
    (message, key): (v1::JoinRequest, Vec<u8>),
) -> Result<Joined, IdentityFault> {
    let channel = channel::connect_pinned(manager, token).await?;
    let mut client = v1::ca_client::CaClient::new(channel);
    let asked = client.join(message);
    let answer = tokio::time::timeout(PATIENCE, asked).await;
    let answer = answer
        .map_err(|_| IdentityFault::Silent(manager))??
        .into_inner();
    let credentials = Credentials {
        chain: answer.chain,
        key,
        root: answer.root,
    };
    // What was given is tried before anybody keeps it.
    Identity::new(&credentials)?;
    Ok(Joined {
        credentials,
        node: wire::id(&answer.node, "node")?,
        cluster: wire::id(&answer.cluster, "cluster")?,
        role: wire::enumeration::<v1::Role, _>(answer.role, "role")?,
        managers: wire::list(answer.managers, "managers")?,
        raft: answer.raft.map(RaftId),
        lock: wire::optional(answer.lock, "lock")?.unwrap_or_default(),
        availability: wire::enumeration::<v1::Availability, _>(answer.availability, "").ok(),
    })
}

/// Signs this node's next credentials here, in place of those given, which have run out: `None` where it is no manager that
/// could.
pub type Itself = Arc<dyn Fn(Credentials) -> BoxFuture<'static, Option<Credentials>> + Send + Sync>;

/// What this node is in the cluster, as it was told with a new certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Renewed {
    /// Its number in the Raft group; what it had under another is to go.
    pub raft: Option<RaftId>,
    /// Where managers are.
    pub managers: Vec<SocketAddr>,
    /// The cluster's incarnation.
    pub incarnation: u64,
    /// How its keys are locked if it is a manager.
    pub lock: Lock,
}

/// Asks the managers in turn for the next certificate, keeps it, and uses it from then on. A node that says where its
/// `door` is becomes a manager, if it is to be one.
///
/// # Errors
/// What the last of them said.
pub async fn renew(
    identity: &Identity,
    dial: &Dial,
    managers: &[SocketAddr],
    door: Option<SocketAddr>,
    home: &Home,
) -> Result<Renewed, IdentityFault> {
    // One at a time: the answer that was made first must not replace the one that was made last.
    let _alone = home.renewing().await;
    let mut last = IdentityFault::Alone;
    for manager in managers {
        match renew_by(identity, dial, *manager, door, home).await {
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
    door: Option<SocketAddr>,
    home: &Home,
) -> Result<Renewed, IdentityFault> {
    let request = csr::request()?;
    let asked = async {
        let channel = dial(manager, Some(Role::Manager)).await;
        let channel = channel.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
        let mut client = v1::ca_client::CaClient::new(channel);
        let (csr, door) = (request.csr, door.map(v1::Address::from));
        client.renew(v1::RenewRequest { csr, door }).await
    };
    let answer = tokio::time::timeout(PATIENCE, asked).await;
    let answer = answer
        .map_err(|_| IdentityFault::Silent(manager))??
        .into_inner();
    let credentials = Credentials {
        chain: answer.chain,
        key: request.key,
        root: answer.root,
    };
    let renewed = Renewed {
        raft: answer.raft.map(RaftId),
        managers: wire::list(answer.managers, "managers")?,
        incarnation: answer.incarnation,
        lock: wire::optional(answer.lock, "lock")?.unwrap_or_default(),
    };
    let (next, now) = (Identity::new(&credentials)?, SystemTime::now());
    // Whose clock is wrong shows when it is put right. Taken meanwhile, it would cut this node off from all others.
    if identity.holds_on(now) && !next.holds_on(now) {
        return Err(IdentityFault::Clock(manager));
    }
    home.store(&credentials)?;
    identity.replace(&credentials)?;
    Ok(renewed)
}

/// In place of a certificate that has run out, has `itself` sign the next one. Returns whether there is one.
async fn renew_itself(
    identity: &Identity,
    itself: &Itself,
    home: &Home,
) -> Result<bool, IdentityFault> {
    let _alone = home.renewing().await;
    let Some(held) = home.load()? else {
        return Ok(false);
    };
    let Some(next) = itself(held).await else {
        return Ok(false);
    };
    // Where it cannot be kept, the next start signs another one.
    identity.replace(&next)?;
    tracing::warn!("this manager's certificate did not hold: it has signed the next one itself");
    home.store(&next)?;
    Ok(true)
}

/// Renews for ever, each certificate at a point of its life that is drawn once, and where the cluster says that it
/// should lead to another root. `told` says so, and where to ask. Nobody is asked for one that has run out where `itself`
/// signs the next.
pub async fn keep_renewed(
    identity: Identity,
    (dial, itself): (Dial, Itself),
    mut told: watch::Receiver<Told>,
    home: Home,
) {
    let mut random: u32 = rand::random();
    // One that managers have just given holds by their clocks, whatever this machine's says.
    let mut given = None;
    loop {
        if !identity.holds(SystemTime::now()) {
            match renew_itself(&identity, &itself, &home).await {
                Ok(true) => continue,
                Ok(false) => {}
                Err(error) => tracing::warn!(%error, "cannot keep a certificate of its own"),
            }
        }
        let Told {
            managers, roots, ..
        } = told.borrow_and_update().clone();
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
                Ok(()) = told.changed() => continue,
            }
        }
        match renew(&identity, &dial, &managers, None, &home).await {
            Ok(_) if identity.renew_at(random) > SystemTime::now() => {
                (random, given) = (rand::random(), Some(identity.ends()));
                tracing::info!("certificate renewed");
            }
            Ok(_) => tokio::time::sleep(AGAIN).await,
            Err(error) => {
                tracing::warn!(error = %error, "cannot renew the certificate yet");
                if !identity.holds(SystemTime::now()) {
                    tracing::error!("{RAN_OUT}");
                }
                if !turned {
                    tokio::time::sleep(AGAIN).await;
                }
            }
        }
    }
}

/// How long to wait before the next certificate is asked for; zero: not at all. `left` is what is left until then for
/// its age, and `turned` says that the cluster has another root for it.
fn pause(left: Duration, turned: bool, random: u32) -> Duration {
    if turned {
        let share = 1.0 + f64::from(random) / f64::from(u32::MAX);
        SPREAD.mul_f64(share / 2.0)
    } else {
        left.min(LONGEST_SLEEP)
    }
}

#[cfg(test)]
#[path = "identity_tests.rs"]
mod tests;
