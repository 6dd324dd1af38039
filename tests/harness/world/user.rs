//! A simulated user: sends one command at a time, and retries it with the same request id until it gets a response.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_manager::plan::{
    Author, aborted, new_network, paused, promoted, resumed, revised, rolled_back, with_canary,
};
use skep_manager::state::{Answer, ApplyError, Change, Entry, State};
use skep_manager::testing::maintenance::pursue;
use skep_manager::testing::{Choice, choose};
use skep_proto::constraint::{Constraint, Key};
use skep_proto::file::{FileId, Rotation};
use skep_proto::ids::{NetworkId, NodeId, RequestId};
use skep_proto::node::{Availability, Node, NodeSpec, NodeState};
use skep_proto::resources::Resources;
use skep_proto::service::Service;
use skep_proto::spec::{
    FailureAction, Mode, PublishMode, RestartCondition, ServiceSpec, TaskSpec, UpdateConfig,
    UpdateOrder,
};
use skep_proto::time::{ClusterTime, WallTime};

use super::rng::Rng;
use super::{files, stops, versions, volumes};
use crate::builders::{self, MIB};

/// What a user asks for.
#[derive(Clone, Debug)]
pub enum Command {
    /// `service create`
    Create(Arc<Service>),
    /// `service scale`
    Scale(String, Mode),
    /// `service update` that makes new tasks, with these settings
    Update(String, UpdateConfig),
    /// `service rollback`
    Rollback(String),
    /// `rollout pause`
    Pause(String),
    /// `rollout resume`
    Resume(String),
    /// `service update --canary`, so many
    Canary(String, UpdateConfig, u32),
    /// `rollout promote`
    Promote(String),
    /// `rollout abort`
    Abort(String),
    /// `node update --label-add`
    Label(NodeId, String),
    /// `service rm`
    Remove(String),
    /// `node update --availability`
    Availability(NodeId, Availability),
    /// `network create`
    Network(NetworkId, String),
    /// `network rm`
    RemoveNetwork(String),
    /// `secret rotate`
    Rotate(FileId, Rotation),
    /// `node rm` of a node that is down
    RemoveNode(NodeId),
    /// `swarm join`
    Join(Arc<Node>),
    /// `volume use`
    UseVolume(Choice),
    /// A command of a world with only planned stops.
    Planned(stops::Request),
    /// A command of a world with further commands during updates.
    Version(versions::Request),
    /// Requests or claims the turn with this ID.
    Reboot(NodeId, RequestId),
    /// The next request of a CI job.
    Stack(super::stacks::Job),
}

impl Command {
    /// Name of the service that it changes.
    fn service(&self) -> Option<&str> {
        match self {
            Self::Create(service) => Some(&service.spec.name),
            Self::Scale(name, _)
            | Self::Update(name, _)
            | Self::Rollback(name)
            | Self::Pause(name)
            | Self::Resume(name)
            | Self::Canary(name, ..)
            | Self::Promote(name)
            | Self::Abort(name)
            | Self::Remove(name) => Some(name),
            Self::Version(_) => Some(versions::NAME),
            _ => None,
        }
    }
}

/// The user's side.
#[derive(Clone, Debug, Default)]
pub struct User {
    /// It uses secrets and configs.
    pub files: bool,
    /// It thinks of no commands of its own.
    pub is_idle: bool,
    /// It uses named volumes.
    pub volumes: bool,
    /// It uses bind mounts in place of some.
    pub bind_mounts: bool,
    /// It uses every kind of mount.
    pub all_mounts: bool,
    /// It uses schedules, affinity and priorities.
    pub scheduling: bool,
    /// It uses routes.
    pub routes: bool,
    /// It uses dumps and scheduled drills.
    pub backups: bool,
    /// Asked and not answered.
    pub asked: Option<PendingCommand>,
    /// Confirmed changes: the mode of each service by name, `None` for one that was removed.
    pub confirmed: BTreeMap<String, Option<Mode>>,
    /// How many commands were answered.
    pub answered: u64,
}

/// A command that waits for its answer.
#[derive(Clone, Debug)]
pub struct PendingCommand {
    /// Its id, the same in every attempt.
    pub request: RequestId,
    /// What is asked for.
    pub command: Command,
    /// When it is sent next, in milliseconds.
    pub send_at: u64,
}

