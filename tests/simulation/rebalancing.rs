//! Rebalancing: which tasks move, at what pace, and when it stops.

use std::time::Duration;

use skep_harness::builders;
use skep_harness::world::rng::Rng;
use skep_manager::plan::SessionState;
use skep_manager::plan::rebalance::{self, RebalanceScope};
use skep_manager::state::Change;
use skep_manager::testing::Arrivals;
use skep_proto::constraint::Key;
use skep_proto::ids::NodeId;
use skep_proto::service::Service;
use skep_proto::spec::{PublishMode, ServiceSpec};
use skep_proto::task::TaskState;
use skep_proto::time::ClusterTime;

use crate::fixture::{Bench, plain, published, running};
use crate::stateful::with_volume;

/// All tasks run on the first `used` nodes, and the others have joined since.
fn crowded(used: u8, nodes: u8, replicas: u32, how: impl FnOnce(&mut ServiceSpec)) -> Bench {
    let mut bench = running(used, replicas, |spec| {
        spec.update.monitor = Duration::ZERO;
        how(spec);
    });
    (used + 1..=nodes).for_each(|number| bench.join(builders::up_node(number)));
    bench.settle();
    bench
}

/// Starts a rebalance and returns the number of its moves.
fn start(bench: &mut Bench, reach: RebalanceScope) -> usize {
    let state = bench.state.clone();
    let services: Vec<&Service> = state.services().map(AsRef::as_ref).collect();
    let moves = rebalance::moves(&state, &services, reach);
    let count = moves.values().map(Vec::len).sum();
    for (id, moves) in moves {
        let now = ClusterTime::from_millis(bench.now);
        bench.put(rebalance::start(state.service(id).unwrap(), moves, now));
    }
    count
}

fn counts(bench: &Bench) -> Vec<usize> {
    let on = |id| {
        bench
            .state
            .tasks_on(id)
            .filter(|it| it.desired == TaskState::Running)
            .count()
    };
    bench.state.nodes().map(|node| on(node.id)).collect()
}

#[test]
fn the_fewest_tasks_move_and_none_is_ever_missing() {
    for seed in 0..60 {
        let mut rng = Rng::new(seed);
        let (used, replicas) = (
            1 + u8::try_from(rng.below(3)).unwrap(),
            1 + u32::try_from(rng.below(14)).unwrap(),
        );
        let (nodes, parallelism) = (
            used + 1 + u8::try_from(rng.below(3)).unwrap(),
            u32::try_from(rng.below(3)).unwrap(),
        );
        let mut bench = crowded(used, nodes, replicas, |it| {
            it.update.parallelism = parallelism
        });
        let (share, mut extra) = (
            replicas as usize / usize::from(nodes),
            replicas as usize % usize::from(nodes),
        );
        let mut fewest = 0;
        for count in counts(&bench).into_iter().filter(|count| *count > share) {
            fewest += count - share - usize::from(extra > 0);
            extra = extra.saturating_sub(1);
        }
        assert_eq!(
            start(&mut bench, RebalanceScope::Services),
            fewest,
            "seed {seed}"
        );
        loop {
            bench.settle();
            assert!(bench.running(1) >= replicas as usize, "seed {seed}");
            assert!(
                parallelism == 0 || bench.wanted().len() <= (replicas + parallelism) as usize,
                "seed {seed}"
            );
            if !bench.step_workers() {
                break;
            }
        }
        let counts = counts(&bench);
        assert!(
            counts.iter().all(|it| (share..=share + 1).contains(it)),
            "seed {seed}: {counts:?}"
        );
        assert_eq!(
            (
                bench.service().rebalance.as_ref(),
                start(&mut bench, RebalanceScope::Nodes)
            ),
            (None, 0)
        );
    }
}

#[test]
fn preferences_constraints_and_capacity_limit_the_moves() {
    let zones: fn(&mut ServiceSpec) = |it| it.task.spread = vec![Key::Label("zone".into())];
    for (how, expected) in [
        (zones, [2, 2, 4]),
        (
            |it| it.task.constraints = vec!["node.hostname!=node-2".parse().unwrap()],
            [4, 0, 4],
        ),
        (|it| it.task.reservations.nano_cpus = 500_000_000, [4, 1, 3]),
    ] {
        let mut bench = crowded(1, 3, 8, how);
        bench.edit_node(2, |it| it.description.resources.nano_cpus = 900_000_000);
        bench.label(3, "zone", "b");
        start(&mut bench, RebalanceScope::Services);
        bench.converge();
        assert_eq!(counts(&bench), expected);
    }
}

