//! Copies that are lost, removed or outdated, and the user's decisions about them.

use skep_manager::plan::SessionState;
use skep_manager::state::VolumeOperation;
use skep_manager::testing::{VolumeRequest, volume_requests};
use skep_proto::ids::NodeId;
use skep_proto::task::TaskState;

use super::{database, policy};
use crate::fixture::plain;

#[test]
fn an_outdated_copy_is_set_aside_before_a_task_starts_and_used_only_on_request() {
    let mut bench = database(2, 1, policy("empty"));
    bench.lose(1);
    bench.lists(2, &["rows"]);
    bench.regain(1);
    bench.new_version();
    bench.converge();
    assert!(bench.places() == [2] && bench.has_event("outdated"));
    let mut chosen = bench.clone();
    chosen.choose(Some(1), "", false).unwrap();
    assert!(chosen.places() == [1] && chosen.may_start());

    bench.session(2, SessionState::Silent);
    bench.settle();
    bench.at(bench.now + 100_000);
    assert!(bench.places() == [1] && !bench.may_start());
    let node = NodeId::new(1);
    let Some(VolumeRequest::SetAside {
        name,
        number,
        new_name,
    }) = volume_requests(&bench.state).remove(&node)
    else {
        panic!("node 1 is not asked to rename its copy");
    };
    bench.lists(1, &[&new_name]);
    assert!(!bench.may_start());
    bench.operate(VolumeOperation::SetAside {
        name,
        node,
        number,
        renamed: true,
    });
    assert!(bench.may_start());
}

#[test]
fn a_task_that_never_started_elsewhere_returns_to_its_data() {
    let mut bench = database(2, 1, policy("empty"));
    bench.session(1, SessionState::Silent);
    bench.settle();
    bench.at(100_000);
    bench.reports(&bench.only(), TaskState::Rejected, None);
    bench.session(1, SessionState::Open);
    bench.converge();
    bench.now += 100_000;
    bench.converge();
    assert!(bench.places() == [1] && bench.may_start() && !bench.has_event("outdated"));
}

#[test]
fn after_its_node_is_removed_a_task_waits_for_a_decision() {
    let mut bench = database(3, 1, plain);
    bench.lose(1);
    bench.remove_node(1);
    bench.converge();
    bench.waits_with("skep volume use rows --empty");
    let mut restored = bench.clone();
    restored.lists(3, &["rows"]);
    restored.settle();
    restored.waits_with("skep volume use rows --node node-3");
    assert!(
        restored
            .choose(Some(2), "", false)
            .unwrap_err()
            .contains("does not have it")
    );
    restored.choose(Some(3), "web", false).unwrap();
    assert_eq!(restored.places(), [3]);
    let mut removed = bench.clone();
    removed.redeploy(1, plain);
    assert_eq!(
        removed.other_places(),
        [2],
        "the record ends with the last copy and its service"
    );
    bench.choose(None, "", true).unwrap();
    assert_eq!(bench.places(), [2]);
}

#[test]
fn removing_the_current_copy_never_promotes_another() {
    for (other, place) in [(&[][..], 1), (&["rows"], 0)] {
        let mut bench = database(2, 1, plain);
        bench.scale(0);
        bench.converge();
        bench.lists(2, other);
        bench.lists(1, &[]);
        bench.scale(1);
        bench.converge();
        assert_eq!(bench.places(), [place]);
    }
}

#[test]
fn a_task_waits_for_a_disk_that_is_missing_after_a_reboot() {
    let mut bench = database(2, 1, plain);
    bench.lists(1, &[]);
    bench.reports(&bench.only(), TaskState::Failed, None);
    bench.converge();
    bench.waits_with("volume rows is no longer on node-1");
    bench.lists(1, &["rows"]);
    bench.converge();
    assert_eq!(bench.places(), [1]);
}

#[test]
fn an_empty_volume_for_one_replica_is_never_that_of_another() {
    let mut bench = database(3, 2, policy("wait"));
    bench.lose(2);
    assert!(
        bench
            .choose(None, "", true)
            .unwrap_err()
            .contains("--service")
    );
    assert!(
        bench
            .choose(Some(1), "web.2", true)
            .unwrap_err()
            .contains("in use by web.1")
    );
    bench.choose(None, "web.2", true).unwrap();
    assert_eq!(bench.places(), [1, 3]);
}

#[test]
fn a_share_that_is_mounted_by_name_fails_over_to_a_node_that_has_it() {
    let mut bench = database(3, 1, plain);
    bench.lists(3, &["rows"]);
    [1, 3]
        .into_iter()
        .for_each(|node| bench.inspects(node, |it| it.shared = true));
    bench.lose(1);
    assert!(bench.places() == [3] && bench.may_start() && !bench.has_event("outdated"));
}
