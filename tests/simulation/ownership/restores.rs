//! Moves, and managers that were restored from a backup older than what the nodes have.

use std::sync::Arc;

use skep_harness::builders;
use skep_manager::state::{Change, CopyReport, Entry, VolumeOperation, VolumeUser};
use skep_manager::testing::volume_move::{self, MoveRequest, Step};
use skep_manager::testing::{VolumeRequest, volume_requests};
use skep_manager::testing::{inspect_request, own_copies};
use skep_proto::ids::NodeId;
use skep_proto::level::KNOWN;
use skep_proto::task::Slot;
use skep_proto::volume_move::MovePhase;

use super::database;
use super::policy;
use crate::fixture::{Bench, WEB, plain};
use crate::stateful::with_volume;

/// A log index between the backup and the restore.
const LOST_INDEX: u64 = 5000;

fn restore(bench: &mut Bench) {
    bench.state.apply(2 * LOST_INDEX, &Entry::default());
    bench.edit_cluster(|it| it.incarnation += 1);
    let requests = volume_requests(&bench.state);
    assert!(requests.len() == 3 && requests.values().all(|it| *it == VolumeRequest::InspectAll));
    assert!(!bench.may_start());
}

fn reports(bench: &mut Bench, node: u128, edit: impl FnOnce(&mut CopyReport)) {
    bench.inspects(node, edit);
    bench.operate(VolumeOperation::Reported(NodeId::new(node)));
    bench.converge();
}

fn used_at(index: u64) -> impl Fn(&mut CopyReport) {
    move |it| it.uses = vec![(VolumeUser::new("web", Slot::Replica(1)), index)]
}

fn missing(report: &mut CopyReport) {
    report.missing = true;
}

#[test]
fn the_copy_that_was_used_last_is_current_whichever_node_reports_first() {
    for order in [[1, 2, 3], [2, 3, 1], [3, 1, 2]] {
        for (last, restarted) in [(1, false), (2, true)] {
            let mut bench = database(3, 1, plain);
            let (task, backup) = (bench.only().id, bench.state.applied());
            restore(&mut bench);
            for node in order {
                match node {
                    1 => reports(&mut bench, 1, used_at(backup)),
                    _ if last == 1 => reports(&mut bench, node, missing),
                    _ => reports(
                        &mut bench,
                        node,
                        used_at(LOST_INDEX - u64::try_from(node).unwrap()),
                    ),
                }
            }
            assert!(bench.places() == [last] && bench.may_start(), "{order:?}");
            assert_eq!(bench.only().id != task, restarted);
        }
    }
}

#[test]
fn a_prune_keeps_a_volume_whose_service_mount_or_slot_is_newer_than_the_backup() {
    for (service, slot, volume) in [("late", 1, "new"), ("web", 1, "new"), ("web", 2, "rows")] {
        let mut bench = database(3, 1, plain);
        restore(&mut bench);
        reports(&mut bench, 2, |report| {
            report.name = volume.to_owned();
            report.uses = vec![(VolumeUser::new(service, Slot::Replica(slot)), LOST_INDEX)];
        });

        let copies = own_copies(&bench.state, NodeId::new(2));
        assert!(
            copies
                .iter()
                .any(|copy| copy.name == volume && copy.fallback),
            "{service}.{slot}: {copies:?}"
        );
    }
}

#[test]
fn a_prune_keeps_the_volume_of_a_service_that_was_created_again_after_the_backup() {
    let mut bench = database(3, 1, plain);
    bench.remove(WEB);
    bench.converge();
    bench.state.apply(2 * LOST_INDEX, &Entry::default());
    bench.edit_cluster(|cluster| cluster.incarnation += 1);
    reports(&mut bench, 1, used_at(LOST_INDEX));

    let copies = own_copies(&bench.state, NodeId::new(1));
    assert!(copies.iter().any(|copy| copy.fallback), "{copies:?}");
}

