//! Logs in to machines, copies the binary to a temporary file on each, and runs its steps as root.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, Permissions};
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures_util::future::join_all;
use jiff::Timestamp;
use skep_proto::wire;
use tempfile::TempDir;
use tokio::fs::File;
use tokio::io::{BufReader, empty};

use super::binary::Binaries;
use super::cluster;
use crate::commands::client::Client;
use crate::endpoint::ssh::{self, Destination, GREETING, Input, PROVISION, Pipe, Ssh};
use crate::node::STAGED;
use crate::node::report::Report;
use crate::output;

/// The clock difference, in seconds, beyond which a machine is refused.
const MAX_CLOCK_SKEW: i64 = 60;
/// How long the removal of the temporary file may take on a machine that has become unreachable.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
/// Prints the user, the system, the architecture, and an identity that even cloned machines do not share.
const FACTS: &str = "echo; echo $(id -u) $(uname -sm) $(cat /proc/sys/kernel/random/boot_id)$(readlink /proc/self/ns/net)";
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// Runs the installed binary. The `PATH` of sudo may lack its directory.
const INSTALLED: [&str; 4] = [
    "sh",
    "-c",
    r#"PATH=$PATH:/usr/local/bin; exec skep "$@""#,
    "sh",
];
/// The exit code of `ssh` if the connection fails.
const SSH_FAILED: i32 = 255;
/// Writes standard input to the file $0, which must then have $1 bytes.
const RECEIVE: &str = r#"umask 022 && mkdir -p "${0%/*}" && rm -f "$0" && cat > "$0" && test $(wc -c < "$0") = "$1" && chmod 755 "$0""#;
/// Held during a command. A second one would replace and then remove the copied binary, which the first needs for a restore.
const LOCK: &str = "/run/skep-ssh.lock";
/// Locks the file $0 and prints $1. The lock ends with standard input.
const HOLD: &str = r#"umask 077 && exec 9>"$0" && flock -n 9 && echo "$1" && exec cat"#;
/// How long a daemon that has just started may take to reach a manager.
const SESSION_TIMEOUT: Duration = Duration::from_secs(30);
/// The size of one read of the binary.
const COPY_BUFFER: usize = 1 << 20;

/// Runs a remote command, and returns its output after any greeting.
pub(super) async fn run(ssh: &Ssh, words: &[&str]) -> anyhow::Result<String> {
    run_with_input(ssh, words, &mut empty()).await
}

async fn run_with_input(ssh: &Ssh, words: &[&str], input: Input<'_>) -> anyhow::Result<String> {
    let output = ssh.output(words, input).await?;
    if !output.status.success() {
        return Err(ssh::failure(&output));
    }
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(text
        .split_once(GREETING)
        .map_or(&*text, |parts| parts.1)
        .to_owned())
}

/// A machine on which commands run as root.
#[derive(Clone)]
pub(super) struct Login {
    ssh: Ssh,
    /// The same login, through sudo unless the user is root.
    root: Ssh,
    architecture: String,
    /// It differs between any two machines, also cloned ones.
    identity: String,
}

impl fmt::Display for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.ssh.destination.fmt(f)
    }
}

fn step_words<'a>(args: &[&'a str]) -> Vec<&'a str> {
    [&[STAGED, "provision"], args].concat()
}

impl Login {
    pub(super) async fn run(&self, words: &[&str]) -> anyhow::Result<String> {
        run(&self.root, words).await
    }

    /// Runs `skep provision ARGS` with the copied binary.
    pub(super) async fn step(&self, args: &[&str]) -> anyhow::Result<String> {
        self.run(&step_words(args)).await
    }

    /// Like [`Self::step`], for one that runs until its input ends.
    pub(super) async fn start(&self, args: &[&str]) -> anyhow::Result<Pipe> {
        self.root.open(&step_words(args)).await
    }

    pub(super) fn uses_password(&self) -> bool {
        self.root.uses_password()
    }

    pub(super) async fn run_installed(&self, args: &[&str]) -> anyhow::Result<String> {
        self.run(&[&INSTALLED[..], args].concat()).await
    }

    pub(super) async fn connect_installed(&self) -> anyhow::Result<Client> {
        let relay = [&PROVISION[..], &["relay"]].concat();
        Client::over_ssh(&self.root, &relay).await
    }

    pub(super) fn destination(&self) -> &Destination {
        &self.ssh.destination
    }

    pub(super) fn is_this_machine(&self) -> bool {
        let boot = fs::read_to_string(BOOT_ID).unwrap_or_default();
        let namespace = fs::read_link("/proc/self/ns/net").unwrap_or_default();
        self.identity == format!("{}{}", boot.trim(), namespace.display())
    }

