//! Local volumes in a simulated world: the disks of the machines, the leader's calls to them, and invariant 20.
//!
//! Each task that starts appends its id to its volume. The check reads only these disks and what the user asked for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_manager::state::{Change, CopyReport, Entry, State, VolumeOperation, VolumeUser};
use skep_manager::testing::Choice;
use skep_manager::testing::{CopyReports, ErrorKind, Output, VolumeRequest, inspect_request};
use skep_proto::assignment::AssignedTask;
use skep_proto::backup::is_bind;
use skep_proto::event::EventKind;
use skep_proto::ids::{NodeId, ServiceId, TaskId};
use skep_proto::node::Node;
use skep_proto::option::ON_VOLUME_LOSS;
use skep_proto::service::Service;
use skep_proto::spec::{Mount, MountSource, Propagation, ServiceSpec, VolumeUse};
use skep_proto::task::{Slot, TaskState};
use skep_proto::time::ClusterTime;
use skep_worker::testing::Uses;

use super::World;
use super::bug::Bug;
use super::calls::{Response, failure};
use super::leader::{Kind, Leader};
use super::machine::Machine;
use super::mounts;
use super::rng::Rng;
use crate::builders;
use crate::check::Check;

/// A service with this volume has no label, so the default policy applies.
const UNLABELLED: &str = "rows";
/// Services with these volumes wait for their data, by their label or by default.
const WAITING: [&str; 3] = [UNLABELLED, "labelled", "own-{{.Task.Slot}}"];
/// Services with this volume have `--on-volume-loss empty`.
pub(super) const DISPOSABLE: &str = "cache";

/// What happened to volumes, so that a test can tell that something did.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct VolumeSummary {
    /// Tasks that started on the earlier writes of their slot.
    pub kept: u64,
    /// Tasks that were allowed to start without them.
    pub emptied: u64,
    /// Copies that were renamed.
    pub set_aside: u64,
}

#[derive(Debug, Default)]
pub(super) struct Disks {
    /// The writes in each copy.
    pub(super) copies: BTreeMap<(NodeId, String), BTreeSet<TaskId>>,
    /// What the machines have noted beside each copy.
    pub(super) uses: BTreeMap<(NodeId, String), Uses>,
    /// The tasks whose container has been created with its volume.
    mounted: BTreeSet<TaskId>,
    /// The writes of each slot that its next task must see.
    pub(super) expected: BTreeMap<(String, VolumeUser), BTreeSet<TaskId>>,
    /// The tasks that have started, with their volume and slot.
    pub(super) started: BTreeMap<TaskId, (String, VolumeUser)>,
    /// The writes of the slots that still exist, with their service.
    pub(super) live_writes: BTreeMap<TaskId, ServiceId>,
    /// Volumes of which the user has chosen a copy.
    pub(super) chosen: BTreeSet<String>,
    /// Volumes for which the user, or a policy together with a fault, has allowed a loss.
    pub(super) excused: BTreeSet<String>,
    /// Those that a task then did not get.
    emptied: BTreeSet<String>,
    /// The tasks that have started without the earlier writes of their slot.
    pub(super) failed_over: BTreeSet<TaskId>,
    pub(super) summary: VolumeSummary,
}

/// Gives most services a volume. Each name has one policy, and several services may share it.
pub(super) fn give(service: &Service, rng: &mut Rng) -> Arc<Service> {
    let mut spec = ServiceSpec::clone(&service.spec);
    let name = WAITING.get(rng.index(4)).copied().unwrap_or(DISPOSABLE);
    if name == DISPOSABLE {
        spec.lost_after = Some(Duration::from_secs(3));
        spec.labels
            .insert(ON_VOLUME_LOSS.label.into(), "empty".into());
    } else if name == "labelled" {
        spec.labels
            .insert(ON_VOLUME_LOSS.label.into(), "wait".into());
    }
    if rng.in_thousand(850) {
        spec.task.container.mounts = vec![Mount {
            source: MountSource::Volume(VolumeUse {
                name: Some(name.to_owned()),
                ..VolumeUse::default()
            }),
            target: "/data".into(),
            read_only: rng.in_thousand(150),
        }];
    }
    Arc::new(builders::service(service.id.bits(), spec))
}

