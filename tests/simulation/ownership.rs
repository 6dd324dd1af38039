//! Volume ownership, one rule at a time. `volumes_keep_their_writes` in the main simulation combines them with all else.

mod directories;
mod kinds;
mod losses;
mod plugins;
mod restores;
mod scheduling;
mod writers;

use std::sync::Arc;
use std::time::Duration;

use skep_harness::builders;
use skep_manager::dispatch::assign::assign;
use skep_manager::plan::volumes::check_update;
use skep_manager::plan::{Author, SessionState, job_before, revised, waits_for};
use skep_manager::raft::Replicated;
use skep_manager::record::{decode_entry, encode_entry};
use skep_manager::state::{Change, CopyReport, Entry, State, VolumeOperation};
use skep_manager::testing::why;
use skep_manager::testing::{Choice, choose, volume_requests};
use skep_proto::ids::NodeId;
use skep_proto::node::Availability;
use skep_proto::option::{ON_VOLUME_LOSS, VolumeLoss};
use skep_proto::service::UpdateState;
use skep_proto::spec::{MountSource, PublishMode, ServiceSpec, UpdateOrder};
use skep_proto::task::{Slot, TaskState};
use skep_proto::time::ClusterTime;

use crate::fixture::{Bench, OTHER, WEB, only_on, plain, published, running};
use crate::stateful::with_volume;

impl Bench {
    /// Applies an operation as a manager does, from its stored form, and checks that a snapshot keeps the result.
    #[track_caller]
    pub(crate) fn operate(&mut self, operation: VolumeOperation) {
        let header = Entry {
            time: ClusterTime::from_millis(self.now),
            ..Entry::default()
        };
        let entry = header.with(vec![operation.into()]);
        let bytes = encode_entry(&entry);
        assert_eq!(decode_entry(&bytes).unwrap(), entry);
        assert_eq!(
            bytes[..2],
            [8, 2],
            "a manager that reads only version 1 would drop the change"
        );
        assert!(
            self.state
                .apply_encoded(self.state.applied() + 1, bytes.into())
                .unwrap()
                .is_fully_applied()
        );
        let mut snapshot = Vec::new();
        self.state.encode_snapshot(&mut snapshot).unwrap();
        assert_eq!(
            State::decode_snapshot(&mut snapshot.as_slice()).unwrap(),
            self.state
        );
    }

    fn lists(&mut self, node: u128, names: &[&str]) {
        self.edit_node(node, |it| {
            it.description.volumes = names.iter().map(|it| (*it).to_owned()).collect()
        });
    }

    pub(crate) fn inspects(&mut self, node: u128, edit: impl FnOnce(&mut CopyReport)) {
        let mut report = CopyReport {
            name: "rows".to_owned(),
            ..Default::default()
        };
        edit(&mut report);
        self.operate(VolumeOperation::Report {
            node: NodeId::new(node),
            asked: ClusterTime::from_millis(self.now),
            copies: vec![report],
        });
    }

    fn choose(&mut self, node: Option<u128>, service: &str, empty: bool) -> Result<(), String> {
        let choice = Choice {
            name: "rows".to_owned(),
            node: node.map(NodeId::new),
            service: service.to_owned(),
            empty,
        };
        self.operate(choose(&self.state, &choice)?);
        self.converge();
        Ok(())
    }

    fn lose(&mut self, node: u128) {
        self.session(node, SessionState::Silent);
        self.settle();
        self.now += 100_000;
        self.converge();
    }

    fn regain(&mut self, node: u128) {
        self.session(node, SessionState::Open);
        self.converge();
        self.now += 100_000;
        self.converge();
    }

    /// Removes the service, and creates it again under another id.
    fn redeploy(&mut self, replicas: u32, how: impl FnOnce(&mut ServiceSpec)) {
        self.remove(WEB);
        self.converge();
        assert!(self.state.service(WEB).is_none());
        self.other(replicas, |spec| {
            spec.name = "web".into();
            with_volume(spec, "rows");
            how(spec);
        });
    }

    /// The node of each slot of the second service; 0 for none.
    fn other_places(&self) -> Vec<u128> {
        let tasks = self
            .state
            .tasks_of(OTHER)
            .filter(|it| it.desired <= TaskState::Running);
        tasks.map(|it| it.node.map_or(0, NodeId::bits)).collect()
    }

    #[track_caller]
    fn waits_with(&self, words: &str) {
        let task = self.only();
        assert!(
            task.node.is_none() && task.status.error.contains(words),
            "{task:?}"
        );
        let explained = why(&self.state, &task, self.state.time());
        assert!(
            task.status.error.starts_with(&explained.reason) && !explained.changes.is_empty(),
            "{explained:?}"
        );
    }

    /// Whether the node of the only task is told to start it.
    fn may_start(&self) -> bool {
        let task = self.only();
        assign(&self.state, task.node.unwrap(), 1).tasks[&task.id].desired == TaskState::Running
    }

