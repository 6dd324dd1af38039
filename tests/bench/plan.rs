//! Benchmarks planning in memory on one core, without Raft, disk or network.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use skep_harness::builders;
use skep_manager::plan::{Ids, Liveness, SessionState};
use skep_manager::raft::Replicated;
use skep_manager::record::encode_entry;
use skep_manager::state::{Change, Entry, State, VolumeOperation};
use skep_manager::testing::{cron, plan};
use skep_proto::constraint::{Constraint, Key};
use skep_proto::ids::NodeId;
use skep_proto::node::Node;
use skep_proto::spec::{Mode, Mount, MountSource, ServiceSpec, TaskSpec, VolumeUse};
use skep_proto::task::{TaskState, TaskStatus};
use skep_proto::time::{ClusterTime, WallTime};

use crate::report::{Line, Times};

/// Placements a second that SwarmKit's own benchmark makes, taken elsewhere: 10,000 tasks on 1,000 nodes, and
/// 100,000 on 5,000 with constraints.
const PEER: (f64, f64) = (8_600.0, 1_000.0);
/// What a plan of one change has to keep within.
const ONE: Duration = Duration::from_millis(5);
/// A pass cuts at some thousand tasks: so many are enough for all.
const PASSES: u32 = 1000;
/// What takes less than a second is planned so often.
const REPEATS: u32 = 15;
/// Repetitions of the plans that take seconds.
const LARGE_REPEATS: u32 = 3;

/// A state with its leader's memory, and what planning took.
struct Cluster {
    state: State,
    seen: Liveness,
    ids: Ids,
    planned: Duration,
}

/// The figures of plans.
pub fn measure() -> anyhow::Result<Vec<Line>> {
    let mut small = Vec::new();
    for _ in 0..REPEATS {
        let mut cluster = Cluster::new(1_000);
        cluster.create("web", 10_000, builders::task_spec())?;
        small.push(cluster.planned);
    }
    let mut large = Cluster::new(5_000);
    large.create("web", 100_000, constrained())?;
    let mut lines = vec![
        rate(
            "10,000 tasks on 1,000 nodes, made and placed",
            10_000,
            Times::new(small).median(),
            PEER.0,
            "≥ 100,000/s",
        ),
        rate(
            "100,000 tasks on 5,000 nodes, constraint and spread, made and placed",
            100_000,
            large.planned,
            PEER.1,
            "≥ 30,000/s",
        ),
    ];
    let times = Times::new(large.one_change()?);
    lines.push(Line {
        what: "plan: one new service among 100,000 running tasks".to_owned(),
        measured: times.shown(),
        floor: "5.0 ms, what is to be reached".to_owned(),
        ratio: times.median().as_secs_f64() / ONE.as_secs_f64(),
        goal: "≤ 5 ms",
    });
    Ok(lines)
}

/// Compares the same plans in two clusters that run 10,000 other tasks: each with a volume of its own, and without.
pub fn measure_volumes() -> anyhow::Result<Vec<Line>> {
    let mut times: [[Vec<Duration>; 2]; 4] = Default::default();
    for round in 0..REPEATS {
        for (side, has_volumes) in [true, false].into_iter().enumerate() {
            let mut small = Cluster::with_databases(1_000, has_volumes)?;
            times[3][side].push(small.planned);
            small.run_all()?;
            small.create("web", 10_000, builders::task_spec())?;
            times[0][side].push(small.planned);
            if round < LARGE_REPEATS {
                let mut large = Cluster::with_databases(5_000, has_volumes)?;
                large.run_all()?;
                large.create("web", 100_000, constrained())?;
                times[1][side].push(large.planned);
                times[2][side].extend(large.one_change()?);
            }
        }
    }
    let rows = [
        ("10,000 tasks beside 10,000 volumes", "≤ 1.1 ×"),
        ("100,000 tasks beside 10,000 volumes", "≤ 1.1 ×"),
        ("one service beside 10,000 volumes", "≤ 1.1 ×"),
        ("10,000 tasks that each get a new volume", "none"),
    ];
    let lines = rows.into_iter().zip(times).map(|((what, goal), sides)| {
        let [with, without] = sides.map(Times::new);
        Line {
            what: format!("plan: {what}"),
            measured: with.shown(),
            floor: format!("without volumes: {}", without.shown()),
            ratio: with.median().as_secs_f64() / without.median().as_secs_f64(),
            goal,
        }
    });
    Ok(lines.collect())
}

