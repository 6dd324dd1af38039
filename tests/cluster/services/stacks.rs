//! Stacks of services on real daemons.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use serde_json::Value;
use skep_harness::cluster::{Cluster, CommandOutput};

use crate::SKEP;

/// Two services on a network of their own, the second behind the first, and one that nothing waits for.
const SHOP: &str = "services:
  db:
    image: skep/hello
    networks: [back]
    deploy: &quick {update_config: {monitor: 1s}}
  web:
    image: skep/hello
    networks: [back, default]
    depends_on:
      db: {condition: service_healthy}
    environment: {GREETING: \"${GREETING:-hello}\"}
    ports: [\"8085:80\"]
    deploy: {replicas: 2, update_config: {monitor: 1s}}
  old:
    image: skep/hello
    deploy: *quick
networks:
  back: {internal: true}
";

/// Files that all nodes see: a node of a lab has the machine's files.
pub struct Folder(tempfile::TempDir);

impl Folder {
    pub fn new(compose: &str) -> Self {
        // Not in /tmp: that is a node's own.
        let target = Path::new(env!("CARGO_TARGET_TMPDIR"));
        let folder = Self(tempfile::tempdir_in(target).unwrap());
        folder.write(compose);
        folder
    }

    pub fn file(&self) -> PathBuf {
        self.0.path().join("compose.yaml")
    }

    pub fn write(&self, compose: &str) {
        std::fs::write(self.file(), compose).unwrap();
    }

    /// Runs `skep stack WORDS -c FILE shop` on node-1.
    pub fn stack(&self, cluster: &Cluster, words: &[&str]) -> CommandOutput {
        let file = self.file();
        let files = ["-c", file.to_str().unwrap(), "shop"];
        cluster.attempt("node-1", &[&["stack"], words, &files].concat())
    }
}

fn ids(cluster: &Cluster, service: &str) -> Vec<Value> {
    let tasks = cluster.running("node-1", service);
    tasks.into_iter().map(|task| task["id"].clone()).collect()
}

fn names(cluster: &Cluster, args: &[&str]) -> Vec<String> {
    let rows = cluster.list("node-1", args);
    let names = rows.iter().filter_map(|row| row["name"].as_str());
    names.map(str::to_owned).collect()
}

/// Version and revision of every service: a write of any of them changes it.
fn versions(cluster: &Cluster) -> Vec<(Value, Value)> {
    let services = cluster.list(
        "node-1",
        &["service", "inspect", "shop_db", "shop_old", "shop_web"],
    );
    let version = |detail: &Value| (detail["version"].clone(), detail["revision"].clone());
    services.iter().map(version).collect()
}

#[test]
fn a_stack_is_created_updated_and_removed() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let folder = Folder::new(SHOP);

    let would = folder.stack(&cluster, &["diff"]);
    assert_eq!(would.code, 2, "{would:?}");
    assert!(would.out.contains("+ network shop_back") && would.out.contains("+ service shop_web"));
    assert!(
        cluster.list("node-1", &["stack", "ls"]).is_empty(),
        "a diff makes nothing"
    );

    let made = folder.stack(&cluster, &["deploy"]);
    assert_eq!(made.code, 0, "{made:?}\n{}", cluster.logs());
    let position = |text: &str| made.out.find(text).unwrap();
    assert!(position("Creating service shop_db") < position("Creating service shop_web"));
    assert_eq!(
        names(&cluster, &["stack", "services", "shop"]),
        ["shop_db", "shop_old", "shop_web"]
    );
    assert_eq!(cluster.list("node-1", &["stack", "ls"])[0]["services"], 3);
    assert_eq!(cluster.list("node-1", &["stack", "ps", "shop"]).len(), 4);
    assert_eq!(ids(&cluster, "shop_web").len(), 2);

    // The same files again: nothing is written, no task is touched.
    let (before, tasks) = (versions(&cluster), ids(&cluster, "shop_web"));
    let again = folder.stack(&cluster, &["deploy"]);
    assert_eq!(again.code, 0, "{again:?}");
    assert!(again.err.contains("nothing to do"), "{again:?}");
    assert_eq!(folder.stack(&cluster, &["deploy", "--plan"]).code, 0);
    assert_eq!(
        (versions(&cluster), ids(&cluster, "shop_web")),
        (before, tasks.clone())
    );

    // One more replica of one service: the others stay as they are.
    folder.write(&SHOP.replace("replicas: 2", "replicas: 3"));
    let would = folder.stack(&cluster, &["deploy", "--plan"]);
    assert_eq!(would.code, 2, "{would:?}");
    assert!(would.out.contains("~ service shop_web") && !would.out.contains("shop_db"));
    assert_eq!(folder.stack(&cluster, &["deploy"]).code, 0);
    let scaled = ids(&cluster, "shop_web");
    assert_eq!(scaled.len(), 3);
    assert!(
        tasks.iter().all(|task| scaled.contains(task)),
        "old tasks run on"
    );

    folder.write(&SHOP.replace("[back, default]", "[default]"));
    let would = folder.stack(&cluster, &["diff"]).out;
    assert!(
        would.contains("- network name=shop_back,alias=web"),
        "{would}"
    );

    // A service that the files no longer name goes with --prune only.
    let without = SHOP.replace("  old:\n    image: skep/hello\n    deploy: *quick\n", "");
    folder.write(&without.replace("replicas: 2", "replicas: 3"));
    assert_eq!(folder.stack(&cluster, &["deploy"]).code, 0);
    assert_eq!(ids(&cluster, "shop_old").len(), 1);
    let pruned = folder.stack(&cluster, &["deploy", "--prune"]);
    assert!(
        pruned.out.contains("Removing service shop_old"),
        "{pruned:?}"
    );
    assert_eq!(
        names(&cluster, &["stack", "services", "shop"]),
        ["shop_db", "shop_web"]
    );

    cluster.skep("node-1", &["stack", "rm", "shop"]);
    assert!(cluster.list("node-1", &["stack", "ls"]).is_empty());
    let left = names(&cluster, &["network", "ls"]);
    assert!(
        !left.iter().any(|name| name.starts_with("shop_")),
        "{left:?}"
    );
    assert_ne!(cluster.attempt("node-1", &["stack", "ps", "shop"]).code, 0);
}

#[test]
#[ignore = "slow tier"]
fn stack_removal_keeps_objects_that_others_use() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let folder = Folder::new(
        "services: {web: {image: skep/hello, configs: [page]}}\nconfigs: {page: {content: hello}}\n",
    );
    let made = folder.stack(&cluster, &["deploy"]);
    assert_eq!(made.code, 0, "{made:?}\n{}", cluster.logs());
    let create = ["service", "create", "--name", "guest"];
    cluster.skep(
        "node-1",
        &[&create[..], &["--config", "shop_page", "skep/hello"]].concat(),
    );
    let removed = cluster.attempt("node-1", &["stack", "rm", "shop"]);
    assert_eq!(removed.code, 15, "{removed:?}");
    assert!(removed.err.contains("config shop_page"), "{removed:?}");
    assert_eq!(names(&cluster, &["config", "ls"]), ["shop_page"]);
    assert_eq!(names(&cluster, &["service", "ls"]), ["guest"]);
    let left = names(&cluster, &["network", "ls"]);
    assert!(!left.contains(&"shop_default".to_owned()), "{left:?}");
}

