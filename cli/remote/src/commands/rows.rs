//! The rows of `ls` and `inspect` output: flat objects with stable lower-case keys.

use std::collections::BTreeMap;

use anyhow::Context;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde::Serialize;
pub(crate) use skep_deploy::clock::rfc3339 as time;
use skep_proto::network::Network;
use skep_proto::node::Node;
use skep_proto::service::{PortBinding, Service};
use skep_proto::spec::{Mode, Protocol, PublishMode, TaskSpec};
use skep_proto::task::Task;
use skep_proto::wire;

/// Formats a time as Docker's lists do, in the local time zone: `2026-01-31 12:00:00 +0000 UTC`.
pub(crate) fn stamp(at: &str) -> String {
    let stamp = |at: Timestamp| {
        let at = at.to_zoned_datetime(TimeZone::system());
        at.strftime("%Y-%m-%d %H:%M:%S %z %Z").to_string()
    };
    at.parse().map_or_else(|_| String::new(), stamp)
}

/// Formats a time relative to now, in one unit: `5 seconds ago`.
pub(crate) fn ago(at: &str) -> String {
    let Ok(then) = at.parse::<Timestamp>() else {
        return String::new();
    };
    let seconds = Timestamp::now()
        .as_second()
        .saturating_sub(then.as_second())
        .max(0);
    let (count, unit) = match seconds {
        0..60 => (seconds, "second"),
        60..3600 => (seconds / 60, "minute"),
        3600..86_400 => (seconds / 3600, "hour"),
        _ => (seconds / 86_400, "day"),
    };
    format!("{count} {unit}{} ago", if count == 1 { "" } else { "s" })
}

/// A service in a list.
#[derive(Serialize, Debug)]
pub(crate) struct ServiceRow {
    /// ID.
    pub id: String,
    /// Name.
    pub name: String,
    /// `replicated`, `global`, `replicated-job` or `global-job`.
    pub mode: String,
    /// The number of running tasks.
    pub running: u32,
    /// The desired number of tasks.
    pub desired: u32,
    /// For a job: the number of tasks that have succeeded.
    pub completed: Option<u32>,
    /// For a replicated job: the number of tasks that must succeed.
    pub total: Option<u32>,
    /// The state of its update, such as `canary`; empty before the first update.
    pub update: String,
    /// Image.
    pub image: String,
    /// Published ports, in Docker's format.
    pub ports: Vec<String>,
    /// The user's labels.
    pub labels: BTreeMap<String, String>,
    /// The name of its worst problem, or a word such as `running`. Only lists have it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub status: String,
}

impl ServiceRow {
    /// Converts an entry from a manager.
    ///
    /// # Errors
    /// Fails if the entry is malformed.
    pub(crate) fn read(entry: wire::ServiceEntry) -> anyhow::Result<Self> {
        let service = Service::try_from(entry.service.context("the response has no service")?)?;
        Ok(Self {
            id: service.id.to_string(),
            name: service.spec.name.clone(),
            mode: mode(service.spec.mode).into(),
            running: entry.running,
            desired: entry.desired,
            completed: entry.completed,
            total: match service.spec.mode {
                Mode::ReplicatedJob { total, .. } => Some(total),
                _ => None,
            },
            update: (service.update.as_ref())
                .map_or_else(String::new, |update| update.state.to_string()),
            image: service.spec.task.container.image.name.clone(),
            ports: service
                .ports
                .iter()
                .map(|it| service_port(&service, it))
                .collect(),
            labels: service.spec.labels.to_map(),
            status: String::new(),
        })
    }
}

/// Returns Docker's name for a service mode.
pub(crate) fn mode(mode: Mode) -> &'static str {
    match mode {
        Mode::Replicated { .. } => "replicated",
        Mode::Global => "global",
        Mode::ReplicatedJob { .. } => "replicated-job",
        Mode::GlobalJob => "global-job",
    }
}

/// As [`port`], with the address if the port is published on only one.
fn service_port(service: &Service, binding: &PortBinding) -> String {
    let key = (binding.protocol, binding.target);
    let mut ports = service.spec.ports.iter();
    let spec = ports.find(|it| {
        (it.protocol, it.target) == key && it.published.is_none_or(|it| it == binding.published)
    });
    let text = port(binding);
    match (spec.and_then(|it| it.address), text.split_once("->")) {
        (Some(address), Some((_, inside))) => format!(
            "{}->{inside}",
            std::net::SocketAddr::new(address, binding.published)
        ),
        _ => text,
    }
}

