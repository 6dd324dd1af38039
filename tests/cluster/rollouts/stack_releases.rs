//! A stack deploy as one release: turns, migrations, the history and rollbacks.

use std::fs;
use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use skep_harness::cluster::{Cluster, CommandOutput, pause};
use skep_harness::examples;
use skep_harness::load::Stop;

use crate::SKEP;
use crate::images::distribution::given;
use crate::support::archive::shell_root;
use crate::support::remote_client::RemoteClient;

const APP: &str = include_str!("../../../deploy/examples/shop/app.py");
/// Keeps one database connection for each thread. With a login for each request, a busy machine cannot serve the load.
const POOL: &str = "import contextlib, functools, threading, psycopg2
connect = psycopg2.connect
pooled = functools.cache(lambda thread, **options: connect(**options))
psycopg2.connect = lambda **options: pooled(threading.get_ident(), **options)
closing = contextlib.nullcontext";
const RELEASE: &str = "stack deploy --build -c compose.yaml -c lab.yaml shop";
/// The first manager leads and is killed, so it gets no task.
const LAB: &str = "x-placed: &placed {deploy: {placement: {constraints: [node.hostname != node-1]}}}
services: {db: {<<: *placed, x-skep: !reset null}, migrate: *placed, worker: *placed, web: {<<: *placed, ports: ['8080:8000']}}";

/// The migration writes to a log, and waits while the file `hold` exists.
const SMALL: &str = "x-all: &all
  image: localhost/box
  command: sleep 999
  stop_signal: KILL
  environment: [V=$V]
  deploy: {update_config: {monitor: 1s}, rollback_config: {monitor: 100ms}, restart_policy: {delay: 100ms}}
services:
  migrate:
    <<: *all
    healthcheck: {test: exit 1, interval: 100ms, retries: 1}
    volumes: ['.:/d']
    command: sh -c 'echo $V >>/d/log; while [ -e /d/hold ]; do sleep 0.1; done; [ ! -e /d/fail ]'
  web: {<<: *all, depends_on: {migrate: {condition: service_completed_successfully}}}
  worker: {<<: *all, depends_on: [web], command: \"sh -c '[ $V != bad ] && exec sleep 999'\"}
  extra: {<<: *all, profiles: [extra]}
";

/// A later version of `web` waits for the file `ready`. The `late` worker crashes well after its monitor time.
const LATE: &str = "x-all: &all
  image: localhost/box
  stop_signal: KILL
  environment: [V=$V]
  volumes: ['.:/d']
  deploy: {update_config: {monitor: 1s}, rollback_config: {monitor: 100ms}, restart_policy: {delay: 1s}}
services:
  web:
    <<: *all
    command: sleep 999
    healthcheck: {test: '[ $V = one -o -e /d/ready ]', start_period: 5m, start_interval: 500ms}
  worker: {<<: *all, command: \"sh -c '[ $V != late ] && exec sleep 999; sleep 4; echo >>/d/crashes; exit 3'\"}
";

/// A CI job outside the cluster, with the client-only binary and a stack token.
struct Job<'a>(RemoteClient<'a>);

impl<'a> Job<'a> {
    fn small(cluster: &'a Cluster) -> Self {
        let import = ["image", "import", "-", "localhost/box"];
        assert_eq!(
            given(cluster, "node-1", &import, &shell_root("box")).code,
            0
        );
        let mut job = Self(RemoteClient::with(cluster, &[1], String::new()));
        let home = job.0.home.path().display();
        let create =
            format!("token create --stack shop --allow image=localhost/box --allow bind={home} ci");
        job.0.token = cluster.skep_ok("node-1", &create).trim().to_owned();
        job.write("compose.yaml", SMALL);
        job
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.home.path().join(name), text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.home.path().join(name)).unwrap_or_default()
    }

    fn remove(&self, name: &str) {
        fs::remove_file(self.0.home.path().join(name)).unwrap();
    }

    fn run(&self, version: &str, line: &str) -> CommandOutput {
        let RemoteClient {
            cluster,
            host,
            token,
            home,
        } = &self.0;
        let script = format!(
            "cd {}; echo $$ >{version}.pid; exec 2>&1 env -i HOME=$PWD SKEP_HOST={host} SKEP_TOKEN={token} V={version} \
             GITHUB_SHA=sha-{version} {} {line}",
            home.path().display(),
            env!("CARGO_BIN_EXE_skep-remote-tested")
        );
        cluster.run("outside", &["sh", "-c", &script])
    }

    #[track_caller]
    fn ends(&self, version: &str, line: &str, code: i32, text: &str) {
        let output = self.run(version, line);
        assert!(
            output.code == code && output.out.contains(text),
            "{line}: {}\n{}",
            output.code,
            output.out
        );
    }

    fn kill(&self, signal: &str, version: &str) {
        self.0.cluster.shell(
            "outside",
            &format!("kill -{signal} {}", self.read(&format!("{version}.pid"))),
        );
    }

    fn node_of(&self, service: &str) -> String {
        let list = format!("service ps -f desired-state=running --format {{{{.Node}}}} {service}");
        self.0.cluster.skep_ok("node-1", &list).trim().to_owned()
    }

    fn history(&self) -> String {
        self.run("", "stack history --format '{{.Commit}} {{.Status}}' shop")
            .out
    }

    #[track_caller]
    fn assert_version(&self, command: &str, version: &str) {
        for service in ["web", "worker"] {
            self.ends(
                "",
                &format!("task exec shop_{service} {command}"),
                0,
                version,
            );
        }
    }
}

