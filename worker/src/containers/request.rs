//! What the owner of a container asks of this node.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use skep_proto::ids::TaskId;
use skep_proto::image::RegistryAuth;
use skep_proto::resources::{Limits, Resources};
use skep_proto::spec::{ContainerSpec, LogDriver};
use skep_runtime::bundle::IdMap;

/// The label that holds a container's name, such as `web.1.ID`.
pub(crate) const NAME: &str = "skep.task.name";

/// A container to create. The content of its secrets and configs is injected separately, since it can change later.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ContainerRequest {
    /// The container's id, which also names its directories and its claims on images and volumes.
    pub id: TaskId,
    /// The name that users see.
    pub name: String,
    /// What to run. It is taken literally: the owner expands any templates before the container is created.
    pub spec: ContainerSpec,
    /// Resource limits.
    pub limits: Limits,
    /// Resources that are reserved for it.
    pub reservations: Resources,
    /// The log driver; `None` is the node's default.
    pub log: Option<LogDriver>,
    /// Labels that identify its owner. They override those of `spec`.
    pub owner_labels: BTreeMap<String, String>,
    /// Credentials for the image's registry; never written to disk.
    pub auth: Option<Arc<RegistryAuth>>,
    /// The addresses that its host name resolves to; empty if it has no network.
    pub addresses: Vec<Ipv4Addr>,
    /// It shares the network stack and the resolvers of the node.
    pub host_network: bool,
    /// The containers that its `--pid` and `--ipc` name.
    pub joins: Joins,
    /// The anonymous volumes that it takes over from a predecessor, by their targets.
    pub kept_volumes: BTreeMap<String, String>,
}

/// The running containers whose namespaces a container joins.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Joins {
    /// For the PID namespace.
    pub pid: Option<Joined>,
    /// For the IPC namespace.
    pub ipc: Option<Joined>,
    /// The `/etc/hosts` of the container whose network it shares, as a path on the node.
    pub hosts: Option<std::path::PathBuf>,
}

/// A running container.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Joined {
    /// Its main process.
    pub pid: i32,
    /// The ids of its user namespace, unless that is the node's.
    pub ids: Option<IdMap>,
}
