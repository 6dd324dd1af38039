//! Joins a cluster: sends the join request to its managers, and waits until a new manager is a Raft member.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, bail};
use skep_manager::Manager;
use skep_manager::leader::LeaderState;
use skep_proto::channel::{Credentials, JoinToken};
use skep_proto::ids::RequestId;
use skep_proto::node::Availability;
use skep_worker::identity::{self, IdentityFault, JoinOptions, Joined};
use tonic::Code;

use super::membership::Membership;

/// The time allowed for a new manager to become a Raft member.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(30);
/// Turning encryption on takes two heartbeats and a handshake.
const ENCRYPTION_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends the join request to each manager in turn.
///
/// # Errors
/// Fails with the error of each manager. A rejected token is not tried on the others.
pub async fn request_join(
    token: &str,
    managers: &[SocketAddr],
    advertise: Option<SocketAddr>,
    port: u16,
    (labels, availability): (BTreeMap<String, String>, Availability),
) -> anyhow::Result<Joined> {
    let token = read(token)?;
    let plan = JoinOptions {
        hostname: nix::unistd::gethostname()?.to_string_lossy().into_owned(),
        address: advertise.map(|at| at.ip()),
        port,
        labels,
        availability,
        request: RequestId::new(rand::random()),
    };
    one_of(managers, |manager| identity::join(manager, &token, &plan)).await
}

/// Requests a new certificate from each manager in turn, for a member whose certificate in `credentials` has expired.
///
/// # Errors
/// As for [`request_join`].
pub async fn request_rejoin(
    token: &str,
    managers: &[SocketAddr],
    credentials: &Credentials,
) -> anyhow::Result<Joined> {
    let token = read(token)?;
    one_of(managers, |manager| {
        identity::rejoin(manager, &token, credentials)
    })
    .await
}

fn read(token: &str) -> anyhow::Result<JoinToken> {
    token.parse().context("--token is not a join token")
}

async fn one_of<F>(
    managers: &[SocketAddr],
    asking: impl Fn(SocketAddr) -> F,
) -> anyhow::Result<Joined>
where
    F: Future<Output = Result<Joined, IdentityFault>>,
{
    let mut errors = Vec::new();
    for manager in managers {
        let start = tokio::time::Instant::now();
        let mut result = asking(*manager).await;
        // The manager has waited for the nodes to turn encryption on, and they are not done yet.
        while matches!(&result, Err(IdentityFault::Refused(status)) if status.code() == Code::Aborted)
            && start.elapsed() < ENCRYPTION_TIMEOUT
        {
            result = asking(*manager).await;
        }
        match result {
            Ok(joined) => return Ok(joined),
            Err(IdentityFault::Refused(status)) if status.code() == Code::PermissionDenied => {
                bail!("{}", status.message())
            }
            Err(IdentityFault::Refused(status)) => {
                errors.push(format!("{manager}: {}", status.message()))
            }
            Err(error) => errors.push(format!("{manager}: {:#}", anyhow::Error::new(error))),
        }
    }
    bail!(
        "no manager let this node join with this token: {}",
        errors.join("; ")
    )
}

/// Returns the membership record for the joined cluster.
///
/// # Errors
/// Fails if the advertise address cannot be determined.
pub fn membership(
    joined: &Joined,
    advertise: Option<SocketAddr>,
    listen: SocketAddr,
) -> anyhow::Result<Membership> {
    let way = joined
        .managers
        .iter()
        .find_map(|manager| own_address(*manager));
    let advertise = advertise.or(way.map(|ip| SocketAddr::new(ip, listen.port())));
    let advertise = advertise
        .context("no route to a manager; specify this node's address with --advertise-addr")?;
    // The Raft log is created after this record is saved.
    Ok(Membership {
        raft: joined.raft,
        managers: joined.managers.clone(),
        ..Membership::new(joined.cluster, joined.node, advertise, listen)
    })
}

/// Returns the local address on the route to `other`. Sends no packet.
fn own_address(other: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = if other.is_ipv4() {
        [0, 0, 0, 0].into()
    } else {
        [0u16; 8].into()
    };
    let socket = std::net::UdpSocket::bind((any, 0)).ok()?;
    socket.connect(other).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Waits until a new manager knows the leader. Replicating the whole state may take longer, and continues in the
/// background.
///
/// # Errors
/// Fails if the leader cannot reach this node, which remains in the cluster.
pub async fn until_member(manager: &Manager) -> anyhow::Result<()> {
    let mut leader_state = manager.leader_state();
    let known = leader_state.wait_for(|it| !matches!(it, LeaderState::Unknown));
    match tokio::time::timeout(MEMBER_TIMEOUT, known).await {
        Ok(Ok(_)) => Ok(()),
        _ if manager.stats().leader_known => Ok(()),
        _ => bail!(
            "this node has joined, but the leader does not reach it within {MEMBER_TIMEOUT:?}: open its control port, and \
             it becomes a manager automatically; if other nodes cannot reach its address at all, leave (skep swarm \
             leave --force) and join again with another --advertise-addr"
        ),
    }
}
