//! The data of a stack with no option of skep: when a service is renamed or drained, and beside a second stack.

use skep_harness::cluster::Cluster;

use crate::SKEP;
use crate::images::distribution::given;
use crate::services::stacks::Folder;
use crate::support::archive::shell_root;
use crate::support::remote_client::RemoteClient;

const ON: &str = "node-1";

fn with_image(cluster: &Cluster) {
    let imported = given(
        cluster,
        ON,
        &["image", "import", "-", "localhost/box"],
        &shell_root(""),
    );
    assert_eq!(imported.code, 0, "{imported:?}");
}

/// As Redis does, it first writes when it stops.
const SAVES_AT_STOP: &str = r#"trap \"echo saved >>/data/log; exit\" TERM; sleep 999 & wait"#;
const WRITES_AT_START: &str = "echo start >>/data/log; exec sleep 999";

/// Returns a file with one service.
fn file(service: &str, mount: &str, script: &str) -> String {
    format!(
        "services: {{{service}: {{image: localhost/box, volumes: ['{mount}'], command: [sh, -c, \"{script}\"], \
         stop_grace_period: 2s, deploy: {{update_config: {{monitor: 100ms}}, restart_policy: {{delay: 100ms}}}}}}}}"
    )
}

fn until_recorded(cluster: &Cluster) {
    cluster.until("the write is recorded", || {
        let copies = cluster.skep_ok(ON, "volume ls --cluster");
        copies.contains("current") && copies.contains("shop_db")
    });
}

#[test]
#[ignore = "slow tier"]
fn an_anonymous_volume_follows_a_drain_and_is_not_lost_to_a_rename() {
    let cluster = Cluster::up(SKEP, 1, 1);
    with_image(&cluster);
    cluster.skep_ok(ON, "node update --availability pause node-1");
    let folder = Folder::new(&file("db", "/data", SAVES_AT_STOP));
    assert_eq!(folder.stack(&cluster, &["deploy"]).code, 0);

    cluster.skep_ok(ON, "node update --availability active node-1");
    cluster.skep_ok(ON, "node drain --wait node-2");
    assert_eq!(cluster.running(ON, "shop_db")[0]["node"], ON);
    cluster.until("the new task has the old data", || {
        cluster
            .skep_output(ON, "task exec shop_db cat /data/log")
            .out
            == "saved\n"
    });

    until_recorded(&cluster);
    folder.write(&file("postgres", "/data", SAVES_AT_STOP));
    let job = RemoteClient::new(
        &cluster,
        &[1],
        &["--stack", "shop", "--allow", "image=localhost/box", "ci"],
    );
    let deploy = format!("stack deploy --prune -c {} shop", folder.file().display());
    job.ends(&deploy, 15, "it seems to replace shop_db");
}

#[test]
#[ignore = "slow tier"]
fn a_symbolic_link_gives_a_directory_no_second_writer() {
    let cluster = Cluster::up(SKEP, 1, 0);
    with_image(&cluster);
    cluster.shell(ON, "cd /run/lab/store; mkdir rows; ln -s rows link");
    let folder = Folder::new(&file("db", "/run/lab/store/rows:/data", WRITES_AT_START));
    assert_eq!(folder.stack(&cluster, &["deploy"]).code, 0);
    until_recorded(&cluster);

    folder.write(&file("db", "/run/lab/store/link:/data", WRITES_AT_START));
    let second = cluster.skep_output(
        ON,
        &format!("stack deploy -c {} staging", folder.file().display()),
    );
    assert!(
        second.code == 11 && second.err.contains("whose only writer is shop_db"),
        "{second:?}"
    );

    // The managers send a run to the recorded directory.
    assert_eq!(
        cluster.skep_ok(ON, "service run shop_db cat /data/log"),
        "start\n"
    );
}
