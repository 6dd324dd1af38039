//! Assignments from managers to workers, and the reports of workers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use ipnet::Ipv4Net;

use crate::file::FileId;
use crate::ids::{NetworkId, NodeId, ServiceId, TaskId};
use crate::image::{Digest, RegistryAuth};
use crate::network::NetworkHealth;
use crate::option::VolumeWriters;
use crate::spec::{Protocol, TaskSpec};
use crate::task::{Slot, TaskState, TaskStatus};
use crate::view::View;

/// Identifies the cluster state that an assignment was built from. A worker rejects an older generation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Generation {
    /// The cluster's incarnation, raised by a restore or a forced new cluster.
    pub incarnation: u64,
    /// Raft term of the leader that sent it.
    pub term: u64,
    /// Log index of the state it was built from.
    pub index: u64,
}

/// The complete desired state of a worker. A task that is not listed must not be on the node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Assignment {
    /// The state it was built from.
    pub generation: Generation,
    /// Tasks by id.
    pub tasks: BTreeMap<TaskId, Arc<AssignedTask>>,
    /// The desired state of its networks.
    pub view: Arc<View>,
}

impl Assignment {
    /// Returns the secret and config revisions needed by the tasks that should run. A worker holds exactly these.
    pub fn contents(&self) -> BTreeSet<(FileId, u64)> {
        let to_run = |task: &&Arc<AssignedTask>| task.desired <= TaskState::Running;
        let tasks = self.tasks.values().filter(to_run);
        let files = tasks.flat_map(|task| &task.files);
        files.map(|it| (it.file, it.revision)).collect()
    }
}

/// A task as its worker sees it, with all references resolved.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AssignedTask {
    /// The task.
    pub id: TaskId,
    /// Its service.
    pub service: ServiceId,
    /// Name of the service.
    pub service_name: String,
    /// Its slot in the service.
    pub slot: Slot,
    /// Its spec.
    pub spec: Arc<TaskSpec>,
    /// Its desired state: Ready, Running, Shutdown or Remove.
    pub desired: TaskState,
    /// Its addresses.
    pub attachments: Vec<AssignedAttachment>,
    /// It is removed from DNS records and VIPs on all nodes, so the stop signal may be sent.
    pub drained: bool,
    /// Credentials for its image's registry. A worker never writes them to disk.
    pub auth: Option<Arc<RegistryAuth>>,
    /// Revisions of the secrets and configs that it is given, ascending by id.
    pub files: Vec<AssignedFile>,
    /// The values for its templates; `None` if it has no templates.
    pub surroundings: Option<Arc<TemplateInputs>>,
    /// Set while the managers record what it writes to.
    pub data: Option<SlotData>,
}

/// What a task's node has to know about the data of its slot.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SlotData {
    /// An anonymous volume that the task writes to outlives it.
    pub keeps_anonymous: bool,
    /// The names of the slot's anonymous volumes on this node, by their targets.
    pub volumes: BTreeMap<String, String>,
    /// Set if it is the only writer of a share, or writes to a volume with a standby copy.
    pub lease: Option<TaskLease>,
    /// It is the only writer of data that its slot has written.
    pub is_only_writer: bool,
    /// Its stack brings it to directories that its slot has not had before. None may belong to an only writer of another stack.
    pub is_new_writer: bool,
}

/// The lease of a task whose spec is not fenced.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TaskLease {
    /// The other nodes that can prolong it.
    pub witnesses: Vec<SocketAddr>,
    /// They do so while at least half of this many nodes have no leader. The task's own node counts as one.
    pub voters: u32,
    /// The value for [`TaskData::lease`].
    pub report: Vec<NodeId>,
}

/// What a task has done to its mounts.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TaskData {
    /// Its writable mounts on the node.
    pub mounts: Vec<MountData>,
    /// Set once its container is killed unless its lease is renewed: the nodes that can prolong that lease. Empty if it may end.
    pub lease: Option<Vec<NodeId>>,
}

/// One writable mount of a task.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MountData {
    /// The name of a volume, or the path of a bind mount.
    pub source: String,
    /// Set for an anonymous volume.
    pub target: Option<String>,
    /// Nothing in it has changed since the task's container was created.
    pub is_unwritten: bool,
}

/// The revision of a secret or config that a task receives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AssignedFile {
    /// The secret or config.
    pub file: FileId,
    /// The revision.
    pub revision: u64,
    /// The latest revision up to this one that has a signal, and that signal.
    pub signal: Option<(u64, i32)>,
    /// Whether it is a template, expanded for each task.
    pub template: bool,
}

impl AssignedTask {
    /// The container's name: SERVICE.SLOT.TASKID.
    pub fn container_name(&self) -> String {
        format!("{}.{}.{}", self.service_name, self.slot, self.id)
    }

    /// Returns the lease that it needs although its spec is not fenced.
    pub fn lease(&self) -> Option<&TaskLease> {
        self.data.as_ref()?.lease.as_ref()
    }
}

/// An address of an assigned task.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AssignedAttachment {
    /// The network.
    pub network: NetworkId,
    /// Address of the task there.
    pub address: Ipv4Addr,
    /// Subnet of the network.
    pub subnet: Ipv4Net,
    /// DNS aliases of the task on this network, besides its container name.
    pub aliases: Vec<String>,
    /// Whether this is the ingress network.
    pub ingress: bool,
}

/// A worker's status report. It is resent until acknowledged.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Report {
    /// The latest status of each task that changed.
    pub tasks: Vec<(TaskId, TaskStatus)>,
    /// The programmed revision of each network in the view.
    pub networks: Vec<(NetworkId, u64)>,
    /// Manifests of the images that this node has completely, if changed.
    pub images: Option<Vec<Digest>>,
    /// Published ports that another program on this node holds, if changed.
    pub taken_ports: Option<Vec<(Protocol, u16)>>,
    /// Names of the volumes on this node, ascending, if changed.
    pub volumes: Option<Vec<String>>,
    /// The state of this node's network stack, if changed.
    pub network: Option<NetworkHealth>,
    /// The tasks whose use of their mounts has changed. Managers commit this before the statuses.
    pub data: Vec<(TaskId, TaskData)>,
    /// The ports that this node's firewall closes, if changed.
    pub firewall: Option<crate::firewall::Firewall>,
}

/// The node and service data that a task's templates can use, besides the task's own fields.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TemplateInputs {
    /// The node.
    pub node: NodeId,
    /// Host name of the node.
    pub hostname: String,
    /// The node's operating system, such as `linux`.
    pub os: String,
    /// The node's architecture, such as `x86_64`.
    pub arch: String,
    /// Labels of the service.
    pub labels: BTreeMap<String, String>,
}

impl AssignedTask {
    /// Whether it must be the only writer of its volumes. Managers send such a task with its service's label.
    pub fn is_sole_writer(&self) -> bool {
        let inputs = self.surroundings.as_ref();
        inputs
            .is_some_and(|inputs| VolumeWriters::parse(&inputs.labels) == Some(VolumeWriters::One))
    }
}