    fn has_event(&self, status: &str) -> bool {
        self.state
            .events_after((0, 0))
            .any(|it| it.attributes.get("status") == Some(status))
    }
}

fn policy(value: &'static str) -> impl Fn(&mut ServiceSpec) {
    move |spec| {
        drop(
            spec.labels
                .insert(ON_VOLUME_LOSS.label.into(), value.into()),
        )
    }
}

fn sticky(spec: &mut ServiceSpec) {
    if let MountSource::Volume(volume) = &mut spec.task.container.mounts[0].source {
        volume.sticky = true;
    }
}

/// Slot n runs on node n with the volume `rows`.
fn database(nodes: u8, replicas: u32, how: impl FnOnce(&mut ServiceSpec)) -> Bench {
    let mut bench = running(nodes, 0, |spec| {
        with_volume(spec, "rows");
        how(spec);
    });
    bench.operate(VolumeOperation::SetOnLoss(None));
    bench.scale(replicas);
    bench.converge();
    for node in 1..=u128::from(replicas) {
        bench.lists(node, &["rows"]);
        bench.inspects(node, |_| {});
    }
    bench
}

#[test]
fn the_first_setting_that_applies_decides_whether_a_task_waits() {
    type Edit = fn(&mut ServiceSpec);
    let lost_after: Edit = |it| it.lost_after = Some(Duration::from_secs(5));
    let reader: Edit = |it| it.task.container.mounts[0].read_only = true;
    let (wait, empty): (Edit, Edit) = (|it| policy("wait")(it), |it| policy("empty")(it));
    let cases: [(u32, &[Edit], Option<VolumeLoss>, bool); 10] = [
        (1, &[], None, true),
        (1, &[reader], None, true),
        (2, &[], None, true),
        (2, &[], Some(VolumeLoss::Wait), true),
        (1, &[], Some(VolumeLoss::Empty), false),
        (1, &[lost_after], None, true),
        (2, &[reader], None, false),
        (1, &[sticky, lost_after], Some(VolumeLoss::Empty), true),
        (1, &[sticky, empty], None, false),
        (2, &[wait, lost_after], Some(VolumeLoss::Empty), true),
    ];
    for (case, (replicas, edits, of_cluster, waits)) in cases.into_iter().enumerate() {
        for drained in [false, true] {
            let mut bench = database(3, replicas, |spec| edits.iter().for_each(|edit| edit(spec)));
            bench.operate(VolumeOperation::SetOnLoss(of_cluster));
            if drained {
                bench.set(1, Availability::Drain);
                bench.converge();
            } else {
                bench.lose(1);
            }
            assert_eq!(
                bench.places().contains(&0),
                waits,
                "case {case}, drained: {drained}"
            );
            assert_eq!(bench.has_event("current"), !waits, "case {case}");
        }
    }
}

#[test]
fn scaling_neither_weakens_a_wait_nor_gives_a_waiting_slot_other_data() {
    let mut bench = database(3, 1, plain);
    bench.scale(2);
    bench.converge();
    bench.lose(1);
    assert_eq!(bench.places(), [0, 2]);
    bench.scale(1);
    bench.converge();
    bench.waits_with("waiting for node-1, which has volume rows: it is down");
    bench.regain(1);
    assert_eq!(bench.places(), [1]);
}

#[test]
fn planned_changes_keep_a_task_with_its_data() {
    let changes: [fn(&mut Bench); 4] = [
        |bench| bench.new_version(),
        |bench| {
            bench.set(1, Availability::Pause);
            bench.new_version();
        },
        |bench| {
            bench.change(|spec| {
                spec.task.force += 1;
                spec.update.order = UpdateOrder::StartFirst;
            });
        },
        |bench| {
            bench.scale(0);
            bench.converge();
            bench.scale(1);
        },
    ];
    for (case, change) in changes.into_iter().enumerate() {
        for read_only in [false, true] {
            let mut bench = database(2, 1, |spec| {
                spec.task.container.mounts[0].read_only = read_only;
                published(PublishMode::Host)(spec);
            });
            bench.operate(VolumeOperation::SetOnLoss(Some(VolumeLoss::Empty)));
            bench.other(3, only_on("node.hostname==node-1"));
            let before = bench.only().id;
            change(&mut bench);
            bench.converge();
            let task = bench.only();
            assert_ne!(task.id, before, "case {case}");
            assert_eq!(
                (bench.places(), task.status.state),
                (vec![1], TaskState::Running),
                "case {case}"
            );
        }
    }
}