/// Replaces a volume whose policy is the default by a bind mount.
pub(super) fn bound(service: &Service) -> Arc<Service> {
    let mut spec = ServiceSpec::clone(&service.spec);
    for mount in &mut spec.task.container.mounts {
        if let Some(name) = mount
            .data_source()
            .filter(|name| ![DISPOSABLE, "labelled"].contains(name))
        {
            mount.source = MountSource::Bind {
                path: format!("/srv/{name}"),
                propagation: Propagation::default(),
                recursive: true,
            };
        }
    }
    Arc::new(builders::service(service.id.bits(), spec))
}

/// Draws the arguments of `volume use`.
pub(super) fn choice(rng: &mut Rng) -> Choice {
    let empty = rng.in_thousand(500);
    Choice {
        name: ["labelled", "own-2", DISPOSABLE][rng.index(3)].to_owned(),
        node: (!empty || rng.in_thousand(500)).then(|| NodeId::new(u128::from(1 + rng.below(4)))),
        service: if rng.in_thousand(500) {
            format!("s{}.1", rng.below(4))
        } else {
            String::new()
        },
        empty,
    }
}

/// Returns the first local volume or bind mount of a task, and whether it is writable.
pub(super) fn volume_of(task: &AssignedTask) -> Option<(String, bool)> {
    let mount = task.spec.container.mounts.first()?;
    let name = mount
        .data_source()
        .filter(|name| !name.starts_with(mounts::SHARE))?
        .replace("{{.Task.Slot}}", &task.slot.to_string());
    Some((name, !mount.read_only))
}

impl Disks {
    pub(super) fn names(&self, node: NodeId) -> Vec<String> {
        let here = self
            .copies
            .keys()
            .filter(|(at, name)| *at == node && !is_bind(name));
        here.map(|it| it.1.clone()).collect()
    }

    /// Removes the temporary volumes whose names start with `stem`. No task expects their writes any more.
    pub(super) fn discard(&mut self, node: NodeId, stem: &str) {
        self.copies
            .retain(|(at, name), _| *at != node || !name.starts_with(stem));
        self.expected.retain(|(name, _), _| !name.starts_with(stem));
    }

    /// Notes the faults and commands that allow a loss, and the tasks that have taken another slot. Returns whether the
    /// entry is a user's choice of a copy.
    pub(super) fn observe(&mut self, state: &State, entry: &Entry) -> bool {
        for (id, name) in self.copies.keys() {
            if name == DISPOSABLE || state.node(*id).is_none() {
                self.excused.insert(name.clone());
            }
        }
        for (id, (name, user)) in &mut self.started {
            let Some(slot) = state
                .task(*id)
                .map(|it| it.slot)
                .filter(|it| *it != user.slot)
            else {
                continue;
            };
            let writes = self.expected.remove(&(name.clone(), user.clone()));
            user.slot = slot;
            self.expected
                .extend(writes.map(|it| ((name.clone(), user.clone()), it)));
        }
        // The data of a removed service or slot may be pruned. A service at 0 replicas keeps all its slots.
        self.live_writes.retain(|task, service| {
            let service = state
                .service(*service)
                .filter(|service| service.removed.is_none());
            let replicas = service.and_then(|service| service.spec.mode.replicas());
            replicas.is_some_and(|count| {
                count == 0 || self.started[task].1.slot <= Slot::Replica(count)
            })
        });

        let Some(Change::Volume(VolumeOperation::Use { name, .. })) = entry.changes.first() else {
            return false;
        };
        self.excused.insert(name.clone());
        self.chosen.insert(name.clone());
        true
    }

    /// Notes the use of a copy, as a node does when it creates a container. That container may never run.
    fn mount(&mut self, machine: &Machine, task: &AssignedTask) {
        let Some((name, _)) = volume_of(task).filter(|_| self.mounted.insert(task.id)) else {
            return;
        };
        if let Slot::Replica(slot) = task.slot {
            self.uses
                .entry((machine.node, name))
                .or_default()
                .note_start(
                    machine.node,
                    &task.service_name,
                    slot,
                    task.id,
                    machine.assignment_index(),
                );
        }
    }

