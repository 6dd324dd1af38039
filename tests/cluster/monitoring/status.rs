//! `skep status` and notifications on real daemons.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use serde_json::Value;
use skep_harness::cluster::{Cluster, node};
use skep_harness::packages;

use super::metrics::scrape;
use crate::SKEP;

const ON: &str = "node-1";
const BOX: &str = "localhost/box:1";

fn import_busybox(cluster: &Cluster) {
    // A node has a /tmp of its own.
    let directory = tempfile::tempdir_in("/var/tmp").unwrap();
    let bin = directory.path().join("root/bin");
    std::fs::create_dir_all(&bin).unwrap();
    let tree = packages::tree(&["busybox-static"]);
    let program = ["bin/busybox", "usr/bin/busybox"].map(|path| tree.join(path));
    std::fs::copy(
        program.iter().find(|path| path.exists()).unwrap(),
        bin.join("sh"),
    )
    .unwrap();

    let archive = directory.path().join("box.tar");
    std::fs::write(&archive, packages::layer(&directory.path().join("root"))).unwrap();
    cluster.skep(ON, &["image", "import", archive.to_str().unwrap(), BOX]);
}

/// Returns the exit code of `skep status`, and its JSON.
fn status(cluster: &Cluster, on: &str) -> (i32, Value) {
    let output = cluster.skep_output(on, "status --format json");
    (
        output.code,
        serde_json::from_str(&output.out).unwrap_or_default(),
    )
}

fn find(cluster: &Cluster, on: &str, name: &str) -> Option<Value> {
    let (_, status) = status(cluster, on);
    let mut problems = status["problems"].as_array()?.iter();
    problems.find(|problem| problem["name"] == name).cloned()
}

/// Runs a line in which `skep` is the program under test.
fn shell(cluster: &Cluster, line: &str) -> String {
    cluster.shell(ON, &format!("skep() {{ {SKEP} \"$@\"; }}; {line}"))
}

/// A webhook receiver outside the cluster.
pub(crate) struct Receiver {
    listener: TcpListener,
    pub url: String,
    accepted: Vec<Value>,
}

impl Receiver {
    pub fn new(cluster: &Cluster) -> Self {
        let listener = cluster
            .lab
            .in_network("outside", || TcpListener::bind("0.0.0.0:0"));
        let listener = listener.unwrap().unwrap();
        listener.set_nonblocking(true).unwrap();
        let (host, port) = (
            cluster.lab.address("outside").unwrap(),
            listener.local_addr().unwrap().port(),
        );
        Self {
            listener,
            url: format!("http://{host}:{port}/hooks/s3cret"),
            accepted: Vec::new(),
        }
    }

    /// Responds to a waiting request with `code`, and returns its body.
    pub fn serve(&mut self, code: u16) -> Option<Value> {
        let (mut stream, _) = self.listener.accept().ok()?;
        let body = read_body(&stream)?;
        write!(
            stream,
            "HTTP/1.1 {code} X\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
        )
        .ok()?;
        self.accepted.extend((code == 200).then(|| body.clone()));
        Some(body)
    }

    /// The IDs of the accepted messages that list a crash loop under `key`, without repeats.
    fn crash_loops(&self, key: &str) -> Vec<&Value> {
        let has_it = |message: &&Value| {
            let mut problems = message[key].as_array().unwrap().iter();
            problems.any(|problem| problem["name"] == "crash-loop")
        };
        let mut ids = Vec::from_iter(
            self.accepted
                .iter()
                .filter(has_it)
                .map(|message| &message["id"]),
        );
        ids.dedup();
        ids
    }
}