#[test]
fn a_restore_does_not_wait_for_the_former_id_of_a_machine_that_has_reported() {
    let mut bench = database(3, 1, plain);
    let backup = bench.state.applied();
    restore(&mut bench);
    let mut again = builders::up_node(4);
    again.address = bench.node(3).address;
    again.description = bench.node(3).description.clone();
    bench.put(Change::PutNode(Arc::new(again)));

    reports(&mut bench, 1, used_at(backup));
    reports(&mut bench, 2, missing);
    assert!(!bench.may_start());
    assert_eq!(
        volume_requests(&bench.state).get(&NodeId::new(4)),
        Some(&VolumeRequest::InspectAll)
    );
    reports(&mut bench, 4, missing);
    assert!(bench.may_start());
}

#[test]
fn a_node_is_told_that_its_copy_was_chosen_for_a_slot_without_a_task() {
    let mut bench = database(3, 1, plain);
    bench.scale(0);
    bench.converge();
    bench.lists(2, &["rows"]);
    bench.inspects(2, |_| {});
    bench.choose(Some(2), "", false).unwrap();

    let (node, names) = (NodeId::new(2), vec!["rows".to_owned()]);
    assert_eq!(
        volume_requests(&bench.state).get(&node),
        Some(&VolumeRequest::Inspect(names.clone()))
    );
    let [current] = inspect_request(&bench.state, node, names)
        .current
        .try_into()
        .unwrap();
    assert_eq!((&*current.service, current.slot), ("web", 1));

    // The machine leaves, and joins again as node 4.
    bench.lose(2);
    bench.remove_node(2);
    let mut again = builders::up_node(4);
    again.description.level = KNOWN;
    bench.put(Change::PutNode(Arc::new(again)));
    bench.lists(4, &["rows"]);
    bench.inspects(4, |report| {
        report.former_node = Some(node);
        used_at(current.index)(report);
    });
    bench.scale(1);
    bench.converge();
    assert_eq!(bench.places(), [4]);
}

#[test]
fn a_node_is_not_told_that_a_copy_is_current_while_it_waits_to_be_set_aside() {
    for (empty, slots) in [(false, 1), (true, 0)] {
        let mut bench = database(3, 1, plain);
        bench.scale(0);
        bench.converge();
        bench.lists(2, &["rows"]);
        bench.inspects(2, |_| {});

        bench.choose(Some(2), "", empty).unwrap();

        let request = inspect_request(&bench.state, NodeId::new(2), vec!["rows".to_owned()]);
        assert_eq!(request.current.len(), slots, "{empty}");
    }
}

#[test]
fn a_move_after_the_backup_is_followed_even_if_its_target_is_late() {
    let sources: [fn(&mut CopyReport); 2] = [|it| it.closed = true, missing];
    for source in sources {
        let mut bench = database(3, 1, plain);
        restore(&mut bench);
        reports(&mut bench, 1, source);
        reports(&mut bench, 3, missing);
        bench.operate(VolumeOperation::Resume);
        bench.converge();
        bench.waits_with("the current copy of volume rows is no longer on node-1");
        reports(&mut bench, 2, |it| it.moved_in = true);
        assert!(bench.places() == [2] && bench.may_start());
    }
}

fn start_move(bench: &mut Bench, id: u64, from: u128, to: u128) -> Result<(), String> {
    let request = MoveRequest {
        id,
        name: "rows",
        from: &bench.node(from),
        to: Some(NodeId::new(to)),
        shared: &[],
    };
    let record = volume_move::prepare(&bench.state, request, bench.state.time())?;
    bench.put(volume_move::start(&bench.state, record).unwrap());
    Ok(())
}

/// Returns whether the move could enter the phase.
fn enter(bench: &mut Bench, id: u64, phase: MovePhase) -> bool {
    let record = volume_move::find(&bench.state, id).unwrap();
    let Some(change) = volume_move::enter(&bench.state, record, phase, bench.state.time()) else {
        return false;
    };
    bench.put(change);
    bench.converge();
    true
}

fn finish_move(bench: &mut Bench, id: u64, to: u128) {
    assert!(enter(bench, id, MovePhase::Stopping) && enter(bench, id, MovePhase::Switching));
    bench.lists(to, &["rows"]);
    assert!(enter(bench, id, MovePhase::Done));
    assert_eq!(bench.places(), [to]);
}