#[test]
fn a_stack_rolls_back_as_a_whole_and_runs_no_migration() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let job = Job::small(&cluster);
    let show = "sh -c 'echo $V'";
    job.ends("one", "stack deploy shop", 0, "");
    job.ends("", "stack rollback shop", 15, "no earlier release");
    job.ends("two", "stack deploy shop", 0, "");

    job.ends(
        "bad",
        "stack deploy --profile extra shop",
        10,
        "Removing service shop_extra",
    );
    job.assert_version(show, "two");
    job.ends("", "stack rollback --to 3 shop", 15, "did not succeed");
    job.ends("", "stack rollback --plan shop", 2, "shop_web");
    job.assert_version(show, "two");
    job.ends("", "stack rollback shop", 0, "runs no migration");
    job.assert_version(show, "one");
    job.ends("", "stack rollback shop", 15, "no earlier release");

    assert_eq!(job.read("log"), "one\ntwo\nbad\n");
    assert_eq!(
        job.history(),
        "sha-one succeeded\nsha-two succeeded\nsha-bad rolled back\nsha-one succeeded\n"
    );
}

#[test]
#[ignore = "slow tier"]
fn deploys_take_turns_and_only_a_deploy_retries_a_migration() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let job = Job::small(&cluster);
    job.write("fail", "");
    job.ends(
        "one",
        "stack deploy shop",
        11,
        "the next deploy runs it again",
    );
    job.remove("fail");
    job.ends("one", "stack diff shop", 2, "~ service shop_migrate");
    job.ends("one", "stack deploy --profile extra shop", 0, "");
    job.ends("one", "stack deploy shop", 0, "nothing to do");
    assert_eq!(job.read("log"), "one\n".repeat(2));

    job.write("log", "");
    job.write("hold", "");
    thread::scope(|scope| {
        scope.spawn(|| job.run("two", "stack deploy --atomic=false --reason cancelled shop"));
        cluster.until("the migration runs", || job.read("log") == "two\n");
        job.ends(
            "three",
            "stack deploy --timeout 2s shop",
            12,
            "Waiting for release 3 by token:ci@",
        );
        job.ends(
            "",
            "service update -d --force shop_migrate",
            15,
            "is not interrupted",
        );
        job.kill("KILL", "two");

        let next = scope.spawn(|| {
            job.ends(
                "three",
                "stack deploy shop",
                0,
                "the migration shop_migrate",
            )
        });
        cluster.until("the lease expires", || {
            job.history().ends_with("sha-two verifying\n")
        });
        assert_eq!(job.read("log"), "two\n");
        job.remove("hold");
        next.join().unwrap();
    });
    assert!(
        job.history()
            .ends_with("sha-two superseded\nsha-three succeeded\n")
    );

    // More revisions than a service keeps.
    for _ in 0..8 {
        job.ends("bad", "stack deploy --prune shop", 10, "");
    }
    job.ends("", "stack rollback shop", 0, "Returning to release 2");
    assert_eq!(job.history().lines().count(), 10);
    job.ends(
        "four",
        "stack deploy --prune shop",
        0,
        "Removing service shop_extra",
    );
    job.ends("", "stack rollback shop", 15, "shop_extra has been removed");
    job.ends("", "stack rm shop", 0, "");
}

