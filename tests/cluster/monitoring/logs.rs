//! Logs of services and tasks, read from any manager.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Stdio};

use skep_harness::cluster::Cluster;

use crate::SKEP;
use crate::images::distribution::given;
use crate::support::archive::shell_root;

fn cluster(managers: usize, workers: usize) -> Cluster {
    let cluster = Cluster::up(SKEP, managers, workers);
    let import = ["image", "import", "-", "box:1"];
    let output = given(&cluster, "node-1", &import, &shell_root("box"));
    assert_eq!(output.code, 0, "{}", output.err);
    cluster
}

fn create(cluster: &Cluster, options: &[&str], script: &str) {
    let create = ["service", "create", "-d", "--name", "web"];
    let image = ["box:1", "sh", "-c", script];
    cluster.skep("node-1", &[&create, options, &image].concat());
}

/// `skep ARGS` in a node, whose output goes to a file while it runs.
fn begin(cluster: &Cluster, on: &str, args: &[&str], to: &Path) -> Child {
    begin_with(cluster, on, args, to, Stdio::piped())
}

fn begin_with(cluster: &Cluster, on: &str, args: &[&str], to: &Path, errors: Stdio) -> Child {
    let name = Path::new(SKEP).file_name().unwrap().to_str().unwrap();
    let mut command = cluster.lab.command(on, &[&[name], args].concat()).unwrap();
    let file = std::fs::File::create(to).unwrap();
    command.stdout(file).stderr(errors).spawn().unwrap()
}

/// Numbers of whole lines `FRONT | line NUMBER` by what stands in front.
fn numbers(text: &str) -> BTreeMap<String, Vec<u32>> {
    let mut all: BTreeMap<String, Vec<u32>> = BTreeMap::new();
    for line in text
        .split_inclusive('\n')
        .filter(|line| line.ends_with('\n'))
    {
        let (front, rest) = line
            .split_once(" | line ")
            .unwrap_or_else(|| panic!("{line:?}"));
        all.entry(front.to_owned())
            .or_default()
            .push(rest.trim().parse().unwrap());
    }
    all
}

#[test]
#[ignore = "slow tier"]
fn every_manager_shows_all_logs_by_time_and_names_a_node_that_is_lost() {
    let cluster = cluster(3, 0);
    let script =
        "i=0; while [ $i -lt 20 ]; do echo line $i; i=$((i+1)); sleep 0.02; done; sleep 100000";
    create(&cluster, &["--replicas", "3"], script);
    let whole = |text: &str| {
        let all = numbers(text);
        all.len() == 3
            && all
                .values()
                .all(|lines| *lines == (0..20).collect::<Vec<_>>())
    };
    for on in ["node-1", "node-2", "node-3"] {
        cluster.until("all lines are there", || {
            let logs = cluster.attempt(on, &["service", "logs", "web"]);
            logs.code == 0 && whole(&logs.out)
        });
        let times = cluster.skep(on, &["service", "logs", "--raw", "-t", "web"]);
        let times: Vec<&str> = times
            .lines()
            .map(|line| line.split(' ').next().unwrap())
            .collect();
        assert_eq!(times.len(), 60);
        assert!(times.is_sorted(), "{times:?}");
        let all = cluster.skep(on, &["service", "logs", "web"]);
        let tail = cluster.skep(on, &["service", "logs", "--tail", "4", "web"]);
        assert!(tail.lines().count() == 4 && all.ends_with(&tail), "{tail}");
        let late = cluster.skep(
            on,
            &["service", "logs", "--since", times[30], "--raw", "web"],
        );
        assert_eq!(late.lines().count(), 30);
        let early = cluster.skep(
            on,
            &["service", "logs", "--until", times[29], "--raw", "web"],
        );
        assert_eq!(early.lines().count(), 30);
    }
    let task = cluster.running("node-1", "web")[0]["id"]
        .as_str()
        .unwrap()
        .to_owned();
    let one = cluster.skep("node-2", &["task", "logs", "--no-trunc", &task]);
    assert!(
        one.starts_with("web.") && one.contains(&format!(".{task}@node-")),
        "{one}"
    );
    assert_eq!(numbers(&one).len(), 1);
    let none = cluster.attempt("node-2", &["service", "logs", "nothing"]);
    assert!(
        none.code != 0 && none.err.contains("nothing"),
        "{}",
        none.err
    );

    cluster.lab.kill("node-3").unwrap();
    // Before the managers know, and after.
    for round in 0..2 {
        let logs = cluster.attempt("node-2", &["service", "logs", "web"]);
        assert_ne!(logs.code, 0, "{}", logs.out);
        assert!(logs.err.contains("node-3"), "{round}: {}", logs.err);
        let whole = |lines: &&Vec<u32>| **lines == (0..20).collect::<Vec<_>>();
        assert!(
            numbers(&logs.out).values().filter(whole).count() >= 2,
            "{}",
            logs.out
        );
        cluster.until("node-3 is down", || cluster.ready() == 2);
    }
}

