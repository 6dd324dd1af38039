//! The service spec: the desired state that a user declares. Names and defaults follow Docker.

mod autoscale;
mod backups;
mod capability;
mod cgroup;
mod container;
mod data;
pub mod health;
pub mod host;
mod mount;
mod namespaces;
mod options;
pub mod profiles;
mod run_once;
mod update;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::constraint::{Constraint, Key};
use crate::ids::NetworkId;
use crate::network::Predefined;
use crate::option::{ServiceLabels, ServiceOptions};
use crate::resources::{Limits, Resources};

pub use autoscale::Autoscale;
pub use capability::{CAPABILITIES, capability};
pub use cgroup::{CgroupChange, CgroupOptions, IoControl, ResourceChange, Swap, cpu_list};
pub use container::{
    ContainerSpec, Device, DnsConfig, FileUse, Hook, Privileges, PullPolicy, STOP_GRACE, Seccomp,
    Ulimit,
};
pub use health::{HealthCheck, HealthTest};
pub use mount::{Mount, MountSource, Propagation, VolumeUse};
pub use namespaces::{IpcMode, Namespaces, PidMode, UsernsMode};
pub use update::{FailureAction, UpdateConfig, UpdateOrder};

/// The label that holds the name of an object's stack.
pub const STACK_LABEL: &str = "com.docker.stack.namespace";
/// The label that records the image of a stack's service as written in its file.
pub const STACK_IMAGE_LABEL: &str = "com.docker.stack.image";
/// The label of a service whose platform was chosen by its user, and so is not taken from its image.
pub const PLATFORM_LABEL: &str = "skep.stack.platform";

/// A service as the user described it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServiceSpec {
    /// Unique in the cluster; also the service's DNS name.
    pub name: String,
    /// The user's labels on the service, which include its options.
    pub labels: ServiceLabels,
    /// The scheduling mode, which determines the number of tasks.
    pub mode: Mode,
    /// Lets the managers set the replica count by CPU use.
    pub autoscale: Option<Autoscale>,
    /// What each task runs.
    pub task: TaskSpec,
    /// Published ports.
    pub ports: Vec<PortSpec>,
    /// The service discovery mode.
    pub endpoint: EndpointMode,
    /// How tasks are replaced in an update.
    pub update: UpdateConfig,
    /// How tasks are replaced in a rollback.
    pub rollback: UpdateConfig,
    /// How long a node may be unresponsive before the service's tasks on it count as lost; defaults to the cluster
    /// setting.
    pub lost_after: Option<Duration>,
    /// Fields that are kept for Docker's clients, by JSON pointer.
    pub echoes: BTreeMap<String, Echo>,
}

/// A field of Docker's JSON that a client set to a value which the spec does not hold, such as a duration of 5 ns.
/// Clients compare what they read with what they wrote, so the Engine API shows it again. It has no other effect.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Echo {
    /// The client's value, as JSON.
    pub written: String,
    /// What the spec had in its place, as JSON. The echo is obsolete once that changes.
    pub applied: String,
}

impl ServiceSpec {
    /// Creates a spec with one replica and default settings.
    pub fn new(name: impl Into<String>, task: TaskSpec) -> Self {
        Self {
            name: name.into(),
            labels: ServiceLabels::default(),
            mode: Mode::Replicated { replicas: 1 },
            autoscale: None,
            task,
            ports: Vec::new(),
            endpoint: EndpointMode::Vip,
            update: UpdateConfig::default(),
            rollback: UpdateConfig::default(),
            lost_after: None,
            echoes: BTreeMap::new(),
        }
    }

    /// Returns the options that its labels set.
    pub fn options(&self) -> &ServiceOptions {
        self.labels.options()
    }

    /// Whether going from this spec to `other` replaces no task.
    pub fn same_tasks(&self, other: &Self) -> bool {
        self.task == other.task && self.same_ports(other)
    }

