//! Volume moves: which volumes move, where their tasks go, and which copy survives a fault.

use std::collections::BTreeMap;

use skep_harness::world::rng::Rng;
use skep_manager::plan::SessionState;
use skep_manager::testing::volume_move::{self, MoveRequest, Step};
use skep_manager::testing::why;
use skep_proto::ids::NodeId;
use skep_proto::node::Availability;
use skep_proto::option::ON_VOLUME_LOSS;
use skep_proto::spec::{MountSource, RestartCondition, ServiceSpec};
use skep_proto::task::TaskState;
use skep_proto::time::ClusterTime;
use skep_proto::volume_move::{MovePhase, VolumeMove};

use crate::fixture::{Bench, WEB, only_on, plain, running};
use crate::stateful::with_volume;

mod failing_service;

fn lists(bench: &mut Bench, node: u128, names: &[&str]) {
    bench.edit_node(node, |it| {
        it.description.volumes = names.iter().map(|it| (*it).to_owned()).collect()
    });
}

/// Three nodes, and a task on the first with the volume `rows`.
fn database(how: impl FnOnce(&mut ServiceSpec)) -> Bench {
    let mut bench = running(3, 1, |spec| {
        with_volume(spec, "rows");
        how(spec);
    });
    lists(&mut bench, 1, &["rows"]);
    bench
}

fn now(bench: &Bench) -> ClusterTime {
    ClusterTime::from_millis(bench.now)
}

fn start(bench: &mut Bench, from: u128, to: u128) -> Result<VolumeMove, String> {
    request(bench, "rows", from, Some(to))
}

fn request(
    bench: &mut Bench,
    name: &str,
    from: u128,
    to: Option<u128>,
) -> Result<VolumeMove, String> {
    let (id, shared) = (bench.state.applied(), ["nfs".to_owned()]);
    let request = MoveRequest {
        id,
        name,
        from: &bench.node(from),
        to: to.map(NodeId::new),
        shared: &shared,
    };
    let record = volume_move::prepare(&bench.state, request, now(bench))?;
    bench.put(volume_move::start(&bench.state, record.clone()).unwrap());
    Ok(record)
}

fn newest(bench: &Bench) -> VolumeMove {
    volume_move::all(&bench.state).last().unwrap().clone()
}

fn enter(bench: &mut Bench, phase: MovePhase) {
    bench.put(volume_move::enter(&bench.state, &newest(bench), phase, now(bench)).unwrap());
}

/// The copies of `rows`: how many writes each has, and whether tasks may use it.
type Copies = BTreeMap<u128, (u64, bool)>;

/// Runs the leader's next step. A leader that `dies` does so after the nodes have acted.
fn lead(bench: &mut Bench, copies: &mut Copies, dies: bool) {
    let (record, source) = (newest(bench), copies[&1].0);
    let phase = match volume_move::next(&bench.state, &record) {
        Step::Copy => {
            copies.insert(2, (source, false));
            MovePhase::Stopping
        }
        Step::Finish => {
            copies.extend([(1, (source, false)), (2, (source, false))]);
            MovePhase::Switching
        }
        Step::Install => {
            copies.get_mut(&2).unwrap().1 = true;
            return lists(bench, 2, &["rows"]);
        }
        Step::Discard => {
            copies.remove(&2);
            return;
        }
        Step::Reopen => {
            copies.get_mut(&1).unwrap().1 = true;
            MovePhase::Failed
        }
        Step::Enter(phase) => phase,
        Step::Abort(reason) => {
            return bench
                .put(volume_move::abort(&bench.state, &record, &reason, now(bench)).unwrap());
        }
        Step::Wait | Step::Retire | Step::CleanUp => return,
    };
    if !dies {
        enter(bench, phase);
    }
}