#[test]
#[ignore = "slow tier"]
fn an_undeployable_stack_is_refused_up_front() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let folder = Folder::new(SHOP);
    cluster.skep(
        "node-1",
        &["service", "create", "--name", "shop_db", "skep/hello"],
    );
    for (compose, code, expected) in [
        (SHOP.to_owned(), 15, "belongs to no stack"),
        (
            SHOP.replace("image:", "imag:"),
            15,
            "did you mean \"image\"?",
        ),
        (
            SHOP.replace("{internal: true}", "{external: true}")
                .replace("  db:", "  db2:")
                .replace("db: {", "db2: {"),
            15,
            "network \"back\" is external and does not exist",
        ),
        (
            format!("{SHOP}secrets: {{s: {{external: true}}}}\n")
                .replace("  old:\n", "  old:\n    secrets: [s]\n"),
            15,
            "secret \"s\" is external and does not exist",
        ),
    ] {
        folder.write(&compose);
        let refused = folder.stack(&cluster, &["deploy"]);
        assert_eq!(refused.code, code, "{refused:?}");
        assert!(refused.err.contains(expected), "{expected}: {refused:?}");
        assert_eq!(names(&cluster, &["service", "ls"]), ["shop_db"]);
    }
    let missing = cluster.attempt(
        "node-1",
        &["stack", "deploy", "-c", "/none/such.yaml", "shop"],
    );
    assert_eq!(missing.code, 15, "{missing:?}");
    assert!(
        missing.err.contains("/none/such.yaml does not exist"),
        "{missing:?}"
    );
    folder.write(SHOP);
    let file = folder.file();
    let away = [
        "-H",
        "unix:///run/none.sock",
        "stack",
        "deploy",
        "-c",
        file.to_str().unwrap(),
        "shop",
    ];
    assert_eq!(cluster.attempt("node-1", &away).code, 16, "nobody answers");
    a_refused_deploy_changes_nothing(&cluster);
}