/// `*:8080->80/tcp`
pub(crate) fn port(binding: &PortBinding) -> String {
    let protocol = match binding.protocol {
        Protocol::Tcp => "tcp",
        Protocol::Udp => "udp",
    };
    let place = if binding.mode == PublishMode::Host {
        "host:"
    } else {
        "*:"
    };
    format!(
        "{place}{}->{}/{protocol}",
        binding.published, binding.target
    )
}

/// A task in a list.
#[derive(Serialize, Debug)]
pub(crate) struct TaskRow {
    /// The ID of the task and of its container.
    pub id: String,
    /// SERVICE.SLOT
    pub name: String,
    /// Name of the service.
    pub service: String,
    /// Number of the replica.
    pub slot: String,
    /// Image.
    pub image: String,
    /// Host name of the node; empty until the task is scheduled.
    pub node: String,
    /// ID of the node; empty until the task is scheduled.
    pub node_id: String,
    /// The desired state.
    pub desired: String,
    /// The current state.
    pub state: String,
    /// When it entered that state, in RFC 3339.
    pub since: String,
    /// The status message.
    pub message: String,
    /// Why it is not running.
    pub error: String,
    /// Set once it has exited.
    pub exit_code: Option<i32>,
    /// The PID of its main process on its node.
    pub pid: Option<i32>,
    /// Its addresses.
    pub addresses: Vec<String>,
    /// Whether it is a canary of an update that is not yet promoted.
    pub canary: bool,
    /// Ports published in host mode, in Docker's format.
    pub ports: Vec<String>,
    /// Why it should run and does not yet; empty if its error says so. Only tables show it.
    #[serde(skip)]
    pub delay: String,
}

impl TaskRow {
    /// Converts an entry from a manager.
    ///
    /// # Errors
    /// Fails if the entry is malformed.
    pub(crate) fn read(entry: wire::TaskEntry) -> anyhow::Result<Self> {
        let task = Task::try_from(entry.task.context("the response has no task")?)?;
        let spec = entry.spec.map(TaskSpec::try_from).transpose()?;
        let ports = entry.ports.into_iter().map(PortBinding::try_from);
        Ok(Self {
            canary: entry.canary,
            delay: String::new(),
            ports: ports
                .map(|binding| Ok(port(&binding?)))
                .collect::<anyhow::Result<_>>()?,
            id: task.id.to_string(),
            name: format!("{}.{}", entry.service_name, task.slot),
            service: entry.service_name,
            slot: task.slot.to_string(),
            image: spec
                .map(|spec| spec.container.image.name)
                .unwrap_or_default(),
            node: entry.node_name,
            node_id: task.node.map(|node| node.to_string()).unwrap_or_default(),
            desired: task.desired.to_string(),
            state: task.status.state.to_string(),
            since: time(task.status.at),
            message: task.status.message,
            error: task.status.error,
            exit_code: task.status.exit_code,
            pid: task.status.pid,
            addresses: task
                .attachments
                .iter()
                .map(|at| at.address.to_string())
                .collect(),
        })
    }
}

/// A node in a list.
#[derive(Serialize, Debug)]
pub(crate) struct NodeRow {
    /// ID.
    pub id: String,
    /// Host name.
    pub name: String,
    /// Whether it is the local node.
    #[serde(rename = "self")]
    pub own: bool,
    /// `accepted`
    pub membership: String,
    /// `ready`, `down` or `unknown`.
    pub state: String,
    /// The reason for the state.
    pub message: String,
    /// Why it cannot repair its network and takes no new tasks.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub network_fault: String,
    /// Why it cannot write to its disk and takes no new tasks.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub disk_fault: String,
    /// Whether its kernel has WireGuard, which encrypted networks need.
    pub wireguard: bool,
    /// `active`, `pause` or `drain`.
    pub availability: String,
    /// `manager` or `worker`.
    pub role: String,
    /// `leader`, `reachable`, `unreachable`; empty for a worker.
    pub manager: String,
    /// The advertise address.
    pub address: String,
    /// Version of skep.
    pub engine: String,
    /// CPU capacity, in billionths of a core.
    pub nano_cpus: u64,
    /// Memory in bytes.
    pub memory: u64,
    /// Operating system and architecture.
    pub platform: String,
    /// The number of running tasks.
    pub running: u32,
    /// Whether its certificate chains to the cluster's current root CA: `ready`, `needs rotation` or `unknown`.
    pub tls: &'static str,
    /// The user's labels.
    pub labels: BTreeMap<String, String>,
    /// The engine labels.
    pub engine_labels: BTreeMap<String, String>,
}

