//! Exec processes in a task's container, requested from any node.

use std::fmt::Write;

use serde_json::Value;
use skep_harness::cluster::{Cluster, CommandOutput};

use crate::SKEP;
use crate::images::distribution::given;
use crate::support::archive::{PROGRAM, shell_root};

/// A cluster with a service "box" of so many tasks that can run a shell.
pub fn boxes(managers: usize, workers: usize) -> Cluster {
    let cluster = Cluster::up(SKEP, managers, workers);
    let output = given(
        &cluster,
        "node-1",
        &["image", "import", "-", "box:1"],
        &shell_root("box"),
    );
    assert_eq!(output.code, 0, "{}", output.err);
    let replicas = (managers + workers).to_string();
    let create = [
        "service",
        "create",
        "-d",
        "--name",
        "box",
        "--replicas",
        &replicas,
    ];
    cluster.skep(
        "node-1",
        &[&create[..], &["box:1", PROGRAM, "100000"]].concat(),
    );
    cluster.until("all tasks run", || {
        cluster.running("node-1", "box").len() == managers + workers
    });
    cluster
}

/// Ids of the tasks and their nodes.
pub fn tasks(cluster: &Cluster) -> Vec<(String, String)> {
    let tasks = cluster.running("node-1", "box");
    let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
    tasks
        .iter()
        .map(|task| (text(&task["id"]), text(&task["node"])))
        .collect()
}

fn exec(
    cluster: &Cluster,
    on: &str,
    options: &[&str],
    task: &str,
    command: &[&str],
) -> CommandOutput {
    cluster.attempt(on, &[&["task", "exec"], options, &[task], command].concat())
}

#[test]
fn exec_reaches_any_task_through_any_manager() {
    let cluster = boxes(2, 1);
    let script = "echo $COLOUR; pwd; echo oops >&2; exit 7";
    for (task, node) in tasks(&cluster) {
        for on in ["node-1", "node-2"] {
            let options = ["-e", "COLOUR=red", "-w", "/etc"];
            let ended = exec(&cluster, on, &options, &task, &["sh", "-c", script]);
            let seen = (ended.code, ended.out.as_str(), ended.err.as_str());
            assert_eq!(
                seen,
                (7, "red\n/etc\n", "oops\n"),
                "on {on}, task on {node}"
            );
        }
    }
    let (task, _) = tasks(&cluster).pop().unwrap();
    let check = |command: &[&str], code: i32, words: &str| {
        let ended = exec(&cluster, "node-2", &[], &task, command);
        assert_eq!(ended.code, code, "{command:?}: {}", ended.err);
        assert!(ended.err.contains(words), "{command:?}: {}", ended.err);
    };
    check(&["no-such-program"], 127, "not found");
    check(&["/etc/mark", "1"], 126, "");
    let unknown = exec(&cluster, "node-1", &[], "zzz", &["sh"]);
    assert!(
        unknown.code != 0 && unknown.err.contains("zzz"),
        "{}",
        unknown.err
    );
    let worker = exec(&cluster, "node-3", &[], &task, &["sh"]);
    assert!(worker.err.contains("skep container exec"), "{}", worker.err);

    let mut sent = String::new();
    for number in 0..100_000 {
        writeln!(sent, "line {number}").unwrap();
    }
    let cat = ["task", "exec", "-i", &task, "cat"];
    let ended = given(&cluster, "node-2", &cat, sent.as_bytes());
    assert_eq!(
        (ended.code, ended.out.len()),
        (0, sent.len()),
        "{}",
        ended.err
    );
    assert!(ended.out == sent);

    writes_before_it_reads(&cluster, &task);

    let words = "stty rows 41 cols 101; skep-tested task exec -it TASK sh -c 'stty size; tty=$(stty -a) && echo raw && exit 3'";
    let words = words.replace("TASK", &task);
    let ended = cluster.run("node-2", &["script", "-qec", &words, "/dev/null"]);
    assert!(ended.out.contains("41 101"), "{}{}", ended.out, ended.err);
    assert_eq!(ended.code, 3, "{}{}", ended.out, ended.err);
}

/// More than all that lies between holds, both ways: what waits to be sent does not keep the output from being read.
fn writes_before_it_reads(cluster: &Cluster, task: &str) {
    let script = "x=0123456789abcdef; x=$x$x$x$x$x$x$x$x; x=$x$x$x$x$x$x$x$x; i=0; \
        while [ $i -lt 16384 ]; do echo $x; i=$((i+1)); done; cat > /dev/null; echo end";
    let args = ["task", "exec", "-i", task, "sh", "-c", script];
    let output = given(cluster, "node-2", &args, &vec![b'x'; 16 << 20]);
    let expected = 16_384 * 1_025 + "end\n".len();
    assert_eq!(
        (output.code, output.out.len()),
        (0, expected),
        "{}",
        output.err
    );
}

#[test]
#[ignore = "slow tier"]
fn exec_ends_with_an_error_when_the_node_dies() {
    let cluster = boxes(1, 1);
    let all = tasks(&cluster);
    let (task, _) = all.iter().find(|(_, node)| node == "node-2").unwrap();
    let name = std::path::Path::new(SKEP)
        .file_name()
        .unwrap()
        .to_str()
        .unwrap();
    let argv = [
        name,
        "task",
        "exec",
        task,
        "sh",
        "-c",
        "echo ready; sleep 1000",
    ];
    let log = tempfile::NamedTempFile::new().unwrap();
    let mut command = cluster.lab.command("node-1", &argv).unwrap();
    command
        .stdout(log.reopen().unwrap())
        .stderr(std::process::Stdio::piped());
    let child = command.spawn().unwrap();
    cluster.until("the program runs", || {
        std::fs::read_to_string(log.path()).unwrap() == "ready\n"
    });
    cluster.lab.kill("node-2").unwrap();
    let ended = child.wait_with_output().unwrap();
    assert!(!ended.status.success());
    let output = String::from_utf8_lossy(&ended.stderr).into_owned();
    assert!(output.contains("connection"), "{output}");
    cluster.until("the node is down", || cluster.ready() == 1);
    let later = exec(&cluster, "node-1", &[], task, &["sh"]);
    assert!(
        later.code != 0 && !later.err.trim().is_empty(),
        "{}",
        later.err
    );
}