#[test]
#[ignore = "slow tier"]
fn unschedulable_and_slow_services_have_their_exit_codes() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let folder = Folder::new(
        "services:\n  a:\n    image: skep/hello\n    deploy: {placement: {constraints: [node.labels.none==such]}}\n",
    );
    let nowhere = folder.stack(&cluster, &["deploy"]);
    assert_eq!(nowhere.code, 13, "{nowhere:?}");
    let one = std::fs::read_to_string(folder.file()).unwrap();
    let other = one.replace("services:\n  a:", "  c:");
    folder.write(&format!("{}{other}", one.replace("  a:", "  b:")));
    let both = folder.stack(&cluster, &["deploy", "--output", "tty"]);
    let mentions = |name: &str| both.err.contains(name);
    assert!(mentions("shop_b: ") && mentions("shop_c: "), "{both:?}");
    folder.write("services: {d: {image: skep/hello}}\n");
    let late = folder.stack(&cluster, &["deploy", "--timeout", "1ms"]);
    assert_eq!(late.code, 12, "{late:?}");
}

#[test]
#[ignore = "slow tier"]
fn the_example_of_the_built_in_image_runs() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let folder = Folder::new("services: {}\n");
    let example =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/examples/hello/compose.yaml");
    std::fs::copy(example, folder.file()).unwrap();
    let made = folder.stack(&cluster, &["deploy"]);
    assert_eq!(made.code, 0, "{made:?}\n{}", cluster.logs());
    assert_eq!(ids(&cluster, "shop_hello").len(), 3);
}

/// One service whose next version ends with what stands in `COMMAND`.
fn versions_of(command: &str, action: &str) -> String {
    format!(
        "services:
  db:
    image: skep/hello
  web:
    image: skep/hello
    command: {command}
    deploy:
      replicas: 2
      restart_policy: {{delay: 0s}}
      update_config: {{failure_action: {action}, monitor: 1s}}
      rollback_config: {{monitor: 1s}}
"
    )
}

#[test]
#[ignore = "slow tier"]
fn a_failed_version_is_rolled_back_or_paused_with_its_exit_code() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let folder = Folder::new(&versions_of("[serve]", "rollback"));
    let made = folder.stack(&cluster, &["deploy"]);
    assert_eq!(made.code, 0, "{made:?}\n{}", cluster.logs());

    folder.write(&versions_of("[exit, \"3\"]", "rollback"));
    let back = folder.stack(&cluster, &["deploy"]);
    assert_eq!(back.code, 10, "{back:?}\n{}", cluster.logs());
    assert!(
        back.err.contains("because of shop_web: revision 2 failed"),
        "{back:?}"
    );
    assert_eq!(
        ids(&cluster, "shop_web").len(),
        2,
        "the version before runs"
    );
    // What the files say is asked for again, and ends again so.
    assert_eq!(folder.stack(&cluster, &["deploy"]).code, 10);

    folder.write(&versions_of("[exit, \"3\"]", "pause"));
    let paused = folder.stack(&cluster, &["deploy"]);
    assert_eq!(paused.code, 11, "{paused:?}\n{}", cluster.logs());
    assert!(paused.err.contains("paused: shop_web: "), "{paused:?}");
    // Nothing differs from the files now; the pause is still reported.
    let still = folder.stack(&cluster, &["deploy"]);
    assert_eq!(still.code, 11, "{still:?}");
    assert!(
        still.err.contains("shop_web") && !still.err.contains("shop_db"),
        "{still:?}"
    );
}

#[test]
#[ignore = "slow tier"]
fn a_service_that_exits_after_its_start_is_not_reported_running() {
    let cluster = Cluster::up(SKEP, 1, 0);
    // The monitor time must clearly outlast the program.
    let file = versions_of("[sleep, \"1\"]", "pause").replace("monitor: 1s", "monitor: 5s");
    let folder = Folder::new(&file);
    let made = folder.stack(&cluster, &["deploy"]);
    assert_eq!(made.code, 11, "{made:?}\n{}", cluster.logs());
    assert!(made.err.contains("end again and again"), "{made:?}");

    let once = versions_of("[exit, \"3\"]", "pause").replace("{delay: 0s}", "{condition: none}");
    folder.write(&once.replace("web:", "once:"));
    let given_up = folder.stack(&cluster, &["deploy", "--prune"]);
    assert_eq!(given_up.code, 11, "{given_up:?}\n{}", cluster.logs());
    assert!(given_up.err.contains("not tried again"), "{given_up:?}");
}

