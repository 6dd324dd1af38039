//! Seeded drills against the real planner. The oracle knows only what the simulated containers and requests did.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use skep_deploy::drill::{Audit, Census, CopyUse, Findings, PlannedFault, RequestSample, Requests};
use skep_proto::ids::{ServiceId, TaskId};
use skep_proto::node::Availability;
use skep_proto::spec::{Mount, MountSource, VolumeUse};

use super::*;

const STEP: u64 = 200;
const BUDGET: u64 = 12_000;
/// A request that gets no answer is lost after this time.
const TIMEOUT: u64 = 2_000;

/// What the programs do that start after the fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Program {
    Runs,
    /// Only the first one exits, after this time.
    CrashesOnce(u64),
    /// Each exits after this time.
    Crashes(u64),
    /// It accepts requests and never answers.
    Hangs,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    replicas: u32,
    monitor: u64,
    program: Program,
    /// A task of another service exits with the fault; whether it has a restart left.
    dependent: Option<bool>,
    /// The service has a local volume; whether a label allows it to be empty.
    volume: Option<bool>,
    /// Somebody scales the service down by one during the drill.
    scaled: bool,
    /// The replacement has to go to another node.
    moves: bool,
}

fn draw(seed: u64) -> Case {
    let mut rng = StdRng::seed_from_u64(seed);
    let monitor = rng.random_range(2..=6) * 1000;
    let early = rng.random_range(2..monitor / STEP) * STEP;
    Case {
        replicas: rng.random_range(1..=3),
        monitor,
        program: match rng.random_range(0..6) {
            0 => Program::CrashesOnce(early),
            1 => Program::Crashes(early),
            2 => Program::Hangs,
            _ => Program::Runs,
        },
        dependent: rng.random_bool(0.3).then(|| rng.random()),
        volume: rng.random_bool(0.3).then(|| rng.random()),
        scaled: rng.random_bool(0.1),
        moves: rng.random(),
    }
}

struct World {
    case: Case,
    bench: Bench,
    /// The containers that run: service, node and start time.
    containers: BTreeMap<TaskId, (ServiceId, NodeId, u64)>,
    /// The nodes on which the volume holds the service's data.
    has_data: BTreeSet<NodeId>,
    crashes: u32,
    /// The copy that the managers have recorded for the first slot.
    copy: Option<(NodeId, CopyUse)>,
}

impl World {
    fn new(case: Case) -> Self {
        let mut bench = Bench::new((1..=4).map(builders::up_node).collect());
        let mut spec = builders::service_spec("web", case.replicas, builders::task_spec());
        spec.update.monitor = Duration::from_millis(case.monitor);
        spec.task.restart.delay = Duration::from_secs(1);
        if let Some(allowed) = case.volume {
            if allowed {
                spec.labels
                    .insert("skep.on-volume-loss".into(), "empty".into());
            }
            let name = Some("rows".into());
            spec.task.container.mounts.push(Mount {
                source: MountSource::Volume(VolumeUse {
                    name,
                    ..VolumeUse::default()
                }),
                target: "/data".into(),
                read_only: false,
            });
        }
        bench.put(Change::PutService(
            builders::service(WEB.bits(), spec).into(),
        ));
        bench.other(1, |spec| {
            spec.task.restart.max_attempts = Some(u32::from(case.dependent == Some(true)));
        });
        let mut world = Self {
            case,
            bench,
            containers: BTreeMap::new(),
            has_data: BTreeSet::new(),
            crashes: 0,
            copy: None,
        };
        world.step();
        world.has_data = world.of(WEB).map(|(_, node, _)| node).collect();
        for node in world.has_data.clone() {
            world.bench.edit_node(node.bits(), |it| {
                it.description.volumes = vec!["rows".into()]
            });
        }
        world
    }

    fn of(&self, service: ServiceId) -> impl Iterator<Item = (TaskId, NodeId, u64)> {
        let own = self
            .containers
            .iter()
            .filter(move |(_, it)| it.0 == service);
        own.map(|(task, (_, node, started))| (*task, *node, *started))
    }

    fn exit(&mut self, task: TaskId, state: TaskState) {
        self.containers.remove(&task);
        let task = self.bench.state.task(task).unwrap().clone();
        self.bench.see(&task, state);
    }

