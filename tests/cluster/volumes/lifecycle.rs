//! Volumes on real daemons: their lifetime, and how it is reported.

use std::collections::BTreeSet;

use serde_json::Value;
use skep_harness::cluster::Cluster;

use crate::SKEP;

fn create(cluster: &Cluster, name: &str, options: &[&str], rest: &[&str]) {
    let before = ["service", "create", "-d", "--name", name];
    cluster.skep(
        "node-1",
        &[&before[..], options, &["skep/hello"], rest].concat(),
    );
}

/// The only task of a service that runs.
fn runs(cluster: &Cluster, service: &str) -> Value {
    cluster.until("it runs", || cluster.running("node-1", service).len() == 1);
    cluster.running("node-1", service).remove(0)
}

fn tasks(cluster: &Cluster, service: &str) -> Vec<Value> {
    let listed = cluster.try_list("node-1", &["service", "ps", service]);
    listed.unwrap_or_default()
}

fn status_text(task: &Value) -> String {
    format!("{} {}", task["message"], task["error"])
}

fn volume_path(cluster: &Cluster, node: &str, volume: &str) -> String {
    let found = cluster.skep(
        node,
        &["volume", "inspect", volume, "--format", "{{.Mountpoint}}"],
    );
    found.trim().to_owned()
}

#[test]
#[ignore = "slow tier"]
fn a_named_volume_keeps_its_data_for_the_next_task() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let mount = "type=volume,source=rows,target=/rows";
    create(&cluster, "keeper", &["--mount", mount], &[]);
    let task = runs(&cluster, "keeper");
    assert!(status_text(&task).contains("started with a new"), "{task}");
    new_volume_is_reported(&cluster);
    let path = volume_path(&cluster, "node-1", "rows");
    let wrote = cluster.run("node-1", &["sh", "-c", &format!("echo kept > {path}/file")]);
    assert_eq!(wrote.code, 0, "{wrote:?}");
    let refused = cluster.attempt("node-1", &["volume", "rm", "rows"]);
    assert_eq!(refused.code, 1);
    assert!(
        refused.err.contains("rows is used by keeper.1"),
        "{refused:?}"
    );
    cluster.skep("node-1", &["service", "rm", "keeper"]);
    create(
        &cluster,
        "reader",
        &["--mount", "type=volume,source=rows,target=/r,ro"],
        &[],
    );
    let task = runs(&cluster, "reader");
    assert!(!status_text(&task).contains("started with a new"), "{task}");
    let table = cluster.attempt("node-1", &["service", "ps", "reader"]);
    assert_eq!((table.code, table.err.as_str()), (0, ""));
    let pid = task["pid"].as_u64().unwrap_or_default();
    let read = cluster.run("node-1", &["cat", &format!("/proc/{pid}/root/r/file")]);
    assert_eq!(read.out, "kept\n", "{read:?}");
    cluster.skep("node-1", &["service", "rm", "reader"]);
    cluster.until("nothing uses it and it can be removed", || {
        cluster.attempt("node-1", &["volume", "rm", "rows"]).code == 0
    });
    assert_eq!(cluster.list("node-1", &["volume", "ls"]).len(), 0);

    // A directory copied in from Docker becomes a volume, and managers hear of it.
    let copied = path.replace("/rows/", "/copied/");
    cluster.shell("node-1", &format!("mkdir -p {copied}"));
    cluster.until("it is adopted", || {
        let events = "events --since rev:0 --until 0s -f volume=copied";
        cluster.skep_ok("node-1", events).contains("volume create")
    });
}

/// What people see says it: a note beside the table, and events of the task and of the volume.
fn new_volume_is_reported(cluster: &Cluster) {
    let new = "started with a new, empty volume rows on this node";
    let table = cluster.attempt("node-1", &["service", "ps", "keeper"]);
    assert!(
        table.err.contains(new) && !table.out.contains(new),
        "{table:?}"
    );
    let errors = ["service", "ps", "keeper", "--format", "<{{.Error}}>"];
    assert_eq!(cluster.skep("node-1", &errors), "<>\n", "it is no error");
    let events = |filter: &str| {
        let all = ["events", "--since", "rev:0", "--until", "0s", "-f", filter];
        cluster.skep("node-1", &all)
    };
    let runs = events("event=running");
    assert!(runs.contains(&format!("note={new}")), "{runs}");
    let made = events("volume=rows");
    assert!(
        made.contains(" volume create rows (") && made.contains("node=node-1"),
        "{made}"
    );
}

