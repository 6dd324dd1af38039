//! `post_start` and `pre_stop` of a stack file.

use skep_harness::cluster::Cluster;

use crate::SKEP;
use crate::images::distribution::given;
use crate::services::stacks::Folder;
use crate::support::archive::shell_root;

const SHOP: &str = "services:
  web:
    image: box:1
    command: [sleep, '100000']
    user: '7'
    stop_signal: SIGKILL
    volumes: [notes:/notes]
    deploy: {update_config: {monitor: 100ms}}
    post_start:
      - {command: [sh, -c, 'echo $$WORD >>log'], user: '0', working_dir: /notes, environment: {WORD: started}}
    pre_stop:
      - {command: [sh, -c, 'echo stopped >>/notes/log'], user: '0'}
volumes: {notes: }
";

#[test]
#[ignore = "slow tier"]
fn hooks_run_around_each_task_and_a_failing_one_fails_the_deploy() {
    let cluster = Cluster::up(SKEP, 1, 0);
    let folder = Folder::new(SHOP);
    let imported = given(
        &cluster,
        "node-1",
        &["image", "import", "-", "box:1"],
        &shell_root(""),
    );
    assert_eq!(imported.code, 0, "{imported:?}");
    let log = || {
        let container = cluster.skep_ok("node-1", "container ls -q");
        cluster.skep_ok(
            "node-1",
            &format!("exec {} cat /notes/log", container.trim()),
        )
    };

    let deployed = folder.stack(&cluster, &["deploy"]);
    assert_eq!(deployed.code, 0, "{deployed:?}");
    assert_eq!(log(), "started\n");
    cluster.skep_ok("node-1", "service update --force shop_web");
    assert_eq!(log(), "started\nstopped\nstarted\n");

    folder.write(&SHOP.replace("echo $$WORD >>log", "echo no cache; exit 3"));
    let failed = folder.stack(&cluster, &["deploy"]);
    let said = failed.out + &failed.err;
    assert_eq!(failed.code, 10, "{said}");
    assert!(
        said.contains("post_start failed: exit code 3: no cache"),
        "{said}"
    );
    assert!(log().ends_with("started\n"));
}
