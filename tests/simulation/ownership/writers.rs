//! Who may write to a copy, and where a task with a bind mount goes.

use skep_proto::option::VOLUME_WRITERS;
use skep_proto::spec::{Mount, Propagation};

use super::*;
use crate::affinity::option;

fn start_first(spec: &mut ServiceSpec) {
    spec.update.order = UpdateOrder::StartFirst;
    spec.rollback.order = UpdateOrder::StartFirst;
}

fn next_version(spec: &mut ServiceSpec) {
    spec.task.container.env.push("A=1".into());
}

/// Runs an update, and returns whether two tasks of slot 1 were ever told to run at once.
fn overlaps_in_update(bench: &mut Bench) -> bool {
    bench.revise(next_version);
    let mut overlaps = false;
    loop {
        bench.settle();
        let running = bench.tasks(|task| {
            let is_live =
                task.desired == TaskState::Running || task.status.state == TaskState::Running;
            task.slot == Slot::Replica(1) && is_live
        });
        overlaps |= running.len() > 1;
        if !bench.step_workers() {
            assert!(
                bench
                    .wanted()
                    .iter()
                    .any(|task| task.template == bench.service().template)
            );
            return overlaps;
        }
    }
}

#[test]
fn a_start_first_update_stops_first_unless_the_volume_has_many_writers() {
    for (replicas, writers, expected) in [
        (1, None, false),
        (1, Some("many"), true),
        (2, None, true),
        (2, Some("one"), false),
    ] {
        let mut bench = database(2, replicas, plain);
        bench.change(|spec| {
            start_first(spec);
            writers.inspect(|&value| option("volume-writers", value)(spec));
        });
        assert_eq!(
            overlaps_in_update(&mut bench),
            expected,
            "{replicas} {writers:?}"
        );
    }
}

#[test]
fn a_second_writer_waits_and_a_reader_does_not() {
    for (first_is_sole, read_only, places) in
        [(true, false, [0]), (false, false, [0]), (true, true, [1])]
    {
        let sole = |is_sole: bool, spec: &mut ServiceSpec| {
            if is_sole {
                option("volume-writers", "one")(spec);
            }
        };
        let mut bench = database(2, 1, |spec| sole(first_is_sole, spec));
        bench.other(1, |spec| {
            with_volume(spec, "rows");
            spec.task.container.mounts[0].read_only = read_only;
            sole(!first_is_sole, spec);
        });
        assert_eq!(bench.other_places(), places, "{first_is_sole} {read_only}");

        bench.scale(0);
        bench.converge_all();
        assert_eq!(bench.other_places(), [1]);
    }
}

#[test]
fn a_global_service_with_one_writer_runs_on_the_disk_of_each_node() {
    let mut bench = database(2, 1, plain);
    bench.inspects(1, |report| report.shared = true);
    bench.scale(0);
    bench.converge_all();

    bench.other(1, |spec| {
        spec.mode = skep_proto::spec::Mode::Global;
        with_volume(spec, "rows");
        option("volume-writers", "one")(spec);
    });

    assert_eq!(bench.other_places(), [1, 2]);
}

#[test]
fn the_node_of_a_running_task_learns_when_one_writer_is_set_or_removed() {
    let mut bench = database(2, 1, plain);
    let (task, node) = (bench.only().id, bench.only().node.unwrap());

    for is_sole in [true, false] {
        let before = bench.state.clone();
        bench.revise(|spec| {
            spec.labels.remove(VOLUME_WRITERS.label);
            if is_sole {
                option("volume-writers", "one")(spec);
            }
        });

        let assignment = assign(&bench.state, node, 1);
        assert_eq!(assignment.tasks[&task].is_sole_writer(), is_sole);
        assert!(bench.state.concerned_since(&before).has(node), "{is_sole}");
    }
}

#[test]
fn one_writer_is_refused_where_the_next_task_would_wait_for_good() {
    let sole = |bench: &Bench| {
        let old = bench.service();
        let mut spec = ServiceSpec::clone(&old.spec);
        option("volume-writers", "one")(&mut spec);
        revised(&bench.state, &old, spec, Author::default())
    };
    let refusal = |bench: &Bench, new| check_update(&bench.state, &bench.service(), &new).err();

    let alone = database(2, 1, start_first);
    assert_eq!(refusal(&alone, sole(&alone)), None);

    let mut shared = alone.clone();
    shared.other(1, |spec| with_volume(spec, "rows"));
    assert!(refusal(&shared, sole(&shared)).unwrap().contains("other.1"));

    let mut updating = alone.clone();
    updating.change(option("volume-writers", "many"));
    updating.change(next_version);
    assert!(
        refusal(&updating, sole(&updating))
            .unwrap()
            .contains("start-first")
    );
}

#[test]
fn an_update_keeps_a_task_with_its_bind_mount_and_a_drain_does_not() {
    for needs_its_port in [false, true] {
        let mut bench = running(2, 1, |spec| {
            spec.task.container.mounts.push(Mount {
                source: MountSource::Bind {
                    path: "/srv/rows".into(),
                    propagation: Propagation::default(),
                    recursive: true,
                },
                target: "/data".into(),
                read_only: false,
            });
            if needs_its_port {
                published(PublishMode::Host)(spec);
            }
        });
        let home = bench.places()[0];
        bench.other(3, only_on(&format!("node.hostname==node-{home}")));

        let before = bench.only().id;
        bench.change(next_version);
        bench.converge_all();
        assert!(
            bench.only().id != before && bench.places() == [home],
            "{needs_its_port}"
        );

        bench.set(home, Availability::Drain);
        bench.converge_all();
        assert_eq!(bench.places(), [3 - home]);
    }
}

#[test]
fn a_successor_on_another_node_waits_for_a_removed_service_on_the_same_share() {
    let directory: fn(&mut ServiceSpec) = |spec| {
        spec.task.container.mounts.push(Mount {
            source: MountSource::Bind {
                path: "/mnt/share".into(),
                propagation: Propagation::default(),
                recursive: true,
            },
            target: "/data".into(),
            read_only: false,
        });
    };
    let share: fn(&mut ServiceSpec) = |spec| {
        with_volume(spec, "rows");
        if let MountSource::Volume(volume) = &mut spec.task.container.mounts[0].source {
            volume.options.insert("device".into(), ":/rows".into());
        }
    };

    for mount in [directory, share] {
        let mut bench = running(2, 1, mount);
        let (old, elsewhere) = (bench.only(), 3 - bench.places()[0]);
        bench.remove(WEB);
        bench.other(1, |spec| {
            mount(spec);
            only_on(&format!("node.hostname==node-{elsewhere}"))(spec);
        });
        assert_eq!(bench.other_places(), [0]);

        bench.see(&old, TaskState::Shutdown);
        bench.settle();
        assert_eq!(bench.other_places(), [elsewhere]);
    }
}
