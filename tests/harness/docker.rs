//! Debian's Docker on a node of a lab, beside skep.

use std::collections::BTreeSet;
use std::io::{Read, Seek};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Instant;

use anyhow::{Context, bail, ensure};

use crate::cluster::{Cluster, DEADLINE, POLL_INTERVAL};
use crate::packages;

/// Where it listens, on its node.
pub const SOCKET: &str = "unix:///run/docker.sock";
/// On the disk that skep's images lie on too.
const STORE: &str = "/run/lab/store/docker";

/// A dockerd; it ends with this value.
pub struct Docker {
    child: Child,
    node: &'static str,
    /// Where its programs are, and it itself.
    environment: Vec<String>,
}

impl Drop for Docker {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

impl Docker {
    /// Starts it on a node, by the machine's own packages or such as `apt-get download` brings, with further
    /// arguments. It has no network of its own there.
    ///
    /// # Errors
    /// It does not listen; with the end of its output.
    pub fn start(cluster: &Cluster, node: &'static str, extra: &[&str]) -> anyhow::Result<Self> {
        let alone = ["--bridge=none", "--iptables=false", "--ip6tables=false"];
        Self::start_in(environment(), cluster, node, &[&alone, extra].concat())
    }

    /// The same with its bridge and its rules, as it comes.
    ///
    /// # Errors
    /// As there.
    pub fn with_firewall(cluster: &Cluster, node: &'static str) -> anyhow::Result<Self> {
        Self::start_in(paths_in(&with_iptables()?), cluster, node, &[])
    }

    /// The same with the newest Docker in Debian, and further arguments.
    ///
    /// # Errors
    /// As there.
    pub fn newest(cluster: &Cluster, node: &'static str, extra: &[&str]) -> anyhow::Result<Self> {
        let mut environment = paths_in(&with_iptables()?);
        let first = format!("PATH={0}/usr/sbin:{0}/usr/bin:", newest_tree().display());
        environment[0] = environment[0].replacen("PATH=", &first, 1);
        // The client looks for its plugins there.
        environment.push(format!(
            "DOCKER_CONFIG={}/usr/libexec/docker",
            newest_tree().display()
        ));
        Self::start_in(environment, cluster, node, extra)
    }

    fn start_in(
        mut environment: Vec<String>,
        cluster: &Cluster,
        node: &'static str,
        extra: &[&str],
    ) -> anyhow::Result<Self> {
        environment.push(format!("DOCKER_HOST={SOCKET}"));
        // The daemon did not see this Docker as installed, and has linked the path to its own API.
        cluster.shell(node, "rm -f /run/docker.sock");
        let root = format!("--data-root={STORE}");
        let args = [
            "dockerd",
            "-H",
            SOCKET,
            &root,
            "--exec-root=/run/docker",
            "--pidfile=/run/docker.pid",
        ];
        let before = environment.iter().map(String::as_str);
        let argv = ["env"].into_iter().chain(before).chain(args);
        let argv: Vec<&str> = argv.chain(extra.iter().copied()).collect();
        let log = tempfile::tempfile()?;
        let mut command = cluster.lab.command(node, &argv)?;
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log.try_clone()?);
        let child = command.spawn().context("start dockerd")?;
        let mut docker = Self {
            child,
            node,
            environment,
        };
        docker.until_it_listens(cluster, log)?;
        Ok(docker)
    }

    fn until_it_listens(
        &mut self,
        cluster: &Cluster,
        mut log: std::fs::File,
    ) -> anyhow::Result<()> {
        let begin = Instant::now();
        while begin.elapsed() < DEADLINE && self.child.try_wait()?.is_none() {
            if self.call(cluster, &["version"]).is_ok() {
                return Ok(());
            }
            std::thread::park_timeout(POLL_INTERVAL);
        }
        let mut output = String::new();
        log.rewind()?;
        log.read_to_string(&mut output)?;
        let last: Vec<&str> = output.lines().rev().take(5).collect();
        bail!("dockerd does not listen: {}", last.join(" | "))
    }

    /// Runs `docker ARGS` and gives what it printed.
    ///
    /// # Errors
    /// Its output when it failed.
    pub fn call(&self, cluster: &Cluster, args: &[&str]) -> anyhow::Result<String> {
        self.run(cluster, &[&["docker"], args].concat())
    }

    /// Runs a script that finds its programs, and gives what that printed.
    ///
    /// # Errors
    /// Its output when it failed.
    pub fn shell(&self, cluster: &Cluster, script: &str) -> anyhow::Result<String> {
        self.run(cluster, &["sh", "-c", script])
    }

    fn run(&self, cluster: &Cluster, words: &[&str]) -> anyhow::Result<String> {
        let environment: Vec<&str> = self.environment.iter().map(String::as_str).collect();
        let output = cluster.run(self.node, &[&["env"], &environment[..], words].concat());
        ensure!(output.code == 0, "{words:?}: {}", output.err);
        Ok(output.out)
    }
}

/// The daemon and the client of Debian 13. They run with the libraries, containerd and runc of Debian 12.
pub fn newest_tree() -> PathBuf {
    packages::tree_from("trixie", &["docker.io", "docker-cli", "docker-buildx"])
}

fn with_iptables() -> std::io::Result<PathBuf> {
    let tree = packages::tools(&["docker.io", "containerd", "runc", "iptables"]);
    // Installing would have made this name.
    match std::os::unix::fs::symlink("xtables-nft-multi", tree.join("usr/sbin/iptables")) {
        Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(tree),
    }
}

/// Where its programs and their libraries are.
fn environment() -> Vec<String> {
    if ["/usr/sbin/dockerd", "/usr/bin/dockerd"]
        .iter()
        .any(|path| PathBuf::from(path).exists())
    {
        return Vec::new();
    }
    paths_in(&packages::tools(&["docker.io", "containerd", "runc"]))
}

fn paths_in(tree: &Path) -> Vec<String> {
    let tree = tree.display();
    let machine = format!("{}-linux-gnu", std::env::consts::ARCH);
    let own = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
    vec![
        format!("PATH={tree}/usr/sbin:{tree}/usr/bin:{own}"),
        format!("LD_LIBRARY_PATH={tree}/lib/{machine}:{tree}/usr/lib/{machine}"),
        format!("XTABLES_LIBDIR={tree}/usr/lib/{machine}/xtables"),
    ]
}

/// Compares the output of `tools/inside.sh` under skep and under dockerd. Returns the lines that only one of them has, unless
/// `tools/inside-differences.txt` accepts them.
pub fn unexplained_differences(own: &str, dockers: &str) -> Vec<String> {
    let [own, dockers] = [own, dockers].map(|text| BTreeSet::from_iter(text.trim().lines()));
    let only_own = own.difference(&dockers).map(|line| format!("skep {line}"));
    let only_dockers = dockers
        .difference(&own)
        .map(|line| format!("docker {line}"));

    let mut differences = Vec::from_iter(only_own.chain(only_dockers));
    for entry in include_str!("../tools/inside-differences.txt").lines() {
        if let Some((start, _reason)) = entry.split_once("  # ") {
            differences.retain(|line| !line.starts_with(start));
        }
    }
    differences
}
