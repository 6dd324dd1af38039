//! The commands of a user who keeps two services busy.

use std::sync::Arc;
use std::time::Duration;

use skep_manager::plan::rebalance::{self, RebalanceScope};
use skep_manager::plan::{Author, revised};
use skep_manager::state::{Change, State};
use skep_manager::testing::volume_move::{self, MoveRequest};
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::node::Availability;
use skep_proto::service::Service;
use skep_proto::spec::{
    Mode, Mount, MountSource, Propagation, RestartCondition, ServiceSpec, UpdateConfig, VolumeUse,
};
use skep_proto::task::TaskState;
use skep_proto::time::ClusterTime;

use super::moves::{volume_name, volume_of};
use crate::builders::{self, MIB};
use crate::world::program::Program;
use crate::world::rng::Rng;
use crate::world::user::{Command, settings};

/// A command that only these worlds have.
#[derive(Clone, Debug)]
pub enum Request {
    /// `service update` to another version
    Release(String, Version),
    /// `service rebalance`
    Rebalance(String),
    /// `volume move` of the volume of a task, with the id of the move
    MoveVolume(TaskId, u64),
}

/// What an update changes.
#[derive(Clone, Debug)]
pub struct Version {
    program: Program,
    pulled: bool,
    /// Whether its constraints exclude every node.
    fits_nowhere: bool,
    settings: UpdateConfig,
}

pub(super) fn draw(state: &State, rng: &mut Rng) -> Command {
    let name = format!("s{}", rng.below(2));
    let Some(service) = state.service_named(&name) else {
        return Command::Create(Arc::new(invent(&name, rng)));
    };
    let node = NodeId::new(u128::from(1 + rng.below(4)));
    let is_replicated = service.spec.mode.replicas().is_some();
    match rng.below(20) {
        0..=2 => Command::Availability(node, Availability::Surge),
        3 if rng.in_thousand(300) => Command::Availability(node, Availability::Drain),
        3..=8 => Command::Availability(node, Availability::Active),
        9..=11 if is_replicated => {
            let replicas = 1 + u32::try_from(rng.below(6)).unwrap();
            Command::Scale(name, Mode::Replicated { replicas })
        }
        12 => Command::Rollback(name),
        13 => Command::Resume(name),
        14..=16 if service.spec.task.is_stateful() => {
            let tasks = state.tasks_of(service.id);
            let running = tasks.filter(|it| it.status.state == TaskState::Running);
            let running: Vec<TaskId> = running.map(|it| it.id).collect();
            match rng.pick(&running) {
                Some(task) => Command::Planned(Request::MoveVolume(*task, rng.bits())),
                None => Command::Rollback(name),
            }
        }
        14..=16 => Command::Planned(Request::Rebalance(name)),
        _ => Command::Planned(Request::Release(name, version(rng))),
    }
}

fn version(rng: &mut Rng) -> Version {
    let bad = [Program::Crashes, Program::Hangs, Program::Missing];
    let mut settings = settings(rng);
    if rng.in_thousand(500) {
        settings = UpdateConfig {
            order: settings.order,
            monitor: Duration::from_secs(1),
            ..UpdateConfig::default()
        };
    }
    Version {
        program: bad.get(rng.index(7)).copied().unwrap_or(Program::Works),
        pulled: rng.in_thousand(400),
        fits_nowhere: rng.in_thousand(100),
        settings,
    }
}

fn invent(name: &str, rng: &mut Rng) -> Service {
    let mut task = builders::task_spec();
    Program::Works.install(&mut task, false);
    task.restart.delay = Duration::from_millis(500);
    task.container.stop_grace = Duration::from_secs(1);
    let source = match rng.below(4) {
        0 => Some(MountSource::Bind {
            path: "/srv".into(),
            propagation: Propagation::Rprivate,
            recursive: true,
        }),
        1 => Some(MountSource::Volume(VolumeUse {
            name: Some(volume_name(name, "{{.Task.Slot}}")),
            ..VolumeUse::default()
        })),
        _ => None,
    };
    task.container.mounts.extend(source.map(|source| Mount {
        source,
        target: "/data".into(),
        read_only: false,
    }));
    match rng.below(10) {
        0 => task.restart.condition = RestartCondition::None,
        1 => task.max_per_node = Some(2),
        2 => task.reservations.memory = 300 * MIB,
        _ => {}
    }
    let is_global = !task.is_stateful() && rng.in_thousand(100);
    let mut spec = builders::service_spec(name, 3 + u32::try_from(rng.below(4)).unwrap(), task);
    if is_global {
        (spec.mode, spec.task.max_per_node) = (Mode::Global, None);
    }
    spec.update.monitor = Duration::from_secs(1);
    builders::service(rng.id(), spec)
}

impl Request {
    /// The change that carries it out; `None` if it is refused or has nothing to do.
    pub fn change(&self, state: &State, now: ClusterTime) -> Option<Change> {
        match self {
            Self::Release(name, version) => {
                let old = state.service_named(name)?;
                let new = revised(state, old, version.of(&old.spec), Author::default());
                Some(Change::PutService(Arc::new(new)))
            }
            Self::Rebalance(name) => {
                let service: &Service = state.service_named(name)?;
                if service.rebalance.is_some() || rebalance::obstacle(service).is_some() {
                    return None;
                }
                let moves = rebalance::moves(state, &[service], RebalanceScope::Nodes)
                    .remove(&service.id)?;
                Some(rebalance::start(service, moves, now))
            }
            Self::MoveVolume(task, id) => {
                let task = state.task(*task)?;
                let request = MoveRequest {
                    id: *id,
                    name: &volume_of(state, task)?,
                    from: state.node(task.node?)?,
                    to: None,
                    shared: &[],
                };
                volume_move::start(state, volume_move::prepare(state, request, now).ok()?)
            }
        }
    }
}

impl Version {
    fn of(&self, old: &ServiceSpec) -> ServiceSpec {
        let mut spec = old.clone();
        spec.task.force += 1;
        self.program.install(&mut spec.task, self.pulled);
        spec.task.constraints.clear();
        if self.fits_nowhere && spec.mode == Mode::Global {
            spec.task.reservations.memory = 4096 * MIB;
        } else if self.fits_nowhere {
            spec.task.constraints = vec!["node.hostname==none".parse().unwrap()];
        } else if spec.mode == Mode::Global {
            spec.task.reservations.memory = 0;
        }
        spec.update = self.settings.clone();
        spec.rollback.monitor = self.settings.monitor;
        spec
    }
}
