//! Runs commands and reaches a daemon through the user's `ssh`, with its configuration, keys and host key checks.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, bail};
use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use skep_proto::channel::{ConnectError, innermost};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Join};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tonic::transport::Channel;

use super::sudo::{self, NEEDS_PASSWORD, NeedsPassword, Password, Sudo};

pub(crate) const SCHEME: &str = "ssh://";
/// The line after which a remote command's output begins. Login scripts may print before it.
pub const GREETING: &str = "skep: ready\n";
/// The most that is read in search of the greeting, in bytes.
const MAX_PREAMBLE: u64 = 1 << 20;
/// How long a machine may take to respond, unless another can be tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// As often as sudo itself asks.
const PASSWORD_ATTEMPTS: usize = 3;
/// The exit code of sudo if it refuses.
const SUDO_REFUSED: i32 = 1;
/// A command that tests whether sudo runs a shell.
const NOTHING: [&str; 3] = ["sh", "-c", "true"];

/// The data for the standard input of a remote command.
pub(crate) type Input<'a> = &'a mut (dyn AsyncBufRead + Unpin + Send);

/// The standard output and input of a remote command, which exits when they are dropped.
pub(crate) type Pipe = Join<BufReader<ChildStdout>, ChildStdin>;

/// `[ssh://][USER@]HOST[:PORT]`, where the host may be an alias from the user's configuration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Destination {
    user: Option<String>,
    host: String,
    port: Option<u16>,
}

impl Destination {
    /// Returns the same user and port at another address.
    pub(crate) fn at(&self, address: IpAddr) -> Self {
        Self {
            host: address.to_string(),
            ..self.clone()
        }
    }
}

impl FromStr for Destination {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let invalid = || format!("{text:?} is not an SSH destination; expected [USER@]HOST[:PORT]");
        let rest = text.trim_prefix(SCHEME);
        let (user, rest) = rest
            .rsplit_once('@')
            .map_or((None, rest), |(user, rest)| (Some(user), rest));
        let is_ipv6 = |it: &str| it.parse::<std::net::Ipv6Addr>().is_ok();
        let (host, port) = match rest.rsplit_once(':') {
            Some((host, port)) if !is_ipv6(rest) && !rest.ends_with(']') => (
                host,
                Some(
                    port.parse()
                        .ok()
                        .filter(|it| *it > 0)
                        .with_context(invalid)?,
                ),
            ),
            _ => (rest, None),
        };
        let host = host
            .strip_prefix('[')
            .and_then(|it| it.strip_suffix(']'))
            .unwrap_or(host);
        // ssh passes both names to a shell if the configuration has a ProxyCommand.
        let is_name = |it: &str| {
            !it.is_empty()
                && !it.starts_with('-')
                && it
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || "._-@".contains(c))
        };
        if !(user.is_none_or(is_name) && (is_name(host) || is_ipv6(host))) {
            bail!(invalid());
        }
        Ok(Self {
            user: user.map(str::to_owned),
            host: host.to_owned(),
            port,
        })
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(user) = &self.user {
            write!(f, "{user}@")?;
        }
        if self.host.contains(':') {
            write!(f, "[{}]", self.host)?;
        } else {
            f.write_str(&self.host)?;
        }
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

/// Runs the installed `skep provision`. The `PATH` of a command without a login may lack its directory.
pub(crate) const PROVISION: [&str; 4] = [
    "sh",
    "-c",
    r#"PATH=$PATH:/usr/local/bin; exec skep provision "$@""#,
    "sh",
];

/// How `ssh` is called for one machine.
#[derive(Clone, Debug)]
pub(crate) struct Ssh {
    pub(crate) destination: Destination,
    /// The socket through which all commands share one login.
    control: Option<PathBuf>,
    connect_timeout: Duration,
    /// Set if commands run through sudo.
    sudo: Option<Sudo>,
}

impl From<Destination> for Ssh {
    fn from(destination: Destination) -> Self {
        Self::with_timeout(destination, CONNECT_TIMEOUT)
    }
}

impl Ssh {
    pub(crate) fn with_timeout(destination: Destination, connect_timeout: Duration) -> Self {
        Self {
            destination,
            control: None,
            connect_timeout,
            sudo: None,
        }
    }

    /// Lets all commands share one login, through a socket at this path.
    pub(crate) fn shared(mut self, control: PathBuf) -> Self {
        self.control = Some(control);
        self
    }

