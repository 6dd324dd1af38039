//! Chooses the addresses to probe during a drill, and where to probe them from.
//!
//! An ingress port is probed from here on every node, and by some nodes on their neighbours. A named service is probed
//! at its VIP, from tasks on several nodes. No probe is sent from a node or task that the drill affects.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use skep_client::{Client, Code, RpcError, rpc};
use skep_machine::probe::{ProbeEndpoint, ProbeKind, Visitor};
use skep_proto::drill::DrillKind;
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::node::{Node, NodeState};
use skep_proto::service::Service;
use skep_proto::task::{Task, TaskState};
use skep_proto::wire::{self, WireId};

use super::host::DrillHost;
use super::options::Probe;
use crate::query;

/// The number of nodes that probe one port or service.
const PROBING_NODES: usize = 3;
/// A site that is slower is left to the drill itself.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of ports that nodes also probe; the rest are probed only from here.
const MAX_NODE_PROBED_PORTS: usize = 8;

/// An address to probe.
#[derive(Clone)]
pub struct Target {
    /// The display name.
    pub name: String,
    /// The address and protocol.
    pub endpoint: ProbeEndpoint,
    /// Where the requests are sent from.
    pub source: ProbeSource,
    /// Set for a host name, whose address may change during the drill.
    pub visitor: Option<Arc<Visitor>>,
}

/// The sender of probe requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProbeSource {
    /// The driver.
    Driver,
    /// A node, in addition to the driver.
    Node(NodeId),
    /// A node, from the network namespace of one of its tasks.
    Task(NodeId, TaskId),
}

/// The drill and the cluster's nodes, from which the targets are chosen.
pub struct TargetSelector<'a> {
    /// The kind of drill.
    pub kind: DrillKind,
    /// The drill's plan, with the node or task that it affects.
    pub plan: &'a wire::DrillPlan,
    /// All nodes.
    pub nodes: &'a [Node],
    /// Receives the notices.
    pub host: &'a dyn DrillHost,
}

impl TargetSelector<'_> {
    /// Returns the targets for `probes`, or the affected services' published ports if there are none.
    ///
    /// # Errors
    /// Fails if a probe's host has no address, or no task can reach it.
    pub async fn targets(&self, client: &Client, probes: &[Probe]) -> anyhow::Result<Vec<Target>> {
        let mut targets = if probes.is_empty() {
            self.published()?
        } else {
            Vec::new()
        };
        for probe in probes {
            targets.extend(self.named(client, probe).await.context("--probe")?);
        }
        targets.extend(self.by_neighbours(&targets));
        Ok(targets)
    }

    fn published(&self) -> anyhow::Result<Vec<Target>> {
        let targets = &self.plan.doors;
        for name in self.plan.services.iter().map(|it| &it.name) {
            if targets.iter().all(|target| target.service != *name) {
                self.host.notice(&format!(
                    "service {name} is not probed; specify one of its ports with: --probe tcp://{name}:PORT"
                ));
            }
        }
        let published = targets.iter().map(|target| {
            let address = target
                .address
                .clone()
                .context("the plan has a probe target without an address")?;
            let (address, host) = (SocketAddr::try_from(address)?, target.node_name.clone());
            Ok(Target {
                name: format!("{} on {host}:{}", target.service, address.port()),
                endpoint: ProbeEndpoint {
                    address,
                    how: ProbeKind::Tcp,
                    host,
                },
                source: ProbeSource::Driver,
                visitor: None,
            })
        });
        published.collect()
    }

    async fn named(&self, client: &Client, probe: &Probe) -> anyhow::Result<Vec<Target>> {
        let Some(host) = &probe.host else {
            let there = self
                .up()
                .filter(|node| !(self.kind.cuts() && self.is_target(node)));
            return Ok(there
                .map(|it| new_target(probe, &it.address.to_string(), it.address))
                .collect());
        };
        match query::service(client, host).await {
            Ok(service) if service.spec.name == *host && !probe.is_tls => {
                return self.inside(probe, &service, &running(client).await?);
            }
            Err(error)
                if error.downcast_ref().map(|cause: &RpcError| cause.code)
                    != Some(Code::NotFound) =>
            {
                return Err(error);
            }
            _ => {}
        }
        match host.parse() {
            Ok(address) if !probe.is_tls => Ok(vec![new_target(probe, host, address)]),
            _ => Ok(vec![site(client, probe, host).await?]),
        }
    }

    /// Returns targets for a service's VIP, probed from one of `tasks` on each of several nodes.
    fn inside(
        &self,
        probe: &Probe,
        service: &Service,
        tasks: &[Task],
    ) -> anyhow::Result<Vec<Target>> {
        let name = &service.spec.name;
        if service.vips.is_empty() {
            return Err(refused(format!(
                "service {name} has no VIP; probe one of its published ports, as tcp://:PORT"
            )));
        }
        let asks = |node: &Node, task: &Task| {
            let stays = task.node == Some(node.id) && self.plan.task != Some(task.id.to_bytes());
            let mut shared = stays.then_some(&task.attachments)?.iter();
            let vip = shared.find_map(|at| service.vips.get(&at.network))?;
            Some(
                new_target(probe, name, IpAddr::V4(*vip))
                    .by(node, ProbeSource::Task(node.id, task.id)),
            )
        };
        let targets = self
            .spared()
            .filter_map(|node| tasks.iter().find_map(|task| asks(node, task)));
        let targets: Vec<Target> = targets.take(PROBING_NODES).collect();
        if targets.is_empty() {
            return Err(refused(format!(
                "cannot probe service {name}: no task that the drill leaves running shares a network with it; run one there"
            )));
        }
        Ok(targets)
    }

    /// Returns copies of some of the `targets` that are on nodes, each probed from the next node.
    fn by_neighbours(&self, targets: &[Target]) -> Vec<Target> {
        let nodes: Vec<&Node> = self.spared().collect();
        let pairs = nodes.iter().zip(nodes.iter().cycle().skip(1));
        let next: BTreeMap<IpAddr, &Node> = pairs
            .take(PROBING_NODES)
            .map(|(node, next)| (node.address, *next))
            .collect();
        let again = targets
            .iter()
            .filter(|target| target.visitor.is_none())
            .filter_map(|target| {
                let at = target.endpoint.address.ip();
                let node = next.get(&at).filter(|node| node.address != at)?;
                Some(target.clone().by(node, ProbeSource::Node(node.id)))
            });
        again.take(PROBING_NODES * MAX_NODE_PROBED_PORTS).collect()
    }

    fn up(&self) -> impl Iterator<Item = &Node> {
        self.nodes
            .iter()
            .filter(|it| it.status.state == NodeState::Up)
    }

    /// Returns the nodes that stay up during the drill.
    fn spared(&self) -> impl Iterator<Item = &Node> {
        self.up()
            .filter(|node| self.kind == DrillKind::Task || !self.is_target(node))
    }

    fn is_target(&self, node: &Node) -> bool {
        node.id.to_bytes() == self.plan.node
    }
}

