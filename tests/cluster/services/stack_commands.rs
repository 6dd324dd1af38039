//! `stack restart` and `stack rm --volumes` exit with 0 only if they have done their work.

use std::process::Stdio;

use skep_harness::cluster::Cluster;

use super::stacks::Folder;
use crate::SKEP;
use crate::images::distribution::given;
use crate::support::archive::shell_root;

const ON: &str = "node-1";

/// Its task ignores the stop signal, so the removal takes some seconds.
const DATABASE: &str = "services:
  db:
    image: localhost/box
    command: [sh, -c, 'echo row >>/rows/file; exec sleep 999']
    volumes: [rows:/rows, uploads:/uploads]
    stop_grace_period: 5s
    deploy: {update_config: {monitor: 100ms}}
    x-skep: {standby: 2s}
volumes:
  rows:
  uploads: {name: shop_uploads, external: true}";

fn with_image(workers: usize) -> Cluster {
    let cluster = Cluster::up(SKEP, 1, workers);
    let import = ["image", "import", "-", "localhost/box"];
    assert_eq!(given(&cluster, ON, &import, &shell_root("")).code, 0);
    cluster
}

fn volumes(cluster: &Cluster) -> Vec<String> {
    let listed = ["node-1", "node-2"].map(|node| cluster.skep_ok(node, "volume ls -q"));
    listed.concat().lines().map(str::to_owned).collect()
}

#[test]
#[ignore = "slow tier"]
fn the_volumes_of_a_stack_are_deleted_after_its_client_is_killed_or_its_services_are_gone() {
    let cluster = with_image(1);
    let folder = Folder::new(DATABASE);
    let deploy = || {
        let deployed = folder.stack(&cluster, &["deploy", "-q"]);
        assert_eq!(deployed.code, 0, "{deployed:?}");
    };
    deploy();
    cluster.until("the volume has a standby copy", || {
        let copies = cluster.skep_ok(ON, "volume ls --cluster --format json");
        copies.contains("standby")
    });

    let line = ["skep-tested", "stack", "rm", "--volumes", "shop"];
    let mut command = cluster.lab.command(ON, &line).unwrap();
    let mut client = command.stdin(Stdio::null()).spawn().unwrap();
    cluster.until("the service is removed", || {
        cluster.skep_ok(ON, "service ls -q").is_empty()
    });
    client.kill().unwrap();
    client.wait().unwrap();
    cluster.until("the leader has deleted the volume", || {
        !cluster
            .skep_ok(ON, "volume ls --cluster")
            .contains("shop_rows")
    });
    assert!(cluster.skep_ok(ON, "network ls").contains("shop_default"));
    cluster.skep_ok(ON, "stack rm --volumes shop");
    assert_eq!(volumes(&cluster), ["shop_uploads"]);

    deploy();
    cluster.skep_ok(ON, "stack rm shop");
    assert_eq!(volumes(&cluster), ["shop_rows", "shop_uploads"]);
    cluster.skep_ok(ON, "stack rm --volumes shop");
    assert_eq!(volumes(&cluster), ["shop_uploads"]);
}

#[test]
#[ignore = "slow tier"]
fn a_restart_of_a_stack_fails_with_a_service_that_crashes_or_has_no_node() {
    let cluster = with_image(0);
    let policy = "update_config: {monitor: 1s}, restart_policy: {condition: on-failure, delay: 1h}";
    for (keys, placement, is_success) in [
        ("command: [sh, -c, 'exit 0']", "", true),
        ("command: [sh, -c, 'exit 3']", "", false),
        (
            "command: [sleep, '999']",
            ", placement: {constraints: [node.hostname==nowhere]}",
            false,
        ),
    ] {
        let folder = Folder::new(&format!(
            "services:
  web: {{image: skep/hello, deploy: {{{policy}}}}}
  worker: {{image: localhost/box, {keys}, deploy: {{{policy}{placement}}}}}"
        ));
        assert_eq!(folder.stack(&cluster, &["deploy", "-d"]).code, 0);
        cluster.until("the worker has ended or has no node", || {
            let tasks = cluster.skep_ok(ON, "service ps shop_worker").to_lowercase();
            ["complete", "failed", "pending"]
                .iter()
                .any(|state| tasks.contains(state))
                && (!placement.is_empty() || !tasks.contains("pending"))
        });

        let restarted = cluster.skep_output(ON, "stack restart shop");
        assert_eq!(restarted.code == 0, is_success, "{keys}: {restarted:?}");
        assert_eq!(
            restarted.err.contains("Skipping"),
            is_success,
            "{restarted:?}"
        );
        cluster.skep_ok(ON, "stack rm shop");
    }
}
