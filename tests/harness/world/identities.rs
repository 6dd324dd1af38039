//! Worlds in which services and machines change their identity while their data stays, and invariant 29.
//!
//! On top of all faults, tasks take seconds to exit, and the user renames services, has machines leave and join again under
//! a new node ID, and prunes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use skep_manager::state::{State, VolumeUser};
use skep_manager::testing::own_copies;
use skep_proto::assignment::AssignedTask;
use skep_proto::ids::{NodeId, RequestId, ServiceId, TaskId};
use skep_proto::node::NodeState;
use skep_proto::option::{ON_VOLUME_LOSS, VOLUME_WRITERS, VolumeLoss};
use skep_proto::spec::{Mode, ServiceSpec};
use skep_proto::task::TaskState;

use super::bug::Bug;
use super::links::Host;
use super::machine::Machine;
use super::user::{Command, PendingCommand};
use super::volumes::{self, Disks, volume_of};
use super::{MACHINES, World};
use crate::builders;
use crate::check::{Check, InvariantViolation};

/// What happened in such a world, so that a test can tell that something did.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct IdentitySummary {
    /// Services that were removed and created again, mostly under another name.
    pub renames: u64,
    /// Tasks whose successor had to wait for their exit.
    pub awaited: u64,
    /// Machines that joined again with data.
    pub rejoins: u64,
    /// Copies that a prune removed.
    pub pruned: u64,
    /// Copies without a container that a prune kept.
    pub spared: u64,
}

#[derive(Default)]
pub(super) struct Identities {
    /// The commands that the user sends next.
    queue: VecDeque<Command>,
    /// The machines that have left, by their new node ID, with their former one.
    leaving: BTreeMap<NodeId, NodeId>,
    /// The number of the last node.
    last_node: u8,
    summary: IdentitySummary,
}

/// Simulates one such world.
///
/// # Errors
/// The invariants that broke first.
pub fn simulate_with_identities(
    seed: u64,
    bug: Option<Bug>,
) -> Result<IdentitySummary, Vec<InvariantViolation>> {
    let mut world = World::with_identities(seed, bug);
    world.simulate()?;

    let summary = world.identities.map(|identities| identities.summary);
    Ok(IdentitySummary {
        awaited: world.writers.awaited.len() as u64,
        ..summary.unwrap_or_default()
    })
}

fn has_rejoined(node: NodeId) -> bool {
    node.bits() > u128::from(MACHINES)
}

impl Disks {
    /// Returns the writes that a slot of this very service has made and must see again, unless the user has chosen a copy.
    fn owed_to(&self, service: ServiceId, user: &VolumeUser, name: &str) -> BTreeSet<TaskId> {
        let expected = self.expected.get(&(name.to_owned(), user.clone()));
        let expected = expected.filter(|_| !self.chosen.contains(name));
        let own = expected.into_iter().flatten().copied();
        own.filter(|write| self.live_writes.get(write) == Some(&service))
            .collect()
    }

    /// Returns a machine that has left its first node and has these writes, if there are any.
    fn rejoined_with(&self, writes: &BTreeSet<TaskId>) -> Option<NodeId> {
        let mut copies = self.copies.iter().filter(|_| !writes.is_empty());
        let found = copies.find(|((node, _), copy)| has_rejoined(*node) && writes.is_subset(copy));
        found.map(|((node, _), _)| *node)
    }

    /// Whether a container of this machine keeps a copy from being removed.
    fn is_in_use(&self, machine: &Machine, name: &str) -> bool {
        machine.volume_users().any(|task| {
            let assigned = machine.assigned(task).and_then(volume_of);
            assigned.is_some_and(|(volume, _)| volume == name)
                || self
                    .started
                    .get(&task)
                    .is_some_and(|(volume, _)| volume == name)
        })
    }

    /// 29: a prune removes no write of a slot that exists. No other copy has it, because these worlds move no volumes.
    fn remove_by_prune(&mut self, node: NodeId, name: &str) -> Check {
        let key = (node, name.to_owned());
        self.uses.remove(&key);
        let writes = self.copies.remove(&key).unwrap_or_default();
        for expected in self.expected.values_mut() {
            expected.retain(|write| !writes.contains(write));
        }
        match writes
            .iter()
            .find(|write| self.live_writes.contains_key(write))
        {
            Some(write) => Err(format!(
                "a prune on {node} has removed {name} with the only copy of the write {write} of {}",
                self.started[write].1
            )),
            None => Ok(()),
        }
    }

