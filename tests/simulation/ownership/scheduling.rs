//! Tasks with local volumes beside affinity rules and priorities.

use skep_harness::builders::MIB;

use super::*;
use crate::affinity::option;

fn reboot(bench: &mut Bench, node: u128) {
    for session in [SessionState::Silent, SessionState::Open] {
        bench.session(node, session);
        bench.converge_all();
    }
}

#[test]
fn a_reboot_gives_no_higher_priority_the_place_of_a_task_with_data() {
    let mut bench = database(1, 1, |it| it.task.reservations.memory = 900 * MIB);
    bench.other(1, |spec| {
        spec.task.reservations.memory = 900 * MIB;
        option("priority", "9")(spec);
        option("preempt", "lower")(spec);
    });
    let found = skep_manager::testing::why(&bench.state, &bench.others()[0], bench.state.time());
    assert!(
        found.nodes[0].by[1].starts_with("web.1 is not displaced"),
        "{found:?}"
    );
    bench.reports(&bench.only(), TaskState::Failed, Some(255));
    reboot(&mut bench, 1);
    assert_eq!((bench.places(), bench.other_places()), (vec![1], vec![0]));
}

#[test]
fn a_service_moves_to_its_follower_with_data() {
    let mut bench = database(3, 1, plain);
    bench.other(1, plain);
    bench.revise(option("affinity", "with=other"));
    bench.converge_all();
    assert_eq!(bench.other_places(), [1]);
    bench.reports(&bench.only(), TaskState::Failed, Some(255));
    reboot(&mut bench, 1);
    assert_eq!((bench.places(), bench.other_places()), (vec![1], vec![1]));
}

#[test]
fn a_service_avoids_the_volume_of_an_idle_job() {
    let mut bench = database(2, 1, option("affinity", "away=other"));
    bench.scale(0);
    bench.converge_all();
    bench.revise(|spec| {
        spec.mode = skep_proto::spec::Mode::ReplicatedJob {
            total: 1,
            max_concurrent: 1,
        };
        option("schedule", "@daily")(spec);
    });
    bench.other(1, plain);
    assert_eq!(bench.other_places(), [2]);
}