impl User {
    /// Thinks of something to ask for.
    pub fn ask(&mut self, state: &State, rng: &mut Rng, now: u64) {
        if self.asked.is_some() {
            return;
        }
        let command = match self.files && rng.in_thousand(120) {
            true => rotate(rng),
            false => think(state, rng),
        };
        let command = match command {
            Command::Create(service) if self.scheduling => {
                Command::Create(super::scheduling::give(service, state, rng))
            }
            Command::Create(service) if self.routes => {
                Command::Create(super::routes::give(service, rng))
            }
            Command::Create(service) if self.all_mounts => {
                Command::Create(super::mounts::give(&service, rng))
            }
            Command::Create(service) if self.backups => {
                Command::Create(super::backups::give(&service, rng))
            }
            Command::Create(service) if self.files => {
                Command::Create(with_files(service, state, rng))
            }
            Command::Create(service) if self.bind_mounts => {
                Command::Create(volumes::bound(&volumes::give(&service, rng)))
            }
            Command::Create(service) if self.volumes => {
                Command::Create(volumes::give(&service, rng))
            }
            Command::Network(..) if self.volumes => Command::UseVolume(volumes::choice(rng)),
            other => other,
        };
        self.asked = Some(PendingCommand {
            request: RequestId::new(rng.id()),
            command,
            send_at: now,
        });
    }

    /// The confirmed changes that no pending command affects.
    pub fn certain(&self) -> BTreeMap<String, Option<Mode>> {
        let mut certain = self.confirmed.clone();
        if let Some(name) = self.asked.as_ref().and_then(|it| it.command.service()) {
            certain.remove(name);
        }
        certain
    }

    /// It was answered.
    pub fn answer(&mut self, request: RequestId) {
        let Some(pending) = self.asked.take_if(|pending| pending.request == request) else {
            return;
        };
        self.answered += 1;
        match pending.command {
            Command::Create(service) => {
                self.confirmed
                    .insert(service.spec.name.clone(), Some(service.spec.mode));
            }
            Command::Scale(name, mode) => {
                self.confirmed.insert(name, Some(mode));
            }
            Command::Remove(name) => {
                self.confirmed.insert(name, None);
            }
            // Goes back to some number of replicas or other.
            Command::Rollback(name) => {
                self.confirmed.remove(&name);
            }
            Command::Version(_) => {
                self.confirmed.remove(versions::NAME);
            }
            _ => {}
        }
    }

    /// It was refused: the request changed nothing.
    pub fn refuse(&mut self, request: RequestId, rejection: Option<&ApplyError>, now: u64) {
        let Some(pending) = &mut self.asked else {
            return;
        };
        if pending.request != request {
            return;
        }
        if matches!(rejection, Some(ApplyError::Stale { .. })) {
            pending.send_at = now;
        } else {
            self.asked = None;
        }
    }
}

fn rotate(rng: &mut Rng) -> Command {
    let rotation = match rng.below(3) {
        0 => Rotation::InPlace { signal: Some(1) },
        1 => Rotation::InPlace { signal: None },
        _ => Rotation::Rolling,
    };
    Command::Rotate(files::FILES[rng.index(2)], rotation)
}

fn with_files(service: Arc<Service>, state: &State, rng: &mut Rng) -> Arc<Service> {
    let mut spec = ServiceSpec::clone(&service.spec);
    files::give(&mut spec.task, state, rng);
    Arc::new(builders::service(service.id.bits(), spec))
}

fn think(state: &State, rng: &mut Rng) -> Command {
    let name = format!("s{}", rng.below(4));
    let down: Vec<NodeId> = state.down_nodes().map(|node| node.id).collect();
    let spare = state.nodes().count() > 2;
    if let Some(node) = rng.pick(&down).filter(|_| spare)
        && rng.in_thousand(50)
    {
        return Command::RemoveNode(*node);
    }
    match rng.below(14) {
        0 | 1 => {
            let nodes: Vec<NodeId> = state.nodes().map(|node| node.id).collect();
            let node = rng.pick(&nodes).copied().unwrap_or(NodeId::new(1));
            let all = [
                Availability::Active,
                Availability::Drain,
                Availability::Pause,
                Availability::Surge,
            ];
            if rng.in_thousand(300) {
                return Command::Label(node, format!("z{}", rng.below(3)));
            }
            let weighted = all
                .get(rng.index(6))
                .copied()
                .unwrap_or(Availability::Active);
            Command::Availability(node, weighted)
        }
        2 => Command::Network(NetworkId::new(rng.id()), format!("n{}", rng.below(2))),
        3 => Command::RemoveNetwork(format!("n{}", rng.below(2))),
        _ if state.service_named(&name).is_none() => {
            Command::Create(Arc::new(invent(name, state, rng)))
        }
        4 => Command::Remove(name),
        5 => Command::Canary(
            name,
            settings(rng),
            1 + u32::try_from(rng.below(3)).unwrap(),
        ),
        6 | 7 => Command::Update(name, settings(rng)),
        8 => match rng.below(5) {
            0 => Command::Rollback(name),
            1 => Command::Pause(name),
            2 => Command::Resume(name),
            3 => Command::Promote(name),
            _ => Command::Abort(name),
        },
        _ => scaled(name, state, rng),
    }
}