    pub(super) async fn boot_id(&self) -> anyhow::Result<String> {
        let text = run(&self.ssh, &["cat", BOOT_ID]).await?;
        Ok(text.lines().last().unwrap_or_default().to_owned())
    }

    /// Starts a reboot, which may end the connection before the command does.
    pub(super) async fn reboot(&self) -> anyhow::Result<()> {
        let words = ["systemctl", "reboot"];
        let output = self.root.output(&words, &mut empty()).await?;
        if !matches!(output.status.code(), Some(0 | SSH_FAILED)) {
            return Err(ssh::failure(&output));
        }
        // The shared connection would notice its end only after a timeout.
        self.ssh.close().await;
        Ok(())
    }

    async fn lock(&self) -> anyhow::Result<Pipe> {
        let words = ["sh", "-c", HOLD, LOCK, GREETING.trim_end()];
        self.root.open(&words).await.with_context(|| {
            format!("cannot lock {LOCK}; wait for the other command that is changing this machine, or remove that file if there is none")
        })
    }

    pub(super) fn say(&self, text: &str) {
        output::notice(&format!("{}: {text}", self.ssh.destination));
    }

    async fn inspect(self, binary: &Path, ports: &[u16]) -> anyhow::Result<Host> {
        self.say("copying the binary");
        let file = File::open(binary).await;
        let file = file.with_context(|| format!("cannot open {}", binary.display()))?;
        let size = file.metadata().await?.len().to_string();
        let mut input = BufReader::with_capacity(COPY_BUFFER, file);
        let words = ["sh", "-c", RECEIVE, STAGED, &size];
        let copied = run_with_input(&self.root, &words, &mut input).await;
        copied.with_context(|| format!("cannot copy the binary to {STAGED}"))?;
        let version = self.run(&[STAGED, "--version"]).await;
        version.context("the binary does not run there; name a static one with --binary")?;
        self.say("checking the machine");
        let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
        let args: Vec<&str> = ["report"]
            .into_iter()
            .chain(ports.iter().map(String::as_str))
            .collect();
        let before = Timestamp::now().as_second();
        let report: Report =
            serde_json::from_str(&self.step(&args).await?).context("the binary is not skep")?;
        check_clock(report.time, before, Timestamp::now().as_second())?;
        ensure!(
            report.verdict.problems.is_empty(),
            "{}",
            report.verdict.problems.join("\n    ")
        );
        Ok(Host {
            ssh_addresses: self.ssh.addresses().await,
            login: self,
            report,
        })
    }
}

/// Checks a remote time that was read between two local ones.
fn check_clock(remote: i64, before: i64, after: i64) -> anyhow::Result<()> {
    let skew = before
        .saturating_sub(remote)
        .max(remote.saturating_sub(after));
    ensure!(
        skew <= MAX_CLOCK_SKEW,
        "its clock differs from this machine's by {skew} s; on the wrong one, run: timedatectl set-ntp true"
    );
    Ok(())
}

/// A machine that has the copied binary and meets the requirements.
pub(super) struct Host {
    pub(super) login: Login,
    pub(super) report: Report,
    /// The addresses of its SSH destination. Behind a NAT it has none of them itself.
    pub(super) ssh_addresses: Vec<IpAddr>,
}

impl Host {
    /// Prints progress.
    pub(super) fn say(&self, text: &str) {
        self.login.say(text);
    }

    /// Returns the context of an error after the first change.
    pub(super) fn stopped(&self) -> String {
        format!("stopped at {self} (run the command again to continue)")
    }

    /// Connects to the daemon of a member, which must take part in its cluster. The managers' view of its node is not
    /// enough: a cloned machine has the ID of a healthy one.
    pub(super) async fn connect_member(&self) -> anyhow::Result<(Client, wire::StatusAnswer)> {
        let client = self.connect().await?;
        let status = cluster::wait(SESSION_TIMEOUT, Duration::ZERO, async || {
            let status = cluster::status(&client).await?;
            ensure!(
                status.connected || status.state() != wire::LocalState::Active,
                "its daemon has no session with a manager (its log: journalctl -u skep); if it is a clone of another \
                 node, or joined after the backup that the cluster was restored from, run there: skep swarm leave --force"
            );
            Ok(status)
        })
        .await?;
        ensure!(
            status.state() == wire::LocalState::Active,
            "{}",
            status.message
        );
        Ok((client, status))
    }

    /// Connects to its daemon, which may be of a release without a relay.
    pub(super) async fn connect(&self) -> anyhow::Result<Client> {
        let socket = self.report.socket.to_string_lossy();
        Client::over_ssh(&self.login.root, &step_words(&["relay", &socket])).await
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.login.ssh.destination.fmt(f)
    }
}