fn read_body(stream: &TcpStream) -> Option<Value> {
    stream.set_read_timeout(Some(Duration::from_secs(5))).ok()?;
    let (mut reader, mut length) = (BufReader::new(stream), 0);
    for line in reader.by_ref().lines().map_while(Result::ok) {
        match line.strip_prefix("content-length: ") {
            Some(number) => length = number.parse().ok()?,
            None if line.is_empty() => break,
            None => {}
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body).ok()?;
    serde_json::from_slice(&body).ok()
}

#[test]
fn a_webhook_gets_the_start_and_the_end_of_a_crash_loop_across_the_death_of_the_leader() {
    let cluster = Cluster::up_with(SKEP, 3, 0, &["--metrics-addr", "{address}:9323"]);
    import_busybox(&cluster);
    cluster.until("all is well", || status(&cluster, ON).0 == 0);
    let mut receiver = Receiver::new(&cluster);
    cluster.skep_ok(ON, &format!("notify add --after 2s team {}", receiver.url));
    shell(
        &cluster,
        &format!("skep service create -d --name app --restart-delay 200ms {BOX} sh -c 'exit 3'"),
    );

    let mut refused = None;
    cluster.until("the start is sent", || {
        refused = receiver.serve(503);
        refused.is_some()
    });
    let leader = cluster.leader(ON).unwrap();
    assert!(
        scrape(&cluster, &leader)
            .contains("skep_problem{problem=\"crash-loop\",severity=\"critical\"")
    );
    assert_eq!(
        cluster.list(ON, &["service", "ls"])[0]["status"],
        "crash-loop"
    );
    assert!(
        !cluster
            .skep_ok(ON, "notify ls --no-trunc")
            .contains("s3cret")
    );
    assert_eq!(status(&cluster, ON).0, 4);

    cluster.lab.kill(&leader).unwrap();
    while receiver.serve(503).is_some() {}
    cluster.until("the next leader delivers the start", || {
        receiver.serve(200);
        !receiver.crash_loops("started").is_empty()
    });
    let survivor = (1..=3).map(node).find(|name| *name != leader).unwrap();
    cluster.skep_ok(&survivor, "service scale -d app=0");
    cluster.until("the end is delivered", || {
        receiver.serve(200);
        !receiver.crash_loops("ended").is_empty()
    });

    assert_eq!(receiver.crash_loops("started"), [&refused.unwrap()["id"]]);
    assert_eq!(receiver.crash_loops("ended").len(), 1);
    assert_eq!(cluster.logged(&survivor, "s3cret"), 0);
}

/// The name of a problem, what causes it, and what must be done before its advised command.
const CASES: [(&str, &str, &str); 9] = [
    (
        "container-paused",
        "$create --constraint node.hostname==node-1 skep/hello; skep rollout status app; skep pause $(skep ps -q)",
        "",
    ),
    (
        "replicas-missing",
        "$create --constraint node.labels.a==1 skep/hello",
        "",
    ),
    (
        "job-stuck",
        "$create --mode replicated-job --constraint node.labels.b==1 $box true",
        "",
    ),
    (
        "out-of-memory",
        "$create --limit-memory 40m $box 'dd if=/dev/zero of=/dev/null bs=50M count=1 || exit; sleep 999'",
        "",
    ),
    (
        "out-of-memory",
        "$create --limit-memory 40m $box 'dd if=/dev/zero of=/dev/null bs=50M count=1; sleep 999'",
        "",
    ),
    (
        "update-paused",
        "$create -e CODE= $box '${CODE:+exit 1}; sleep 999'; skep rollout status app; skep service update -d --update-failure-action pause --env-add CODE=1 app",
        "",
    ),
    (
        "job-failed",
        "$create --mode replicated-job --schedule @yearly --restart-condition none -e CODE=1 $box 'exit $CODE'; skep job run -d app",
        "skep service update -d --env-add CODE=0 app",
    ),
    (
        "volume-wait",
        "$create --mount source=data,target=/data --constraint node.hostname==node-2 skep/hello; skep rollout status app; \
         skep node update --availability drain node-2",
        "",
    ),
    (
        "no-backends",
        "$create --route http://shop.test,port=80 --constraint node.labels.c==1 skep/hello",
        "skep node update --label-add c=1 node-1",
    ),
];

/// Waits for a problem, runs its command, and waits for its end.
fn follow_advice(cluster: &Cluster, name: &str, preparation: &str) {
    let mut problem = None;
    cluster.until(&format!("{name} is listed"), || {
        problem = find(cluster, ON, name);
        problem.is_some()
    });
    shell(cluster, preparation);
    shell(cluster, problem.unwrap()["command"].as_str().unwrap());
    cluster.until(&format!("{name} ends"), || {
        status(cluster, ON).1["quorum"] == true && find(cluster, ON, name).is_none()
    });
}

#[test]
#[ignore = "slow tier"]
fn the_advised_commands_end_their_problems() {
    let cluster = Cluster::up(SKEP, 3, 0);
    import_busybox(&cluster);
    let create = "skep service create -d --name app --stop-signal KILL";
    for (name, cause, preparation) in CASES {
        shell(
            &cluster,
            &cause
                .replace("$create", create)
                .replace("$box", &format!("{BOX} sh -c")),
        );
        follow_advice(&cluster, name, preparation);
        cluster.until(&format!("all is well after {name}"), || {
            status(&cluster, ON).0 == 0
        });
        cluster.skep_ok(ON, "service rm app");
    }

    cluster.lab.kill("node-3").unwrap();
    follow_advice(&cluster, "manager-unreachable", "");
    follow_advice(&cluster, "node-down", "");
    cluster.until("all is well", || status(&cluster, ON).0 == 0);
}

#[test]
#[ignore = "slow tier"]
fn a_reader_learns_which_managers_are_missing_without_a_quorum() {
    let cluster = Cluster::up(SKEP, 3, 0);
    let token = cluster.skep_ok(ON, "token create --role read monitor");
    let host = format!("tcp://{}:2377", cluster.lab.address(ON).unwrap());
    let remote = |words: &[&str]| {
        let token = format!("SKEP_TOKEN={}", token.trim());
        cluster.run(
            "outside",
            &[&["env", &token, SKEP, "-H", &host], words].concat(),
        )
    };
    cluster.until("all is well", || remote(&["status"]).code == 0);
    assert_eq!(
        remote(&["notify", "add", "a", "http://127.0.0.1:1"]).code,
        15
    );

    for lost in ["node-2", "node-3"] {
        cluster.lab.kill(lost).unwrap();
    }
    cluster.until("the quorum is lost", || {
        status(&cluster, ON).1["quorum"] == false
    });
    let output = remote(&["status"]);
    assert_eq!(output.code, 4, "{output:?}");
    for name in [
        "no-quorum",
        "manager-unreachable: node node-2",
        "manager-unreachable: node node-3",
    ] {
        assert!(output.out.contains(name), "{output:?}");
    }
    assert!(!output.out.contains("skep node"), "{output:?}");
}

#[test]
#[ignore = "slow tier"]
fn a_webhook_gets_the_loss_and_the_return_of_the_quorum() {
    let cluster = Cluster::up(SKEP, 3, 0);
    let mut receiver = Receiver::new(&cluster);
    cluster.skep_ok(ON, &format!("notify add --after 3s team {}", receiver.url));
    let mut await_message = |key: &str| {
        cluster.until(&format!("no-quorum has {key}"), || {
            let message = receiver.serve(200).unwrap_or_default();
            message[key][0]["name"] == "no-quorum"
        });
    };

    for is_leader_left in [true, false] {
        let leader = cluster.leader(ON).unwrap();
        let mut lost = Vec::from_iter((1..=3).map(node));
        let left = lost
            .iter()
            .position(|name| (*name == leader) == is_leader_left);
        lost.remove(left.unwrap());

        lost.iter().for_each(|name| cluster.lab.kill(name).unwrap());
        await_message("started");
        lost.iter()
            .for_each(|name| cluster.lab.start(name).unwrap());
        await_message("ended");
        cluster.until("all is well", || status(&cluster, ON).0 == 0);
    }
}

#[test]
#[ignore = "slow tier"]
fn updates_jobs_and_a_change_of_leader_are_no_problems() {
    // The one task of a service must be replaced within the default grace of an outage.
    let cluster = Cluster::alone(SKEP, 3, 0);
    import_busybox(&cluster);
    let create = "service create --update-monitor 500ms";
    cluster.skep_ok(
        ON,
        &format!("{create} --name web --replicas 3 --publish 8080:80 skep/hello"),
    );
    cluster.skep_ok(
        ON,
        &format!("{create} --name one --route http://shop.test,port=80 skep/hello"),
    );
    cluster.until("all is well", || status(&cluster, ON).0 == 0);

    shell(
        &cluster,
        &format!(
            "skep service create -d --name job --mode replicated-job --replicas 4 {BOX} sh -c true"
        ),
    );
    for name in ["web", "one"] {
        cluster.skep_ok(ON, &format!("service update -d --force {name}"));
    }
    let leader = cluster.leader(ON).unwrap();
    let on = &(1..=3).map(node).find(|name| *name != leader).unwrap();
    cluster.skep_ok(on, &format!("node demote {leader}"));

    cluster.until("the updates and the job are done", || {
        let (code, status) = status(&cluster, on);
        assert_eq!(code, 0, "{status}");
        let services = cluster.list(on, &["service", "ls"]);
        Vec::from_iter(services.iter().map(|service| &service["status"]))
            == ["succeeded", "running", "running"]
    });
}

#[test]
#[ignore = "slow tier"]
fn a_server_that_hangs_or_closes_its_published_port_is_listed() {
    let cluster = Cluster::up(SKEP, 1, 0);
    import_busybox(&cluster);
    let create = "skep service create --name app -p 8080:80 --stop-signal KILL --update-monitor 2s";
    shell(
        &cluster,
        &format!("{create} {BOX} sh -c 'httpd -f & echo $! >/pid; sleep 999'"),
    );
    let task = cluster.skep_ok(ON, "service ps -q app");
    let signal = |name| {
        shell(
            &cluster,
            &format!(
                "skep task exec {} sh -c 'kill -{name} $(cat /pid)'",
                task.trim()
            ),
        )
    };

    signal("STOP");
    let address = (cluster.lab.address(ON).unwrap(), 8080);
    let _client = cluster
        .lab
        .in_network("outside", move || TcpStream::connect(address))
        .unwrap()
        .unwrap();
    cluster.until("it hangs", || {
        find(&cluster, ON, "service-impaired").is_some()
    });
    signal("CONT");
    cluster.until("all is well", || status(&cluster, ON).0 == 0);
    signal("KILL");
    cluster.until("it is down", || {
        find(&cluster, ON, "service-down").is_some()
    });
}