    /// 20: a task sees all earlier writes to its slot's volume.
    fn start(&mut self, state: &State, machine: &Machine, task: &AssignedTask) -> Check {
        let node = machine.node;
        let Some((name, writes)) = volume_of(task).filter(|_| !self.started.contains_key(&task.id))
        else {
            return Ok(());
        };
        let user = VolumeUser::new(&task.service_name, task.slot);
        self.started.insert(task.id, (name.clone(), user.clone()));
        let copy = self.copies.entry((node, name.clone())).or_default();
        copy.extend(writes.then_some(task.id));
        // A machine that was cut off may start a task that has been replaced. Jobs follow the data of services.
        let is_wanted = state
            .task(task.id)
            .is_some_and(|it| it.desired <= TaskState::Running);
        let is_service = state
            .service(task.service)
            .is_some_and(|it| !it.spec.mode.is_job());
        if !(is_wanted && is_service && matches!(task.slot, Slot::Replica(_))) {
            return Ok(());
        }
        let expected = self
            .expected
            .entry((name.clone(), user.clone()))
            .or_default();
        if expected.is_subset(copy) {
            self.summary.kept += u64::from(!expected.is_empty());
        } else if self.excused.contains(&name) {
            self.failed_over.insert(task.id);
            self.summary.emptied += 1;
            self.emptied.insert(name);
            expected.clear();
        } else {
            return Err(format!(
                "{user} ({}) has started on {node} without its writes to {name}; their tasks: {:?}",
                task.id,
                Vec::from_iter(
                    expected
                        .iter()
                        .map(|id| state.task(*id).map(|task| (task.node, &task.status)))
                )
            ));
        }
        expected.extend(writes.then_some(task.id));
        self.live_writes
            .extend(writes.then_some((task.id, task.service)));
        Ok(())
    }

    /// The second half of 20: an event says so if a task has started without its data.
    pub(super) fn losses_have_events(&self, state: &State) -> Check {
        let events = state
            .events_after((0, 0))
            .filter(|it| it.kind == EventKind::Volume);
        let named: BTreeSet<&String> = events
            .filter(|it| it.attributes.get("status").is_some())
            .map(|it| &it.id)
            .collect();
        match self.emptied.iter().find(|it| !named.contains(it)) {
            Some(name) => Err(format!("no event says that a task has lost volume {name}")),
            None => Ok(()),
        }
    }

    fn report(&self, machine: &Machine, name: &str) -> Option<CopyReport> {
        let key = (machine.node, name.to_owned());
        let empty = self.copies.get(&key).map(BTreeSet::is_empty);
        let mut report = CopyReport {
            name: name.to_owned(),
            local_directory: name.starts_with(mounts::DIRECTORY),
            empty: empty.or(is_bind(name).then_some(true))?,
            ..Default::default()
        };
        let uses = self.uses.get(&key);
        if let Some(uses) = uses.filter(|_| machine.bug != Some(Bug::RejoinForgetsCopies)) {
            report.outdated_at = uses.outdated_at();
            report.former_node = uses.former_node(Some(machine.node));
            let starts = uses.starts().filter(|_| report.former_node.is_some());
            let starts = starts.map(|(service, slot, index)| {
                (VolumeUser::new(service, Slot::Replica(slot)), index)
            });
            report.uses = starts.collect();
        }
        Some(report)
    }

