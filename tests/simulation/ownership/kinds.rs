//! Every kind of mount is data once a task has written to it: bind mounts, anonymous volumes and shares.

use skep_harness::world::{simulate_with_bind_mounts, simulate_with_mounts};
use skep_manager::plan::fence;
use skep_manager::plan::volumes::check_new;
use skep_proto::assignment::{MountData, SlotData, TaskData};
use skep_proto::spec::{Mode, STACK_LABEL};
use skep_proto::task::Task;

use super::*;
use crate::seeds::Seeds;

const BIND: &str = "type=bind,source=/srv/db,target=/data";
const NFS: &str = "source=rows,target=/data,volume-opt=type=nfs,volume-opt=device=:/rows";

fn mounting(mount: &'static str) -> impl Fn(&mut ServiceSpec) {
    move |spec| spec.task.container.mounts = vec![skep_proto::mount::mount(mount).unwrap()]
}

/// A cluster with no setting, whose tasks are placed and have not started.
fn placed(nodes: u8, replicas: u32, how: impl FnOnce(&mut ServiceSpec)) -> Bench {
    let mut bench = running(nodes, 0, how);
    bench.operate(VolumeOperation::SetOnLoss(None));
    for node in 1..=u128::from(nodes) {
        bench.edit_node(node, |node| node.description.listen_port = Some(2377));
    }
    bench.scale(replicas);
    bench.settle();
    bench
}

impl Bench {
    /// The node of a task says whether it has written to `/srv/db`, or to an anonymous volume of this name.
    fn tells(&mut self, task: &Task, source: &str, is_written: bool) {
        let mounts = vec![MountData {
            source: source.to_owned(),
            target: (!source.starts_with('/')).then(|| "/data".to_owned()),
            is_unwritten: !is_written,
        }];
        self.operate(VolumeOperation::TaskData(
            task.id,
            TaskData {
                mounts,
                lease: None,
            },
        ));
    }

    fn data_of(&self, task: &Task) -> SlotData {
        let assigned = assign(&self.state, task.node.unwrap(), 1);
        assigned.tasks[&task.id].data.clone().unwrap()
    }

    fn refusal(&self, change: impl FnOnce(&mut ServiceSpec)) -> String {
        let old = self.service();
        let mut spec = ServiceSpec::clone(&old.spec);
        change(&mut spec);
        let new = revised(&self.state, &old, spec, Author::default());
        check_update(&self.state, &old, &new)
            .err()
            .unwrap_or_default()
    }
}

#[test]
fn bind_mounts_keep_their_writes_in_random_worlds() {
    let mut kept = 0;
    for seed in Seeds::first(30).iter() {
        kept += simulate_with_bind_mounts(seed)
            .unwrap_or_else(|broken| panic!("seed {seed}: {broken:?}"))
            .kept;
    }
    assert!(kept > 0);
}

#[test]
fn every_kind_of_mount_keeps_its_writes_and_its_one_writer_in_random_worlds() {
    let seeds = Seeds::first(20);
    let mut inherited = 0;
    let mut succeeded = 0;
    let mut captured = 0;
    for seed in seeds.iter() {
        let summary =
            simulate_with_mounts(seed).unwrap_or_else(|broken| panic!("seed {seed}: {broken:?}"));
        inherited += summary.inherited;
        succeeded += summary.succeeded;
        captured += summary.captured;
    }
    println!(
        "{inherited} anonymous volumes and {succeeded} shares were taken over, {captured} backups"
    );
    assert!(seeds.is_replay() || inherited.min(succeeded).min(captured) > 0);
}

#[test]
fn a_slot_waits_for_its_node_only_once_it_has_written() {
    for (source, how) in [
        ("/srv/db", &mounting(BIND) as &dyn Fn(&mut ServiceSpec)),
        ("anon", &plain),
    ] {
        for is_written in [true, false] {
            let mut bench = placed(3, 1, how);
            bench.tells(&bench.only(), source, false);
            bench.converge();
            bench.tells(&bench.only(), source, is_written);
            bench.lose(1);
            assert_eq!(bench.places(), [if is_written { 0 } else { 2 }], "{source}");
        }
    }
}

