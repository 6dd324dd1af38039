//! Partial failures that last: cuts between two hosts, a firewalled leader and a hung disk.

use skep_harness::world::partial::{KINDS, outlast};
use skep_manager::plan::SessionState;
use skep_proto::host_problem::HostProblem;
use skep_proto::spec::Mode;
use skep_proto::task::TaskState;
use skep_proto::view::EndpointState;

use crate::fixture::{Bench, plain, running, two};
use crate::seeds::Seeds;
use crate::stateful::with_volume;

/// Seeds in the quick tier.
pub const SEEDS: u64 = 1;
/// Seeds in both tiers.
pub const ALL_SEEDS: u64 = 6;

#[test]
fn the_cluster_works_through_each_lasting_partial_failure() {
    check_partial_failures(&Seeds::first(SEEDS));
    for kind in KINDS {
        let caught = (1..=ALL_SEEDS).any(|seed| outlast(seed, kind, true).is_err());
        assert!(caught, "a cluster that ignores {kind:?} passes too");
    }
}

pub fn check_partial_failures(seeds: &Seeds) {
    for kind in KINDS {
        for seed in seeds.iter() {
            assert_eq!(outlast(seed, kind, false), Ok(()), "{kind:?}, seed {seed}");
        }
    }
}

fn disk_fault(bench: &mut Bench, node: u128, fault: &str) {
    bench.edit_node(node, |it| it.description.disk_fault = fault.to_owned());
    bench.settle();
}

#[test]
fn a_disk_fault_moves_new_tasks_at_once_and_running_ones_when_the_node_is_down() {
    let mut bench = running(2, 2, plain);
    bench.scale(4);
    bench.settle();
    assert_eq!(bench.places(), [1, 1, 2, 2]);
    disk_fault(&mut bench, 1, "it hangs");
    assert_eq!(bench.places(), [1, 2, 2, 2]);
    bench.scale(5);
    bench.settle();
    assert_eq!(bench.places(), [1, 2, 2, 2, 2]);
    bench.session(1, SessionState::DiskFault);
    bench.settle();
    assert_eq!(bench.places(), [2; 5]);
    assert!(bench.node(1).status.message.contains("disk"));
}

#[test]
fn a_global_task_waits_for_the_disk_of_its_node() {
    let mut bench = two();
    bench.create_as(Mode::Global, skep_harness::builders::task_spec());
    bench.settle();
    let before = bench.wanted();
    disk_fault(&mut bench, 1, "it hangs");
    assert_eq!(bench.wanted(), before);
}

#[test]
fn a_short_disk_fault_does_not_part_a_task_from_its_volume() {
    let mut bench = running(2, 1, |spec| with_volume(spec, "rows"));
    bench.edit_node(1, |it| it.description.volumes = vec!["rows".to_owned()]);
    bench.see(&bench.only(), TaskState::Failed);
    disk_fault(&mut bench, 1, "it hangs");
    assert!(bench.only().status.error.contains("disk fault"));
    disk_fault(&mut bench, 1, "");
    assert_eq!(bench.places(), [1]);
    disk_fault(&mut bench, 1, "it hangs again");
    assert_eq!(bench.places(), [1]);
}

#[test]
fn a_task_on_a_hung_disk_serves_until_its_replacement_runs() {
    let mut bench = running(2, 1, crate::fixture::attached);
    let old = bench.only();
    bench.now = 10_000;
    disk_fault(&mut bench, 1, "it hangs");
    bench.session(1, SessionState::DiskFault);
    bench.settle();
    let endpoint = |bench: &Bench| bench.state.endpoint(&bench.task(&old));
    assert_eq!(bench.places(), [2]);
    assert_eq!(endpoint(&bench), Some(EndpointState::Live));
    bench.see(&bench.only(), TaskState::Running);
    assert_eq!(endpoint(&bench), None);
}

#[test]
fn a_node_that_cannot_run_containers_gets_no_task_and_one_behind_a_firewall_does() {
    for (problem, places) in [
        (HostProblem::Containers, [2, 2]),
        (HostProblem::Firewall, [1, 2]),
    ] {
        let mut bench = crate::fixture::two();
        bench.edit_node(1, |it| {
            it.description
                .labels
                .insert(problem.label().into(), "found".into());
        });
        bench.create(2, skep_harness::builders::task_spec());
        bench.settle();
        assert_eq!(bench.places(), places, "{problem}");
    }
}