    /// Returns the same login with sudo before each command. If sudo needs a password, the user is asked in a terminal,
    /// unless the one that they have entered before works here too.
    pub(crate) async fn through_sudo(&self) -> anyhow::Result<Self> {
        let with = |sudo| Self {
            sudo: Some(sudo),
            ..self.clone()
        };
        let plain = with(Sudo::WithoutPassword);
        let mut refused = plain.output(&NOTHING, &mut tokio::io::empty()).await?;
        if refused.status.success() {
            return Ok(plain);
        }
        if refused.status.code() != Some(SUDO_REFUSED) || !sudo::has_terminal() {
            return Err(failure(&refused).context(
                "cannot become root; log in as root, allow this user sudo without a password, or run the command in a \
                 terminal to enter one",
            ));
        }

        let name = self.destination.to_string();
        let mut known = Password::known(&name);
        for _ in 0..PASSWORD_ATTEMPTS + usize::from(known.is_some()) {
            let password = match known.take() {
                Some(password) => password,
                None => Password::ask(&name).await?,
            };
            // The input ends after the password, so that a wrong one counts as one attempt.
            let words = [&sudo::WITH_PASSWORD[..], &NOTHING].concat();
            refused = self.output(&words, &mut password.line()).await?;
            if refused.status.success() {
                password.remember(&name);
                return Ok(with(Sudo::With(password)));
            }
        }
        Err(failure(&refused).context("cannot become root with sudo"))
    }

    pub(crate) fn uses_password(&self) -> bool {
        matches!(self.sudo, Some(Sudo::With(_)))
    }

    /// Returns the addresses at which `ssh` reaches the machine, with the aliases of the user's configuration resolved.
    pub(crate) async fn addresses(&self) -> Vec<IpAddr> {
        let Ok(output) = self.with_options(&["-G"]).output().await else {
            return Vec::new();
        };
        let settings = String::from_utf8_lossy(&output.stdout);
        let host = settings
            .lines()
            .find_map(|line| line.strip_prefix("hostname "));
        let found = tokio::net::lookup_host((host.unwrap_or(&self.destination.host), 0)).await;
        found
            .into_iter()
            .flatten()
            .map(|address| address.ip())
            .collect()
    }

    fn with_options(&self, options: &[&str]) -> Command {
        let Destination { user, host, port } = &self.destination;
        let mut ssh = Command::new("ssh");
        ssh.args(options);
        if let Some(control) = &self.control {
            ssh.args(["-oControlMaster=auto", "-oControlPersist=300", "-S"])
                .arg(control);
        }
        ssh.args(user.iter().flat_map(|it| ["-l", it]));
        ssh.args(port.map(|it| format!("-p{it}")));
        ssh.args(["--", host]).kill_on_drop(true);
        ssh.stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        ssh
    }

    /// Starts `words` on the machine, and returns the process with its standard input.
    async fn start(&self, words: &[&str]) -> anyhow::Result<(Child, ChildStdin)> {
        let mut ssh = self.with_options(&[
            "-T",
            &format!("-oConnectTimeout={}", self.connect_timeout.as_secs()),
            "-oServerAliveInterval=15",
            "-oClearAllForwardings=yes",
            "-oRemoteCommand=none",
        ]);
        let prefix = self.sudo.as_ref().map(Sudo::prefix).unwrap_or_default();
        ssh.arg(quote(&[&prefix[..], words].concat()));

        let mut child = ssh.stdin(Stdio::piped()).spawn().context(NO_CLIENT)?;
        let mut stdin = child.stdin.take().context("ssh has no pipes")?;
        if let Some(sudo) = &self.sudo {
            // If ssh has exited, its status says why.
            drop(stdin.write_all(&sudo.preamble()).await);
        }
        Ok((child, stdin))
    }

    /// Runs a remote command to its end.
    pub(crate) async fn output(&self, words: &[&str], input: Input<'_>) -> anyhow::Result<Output> {
        let (child, mut stdin) = self.start(words).await?;
        let feed = async move { tokio::io::copy_buf(input, &mut stdin).await };
        let (fed, output) = tokio::join!(feed, child.wait_with_output());
        // A command need not read its input.
        if let Err(error) = fed
            && error.kind() != std::io::ErrorKind::BrokenPipe
        {
            return Err(error).context("cannot send the input of the remote command");
        }
        Ok(output?)
    }

    /// Ends the shared login.
    pub(crate) async fn close(&self) {
        // Otherwise it ends by its timeout.
        drop(self.with_options(&["-O", "exit"]).output().await);
    }

