//! Worlds with anonymous volumes, shares and bound directories, and the invariants 20, 28 and 40 for them.
//!
//! Each task that starts writes to all its mounts. No machine takes a lease, so the writer of a share is never fenced.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_manager::state::{Change, Entry, State, VolumeOperation};
use skep_manager::testing::backups::Capture;
use skep_proto::assignment::{AssignedTask, MountData, TaskData};
use skep_proto::ids::{NodeId, ServiceId, TaskId};
use skep_proto::node::Availability;
use skep_proto::service::Service;
use skep_proto::spec::{Mode, Mount, ServiceSpec};
use skep_proto::task::{Slot, TaskState};

use super::World;
use super::leader::{Kind, Leader};
use super::rng::Rng;
use crate::builders;
use crate::check::{Check, InvariantViolation};

const ANONYMOUS: &str = "type=volume,target=/anonymous";
const ANONYMOUS_TARGET: &str = "/anonymous";
/// How the names of bound directories and of shares start.
pub(super) const DIRECTORY: &str = "directory-";
pub(super) const SHARE: &str = "share-";

/// What happened in such a world, so that a test can tell that something did.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MountSummary {
    /// Tasks that took over the anonymous volume of their predecessor.
    pub inherited: u64,
    /// Tasks that followed another one on a share.
    pub succeeded: u64,
    /// Backups of a slot with several mounts.
    pub captured: u64,
}

#[derive(Default)]
pub(super) struct Oracle {
    /// The node and the name of each task's anonymous volume.
    anonymous: BTreeMap<TaskId, (NodeId, String)>,
    /// The tasks whose report of that volume is committed.
    reported: BTreeSet<TaskId>,
    started: BTreeSet<TaskId>,
    /// The anonymous volume that the next task of a service must get.
    expected: BTreeMap<ServiceId, (NodeId, String)>,
    /// The data that a service had when its first backup was requested.
    required: BTreeMap<ServiceId, BTreeSet<String>>,
    /// The services that have had another mode than one replica.
    scaled: BTreeSet<ServiceId>,
    /// The nodes that a user has removed or drained by force.
    given_up: BTreeSet<NodeId>,
    /// The services that have written to their share.
    sharing: BTreeSet<ServiceId>,
    summary: MountSummary,
}

/// Simulates one such world.
///
/// # Errors
/// The invariants that broke first.
pub fn simulate_with_mounts(seed: u64) -> Result<MountSummary, Vec<InvariantViolation>> {
    // Only these seeds give a cluster that has reached this release's level.
    let mut world = World::with_backups(2 * seed, None);
    world.user.all_mounts = true;
    world.mounts = Some(Oracle::default());
    world.run_with_faults()?;
    world.settle_after_backups()?;
    Ok(world.mounts.unwrap_or_default().summary)
}

/// Makes a service the only writer of some kinds of mount.
pub(super) fn give(service: &Service, rng: &mut Rng) -> Arc<Service> {
    let id = service.id;
    let option = "volume-opt";
    let mounts = match rng.below(5) {
        0 => vec![ANONYMOUS.to_owned()],
        1 | 2 => vec![
            format!("source=rows-{id},target=/rows"),
            format!("type=bind,source=/srv/{id},target=/uploads"),
            ANONYMOUS.to_owned(),
        ],
        3 => vec![format!(
            "source={DIRECTORY}{id},target=/data,{option}=type=none,{option}=o=bind,{option}=device=/srv/{id}"
        )],
        _ => vec![format!(
            "source={SHARE}{id},target=/data,{option}=type=nfs,{option}=device=:/{id}"
        )],
    };

    let mut spec = ServiceSpec::clone(&service.spec);
    spec.mode = Mode::Replicated { replicas: 1 };
    let mounts = mounts.iter().map(|text| skep_proto::mount::mount(text));
    spec.task.container.mounts = mounts.collect::<Result<_, _>>().expect("valid mounts");
    Arc::new(builders::service(id.bits(), spec))
}

fn sources(task: &AssignedTask) -> impl Iterator<Item = &str> {
    let mounts = task.spec.container.mounts.iter();
    mounts.filter_map(Mount::data_source)
}

fn has_share(task: &AssignedTask) -> bool {
    sources(task).any(|source| source.starts_with(SHARE))
}

impl Oracle {
    pub(super) fn observe(&mut self, before: &State, after: &State, entry: &Entry) {
        for operation in &entry.changes {
            if let Change::Volume(VolumeOperation::TaskData(task, _)) = operation {
                self.reported.insert(*task);
            }
        }
        let scaled = after
            .services()
            .filter(|service| !matches!(service.spec.mode.replicas(), Some(0 | 1)));
        self.scaled.extend(scaled.map(|service| service.id));
        for node in before.nodes() {
            let now = after.node(node.id);
            if now.is_none_or(|node| node.spec.availability == Availability::Drain) {
                self.given_up.insert(node.id);
            }
        }

        // A first write counts once the managers have heard of it, which is before they hear that its task runs.
        for (id, volume) in &self.anonymous {
            let task = after.task(*id).filter(|task| {
                (task.desired, task.status.state) == (TaskState::Running, TaskState::Running)
            });
            if let Some(task) = task {
                self.expected.entry(task.service).or_insert(volume.clone());
            }
        }
    }