    fn step(&mut self) {
        let now = self.bench.now;
        let life = match self.case.program {
            Program::Crashes(after) => after,
            Program::CrashesOnce(after) if self.crashes == 0 => after,
            _ => u64::MAX,
        };
        let due = self
            .of(WEB)
            .find(|(_, _, started)| *started > 0 && now - started >= life);
        if let Some((task, ..)) = due {
            self.crashes += 1;
            self.exit(task, TaskState::Failed);
        }
        self.bench.settle();
        let tasks: Vec<_> = self.bench.state.tasks().cloned().collect();
        for task in tasks.iter().filter(|it| !it.status.state.ended()) {
            let Some(node) = task.node else { continue };
            if task.desired > TaskState::Running {
                self.exit(task.id, TaskState::Shutdown);
            } else if task.desired == TaskState::Running && !self.containers.contains_key(&task.id)
            {
                self.containers.insert(task.id, (task.service, node, now));
                self.bench.see(task, TaskState::Running);
            }
        }
        self.bench.at(now + STEP);
    }

    fn census(&self) -> Census {
        let state = &self.bench.state;
        let nodes: Vec<_> = state.nodes().map(|it| (Node::clone(it), false)).collect();
        let services: Vec<_> = state.services().map(|it| Service::clone(it)).collect();
        let tasks: Vec<_> = state.tasks().map(|it| it.as_ref().clone()).collect();
        let mut census = Census::new(&nodes, &services, &tasks);
        if let Some((node, kind)) = self.copy {
            census.add_copy("web.1", "rows", node, kind);
        }
        census
    }

    /// Whether the plan for a fault of 20 s at the first task warns of an empty volume.
    fn warns(&self, kind: DrillKind, stateful_wait: Option<u64>) -> bool {
        let (task, node, _) = self.of(WEB).next().unwrap();
        let fault = PlannedFault {
            kind,
            lasts: Duration::from_secs(20),
            node,
            task: (kind == DrillKind::Task).then_some(task),
        };
        let wait = stateful_wait.map(Duration::from_secs);
        !self.census().at_risk(fault, wait).is_empty()
    }

    /// The request of this step, which goes to each replica in turn.
    fn request(&self) -> RequestSample {
        let at = self.bench.now;
        let turn = usize::try_from(at / STEP).unwrap() % self.of(WEB).count().max(1);
        let (took, error) = match self.of(WEB).nth(turn) {
            None => (0, Some("refused")),
            Some((_, _, started)) if started > 0 && self.case.program == Program::Hangs => {
                (TIMEOUT, Some("timeout"))
            }
            Some(_) => (0, None),
        };
        let error = error.map(str::to_owned);
        RequestSample {
            endpoint: 0,
            at,
            took,
            error,
        }
    }

    /// Kills a task, and gives the findings of the audit.
    fn drill(&mut self) -> Findings {
        let mut audit = Audit::new(self.census(), true);
        let mut requests = Requests::new(["web".to_owned()]);
        requests.take(&self.request());
        let failed = self.bench.now;
        let (victim, node, _) = self.of(WEB).next().unwrap();
        if self.case.moves {
            self.bench.set(node.bits(), Availability::Drain);
        }
        self.exit(victim, TaskState::Failed);
        if self.case.dependent.is_some() {
            let (dependent, ..) = self.of(OTHER).next().unwrap();
            self.exit(dependent, TaskState::Failed);
        }
        if self.case.scaled {
            self.bench.scale(self.case.replicas - 1);
        }
        let (mut in_flight, mut returned) = (Vec::new(), None);
        while self.bench.now < 120_000 {
            self.step();
            let now = self.bench.now;
            in_flight.push(self.request());
            for ended in in_flight.extract_if(.., |it: &mut RequestSample| it.at + it.took <= now) {
                requests.take(&ended);
            }
            requests.settle(0, in_flight.first().map_or(now, |it| it.at));
            // What the watch takes for the end: today's desired count runs.
            let wanted = self.case.replicas - u32::from(self.case.scaled);
            if self.of(WEB).count() == usize::try_from(wanted).unwrap() {
                returned.get_or_insert(now);
            }
            let Some(returned) = returned else { continue };
            audit.see(self.census(), now);
            if let Some(findings) = audit.findings(&requests, returned, failed + BUDGET) {
                return findings;
            }
        }
        panic!("no verdict: {:?}", self.case);
    }

