//! Gives the machine `outside` what a developer has: PostgreSQL's clients, and SSH access to a node.

use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};

use crate::cluster::Cluster;
use crate::packages;

/// A command on `outside`, which is killed when this is dropped.
pub struct Background {
    /// The command, with its standard input open.
    pub child: Child,
}

impl Background {
    /// Starts a shell command, and waits for a line of its output that contains `ready`.
    ///
    /// # Panics
    /// If it ends without that line.
    pub fn start(cluster: &Cluster, line: &str, ready: &str) -> Self {
        let script = format!("exec {line}");
        let mut command = cluster
            .lab
            .command("outside", &["sh", "-c", &script])
            .expect("a lab");
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut started = Self {
            child: child.expect("a shell"),
        };

        let output = BufReader::new(started.child.stdout.as_mut().expect("a pipe"));
        let is_ready = output
            .lines()
            .map_while(Result::ok)
            .any(|printed| printed.contains(ready));
        assert!(is_ready, "{line}\n{}", cluster.logs());
        started
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        drop(self.child.kill().and_then(|()| self.child.wait()));
    }
}

/// Returns the start of a command line for a program such as `psql`, which connects to `port` on the loopback address.
pub fn postgres_client(program: &str, port: u16) -> String {
    let tree = packages::tools(&["postgresql-client-15"]);
    let tree = tree.display();
    let libraries = format!("lib/{}-linux-gnu", std::env::consts::ARCH);
    format!(
        "env LD_LIBRARY_PATH={tree}/usr/{libraries}:{tree}/{libraries} {tree}/usr/lib/postgresql/15/bin/{program} \
         -h 127.0.0.1 -p {port} -U postgres"
    )
}

/// Lets `outside` log in to `node` as `admin`, who may use sudo. The node has no containers yet. Returns the keys.
///
/// # Panics
/// If a step fails.
pub fn allow_ssh(cluster: &Cluster, node: &str) -> tempfile::TempDir {
    let tree = packages::host_tree(&["openssh-client", "openssh-server", "sudo", "systemd"]);
    let directory = tempfile::tempdir_in(packages::cache()).expect("a directory");
    let [tree, keys] = [&tree, directory.path()].map(|path| path.display());
    let script = include_str!("../cluster/nodes/servers/machine.sh");
    let script = format!("set -- {tree} {keys} without-systemd\n{script}");

    cluster.shell(
        "outside",
        &format!("{tree}/usr/bin/ssh-keygen -q -t ed25519 -N '' -f {keys}/key"),
    );
    cluster.shell("outside", &script);
    cluster.lab.stop_daemon(node).expect("a daemon");
    cluster.shell(node, &script);
    let program = cluster.lab.program().expect("a lab");
    cluster.shell(
        node,
        &format!(
            "touch /usr/local/bin/skep; mkdir -p /run/skep; mount --bind {} /usr/local/bin/skep",
            program.display()
        ),
    );
    cluster.start(node);
    directory
}
