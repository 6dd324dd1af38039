//! Joins a cluster: asks its managers for a place, and waits until a new manager is a member.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use skep_manager::Manager;
use skep_manager::leader::Standing;
use skep_proto::channel::{Credentials, JoinToken};
use skep_proto::ids::RequestId;
use skep_proto::node::Availability;
use skep_worker::identity::{self, IdentityFault, JoinAs, Joined};
use tonic::Code;

use super::membership::Membership;

/// A new manager is a member within this.
const MEMBER: Duration = Duration::from_secs(30);

/// Asks one manager after the other for a place.
///
/// # Errors
/// Says what each of them said; a token that is refused is not tried elsewhere.
pub async fn ask(
    token: &str,
    managers: &[SocketAddr],
    advertise: Option<SocketAddr>,
    port: u16,
    (labels, availability): (BTreeMap<String, String>, Availability),
) -> anyhow::Result<Joined> {
    let token = read(token)?;
    let plan = JoinAs {
        hostname: nix::unistd::gethostname()?.to_string_lossy().into_owned(),
        address: advertise.map(|at| at.ip()),
        port,
        labels,
        availability,
        request: RequestId::new(rand::random()),
    };
    one_of(managers, |manager| identity::join(manager, &token, &plan)).await
}

/// Asks one manager after the other for a new certificate for this node of theirs, whose own, in `held`, has run out.
///
/// # Errors
/// As for [`ask`].
pub async fn ask_back(
    token: &str,
    managers: &[SocketAddr],
    held: &Credentials,
) -> anyhow::Result<Joined> {
    let token = read(token)?;
    one_of(managers, |manager| {
        identity::come_back(manager, &token, held)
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
    let mut said = Vec::new();
    for manager in managers {
        match asking(*manager).await {
            Ok(joined) => return Ok(joined),
            Err(IdentityFault::Refused(status)) if status.code() == Code::PermissionDenied => {
                bail!("{}", status.message())
            }
            Err(error) => said.push(format!("{manager}: {:#}", anyhow::Error::new(error))),
        }
    }
    bail!(
        "no manager let this node join with this token: {}",
        said.join("; ")
    )
}

/// Sees whether this node gets tasks as it asked.
///
/// # Errors
/// When it has joined by managers that do not know of such a wish.
pub fn has_asked(joined: &Joined, availability: Availability) -> anyhow::Result<()> {
    ensure!(
        joined.availability.unwrap_or(Availability::Active) == availability,
        "this node has joined, but managers of an older release give tasks to each newcomer; type on one of them: skep \
         node update --availability {availability} {}",
        joined.node
    );
    Ok(())
}

/// What this node is to remember of the cluster it joined.
///
/// # Errors
/// When it is not known where the others reach it.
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
    Ok(Membership {
        cluster: joined.cluster,
        node: joined.node,
        raft: joined.raft,
        // Its log is made once this is written down.
        begun: false,
        at_home: false,
        advertise: advertise
            .context("no way to a manager; name this node's address with --advertise-addr")?,
        listen,
        managers: joined.managers.clone(),
    })
}

/// The address from which this machine reaches `other`. Nothing is sent.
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

/// Waits until a new manager has learnt who leads. One that the leader reaches may need longer to take all that the
/// cluster knows: that goes on by itself.
///
/// # Errors
/// When the leader cannot reach this node, which is of the cluster all the same.
pub async fn until_member(manager: &Manager) -> anyhow::Result<()> {
    let mut standing = manager.standing();
    let known = standing.wait_for(|it| !matches!(it, Standing::Unknown));
    match tokio::time::timeout(MEMBER, known).await {
        Ok(Ok(_)) => Ok(()),
        _ if manager.reading().leader_known => Ok(()),
        _ => bail!(
            "this node has joined, but the leader does not reach it within {MEMBER:?}: open its port for control \
             traffic, and it becomes a manager by itself; where others cannot reach its address at all, leave (skep swarm \
             leave --force) and join again with another --advertise-addr"
        ),
    }
}