#[test]
fn a_move_back_stops_no_task_until_the_old_copy_is_gone() {
    let mut bench = database(3, 1, plain);
    start_move(&mut bench, 1, 1, 2).unwrap();
    finish_move(&mut bench, 1, 2);

    let mut onward = bench.clone();
    start_move(&mut onward, 2, 2, 3).unwrap();
    finish_move(&mut onward, 2, 3);
    start_move(&mut onward, 3, 3, 1).unwrap();
    assert!(!enter(&mut onward, 3, MovePhase::Stopping));
    onward.lists(1, &[]);
    finish_move(&mut onward, 3, 1);

    start_move(&mut bench, 2, 2, 1).unwrap();
    let (state, now) = (&bench.state, bench.state.time());
    assert_eq!(
        volume_move::next(state, volume_move::find(state, 2).unwrap()),
        Step::Copy
    );
    assert_eq!(volume_move::expire(state, 1, &[], now), None);
    assert!(!enter(&mut bench, 2, MovePhase::Stopping));
    for is_taken in [false, true] {
        let mut failed = bench.clone();
        if is_taken {
            failed.lists(1, &[]);
        }
        assert!(enter(&mut failed, 2, MovePhase::Failed));
        assert_eq!(failed.places(), [2]);
        assert_eq!(failed.choose(Some(1), "", false).is_err(), is_taken);
    }
    bench.lists(1, &[]);
    finish_move(&mut bench, 2, 1);
    assert!(bench.may_start() && volume_move::find(&bench.state, 1).is_none());
}

#[test]
fn a_move_takes_the_record_along_and_outlives_the_service() {
    let mut bench = database(3, 1, plain);
    let now = bench.state.time();
    start_move(&mut bench, 1, 1, 3).unwrap();
    for phase in [MovePhase::Stopping, MovePhase::Switching, MovePhase::Done] {
        if phase == MovePhase::Done {
            assert_eq!(bench.places(), [0]);
            bench.lists(3, &["rows"]);
        }
        let record = volume_move::all(&bench.state)[0].clone();
        bench.put(volume_move::enter(&bench.state, &record, phase, now).unwrap());
        bench.converge();
    }
    assert_eq!(bench.places(), [3]);
    let mut lost = bench.clone();
    bench.redeploy(1, plain);
    assert_eq!(bench.other_places(), [3]);

    lost.lose(3);
    lost.remove_node(3);
    lost.converge();
    lost.waits_with("to use the outdated copy on node-1");
    // The user deletes the move's marker on the source.
    lost.put(volume_move::expire(&lost.state, 1, &[], now).unwrap());
    lost.converge();
    assert!(lost.places() == [1] && lost.may_start());
}

#[test]
fn a_copy_that_became_outdated_after_the_backup_is_not_used() {
    let mut bench = database(3, 1, plain);
    let backup = bench.state.applied();
    restore(&mut bench);
    reports(&mut bench, 1, |it| {
        used_at(backup)(it);
        it.outdated_at = Some(LOST_INDEX);
    });
    reports(&mut bench, 3, missing);
    bench.operate(VolumeOperation::Resume);
    bench.converge();
    bench.waits_with("to use the outdated copy on node-1: skep volume use rows --node node-1");
    let mut chosen = bench.clone();
    chosen.choose(Some(1), "", false).unwrap();
    assert!(chosen.places() == [1] && chosen.may_start());
    reports(&mut bench, 2, used_at(LOST_INDEX - 1));
    assert!(bench.places() == [2] && bench.may_start());
}

#[test]
fn a_machine_that_joins_again_keeps_its_copy_and_a_clone_does_not() {
    for (host, is_down, takes_over) in [
        ("node-1", true, true),
        ("node-2", true, false),
        ("node-1", false, false),
    ] {
        let mut bench = database(3, 1, plain);
        if is_down {
            bench.lose(1);
        }
        bench.edit_node(2, |it| it.description.hostname = host.to_owned());
        bench.lists(2, &["rows"]);
        bench.inspects(2, |it| it.former_node = Some(NodeId::new(1)));
        bench.converge();
        assert_eq!(bench.places() == [2], takes_over, "{host} {is_down}");
    }
}

