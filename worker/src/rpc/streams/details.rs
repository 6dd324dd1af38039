//! Container details for listing and inspection: volumes, networks, ports and health.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use skep_netd::names::Mac;
use skep_proto::assignment::{AssignedTask, Assignment};
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::service::PortBinding;
use skep_proto::spec::PublishMode;
use skep_proto::wire::{self, WireId};
use tokio::sync::watch;

use crate::containers::health::log::{CheckRun, Condition, HealthLog, HealthRecord};
use crate::containers::labels;
use crate::volumes::Volumes;
use skep_runtime::runtime::{Container, Mounted};

/// The sources of these details.
#[derive(Clone, Debug)]
pub(crate) struct Sources {
    /// This node.
    pub(crate) node: NodeId,
    /// This node's current assignment.
    pub(crate) assignment: watch::Receiver<Option<Arc<Assignment>>>,
    /// The health of its containers.
    pub(crate) healths: HealthLog,
    /// Has the status of its tasks.
    pub(crate) outbox: Arc<crate::cluster::report::Outbox>,
    /// Its volumes.
    pub(crate) volumes: Volumes,
    /// The directory of per-container files and secret mount points. Mounts from it are internal and not shown.
    pub(crate) files: PathBuf,
    /// Its part in network diagnoses.
    pub(crate) diagnosis: super::Diagnosis,
}

/// The details of one container.
#[derive(Debug, Default)]
pub(super) struct ContainerDetails {
    pub(super) labels: BTreeMap<String, String>,
    pub(super) health: Option<HealthRecord>,
    pub(super) mounts: Vec<wire::ContainerMount>,
    pub(super) networks: Vec<wire::ContainerNetwork>,
    pub(super) ports: Vec<wire::PortBinding>,
    /// Its assigned task, while the assignment includes it.
    pub(super) task: Option<Arc<AssignedTask>>,
}

impl Sources {
    /// Collects the details of a container.
    pub(super) fn about(&self, container: &Container) -> ContainerDetails {
        let mounts = container.mounts().iter();
        let mut about = ContainerDetails {
            labels: labels::shown(container.labels(), self.node),
            mounts: mounts.filter_map(|mount| self.mount(mount)).collect(),
            ..ContainerDetails::default()
        };
        let Ok(task) = container.id().parse::<TaskId>() else {
            return about;
        };
        about.health = self.healths.of(task);
        let assignment = self.assignment.borrow().clone();
        if let Some(assignment) = assignment
            && let Some(task) = assignment.tasks.get(&task)
        {
            about.networks = networks(&assignment, task);
            about.ports = ports(&assignment, task);
            about.task = Some(Arc::clone(task));
        }
        about
    }

    fn mount(&self, mount: &Mounted) -> Option<wire::ContainerMount> {
        let source = mount.source.as_deref();
        if source.is_some_and(|source| source.starts_with(&self.files)) {
            return None;
        }
        let has = |word: &str| mount.options.iter().any(|option| option == word);
        let passes = [
            "private", "rprivate", "shared", "rshared", "slave", "rslave",
        ];
        let shown = |path: &Path| path.display().to_string();
        Some(wire::ContainerMount {
            volume: source
                .and_then(|source| self.volumes.name_at(source))
                .unwrap_or_default(),
            source: source.map(shown).unwrap_or_default(),
            target: shown(&mount.target),
            read_only: has("ro"),
            propagation: passes
                .into_iter()
                .find(|word| has(word))
                .unwrap_or_default()
                .to_owned(),
        })
    }
}

/// Sets the driver of each plugin's volume in the spec of a response: a mount may name the volume alone.
pub(super) fn with_drivers(
    mut response: wire::InspectContainerAnswer,
    volumes: &Volumes,
) -> wire::InspectContainerAnswer {
    let mounted = response.container.iter().flat_map(|it| &it.mounts);
    let container = response.spec.as_mut().and_then(|it| it.container.as_mut());
    for mount in container.into_iter().flat_map(|it| &mut it.mounts) {
        let is_same =
            |it: &&wire::ContainerMount| Path::new(&it.target) == Path::new(&mount.target);
        if let Some(found) = mounted
            .clone()
            .find(is_same)
            .filter(|it| !it.volume.is_empty())
            && let Some(wire::mount::Source::Volume(volume)) = &mut mount.source
            && let Some(plugin) = volumes.plugin_name(&found.volume)
        {
            volume.driver = Some(plugin);
        }
    }
    response
}

fn networks(assignment: &Assignment, task: &AssignedTask) -> Vec<wire::ContainerNetwork> {
    let view = &assignment.view.networks;
    let network = |id| view.iter().find(|network| network.id == id);
    let shown = task.attachments.iter().map(|at| {
        let network = network(at.network);
        wire::ContainerNetwork {
            id: at.network.to_bytes(),
            name: network.map_or_else(|| at.network.to_string(), |it| it.name.clone()),
            address: at.address.to_string(),
            prefix: at.subnet.prefix_len().into(),
            gateway: network.map_or_else(String::new, |it| it.gateway.to_string()),
            mac: Mac::of_address(at.address).to_string(),
            aliases: at.aliases.clone(),
        }
    });
    shown.collect()
}

/// Returns the task's host-mode ports.
fn ports(assignment: &Assignment, task: &AssignedTask) -> Vec<wire::PortBinding> {
    let own = assignment.view.ports.iter();
    let own = own.filter(|port| port.service == task.service && port.mode == PublishMode::Host);
    let bindings = own.map(|port| PortBinding {
        protocol: port.protocol,
        target: port.target,
        published: port.published,
        mode: port.mode,
    });
    bindings.map(|binding| (&binding).into()).collect()
}

/// Converts a health status, without the check results.
pub(super) fn health(checkup: &HealthRecord) -> wire::ContainerHealth {
    let condition = match checkup.condition {
        Condition::Starting => wire::HealthCondition::Starting,
        Condition::Healthy => wire::HealthCondition::Healthy,
        Condition::Unhealthy => wire::HealthCondition::Unhealthy,
    };
    wire::ContainerHealth {
        condition: condition.into(),
        failing: checkup.failing,
        runs: Vec::new(),
    }
}

/// Converts one health check result.
pub(super) fn run(test: &CheckRun) -> wire::HealthRun {
    wire::HealthRun {
        began_ms: test.began.unix_millis(),
        ended_ms: test.ended.unix_millis(),
        code: test.code,
        output: test.output.clone(),
    }
}