/// Compares the plans of services with and without affinity rules, and measures the leader's poll of idle schedules.
pub fn measure_options() -> anyhow::Result<Vec<Line>> {
    let rules = [
        "",
        "with=db",
        "away=db,preferred",
        "with=db,by=node.labels.zone",
        "away=web,by=node.labels.zone,preferred",
    ];
    let mut times = rules.map(|_| Vec::new());
    for _ in 0..REPEATS {
        for (rule, times) in rules.iter().zip(&mut times) {
            let mut cluster = Cluster::new(1_000);
            cluster.create("db", 500, builders::task_spec())?;
            let mut spec = builders::service_spec("web", 10_000, builders::task_spec());
            spec.labels
                .extend((!rule.is_empty()).then(|| ("skep.affinity".to_owned(), rule.to_string())));
            cluster.create_as(spec)?;
            times.push(cluster.planned);
        }
    }
    let [without, with @ ..] = times.map(Times::new);
    let lines = rules[1..].iter().zip(with).map(|(rule, with)| Line {
        what: format!("plan: 10,000 tasks, {rule}"),
        measured: with.shown(),
        floor: format!("without a rule: {}", without.shown()),
        ratio: with.median().as_secs_f64() / without.median().as_secs_f64(),
        goal: "≤ 2 ×",
    });
    Ok(lines.chain([idle_schedules()?]).collect())
}

fn idle_schedules() -> anyhow::Result<Line> {
    let mut cluster = Cluster::new(3);
    for number in 0..10_000 {
        let mut spec = builders::service_spec(&format!("job-{number}"), 0, builders::task_spec());
        spec.mode = Mode::GlobalJob;
        spec.labels.insert("skep.schedule".into(), "@daily".into());
        cluster.put(spec);
    }
    let (state, mut times) = (&mut cluster.state, Vec::new());
    while times.len() < 1000 {
        let begin = Instant::now();
        let operations = cron::advance(&state.clone(), Default::default());
        times.extend(operations.is_empty().then(|| begin.elapsed()));
        state.apply(state.applied() + 1, &Entry::new(operations));
    }
    ensure!(
        state.jobs().filter(|(_, it)| it.next.is_some()).count() == 10_000,
        "jobs lack a next run"
    );
    let times = Times::new(times);
    Ok(Line {
        what: "plan: one poll of 10,000 idle schedules".to_owned(),
        measured: times.shown(),
        floor: "2.0 ms, 1 % of the interval".to_owned(),
        ratio: times.median().as_secs_f64() / 0.002,
        goal: "≤ 1 ×",
    })
}

fn constrained() -> TaskSpec {
    let mut task = builders::task_spec();
    task.constraints = vec![Constraint::equal(Key::Label("disk".into()), "ssd")];
    task.spread = vec![Key::Label("zone".into())];
    task
}

fn rate(what: &str, tasks: u32, took: Duration, peer: f64, goal: &'static str) -> Line {
    let rate = f64::from(tasks) / took.as_secs_f64();
    Line {
        what: format!("plan: {what}"),
        measured: format!("{rate:.0}/s"),
        floor: format!("SwarmKit, elsewhere: {peer:.0}/s"),
        ratio: peer / rate,
        goal,
    }
}

