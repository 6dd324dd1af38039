//! Daily work by service name, from a machine that has only the client.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::json;
use skep_harness::cluster::{Cluster, CommandOutput};
use skep_harness::workstation::{Background, allow_ssh, postgres_client};
use skep_harness::{packages, programs};

use crate::SKEP;
use crate::support::remote_client::RemoteClient;

const CLIENT: &str = env!("CARGO_BIN_EXE_skep-remote-tested");
const TOOLS: &str = "localhost/tools:1";
const SECRET: &str = "open-sesame";

/// `app` has no shell.
const STACK: &str = "
secrets: {key: {file: key}}
volumes: {rows: {}}
services:
  app:
    image: skep/hello
    user: '1000'
    secrets: [key]
    deploy: &quick {update_config: {monitor: 100ms}, resources: {limits: {memory: 200M}}}
  web:
    image: localhost/tools:1
    command: [sh, -c, 'echo serving $$COLOUR; exec sleep 9999']
    environment: {COLOUR: blue}
    secrets: [key]
    stop_signal: SIGKILL
    deploy: *quick
";
const DATABASE: &str = "  db:
    image: postgres:15
    volumes: ['rows:/rows']
    deploy: *quick
";

/// A developer of the stack `shop`.
struct Developer<'a> {
    remote: RemoteClient<'a>,
    /// The start of each command line.
    skep: String,
}

impl<'a> Developer<'a> {
    fn new(cluster: &'a Cluster, managers: &[usize], stack: &str) -> Self {
        let remote = RemoteClient::new(cluster, managers, &["--stack", "shop", "dev"]);
        let home = remote.home.path();
        let config = json!({"Entrypoint": ["/bin/busybox"], "Cmd": ["sh"]});
        fs::write(
            home.join("image"),
            packages::image(TOOLS, &packages::tree(&["busybox-static"]), config),
        )
        .unwrap();
        fs::write(home.join("key"), SECRET).unwrap();
        fs::write(home.join("stack.yaml"), stack).unwrap();

        let home = home.display();
        cluster.skep_ok("node-1", &format!("image load -i {home}/image"));
        cluster.skep_ok("node-1", &format!("stack deploy -c {home}/stack.yaml shop"));
        let skep = format!(
            "env HOME={home} SKEP_HOST={} SKEP_TOKEN={} {CLIENT}",
            remote.host, remote.token
        );
        Self { remote, skep }
    }

    fn attempt(&self, script: &str) -> CommandOutput {
        let script = format!("cd /tmp; skep() {{ {} \"$@\"; }}; {script}", self.skep);
        self.remote.cluster.run("outside", &["sh", "-ec", &script])
    }

    #[track_caller]
    fn expect(&self, script: &str, code: i32, text: &str) {
        let ended = self.attempt(script);
        let printed = ended.out + &ended.err;
        assert!(
            ended.code == code && printed.contains(text),
            "{script}: {}: {printed}",
            ended.code
        );
    }

    fn until(&self, script: &str, text: &str) {
        self.remote
            .cluster
            .until(script, || self.attempt(script).out.contains(text));
    }

    fn start(&self, line: &str, ready: &str) -> Background {
        Background::start(self.remote.cluster, &format!("{} {line}", self.skep), ready)
    }

    /// Starts a run and a debug container, which ignore signals and their input.
    fn sessions(&self) -> [Background; 2] {
        [
            "service run".to_owned(),
            format!("task debug --image {TOOLS}"),
        ]
        .map(|command| {
            self.start(
                &format!("{command} -i shop_web sh -c 'echo up; sleep 9999'"),
                "up",
            )
        })
    }
}

fn until_nothing_is_left(cluster: &Cluster, manager: &str, node: &str) {
    cluster.until("no run and no debug container is left", || {
        [(manager, "service ls"), (node, "ps -a --no-trunc")]
            .iter()
            .all(|(on, line)| {
                let listed = cluster.skep_output(on, line);
                listed.code == 0 && !listed.out.contains("-run-") && !listed.out.contains("debug-")
            })
    });
}