/// Returns the last phase of a move from node 1 to node 2 under random faults.
fn under_faults(seed: u64) -> MovePhase {
    let mut rng = Rng::new(seed);
    let (sticky, read_only) = (rng.below(2) == 0, rng.below(4) == 0);
    let mut bench = database(|spec| {
        let mount = &mut spec.task.container.mounts[0];
        mount.read_only = read_only;
        if let MountSource::Volume(volume) = &mut mount.source {
            volume.sticky = sticky;
        }
    });
    let (mut copies, mut writes, mut down) = (Copies::from([(1, (0, true))]), 0, None);
    start(&mut bench, 1, 2).unwrap();
    for round in 0..120 {
        bench.now += 500;
        let faults = round < 60 && newest(&bench).phase.is_active();
        match down {
            None if faults && rng.below(10) == 0 => down = Some(1 + u128::from(rng.below(2))),
            Some(node) if round >= 60 || rng.below(8) == 0 => {
                bench.session(node, SessionState::Open);
                down = None;
            }
            _ => {}
        }
        down.into_iter()
            .for_each(|node| bench.session(node, SessionState::Silent));
        bench.settle();
        // A node that is down is only cut off: its task goes on writing.
        for task in bench.tasks(|it| it.node.is_some() && !it.status.state.ended()) {
            let node = task.node.unwrap().bits();
            if task.status.state == TaskState::Running {
                assert_eq!(copies.get(&node), Some(&(writes, true)), "seed {seed}");
                writes += 1;
                copies.insert(node, (writes, true));
            }
            let wanted = task.desired.min(TaskState::Shutdown);
            if down != Some(node) && task.status.state < wanted && rng.below(2) == 0 {
                bench.see(&task, wanted);
            }
        }
        if rng.below(2) == 0 {
            lead(&mut bench, &mut copies, faults && rng.below(3) == 0);
        }
    }
    let phase = newest(&bench).phase;
    let usable: Vec<u128> = copies
        .iter()
        .filter(|(_, it)| it.1)
        .map(|(node, _)| *node)
        .collect();
    assert_eq!(
        usable,
        [if phase == MovePhase::Done { 2 } else { 1 }],
        "seed {seed}"
    );
    assert_eq!(
        (bench.places(), bench.running(1)),
        (usable, 1),
        "seed {seed}"
    );
    phase
}

#[test]
fn a_fault_at_any_step_leaves_one_complete_copy_with_its_task() {
    let ends: Vec<MovePhase> = (0..80).map(under_faults).collect();
    assert!(ends.iter().all(|it| !it.is_active()));
    assert!(ends.contains(&MovePhase::Done) && ends.contains(&MovePhase::Failed));
}