#[test]
#[ignore = "slow tier"]
fn a_crash_after_the_monitor_time_fails_the_release() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let job = Job::small(&cluster);
    job.write("compose.yaml", LATE);
    job.ends("one", "stack deploy shop", 0, "");
    job.ends(
        "late",
        "stack deploy shop",
        10,
        "its new task shop_worker.1",
    );
    job.ends(
        "slow",
        "stack deploy --timeout 5s shop",
        10,
        "the whole stack",
    );
    job.assert_version("sh -c 'echo $V'", "one");

    thread::scope(|scope| {
        scope.spawn(|| {
            job.ends(
                "late",
                "stack deploy --atomic=false shop",
                11,
                "shop_worker",
            )
        });
        cluster.until("the worker keeps crashing", || {
            job.read("crashes").lines().count() >= 4
        });
        job.write("ready", "");
    });

    job.write("compose.yaml", &LATE.replace("sleep 4;", ""));
    job.ends("late", "stack deploy shop", 10, "may have mixed versions");
    job.ends("", "stack rollback shop", 0, "Returning to release 1");
    job.assert_version("sh -c 'echo $V'", "one");
}

#[test]
#[ignore = "slow tier"]
fn neither_a_cancelled_job_nor_a_hung_migration_blocks_a_stack() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let job = Job::small(&cluster);
    job.write("hold", "");
    thread::scope(|scope| {
        scope.spawn(|| job.ends("one", "stack deploy shop", 143, ""));
        cluster.until("the migration runs", || job.read("log") == "one\n");
        job.kill("TERM", "one");
    });
    assert_eq!(job.history(), "sha-one verifying\n");

    job.ends(
        "two",
        "stack deploy --timeout 2s shop",
        12,
        "skep service rm shop_migrate",
    );
    job.ends("", "service rm shop_migrate", 0, "");
    job.remove("hold");
    job.ends("two", "stack deploy shop", 0, "");
}

#[test]
#[ignore = "slow tier"]
fn the_leader_finishes_the_release_of_a_killed_job() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let job = Job::small(&cluster);
    job.ends("one", "stack deploy shop", 0, "");
    job.write("hold", "");
    thread::scope(|scope| {
        scope.spawn(|| job.run("two", "stack deploy shop"));
        cluster.until("the migration runs", || job.read("log") == "one\ntwo\n");
        job.kill("KILL", "two");
    });

    job.remove("hold");
    cluster.until("the release has ended", || {
        job.history().ends_with("sha-two succeeded\n")
    });
    job.assert_version("sh -c 'echo $V'", "two");
    let audit = cluster.skep_ok("node-1", "audit --object shop_web");
    assert!(audit.contains("submit-release"), "{audit}");
}