fn work_on_tasks(developer: &Developer<'_>) {
    developer.expect(
        "echo input | skep service run -i shop_web sh -c 'echo $COLOUR $(cat - /run/secrets/key); exit 7'",
        7,
        &format!("blue input {SECRET}"),
    );
    developer.expect(
        &format!(
            "echo 'cat $TASK_ROOT/run/secrets/key' | skep task debug --image {TOOLS} shop_app"
        ),
        0,
        SECRET,
    );
    developer.expect(
        "echo report >a; skep task cp a shop_web:/b; skep task cp shop_web.1:/b c; cat c",
        0,
        "report",
    );
    developer.expect("skep service stats shop_web", 0, "/ 200MiB");
}

#[test]
fn a_stack_token_works_in_its_tasks_and_is_audited() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let developer = Developer::new(&cluster, &[1], STACK);
    work_on_tasks(&developer);
    developer.expect("skep exec shop_web true", 127, "not found in the container");

    let label = "--label com.docker.stack.namespace=bank";
    cluster.skep_ok(
        "node-1",
        &format!("service create --name bank_web {label} skep/hello"),
    );
    let task = cluster.skep_ok("node-1", "service ps -q bank_web");
    for line in [
        "service run X",
        "service port-forward X 80",
        "service stats X",
        "service logs X",
        "task exec X true",
        "exec X true",
        "logs X",
        "task debug --image skep/hello X",
        "task cp X:/etc/hosts .",
        "task cp a X:/",
    ] {
        for reference in ["bank_web", task.trim()] {
            developer.expect(
                &format!("skep {}", line.replace('X', reference)),
                15,
                "is for stack shop",
            );
        }
    }
    developer.expect(
        "skep task exec --privileged shop_web true",
        15,
        "--privileged",
    );
    developer.expect("skep audit", 15, "may not");
    assert!(!developer.attempt("skep service stats").out.contains("bank"));

    let entries = cluster.skep(
        "node-1",
        &[
            "audit",
            "--by",
            "token:dev@",
            "--format",
            "{{.Action}} {{.Result}} {{.Object}}",
        ],
    );
    for entry in [
        "start-run accepted shop_web sh\n",
        "copy-to-task accepted shop_web.1",
        "exec refused bank_web true",
    ] {
        assert!(entries.contains(entry), "{entry}: {entries}");
    }
    let all = cluster.skep_ok("node-1", "audit --tail all");
    assert!(
        all.contains("shop_key") && !all.contains(SECRET) && !all.contains("blue"),
        "{all}"
    );
    until_nothing_is_left(&cluster, "node-1", "node-1");
}

#[test]
#[ignore = "slow tier"]
fn psql_follows_an_update_and_a_run_leaves_the_database_its_volume() {
    let cluster = Cluster::up(SKEP, 1, 1);
    cluster.skep_ok("node-1", "node update --availability pause node-1");
    cluster.skep_ok(
        "node-1",
        &format!("image load -i {}", programs::postgres().display()),
    );
    let developer = Developer::new(&cluster, &[1], &format!("{STACK}{DATABASE}"));
    work_on_tasks(&developer);
    cluster.skep_ok("node-1", "node update --availability active node-1");

    let mut forward = developer.start("service port-forward shop_db 5432", "127.0.0.1:5432");
    let psql = postgres_client("psql", 5432);
    developer.until(
        &format!("{psql} -c 'create table rows (n int)'"),
        "CREATE TABLE",
    );
    developer.expect(
        &format!("seq 500000 | {psql} -c 'copy rows from stdin'"),
        0,
        "COPY 500000",
    );
    developer.expect("skep service update --force shop_db", 0, "");
    developer.until(
        &format!("{psql} -c 'copy rows to stdout' | wc -l"),
        "500000",
    );

    let write = "skep service run shop_db sh -c 'cat /rows/PG_VERSION && touch /rows/note'";
    developer.expect(write, 1, "Read-only file system");
    developer.expect("skep service scale shop_db=0", 0, "");
    cluster.until("the run may write", || developer.attempt(write).code == 0);
    developer.expect(
        "skep service scale shop_db=1; skep task exec shop_db ls /rows",
        0,
        "note",
    );

    cluster.skep_ok("node-1", "token rm dev");
    developer.expect(&format!("{psql} -c 'select 1'"), 2, "");
    assert_eq!(forward.child.wait().unwrap().code(), Some(15));
    let entries = cluster.skep_ok("node-1", "audit --object port=5432");
    assert!(entries.contains("forward-port"), "{entries}");
}