    /// Whether both have the same version: what tasks run. The rest of a spec is settings, which a rollback leaves.
    pub fn same_version(&self, other: &Self) -> bool {
        self.task == other.task && self.ports == other.ports
    }

    /// Whether the tasks of both are reached from outside in the same way. A route puts them on the ingress network.
    pub fn same_ports(&self, other: &Self) -> bool {
        let is_routed = |it: &Self| it.options().routing.has_label && it.can_have_routes();
        self.ports == other.ports && is_routed(self) == is_routed(other)
    }

    /// Whether a proxy could send requests to its tasks.
    pub fn can_have_routes(&self) -> bool {
        !self.mode.is_job() && self.task.predefined_network().is_none()
    }
}

/// The service discovery mode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EndpointMode {
    /// The service name resolves to one VIP; the default.
    Vip,
    /// The service name resolves to the addresses of its tasks (DNS round robin).
    Dnsrr,
}

/// The scheduling mode of a service.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// A fixed number of tasks on any nodes; the default is one.
    Replicated {
        /// Desired number of running tasks.
        replicas: u32,
    },
    /// One on each node that meets the constraints.
    Global,
    /// Runs tasks until `total` have succeeded.
    ReplicatedJob {
        /// Number of tasks that must succeed.
        total: u32,
        /// Maximum number of tasks that run at the same time.
        max_concurrent: u32,
    },
    /// Runs one task to successful completion on each node that meets the constraints.
    GlobalJob,
}

impl Mode {
    /// Returns the replica count of a replicated service.
    pub fn replicas(self) -> Option<u32> {
        match self {
            Self::Replicated { replicas } => Some(replicas),
            Self::Global | Self::ReplicatedJob { .. } | Self::GlobalJob => None,
        }
    }

    /// Returns whether its tasks run to completion.
    pub fn is_job(self) -> bool {
        matches!(self, Self::ReplicatedJob { .. } | Self::GlobalJob)
    }

    /// Whether it has one task on each node that meets the constraints.
    pub fn is_global(self) -> bool {
        matches!(self, Self::Global | Self::GlobalJob)
    }
}

/// What a task runs and under which conditions. Changing it replaces the tasks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TaskSpec {
    /// The container.
    pub container: ContainerSpec,
    /// Resource limits.
    pub limits: Limits,
    /// Resources that must be free on its node.
    pub reservations: Resources,
    /// The restart policy.
    pub restart: RestartPolicy,
    /// Nodes must meet all of these.
    pub constraints: Vec<Constraint>,
    /// Networks it is attached to, in the order of its interfaces.
    pub networks: Vec<NetworkUse>,
    /// Placement preferences: the keys to spread tasks over, highest priority first.
    pub spread: Vec<Key>,
    /// Maximum number of the service's tasks per node; unlimited by default.
    pub max_per_node: Option<u32>,
    /// The platforms that the image supports, filled in by a manager; empty means any.
    pub platforms: Vec<Platform>,
    /// Reserved generic resources, by kind.
    pub generic: BTreeMap<String, u64>,
    /// The log driver; defaults to the node's.
    pub log: Option<LogDriver>,
    /// Changing this counter replaces the tasks even if nothing else changed.
    pub force: u64,
    /// `--on-partition stop`: a task runs only while it holds a lease from the managers.
    pub fenced: bool,
}

impl Platform {
    /// Returns whether a node with `os` and `arch` can run this platform. An empty field matches anything;
    /// architectures are compared by their OCI names.
    pub fn fits(&self, os: &str, arch: &str) -> bool {
        let same = |one: &str, other: &str| one.is_empty() || one.eq_ignore_ascii_case(other);
        same(&self.os, os) && same(oci_arch(&self.arch), oci_arch(arch))
    }
}