#[test]
#[ignore = "slow tier"]
fn a_follower_sees_each_line_once_over_rotations_restarts_and_replacements() {
    let cluster = cluster(1, 1);
    let script = "i=0; while :; do j=0; while [ $j -lt 50 ]; do echo line $i; i=$((i+1)); j=$((j+1)); done; \
        sleep 0.02; done";
    let options = [
        "--log-opt",
        "max-size=64k",
        "--log-opt",
        "max-file=500",
        "--restart-delay",
        "100ms",
        "--constraint",
        "node.hostname==node-2",
    ];
    create(&cluster, &options, script);
    cluster.until("it runs", || cluster.running("node-1", "web").len() == 1);
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut child = begin(
        &cluster,
        "node-1",
        &["service", "logs", "-f", "web"],
        file.path(),
    );
    let seen = || numbers(&std::fs::read_to_string(file.path()).unwrap());
    let last = |all: &BTreeMap<String, Vec<u32>>| {
        all.values().filter_map(|lines| lines.last()).max().copied()
    };
    cluster.until("some lines came", || last(&seen()) > Some(1_000));
    cluster.lab.kill_daemon("node-2").unwrap();
    cluster.start("node-2");
    let before = last(&seen());
    cluster.until("it continues after the restart", || {
        last(&seen()) > before.map(|before| before + 3_000)
    });
    let first = cluster.running("node-1", "web")[0]["id"]
        .as_str()
        .unwrap()
        .to_owned();
    cluster.until("the node's daemon answers", || {
        cluster
            .attempt("node-2", &["container", "kill", &first])
            .code
            == 0
    });
    cluster.until("the next task is followed", || {
        let all = seen();
        all.len() == 2 && all.values().all(|lines| lines.len() > 500)
    });
    child.kill().unwrap();
    child.wait().unwrap();
    for (front, lines) in seen() {
        let expected: Vec<u32> = (0..u32::try_from(lines.len()).unwrap()).collect();
        assert!(lines == expected, "{front}: {} lines", lines.len());
    }
    // The log of the task that ended is still there.
    let ended = cluster.skep("node-1", &["task", "logs", "--tail", "1", &first]);
    assert_eq!(ended.lines().count(), 1, "{ended}");
}

#[test]
#[ignore = "slow tier"]
fn a_follower_that_has_not_caught_up_survives_a_restart_of_the_daemon() {
    let cluster = cluster(1, 1);
    let script = "i=0; while [ $i -lt 9000 ]; do printf '%01000d\\n' $i; i=$((i+1)); done; echo end; sleep 9999";
    create(&cluster, &["--constraint", "node.role==worker"], script);
    cluster.until("all is written", || {
        cluster.skep_ok("node-1", "service logs --raw --tail 1 web") == "end\n"
    });

    let follow = "timeout 120 skep-tested service logs -f --raw web | { read -r first; : >/tmp/begun; \
        until [ -e /tmp/go ]; do sleep 0.1; done; sed /end/q | wc -l; }";
    std::thread::scope(|scope| {
        let counted = scope.spawn(|| cluster.shell("node-1", follow));
        cluster.until("the first line is read", || {
            cluster.run("node-1", &["ls", "/tmp/begun"]).code == 0
        });
        cluster.lab.kill_daemon("node-2").unwrap();
        cluster.start("node-2");
        cluster.shell("node-1", ": >/tmp/go");
        assert_eq!(counted.join().unwrap().trim(), "9000");
    });
}

