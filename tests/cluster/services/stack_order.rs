//! A service is created or updated only once its dependencies are healthy, whatever the reason for the update.

use serde_json::Value;
use skep_harness::cluster::Cluster;

use crate::SKEP;
use crate::cli::terminal::{Terminal, skep};
use crate::images::distribution::given;
use crate::services::stacks::Folder;
use crate::support::archive::shell_root;

/// A task of `db` is well once somebody has given it a file.
const SHOP: &str = "x-both: &both
  image: box:1
  command: [sleep, '100000']
  stop_signal: SIGKILL
  configs: [settings]
  deploy: {update_config: {monitor: 100ms}}
services:
  db:
    <<: *both
    healthcheck: {test: [CMD, cat, /well], interval: 200ms, retries: 100000}
  web:
    <<: *both
    environment: {PAGE: first}
    depends_on:
      db: {condition: service_healthy}
configs:
  settings: {file: ./settings}
";

fn tag(cluster: &Cluster, mark: &str) {
    let import = ["image", "import", "-", "box:1"];
    let output = given(cluster, "node-1", &import, &shell_root(mark));
    assert_eq!(output.code, 0, "{output:?}");
}

fn set(folder: &Folder, settings: &str) {
    std::fs::write(folder.file().with_file_name("settings"), settings).unwrap();
}

fn shop() -> (Cluster, Folder) {
    let (cluster, folder) = (Cluster::up(SKEP, 1, 0), Folder::new(SHOP));
    tag(&cluster, "1");
    set(&folder, "1");
    (cluster, folder)
}

/// Of `web`; 0 where it is not there.
fn revision(cluster: &Cluster) -> u64 {
    let web = cluster.try_list("node-1", &["service", "inspect", "shop_web"]);
    web.map_or(0, |web| web[0]["revision"].as_u64().unwrap())
}

/// Waits for a task of `db` that is not well yet. Gives the file that it lacks.
fn unhealthy(cluster: &Cluster) -> String {
    let mut pid = None;
    cluster.until("a task of db is starting", || {
        let tasks = cluster.try_list("node-1", &["service", "ps", "shop_db"]);
        let starting = |task: &&Value| task["state"] == "starting";
        pid = tasks
            .iter()
            .flatten()
            .find(starting)
            .and_then(|task| task["pid"].as_u64());
        pid.is_some()
    });
    format!("/proc/{}/root/well", pid.unwrap())
}

/// Deploys twice: `web` is untouched for as long as `db` is not well, and follows it then.
fn follows(cluster: &Cluster, folder: &Folder, why: &str) {
    let before = revision(cluster);
    let late = folder.stack(cluster, &["deploy", "--atomic=false", "--timeout", "1s"]);
    assert_eq!(
        (late.code, revision(cluster)),
        (12, before),
        "{why}: {late:?}"
    );
    cluster.run("node-1", &["touch", &unhealthy(cluster)]);
    let ended = folder.stack(cluster, &["deploy", "--wait"]);
    assert_eq!(
        (ended.code, revision(cluster)),
        (0, before + 1),
        "{why}: {ended:?}"
    );
}

#[test]
#[ignore = "slow tier"]
fn services_wait_for_healthy_dependencies() {
    let (cluster, folder) = shop();
    follows(&cluster, &folder, "both are new");
    let longer = SHOP.replace("'100000'", "'200000'");
    folder.write(&longer);
    follows(&cluster, &folder, "the file says something else");
    tag(&cluster, "2");
    follows(&cluster, &folder, "the tag does");
    set(&folder, "2");
    follows(&cluster, &folder, "the config does");
    tag(&cluster, "3");
    set(&folder, "3");
    follows(&cluster, &folder, "both do, which is one update");
    tag(&cluster, "4");
    folder.write(&longer.replace("first", "second"));
    follows(
        &cluster,
        &folder,
        "the tag of one and the file of the other",
    );
}

#[test]
#[ignore = "slow tier"]
fn a_terminal_shows_progress_bars_for_services_and_pending_tasks() {
    let (cluster, folder) = shop();
    let shown = |command: &str, sum: &str| {
        let command = format!("TERM=xterm {} {command}", skep());
        let mut terminal = Terminal::run(&cluster, "node-1", (&command, ""));
        for text in [sum, "1/1: [", "] starting"] {
            terminal.until(text);
        }
        cluster.run("node-1", &["touch", &unhealthy(&cluster)]);
        terminal.ends(0);
    };
    shown(
        &format!("stack deploy -c {} shop", folder.file().display()),
        "shop_db: [",
    );
    shown("service update --force shop_db", "overall progress: ");
}

#[test]
#[ignore = "slow tier"]
fn a_name_resolves_in_its_own_stack_first_or_is_refused() {
    let cluster = Cluster::up(SKEP, 1, 0);
    cluster.skep_ok("node-1", "network create proxy");
    cluster.skep_ok(
        "node-1",
        "service create --name other --replicas 0 --network name=proxy,alias=db skep/hello",
    );

    // The check succeeds only if it reaches the stack's own database.
    let file = "services:
  db: {image: skep/hello, deploy: {update_config: {monitor: 1s}}}
  check: {image: skep/hello, command: 'get http://db/', networks: [default, proxy], depends_on: [db], deploy: {mode: replicated-job}}
networks: {proxy: {external: true}}";
    let folder = Folder::new(file);
    let deployed = folder.stack(&cluster, &["deploy"]);
    assert!(
        deployed.code == 0 && !deployed.err.contains("ambiguous"),
        "{deployed:?}"
    );

    folder.write(&file.replace("[default, proxy]", "[proxy]"));
    let compared = folder.stack(&cluster, &["deploy"]);
    assert!(
        compared.code == 15
            && compared
                .err
                .contains("the name db is ambiguous for shop_check"),
        "{compared:?}"
    );
}

#[test]
#[ignore = "slow tier"]
fn a_name_does_not_reach_another_stack_while_the_own_service_is_absent() {
    let cluster = Cluster::up(SKEP, 1, 0);
    cluster.skep_ok("node-1", "network create shared");
    let folder = Folder::new(
        "x-all: &all {image: skep/hello, networks: [shared], deploy: {update_config: {monitor: 100ms}}}
services: {app: *all, db: {<<: *all, hostname: pg}}
networks: {shared: {external: true}}",
    );
    for stack in ["prod", "staging"] {
        cluster.skep_ok(
            "node-1",
            &format!("stack deploy -c {} {stack}", folder.file().display()),
        );
    }
    let reaches = |name: &str| {
        cluster
            .skep_output(
                "node-1",
                &format!("task exec staging_app /hello get http://{name}/"),
            )
            .code
            == 0
    };
    assert!(reaches("db") && reaches("pg"));

    cluster.skep_ok("node-1", "service scale staging_db=0");
    cluster.until("the host name is gone", || !reaches("pg"));
    cluster.skep_ok("node-1", "service rm staging_db");
    cluster.until("the service is gone", || !reaches("staging_db"));
    assert!(!reaches("db") && reaches("prod_db"));
}