/// Returns the OCI name of an architecture, such as `amd64` for `x86_64`.
fn oci_arch(arch: &str) -> &str {
    match arch {
        "x86_64" | "x86-64" => "amd64",
        "aarch64" | "armv8" => "arm64",
        "i386" | "i686" | "x86" => "386",
        "armv7l" | "armhf" | "armv6l" => "arm",
        "powerpc64le" | "powerpc64" => "ppc64le",
        "loongarch64" => "loong64",
        other => other,
    }
}

impl std::fmt::Display for Platform {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.arch.as_str() {
            "" => f.write_str(&self.os),
            arch => write!(f, "{}/{arch}", self.os),
        }
    }
}

impl TaskSpec {
    /// Returns the network `host` or `none`, if the task is on one of them.
    pub fn predefined_network(&self) -> Option<Predefined> {
        let mut networks = self.networks.iter();
        networks.find_map(|used| Predefined::of(used.network))
    }

    /// Whether `other` has other constraints and is the same in everything else.
    pub fn differs_only_in_constraints(&self, other: &Self) -> bool {
        let aligned = || Self {
            constraints: other.constraints.clone(),
            ..self.clone()
        };
        self.constraints != other.constraints && aligned() == *other
    }

    /// Whether its tasks write to a named volume whose data is on their node.
    pub fn is_stateful(&self) -> bool {
        self.container.local_volumes().next().is_some()
    }

    /// Creates a task spec with default settings.
    pub fn new(container: ContainerSpec) -> Self {
        Self {
            container,
            limits: Limits::default(),
            reservations: Resources::default(),
            restart: RestartPolicy::default(),
            constraints: Vec::new(),
            networks: Vec::new(),
            spread: Vec::new(),
            max_per_node: None,
            platforms: Vec::new(),
            generic: BTreeMap::new(),
            log: None,
            force: 0,
            fenced: false,
        }
    }
}

/// An OCI platform.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Platform {
    /// For example `linux`.
    pub os: String,
    /// For example `amd64`.
    pub arch: String,
}

/// The log driver of a container.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogDriver {
    /// For example `json-file`, `local` or `none`.
    pub name: String,
    /// Its options, such as `max-size`.
    pub options: BTreeMap<String, String>,
}

impl LogDriver {
    /// Returns the driver that discards the output.
    pub fn none() -> Self {
        Self {
            name: "none".to_owned(),
            options: BTreeMap::new(),
        }
    }
}

/// A network a task is attached to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NetworkUse {
    /// The network.
    pub network: NetworkId,
    /// DNS names on this network in addition to the service name.
    pub aliases: Vec<String>,
}

/// What happens when a task exits on its own.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RestartPolicy {
    /// Which exits cause a restart.
    pub condition: RestartCondition,
    /// Delay between the exit and the restart; the default is 5 s.
    pub delay: Duration,
    /// Maximum number of restarts within the window; unlimited by default.
    pub max_attempts: Option<u32>,
    /// The window in which restarts are counted; zero, the default, means unbounded.
    pub window: Duration,
}

impl Default for RestartPolicy {
    fn default() -> Self {
        Self {
            condition: RestartCondition::Any,
            delay: Duration::from_secs(5),
            max_attempts: None,
            window: Duration::ZERO,
        }
    }
}

/// Which exits cause a task to be restarted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestartCondition {
    /// Never.
    None,
    /// When it failed.
    OnFailure,
    /// After any exit; the default.
    Any,
}

/// A port that a service publishes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PortSpec {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The port inside the container.
    pub target: u16,
    /// The published port; `None` lets a manager choose one from 30000 to 32767.
    pub published: Option<u16>,
    /// On which nodes it is published.
    pub mode: PublishMode,
    /// The only host address at which the port is open; by default it is open at all of them.
    pub address: Option<std::net::IpAddr>,
}

/// The transport protocol of a published port.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Protocol {
    /// TCP, the default.
    Tcp,
    /// UDP.
    Udp,
}

/// On which nodes a port is published.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PublishMode {
    /// On every node, routed to any task. The default.
    Ingress,
    /// Only on nodes that run a task, routed to that task.
    Host,
}