impl NodeRow {
    /// Converts an entry from a manager.
    ///
    /// # Errors
    /// Fails if the entry is malformed.
    pub(crate) fn read(entry: wire::NodeEntry) -> anyhow::Result<Self> {
        let node = Node::try_from(entry.node.context("the response has no node")?)?;
        let manager = match (node.manages(), entry.leader, entry.reachable) {
            (false, ..) => "",
            (true, true, _) => "leader",
            (true, false, true) => "reachable",
            (true, false, false) => "unreachable",
        };
        let description = node.description;
        let memory = description.usable_memory();
        Ok(Self {
            id: node.id.to_string(),
            name: description.hostname,
            own: false,
            membership: "accepted".into(),
            state: node.status.state.to_string(),
            message: node.status.message,
            network_fault: description.network.fault,
            disk_fault: description.disk_fault,
            wireguard: description.network.wireguard,
            availability: node.spec.availability.to_string(),
            role: node.spec.role.to_string(),
            manager: manager.into(),
            address: node.address.to_string(),
            engine: description.engine,
            nano_cpus: description.resources.nano_cpus,
            memory,
            platform: format!("{}/{}", description.os, description.arch),
            running: entry.running,
            tls: match entry.rooted {
                Some(true) => "ready",
                Some(false) => "needs rotation",
                None => "unknown",
            },
            labels: node.spec.labels,
            engine_labels: description.labels,
        })
    }
}

/// A network in a list.
#[derive(Serialize, Debug)]
pub(crate) struct NetworkRow {
    /// ID.
    pub id: String,
    /// Name.
    pub name: String,
    /// `overlay`
    pub driver: String,
    /// `swarm`
    pub scope: String,
    /// The subnet, in CIDR format.
    pub subnet: String,
    /// The address reserved for the gateway.
    pub gateway: String,
    /// VXLAN network identifier.
    pub vni: u32,
    /// The creation time, in RFC 3339.
    pub created: String,
    /// Whether external access is blocked.
    pub internal: bool,
    /// Whether it is the ingress network, which carries published ports.
    pub ingress: bool,
    /// Whether its traffic between nodes is encrypted.
    pub encrypted: bool,
    /// The number of addresses in use.
    pub addresses: u32,
    /// Names of the services on it.
    pub services: Vec<String>,
    /// The user's labels.
    pub labels: BTreeMap<String, String>,
}

impl NetworkRow {
    /// Converts an entry from a manager.
    ///
    /// # Errors
    /// Fails if the entry is malformed.
    pub(crate) fn read(entry: wire::NetworkEntry) -> anyhow::Result<Self> {
        let network = Network::try_from(entry.network.context("the response has no network")?)?;
        let (driver, scope) = match network.is_bridge() {
            true => ("bridge", "local"),
            false => ("overlay", "swarm"),
        };
        Ok(Self {
            id: network.id.to_string(),
            name: network.spec.name,
            driver: driver.into(),
            scope: scope.into(),
            subnet: network.subnet.to_string(),
            gateway: network.gateway.to_string(),
            vni: network.vni,
            created: time(network.created),
            internal: network.spec.internal,
            ingress: network.spec.ingress,
            encrypted: network.spec.encrypted,
            addresses: entry.addresses,
            services: entry.services,
            labels: network.spec.labels,
        })
    }
}

/// Capitalizes a word for a list.
pub(crate) fn capital(word: &str) -> String {
    let mut letters = word.chars();
    letters.next().map_or_else(String::new, |first| {
        first.to_uppercase().chain(letters).collect()
    })
}