#[test]
fn the_node_of_a_bind_mount_outlasts_a_scale_to_0_and_a_removal_until_the_user_names_another() {
    let mut bench = placed(3, 1, mounting(BIND));
    bench.converge();
    bench.scale(0);
    bench.converge();
    bench.lose(1);
    bench.redeploy(1, mounting(BIND));
    assert_eq!(bench.other_places(), [0]);
    let error = bench.others()[0].status.error.clone();
    assert!(
        error.contains("skep volume use /srv/db --node NODE"),
        "{error}"
    );

    let choice = Choice {
        name: "/srv/db".to_owned(),
        node: Some(NodeId::new(3)),
        ..Choice::default()
    };
    bench.operate(choose(&bench.state, &choice).unwrap());
    bench.converge_all();
    assert_eq!(bench.other_places(), [3]);
}

#[test]
fn the_next_task_gets_an_anonymous_volume_that_is_first_written_at_the_stop() {
    let mut bench = placed(2, 1, plain);
    let old = bench.only();
    bench.tells(&old, "anon", false);
    bench.converge();
    bench.other(3, only_on("node.hostname==node-1"));

    bench.new_version();
    bench.tells(&old, "anon", true);
    bench.converge();
    let new = bench.only();
    assert!(new.id != old.id && new.node == old.node, "{new:?}");
    assert_eq!(bench.data_of(&new).volumes["/data"], "anon");

    bench.change(policy("empty"));
    assert_eq!(bench.data_of(&new), SlotData::default());
}

#[test]
fn a_single_writer_that_first_writes_at_its_stop_gets_no_successor_without_that_data() {
    for (source, how) in [
        ("/srv/db", &mounting(BIND) as &dyn Fn(&mut ServiceSpec)),
        ("anon", &plain),
    ] {
        let unwritten = || {
            let mut bench = placed(2, 1, |spec| {
                how(spec);
                spec.update.order = UpdateOrder::StartFirst;
            });
            let old = bench.only();
            bench.tells(&old, source, false);
            bench.converge();
            (bench, old)
        };

        let (mut bench, _) = unwritten();
        bench.new_version();
        assert_eq!(
            bench.update().config.order,
            UpdateOrder::StopFirst,
            "{source}"
        );

        let (mut bench, old) = unwritten();
        bench.set(1, Availability::Surge);
        bench.settle();
        assert_eq!(bench.only().desired, TaskState::Ready, "{source}");
        bench.tells(&old, source, true);
        bench.converge();
        assert_eq!(bench.places(), [0], "{source}");
    }
}

#[test]
fn no_update_puts_a_new_volume_in_the_place_of_data() {
    let named = mounting("source=other,target=/data");
    for (source, how) in [
        (
            "rows",
            &mounting("source=rows,target=/data") as &dyn Fn(&mut ServiceSpec),
        ),
        ("/srv/db", &mounting(BIND)),
        ("anon", &plain),
    ] {
        let mut bench = placed(2, 1, how);
        bench.converge();
        if source == "anon" {
            bench.tells(&bench.only(), source, true);
        }
        let refusal = bench.refusal(&named);
        assert!(
            refusal.contains(source) && refusal.contains("skep volume restore other"),
            "{refusal}"
        );

        let disposable = |spec: &mut ServiceSpec| {
            named(spec);
            policy("empty")(spec);
        };
        assert_eq!(bench.refusal(disposable), "", "{source}");
        bench.edit_node(1, |node| node.description.volumes.push("other".to_owned()));
        assert_eq!(bench.refusal(&named), "", "{source}");
    }
}

#[test]
fn replicas_keep_their_anonymous_volumes_in_updates_and_fail_over_without_them() {
    let mut bench = placed(3, 2, |spec| spec.update.order = UpdateOrder::StartFirst);
    bench.converge();
    for task in bench.wanted() {
        bench.tells(&task, &format!("anon{}", task.slot), true);
    }
    bench.new_version();
    assert_eq!(bench.update().config.order, UpdateOrder::StopFirst);
    bench.converge_all();
    for task in bench.wanted() {
        assert_eq!(
            bench.data_of(&task).volumes["/data"],
            format!("anon{}", task.slot)
        );
    }

    bench.session(1, SessionState::Silent);
    bench.converge();
    assert_eq!(bench.places(), [2, 3]);
    let moved = bench
        .tasks(|task| task.node == Some(NodeId::new(3)))
        .remove(0);
    assert!(bench.data_of(&moved).volumes.is_empty());
}