#[test]
#[ignore = "slow tier"]
fn an_unused_anonymous_volume_is_removed_with_its_task() {
    let cluster = Cluster::up(SKEP, 1, 0);
    create(&cluster, "app", &["--mount", "target=/scratch"], &[]);
    runs(&cluster, "app");
    assert_eq!(cluster.list("node-1", &["volume", "ls"]).len(), 1);
    cluster.skep("node-1", &["service", "rm", "app"]);
    cluster.until("it is gone", || {
        cluster.list("node-1", &["volume", "ls"]).is_empty()
    });
}

#[test]
#[ignore = "slow tier"]
fn a_mount_source_that_is_missing_rejects_the_task_with_path_and_node() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let mount = "type=bind,source=/no/such/place,target=/srv";
    create(&cluster, "app", &["--mount", mount], &[]);
    cluster.until("a task was rejected for it", || {
        tasks(&cluster, "app").iter().any(|task| {
            task["state"] == "rejected"
                && status_text(task).contains("/no/such/place; create it on node node-1")
        })
    });
}

#[test]
#[ignore = "slow tier"]
fn a_task_reports_that_it_waits_for_a_sticky_volume() {
    let cluster = Cluster::up(SKEP, 1, 2);
    let options = [
        "--mount",
        "type=volume,source=rows,target=/rows,sticky",
        "--constraint",
        "node.role==worker",
    ];
    create(&cluster, "keeper", &options, &[]);
    let task = runs(&cluster, "keeper");
    let home = task["node"].as_str().unwrap().to_owned();
    let path = volume_path(&cluster, &home, "rows");
    cluster.run(&home, &["sh", "-c", &format!("echo kept > {path}/file")]);
    cluster.lab.kill(&home).unwrap();
    cluster.until("its task waits and says for what", || {
        let waits = |task: &Value| {
            task["state"] == "pending" && status_text(task).contains("sticky volume rows")
        };
        tasks(&cluster, "keeper").iter().any(waits)
    });
    cluster.start(&home);
    cluster.until("it runs where its volume is", || {
        let tasks = cluster.running("node-1", "keeper");
        tasks.len() == 1 && tasks[0]["node"] == home.as_str()
    });
    let pid = cluster.running("node-1", "keeper")[0]["pid"]
        .as_u64()
        .unwrap_or_default();
    cluster.until("what was written is there", || {
        let read = cluster.run(&home, &["cat", &format!("/proc/{pid}/root/rows/file")]);
        read.out == "kept\n"
    });
}

#[test]
fn volume_commands_refuse_with_a_reason() {
    let cluster = Cluster::bare(SKEP, 1);
    let refused = |args: &[&str], words: &str| {
        let output = cluster.attempt("node-1", args);
        assert_eq!(output.code, 1, "{args:?}: {output:?}");
        assert!(output.err.contains(words), "{args:?}: {output:?}");
    };
    refused(&["volume", "rm", "none"], "there is no volume none");
    refused(
        &["volume", "create", "-d", "ceph", "rows"],
        "plugin ceph is not on this node",
    );
    refused(
        &["volume", "create", "-o", "size=1g", "rows"],
        "type, device, o",
    );
    refused(&["volume", "create", "a/b"], "a/b");
    refused(&["volume", "prune"], "--force");
    cluster.skep("node-1", &["volume", "create", "--label", "team=a", "rows"]);
    let nameless = cluster.skep("node-1", &["volume", "create"]);
    let listed = cluster.skep("node-1", &["volume", "ls", "-q"]);
    assert!(
        listed.contains(nameless.trim()),
        "a part of a name: {listed}"
    );
    cluster.skep("node-1", &["volume", "prune", "--force"]);
    assert_eq!(
        cluster.skep("node-1", &["volume", "ls", "-q"]).trim(),
        "rows"
    );
    cluster.skep(
        "node-1",
        &[
            "volume",
            "prune",
            "--all",
            "--force",
            "--filter",
            "label!=team",
        ],
    );
    assert_eq!(cluster.list("node-1", &["volume", "ls"]).len(), 1);
    cluster.skep("node-1", &["volume", "rm", "--force", "none", "rows"]);
    backups(&cluster);
}