impl Target {
    fn by(self, node: &Node, source: ProbeSource) -> Self {
        Self {
            name: format!("{} from {}", self.name, node.description.hostname),
            source,
            ..self
        }
    }
}

/// Returns the target for a public name. It uses the cluster's `dns-resolver`, and trusts its internal CA.
async fn site(client: &Client, probe: &Probe, host: &str) -> anyhow::Result<Target> {
    let routes: wire::ListRoutesResponse = client.query(rpc::LIST_ROUTES).await?;
    let resolver = routes.settings.get("dns-resolver");
    let resolver = resolver.and_then(|text| skep_proto::route::resolver(text));
    let visitor = Visitor::new(resolver, probe.is_tls.then_some(&routes.internal_ca))?;
    let addresses = visitor.resolve(host).await;
    let addresses = addresses.map_err(|_| {
        refused(format!(
            "{host} is neither a service nor a resolvable host name"
        ))
    })?;
    let target = new_target(probe, host, addresses[0]);

    // The drill would do its harm and measure nothing, for example with a certificate that this machine does not trust.
    if probe.is_tls
        && let Ok(Err(error)) =
            tokio::time::timeout(CHECK_TIMEOUT, visitor.check(&target.endpoint)).await
    {
        return Err(refused(format!(
            "{} fails before the drill: {error}",
            target.name
        )));
    }
    Ok(Target {
        visitor: Some(Arc::new(visitor)),
        ..target
    })
}

fn new_target(probe: &Probe, host: &str, address: IpAddr) -> Target {
    let address = SocketAddr::new(address, probe.port);
    let shown = match host.parse::<IpAddr>() {
        Ok(_) => address.to_string(),
        Err(_) => format!("{host}:{}", probe.port),
    };
    Target {
        name: match &probe.how {
            ProbeKind::Tcp => format!("tcp://{shown}"),
            ProbeKind::Http(path) if probe.is_tls => format!("https://{shown}{path}"),
            ProbeKind::Http(path) => format!("http://{shown}{path}"),
        },
        endpoint: ProbeEndpoint {
            address,
            how: probe.how.clone(),
            host: host.to_owned(),
        },
        source: ProbeSource::Driver,
        visitor: None,
    }
}

fn refused(why: String) -> anyhow::Error {
    RpcError::new(Code::InvalidArgument, why).into()
}

/// Returns the tasks that are running and will keep running, which excludes jobs.
async fn running(client: &Client) -> anyhow::Result<Vec<Task>> {
    let mut tasks = query::tasks(client).await?;
    tasks.retain(|it| (it.status.state, it.desired) == (TaskState::Running, TaskState::Running));
    for job in query::services(client)
        .await?
        .iter()
        .filter(|it| it.spec.mode.is_job())
    {
        tasks.retain(|task| task.service != job.id);
    }
    Ok(tasks)
}