/// The shop with this greeting, updated so that there is time to see it.
fn slowly(greeting: &str, delay: &str) -> String {
    SHOP.replace("-hello}", &format!("-{greeting}}}")).replace(
        "replicas: 2, update_config: {monitor: 1s}",
        &format!("replicas: 2, update_config: {{{delay}, monitor: 1s}}"),
    )
}

#[test]
#[ignore = "slow tier"]
fn a_second_deploy_completes_an_interrupted_one() {
    let cluster = Cluster::up(SKEP, 1, 0);
    // The update outlasts the turn of the killed deploy.
    let slow = |greeting: &str| slowly(greeting, "delay: 12s");
    let folder = Folder::new(&slow("hello"));
    assert_eq!(folder.stack(&cluster, &["deploy"]).code, 0);
    folder.write(&slow("again"));
    let file = folder.file();
    let program = Path::new(SKEP).file_name().unwrap().to_str().unwrap();
    let file = file.to_str().unwrap();
    let line = [
        program,
        "stack",
        "deploy",
        "--atomic=false",
        "-c",
        file,
        "shop",
    ];
    let mut first = cluster.lab.command("node-1", &line).unwrap();
    let mut first = first
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    cluster.until("the update has started", || {
        let web = cluster.try_list("node-1", &["service", "inspect", "shop_web"]);
        web.is_some_and(|web| web[0]["revision"] == 2)
    });
    first.kill().unwrap();
    first.wait().unwrap();
    let next = folder.stack(&cluster, &["deploy"]);
    assert_eq!(next.code, 0, "{next:?}\n{}", cluster.logs());
    assert!(
        next.err.contains("all services run as asked for"),
        "{next:?}"
    );
    assert!(
        !next.out.contains("Updating"),
        "nothing is asked for twice: {next:?}"
    );
    let again = folder.stack(&cluster, &["deploy"]);
    assert!(again.err.contains("nothing to do"), "{again:?}");
}

#[test]
#[ignore = "slow tier"]
fn a_deploy_survives_leader_loss_and_ends_when_no_manager_responds() {
    let cluster = Cluster::up(SKEP, 3, 0);
    let slow = |greeting: &str| slowly(greeting, "delay: 3s");
    let folder = Folder::new(&slow("hello"));
    assert_eq!(folder.stack(&cluster, &["deploy"]).code, 0);
    folder.write(&slow("again"));
    // The watch is on node-1, so that another has to lead.
    let leader = || cluster.leader("node-1");
    if leader().as_deref() == Some("node-1") {
        cluster.lab.kill_daemon("node-1").unwrap();
        cluster.until("another manager is the leader", || {
            cluster
                .leader("node-2")
                .is_some_and(|name| name != "node-1")
        });
        cluster.start("node-1");
    }
    cluster.until("a leader is known on node-1", || {
        leader().is_some_and(|name| name != "node-1")
    });
    let leader = leader().unwrap();
    let started = |revision: u64| {
        cluster.until("the update has started", || {
            let web = cluster.try_list("node-1", &["service", "inspect", "shop_web"]);
            web.is_some_and(|web| web[0]["revision"] == revision)
        });
    };
    std::thread::scope(|scope| {
        let watching = scope.spawn(|| folder.stack(&cluster, &["deploy"]));
        started(2);
        cluster.lab.kill_daemon(&leader).unwrap();
        let result = watching.join().unwrap();
        assert_eq!(result.code, 0, "{result:?}\n{}", cluster.logs());
    });
    // It must not end before the daemon is killed.
    folder.write(&slowly("a third time", "delay: 1h"));
    std::thread::scope(|scope| {
        let watching = scope.spawn(|| folder.stack(&cluster, &["deploy"]));
        started(3);
        cluster.lab.kill_daemon("node-1").unwrap();
        let result = watching.join().unwrap();
        assert_eq!(result.code, 16, "{result:?}\n{}", cluster.logs());
    });
}