impl Cluster {
    /// Nodes in ten zones, all of them up and fit.
    fn new(nodes: u32) -> Self {
        let mut cluster = Self {
            state: State::default(),
            seen: Liveness::default(),
            ids: Ids::new(1),
            planned: Duration::ZERO,
        };
        let mut changes = vec![Change::PutCluster(Arc::new(builders::cluster()))];
        for number in 1..=nodes {
            let mut node = Node {
                id: NodeId::new(u128::from(number)),
                ..builders::up_node(1)
            };
            let zone = format!("z{}", number % 10);
            node.spec.labels = [("disk".into(), "ssd".into()), ("zone".into(), zone)].into();
            cluster.seen.nodes.entry(node.id).or_default().session = SessionState::Open;
            changes.push(Change::PutNode(Arc::new(node)));
        }
        cluster.apply(changes);
        cluster
    }

    /// Records volumes, and has placed a service of 10,000 tasks.
    fn with_databases(nodes: u32, has_volumes: bool) -> anyhow::Result<Self> {
        let mut cluster = Self::new(nodes);
        let enable = Entry::new(vec![VolumeOperation::Enable(None).into()]);
        let index = cluster.state.applied() + 1;
        cluster
            .state
            .apply_encoded(index, encode_entry(&enable).into())?;
        ensure!(cluster.state.records_volumes(), "volumes are not recorded");
        let mut task = builders::task_spec();
        task.container.mounts.extend(has_volumes.then(|| Mount {
            source: MountSource::Volume(VolumeUse {
                name: Some("rows-{{.Task.Slot}}".to_owned()),
                ..VolumeUse::default()
            }),
            target: "/data".into(),
            read_only: false,
        }));
        cluster.create("db", 10_000, task)?;
        Ok(cluster)
    }

    fn apply(&mut self, changes: Vec<Change>) {
        let entry = Entry {
            changes,
            ..Entry::default()
        };
        self.state.apply(self.state.applied() + 1, &entry);
    }

    /// Plans until there is nothing to do.
    fn settle(&mut self) -> anyhow::Result<()> {
        for _ in 0..PASSES {
            let begin = Instant::now();
            let (now, wall) = (ClusterTime::ZERO, WallTime::default());
            let made = plan(&self.state, &self.seen, now, wall, &mut self.ids);
            self.planned += begin.elapsed();
            if made.changes.is_empty() {
                // As a leader notes it: there is no entry to say it.
                self.seen.looked = made.looked.unwrap_or(self.seen.looked);
                return Ok(());
            }
            let entry = made.into_entry(now, wall);
            self.state.apply(self.state.applied() + 1, &entry);
        }
        anyhow::bail!("it does not settle")
    }

    fn create(&mut self, name: &str, replicas: u32, task: TaskSpec) -> anyhow::Result<()> {
        self.create_as(builders::service_spec(name, replicas, task))
    }

    fn create_as(&mut self, spec: ServiceSpec) -> anyhow::Result<()> {
        self.settle()?;
        self.planned = Duration::ZERO;
        let replicas = spec.mode.replicas().unwrap_or_default();
        let before = self.state.tasks().count();
        self.put(spec);
        self.settle()?;
        let placed = self.state.tasks().filter(|task| task.node.is_some());
        let placed = placed.count().saturating_sub(before);
        ensure!(
            placed >= replicas as usize,
            "{placed} of {replicas} are placed"
        );
        Ok(())
    }

    fn put(&mut self, spec: ServiceSpec) {
        let id = 1000 + self.state.services().count() as u128;
        let service = builders::service(id, spec);
        self.apply(vec![Change::PutService(Arc::new(service))]);
    }

    /// Reports all tasks as running.
    fn run_all(&mut self) -> anyhow::Result<()> {
        let status = TaskStatus::of(TaskState::Running, WallTime::default());
        let run = self.state.tasks().map(|task| Change::Observed {
            task: task.id,
            status: status.clone(),
        });
        let run: Vec<Change> = run.collect();
        self.apply(run);
        self.settle()
    }

    /// One service of one task more, among those that run.
    fn one_change(&mut self) -> anyhow::Result<Vec<Duration>> {
        self.run_all()?;
        let mut times = Vec::new();
        for number in 0..REPEATS {
            let name = format!("one-{number}");
            self.create(&name, 1, builders::task_spec())?;
            times.push(self.planned);
        }
        Ok(times)
    }
}
