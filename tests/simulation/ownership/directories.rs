//! Volumes whose options bind a directory of the node.

use skep_manager::plan::{Author, revised, volumes};
use skep_manager::state::VolumeOperation;
use skep_proto::option::ON_VOLUME_LOSS;
use skep_proto::spec::{MountSource, ServiceSpec, UpdateOrder};

use crate::fixture::{Bench, only_on, running};
use crate::stateful::with_volume;

/// One replica on node 1, which has reported whether the directory is local.
fn on_directory(is_local: bool, waits: bool) -> Bench {
    let mut bench = running(3, 0, |spec| {
        with_volume(spec, "rows");
        if let MountSource::Volume(volume) = &mut spec.task.container.mounts[0].source {
            let options = [("type", "none"), ("o", "bind"), ("device", "/srv/rows")];
            volume.options = options
                .map(|(key, value)| (key.into(), value.into()))
                .into();
        }
        if waits {
            spec.labels
                .insert(ON_VOLUME_LOSS.label.into(), "wait".into());
        }
    });
    bench.operate(VolumeOperation::SetOnLoss(None));
    bench.scale(1);
    bench.converge();
    assert_eq!(bench.places(), [1]);
    bench.lists(1, &["rows"]);
    bench.inspects(1, |it| (it.shared, it.local_directory) = (true, is_local));
    bench
}

#[test]
fn an_update_keeps_a_task_with_its_local_directory() {
    let mut bench = on_directory(true, false);
    let task = bench.only().id;
    bench.change(|spec| {
        spec.update.order = UpdateOrder::StartFirst;
        spec.task.container.env.push("A=1".into());
    });
    bench.converge();
    assert_ne!(bench.only().id, task);
    assert_eq!(bench.places(), [1]);
}

#[test]
fn only_a_local_directory_forbids_another_node() {
    for is_local in [true, false] {
        let bench = on_directory(is_local, false);
        let old = bench.service();
        let mut spec = ServiceSpec::clone(&old.spec);
        only_on("node.hostname==node-2")(&mut spec);
        let new = revised(&bench.state, &old, spec, Author::default());
        let refusal = volumes::check_update(&bench.state, &old, &new).err();
        assert_eq!(
            refusal.is_some_and(|it| it.contains("cannot move")),
            is_local
        );
    }
}

#[test]
fn a_task_waits_only_for_a_local_directory() {
    let mut bench = on_directory(true, false);
    bench.lose(1);
    bench.waits_with("node-1, which has volume rows");

    let mut bench = on_directory(false, true);
    bench.set(1, skep_proto::node::Availability::Drain);
    bench.converge();
    assert_eq!(bench.places(), [2]);
}