#[test]
#[ignore = "slow tier"]
fn a_deploy_reports_a_concurrent_change_in_json_too() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let slow = |greeting: &str| slowly(greeting, "delay: 60s");
    let folder = Folder::new(&slow("hello"));
    let made = folder.stack(&cluster, &["deploy", "--output", "json"]);
    assert_eq!(made.code, 0, "{made:?}");
    let events: Vec<Value> = made
        .out
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let web = |event: &&Value| event["act"] == "Creating" && event["name"] == "shop_web";
    assert_eq!(events.iter().filter(web).count(), 1, "{events:?}");
    let runs = |event: &Value| event["service"] == "shop_web" && event["running"] == 2;
    assert!(events.iter().any(runs), "{events:?}");
    assert_eq!(events.last().unwrap()["end"], "converged");

    folder.write(&slow("again"));
    std::thread::scope(|scope| {
        let watching = scope
            .spawn(|| folder.stack(&cluster, &["deploy", "--atomic=false", "--output", "json"]));
        cluster.until("the update has started", || {
            let web = cluster.try_list("node-1", &["service", "inspect", "shop_web"]);
            web.is_some_and(|web| web[0]["revision"] == 2)
        });
        let other = ["service", "update", "-d", "--env-add", "GREETING=other"];
        cluster.skep("node-1", &[&other[..], &["shop_web"]].concat());
        let result = watching.join().unwrap();
        assert_eq!(result.code, 14, "{result:?}\n{}", cluster.logs());
        let last = result.out.lines().last().unwrap();
        let last: Value = serde_json::from_str(last).unwrap();
        assert_eq!(
            (&last["end"], &last["code"]),
            (&"superseded".into(), &14.into())
        );
        let message = last["message"].as_str().unwrap();
        assert!(
            message.contains("shop_web") && message.contains("revision 3"),
            "{message}"
        );
    });

    let started = folder.stack(&cluster, &["deploy", "--detach", "--output", "json"]);
    assert_eq!(started.code, 0, "{started:?}");
    let last: Value = serde_json::from_str(started.out.lines().last().unwrap()).unwrap();
    assert_eq!(last["end"], "begun", "nobody waited: {started:?}");
}

const FIRST: &str = "services:
  api: {image: skep/hello, environment: {V: '1'}, secrets: [key]}
  old: {image: skep/hello, ports: ['8091:80']}
  web: {image: skep/hello}
secrets: {key: {content: one}}
";

/// Removes `old`, creates a network, rotates the secret and updates `api` before it comes to line 3.
fn second(last: &str) -> String {
    format!(
        "services:
  api: {{image: skep/hello, environment: {{V: '2'}}, secrets: [key], networks: [back], ports: ['8092:80']}}
  {last}
networks: {{back: {{}}}}
secrets: {{key: {{content: two}}}}
"
    )
}

fn a_refused_deploy_changes_nothing(cluster: &Cluster) {
    let folder = Folder::new(FIRST);
    let deployed = folder.stack(cluster, &["deploy", "-d"]);
    assert_eq!(deployed.code, 0, "{deployed:?}");
    let assert_unchanged = |after: &str| {
        folder.write(FIRST);
        let diff = folder.stack(cluster, &["diff", "--prune"]);
        assert_eq!(diff.code, 0, "{after}: {diff:?}");
        assert!(
            !cluster
                .skep_ok("node-1", "network ls")
                .contains("shop_back")
        );
    };
    for (last, key, reason) in [
        (
            "web: {image: skep/hello, logging: {driver: awslogs}}",
            "web.logging",
            "not supported",
        ),
        (
            "web: {image: skep/hello, deploy: {mode: global}}",
            "web.deploy.mode",
            "cannot change the mode",
        ),
        (
            "web: {image: skep/hello, ports: ['8092:80']}",
            "web.ports",
            "shop_api",
        ),
        (
            "new: {image: skep/hello, ports: ['2377:80']}",
            "new.ports",
            "between the nodes",
        ),
        (
            "new: {image: '127.0.0.1:1/none'}",
            "new.image",
            "not known in the cluster",
        ),
    ] {
        folder.write(&second(last));
        for words in [
            &["deploy", "--prune", "--plan"],
            &["deploy", "--prune", "-d"],
        ] {
            let refused = folder.stack(cluster, words);
            assert_eq!(refused.code, 15, "{refused:?}");
            for expected in ["compose.yaml:3:", &format!("services.{key}: "), reason] {
                assert!(refused.err.contains(expected), "{expected}: {refused:?}");
            }
        }
        assert_unchanged(last);
    }
    // The port of a pruned service is free, and a chosen platform is kept.
    folder.write(&second(
        "new: {image: skep/hello, ports: ['8091:80'], platform: linux}",
    ));
    assert_eq!(folder.stack(cluster, &["diff"]).code, 15);
    let deployed = folder.stack(cluster, &["deploy", "--prune", "--atomic=false", "-d"]);
    assert_eq!(deployed.code, 0, "{deployed:?}");
    let diff = folder.stack(cluster, &["diff"]);
    assert_eq!(diff.code, 0, "{diff:?}");
}