#[test]
#[ignore = "slow tier"]
fn following_a_task_ends_when_the_task_exits() {
    let cluster = cluster(1, 0);
    // It writes more than all that lies between holds: it is known to have ended long before its log is read.
    let script = "echo begun; while [ ! -e /go ]; do sleep 0.05; done; x=0123456789abcdef; \
        x=$x$x$x$x$x$x$x$x; x=$x$x$x$x$x$x$x$x; i=0; while [ $i -lt 12000 ]; do echo $x; i=$((i+1)); done";
    create(&cluster, &["--mode", "replicated-job"], script);
    cluster.until("it runs", || cluster.running("node-1", "web").len() == 1);
    let task = cluster.running("node-1", "web")[0]["id"]
        .as_str()
        .unwrap()
        .to_owned();
    let follow = "skep-tested task logs -f --raw TASK 2>&1 | { read -r first; echo $first; \
        skep-tested container exec TASK sh -c ': > /go'; \
        until skep-tested task inspect --format '{{.Status.State}}' TASK | grep -q complete; do sleep 0.1; done; \
        wc -l; }";
    let output = cluster.run("node-1", &["sh", "-c", &follow.replace("TASK", &task)]);
    assert_eq!(output.out, "begun\n12000\n", "{}", output.err);
}

#[test]
#[ignore = "slow tier"]
fn a_log_follower_reports_a_dead_node_and_continues_with_the_others() {
    let cluster = cluster(1, 2);
    let script = "i=0; while :; do echo line $i; i=$((i+1)); sleep 0.05; done";
    let on = ["--replicas", "2", "--constraint", "node.role==worker"];
    create(&cluster, &on, script);
    cluster.until("both run", || cluster.running("node-1", "web").len() == 2);
    let directory = tempfile::tempdir().unwrap();
    let (lines, errors) = (directory.path().join("out"), directory.path().join("err"));
    let follow = ["service", "logs", "-f", "web"];
    let error_file = std::fs::File::create(&errors).unwrap();
    let mut child = begin_with(&cluster, "node-1", &follow, &lines, error_file.into());
    let seen = || numbers(&std::fs::read_to_string(&lines).unwrap());
    let stderr = || std::fs::read_to_string(&errors).unwrap();
    cluster.until("both are followed", || {
        let all = seen();
        all.len() == 2 && all.values().all(|lines| lines.len() > 20)
    });
    assert_eq!(stderr(), "");
    cluster.lab.kill("node-3").unwrap();
    cluster.until("the node is named", || stderr().contains("node-3"));
    let other = |all: &BTreeMap<String, Vec<u32>>| {
        let other = all.iter().find(|(front, _)| front.ends_with("@node-2"));
        other.map_or(0, |(_, lines)| lines.len())
    };
    let before = other(&seen());
    cluster.until("the other continues", || other(&seen()) > before + 20);
    cluster.until("the replacement is followed", || seen().len() == 3);
    assert!(child.try_wait().unwrap().is_none(), "{}", stderr());
    child.kill().unwrap();
    child.wait().unwrap();
}

#[test]
#[ignore = "slow tier"]
fn following_resumes_after_a_node_reconnects() {
    follow_across_a_node_loss(&["--mode", "global"], 2);
    // This task is told to stop, and is taken back because its replacement has found no node.
    follow_across_a_node_loss(&["--constraint", "node.role==worker"], 1);
}

