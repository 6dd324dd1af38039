//! Traefik and Prometheus find services through the Docker Engine API. Traefik comes from conda-forge.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use skep_cli::demo::client;
use skep_harness::cluster::Cluster;
use skep_harness::images::OciImage;
use skep_harness::packages;

const SKEP: &str = env!("CARGO_BIN_EXE_skep-tested");

const PROMETHEUS: &str = "global: {scrape_interval: 1h}
scrape_configs:
- {job_name: nodes, dockerswarm_sd_configs: [{host: 'unix:///ro.sock', role: nodes, refresh_interval: 1s}]}
- {job_name: services, dockerswarm_sd_configs: [{host: 'unix:///ro.sock', role: services, refresh_interval: 1s}]}
- {job_name: tasks, dockerswarm_sd_configs: [{host: 'unix:///ro.sock', role: tasks, refresh_interval: 1s}]}
";

fn load(cluster: &Cluster, name: &str, trees: &[PathBuf], program: &str) {
    let layers = trees.iter().map(|tree| packages::layer(tree)).collect();
    let image = OciImage::new(layers, json!({ "Entrypoint": [program] }));
    let archive = tempfile::NamedTempFile::new_in(packages::cache()).unwrap();
    std::fs::write(&archive, image.archive(name)).unwrap();
    cluster.skep(
        "node-1",
        &[
            "image",
            "load",
            "-q",
            "-i",
            archive.path().to_str().unwrap(),
        ],
    );
}

/// Waits until each of the `count` running tasks, and nothing else, responds through both proxies.
fn until_routed(cluster: &Cluster, count: usize) {
    for port in [80, 81] {
        let address = SocketAddr::from((cluster.lab.address("node-1").unwrap(), port));
        cluster.until("Traefik routes to the running tasks", || {
            let tasks = cluster.running("node-1", "edge_hello");
            let names = tasks
                .iter()
                .map(|it| Some(format!("hostname: {:.12}", it["id"].as_str().unwrap())));
            let get = || {
                cluster
                    .lab
                    .in_network("outside", || client::get(address))
                    .unwrap()
                    .ok()
            };
            let responses = (0..2 * count).map(|_| {
                Some(
                    get()?
                        .lines()
                        .find(|it| it.starts_with("hostname"))?
                        .to_owned(),
                )
            });
            tasks.len() == count && responses.collect::<BTreeSet<_>>() == names.collect()
        });
    }
}

fn traefik(cluster: &Cluster) {
    load(
        cluster,
        "traefik:v3",
        &[
            packages::tree(&["libc6"]),
            packages::conda("traefik", "traefik"),
        ],
        "/traefik",
    );
    let file =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/examples/traefik/compose.yaml");
    let skep = SKEP.rsplit('/').next().unwrap();
    cluster.shell(
        "node-1",
        &format!("REFRESH=1s {skep} stack deploy -c {} edge", file.display()),
    );
    // A second one as most stack files have it: as root, on Docker's socket.
    cluster.skep_ok(
        "node-1",
        "service create --name usual --network edge_default -p 81:80 --constraint node.role==manager \
         --mount type=bind,src=/var/run/docker.sock,dst=/var/run/docker.sock traefik:v3 --providers.swarm \
         --providers.swarm.exposedByDefault=false --providers.swarm.refreshSeconds=1s --entrypoints.web.address=:80 \
         --global.checkNewVersion=false --global.sendAnonymousUsage=false",
    );
    until_routed(cluster, 2);
    cluster.skep_ok("node-1", "service scale edge_hello=4");
    until_routed(cluster, 4);
    cluster.skep_ok(
        "node-1",
        "service update --force --update-parallelism 0 edge_hello",
    );
    until_routed(cluster, 4);
    let tasks = cluster.running("node-1", "edge_hello");
    let worker = tasks.iter().find(|it| it["node"] != "node-1").unwrap();
    cluster.lab.kill(worker["node"].as_str().unwrap()).unwrap();
    until_routed(cluster, 4);

    let proxies = || {
        ["edge_traefik", "usual"].map(|it| {
            cluster
                .running("node-1", it)
                .first()
                .map(|it| it["id"].clone())
        })
    };
    let before = proxies();
    cluster.lab.kill_daemon("node-1").unwrap();
    cluster.until("the daemon is gone", || !cluster.listens("node-1"));
    cluster.start("node-1");
    cluster.skep_ok("node-1", "service scale edge_hello=5");
    until_routed(cluster, 5);
    assert_eq!(proxies(), before);
}

fn prometheus(cluster: &Cluster) {
    load(
        cluster,
        "prometheus:2",
        &[packages::tree(&["prometheus", "busybox-static"])],
        "/usr/bin/prometheus",
    );
    std::fs::write(
        cluster
            .lab
            .file("node-1", Path::new("/tmp/config"))
            .unwrap(),
        PROMETHEUS,
    )
    .unwrap();
    cluster.skep_ok("node-1", "config create prometheus.yml /tmp/config");
    cluster.skep_ok(
        "node-1",
        "service create --name prometheus --user 65534 --config prometheus.yml --constraint node.role==manager \
         --mount type=bind,src=/run/skep/docker-ro.sock,dst=/ro.sock --mount type=tmpfs,dst=/data prometheus:2 \
         --config.file=/prometheus.yml --storage.tsdb.path=/data",
    );
    let task = cluster.running("node-1", "prometheus").remove(0);
    let get = format!(
        "container exec {} /bin/busybox wget -q -O - http://127.0.0.1:9090/api/v1/targets",
        task["id"].as_str().unwrap()
    );
    cluster.until(
        "Prometheus finds the nodes, the service and its tasks",
        || {
            let response: Value =
                serde_json::from_str(&cluster.skep_output("node-1", &get).out).unwrap_or_default();
            let targets = response["data"]["activeTargets"]
                .as_array()
                .cloned()
                .unwrap_or_default();
            let count = |job: &str, label: &str, value: &str| {
                let found = targets.iter().map(|it| &it["discoveredLabels"]);
                found
                    .filter(|it| {
                        it["job"] == job && it[format!("__meta_dockerswarm_{label}")] == value
                    })
                    .count()
            };
            count("nodes", "node_role", "worker") == 2
                && count("services", "service_label_traefik_enable", "true") == 1
                && count("tasks", "service_name", "edge_hello") >= 5
        },
    );
}

#[test]
fn traefik_and_prometheus_follow_the_cluster() {
    let cluster = Cluster::up(SKEP, 1, 2);
    traefik(&cluster);
    prometheus(&cluster);
}