    /// Why the cluster is not as before, going by the containers.
    fn harm(&self) -> Option<&'static str> {
        let (case, now) = (self.case, self.bench.now);
        let mut new = self.of(WEB).filter(|(_, _, started)| *started > 0);
        if self.of(WEB).count() < usize::try_from(case.replicas).unwrap() {
            Some("fewer replicas")
        } else if self.of(OTHER).count() == 0 {
            Some("a dependent service is down")
        } else if self
            .of(WEB)
            .any(|(_, _, started)| started > 0 && now - started < case.monitor)
        {
            Some("a replacement has not stayed up")
        } else if case.program == Program::Hangs {
            Some("a replacement does not answer")
        } else if case.volume == Some(false)
            && new.any(|(_, node, _)| !self.has_data.contains(&node))
        {
            Some("an empty volume")
        } else {
            None
        }
    }
}

#[test]
fn a_drill_passes_exactly_when_the_cluster_recovers() {
    let mut met = BTreeSet::new();
    for seed in 0..120 {
        let case = draw(seed);
        let mut world = World::new(case);
        let warned = world.warns(DrillKind::Node, None);
        assert_eq!(warned, case.volume == Some(false), "seed {seed}: {case:?}");
        let findings = world.drill();
        let harm = world.harm();
        assert_eq!(
            findings.reasons.is_empty(),
            harm.is_none(),
            "seed {seed}: {case:?}: {harm:?}: {findings:?}"
        );
        if harm.is_none() && world.crashes > 0 {
            let last = world.of(WEB).map(|(_, _, started)| started).max();
            assert!(
                findings.recovered_at >= last,
                "seed {seed}: the relapse counts"
            );
        }
        met.insert(harm);
    }
    assert!(
        met.len() >= 5 && met.contains(&None) && met.contains(&Some("an empty volume")),
        "{met:?}"
    );
}

#[test]
fn the_plan_warns_of_an_empty_volume_only_if_the_task_may_change_nodes() {
    for (kind, cluster, service, paused, warns) in [
        (DrillKind::Node, Some(60), None, false, false),
        (DrillKind::Node, Some(60), None, true, true),
        (DrillKind::Node, Some(20), None, false, true),
        (DrillKind::Node, Some(60), Some(5), false, true),
        (DrillKind::Link, None, Some(60), true, false),
        (DrillKind::Link, None, None, false, true),
        (DrillKind::Task, None, None, false, false),
        (DrillKind::Task, None, None, true, true),
        (DrillKind::Disk, None, None, false, false),
    ] {
        let mut world = World::new(Case {
            replicas: 1,
            volume: Some(false),
            ..draw(0)
        });
        world.bench.edit(|it| {
            Arc::make_mut(&mut it.spec).lost_after = service.map(Duration::from_secs);
        });
        let (_, node, _) = world.of(WEB).next().unwrap();
        if paused {
            world.bench.set(node.bits(), Availability::Pause);
        }
        let case = (kind, cluster, service, paused);
        assert_eq!(world.warns(kind, cluster), warns, "{case:?}");
    }
}

#[test]
fn a_volume_of_the_same_name_on_another_node_is_not_the_data() {
    for (case, moves, warns, passes) in [
        (CopyUse::Leaves, true, true, false),
        (CopyUse::Waits, false, false, true),
        (CopyUse::Shared, true, false, true),
    ] {
        let mut world = World::new(Case {
            replicas: 1,
            monitor: 2000,
            program: Program::Runs,
            dependent: None,
            volume: Some(false),
            scaled: false,
            moves,
        });
        for node in 1..=4 {
            let list = |it: &mut Node| it.description.volumes = vec!["rows".into()];
            world.bench.edit_node(node, list);
        }
        let (_, node, _) = world.of(WEB).next().unwrap();
        world.copy = Some((node, case));
        assert_eq!(world.warns(DrillKind::Node, None), warns, "{case:?}");
        let reasons = world.drill().reasons;
        assert_eq!(reasons.is_empty(), passes, "{case:?}: {reasons:?}");
        let is_named = |it: &String| it.contains("another copy of the volume rows");
        assert!(reasons.iter().all(is_named), "{reasons:?}");
    }
}