    /// 29: a task that is to wait for its data does not start without the writes that a machine has brought back.
    pub(super) fn hides_nothing(&self, state: &State, node: NodeId, task: &AssignedTask) -> Check {
        let is_new = !self.started.contains_key(&task.id)
            && state
                .task(task.id)
                .is_some_and(|known| known.desired <= TaskState::Running);
        let waits = state
            .service(task.service)
            .is_some_and(|service| service.spec.options().on_volume_loss == Some(VolumeLoss::Wait));
        let Some((name, _)) = volume_of(task).filter(|_| is_new && waits) else {
            return Ok(());
        };

        let user = VolumeUser::new(&task.service_name, task.slot);
        let owed = self.owed_to(task.service, &user, &name);
        let gets_them = self
            .copies
            .get(&(node, name.clone()))
            .is_some_and(|copy| owed.is_subset(copy));
        match self.rejoined_with(&owed).filter(|_| !gets_them) {
            Some(other) => Err(format!(
                "{user} has started on {node} without its writes to {name}, which {other} has kept"
            )),
            None => Ok(()),
        }
    }
}

impl World {
    pub(super) fn with_identities(seed: u64, bug: Option<Bug>) -> Self {
        let mut world = Self::with_volumes(seed);
        world.identities = Some(Identities {
            last_node: MACHINES,
            ..Identities::default()
        });
        for machine in world.machines.values_mut() {
            (machine.bug, machine.has_slow_exits) = (bug, true);
        }
        world
    }

    /// Takes the user's changes of identity one tick further.
    pub(super) fn change_identities(&mut self) {
        if self.identities.is_none() {
            return;
        }
        if self.faults {
            match self.rng.below(1000) {
                0..30 => self.create_database(),
                30..55 => self.rename_service(),
                55..65 => self.leave_with_data(),
                65..165 => self.prune(),
                _ => {}
            }
        }
        let removed = self
            .machines
            .keys()
            .find(|node| self.newest.was_removed(**node));
        if let Some(node) = removed.copied() {
            self.leave(node);
        }

        if self.user.asked.is_none()
            && let Some(command) = self.next_command()
        {
            self.user.asked = Some(PendingCommand {
                request: RequestId::new(self.rng.id()),
                command,
                send_at: self.now,
            });
        }
    }

    fn next_command(&mut self) -> Option<Command> {
        let (state, identities) = (&self.newest, self.identities.as_mut()?);
        if let Some(command) = identities.queue.pop_front() {
            return Some(command);
        }

        identities
            .leaving
            .retain(|new, _| state.node(*new).is_none() && !state.was_removed(*new));
        let (new, former) = identities.leaving.first_key_value()?;
        if let Some(node) = state.node(*former) {
            // A node that has left before its first session is neither up nor down.
            return (node.status.state != NodeState::Up).then_some(Command::RemoveNode(*former));
        }
        let mut node = builders::node(u8::try_from(new.bits()).ok()?);
        node.description.volumes = self.disks.as_ref()?.names(*new);
        if self.rng.in_thousand(700) {
            node.description.hostname = format!("node-{}", former.bits());
        }
        Some(Command::Join(Arc::new(node)))
    }

    fn free_name(&mut self) -> Option<String> {
        let names = (0..6).map(|number| format!("s{number}"));
        let free: Vec<String> = names
            .filter(|name| self.newest.service_named(name).is_none())
            .collect();
        self.rng.pick(&free).cloned()
    }

    /// Adds a service with one replica that waits for its volume. Few of the other random services are like that.
    fn create_database(&mut self) {
        let Some(name) = self.free_name() else { return };
        let plain = builders::service(
            self.rng.id(),
            builders::service_spec(&name, 1, builders::task_spec()),
        );
        let service = volumes::give(&plain, &mut self.rng);
        let mut spec = ServiceSpec::clone(&service.spec);
        if spec.lost_after.is_none() {
            spec.labels
                .insert(ON_VOLUME_LOSS.label.into(), "wait".into());
        }
        if let Some(value) = ["one", "many"].get(self.rng.index(4)) {
            spec.labels
                .insert(VOLUME_WRITERS.label.into(), (*value).into());
        }
        let create = Command::Create(Arc::new(builders::service(service.id.bits(), spec)));
        if let Some(identities) = self
            .identities
            .as_mut()
            .filter(|known| known.queue.is_empty())
        {
            identities.queue.push_back(create);
        }
    }

    fn rename_service(&mut self) {
        let has_data = |spec: &ServiceSpec| {
            !spec.task.container.mounts.is_empty() && matches!(spec.mode, Mode::Replicated { .. })
        };
        let services = self
            .newest
            .services()
            .filter(|service| service.removed.is_none() && has_data(&service.spec));
        let specs: Vec<Arc<ServiceSpec>> = services.map(|service| service.spec.clone()).collect();
        let (Some(old), Some(name)) = (self.rng.pick(&specs), self.free_name()) else {
            return;
        };
        let spec = ServiceSpec {
            name: if self.rng.in_thousand(800) {
                name
            } else {
                old.name.clone()
            },
            ports: Vec::new(),
            ..ServiceSpec::clone(old)
        };

        let create = Command::Create(Arc::new(builders::service(self.rng.id(), spec)));
        if let Some(identities) = self
            .identities
            .as_mut()
            .filter(|known| known.queue.is_empty())
        {
            identities
                .queue
                .extend([Command::Remove(old.name.clone()), create]);
            identities.summary.renames += 1;
        }
    }