#[test]
fn all_services_together_fill_an_empty_node_with_single_replicas() {
    let mut bench = running(2, 1, plain);
    for number in 0..5 {
        let spec = builders::service_spec(&format!("single-{number}"), 1, builders::task_spec());
        bench.put(Change::PutService(
            builders::service(300 + number, spec).into(),
        ));
    }
    let run_all = |bench: &mut Bench| {
        bench.settle();
        let tasks: Vec<_> = bench
            .state
            .tasks()
            .filter(|it| it.status.state < TaskState::Running)
            .cloned()
            .collect();
        tasks
            .iter()
            .for_each(|task| bench.see(task, TaskState::Running));
        bench.settle();
    };
    run_all(&mut bench);
    bench.join(builders::up_node(3));
    assert_eq!(
        (
            start(&mut bench, RebalanceScope::Services),
            start(&mut bench, RebalanceScope::Nodes)
        ),
        (0, 2)
    );
    run_all(&mut bench);
    assert_eq!(counts(&bench), [2, 2, 2]);
}

#[test]
fn the_update_delay_separates_the_batches() {
    let mut bench = crowded(1, 2, 4, |it| it.update.delay = Duration::from_secs(10));
    start(&mut bench, RebalanceScope::Services);
    bench.converge();
    assert_eq!(
        bench.at(9_999).wake_at,
        Some(ClusterTime::from_millis(10_000))
    );
    assert_eq!(counts(&bench), [3, 1]);
    bench.at(10_000);
    bench.converge();
    assert_eq!(counts(&bench), [2, 2]);
}

#[test]
fn a_failed_or_stuck_replacement_a_lost_target_or_an_update_stops_it() {
    let fails: fn(&mut Bench) = |bench| {
        let new = bench.tasks(|it| it.node == Some(NodeId::new(2))).remove(0);
        bench.reports(&new, TaskState::Rejected, None);
    };
    let updates: fn(&mut Bench) = |bench| bench.new_version();
    for (interrupt, stays) in [
        (fails, true),
        (|it| drop(it.at(601_000)), true),
        (|it| it.session(2, SessionState::Silent), true),
        (updates, false),
    ] {
        let mut bench = crowded(1, 2, 6, plain);
        let before = bench.wanted();
        start(&mut bench, RebalanceScope::Services);
        bench.at(1_000);
        interrupt(&mut bench);
        bench.at(bench.now + 1_000);
        bench.converge();
        assert!(bench.service().rebalance.is_none() && bench.service().moving.is_empty());
        assert_eq!((bench.wanted().len(), bench.wanted() == before), (6, stays));
    }
}

#[test]
fn a_moved_task_that_fails_within_the_monitor_time_stops_it() {
    let mut bench = crowded(1, 2, 4, |it| it.update.monitor = Duration::from_secs(5));
    start(&mut bench, RebalanceScope::Services);
    bench.converge();
    bench.at(2_000);
    assert_eq!(counts(&bench), [3, 1]);
    let moved = bench.tasks(|it| it.node == Some(NodeId::new(2))).remove(0);
    bench.reports(&moved, TaskState::Failed, Some(1));
    bench.at(6_000);
    assert!(bench.service().rebalance.is_none());
    assert!(counts(&bench)[0] >= 3);
}

#[test]
fn no_task_moves_to_a_node_whose_data_path_is_broken() {
    let mut bench = crowded(1, 2, 4, plain);
    bench.edit_node(2, |it| {
        it.description.network.unreachable = vec![NodeId::new(1)]
    });
    assert_eq!(start(&mut bench, RebalanceScope::Nodes), 0);
    let service = bench.service();
    let blocked =
        |bench: &Bench| rebalance::blocked(&bench.state, &[&service], RebalanceScope::Nodes);
    assert_eq!(blocked(&bench), [service.id]);
    bench.edit_node(2, |it| it.description.network.unreachable.clear());
    assert_eq!(blocked(&bench), []);
    assert_eq!(start(&mut bench, RebalanceScope::Nodes), 2);
}

#[test]
fn tasks_with_local_data_or_a_node_address_never_move() {
    let obstacle = |how: &dyn Fn(&mut ServiceSpec)| {
        rebalance::obstacle(&running(2, 1, how).service()).unwrap_or("none")
    };
    assert_eq!(obstacle(&published(PublishMode::Ingress)), "none");
    assert!(obstacle(&published(PublishMode::Host)).contains("addresses of their nodes"));
    assert!(obstacle(&|it| with_volume(it, "rows")).contains("volume"));
    assert!(obstacle(&|it| it.task.fenced = true).contains("fenced"));
}

#[test]
fn a_returning_node_triggers_one_rebalance_once_it_is_stable() {
    let (mut bench, mut arrivals) = (running(2, 1, plain), Arrivals::default());
    let (up, down) = (SessionState::Open, SessionState::Silent);
    // To a new leader both nodes are new. Then one flaps.
    let steps = [
        (0, up),
        (10, up),
        (20, down),
        (21, up),
        (29, down),
        (30, up),
        (39, up),
        (40, up),
        (99, up),
    ];
    let due = steps.into_iter().filter(|(second, session)| {
        bench.session(2, *session);
        bench.at(second * 1000);
        arrivals.is_due(
            &bench.state,
            Duration::from_secs(10),
            ClusterTime::from_millis(bench.now),
        )
    });
    assert_eq!(due.map(|it| it.0).collect::<Vec<_>>(), [10, 40]);
}