/// Another number where the mode has one, else new tasks.
fn scaled(name: String, state: &State, rng: &mut Rng) -> Command {
    let number = u32::try_from(rng.below(7)).unwrap();
    let mode = state.service_named(&name).map(|service| service.spec.mode);
    match mode {
        Some(Mode::Replicated { .. }) => {
            Command::Scale(name, Mode::Replicated { replicas: number })
        }
        Some(Mode::ReplicatedJob { max_concurrent, .. }) => {
            let total = number;
            let mode = Mode::ReplicatedJob {
                total,
                max_concurrent,
            };
            Command::Scale(name, mode)
        }
        Some(Mode::Global | Mode::GlobalJob) | None => Command::Update(name, settings(rng)),
    }
}

/// Random update settings.
pub fn settings(rng: &mut Rng) -> UpdateConfig {
    let actions = [
        FailureAction::Pause,
        FailureAction::Continue,
        FailureAction::Rollback,
    ];
    UpdateConfig {
        parallelism: u32::try_from(rng.below(4)).unwrap(),
        delay: Duration::from_millis(rng.below(2) * rng.below(2000)),
        failure_action: actions[rng.index(3)],
        monitor: Duration::from_millis(rng.below(3000)),
        max_failure_millionths: u32::try_from(rng.below(3) * 250_000).unwrap(),
        order: if rng.in_thousand(500) {
            UpdateOrder::StartFirst
        } else {
            UpdateOrder::StopFirst
        },
        progress_deadline: rng
            .in_thousand(200)
            .then(|| Duration::from_millis(2000 + rng.below(5000))),
    }
}

fn invent(name: String, state: &State, rng: &mut Rng) -> Service {
    let mut task = builders::task_spec();
    if rng.in_thousand(400) {
        task.reservations = Resources {
            nano_cpus: 0,
            memory: (100 + rng.below(400)) * MIB,
        };
    }
    let conditions = [
        RestartCondition::Any,
        RestartCondition::OnFailure,
        RestartCondition::None,
    ];
    task.restart.condition = conditions[rng.index(5) % 3];
    task.restart.delay = Duration::from_millis(rng.below(3000));
    if rng.in_thousand(200) {
        task.restart.max_attempts = Some(1 + u32::try_from(rng.below(3)).unwrap());
        task.restart.window = Duration::from_secs(rng.below(2) * 5);
    }
    if rng.in_thousand(100) {
        task.constraints = vec![
            format!("node.hostname!=node-{}", rng.below(3))
                .parse()
                .unwrap(),
        ];
    }
    let networks = state.networks().filter(|network| !network.spec.ingress);
    task.networks = networks
        .filter(|_| rng.in_thousand(700))
        .map(|it| builders::on(it.id))
        .collect();
    place(&mut task, rng);
    let replicas = u32::try_from(rng.below(6)).unwrap();
    let mut spec = builders::service_spec(&name, replicas, task);
    spec.mode = match rng.below(10) {
        0 | 1 => Mode::Global,
        2 | 3 => Mode::ReplicatedJob {
            total: replicas,
            max_concurrent: 1 + u32::try_from(rng.below(3)).unwrap(),
        },
        4 => Mode::GlobalJob,
        _ => spec.mode,
    };
    if rng.in_thousand(200) {
        spec.lost_after = Some(Duration::from_secs(3 + rng.below(6)));
    }
    if rng.in_thousand(400) {
        let number = rng
            .in_thousand(500)
            .then(|| 8000 + u16::try_from(rng.below(3)).unwrap());
        let host = rng.in_thousand(200);
        let mode = if host {
            PublishMode::Host
        } else {
            PublishMode::Ingress
        };
        spec.ports = vec![builders::publish(number, mode)];
    }
    builders::service(rng.id(), spec)
}

/// Where the tasks may go.
fn place(task: &mut TaskSpec, rng: &mut Rng) {
    let zone = || Key::Label("zone".into());
    if rng.in_thousand(200) {
        task.spread = vec![zone()];
    }
    if rng.in_thousand(200) {
        task.constraints.push(Constraint::equal(zone(), "z1"));
    }
    if rng.in_thousand(150) {
        task.max_per_node = Some(1 + u32::try_from(rng.below(2)).unwrap());
    }
    if rng.in_thousand(150) {
        task.generic = BTreeMap::from([("disk".to_owned(), 1 + rng.below(2))]);
    }
}