#[test]
#[ignore = "slow tier"]
fn a_node_lists_and_controls_its_own_containers() {
    let cluster = boxes(1, 0);
    let (task, _) = tasks(&cluster).pop().unwrap();
    let list = cluster.list("node-1", &["container", "ls"]);
    assert_eq!(list.len(), 1);
    assert_eq!(list[0]["id"], task.as_str());
    let name = list[0]["name"].as_str().unwrap().to_owned();
    assert!(name.starts_with("box.1."), "{name}");
    let table = cluster.skep("node-1", &["container", "ls"]);
    assert!(
        table.contains("CONTAINER ID") && table.contains("Up"),
        "{table}"
    );
    let top = cluster.skep("node-1", &["container", "top", &name]);
    assert!(
        top.contains("/bin/sleep 100000") && top.contains("PPID"),
        "{top}"
    );
    let stats = cluster.skep("node-1", &["container", "stats", "--no-stream"]);
    assert!(
        stats.contains("MEM USAGE / LIMIT") && stats.contains(&name),
        "{stats}"
    );
    let inside = cluster.skep("node-1", &["container", "exec", &name, "cat", "/etc/mark"]);
    assert_eq!(inside, "box");
    inspected(&cluster);

    cluster.skep("node-1", &["container", "pause", &name]);
    let table = cluster.skep("node-1", &["container", "ls"]);
    assert!(table.contains("(Paused)"), "{table}");
    let paused = cluster.attempt("node-1", &["container", "exec", &name, "sh"]);
    assert!(paused.err.contains("paused"), "{}", paused.err);
    let again = cluster.attempt("node-1", &["container", "pause", &name]);
    assert!(again.err.contains("paused already"), "{}", again.err);
    cluster.skep("node-1", &["container", "unpause", &name]);

    cluster.skep("node-1", &["container", "kill", &name]);
    cluster.until("it has exited and is replaced", || {
        let all = cluster
            .try_list("node-1", &["container", "ls", "-a"])
            .unwrap_or_default();
        let ended = |one: &serde_json::Value| one["id"] == task.as_str() && one["exit_code"] == 137;
        all.iter().any(ended) && cluster.running("node-1", "box").len() == 1
    });
}

/// A container with a little of everything is shown as users of Docker know it, and its secret is not.
fn inspected(cluster: &Cluster) {
    let skep = |line: &str| cluster.skep("node-1", &line.split(' ').collect::<Vec<_>>());
    let key = given(
        cluster,
        "node-1",
        &["secret", "create", "key", "-"],
        b"sesame",
    );
    assert_eq!(key.code, 0, "{key:?}");
    skep("network create front");
    skep(
        "service create -d --name all --network front --secret key --env MODE=x --limit-memory 64m \
         --mount type=volume,source=rows,target=/rows --mount type=bind,source=/etc,target=/srv,ro \
         --publish mode=host,target=80,published=8080 box:1 sleep 100000",
    );
    cluster.until("it runs", || !cluster.running("node-1", "all").is_empty());
    let task = cluster.running("node-1", "all").remove(0);
    let id = task["id"].as_str().unwrap();
    let shown = |template: &str| {
        let args = ["container", "inspect", id, "--format", template];
        cluster.skep("node-1", &args).trim_end().to_owned()
    };
    assert_eq!(shown("{{.State.Pid}}"), task["pid"].to_string());
    assert_eq!(shown("{{.State.Status}} {{.State.ExitCode}}"), "running 0");
    // Times drop trailing zeros, so they do not sort as text.
    let time = |template: &str| shown(template).parse::<jiff::Timestamp>().unwrap();
    assert!(time("{{.State.StartedAt}}") >= time("{{.Created}}"));
    let mounts: Vec<Value> = serde_json::from_str(&shown("{{json .Mounts}}")).unwrap();
    let mut mounts: Vec<String> = mounts
        .iter()
        .map(|it| format!("{} {} {}", it["Type"], it["Destination"], it["RW"]))
        .collect();
    mounts.sort();
    assert_eq!(
        mounts,
        ["\"bind\" \"/srv\" false", "\"volume\" \"/rows\" true"]
    );
    assert!(shown("{{join .Config.Env \" \"}}").contains("MODE=x"));
    assert_eq!(
        shown("{{.Config.Cmd}} {{.HostConfig.Memory}}"),
        "[sleep 100000] 67108864"
    );
    let address = task["addresses"][0].as_str().unwrap();
    assert_eq!(
        shown("{{.NetworkSettings.Networks.front.IPAddress}}"),
        address
    );
    assert!(shown("{{json .NetworkSettings.Ports}}").contains("\"HostPort\":\"8080\""));
    let whole = shown("{{json .}}") + &cluster.skep("node-1", &["container", "inspect", id]);
    assert!(
        !whole.contains("sesame") && !whole.contains("/run/secrets"),
        "{whole}"
    );
}