#[test]
fn a_move_is_refused_if_the_task_could_not_follow() {
    for (how, reason) in [
        (
            (|bench| bench.set(2, Availability::Drain)) as fn(&mut Bench),
            "paused or drained",
        ),
        (
            |bench| lists(bench, 2, &["rows"]),
            "has a volume named rows",
        ),
        (
            |bench| bench.edit_node(2, |it| it.description.level = 5),
            "upgrade it",
        ),
        (|bench| lists(bench, 1, &[]), "does not have it"),
        (|bench| drop(start(bench, 1, 3)), "being moved already"),
    ] {
        let mut bench = database(|_| {});
        how(&mut bench);
        let error = start(&mut bench, 1, 2).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
    let mut pinned = database(only_on("node.hostname!=node-2"));
    assert!(start(&mut pinned, 1, 2).unwrap_err().contains("not met"));
    let mut once = database(|it| it.task.restart.condition = RestartCondition::None);
    assert!(
        start(&mut once, 1, 2)
            .unwrap_err()
            .contains("never restarted")
    );
}

#[test]
fn the_volumes_of_a_task_move_together_and_it_waits_for_their_node() {
    let mut bench = database(|spec| {
        with_volume(spec, "wal-{{.Task.Slot}}");
        with_volume(spec, "nfs");
    });
    lists(&mut bench, 1, &["nfs", "other", "rows", "wal-1"]);
    bench.inspects(1, |report| {
        (report.name, report.shared) = ("nfs".into(), true)
    });
    let record = start(&mut bench, 1, 2).unwrap();
    assert_eq!(record.volumes, ["rows", "wal-1"]);
    enter(&mut bench, MovePhase::Stopping);
    bench.converge();
    assert!(bench.wanted()[0].status.error.contains("is being moved"));
    lists(&mut bench, 2, &["nfs", "rows", "wal-1"]);
    enter(&mut bench, MovePhase::Done);
    bench.edit_node(2, |node| node.description.disk_fault = "it hangs".into());
    bench.converge();
    assert!(volume_move::starting(&bench.state, &newest(&bench), now(&bench)).is_err());
    assert_eq!(
        volume_move::expire(&bench.state, record.id, &record.volumes, now(&bench)),
        None
    );
    bench.edit_node(2, |node| node.description.disk_fault.clear());
    bench.converge();
    assert_eq!(bench.places(), [2]);
    bench.now += 60_000;
    assert_eq!(
        volume_move::starting(&bench.state, &newest(&bench), now(&bench)),
        Ok(0)
    );

    bench.scale(3);
    bench.converge();
    assert!(
        !bench.places().contains(&1),
        "no task starts on the old copy"
    );
}

/// Runs a move to its end. The tasks are not placed yet.
fn finish(bench: &mut Bench, name: &str, from: u128, to: u128) -> VolumeMove {
    bench.now += 1000;
    request(bench, name, from, Some(to)).unwrap();
    enter(bench, MovePhase::Stopping);
    bench.converge();
    lists(bench, to, &[name]);
    enter(bench, MovePhase::Done);
    bench.now += 1000;
    newest(bench)
}

/// The leader's clean-up of a move whose source has no retired copy.
fn clean_up(bench: &mut Bench, record: &VolumeMove) {
    bench.now += 90_000;
    if let Some(change) = volume_move::expire(&bench.state, record.id, &[], now(bench)) {
        bench.put(change);
    }
}

fn remove_old_copy(bench: &mut Bench, record: &VolumeMove) {
    lists(bench, record.from.bits(), &[]);
    clean_up(bench, record);
}

fn scale(bench: &mut Bench, replicas: u32) {
    bench.scale(replicas);
    bench.converge();
}

fn fail(bench: &mut Bench) {
    let record = newest(bench);
    bench.put(volume_move::abort(&bench.state, &record, "cancelled", now(bench)).unwrap());
    if newest(bench).phase == MovePhase::Aborting {
        enter(bench, MovePhase::Failed);
    }
    bench.now += 1000;
}

fn sticky(spec: &mut ServiceSpec) {
    if let MountSource::Volume(volume) = &mut spec.task.container.mounts[0].source {
        volume.sticky = true;
    }
}

/// Says what a task does whose volume is lost.
fn on_loss(value: &'static str) -> impl Fn(&mut ServiceSpec) {
    move |spec| {
        spec.labels
            .insert(ON_VOLUME_LOSS.label.into(), value.into());
    }
}

/// A task on the first node with a volume of this name, which is written as `template`.
fn templated(template: &str, name: &str) -> Bench {
    let mut bench = database(|spec| {
        spec.task.restart.condition = RestartCondition::OnFailure;
        spec.task.container.mounts.clear();
        with_volume(spec, template);
    });
    lists(&mut bench, 1, &[name]);
    bench
}

/// Has the nodes reject the next tasks, until one has failed more often than the history is long. Returns the
/// nodes that were tried.
fn reject_many(bench: &mut Bench) -> Vec<u128> {
    let mut tried = Vec::new();
    for _ in 0..12 {
        bench.now += 45_000;
        bench.settle();
        tried.extend(bench.places());
        bench.see(&bench.only(), TaskState::Rejected);
        bench.settle();
    }
    tried.dedup();
    tried
}

#[test]
fn the_authoritative_copy_wins_over_earlier_moves() {
    for first_fails in [false, true] {
        let mut bench = database(|_| {});
        let from = if first_fails {
            start(&mut bench, 1, 2).unwrap();
            fail(&mut bench);
            1
        } else {
            finish(&mut bench, "rows", 1, 2);
            2
        };
        bench.converge();
        let second = finish(&mut bench, "rows", from, 3);
        bench.converge();
        remove_old_copy(&mut bench, &second);
        assert_eq!(volume_move::all(&bench.state).len(), 1);
        scale(&mut bench, 0);
        scale(&mut bench, 1);
        assert_eq!(bench.places(), [3]);
    }
}

#[test]
fn a_slot_whose_task_had_exited_follows_its_volume() {
    // The second replica makes the plain name a shared one.
    for (template, name) in [("b{{.Task.Slot}}", "b1"), ("rows", "rows")] {
        let mut bench = templated(template, name);
        scale(&mut bench, 2);
        let first = |bench: &Bench| {
            let wanted = bench.wanted().into_iter();
            wanted.min_by_key(|it| it.slot).unwrap()
        };
        bench.reports(&first(&bench), TaskState::Complete, Some(0));
        let record = finish(&mut bench, name, 1, 3);
        remove_old_copy(&mut bench, &record);
        bench.new_version();
        for _ in 0..5 {
            bench.now += 10_000;
            bench.converge();
        }
        assert_eq!(first(&bench).node, Some(NodeId::new(3)), "{template}");
        clean_up(&mut bench, &record);
        assert_eq!(volume_move::all(&bench.state), []);
    }
}

#[test]
fn a_node_that_rejects_the_task_keeps_it_if_it_has_the_data() {
    for stopped in [false, true] {
        let mut bench = database(|_| {});
        scale(&mut bench, u32::from(!stopped));
        let record = finish(&mut bench, "rows", 1, 3);
        remove_old_copy(&mut bench, &record);
        bench.scale(1);
        assert_eq!(reject_many(&mut bench), [3]);
        clean_up(&mut bench, &record);
        assert_eq!(reject_many(&mut bench), [3]);
    }
    let mut unmoved = database(|_| {});
    unmoved.reports(&unmoved.only(), TaskState::Failed, Some(1));
    assert_eq!(reject_many(&mut unmoved), [1]);

    // Here no task has run, so no node has data.
    let mut new = running(3, 0, |spec| with_volume(spec, "rows"));
    new.scale(1);
    assert!(reject_many(&mut new).starts_with(&[1, 2]));
}

#[test]
fn a_failed_move_does_not_override_a_drain_or_a_constraint() {
    let causes: [fn(&mut Bench); 2] = [
        |bench| bench.set(1, Availability::Drain),
        |bench| bench.change(only_on("node.hostname==node-3")),
    ];
    for (cause, stops) in causes.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut bench = database(on_loss("empty"));
        start(&mut bench, 1, 2).unwrap();
        if stops {
            enter(&mut bench, MovePhase::Stopping);
            bench.converge();
        }
        fail(&mut bench);
        cause(&mut bench);
        bench.converge();
        assert!(
            matches!(bench.places()[..], [2 | 3]),
            "{:?}",
            bench.places()
        );
    }
}

