//! Debian's `rclone serve docker` as a volume plugin, with a directory that both nodes see as its backend.

use skep_harness::cluster::Cluster;
use skep_harness::packages;

use crate::SKEP;

fn runs_on(cluster: &Cluster, node: &str) -> u64 {
    let mut pid = None;
    cluster.until(&format!("it runs on {node}"), || {
        let tasks = cluster.running("node-1", "db");
        pid = tasks
            .iter()
            .find(|it| it["node"] == node)
            .and_then(|it| it["pid"].as_u64());
        pid.is_some()
    });
    pid.unwrap()
}

fn the_driver_is_shown(cluster: &Cluster) {
    let shown = cluster.skep_ok(
        "node-2",
        "volume ls --format {{.Driver}}/{{.Scope}}/{{.Name}}",
    );
    assert_eq!(shown, "rclone/global/rows\n");
    let task = cluster.skep_ok("node-2", "container ls -q");
    let format = "{{range .Mounts}}{{.Driver}}{{end}}";
    let shown = cluster.skep(
        "node-2",
        &["container", "inspect", "--format", format, task.trim()],
    );
    assert_eq!(shown, "rclone\n");
}

#[test]
fn a_volume_of_rclone_follows_its_task_to_another_node() {
    let tree = packages::tools(&["rclone", "fuse3"]);
    let backend = tempfile::tempdir_in(packages::cache()).unwrap();
    let cluster = Cluster::up_with(SKEP, 1, 1, &["--label", "skep.volume-driver.rclone=global"]);
    let start_plugin = |node| {
        let script = format!(
            "export HOME=/tmp PATH={0}/usr/bin:{0}/bin:$PATH LD_LIBRARY_PATH={0}/lib/$(uname -m)-linux-gnu
             mkdir -p /run/docker/plugins /tmp/mounts
             setsid rclone serve docker --forget-state --base-dir /tmp/mounts </dev/null >/tmp/rclone.log 2>&1 &",
            tree.display()
        );
        cluster.shell(node, &script);
    };
    start_plugin("node-2");
    let mount = format!(
        "source=rows,target=/rows,volume-driver=rclone,volume-opt=remote={}",
        backend.path().display()
    );
    cluster.skep_ok(
        "node-1",
        &format!("service create -d --name db --mount {mount} skep/hello"),
    );
    let pid = runs_on(&cluster, "node-2");
    cluster.shell("node-2", &format!("echo kept > /proc/{pid}/root/rows/file"));
    the_driver_is_shown(&cluster);

    // Neither a missing driver nor options that the plugin refuses stop the task.
    for driver in ["tape", "rclone"] {
        let update = format!(
            "service update --update-failure-action pause --mount-add source=more,target=/more,volume-driver={driver} db"
        );
        let refused = cluster.skep_output("node-1", &update);
        let output = format!("{}{}", refused.out, refused.err);
        assert!(
            refused.code != 0 && output.contains(&format!("plugin {driver}")),
            "{refused:?}"
        );
        assert_eq!(runs_on(&cluster, "node-2"), pid);
    }
    cluster.skep_ok("node-1", "service rollback db");

    start_plugin("node-1");
    let create = format!(
        "volume create -d rclone -o remote={} rows",
        backend.path().display()
    );
    cluster.until("the plugin responds", || {
        cluster.skep_output("node-1", &create).code == 0
    });
    let refused = cluster.skep_output("node-1", "volume rm rows --node node-1");
    assert!(
        refused.err.contains("db.1 uses it on node-2"),
        "{refused:?}"
    );

    cluster.lab.kill_daemon("node-2").unwrap();
    cluster.start("node-2");
    cluster.skep_ok("node-1", "node update --availability drain node-2");
    let pid = runs_on(&cluster, "node-1");
    assert_eq!(
        cluster.shell("node-1", &format!("cat /proc/{pid}/root/rows/file")),
        "kept\n"
    );
    cluster.until("the plugin has unmounted it", || {
        !cluster
            .shell("node-2", "cat /proc/mounts")
            .contains("fuse.rclone")
    });
}
