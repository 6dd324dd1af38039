//! Placement and updates of tasks with the volumes of plugins.

use skep_manager::plan::{Author, revised, volumes};
use skep_manager::state::VolumeOperation;
use skep_proto::service::UpdateState;
use skep_proto::spec::{MountSource, ServiceSpec};

use crate::fixture::{Bench, only_on, running};
use crate::stateful::with_volume;

fn with_plugin(spec: &mut ServiceSpec, name: &str, driver: &str) {
    spec.task.container.mounts.clear();
    with_volume(spec, name);
    if let MountSource::Volume(volume) = &mut spec.task.container.mounts[0].source {
        volume.driver = Some(driver.to_owned());
    }
}

/// One replica on node 2. Node 3 has the plugin too, and node 1 does not.
fn on_plugin(scope: &str) -> Bench {
    let mut bench = running(3, 0, |spec| with_plugin(spec, "rows", "disk"));
    bench.operate(VolumeOperation::SetOnLoss(None));
    bench.scale(1);
    bench.converge();
    let error = &bench.only().status.error;
    assert!(
        error.contains("volume plugin disk missing on 3 nodes"),
        "{error}"
    );
    for node in [2, 3] {
        bench.edit_node(node, |it| {
            it.description
                .labels
                .insert("skep.volume-driver.disk".into(), scope.into());
        });
        bench.converge();
    }
    assert_eq!(bench.places(), [2]);
    bench
}

#[test]
fn only_a_global_volume_fails_over() {
    let [mut global, mut local] = ["global", "local"].map(on_plugin);
    global.lose(2);
    assert_eq!(global.places(), [3]);
    local.lose(2);
    local.waits_with("node-2, which has volume rows");
}

#[test]
fn a_plugin_that_restarts_stops_no_task() {
    let mut bench = on_plugin("global");
    let task = bench.only().id;
    bench.edit_node(2, |it| it.description.labels.clear());
    bench.converge();
    assert_eq!(bench.only().id, task);
}

#[test]
fn an_update_that_cannot_get_its_volume_is_refused_and_stops_nothing() {
    type Edit = fn(&mut ServiceSpec);
    let changes: [(Edit, &str); 3] = [
        (
            |it| with_plugin(it, "other", "tape"),
            "volume plugin tape missing",
        ),
        (
            |it| with_plugin(it, "rows", "local"),
            "exists with another driver",
        ),
        (
            |it| only_on("node.hostname==node-1")(it),
            "volume plugin disk missing",
        ),
    ];
    for (change, words) in changes {
        let mut bench = on_plugin("global");
        let (old, task) = (bench.service(), bench.only().id);
        let mut spec = ServiceSpec::clone(&old.spec);
        change(&mut spec);
        let new = revised(&bench.state, &old, spec, Author::default());
        let refusal = volumes::check_update(&bench.state, &old, &new).unwrap_err();
        assert!(refusal.contains(words), "{refusal}");
        bench.change(change);
        bench.converge();
        assert_eq!(
            (bench.only().id, bench.update().state),
            (task, UpdateState::Paused)
        );
    }
}

#[test]
fn a_volume_that_is_mounted_by_name_needs_its_own_plugin() {
    let mut bench = running(2, 0, |spec| with_volume(spec, "rows"));
    bench.operate(VolumeOperation::SetOnLoss(None));
    for (node, plugin) in [(1, "tape"), (2, "disk")] {
        bench.edit_node(node, |it| {
            let key = format!("skep.volume-driver.{plugin}");
            it.description.labels.insert(key, "global".into());
        });
        bench.lists(node, &["rows"]);
        bench.inspects(node, |it| {
            (it.shared, it.plugin) = (true, Some("disk".into()))
        });
    }
    bench.scale(2);
    bench.converge();
    assert_eq!(bench.places(), [2, 2]);
}