#[test]
fn a_task_that_a_failed_move_stopped_waits_for_the_source_and_says_so() {
    let mut bench = database(|_| {});
    bench.set(1, Availability::Pause);
    let record = start(&mut bench, 1, 2).unwrap();
    enter(&mut bench, MovePhase::Stopping);
    bench.converge();
    fail(&mut bench);
    clean_up(&mut bench, &record);
    bench.converge();
    let reason = "waiting for node-1, which has volume rows: paused or drained";
    assert_eq!(bench.only().status.error, reason);
    let explained = why(&bench.state, &bench.only(), now(&bench));
    assert_eq!(explained.reason, reason);
    assert!(explained.changes[0].contains("active node-1"));
    bench.set(1, Availability::Active);
    bench.converge();
    assert_eq!(bench.places(), [1]);
}

#[test]
fn an_abort_clears_the_target_while_the_source_is_down() {
    let mut bench = database(|_| {});
    start(&mut bench, 1, 2).unwrap();
    enter(&mut bench, MovePhase::Aborting);
    bench.session(1, SessionState::Silent);
    bench.settle();
    assert_eq!(
        volume_move::next(&bench.state, &newest(&bench)),
        Step::Discard
    );
}

#[test]
fn an_old_copy_keeps_tasks_off_its_own_node_only() {
    for (template, name, is_sticky) in [
        ("rows", "rows", false),
        ("rows", "rows", true),
        ("b{{.Task.Slot}}", "b1", false),
    ] {
        let mut bench = templated(template, name);
        bench.change(on_loss("empty"));
        scale(&mut bench, 0);
        finish(&mut bench, name, 1, 2);
        lists(&mut bench, 2, &[]);
        bench.set(2, Availability::Pause);
        if is_sticky {
            bench.change(sticky);
        }
        scale(&mut bench, 1);
        assert_eq!(bench.places(), [3], "{template}");
    }
}

