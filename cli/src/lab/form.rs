//! Forms a cluster from a lab's machines, using ordinary `skep` commands.

use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use skep_lab::{DaemonStatus, Lab, NodeRole, NodeStatus};

/// A daemon listens about 50 ms after it starts; a machine busy with a build takes longer.
const DAEMON_TIMEOUT: Duration = Duration::from_secs(30);
/// A node is ready about 100 ms after it joins.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of daemon log lines included in an error.
const LOG_LINES: usize = 12;

/// Forms a cluster: the first manager initializes it, and the other nodes join one by one. Each step is reported to
/// `say`.
///
/// # Errors
/// Fails with a command's error output, or the last lines of a daemon's log.
pub(crate) fn form(lab: &Lab, say: impl Fn(&str)) -> anyhow::Result<()> {
    let nodes: Vec<NodeStatus> = lab
        .nodes()?
        .into_iter()
        .filter(|node| node.role.is_some())
        .collect();
    for node in &nodes {
        wait_for_daemon(lab, &node.name)?;
    }
    let Some(first) = nodes
        .iter()
        .find(|node| node.role == Some(NodeRole::Manager))
    else {
        bail!("a cluster needs a manager: use --managers 1 or more");
    };
    let address = first.address.to_string();
    skep(
        lab,
        &first.name,
        &["swarm", "init", "--advertise-addr", &address],
    )?;
    say(&format!("{} created a cluster", first.name));
    for node in nodes.iter().filter(|node| node.name != first.name) {
        let role = if node.role == Some(NodeRole::Manager) {
            "manager"
        } else {
            "worker"
        };
        let token = skep(lab, &first.name, &["swarm", "join-token", "--quiet", role])?;
        let (remote, own) = (format!("{address}:2377"), node.address.to_string());
        let join = [
            "swarm",
            "join",
            "--token",
            token.trim(),
            "--advertise-addr",
            &own,
            &remote,
        ];
        skep(lab, &node.name, &join)?;
        say(&format!("{} joined as a {role}", node.name));
    }
    wait_until_ready(lab, &first.name, nodes.len())
}

/// The fields of `node ls --format array` that are used here.
#[derive(serde::Deserialize)]
struct NodeRow {
    state: String,
    manager: String,
}

/// Waits until every node is ready and every manager is reachable, so that tasks are placed on all of them.
fn wait_until_ready(lab: &Lab, first: &str, count: usize) -> anyhow::Result<()> {
    let end = Instant::now() + READY_TIMEOUT;
    loop {
        let text = skep(lab, first, &["node", "ls", "--format", "array"])?;
        let seen: Vec<NodeRow> =
            serde_json::from_str(&text).context("cannot parse the node list")?;
        let whole = |node: &&NodeRow| node.state == "ready" && node.manager != "unreachable";
        let ready = seen.iter().filter(whole).count();
        if ready == count {
            return Ok(());
        }
        if Instant::now() > end {
            let seconds = READY_TIMEOUT.as_secs();
            bail!("only {ready} of {count} nodes are ready after {seconds} s");
        }
        pause();
    }
}

/// Runs `skep` in a node and returns its standard output.
///
/// # Errors
/// Fails with its error output if the exit code is not 0.
pub(crate) fn skep(lab: &Lab, node: &str, args: &[&str]) -> anyhow::Result<String> {
    let program = lab.program()?;
    let mut argv = vec![
        program
            .to_str()
            .context("the program's path is not UTF-8")?,
    ];
    argv.extend(args);
    let output = lab.exec(node, &argv)?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let text = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    bail!(
        "`skep {}` on {node}: {text}",
        args.iter().take(2).copied().collect::<Vec<_>>().join(" ")
    )
}

/// Waits until a node's daemon accepts connections.
fn wait_for_daemon(lab: &Lab, node: &str) -> anyhow::Result<()> {
    let socket = lab.socket(node)?;
    let end = Instant::now() + DAEMON_TIMEOUT;
    while UnixStream::connect(&socket).is_err() {
        let status = lab.nodes()?.into_iter().find(|other| other.name == node);
        match status.map(|status| status.daemon) {
            Some(DaemonStatus::Running(_)) if Instant::now() < end => pause(),
            Some(DaemonStatus::Running(_)) => {
                let seconds = DAEMON_TIMEOUT.as_secs();
                bail!(
                    "the daemon of {node} is not listening after {seconds} s; it logged:\n{}",
                    tail(lab, node)
                );
            }
            _ => bail!(
                "the daemon of {node} has exited; it logged:\n{}",
                tail(lab, node)
            ),
        }
    }
    Ok(())
}

/// Returns the last lines of a node's daemon log.
pub(crate) fn tail(lab: &Lab, node: &str) -> String {
    let text = lab.logs(node).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().collect();
    lines
        .get(lines.len().saturating_sub(LOG_LINES)..)
        .unwrap_or_default()
        .join("\n")
}

/// Sleeps for one polling interval, when waiting for something that has no notification.
pub(crate) fn pause() {
    std::thread::park_timeout(Duration::from_millis(20));
}
