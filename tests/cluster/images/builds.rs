//! From a folder with a Dockerfile to a running stack, without a registry.

use std::collections::BTreeSet;

use skep_harness::cluster::Cluster;
use skep_harness::packages;

use crate::SKEP;
use crate::services::stacks::Folder;

const COMPOSE: &str = "services:
  web:
    build:
      args: {GREETING: hello}
    ports: [\"8086:80\"]
    stop_signal: SIGKILL
    deploy:
      replicas: 3
      update_config: {parallelism: 3, monitor: 10ms}
";

const DOCKERFILE: &str = r#"FROM scratch AS base
COPY busybox /bin/
RUN ["/bin/busybox", "--install", "-s", "/bin"]

FROM base AS page
ARG GREETING
COPY name .
RUN echo "$GREETING $(cat name)" > index.html

FROM base
COPY --from=page index.html /www/
CMD ["httpd", "-f", "-h", "/www"]
"#;

#[test]
fn a_folder_is_built_deployed_and_rolled_out() {
    let cluster = Cluster::up(SKEP, 1, 2);
    let folder = Folder::new(COMPOSE);
    let at = |name: &str| folder.file().with_file_name(name);
    let busybox = packages::tree(&["busybox-static"]).join("bin/busybox");
    std::fs::copy(&busybox, at("busybox")).unwrap();
    std::fs::write(at("Dockerfile"), DOCKERFILE).unwrap();
    let deploy = |name: &str| {
        std::fs::write(at("name"), name).unwrap();
        // Only the first deploy needs the flag.
        let words: &[&str] = if name == "one" {
            &["deploy", "--build"]
        } else {
            &["deploy"]
        };
        let deployed = folder.stack(&cluster, words);
        assert_eq!(deployed.code, 0, "{deployed:?}\n{}", cluster.logs());
        let tasks = cluster.running("node-1", "shop_web");
        let nodes: BTreeSet<_> = tasks.iter().filter_map(|it| it["node"].as_str()).collect();
        assert_eq!(nodes.len(), 3, "{tasks:?}");
        let get = [
            busybox.to_str().unwrap(),
            "wget",
            "-qO-",
            "http://127.0.0.1:8086/",
        ];
        cluster.until("every node serves the page", || {
            let mut pages = nodes.iter().map(|node| cluster.run(node, &get).out);
            pages.all(|page| page == format!("hello {name}\n"))
        });
        deployed.err
    };
    assert!(!deploy("one").contains("no second copy"));
    assert!(deploy("one").contains("nothing to do"));
    assert!(deploy("two").contains("CACHED"));

    // The daemon is killed in the second step.
    let skep = SKEP.rsplit('/').next().unwrap();
    let build = |last: &str| {
        format!("printf 'FROM shop_web\\nRUN touch /done\\n{last}\\n' | {skep} build -t kept -")
    };
    cluster.shell(
        "node-1",
        &format!("{} > /tmp/log 2>&1 &", build("RUN sleep 4321")),
    );
    let sleeps = || {
        let processes = cluster.run("node-1", &[busybox.to_str().unwrap(), "ps"]);
        processes.out.lines().any(|it| it.ends_with("sleep 4321"))
    };
    cluster.until("the step runs", sleeps);
    cluster.lab.kill_daemon("node-1").unwrap();
    cluster.until("the daemon is gone", || !cluster.listens("node-1"));
    cluster.start("node-1");
    let again = cluster.shell("node-1", &format!("{} 2>&1", build("")));
    assert!(again.contains("#2 CACHED"), "{again}");
    // The daemon serves no request before it has cleaned up.
    assert!(!sleeps());
    others_use_the_image(&cluster, skep);
    ambiguous_builds_are_refused(&cluster);
    a_stack_gets_its_build_after_the_name_has_moved(&cluster);
    let kept = cluster.skep_ok("node-1", "builder prune -f --keep-storage 1GB");
    assert!(kept.contains(" 0B"), "{kept}");
    let pruned = cluster.skep_ok("node-1", "builder prune -f");
    assert!(!pruned.contains(" 0B"), "{pruned}");

    std::fs::write(at("Dockerfile"), "FROM scratch\nCOPY none /").unwrap();
    let failed = folder.stack(&cluster, &["deploy", "--build"]);
    assert_eq!(failed.code, 15, "{failed:?}");
    assert!(
        failed.err.contains("Dockerfile:2: COPY none /"),
        "{failed:?}"
    );
}

fn ambiguous_builds_are_refused(cluster: &Cluster) {
    for (services, reason) in [
        (
            "a: {image: localhost/x, build: .}, b: {image: localhost/x, build: {labels: [b=1]}}",
            "build different images",
        ),
        (
            "a: {image: localhost/x, build: ., platform: linux/s390x}",
            "platform is not linux/s390x",
        ),
    ] {
        let folder = Folder::new(&format!("services: {{{services}}}"));
        std::fs::write(folder.file().with_file_name("Dockerfile"), "FROM kept").unwrap();
        let failed = folder.stack(cluster, &["deploy", "--build"]);
        assert!(
            failed.code == 15 && failed.err.contains(reason),
            "{failed:?}"
        );
    }
}

/// The second build takes the name of the first, as the build of another stack could.
fn a_stack_gets_its_build_after_the_name_has_moved(cluster: &Cluster) {
    let folder = Folder::new(
        "services:
  a: {scale: 0, image: localhost/x, build: {labels: [a=1]}}
  b: {scale: 0, build: {tags: [localhost/x]}}",
    );
    std::fs::write(folder.file().with_file_name("Dockerfile"), "FROM kept").unwrap();
    let deployed = folder.stack(cluster, &["deploy", "--build"]);
    assert_eq!(deployed.code, 0, "{deployed:?}");

    let images = cluster.list("node-1", &["image", "ls"]);
    let digest = |name: &str| {
        let image = images.iter().find(|image| image["name"] == name).unwrap();
        image["digest"].as_str().unwrap()
    };
    let built = digest("localhost/shop/built:a");
    assert_ne!(digest("localhost/x:latest"), built);
    let spec = cluster.skep_ok("node-1", "service inspect shop_a");
    assert!(spec.contains(built), "{spec}");
}

/// Only node 1 has the image `kept`.
fn others_use_the_image(cluster: &Cluster, skep: &str) {
    cluster.skep_ok("node-2", "run --rm kept ls /done");
    let route = "RUN ls /done && ip route | grep -q default && grep -q 127.0.0.11 /etc/resolv.conf";
    cluster.shell(
        "node-3",
        &format!("printf 'FROM kept\\n{route}' | {skep} build -"),
    );
    let usage = cluster.list("node-1", &["system", "df"]);
    let cache = usage.iter().find(|it| it["kind"] == "Build Cache").unwrap();
    assert!(cache["size"].as_u64() > Some(0), "{cache}");
}