#[test]
fn the_rise_of_the_level_adopts_bind_mounts_and_restarts_nothing() {
    let mut bench = Bench::new((1..=2).map(builders::up_node).collect());
    bench.edit_cluster(|cluster| cluster.feature_level = 9);
    let mut task = builders::task_spec();
    task.container.mounts = vec![skep_proto::mount::mount(BIND).unwrap()];
    bench.create(1, task);
    bench.converge();
    let before = bench.only();

    bench.edit_cluster(|cluster| cluster.feature_level = 10);
    bench.converge();
    assert_eq!(bench.only(), before);
    bench.lose(1);
    bench.waits_with("node-1, which has the bind mount /srv/db");
}

#[test]
fn data_that_has_had_one_writer_gets_no_second() {
    let two = |spec: &mut ServiceSpec| spec.mode = Mode::Replicated { replicas: 2 };
    for mount in [BIND, NFS, "source=rows,target=/data"] {
        let mut bench = placed(2, 1, mounting(mount));
        bench.converge();
        assert!(
            bench.refusal(two).contains("--volume-writers many"),
            "{mount}"
        );
        let many = |spec: &mut ServiceSpec| {
            two(spec);
            spec.labels
                .insert("skep.volume-writers".into(), "many".into());
        };
        assert_eq!(bench.refusal(many), "");

        let mut staging =
            builders::service_spec("staging_db", 1, bench.service().spec.task.clone());
        staging.labels.insert(STACK_LABEL.into(), "staging".into());
        if let MountSource::Volume(volume) = &mut staging.task.container.mounts[0].source {
            volume.labels.insert(STACK_LABEL.into(), "staging".into());
        }
        let refusal = check_new(&bench.state, &builders::service(7, staging))
            .unwrap_err()
            .to_string();
        assert!(refusal.contains("which is not in its stack"), "{refusal}");
    }

    let mut bench = placed(2, 1, mounting(BIND));
    bench.converge();
    let mut staging = builders::service_spec("staging_db", 1, builders::task_spec());
    mounting(
        "source=b,target=/d,volume-label=com.docker.stack.namespace=staging,volume-opt=o=bind,volume-opt=device=/srv/db/",
    )(&mut staging);
    staging.labels.insert(STACK_LABEL.into(), "staging".into());
    assert!(check_new(&bench.state, &builders::service(7, staging)).is_err());

    let mut bench = placed(2, 1, mounting(BIND));
    bench.tells(&bench.only(), "/srv/db", false);
    bench.converge();
    assert_eq!(bench.refusal(two), "");
}

#[test]
fn readers_follow_their_writer_also_if_they_have_started_first() {
    for (written, read) in [
        (
            "source=rows,target=/data",
            "source=rows,target=/data,readonly",
        ),
        (BIND, "type=bind,source=/srv/db,target=/data,readonly"),
        (
            BIND,
            "type=bind,source=/srv/db/uploads,target=/data,readonly",
        ),
    ] {
        let mut bench = placed(3, 3, mounting(read));
        bench.converge();
        assert_eq!(bench.places(), [1, 2, 3]);
        bench.other(1, mounting(written));
        bench.converge_all();
        assert_eq!(bench.places(), bench.other_places().repeat(3), "{read}");
    }

    let mut bench = placed(2, 1, mounting("source=rows,target=/data"));
    bench.converge();
    let mut reader = builders::service_spec("reader", 1, builders::task_spec());
    mounting("source=rows,target=/data,readonly")(&mut reader);
    only_on("node.hostname==node-2")(&mut reader);
    let refusal = check_new(&bench.state, &builders::service(7, reader))
        .unwrap_err()
        .to_string();
    assert!(refusal.contains("written on node-1"), "{refusal}");
}