#[test]
#[ignore = "slow tier"]
fn stalled_transfers_do_not_block_a_forward() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let _keys = allow_ssh(&cluster, "node-1");
    let mut developer = Developer::new(&cluster, &[1], STACK);
    developer.expect(
        "skep task exec -d shop_web /bin/busybox nc -ll -p 81 -e /bin/busybox cat /dev/zero",
        0,
        "",
    );

    for skep in [
        developer.skep.clone(),
        format!("{CLIENT} -H ssh://admin@node-1"),
    ] {
        developer.skep = skep;
        let _forward = developer.start("service port-forward shop_web 81", "127.0.0.1:81");
        let stall = || {
            let mut socket = TcpStream::connect("127.0.0.1:81").unwrap();
            socket
                .set_read_timeout(Some(Duration::from_secs(30)))
                .unwrap();
            socket.read_exact(&mut vec![0; 2 << 20]).unwrap();
            // Neither end reads any more.
            socket
                .set_write_timeout(Some(Duration::from_millis(500)))
                .unwrap();
            while socket.write_all(&[0; 8192]).is_ok() {}
            socket
        };
        let stalled = || Vec::from_iter(std::iter::repeat_with(stall).take(10));
        cluster.lab.in_network("outside", stalled).unwrap();
    }
}

#[test]
#[ignore = "slow tier"]
fn a_run_holds_its_directory_and_is_not_repeated_after_a_drain() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let _developer = Developer::new(&cluster, &[1], STACK);
    let skep = |line: &str| cluster.skep_ok("node-1", line);
    cluster.shell(
        "node-1",
        "mkdir /tmp/rows; echo 'echo repair >>/rows/log; sleep 9999' >/tmp/rows/repair",
    );
    skep("swarm update --task-history-limit 0");
    skep(&format!(
        "service create -d --name db --replicas 0 --stop-signal KILL --mount type=bind,src=/tmp/rows,dst=/rows {TOOLS} sleep 9999"
    ));

    let run = skep("service run -d db sh /rows/repair");
    let written = || cluster.run("node-1", &["cat", "/tmp/rows/log"]).out;
    cluster.until("the run writes", || written() == "repair\n");
    skep("service scale -d db=1");
    cluster.until("the service waits for the run", || {
        skep("service ps --no-trunc db").contains(run.trim())
    });

    skep("node update --availability drain node-1");
    cluster.until("no container runs", || skep("ps -q").is_empty());
    skep("node update --availability active node-1");
    cluster.until("the service runs", || {
        cluster.running("node-1", "db").len() == 1
    });
    assert_eq!(written(), "repair\n");
    assert!(
        skep(&format!("service ps {run}"))
            .to_lowercase()
            .contains("shutdown")
    );
    assert!(
        !skep(&format!("service ps {run}"))
            .to_lowercase()
            .contains("pending")
    );
}