#[test]
fn a_removed_machine_brings_its_copy_back_if_that_has_seen_the_last_start() {
    for (is_old_clone, places) in [(false, [2]), (true, [0])] {
        let mut bench = database(3, 1, plain);
        let started_at = if is_old_clone {
            1
        } else {
            bench.state.applied()
        };
        bench.lose(1);
        bench.remove_node(1);
        bench.converge();

        bench.lists(2, &["rows"]);
        bench.inspects(2, |report| {
            report.former_node = Some(NodeId::new(1));
            used_at(started_at)(report);
        });
        bench.converge();
        assert_eq!(bench.places(), places, "{is_old_clone}");
        assert_eq!(bench.has_event("outdated"), is_old_clone);
    }
}

#[test]
fn a_copy_that_is_behind_for_one_of_its_users_is_not_brought_back() {
    let mut bench = database(3, 1, plain);
    let cloned_at = bench.state.applied();
    bench.other(1, |spec| with_volume(spec, "rows"));
    bench.converge_all();
    bench.lose(1);
    bench.remove_node(1);

    bench.lists(2, &["rows"]);
    bench.inspects(2, |report| {
        report.former_node = Some(NodeId::new(1));
        used_at(cloned_at)(report);
        report.uses.push((
            skep_manager::state::VolumeUser::new("other", Slot::Replica(1)),
            1,
        ));
    });
    bench.converge();
    assert!(bench.places() == [0] && bench.has_event("outdated"));
}

#[test]
fn a_task_that_may_start_empty_first_waits_for_the_report_of_a_machine_that_joins_again() {
    let mut bench = database(1, 1, policy("empty"));
    let started_at = bench.state.applied();
    bench.lose(1);
    bench.remove_node(1);
    bench.join(skep_harness::builders::up_node(2));
    bench.lists(2, &["rows"]);
    bench.converge();
    assert_eq!(bench.places(), [0]);

    bench.inspects(2, |report| {
        report.former_node = Some(NodeId::new(1));
        used_at(started_at)(report);
    });
    bench.converge();
    assert!(bench.places() == [2] && bench.may_start());
}

#[test]
fn advice_names_the_newest_outdated_copy_after_its_machine_has_joined_again() {
    // The data goes from node 1 to 2 to 3.
    let mut bench = database(3, 1, policy("empty"));
    let mut started_at = Vec::new();
    for node in [1, 2] {
        started_at.push(bench.state.applied());
        bench.lose(node);
        bench.lists(node + 1, &["rows"]);
        bench.inspects(node + 1, |_| {});
        assert_eq!(bench.places(), [node + 1]);
    }
    bench.change(policy("wait"));
    bench.lose(3);

    let rejoin = |bench: &mut Bench, former: u8, number: u8| {
        bench.remove_node(former.into());
        bench.join(skep_harness::builders::up_node(number));
        bench.lists(number.into(), &["rows"]);
        bench.inspects(number.into(), |report| {
            report.former_node = Some(NodeId::new(former.into()));
            used_at(started_at[usize::from(former) - 1])(report);
        });
        bench.converge();
    };
    for (former, number) in [(2, 5), (1, 4)] {
        rejoin(&mut bench, former, number);
        bench.waits_with("to use the outdated copy on node-5");
        assert_eq!(bench.only().status.error.matches("to use the").count(), 1);
    }
}

#[test]
fn a_move_may_go_to_a_node_whose_copy_a_failover_has_outdated() {
    let mut bench = database(2, 1, policy("empty"));
    bench.lose(1);
    bench.lists(2, &["rows"]);
    bench.regain(1);
    assert!(bench.places() == [2] && bench.has_event("outdated"));

    start_move(&mut bench, 1, 2, 1).unwrap();
    assert!(!enter(&mut bench, 1, MovePhase::Stopping));
    bench.lists(1, &[]);
    finish_move(&mut bench, 1, 1);
}

#[test]
fn records_that_start_after_a_restore_are_corrected_too() {
    let mut bench = Bench::without_records((1..=3).map(skep_harness::builders::up_node).collect());
    bench.edit_cluster(|it| it.incarnation = 2);
    bench.operate(VolumeOperation::Enable(None));
    let requests = volume_requests(&bench.state);
    assert!(requests.len() == 3 && requests.values().all(|it| *it == VolumeRequest::InspectAll));
}