    /// Has a machine with data leave, unless another one is still away.
    fn leave_with_data(&mut self) {
        let copies = self.disks.iter().flat_map(|disks| disks.copies.keys());
        let nodes: Vec<NodeId> = copies.map(|(node, _)| *node).collect();
        let is_complete = self
            .machines
            .keys()
            .all(|node| self.newest.node(*node).is_some());
        if let Some(node) = self.rng.pick(&nodes).filter(|_| is_complete) {
            self.leave(*node);
        }
    }

    /// `swarm leave`: the containers of a machine are removed, its volumes stay, and it will be another node.
    pub(super) fn leave(&mut self, former: NodeId) {
        let (Some(identities), Some(disks)) = (&mut self.identities, &mut self.disks) else {
            return;
        };
        let Some(old) = self.machines.remove(&former) else {
            return;
        };
        identities.last_node += 1;
        let new = NodeId::new(identities.last_node.into());
        identities.leaving.insert(new, former);

        let mut machine = Machine::new(new);
        (machine.bug, machine.has_slow_exits) = (old.bug, true);
        self.machines.insert(new, machine);

        let names = disks.names(former);
        identities.summary.rejoins += u64::from(!names.is_empty());
        for name in names {
            let (from, to) = ((former, name.clone()), (new, name));
            let writes = disks.copies.remove(&from).unwrap_or_default();
            let uses = disks.uses.remove(&from).unwrap_or_default();
            disks.copies.insert(to.clone(), writes);
            disks.uses.insert(to, uses);
        }
    }

    /// Returns the state of the leader that a machine can ask now.
    fn leader_state(&self, node: NodeId) -> Option<&State> {
        let mut leaders = self.managers.values().filter(|manager| {
            let leads = manager
                .leads
                .as_ref()
                .is_some_and(|leads| leads.scope.is_some());
            leads && manager.runs(self.now) && manager.is_confirmed(self.now)
        });
        let leader = leaders.find(|leader| {
            self.links
                .converse(Host::Machine(node), Host::Manager(leader.number))
        })?;
        leader.state.node(node).map(|_| &leader.state)
    }

    /// `volume prune --all` on one of the machines.
    fn prune(&mut self) {
        let nodes: Vec<NodeId> = self.machines.keys().copied().collect();
        let machine = self.rng.pick(&nodes).map(|node| &self.machines[node]);
        let Some(machine) = machine.filter(|machine| machine.runs(self.now)) else {
            return;
        };
        let node = machine.node;
        let records = self.leader_state(node).map(|state| own_copies(state, node));
        let (Some(identities), Some(disks)) = (&mut self.identities, &mut self.disks) else {
            return;
        };

        let mut result = Ok(());
        for name in disks.names(node) {
            if disks.is_in_use(machine, &name) {
                continue;
            }
            let record = records.iter().flatten().find(|record| record.name == name);
            let uses = disks
                .uses
                .get(&(node, name.clone()))
                .cloned()
                .unwrap_or_default();
            let obstacles = uses.prune_obstacles(&name, Some(node), record, false);
            if obstacles.is_empty() || machine.bug == Some(Bug::PrunesEveryCopy) {
                identities.summary.pruned += 1;
                let removed = disks.remove_by_prune(node, &name);
                result = result
                    .and(removed.map_err(|found| format!("{found}; the leader said {record:?}")));
            } else {
                identities.summary.spared += 1;
            }
        }
        self.note(29, result);
    }

    /// 29, at rest: no task waits for a removed node whose machine has brought its writes back.
    pub(super) fn copies_are_back(&self, state: &State) -> Check {
        let (Some(identities), Some(disks)) = (&self.identities, &self.disks) else {
            return Ok(());
        };
        if let Some(node) = identities.leaving.keys().next() {
            return Err(format!("{node} has not joined yet"));
        }

        for task in state.pending() {
            let Some(service) = state.service(task.service) else {
                continue;
            };
            let user = VolumeUser::new(&service.spec.name, task.slot);
            for (name, _) in disks.expected.keys().filter(|(_, known)| *known == user) {
                let is_lost = format!("volume {name} was on a node that has been removed");
                if task.status.error.contains(&is_lost)
                    && let Some(node) = disks.rejoined_with(&disks.owed_to(service.id, &user, name))
                {
                    return Err(format!(
                        "{node} has the writes of {user}, which says: {}",
                        task.status.error
                    ));
                }
            }
        }
        Ok(())
    }
}