#[test]
#[ignore = "slow tier"]
fn a_run_gets_the_version_that_serves_and_a_slot_shows_its_last_crash() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let developer = Developer::new(&cluster, &[1], STACK);
    developer.expect(
        "skep task cp shop_web:/proc/1/status .",
        1,
        "would be empty",
    );

    let update = "skep service update --update-order start-first --update-failure-action pause --env-add COLOUR=red \
        --health-cmd false --health-interval 100ms --health-retries 1 shop_web";
    assert_ne!(developer.attempt(update).code, 0);
    for reference in ["shop_web", "shop_web.1"] {
        developer.expect(
            &format!("skep service run {reference} env"),
            0,
            "COLOUR=blue",
        );
    }
    developer.expect("skep service run shop_web true", 0, "an earlier version");

    let volume = "--mount src=rows{{.Task.Slot}},dst=/rows";
    cluster.skep_ok("node-1", &format!("service create -d --name db --replicas 2 --restart-delay 1h {volume} {TOOLS} echo cause"));
    cluster.until("both slots wait for a restart", || {
        cluster
            .skep_ok("node-1", "service ps -q db")
            .lines()
            .count()
            == 4
    });
    assert!(
        cluster
            .skep_ok("node-1", "task logs db.1")
            .contains("cause")
    );
    assert!(
        cluster
            .skep_output("node-1", "service run db.2")
            .err
            .contains("first slot")
    );
}

#[test]
#[ignore = "slow tier"]
fn a_forward_waits_for_a_slow_start_and_a_drained_run_does_not_succeed() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let slow = "  slow:
    image: localhost/tools:1
    command: [sh, -c, 'sleep 15; nc -ll -p 81 -e /bin/busybox echo open']
    healthcheck: {test: [CMD, /bin/busybox, nc, 127.0.0.1, '81'], start_period: 5m, start_interval: 1s}
    deploy: {replicas: 0}
";
    let developer = Developer::new(&cluster, &[1], &format!("{STACK}{slow}"));
    developer.expect("skep service scale -d shop_slow=1", 0, "");
    developer.until("skep task exec shop_slow /bin/busybox echo runs", "runs");
    let _forward = developer.start("service port-forward shop_slow 81", "127.0.0.1:81");
    developer.expect("bash -c 'cat </dev/tcp/127.0.0.1/81'", 0, "open");

    let line =
        "service run shop_slow sh -c 'trap \"exit 0\" TERM; echo up; while sleep 1; do :; done'";
    let mut run = developer.start(line, "up");
    cluster.skep_ok("node-1", "node update --availability drain node-1");
    assert_eq!(run.child.wait().unwrap().code(), Some(125));
}

#[test]
#[ignore = "slow tier"]
fn a_task_inherits_no_process_from_a_debug_container() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let developer = Developer::new(&cluster, &[1], STACK);
    let debug = format!("task debug --image {TOOLS} shop_web sh -c");
    developer.expect(
        &format!("skep {debug} '(sleep 99; true) & sleep 1; exit 3'"),
        3,
        "",
    );
    drop(developer.start(&format!("{debug} 'sleep 99 & echo up; wait'"), "up"));
    until_nothing_is_left(&cluster, "node-1", "node-1");

    // The task's program never reaps, so each would still be there.
    let parents = developer
        .attempt("skep task exec shop_web /bin/busybox ps -o ppid")
        .out;
    assert_eq!(
        Vec::from_iter(parents.split_whitespace()),
        ["PPID", "0", "0"]
    );
}