#[test]
fn readers_serve_until_they_are_replaced_beside_their_writer() {
    let read = "source=rows,target=/data,readonly";
    // With a mount that it may write to, a reader stops before its replacement starts.
    let log = "type=bind,source=/var/log,target=/log";
    for (mounts, serving) in [(&[read][..], 3), (&[read, log], 2)] {
        let mut bench = placed(3, 3, |spec| {
            let mounts = mounts.iter().map(|mount| skep_proto::mount::mount(mount));
            spec.task.container.mounts = mounts.collect::<Result<_, _>>().unwrap();
        });
        bench.converge();
        let readers = bench.wanted();
        bench.other(1, mounting("source=rows,target=/data"));
        bench.settle();
        let writer = bench
            .state
            .tasks()
            .find(|task| task.service != readers[0].service);
        let writer = writer.unwrap().clone();
        bench.see(&writer, TaskState::Running);
        bench.settle();

        let serves =
            |task: &&Arc<Task>| bench.state.task(task.id).unwrap().desired == TaskState::Running;
        assert_eq!(readers.iter().filter(serves).count(), serving, "{mounts:?}");
        bench.converge_all();
        assert_eq!(bench.places(), bench.other_places().repeat(3), "{mounts:?}");
    }
}

#[test]
fn the_writer_of_a_share_is_replaced_only_once_it_has_certainly_stopped() {
    // The nodes, whether the task has a lease, the witnesses with a steady session, and whether it is replaced.
    for (nodes, is_leased, witnesses, is_replaced) in [
        (3, true, 2, true),
        (3, true, 1, false),
        (3, false, 2, false),
        (2, false, 1, false),
    ] {
        let mut bench = placed(nodes, 1, mounting(NFS));
        bench.converge();
        let old = bench.only();
        assert_eq!(bench.data_of(&old).lease.is_some(), nodes > 2);
        let lease = bench.data_of(&old).lease.filter(|_| is_leased);
        bench.operate(VolumeOperation::TaskData(
            old.id,
            TaskData {
                mounts: Vec::new(),
                lease: lease.map(|lease| lease.report),
            },
        ));
        let unfenced = fence::unfenced_share(&bench.state, NodeId::new(1));
        assert_eq!(unfenced, (!is_leased).then_some("rows"));
        for node in bench.seen.nodes.values_mut().skip(1).take(witnesses) {
            node.is_steady = true;
        }

        bench.session(1, SessionState::Silent);
        bench.at(1_000);
        bench.at(ClusterTime::from_millis(1_000).after(fence::WAIT).millis());
        assert!(!bench.places().contains(&2));
        bench.at(200_000);
        assert_eq!(bench.places(), [if is_replaced { 2 } else { 0 }]);

        bench.set(1, Availability::Drain);
        bench.at(230_000);
        assert_eq!(bench.places(), [2]);
    }
}

#[test]
fn the_removal_of_its_node_does_not_end_the_lease_of_the_writer_of_a_share() {
    let mut bench = placed(3, 1, mounting(NFS));
    bench.converge();
    let old = bench.only();
    let data = TaskData {
        mounts: Vec::new(),
        lease: bench.data_of(&old).lease.map(|lease| lease.report),
    };
    bench.operate(VolumeOperation::TaskData(old.id, data));
    bench.session(1, SessionState::Silent);
    bench.at(1_000);
    let node = NodeId::new(1);
    let version = bench.state.node(node).unwrap().version;
    bench.put(skep_manager::state::Change::DeleteNode { node, version });
    bench.at(2_000);
    bench.at(200_000);
    assert!(!bench.state.task(old.id).unwrap().status.state.ended());

    for node in bench.seen.nodes.values_mut().skip(1) {
        node.is_steady = true;
    }
    bench.at(210_000);
    assert!(
        bench
            .state
            .task(old.id)
            .is_none_or(|task| task.status.state.ended())
    );
}

#[test]
fn a_failed_image_that_has_had_an_anonymous_volume_is_not_rolled_back() {
    for is_written in [true, false] {
        let mut bench = placed(2, 1, |spec| {
            spec.update.failure_action = skep_proto::spec::FailureAction::Auto;
        });
        bench.converge();
        let old = bench.only();
        bench.tells(&old, "anon", is_written);

        bench.change(|spec| spec.task.container.image.name = "newer".into());
        bench.converge();
        let new = bench.only();
        assert_ne!(new.template, old.template);
        bench.reports(&new, TaskState::Failed, Some(1));
        bench.settle();

        let image = bench.service().spec.task.container.image.clone();
        assert_eq!(image.name == "newer", is_written);
    }
}
