//! Varied logs from simulated worlds, for the fixture of a release.

use std::cmp::Reverse;
use std::sync::Arc;

use skep_manager::state::{
    Change, CopyReport, Entry, RouteOperation, State, VolumeOperation, VolumeUser,
};
use skep_proto::cluster::Cluster;
use skep_proto::file::Content;
use skep_proto::ids::NodeId;
use skep_proto::node::Node;
use skep_proto::option::VolumeLoss;
use skep_proto::task::Slot;

use super::manager::Payload;
use super::rng::Rng;
use super::{MACHINES, World, maintenance, pauses, stacks, volumes};

/// Entries with their log indexes.
pub type Log = Vec<(u64, Entry)>;

/// Runs each kind of world with `seed`, and returns the committed logs by name.
///
/// # Panics
/// If a world breaks an invariant.
pub fn committed(seed: u64) -> Vec<(&'static str, Log)> {
    let mut stops = World::with_stops(seed, false);
    stops.run_with_stops().expect("the invariants hold");

    let with_volumes = run(World::with_volumes(seed));
    let with_schedules = run(World::with_scheduling(seed, None));
    let mut with_pauses = World::new(seed, None);
    pauses::run(&mut with_pauses).expect("the invariants hold");
    let with_backups = run(World::with_backups(seed, None));
    let with_stacks = stacks::run(seed, true).expect("the invariants hold");
    let with_turns = maintenance::run(seed, None).expect("the invariants hold");
    vec![
        ("stacks", with_stacks.entries()),
        ("disturbed-stacks", disturb(with_stacks.entries(), seed)),
        ("maintenance", with_turns.entries()),
        ("disturbed-maintenance", disturb(with_turns.entries(), seed)),
        ("disturbed-backups", disturb(with_backups.clone(), seed)),
        ("backups", with_backups),
        ("encryption", run(World::with_encryption(seed, None))),
        ("identities", run(World::with_identities(seed, None))),
        ("pauses", with_pauses.entries()),
        ("basic", run(World::new(seed, None))),
        ("files", run(World::with_files(seed, None))),
        ("routes", run(World::with_routes(seed, None))),
        ("disturbed-stops", disturb(stops.entries(), seed)),
        ("disturbed-volumes", disturb(with_volumes.clone(), seed)),
        ("disturbed-schedules", disturb(with_schedules.clone(), seed)),
        ("stops", stops.entries()),
        ("volumes", with_volumes),
        ("schedules", with_schedules),
    ]
}

/// Returns logs with many changes to the records of volumes, by name. Most worlds have few.
///
/// # Panics
/// If a world breaks an invariant.
pub fn with_busy_volumes() -> Vec<(String, Log)> {
    let mut logs: Vec<(u64, Log)> = (100..160)
        .map(|seed| (seed, run(World::with_volumes(seed))))
        .collect();
    logs.sort_by_key(|(_, log)| {
        Reverse(
            log.iter()
                .flat_map(|(_, entry)| &entry.changes)
                .filter(|change| matches!(change, Change::Volume(_)))
                .count(),
        )
    });

    let mut named = Vec::new();
    for (seed, log) in logs.into_iter().take(6) {
        named.push((
            format!("disturbed-volumes-{seed}"),
            disturb(log.clone(), seed),
        ));
        named.push((format!("volumes-{seed}"), log));
    }
    named
}

fn run(mut world: World) -> Log {
    world.simulate().expect("the invariants hold");
    world.entries()
}

impl World {
    fn entries(&self) -> Log {
        let mut entries = Log::new();
        for (index, record) in (1..).zip(&self.log) {
            if let Payload::Entry(entry) = &record.what {
                entries.push((index, Entry::clone(entry)));
            }
        }
        entries
    }
}

/// Adds what the simulation lacks to the second half of a log: restores, machines that join again, and copies that vanish.
///
/// Versions are log indexes, so the additions go into existing entries. Some later changes then conflict and are
/// rejected, which is also a rule of `apply`.
fn disturb(mut log: Log, seed: u64) -> Log {
    let mut rng = Rng::new(seed);
    let mut state = State::default();
    let half = log.len() / 2;

    for (position, (index, entry)) in log.iter_mut().enumerate() {
        if position >= half && !entry.atomic && rng.in_thousand(400) {
            entry.changes.extend(draw_change(&state, &mut rng));
            entry.changes.push(draw_operation(&state, &mut rng));
        }
        state.apply(*index, entry);
    }
    log
}

fn draw_change(state: &State, rng: &mut Rng) -> Option<Change> {
    let mut node = Node::clone(state.node(draw_node(rng))?);
    match rng.below(30) {
        0 => Some(Change::DeleteNode {
            node: node.id,
            version: node.version,
        }),
        1..=3 => {
            let mut cluster = Cluster::clone(state.cluster()?);
            cluster.incarnation += 1;
            Some(Change::PutCluster(Arc::new(cluster)))
        }
        4..=6 => {
            let other = state.node(draw_node(rng))?;
            node.description.hostname = other.description.hostname.clone();
            Some(Change::PutNode(Arc::new(node)))
        }
        7..=12 => {
            node.description.volumes = vec![draw_name(rng)];
            Some(Change::PutNode(Arc::new(node)))
        }
        _ => None,
    }
}

fn draw_operation(state: &State, rng: &mut Rng) -> Change {
    let node = draw_node(rng);
    let operation = match rng.below(16) {
        0 => VolumeOperation::Resume,
        1 => VolumeOperation::Reported(node),
        2 => VolumeOperation::SetOnLoss(rng.in_thousand(500).then_some(VolumeLoss::Empty)),
        3 => return RouteOperation::PutKey("ca".into(), 0, Content::new(vec![1, 2, 3])).into(),
        4 => return RouteOperation::DeleteCertificate("a.test".into(), rng.below(2)).into(),
        5..=7 => VolumeOperation::Use {
            name: draw_name(rng),
            node,
            users: vec![draw_user(rng)],
            empty: rng.in_thousand(400),
        },
        _ => VolumeOperation::Report {
            node,
            asked: state.meta().time,
            copies: (0..3).map(|_| draw_report(state, rng)).collect(),
        },
    };
    operation.into()
}

fn draw_report(state: &State, rng: &mut Rng) -> CopyReport {
    CopyReport {
        name: draw_name(rng),
        missing: rng.in_thousand(150),
        shared: rng.in_thousand(80),
        plugin: rng.in_thousand(50).then(|| "plugin".to_owned()),
        local_directory: rng.in_thousand(100),
        empty: rng.in_thousand(200),
        closed: rng.in_thousand(80),
        moved_in: rng.in_thousand(150),
        uses: vec![(draw_user(rng), rng.below(state.applied()))],
        outdated_at: rng.in_thousand(250).then(|| rng.below(state.applied())),
        former_node: rng.in_thousand(300).then(|| draw_node(rng)),
    }
}

fn draw_node(rng: &mut Rng) -> NodeId {
    NodeId::new(u128::from(1 + rng.below(u64::from(MACHINES))))
}

fn draw_name(rng: &mut Rng) -> String {
    let names = ["rows", "labelled", "own-1", "own-2", volumes::DISPOSABLE];
    names[rng.index(names.len())].to_owned()
}

fn draw_user(rng: &mut Rng) -> VolumeUser {
    let slot = Slot::Replica(if rng.in_thousand(700) { 1 } else { 2 });
    VolumeUser::new(&format!("s{}", rng.below(4)), slot)
}