#[test]
#[ignore = "slow tier"]
fn files_and_logs_outlive_their_task() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let developer = Developer::new(&cluster, &[1], STACK);
    let line = developer.attempt("skep service logs shop_web").out;
    let printed = line.split(' ').next().unwrap();
    developer.expect(
        &format!("echo core >a; skep task cp a {printed}:/core"),
        0,
        "",
    );
    developer.expect("skep service update --env-add COLOUR=green shop_web", 0, "");
    developer.expect(&format!("skep task cp {printed}:/core b; cat b"), 0, "core");
    developer.expect(&format!("skep task cp a {printed}:/"), 1, "not running");

    developer.expect("skep service scale shop_web=0", 0, "");
    developer.expect(
        "skep service run --entrypoint /missing shop_web",
        127,
        "/missing",
    );
    developer.expect(
        "head -c 9000000 /dev/zero | skep service run -i shop_web cat | wc -c",
        0,
        "9000000",
    );
    let run = developer
        .attempt("skep service run -d shop_web echo indexed")
        .out;
    developer.until(&format!("skep service logs {run}"), "indexed");

    let small = "--log-opt max-size=10k --log-opt max-file=2 --stop-signal KILL";
    let create = format!("service create --name noisy {small} {TOOLS} sh -c");
    // The supervisor writes up to 1 MiB to one file at once. These records are 4 MiB, so some are always rotated away.
    let script = "sleep 1; seq 60000; sleep 9999";
    cluster.skep("node-1", &Vec::from_iter(create.split(' ').chain([script])));
    cluster.until("the rotation is named", || {
        cluster
            .skep_output("node-1", "service logs --since 1h noisy")
            .err
            .contains("rotated")
    });

    cluster.skep_ok("node-1", "service rm noisy shop_web shop_app");
    cluster.until("no container is left", || {
        cluster.skep_ok("node-1", "ps -aq").is_empty()
    });
    cluster.lab.kill_daemon("node-1").unwrap();
    cluster.start("node-1");
    developer.until(&format!("skep service logs {run}"), "indexed");
    let whole = developer.attempt("skep service logs --raw --since 1h shop_web");
    assert_eq!(
        (&*whole.out, &*whole.err),
        ("serving blue\nserving green\n", "")
    );
    developer.expect(&format!("skep task logs {printed}"), 0, "serving blue");
    developer.expect("skep service logs noisy", 15, "is for stack shop");
}

#[test]
#[ignore = "slow tier"]
fn a_lost_client_daemon_node_or_leader_leaves_no_container() {
    let cluster = Cluster::up(SKEP, 3, 1);
    for manager in 1..=3 {
        cluster.skep_ok(
            "node-1",
            &format!("node update --availability pause node-{manager}"),
        );
    }
    let developer = Developer::new(&cluster, &[1], STACK);
    drop(developer.sessions());
    until_nothing_is_left(&cluster, "node-2", "node-4");

    let lose = |fault: &dyn Fn(), repair: &dyn Fn()| {
        developer.until("skep task exec shop_web /bin/busybox echo runs", "runs");
        let sessions = developer.sessions();
        fault();
        for mut session in sessions {
            cluster.until("the client ends", || {
                session.child.try_wait().unwrap().is_some()
            });
            assert_eq!(session.child.wait().unwrap().code(), Some(125));
        }
        repair();
        until_nothing_is_left(&cluster, "node-2", "node-4");
    };
    let lab = &cluster.lab;
    lose(&|| lab.cut("outside").unwrap(), &|| {
        lab.heal("outside").unwrap()
    });
    lose(&|| lab.kill_daemon("node-4").unwrap(), &|| {
        cluster.start("node-4")
    });

    let run = developer
        .attempt("skep service run -d shop_web sh -c 'echo once; sleep 9999'")
        .out;
    developer.until(&format!("skep service logs {run}"), "once");
    lose(&|| lab.kill("node-4").unwrap(), &|| cluster.start("node-4"));
    assert_eq!(
        developer
            .attempt(&format!("skep service logs --raw {run}"))
            .out,
        "once\n"
    );

    assert_eq!(cluster.leader("node-2").as_deref(), Some("node-1"));
    lose(&|| lab.kill("node-1").unwrap(), &|| ());
    let audit = cluster.skep_output("node-2", "audit");
    assert!(
        audit.code == 1 && audit.err.contains("manager node-1"),
        "{}",
        audit.err
    );
}

#[test]
#[ignore = "slow tier"]
fn an_ssh_context_does_the_same_and_the_audit_log_names_the_user_behind_sudo() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let _keys = allow_ssh(&cluster, "node-1");
    let mut developer = Developer::new(&cluster, &[1], STACK);
    developer.skep = format!("{CLIENT} -H ssh://admin@node-1");
    work_on_tasks(&developer);
    developer.expect("skep exec shop_web true", 127, "not found in the container");
    developer.expect("skep audit --by 'admin@node-1 as root'", 0, "debug-task");

    // The SSH server does not notice this.
    let _sessions = developer.sessions();
    cluster.lab.cut("outside").unwrap();
    until_nothing_is_left(&cluster, "node-1", "node-1");
}
