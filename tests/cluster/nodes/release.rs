//! What scripts written against a release depend on still exists, and a daemon takes over what a release stored.

use std::fs::File;
use std::path::{Path, PathBuf};

use skep_harness::cluster::Cluster;
use skep_harness::interface;

use crate::SKEP;

const NODE: &str = "node-1";

/// The file of this name in the fixture of each release that has it.
fn fixtures(name: &str) -> Vec<PathBuf> {
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures");
    let files = all
        .read_dir()
        .unwrap()
        .map(|it| it.unwrap().path().join(name));
    let files: Vec<PathBuf> = files.filter(|it| it.exists()).collect();
    assert!(!files.is_empty(), "no release has {name}");
    files
}

#[test]
fn every_released_command_flag_key_metric_and_route_still_exists() {
    let mut present = interface::commands();
    present.extend(interface::outputs(SKEP));
    let lists = fixtures("interface.txt").into_iter();
    let released: String = lists
        .map(|it| std::fs::read_to_string(it).unwrap())
        .collect();
    for kind in [
        "command", "flag", "json", "config", "metric", "route", "api",
    ] {
        assert!(
            released.lines().any(|line| line.starts_with(kind)),
            "{kind}"
        );
    }
    let gone: Vec<&str> = released
        .lines()
        .filter(|line| !present.contains(*line))
        .collect();
    assert_eq!(gone, [""; 0]);
}

/// Decompresses an archive to `/tmp/root.tar` on the node.
fn upload(cluster: &Cluster, packed: &Path) {
    let archive = cluster.lab.file(NODE, "/tmp/root.tar".as_ref()).unwrap();
    let archive = File::create(archive).unwrap();
    zstd::stream::copy_decode(File::open(packed).unwrap(), archive).unwrap();
}

/// Boots a node with the data root that `tests/fixture/main.rs` recorded.
fn boot_with(data_root: &Path) -> Cluster {
    let cluster = Cluster::bare(SKEP, 1);
    cluster.lab.stop_daemon(NODE).unwrap();
    upload(&cluster, data_root);
    cluster.shell(
        NODE,
        "cd /run/lab/store; rm -r data; mkdir data; tar --xattrs --xattrs-include='*' -C data -xf /tmp/root.tar",
    );
    cluster.lab.kill(NODE).unwrap();
    cluster.start(NODE);
    cluster
}

#[test]
fn a_daemon_takes_over_the_containers_bridges_and_build_cache_of_each_release() {
    for data_root in fixtures("standalone.tar.zst") {
        let cluster = boot_with(&data_root);
        let program = cluster.lab.program().unwrap();
        let run = |script: &str| {
            let prelude = format!("cd /tmp; skep() {{ {} \"$@\"; }}", program.display());
            cluster.shell(NODE, &format!("{prelude}\n{script}"))
        };
        let states = "skep container inspect -f '{{.State.Status}} {{.State.ExitCode}}' server printed failed created";
        cluster.until("the restart policy starts the server", || {
            run(states) == "running 0\nexited 0\nexited 3\ncreated 0\n"
        });
        cluster.until("the server listens on its published port", || {
            let get = "run --rm --network host app:1 get http://127.0.0.1:8080/";
            cluster
                .skep_output(NODE, get)
                .out
                .contains("hostname: served")
        });
        for (script, expected) in [
            (
                "skep run --rm --network back app:1 resolve www",
                "10.9.0.7\n",
            ),
            ("skep network inspect -f '{{.Labels.tier}}' back", "back\n"),
            ("skep volume inspect -f '{{.Labels.tier}}' data", "back\n"),
            (
                "for it in page note data/note anonymous/note; do skep cp server:/$it - | tar -xO; done",
                "built\nwritten\nwritten\nwritten\n",
            ),
            (
                "skep container inspect -f '{{.HostConfig.Memory}}' server",
                "67108864\n",
            ),
            ("skep logs printed | wc -l", "2\n"),
            ("skep start created; skep wait created", "created\n4\n"),
        ] {
            assert_eq!(run(script), expected, "{}: {script}", data_root.display());
        }
        let built = run(
            r#"printf 'FROM base:1\nRUN --mount=type=cache,target=/cache ["/hello", "print", "1"]' | skep build - 2>&1"#,
        );
        assert!(built.contains("CACHED"), "{built}");
    }
}

#[test]
#[ignore = "slow tier"]
fn a_cluster_and_its_data_are_restored_from_the_repository_of_each_release() {
    for repository in fixtures("repository.tar.zst") {
        let cluster = Cluster::bare(SKEP, 1);
        interface::install_restic(&cluster, NODE);
        upload(&cluster, &repository);
        cluster.shell(
            NODE,
            "cd /tmp; mkdir repository; tar -C repository -xf root.tar; printf 'open sesame' >key",
        );

        cluster.skep_ok(
            NODE,
            "backup restore-cluster --repository /tmp/repository --password-file /tmp/key",
        );
        cluster.skep_ok(NODE, "backup restore notes --node self");

        assert_eq!(cluster.running(NODE, "notes").len(), 1);
        let found = cluster.shell(
            NODE,
            "cd /run/lab/store/data/volumes/notes/_data
             cat soft /tmp/uploads/file; readlink soft; stat -c '%a %u:%g %h %Y' hard; stat -c %A private fifo",
        );
        assert_eq!(
            found,
            "saved\nuploaded\nprivate/note\n640 100:101 2 1000000000\ndrwxr-x---\nprw-------\n",
            "{}",
            repository.display()
        );
    }
}