#[test]
#[ignore = "slow tier"]
fn a_rollback_keeps_an_added_service_with_an_anonymous_volume() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let job = Job::small(&cluster);
    job.ends("one", "stack deploy shop", 0, "");
    job.write("Dockerfile", "FROM localhost/box\nVOLUME /data");
    let added = |platform: &str| {
        format!(
            "{SMALL}  files: {{<<: *all, volumes: [/data]}}\n  db: {{<<: *all, image: shop_db, build: ., platform: {platform}}}"
        )
    };
    job.write("compose.yaml", &added("linux/s390x"));
    job.ends(
        "two",
        "stack deploy --build shop",
        15,
        "this manager's platform is not",
    );
    job.write("compose.yaml", &added("linux"));
    let goes_back = |version, line, code| {
        job.ends(
            version,
            line,
            code,
            "shop_db is not part of the earlier release, but stays",
        );
        let services = job.run("", "service ls --format '{{.Name}}'").out;
        assert_eq!(
            services,
            "shop_db\nshop_files\nshop_migrate\nshop_web\nshop_worker\n"
        );
    };
    goes_back("bad", "stack deploy --build --profile extra shop", 10);

    job.ends("two", "stack deploy --build --profile extra shop", 0, "");
    goes_back("", "stack rollback shop", 0);
}

#[test]
#[ignore = "slow tier"]
fn a_token_gets_its_own_old_volumes_but_not_those_of_a_removed_stack() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let job = Job::small(&cluster);
    // As Docker's client does, this leaves no history.
    cluster.skep_ok(
        "node-1",
        "service create --name shop_eu_db --label com.docker.stack.namespace=shop_eu --stop-signal KILL \
         --mount source=shop_eu_data,target=/data localhost/box sleep 999",
    );
    cluster.skep_ok("node-1", "service rm shop_eu_db");

    for (region, code, text) in [
        ("us", 0, ""),
        ("us", 0, ""),
        ("eu", 15, "volume=shop_eu_data"),
    ] {
        job.run("", "stack rm shop");
        let db = format!("  {region}_db: {{<<: *all, volumes: ['{region}_data:/data']}}");
        job.write(
            "compose.yaml",
            &format!("{SMALL}{db}\nvolumes: {{{region}_data: }}"),
        );
        job.ends("one", "stack deploy shop", code, text);
    }
}

#[test]
#[ignore = "slow tier"]
fn a_release_has_the_right_result_while_a_node_is_paused_or_drained() {
    let cluster = Cluster::up(SKEP, 1, 2);
    cluster.skep_ok("node-1", "node update --availability pause node-1");
    let job = Job::small(&cluster);
    job.ends("one", "stack deploy shop", 0, "");

    for (version, is_drained, code, running) in [
        ("two", false, 0, "two"),
        ("bad", false, 10, "two"),
        ("three", true, 0, "three"),
        ("bad", true, 10, "three"),
    ] {
        job.write("log", "");
        job.write("hold", "");
        let node = job.node_of("shop_worker");
        thread::scope(|scope| {
            scope.spawn(|| job.ends(version, "stack deploy shop", code, ""));
            cluster.until("the migration runs", || !job.read("log").is_empty());
            job.remove("hold");
            if is_drained {
                cluster.skep_ok(
                    "node-1",
                    &format!("node update --availability drain {node}"),
                );
            } else {
                cluster.signal(&node, "STOP");
                pause(Duration::from_secs(10));
                cluster.signal(&node, "CONT");
            }
        });
        job.assert_version("sh -c 'echo $V'", running);
        assert_eq!(job.read("log"), format!("{version}\n"));
        cluster.skep_ok(
            "node-1",
            &format!("node update --availability active {node}"),
        );
    }
}

