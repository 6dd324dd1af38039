//! Where services are asked while a drill goes on, and by whom.
//!
//! A port of all nodes is asked from here on each of them, and by some nodes on their neighbours. A service that is named is asked at
//! its virtual address, from tasks on several nodes. Nothing that the drill breaks is given anything to ask.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use anyhow::Context;
use skep_proto::drill::DrillKind;
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::node::{Node, NodeState};
use skep_proto::service::Service;
use skep_proto::task::{Task, TaskState};
use skep_proto::wire::{WireId, v1};
use skep_worker::probe::{How, Place};
use tonic::Status;

use super::probe::Probe;
use crate::commands::client::{Client, is_not_found, said};
use crate::commands::{cluster, service};
use crate::output;

/// Nodes that ask one port or one service.
const SEVERAL: usize = 3;
/// Ports that nodes ask too; further ones are asked from here alone.
const PORTS: usize = 8;

/// A place to ask.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Door {
    /// For people.
    pub name: String,
    /// Where, and for what.
    pub place: Place,
    /// Who asks.
    pub asker: Asker,
}

/// Who makes requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Asker {
    /// This command.
    Driver,
    /// A node, besides this command.
    Node(NodeId),
    /// A node, in the networks of a task of it.
    Task(NodeId, TaskId),
}

/// The cluster as a drill finds it.
pub struct Ground<'a> {
    /// What the drill does.
    pub kind: DrillKind,
    /// To whom.
    pub plan: &'a v1::DrillPlan,
    /// All nodes.
    pub nodes: &'a [Node],
}

impl Ground<'_> {
    /// Where to ask: what was named, else what the services publish.
    ///
    /// # Errors
    /// When a place that was named has no address, or nobody who could ask it.
    pub async fn doors(&self, client: &Client, probes: &[Probe]) -> anyhow::Result<Vec<Door>> {
        let mut doors = if probes.is_empty() {
            self.published()?
        } else {
            Vec::new()
        };
        for probe in probes {
            doors.extend(self.named(client, probe).await.context("--probe")?);
        }
        doors.extend(self.by_neighbours(&doors));
        Ok(doors)
    }

    fn published(&self) -> anyhow::Result<Vec<Door>> {
        let doors = &self.plan.doors;
        for name in self.plan.services.iter().map(|it| &it.name) {
            if doors.iter().all(|door| door.service != *name) {
                output::notice(&format!(
                    "service {name} is not asked; name a port of it with: --probe tcp://{name}:PORT"
                ));
            }
        }
        let published = doors.iter().map(|door| {
            let address = door.address.clone().context("a door without an address")?;
            let (address, host) = (SocketAddr::try_from(address)?, door.node_name.clone());
            Ok(Door {
                name: format!("{} on {host}:{}", door.service, address.port()),
                place: Place {
                    address,
                    how: How::Tcp,
                    host,
                },
                asker: Asker::Driver,
            })
        });
        published.collect()
    }

    async fn named(&self, client: &Client, probe: &Probe) -> anyhow::Result<Vec<Door>> {
        let Some(host) = &probe.host else {
            let there = self
                .up()
                .filter(|node| !(self.kind.cuts() && self.is_target(node)));
            return Ok(there
                .map(|it| door(probe, &it.address.to_string(), it.address))
                .collect());
        };
        match service::read(client, host).await {
            Ok(service) if service.spec.name == *host => {
                return self.inside(probe, &service, &running(client).await?);
            }
            Err(error) if !is_not_found(&error) => return Err(error),
            _ => {}
        }
        let found = tokio::net::lookup_host((host.as_str(), probe.port)).await;
        let found = found.ok().and_then(|mut found| found.next());
        let address = found.ok_or_else(|| {
            refused(format!(
                "{host} is no service, and no machine with an address"
            ))
        })?;
        Ok(vec![door(probe, host, address.ip())])
    }

    /// A service's virtual address, from one of `tasks` on each of several nodes.
    fn inside(
        &self,
        probe: &Probe,
        service: &Service,
        tasks: &[Task],
    ) -> anyhow::Result<Vec<Door>> {
        let name = &service.spec.name;
        if service.vips.is_empty() {
            return Err(refused(format!(
                "service {name} has no virtual address; ask a port that it publishes, as tcp://:PORT"
            )));
        }
        let asks = |node: &Node, task: &Task| {
            let stays = task.node == Some(node.id) && self.plan.task != Some(task.id.to_bytes());
            let mut shared = stays.then_some(&task.attachments)?.iter();
            let vip = shared.find_map(|at| service.vips.get(&at.network))?;
            Some(door(probe, name, IpAddr::V4(*vip)).by(node, Asker::Task(node.id, task.id)))
        };
        let doors = self
            .spared()
            .filter_map(|node| tasks.iter().find_map(|task| asks(node, task)));
        let doors: Vec<Door> = doors.take(SEVERAL).collect();
        if doors.is_empty() {
            return Err(refused(format!(
                "nobody could ask service {name}: no task that the drill spares is on a network of it; run one there"
            )));
        }
        Ok(doors)
    }

    /// Some of the `doors` that are on nodes once more, each asked by the next node.
    fn by_neighbours(&self, doors: &[Door]) -> Vec<Door> {
        let nodes: Vec<&Node> = self.spared().collect();
        let pairs = nodes.iter().zip(nodes.iter().cycle().skip(1));
        let next: BTreeMap<IpAddr, &Node> = pairs
            .take(SEVERAL)
            .map(|(node, next)| (node.address, *next))
            .collect();
        let again = doors.iter().filter_map(|door| {
            let at = door.place.address.ip();
            let node = next.get(&at).filter(|node| node.address != at)?;
            Some(door.clone().by(node, Asker::Node(node.id)))
        });
        again.take(SEVERAL * PORTS).collect()
    }

    fn up(&self) -> impl Iterator<Item = &Node> {
        self.nodes
            .iter()
            .filter(|it| it.status.state == NodeState::Up)
    }

    /// Nodes that are there throughout.
    fn spared(&self) -> impl Iterator<Item = &Node> {
        self.up()
            .filter(|node| self.kind == DrillKind::Task || !self.is_target(node))
    }

    fn is_target(&self, node: &Node) -> bool {
        node.id.to_bytes() == self.plan.node
    }
}

impl Door {
    fn by(self, node: &Node, asker: Asker) -> Self {
        Self {
            name: format!("{} from {}", self.name, node.description.hostname),
            asker,
            ..self
        }
    }
}

fn door(probe: &Probe, host: &str, address: IpAddr) -> Door {
    let address = SocketAddr::new(address, probe.port);
    let shown = match host.parse::<IpAddr>() {
        Ok(_) => address.to_string(),
        Err(_) => format!("{host}:{}", probe.port),
    };
    Door {
        name: match &probe.how {
            How::Tcp => format!("tcp://{shown}"),
            How::Http(path) => format!("http://{shown}{path}"),
        },
        place: Place {
            address,
            how: probe.how.clone(),
            host: host.to_owned(),
        },
        asker: Asker::Driver,
    }
}

fn refused(why: String) -> anyhow::Error {
    said(&Status::invalid_argument(why))
}

/// Tasks that run and are to go on: not those of jobs.
async fn running(client: &Client) -> anyhow::Result<Vec<Task>> {
    let mut tasks = cluster::tasks(client).await?;
    tasks.retain(|it| (it.status.state, it.desired) == (TaskState::Running, TaskState::Running));
    for job in cluster::services(client)
        .await?
        .iter()
        .filter(|it| it.spec.mode.is_job())
    {
        tasks.retain(|task| task.service != job.id);
    }
    Ok(tasks)
}