#[test]
fn an_update_that_the_node_with_the_data_cannot_run_is_refused_and_stops_nothing() {
    let changes: [fn(&mut ServiceSpec); 2] = [
        |spec| only_on("node.hostname==node-2")(spec),
        |spec| spec.task.reservations.memory = 2048 * builders::MIB,
    ];
    for change in changes {
        let mut bench = database(2, 1, |spec| {
            spec.task.reservations.memory = 600 * builders::MIB
        });
        let (old, task) = (bench.service(), bench.only().id);
        let check = |bench: &Bench, edit: &dyn Fn(&mut ServiceSpec)| {
            let mut spec = ServiceSpec::clone(&old.spec);
            edit(&mut spec);
            check_update(
                &bench.state,
                &old,
                &revised(&bench.state, &old, spec, Author::default()),
            )
        };
        assert_eq!(
            check(&bench, &|it| it.task.reservations.memory =
                900 * builders::MIB),
            Ok(())
        );
        let refusal = check(&bench, &change).unwrap_err();
        assert!(
            refusal.contains("node-1, which has its volume rows")
                && refusal.contains("volume move"),
            "{refusal}"
        );
        // An automatic rollback asks nobody.
        bench.change(change);
        bench.converge();
        assert_eq!(
            (bench.only().id, bench.update().state),
            (task, UpdateState::Paused)
        );
    }
}

#[test]
fn a_service_that_is_created_again_finds_its_copies() {
    let mut bench = database(3, 2, |spec| spec.task.max_per_node = Some(1));
    bench.join(builders::up_node(0));
    bench.redeploy(2, plain);
    assert_eq!(bench.other_places(), [1, 2]);
    for (constraint, place) in [("node.labels.disk==ssd", 0), ("node.hostname==node-2", 2)] {
        let mut bench = database(2, 1, plain);
        bench.operate(VolumeOperation::SetOnLoss(None));
        bench.label(2, "disk", "ssd");
        bench.redeploy(1, only_on(constraint));
        assert_eq!(bench.other_places(), [place], "{constraint}");
    }
}

#[test]
fn a_new_service_and_a_pre_update_job_follow_the_current_copy() {
    let mut bench = database(2, 1, plain);
    bench.lists(2, &["rows"]);
    bench.other(1, |spec| with_volume(spec, "rows"));
    assert_eq!(bench.other_places(), [1]);

    let mut bench = database(2, 1, plain);
    bench.set(1, Availability::Pause);
    let old = bench.service();
    let mut spec = ServiceSpec::clone(&old.spec);
    spec.task.force += 1;
    let job = job_before(&spec, spec.task.container.image.clone(), Vec::new());
    let job = builders::service(OTHER.bits(), job);
    let new = waits_for(revised(&bench.state, &old, spec, Author::default()), &job).unwrap();
    bench.put(Change::PutService(Arc::new(job)));
    bench.put(Change::PutService(Arc::new(new)));
    bench.settle();
    assert_eq!(bench.other_places(), [1]);
}

#[test]
fn of_several_unknown_copies_the_user_chooses_unless_only_one_has_content() {
    for is_empty in [true, false] {
        let mut bench = database(3, 0, plain);
        for node in [2, 3] {
            bench.lists(node, &["rows"]);
            bench.inspects(node, |it| it.empty = true);
        }
        bench.now += 1000;
        bench.scale(1);
        bench.settle();
        bench.waits_with("volume rows exists on node-2, node-3");
        assert_eq!(volume_requests(&bench.state).len(), 2);
        bench.inspects(2, |it| it.empty = is_empty);
        bench.inspects(3, |_| {});
        bench.settle();
        if !is_empty {
            bench.waits_with("skep volume use rows --node");
            bench.choose(Some(3), "", false).unwrap();
            // The other node is told that its copy is outdated.
            assert!(volume_requests(&bench.state).contains_key(&NodeId::new(2)));
            bench.inspects(2, |_| {});
        }
        assert_eq!(bench.places(), [3]);
        assert!(volume_requests(&bench.state).is_empty());
    }
}

#[test]
fn an_upgrade_records_the_last_task_of_each_slot_and_restarts_nothing() {
    let mut bench = Bench::without_records((1..=3).map(skep_harness::builders::up_node).collect());
    bench.create(0, skep_harness::builders::task_spec());
    bench.change(|spec| with_volume(spec, "rows"));
    bench.scale(2);
    bench.converge();
    (1..=3).for_each(|node| bench.lists(node, &["rows"]));
    let second = bench.tasks(|it| it.slot == Slot::Replica(2)).remove(0);
    bench.reports(&second, TaskState::Failed, Some(1));
    let before = bench.state.clone();
    bench.operate(VolumeOperation::Enable(Some(VolumeLoss::Empty)));
    assert!(bench.state.tasks().eq(before.tasks()));
    bench.redeploy(2, only_on("node.hostname!=node-3"));
    assert_eq!(bench.other_places(), [1, 2]);
}

#[test]
fn a_new_service_does_not_follow_a_replica_that_was_scaled_away() {
    let mut bench = database(3, 1, plain);
    for replicas in [2, 1] {
        bench.scale(replicas);
        bench.converge();
    }
    bench.other(1, |spec| with_volume(spec, "rows"));
    assert_eq!(bench.other_places(), [1]);
}