    /// Serves a request of a leader with the state `state`, as a node does.
    fn serve(
        &mut self,
        machine: &Machine,
        request: &VolumeRequest,
        state: &State,
        asked: ClusterTime,
    ) -> Response {
        let (node, running) = (machine.node, machine.running());
        match request {
            VolumeRequest::Inspect(names) => {
                let message = inspect_request(state, node, names.clone());
                for key in message.outdated.into_iter().map(|name| (node, name)) {
                    if self.copies.contains_key(&key) {
                        self.uses
                            .entry(key)
                            .or_default()
                            .note_outdated(node, message.index);
                    }
                }
                for current in message.current {
                    let key = (node, current.name);
                    if self.copies.contains_key(&key) {
                        let uses = self.uses.entry(key).or_default();
                        uses.note_current(node, &current.service, current.slot, current.index);
                    }
                }
                let copies = names.iter().filter_map(|name| self.report(machine, name));
                Some(Ok(Output::Copies(CopyReports {
                    asked,
                    copies: copies.collect(),
                    running: Vec::new(),
                })))
            }
            VolumeRequest::SetAside { name, new_name, .. } => {
                let (old, new) = ((node, name.clone()), (node, new_name.clone()));
                let is_done = self.copies.contains_key(&new) || !self.copies.contains_key(&old);
                let uses_it = |task| self.started.get(task).is_some_and(|(used, _)| used == name);
                if !is_done && running.iter().any(uses_it) {
                    return failure(ErrorKind::NotYet, "the volume is in use");
                }

                let renamed = is_done
                    || self
                        .copies
                        .get(&old)
                        .is_some_and(|writes| !writes.is_empty());
                if renamed && !is_done {
                    let writes = self.copies.remove(&old)?;
                    let uses = self.uses.remove(&old).unwrap_or_default();
                    self.uses.insert(new.clone(), uses);
                    self.copies.insert(new, writes);
                    self.summary.set_aside += 1;
                }
                Some(Ok(Output::SetAside(renamed)))
            }
            _ => failure(ErrorKind::Other, "no world restores its managers"),
        }
    }
}

impl World {
    /// Lets the tasks that have been created or started in this tick open their volumes.
    pub(super) fn use_disks(&mut self) {
        let Some(disks) = &mut self.disks else { return };
        let mut checks = Vec::new();
        for machine in self.machines.values() {
            for task in machine.mounted() {
                if let Some(task) = machine.assigned(task) {
                    disks.mount(machine, task);
                }
            }

            let running = machine
                .running()
                .into_iter()
                .filter_map(|it| machine.assigned(it));
            for task in running {
                checks.push((29, disks.hides_nothing(&self.newest, machine.node, task)));
                checks.push((20, disks.start(&self.newest, machine, task)));
            }
        }
        for (number, check) in checks {
            self.note(number, check);
        }
    }

    /// Has a machine serve a call about its volumes.
    pub(super) fn serve_volumes(
        &mut self,
        number: u64,
        node: NodeId,
        request: &VolumeRequest,
    ) -> Response {
        // The real call makes sure of this before it has a volume renamed.
        let is_confirmed = self.managers.get(&number)?.is_confirmed(self.now);
        if !is_confirmed || !self.reaches(number, node) {
            return failure(ErrorKind::Other, "the node cannot be reached");
        }
        // Without disks there is nothing to inspect, but a task may wait until an outdated copy is renamed. A node has one
        // call at a time, so an inspection has to end, as the real one does at its timeout.
        if self.disks.is_none() && matches!(request, VolumeRequest::SetAside { .. }) {
            return Some(Ok(Output::SetAside(true)));
        }
        if self.disks.is_none() && self.stops.is_some() {
            return failure(ErrorKind::Other, "this world has no disks");
        }

        let (time, _) = self.time(number);
        let (state, machine) = (self.state(number), self.machines.get(&node)?);
        self.disks.as_mut()?.serve(machine, request, &state, time)
    }

    /// Commits the volume lists of the machines that a leader reaches.
    pub(super) fn report_volumes(&mut self, number: u64, leader: &mut Leader) {
        if self.disks.is_none() || leader.proposed(Kind::Volumes) {
            return;
        }
        let (state, (time, wall)) = (self.state(number), self.time(number));
        let Some(disks) = &self.disks else { return };

        let mut changes = Vec::new();
        for known in state.nodes().filter(|node| self.reaches(number, node.id)) {
            let volumes = disks.names(known.id);
            if known.description.volumes != volumes {
                let mut node = Node::clone(known);
                node.description.volumes = volumes;
                changes.push(Change::PutNode(Arc::new(node)));
            }
        }
        if !changes.is_empty() {
            let entry = Entry {
                time,
                wall,
                changes,
                ..Entry::default()
            };
            self.propose(number, leader, entry, Kind::Volumes);
        }
    }
}