fn follow_across_a_node_loss(options: &[&str], tasks: usize) {
    let cluster = cluster(1, 1);
    let script = "i=0; while :; do echo line $i; i=$((i+1)); sleep 0.05; done";
    create(&cluster, options, script);
    cluster.until("all run", || {
        cluster.running("node-1", "web").len() == tasks
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    let follow = ["service", "logs", "-f", "web"];
    let mut child = begin(&cluster, "node-1", &follow, file.path());
    let seen = || {
        let all = numbers(&std::fs::read_to_string(file.path()).unwrap());
        let there = all
            .into_iter()
            .find(|(front, _)| front.ends_with("@node-2"));
        there.map_or_else(Vec::new, |(_, lines)| lines)
    };
    cluster.until("it is followed", || seen().len() > 20);
    cluster.lab.kill_daemon("node-2").unwrap();
    cluster.until("node-2 is down", || cluster.ready() == 1);
    let before = seen().len();
    cluster.start("node-2");
    cluster.until("it is followed again", || seen().len() > before + 100);
    child.kill().unwrap();
    child.wait().unwrap();
    let lines = seen();
    let expected: Vec<u32> = (0..u32::try_from(lines.len()).unwrap()).collect();
    assert!(lines == expected, "{} lines", lines.len());
}

#[test]
#[ignore = "slow tier"]
fn log_drivers_honor_their_retention_options() {
    let cluster = cluster(1, 0);
    create(
        &cluster,
        &["--log-driver", "none"],
        "echo secret; sleep 100000",
    );
    cluster.until("it runs", || cluster.running("node-1", "web").len() == 1);
    let none = cluster.attempt("node-1", &["service", "logs", "web"]);
    assert!(none.err.contains("log driver is none"), "{}", none.err);
    let log = cluster.list("node-1", &["container", "ls"])[0]["log"]
        .as_str()
        .unwrap()
        .to_owned();
    assert_ne!(cluster.run("node-1", &["test", "-e", &log]).code, 0);
    let refuse = |options: &[&str], words: &str| {
        let create = ["service", "create", "-d", "--name", "no"];
        let output = cluster.attempt("node-1", &[&create, options, &["box:1", "sh"]].concat());
        assert!(
            output.code != 0 && output.err.contains(words),
            "{}",
            output.err
        );
    };
    refuse(&["--log-driver", "awslogs"], "fluentd or none");
    refuse(&["--log-opt", "max-size=huge"], "max-size=10m");
    refuse(&["--log-opt", "colour=red"], "max-size, max-file");
    attributes_and_the_host_gateway_reach_a_task(&cluster);
    a_collector_gets_every_line_despite_its_outage_and_a_restart(&cluster);
}

fn attributes_and_the_host_gateway_reach_a_task(cluster: &Cluster) {
    let create = "service create -d --name tagged --host node:host-gateway --env STAGE=a,b --log-opt env=STAGE \
                  --log-opt labels=com.docker.swarm.service.name --log-opt tag={{.ImageName}} \
                  --restart-condition none box:1 cat /etc/hosts";
    cluster.skep_ok("node-1", create);
    let read = || {
        cluster
            .skep_output("node-1", "service logs --raw --details tagged")
            .out
    };
    cluster.until("it has printed", || read().contains("\tnode\n"));
    let logs = read();
    let line = logs.lines().find(|line| line.ends_with("\tnode")).unwrap();
    let attributes = ",STAGE=a%2Cb,com.docker.swarm.service.name=tagged,tag=box:1";
    assert!(line.contains(attributes), "{line}");
    let address = line.split_whitespace().nth(1).unwrap();
    let bridge = cluster.shell("node-1", "ip -4 address show skep0");
    assert!(
        bridge.contains(&format!("inet {address}/")),
        "{line}\n{bridge}"
    );
}

fn a_collector_gets_every_line_despite_its_outage_and_a_restart(cluster: &Cluster) {
    const COLLECTOR: &str = "127.0.0.1:5140";
    let create = format!(
        "service create -d --name sent --log-driver syslog --log-opt syslog-address=tcp://{COLLECTOR} box:1 sh -c"
    );
    let script = "trap 'echo line end; exit' TERM; i=0; while :; do echo line $i; i=$((i+1)); sleep 0.02; done";
    cluster.skep(
        "node-1",
        &[create.split(' ').collect(), vec![script]].concat(),
    );
    cluster.until("it logs without a collector", || {
        cluster
            .skep_output("node-1", "service logs sent")
            .out
            .contains("line 20\n")
    });
    let listener = cluster
        .lab
        .in_network("node-1", || TcpListener::bind(COLLECTOR));
    let listener = listener.unwrap().unwrap();
    let (sender, lines) = std::sync::mpsc::channel();
    // One connection from each daemon.
    std::thread::spawn(move || {
        for stream in listener.incoming().take(2) {
            for line in BufReader::new(stream.unwrap())
                .lines()
                .map_while(Result::ok)
            {
                let _ = sender.send(line.split_once(": line ").map(|(_, it)| it.to_owned()));
            }
        }
    });
    let mut seen: Vec<String> = Vec::new();
    let mut until = |what, holds: &dyn Fn(&[String]) -> bool| {
        cluster.until(what, || {
            seen.extend(lines.try_iter().flatten());
            holds(&seen)
        });
        seen.clone()
    };
    until("the backlog arrives", &|seen| seen.len() > 30);
    cluster.lab.kill_daemon("node-1").unwrap();
    cluster.start("node-1");
    let count = until("what was sent is read", &|_| true).len();
    until("more arrives", &|seen| seen.len() > count + 30);
    cluster.skep_ok("node-1", "service rm sent");
    let seen = until("the last line arrives", &|seen| {
        seen.last().is_some_and(|line| line == "end")
    });
    let numbers: Vec<usize> = seen.iter().filter_map(|line| line.parse().ok()).collect();
    // The kill may come between a delivery and the saving of its position.
    let jumps: Vec<_> = numbers
        .windows(2)
        .filter(|pair| pair[1] != pair[0] + 1)
        .collect();
    let repeats_at_most_once =
        matches!(jumps[..], [] | [[_, _]]) && jumps.iter().all(|pair| pair[1] <= pair[0]);
    assert!(numbers[0] == 0 && repeats_at_most_once, "{numbers:?}");
}

#[test]
fn each_driver_keeps_the_newest_lines_in_the_configured_files() {
    let cluster = cluster(1, 0);
    let script = "i=0; while [ $i -lt 20000 ]; do echo line $i; i=$((i+1)); done; sleep 100000";
    for driver in ["--log-driver=json-file", "--log-driver=local"] {
        let options = [
            driver,
            "--log-opt=max-size=64k",
            "--log-opt=max-file=2",
            "--stop-signal=KILL",
        ];
        create(&cluster, &options, script);
        let read = || cluster.attempt("node-1", &["service", "logs", "web"]).out;
        cluster.until("all is written", || {
            read().contains("line 19999") && cluster.running("node-1", "web").len() == 1
        });
        let (_, kept) = numbers(&read()).pop_first().unwrap();
        assert!(
            kept[0] > 10_000 && kept.iter().copied().eq(kept[0]..20_000),
            "{driver}: {kept:?}"
        );
        let task = cluster.running("node-1", "web").remove(0);
        let inspect = [
            "container",
            "inspect",
            "--format={{.LogPath}}",
            task["id"].as_str().unwrap(),
        ];
        let path = cluster.skep("node-1", &inspect);
        let there = |ending| {
            cluster
                .run(
                    "node-1",
                    &["test", "-e", &format!("{}{ending}", path.trim())],
                )
                .code
                == 0
        };
        assert_eq!(["", ".1", ".2"].map(there), [true, true, false], "{driver}");
        cluster.skep("node-1", &["service", "rm", "web"]);
    }
}
