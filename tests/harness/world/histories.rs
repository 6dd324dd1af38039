//! Histories that seeds have found, as scripts without random faults. A change to the planner does not shift them.

mod identities;
mod long_waits;
mod reboots;
mod unreported;
mod updates;

use std::sync::Arc;

use skep_proto::ids::{NodeId, RequestId};
use skep_proto::mount::mount;
use skep_proto::node::{Availability, NodeState};
use skep_proto::option::ON_VOLUME_LOSS;
use skep_proto::spec::{Mode, ServiceSpec};
use skep_proto::task::{Slot, Task, TaskState};

use super::links::{Direction, Host, Partition};
use super::user::{Command, PendingCommand};
use super::{MACHINES, SETTLE, World};
use crate::builders;
use crate::check::Invariant;

impl World {
    #[track_caller]
    fn run_until(&mut self, holds: impl Fn(&Self) -> bool) {
        for _ in 0..2 * SETTLE {
            if holds(self) {
                return;
            }
            self.tick();
            self.verdict().unwrap();
        }
        panic!("the condition never holds");
    }

    fn submit(&mut self, command: Command) {
        self.user.asked = Some(PendingCommand {
            request: RequestId::new(self.rng.id()),
            command,
            send_at: self.now,
        });
        self.run_until(|world| world.user.asked.is_none());
    }

    /// The node on which a slot of the only service runs.
    fn node_of_slot(&self, slot: u32) -> Option<NodeId> {
        let mut tasks = self.newest.tasks();
        let running = tasks.find(|task| {
            task.slot == Slot::Replica(slot)
                && task.desired == TaskState::Running
                && task.status.state == TaskState::Running
        });
        running?.node
    }

    fn create(&mut self, spec: ServiceSpec) {
        let service = builders::service(self.rng.id(), spec);
        self.submit(Command::Create(Arc::new(service)));
    }

    /// Creates a service with one replica, and returns its node once it runs.
    fn start(&mut self, spec: ServiceSpec) -> NodeId {
        self.create(spec);
        self.run_until(|world| world.node_of_slot(1).is_some());
        self.node_of_slot(1).unwrap()
    }

    /// Creates a service with one replica. Its machine starts the task, and is cut off before it can say so.
    fn start_unreported(&mut self, spec: ServiceSpec) -> NodeId {
        let name = spec.name.clone();
        let assigned = |world: &Self| -> Option<Arc<Task>> {
            let service = world.newest.service_named(&name)?;
            let task = world.newest.tasks_of(service.id).next()?;
            world.machines[&task.node?].assigned(task.id)?;
            Some(task.clone())
        };
        self.create(spec);
        self.run_until(|world| assigned(world).is_some());

        let task = assigned(self).unwrap();
        let node = task.node.unwrap();
        self.cut_off(node);
        self.run_until(|world| world.machines[&node].running().contains(&task.id));
        assert!(self.newest.task(task.id).unwrap().status.state < TaskState::Starting);
        node
    }

    /// Lasts until the world is healed.
    fn cut_off(&mut self, node: NodeId) {
        self.links.cut(Partition {
            part: [Host::Machine(node)].into(),
            way: Direction::Both,
            until: u64::MAX,
        });
    }

    fn await_down(&mut self, node: NodeId) {
        self.run_until(|world| world.newest.node(node).unwrap().status.state == NodeState::Down);
    }

    fn without_faults(mut self) -> Self {
        self.faults = false;
        self.run_until(|world| {
            let nodes = world.newest.nodes();
            nodes
                .filter(|node| node.status.state == NodeState::Up)
                .count()
                == usize::from(MACHINES)
        });
        self
    }

    fn set_all_nodes(&mut self, availability: Availability) {
        for number in 1..=MACHINES {
            self.submit(Command::Availability(
                NodeId::new(number.into()),
                availability,
            ));
        }
    }
}

/// A service with one replica that waits for the volume `labelled`.
fn database(name: &str) -> ServiceSpec {
    let mut spec = builders::service_spec(name, 1, builders::task_spec());
    spec.task.container.mounts = vec![mount("source=labelled,target=/data").unwrap()];
    spec.labels
        .insert(ON_VOLUME_LOSS.label.into(), "wait".into());
    spec
}

/// A service with the volume `rows`, or with `cache`, which it may give up. It is created with one replica and scaled to two.
fn scaled_up(volume: &str, first_runs_alone: bool) -> World {
    let mut world = World::with_volumes(1);
    world.faults = false;
    let mut spec = builders::service_spec("s0", 1, builders::task_spec());
    spec.task.container.mounts = vec![mount(&format!("source={volume},target=/data")).unwrap()];
    if volume == "cache" {
        spec.labels
            .insert(ON_VOLUME_LOSS.label.into(), "empty".into());
    }

    world.set_all_nodes(Availability::Pause);
    world.submit(Command::Create(Arc::new(builders::service(1, spec))));
    if first_runs_alone {
        world.set_all_nodes(Availability::Active);
        world.run_until(|world| world.node_of_slot(1).is_some());
    }
    world.submit(Command::Scale(
        "s0".to_owned(),
        Mode::Replicated { replicas: 2 },
    ));
    world.set_all_nodes(Availability::Active);
    world.run_until(|world| world.node_of_slot(1).is_some() && world.node_of_slot(2).is_some());
    world
}

fn assert_starts_empty_with_an_event(mut world: World, slot: u32, former: NodeId) {
    world.run_until(|world| world.node_of_slot(slot).is_some_and(|node| node != former));

    let disks = world.disks.as_ref().unwrap();
    assert!(disks.summary.emptied > 0);
    assert_eq!(disks.losses_have_events(&world.newest), Ok(()));
}

#[test]
fn a_first_slot_that_never_ran_alone_starts_empty_after_its_node_is_lost() {
    let mut world = scaled_up("cache", false);
    let node = world.node_of_slot(1).unwrap();

    world.machines.get_mut(&node).unwrap().still_until = u64::MAX;

    assert_starts_empty_with_an_event(world, 1, node);
}

#[test]
fn an_added_replica_starts_empty_after_its_node_is_drained() {
    let mut world = scaled_up("cache", true);
    let node = world.node_of_slot(2).unwrap();

    world.submit(Command::Availability(node, Availability::Surge));

    assert_starts_empty_with_an_event(world, 2, node);
}

#[test]
fn a_drain_excuses_no_lost_write_of_a_slot_that_ran_alone() {
    let mut world = scaled_up("rows", true);
    let node = world.node_of_slot(1).unwrap();
    world.submit(Command::Availability(node, Availability::Drain));
    world.run_until(|world| world.machines[&node].running().is_empty());

    let copies = &mut world.disks.as_mut().unwrap().copies;
    copies.get_mut(&(node, "rows".to_owned())).unwrap().clear();
    world.submit(Command::Availability(node, Availability::Active));

    assert_eq!(world.settle().unwrap_err()[0].invariant, Invariant(20));
}

#[test]
fn a_machine_that_leaves_before_its_first_session_joins_again() {
    let mut world = World::with_identities(1, None);
    world.faults = false;
    let [first, second, third] =
        [1, MACHINES + 1, MACHINES + 2].map(|number| NodeId::new(number.into()));

    world.leave(first);
    world.machines.get_mut(&second).unwrap().still_until = u64::MAX;
    world.run_until(|world| world.newest.node(second).is_some());
    world.leave(second);
    world.settle().unwrap();

    assert!(world.newest.was_removed(second));
    assert_eq!(
        world.newest.node(third).unwrap().status.state,
        NodeState::Up
    );
}