#[test]
#[ignore = "slow tier"]
fn a_deploy_does_not_repeat_a_migration_that_may_still_run_on_a_silent_node() {
    let cluster = Cluster::up(SKEP, 1, 2);
    cluster.skep_ok("node-1", "node update --availability pause node-1");
    cluster.skep_ok("node-1", "swarm update --stateful-lost-after 10s");
    let job = Job::small(&cluster);
    let retried = SMALL.replace("{delay:", "{condition: on-failure, delay:");
    job.write("compose.yaml", &retried.replace("'.:/d'", "'.:/d:ro'"));
    job.write("hold", "");
    thread::scope(|scope| {
        scope.spawn(|| job.ends("one", "stack deploy --timeout 1m shop", 11, "may still run"));
        cluster.until("the migration runs", || {
            job.run("", "task exec shop_migrate sh -c :").code == 0
        });
        cluster.signal(&job.node_of("shop_migrate"), "STOP");
    });
}

fn real_application(cluster: &Cluster) -> Job<'_> {
    for archive in examples::shop() {
        cluster.skep_ok("node-2", &format!("image load -q -i {}", archive.display()));
    }
    assert_eq!(
        given(
            cluster,
            "node-1",
            &["secret", "create", "db-password", "-"],
            b"sesame"
        )
        .code,
        0
    );

    let rights = "--stack shop --allow image=python --allow image=postgres --allow secret=db-password --allow host=shop.test \
                  --allow port=8080 ci";
    let job = Job(RemoteClient::new(
        cluster,
        &[1, 2, 3],
        &Vec::from_iter(rights.split(' ')),
    ));
    job.write(
        "compose.yaml",
        include_str!("../../../deploy/examples/shop/compose.yaml"),
    );
    job.write(
        "Dockerfile",
        include_str!("../../../deploy/examples/shop/Dockerfile"),
    );
    job.write("lab.yaml", LAB);
    job.write("app.py", &APP.replace("import psycopg2", POOL));
    job
}

#[test]
#[ignore = "slow tier"]
fn a_release_whose_worker_crashes_loses_no_request_even_without_its_job_or_the_leader() {
    let cluster = Cluster::alone(SKEP, 3, 0);
    let job = real_application(&cluster);
    job.ends("one", RELEASE, 0, "all services run");
    let addresses = ["node-2", "node-3"]
        .map(|node| SocketAddr::from((cluster.lab.address(node).unwrap(), 8080)));
    let load = cluster.load(addresses, 10);

    thread::scope(|scope| {
        scope.spawn(|| cluster.lab.in_network("outside", || load.run()));
        let _stop = Stop(&load);
        for (fault, year) in [("nothing", 2001), ("job", 2002), ("leader", 2003)] {
            // The worker crashes at the first order of the new web, however long that takes to start.
            let date = format!("'{year}-01-01'");
            let crash = format!(
                "time.sleep(1); assert not execute(\"SELECT FROM orders WHERE shipped = {date}\")"
            );
            let broken = APP
                .replace("import psycopg2", POOL)
                .replace("DEFAULT VALUES", &format!("(shipped) VALUES ({date})"))
                .replace("time.sleep(1)", &crash);
            job.write("app.py", &broken.replace("\"one\"", &format!("{fault:?}")));
            let job = &job;
            let release = scope.spawn(move || job.run(fault, RELEASE));
            let page = format!("shop, version {fault}\n");
            cluster.until("the new version serves", || {
                load.seen().answers.contains_key(&page) || release.is_finished()
            });
            match fault {
                "job" => job.kill("KILL", fault),
                "leader" => cluster
                    .lab
                    .kill_daemon(&cluster.leader("node-2").unwrap())
                    .unwrap(),
                _ => {}
            }

            let output = release.join().unwrap();
            assert_eq!(output.code == 10, fault != "job", "{fault}: {}", output.out);
            cluster.until("the stack is back", || {
                let history = job.history();
                assert!(
                    !history.ends_with("succeeded\n") && !history.ends_with("failed\n"),
                    "{}",
                    job.run("", "stack history shop").out
                );
                history.ends_with(&format!("sha-{fault} rolled back\n"))
            });
            job.assert_version("python -c 'import app; print(app.VERSION)'", "one");
        }
    });

    load.was_real();
    assert_eq!(load.seen().lost, [""; 0]);
    job.ends("", "service logs shop_worker", 0, "shipped");
}