/// The SSH connections of one command: one for each machine, so that a passphrase is asked for once.
pub(super) struct Logins {
    sockets: TempDir,
    opened: Vec<Ssh>,
    /// The machines whose lock is held.
    locked: Vec<(Login, Pipe)>,
}

impl Logins {
    pub(super) fn new() -> anyhow::Result<Self> {
        // Not in TMPDIR, whose path may be too long for a socket.
        let sockets = tempfile::Builder::new()
            .prefix("skep-ssh-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in("/tmp");
        Ok(Self {
            sockets: sockets.context("cannot create a directory in /tmp")?,
            opened: Vec::new(),
            locked: Vec::new(),
        })
    }

    /// Checks each machine by itself. `ports` are the control and data path ports, or none.
    pub(super) async fn inspect(
        &mut self,
        destinations: &[Destination],
        binaries: &Binaries,
        ports: &[u16],
    ) -> anyhow::Result<Vec<Host>> {
        let (mut results, mut machines) = (Vec::new(), BTreeMap::new());
        // One at a time, because ssh may prompt.
        for (index, destination) in destinations.iter().enumerate() {
            results.push(self.log_in(destination).await.and_then(|login| {
                if let Some(other) = machines.insert(login.identity.clone(), index) {
                    bail!("it is the same machine as {}", destinations[other]);
                }
                let binary = binaries.get(&login.architecture)?;
                Ok((login, binary))
            }));
        }
        let logins = all_pass(destinations, results)?;
        // In the same order for every command, so that one of two gets all locks.
        for index in machines.into_values() {
            let login = &logins[index].0;
            let lock = all_pass(&[&destinations[index]], [login.lock().await])?;
            self.locked
                .extend(lock.into_iter().map(|held| (login.clone(), held)));
        }
        let results = join_all(
            logins
                .into_iter()
                .map(|(login, binary)| login.inspect(binary, ports)),
        )
        .await;
        let hosts = all_pass(destinations, results)?;
        for (one, other) in hosts.iter().zip(hosts.iter().skip(1)) {
            let (one, other) = (&one.report.version, &other.report.version);
            ensure!(
                one == other,
                "--binary names different versions: {one} and {other}"
            );
        }
        Ok(hosts)
    }

    /// Logs in to a machine, and checks that commands can run there as root.
    pub(super) async fn log_in(&mut self, destination: &Destination) -> anyhow::Result<Login> {
        output::notice(&format!("{destination}: connecting"));
        let control = self.sockets.path().join(self.opened.len().to_string());
        let ssh = Ssh::from(destination.clone()).shared(control);
        self.opened.push(ssh.clone());
        let facts = run(&ssh, &["sh", "-c", FACTS]).await?;
        let facts = facts.lines().last().unwrap_or_default();
        let [user, "Linux", architecture, identity] = facts.split(' ').collect::<Vec<_>>()[..]
        else {
            bail!("expected a shell on Linux, but got {facts:?}");
        };
        let root = if user == "0" {
            ssh.clone()
        } else {
            ssh.through_sudo().await?
        };
        Ok(Login {
            ssh,
            root,
            architecture: architecture.to_owned(),
            identity: identity.to_owned(),
        })
    }

    /// Removes the copied binaries and the locks, and logs out.
    pub(super) async fn close(self) {
        join_all(self.locked.iter().map(|(login, _)| async move {
            let removed =
                tokio::time::timeout(CLEANUP_TIMEOUT, login.run(&["rm", "-f", STAGED, LOCK])).await;
            if !matches!(removed, Ok(Ok(_))) {
                login.say(&format!("warning: cannot remove {STAGED}"));
            }
        }))
        .await;
        join_all(self.opened.iter().map(Ssh::close)).await;
    }
}

/// Returns the result of a check for each host, or an error that names every host that failed.
pub(super) fn all_pass<T>(
    hosts: &[impl fmt::Display],
    results: impl IntoIterator<Item = anyhow::Result<T>>,
) -> anyhow::Result<Vec<T>> {
    let (mut passed, mut failed) = (Vec::new(), String::new());
    for (host, result) in hosts.iter().zip(results) {
        match result {
            Ok(value) => passed.push(value),
            Err(error) => failed.push_str(&format!("\n  {host}: {error:#}")),
        }
    }
    ensure!(
        failed.is_empty(),
        "the checks failed, and nothing was changed:{failed}"
    );
    Ok(passed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_connection_is_no_clock_skew() {
        for (remote, passes) in [
            (939, false),
            (940, true),
            (1200, true),
            (1360, true),
            (1361, false),
        ] {
            assert_eq!(check_clock(remote, 1000, 1300).is_ok(), passes, "{remote}");
        }
    }
}