fn backups(cluster: &Cluster) {
    cluster.skep_ok("node-1", "volume create rows");
    let rows = volume_path(cluster, "node-1", "rows");
    let script = |text: &str| {
        let skep = crate::cli::terminal::skep();
        let script = format!("skep() {{ {skep} \"$@\"; }}; rows={rows}; cd /tmp; {text}");
        cluster.run("node-1", &["sh", "-ec", &script])
    };
    let restored = script(
        "head -c 5000000 /dev/urandom > $rows/file; skep volume backup rows -o rows.tar; tar -df rows.tar -C $rows
         stat -c %a rows.tar; skep volume backup rows | gzip -1 | skep volume restore copy
         cmp $rows/file $rows/../../copy/_data/file; mkdir small; mount -t tmpfs -o size=1m none small",
    );
    assert_eq!(
        (restored.code, &*restored.out),
        (0, "600\ncopy\n"),
        "{restored:?}"
    );
    for (text, reason) in [
        ("skep volume restore copy rows.tar", "not empty"),
        (
            "head -c 3000000 rows.tar | skep volume restore cut -",
            "ends within",
        ),
        ("skep volume restore cut /etc", "cannot read the archive"),
        ("skep volume backup none -o small/a.tar", "no volume none"),
        ("skep volume backup rows -o small/a.tar", "no space"),
    ] {
        let output = script(text);
        assert!(
            output.code == 1 && output.err.contains(reason),
            "{text}: {output:?}"
        );
    }
    cluster.until("no archive and no temporary copy is left", || {
        script("ls -A small; ls -A $rows/../..").out == ".backups\ncopy\nrows\n"
    });
}

#[test]
#[ignore = "slow tier"]
fn read_only_mounts_and_tmpfs_sizes_are_enforced() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let options = [
        "--read-only",
        "--mount=type=volume,source=rows,target=/rows,ro",
        "--mount=type=bind,source=/tmp,target=/shown,ro",
        "--mount=type=bind,source=/tmp,target=/lent",
        "--mount=type=tmpfs,target=/scratch,tmpfs-size=1m,tmpfs-opt=uid=7",
    ];
    create(&cluster, "app", &options, &[]);
    let root = format!("/proc/{}/root", runs(&cluster, "app")["pid"]);
    let write = |to: &str, size: &str| {
        let script = format!("LC_ALL=C dd if=/dev/zero of={root}{to}/written bs={size} count=1");
        cluster.run("node-1", &["sh", "-c", &script])
    };
    for to in ["", "/rows", "/shown"] {
        assert!(write(to, "1").err.contains("Read-only"), "{to}");
    }
    assert_eq!(write("/lent", "1").code, 0);
    assert_eq!(cluster.run("node-1", &["rm", "/tmp/written"]).code, 0);
    assert_eq!(write("/scratch", "512K").code, 0);
    let owner = cluster.shell("node-1", &format!("stat -c %u {root}/scratch"));
    assert_eq!(owner, "7\n");
    assert!(write("/scratch", "2M").err.contains("No space"));
}

#[test]
#[ignore = "slow tier"]
fn a_scale_down_keeps_the_tasks_of_an_image_with_a_volume() {
    let cluster = Cluster::up(SKEP, 1, 1);
    cluster.shell(
        "node-1",
        "mkdir /tmp/db; printf 'FROM skep/hello\\nVOLUME /db/data\\n' >/tmp/db/Dockerfile; skep build -t localhost/db:1 /tmp/db",
    );
    let create = "service create --update-monitor 100ms --name";

    // The first two slots share a node.
    cluster.skep_ok("node-1", "node update --availability pause node-2");
    cluster.skep_ok(
        "node-1",
        &format!("{create} db --replicas 2 localhost/db:1"),
    );
    let ids = || -> BTreeSet<String> {
        let running = cluster.running("node-1", "db");
        running.iter().map(|task| task["id"].to_string()).collect()
    };
    let first = ids();
    assert_eq!(first.len(), 2);
    cluster.skep_ok("node-1", "node update --availability active node-2");
    cluster.skep_ok("node-1", "service scale db=4");
    cluster.skep_ok("node-1", "service scale db=2");
    cluster.until("two tasks run", || ids().len() == 2);
    assert_eq!(ids(), first);
}