    /// Starts a remote command, and waits for its [`GREETING`].
    pub(crate) async fn open(&self, words: &[&str]) -> anyhow::Result<Pipe> {
        let (mut child, stdin) = self.start(words).await?;
        let stdout = child.stdout.take().context("ssh has no pipes")?;
        let exit = tokio::spawn(child.wait_with_output());
        let (mut stdout, mut text) = (BufReader::new(stdout).take(MAX_PREAMBLE), Vec::new());
        while stdout.read_until(b'\n', &mut text).await? > 0 {
            if text.ends_with(GREETING.as_bytes()) {
                return Ok(tokio::io::join(stdout.into_inner(), stdin));
            }
        }
        drop((stdin, stdout));
        Err(failure(&exit.await??))
    }

    /// Like [`Self::open`], and through sudo if the command says that it needs the password.
    async fn open_relay(&self, words: &[&str]) -> anyhow::Result<Pipe> {
        match self.open(words).await {
            Err(error) if error.is::<NeedsPassword>() && sudo::has_terminal() => {
                self.through_sudo().await?.open(words).await
            }
            opened => opened,
        }
    }

    /// Connects to the daemon through `relay`, a remote `skep provision relay`. The channel reconnects by itself, and uses
    /// each connection only once `admit` has succeeded.
    pub(crate) async fn channel(
        &self,
        relay: &[&str],
        admit: Admit,
    ) -> Result<Channel, ConnectError> {
        let ssh = self.clone();
        let relay = Vec::from_iter(relay.iter().copied().map(String::from));
        let dial = tower::service_fn(move |_| {
            let ssh = ssh.clone();
            let relay = relay.clone();
            let admitted = (admit.0)();
            async move {
                let failed = |error: anyhow::Error| std::io::Error::other(format!("{error:#}"));
                let words = Vec::from_iter(relay.iter().map(String::as_str));
                let pipe = ssh.open_relay(&words).await.map_err(failed)?;
                // Afterwards: if the daemon is replaced in between, this pipe breaks.
                admitted.await.map_err(failed)?;
                std::io::Result::Ok(TokioIo::new(pipe))
            }
        });
        let channel = skep_proto::channel::endpoint()
            .connect_with_connector(dial)
            .await;
        channel.map_err(|error| ConnectError::Network {
            address: format!("{SCHEME}{}", self.destination),
            reason: innermost(&error),
        })
    }
}

/// Decides whether a new connection leads to the right daemon.
pub(crate) struct Admit(pub(crate) Box<dyn Fn() -> Admission + Send + Sync>);
pub(crate) type Admission = BoxFuture<'static, anyhow::Result<()>>;

const NO_CLIENT: &str = "cannot run ssh; install the OpenSSH client";

/// Returns the error of a remote command that failed.
pub(crate) fn failure(output: &Output) -> anyhow::Error {
    let text = String::from_utf8_lossy(&output.stderr).replace('\r', "");
    let text = text.trim().trim_start_matches("Error: ");
    match output.status.code() {
        Some(255) => anyhow::anyhow!("SSH failed: {text}"),
        Some(code) if code == i32::from(crate::USAGE_ERROR) => {
            anyhow::anyhow!(
                "that skep binary is too old to be used over SSH, which needs {}",
                skep_proto::level::MINIMUM_VERSION
            )
        }
        Some(code) if code == i32::from(NEEDS_PASSWORD) => NeedsPassword(text.to_owned()).into(),
        _ if text.is_empty() => anyhow::anyhow!("the remote command ended with {}", output.status),
        _ => anyhow::anyhow!("{text}"),
    }
}

/// Joins words for the remote login shell, which need not be a POSIX shell.
fn quote(words: &[&str]) -> String {
    let words = words
        .iter()
        .map(|it| format!("'{}'", it.replace('\'', r"'\''")));
    words.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destinations_are_names_and_never_options_or_commands() {
        for (text, shown) in [
            ("web_1", "web_1"),
            ("ssh://me@a.example:2222", "me@a.example:2222"),
            ("me@corp@a", "me@corp@a"),
            ("2001:db8::1", "[2001:db8::1]"),
            ("[2001:db8::1]", "[2001:db8::1]"),
            ("me@[2001:db8::1]:22", "me@[2001:db8::1]:22"),
        ] {
            assert_eq!(text.parse::<Destination>().unwrap().to_string(), shown);
        }
        for text in [
            "",
            "ssh://",
            "@a",
            "me@",
            "-v",
            "me@-v",
            "-v@a",
            "a b",
            "a;b",
            "$(a)",
            "a:0",
            "a:b",
            "a/b",
            "me:secret@a",
            "tcp://a",
        ] {
            assert!(text.parse::<Destination>().is_err(), "{text}");
        }
    }

    #[test]
    fn words_survive_the_remote_shell() {
        let words = ["a b", "it's", "$HOME", "", "\"*\""];
        assert_eq!(shlex::split(&quote(&words)).unwrap(), words);
    }
}
