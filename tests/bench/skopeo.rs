//! Runs Debian's skopeo on a lab node. It pulls and verifies an image as skep does, but does not unpack it.

use std::time::{Duration, Instant};

use anyhow::ensure;
use skep_harness::cluster::Cluster;
use skep_harness::packages;

/// On the disk that skep's images lie on too.
const STORE: &str = "/run/lab/store/skopeo";

/// How long it takes to have the parts of an image in a directory; afterwards they are gone.
pub fn copy(cluster: &Cluster, node: &str, name: &str) -> anyhow::Result<Duration> {
    let environment = environment();
    let (from, to) = (format!("docker://{name}"), format!("dir:{STORE}"));
    let args = [
        "skopeo",
        "--insecure-policy",
        "copy",
        "-q",
        "--src-tls-verify=false",
        &from,
        &to,
    ];
    let before = environment.iter().map(String::as_str);
    let argv: Vec<&str> = ["env"].into_iter().chain(before).chain(args).collect();
    let begin = Instant::now();
    let output = cluster.run(node, &argv);
    let taken = begin.elapsed();
    ensure!(output.code == 0, "skopeo copy: {}", output.err);
    let removed = cluster.run(node, &["rm", "-rf", STORE]);
    ensure!(removed.code == 0, "rm: {}", removed.err);
    Ok(taken)
}

/// Where it and its libraries are, as words for `env`.
fn environment() -> [String; 2] {
    let tree = packages::tools(&["skopeo"]);
    let tree = tree.display();
    let machine = format!("{}-linux-gnu", std::env::consts::ARCH);
    [
        format!("PATH={tree}/usr/bin:/usr/sbin:/usr/bin:/sbin:/bin"),
        format!("LD_LIBRARY_PATH={tree}/lib/{machine}:{tree}/usr/lib/{machine}"),
    ]
}