/// The entry that does what `pending` wants of `state`; `None` if that is impossible or done already.
pub fn entry(
    pending: &PendingCommand,
    state: &State,
    (time, wall): (ClusterTime, WallTime),
) -> Option<Entry> {
    let mut entry = Entry {
        time,
        wall,
        request: Some(pending.request),
        by: "user@host".into(),
        atomic: true,
        ..Entry::default()
    };
    let (change, response) = match &pending.command {
        Command::UseVolume(choice) => {
            entry.changes.push(choose(state, choice).ok()?.into());
            return Some(entry);
        }
        Command::Reboot(node, turn) => {
            entry.changes.push(pursue(state, *node, *turn, time)?);
            return Some(entry);
        }
        Command::Version(request) => {
            entry.changes = request.changes(&state.clone().at(time))?;
            return Some(entry);
        }
        Command::Stack(job) => return job.request(state, entry),
        Command::Planned(request) => (request.change(state, time)?, Answer::Done),
        Command::Create(service) => put(Service::clone(service)),
        Command::Scale(name, mode) => {
            let old = state.service_named(name)?;
            let mut spec = ServiceSpec::clone(&old.spec);
            spec.mode = *mode;
            put(revised(state, old, spec, Author::default()))
        }
        Command::Update(name, settings) => put(update(state, name, settings)?),
        Command::Canary(name, settings, first) => {
            let new = update(state, name, settings)?;
            put(with_canary(state, state.service_named(name)?, new, *first).ok()?)
        }
        Command::Promote(name) => put(promoted(state.service_named(name)?, String::new()).ok()?),
        Command::Abort(name) => {
            let old = state.service_named(name)?;
            put(aborted(state, old, Author::default()).ok()??)
        }
        Command::Rollback(name) => {
            let old = state.service_named(name)?;
            put(rolled_back(state, old, None, Author::default()).ok()?)
        }
        Command::Pause(name) => put(paused(state.service_named(name)?, "paused".into())?),
        Command::Resume(name) => put(resumed(state.service_named(name)?, "resumed".into())?),
        Command::Label(id, value) => edited(state, *id, |spec| {
            spec.labels.insert("zone".into(), value.clone());
        })?,
        Command::Remove(name) => removed_service(state.service_named(name)?, time),
        Command::Availability(id, availability) => {
            edited(state, *id, |spec| spec.availability = *availability)?
        }
        Command::Network(id, name) => {
            let network = new_network(state, *id, builders::network_spec(name), wall).ok()?;
            (Change::PutNetwork(Arc::new(network)), Answer::Network(*id))
        }
        Command::RemoveNode(id) => removed_node(state, *id)?,
        Command::Join(node) => (Change::PutNode(node.clone()), Answer::Done),
        Command::Rotate(id, rotation) => {
            (files::rotated(state, *id, *rotation)?, Answer::File(*id))
        }
        Command::RemoveNetwork(name) => {
            let found = state.network_named(name)?;
            let (network, version) = (found.id, found.version);
            (Change::DeleteNetwork { network, version }, Answer::Done)
        }
    };
    (entry.changes, entry.answer) = (vec![change], response);
    Some(entry)
}

fn removed_service(service: &Service, time: ClusterTime) -> (Change, Answer) {
    let removed = Service {
        removed: Some(time),
        ..service.clone()
    };
    (Change::PutService(Arc::new(removed)), Answer::Done)
}

/// The removal of a node that is not up, as `node rm` allows without `--force`.
fn removed_node(state: &State, node: NodeId) -> Option<(Change, Answer)> {
    let found = state.node(node);
    let version = found
        .filter(|node| node.status.state != NodeState::Up)?
        .version;
    Some((Change::DeleteNode { node, version }, Answer::Done))
}

/// A node with another spec.
fn edited(state: &State, id: NodeId, edit: impl FnOnce(&mut NodeSpec)) -> Option<(Change, Answer)> {
    let mut node = state.node(id)?.as_ref().clone();
    edit(&mut node.spec);
    Some((Change::PutNode(Arc::new(node)), Answer::Done))
}

/// New tasks; a job takes no settings.
fn update(state: &State, name: &str, settings: &UpdateConfig) -> Option<Service> {
    let old = state.service_named(name)?;
    let mut spec = ServiceSpec::clone(&old.spec);
    spec.task.force += 1;
    files::repin(&mut spec.task, state);
    if !spec.mode.is_job() {
        spec.update = settings.clone();
        spec.rollback = settings.clone();
    }
    if spec.rollback.failure_action == FailureAction::Rollback {
        spec.rollback.failure_action = FailureAction::Pause;
    }
    Some(revised(state, old, spec, Author::default()))
}

fn put(service: Service) -> (Change, Answer) {
    let response = Answer::Service(service.id);
    (Change::PutService(Arc::new(service)), response)
}