#[test]
fn a_reopened_old_copy_replaces_a_removed_target() {
    for (is_sticky, removed) in [(true, true), (false, true), (true, false), (false, false)] {
        let mut bench = database(if is_sticky { sticky } else { plain });
        bench.change(on_loss("wait"));
        let record = finish(&mut bench, "rows", 1, 2);
        bench.session(2, SessionState::Silent);
        bench.converge();
        if removed {
            bench.remove_node(2);
            bench.converge();
            let error = &bench.only().status.error;
            assert!(error.contains("skep volume use rows"), "{error}");
        }
        let retired = ["rows".to_owned()];
        assert_eq!(
            volume_move::expire(&bench.state, record.id, &retired, now(&bench)),
            None
        );
        assert_eq!(bench.places(), [0]);
        clean_up(&mut bench, &record);
        bench.converge();
        // A target that is only down still has the current copy.
        assert_eq!(bench.places(), [u128::from(removed)]);
    }
}

#[test]
fn names_with_templates_move_unless_they_depend_on_the_node_or_the_task() {
    let name = format!("c-{WEB}");
    let mut bench = templated("c-{{.Service.ID}}", &name);
    let drained = volume_move::next_to_drain(&bench.state, &bench.node(1), &[]);
    assert_eq!(drained.as_ref(), Some(&name));
    finish(&mut bench, &name, 1, 3);
    bench.converge();
    assert_eq!(bench.places(), [3]);

    for (template, replicas) in [
        ("{{.Node.Hostname}}", 1),
        ("{{.Node.Hostname}}", 0),
        ("{{.Task.ID}}", 1),
    ] {
        let mut bench = templated(template, "node-1");
        let name = match template.contains("Task") {
            true => bench.only().id.to_string(),
            false => "node-1".to_owned(),
        };
        lists(&mut bench, 1, &[&name]);
        scale(&mut bench, replicas);
        let drained = volume_move::next_to_drain(&bench.state, &bench.node(1), &[]);
        assert_eq!(drained.as_ref(), Some(&name));
        let error = request(&mut bench, &name, 1, Some(2)).unwrap_err();
        assert!(error.contains("after its node or task"), "{error}");
    }
}

#[test]
fn a_drain_takes_the_volumes_of_stopped_services_to_a_node_that_suits_them() {
    for (template, name) in [("rows", "rows"), ("b{{.Task.Slot}}-x", "b12-x")] {
        let mut bench = templated(template, name);
        scale(&mut bench, 0);
        bench.change(only_on("node.hostname!=node-2"));
        lists(&mut bench, 1, &["a-stray", name]);
        let next = |bench: &Bench| volume_move::next_to_drain(&bench.state, &bench.node(1), &[]);
        assert_eq!(next(&bench).as_deref(), Some(name));
        let record = request(&mut bench, name, 1, None).unwrap();
        assert_eq!(record.to, NodeId::new(3));
        enter(&mut bench, MovePhase::Done);
        assert_eq!(next(&bench), None);
    }
    // The task runs with its own copy elsewhere.
    let mut bench = database(|_| {});
    lists(&mut bench, 2, &["rows"]);
    assert_eq!(
        volume_move::next_to_drain(&bench.state, &bench.node(2), &[]),
        None
    );
}

#[test]
fn a_move_succeeds_only_if_its_task_outlives_the_monitor_time() {
    for end in [
        None,
        Some((TaskState::Failed, 1)),
        Some((TaskState::Complete, 0)),
    ] {
        let mut bench = database(|it| it.update.monitor = std::time::Duration::from_secs(5));
        let record = finish(&mut bench, "rows", 1, 2);
        bench.converge();
        bench.now += 4999;
        assert_eq!(
            volume_move::starting(&bench.state, &record, now(&bench)),
            Ok(1)
        );
        if let Some((state, code)) = end {
            bench.reports(&bench.only(), state, Some(code));
        }
        bench.now += 1;
        bench.converge();
        let starting = volume_move::starting(&bench.state, &record, now(&bench));
        assert_eq!(starting.ok(), end.is_none().then_some(0), "{end:?}");
    }
}