    /// 20: the only replica of a service gets the anonymous volume that its predecessors wrote to.
    fn start(&mut self, state: &State, task: &AssignedTask) -> Check {
        let is_wanted = state
            .task(task.id)
            .is_some_and(|known| known.desired <= TaskState::Running);
        if !self.started.insert(task.id) || !is_wanted || self.scaled.contains(&task.service) {
            return Ok(());
        }
        if has_share(task) {
            self.summary.succeeded += u64::from(!self.sharing.insert(task.service));
        }

        let Some(expected) = self.expected.get(&task.service) else {
            return Ok(());
        };
        let found = self.anonymous.get(&task.id);
        if found == Some(expected) {
            self.summary.inherited += 1;
        } else if state.node(expected.0).is_some() {
            return Err(format!(
                "{} ({}) has started on {found:?}, and its writes are in {expected:?}",
                task.service_name, task.id
            ));
        }
        Ok(())
    }

    /// Notes what every later backup of a service must hold.
    pub(super) fn request_backup(&mut self, service: &Service) {
        let Some((_, anonymous)) = self.expected.get(&service.id) else {
            self.required.entry(service.id).or_default();
            return;
        };
        let mounts = service.spec.task.container.mounts.iter();
        let named = mounts.filter_map(Mount::data_source).map(str::to_owned);
        let all = named.chain([anonymous.clone()]).collect();
        self.required.entry(service.id).or_insert(all);
    }

    /// 40: one capture holds all data of a slot.
    pub(super) fn capture(&mut self, state: &State, capture: &Capture) -> Check {
        let service = state.service_named(&capture.service);
        let required = service
            .filter(|service| !self.scaled.contains(&service.id))
            .and_then(|service| self.required.get(&service.id));
        let Some(required) = required else {
            return Ok(());
        };
        self.summary.captured += u64::from(required.len() > 1);
        match required.iter().find(|name| !capture.volumes.contains(name)) {
            Some(name) => Err(format!("a backup of {} lacks {name}", capture.service)),
            None => Ok(()),
        }
    }
}

impl World {
    /// Gives the tasks their anonymous volumes, and checks those that run.
    pub(super) fn use_mounts(&mut self) {
        let (Some(oracle), Some(disks)) = (&mut self.mounts, &mut self.disks) else {
            return;
        };
        let mut checks = Vec::new();
        let mut share_writers = BTreeMap::<(ServiceId, Slot), TaskId>::new();
        for machine in self.machines.values() {
            let node = machine.node;
            let mounted = machine.mounted().into_iter();
            for task in mounted.filter_map(|id| machine.assigned(id)) {
                let mut mounts = task.spec.container.mounts.iter();
                if let Some(data) = task
                    .data
                    .as_ref()
                    .filter(|_| mounts.any(Mount::is_anonymous))
                {
                    let kept = data.volumes.get(ANONYMOUS_TARGET).cloned();
                    let name = kept.unwrap_or_else(|| format!("anonymous-{}", task.id));
                    let volume = oracle.anonymous.entry(task.id).or_insert((node, name));
                    disks
                        .copies
                        .entry(volume.clone())
                        .or_default()
                        .insert(task.id);
                }
            }

            let running = machine.running().into_iter();
            for task in running.filter_map(|id| machine.assigned(id)) {
                checks.push((20, oracle.start(&self.newest, task)));
                let is_excused =
                    oracle.given_up.contains(&node) || oracle.scaled.contains(&task.service);
                if has_share(task)
                    && !is_excused
                    && let Some(other) = share_writers.insert((task.service, task.slot), task.id)
                {
                    let found = format!("{} writes to its share beside {other}", task.id);
                    checks.push((28, Err(found)));
                }
            }
        }
        for (number, check) in checks {
            self.note(number, check);
        }
    }

    /// Commits the new anonymous volumes of the machines that a leader reaches. As on a real node, a volume is first listed,
    /// and the status of its task comes last.
    pub(super) fn report_mounts(&mut self, number: u64, leader: &mut Leader) {
        if self.mounts.is_none() {
            return;
        }
        let state = self.state(number);
        let (time, wall) = self.time(number);
        let Some(oracle) = &self.mounts else { return };

        let mut operations = Vec::new();
        for (task, (node, name)) in &oracle.anonymous {
            if oracle.reported.contains(task) {
                continue;
            }
            leader.withhold(*task);
            let known = state.node(*node).filter(|_| self.reaches(number, *node));
            if known.is_some_and(|known| known.description.volumes.contains(name)) {
                let mounts = vec![MountData {
                    source: name.clone(),
                    target: Some(ANONYMOUS_TARGET.to_owned()),
                    is_unwritten: false,
                }];
                let data = TaskData {
                    mounts,
                    lease: None,
                };
                operations.push(VolumeOperation::TaskData(*task, data).into());
            }
        }
        if !operations.is_empty() && self.has_space(number) && !leader.proposed(Kind::Volumes) {
            let entry = Entry {
                time,
                wall,
                ..Entry::default()
            };
            self.propose(number, leader, entry.with(operations), Kind::Volumes);
        }
    }
}
