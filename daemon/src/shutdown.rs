//! Detects whether only the daemon is stopping or the whole machine is shutting down.

use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;

/// How long systemd is waited for. It is busiest during a shutdown, when a wrong guess costs the containers their grace
/// period.
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(60);
/// `systemctl` prints nothing if it gives up on systemd, which it does after 25 s.
const ATTEMPTS: usize = 3;

/// What is being stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ShutdownScope {
    /// Only the daemon, such as for an upgrade.
    Daemon,
    /// The machine is powering off or rebooting.
    Machine,
}

impl ShutdownScope {
    /// Queries systemd, if it started the daemon. Without a response, assumes that only the daemon stops.
    pub async fn now() -> Self {
        if std::env::var_os("NOTIFY_SOCKET").is_none() {
            return Self::Daemon;
        }
        let mut systemctl = Command::new("systemctl");
        systemctl.arg("is-system-running");
        Self::query(systemctl).await
    }

    async fn query(mut command: Command) -> Self {
        command.stdin(Stdio::null()).kill_on_drop(true);
        let response = async {
            for _ in 0..ATTEMPTS {
                let output = command.output().await.ok()?.stdout;
                if !output.is_empty() {
                    return Some(output);
                }
            }
            None
        };
        if let Ok(Some(response)) = tokio::time::timeout(SYSTEMCTL_TIMEOUT, response).await {
            return Self::by(&response);
        }
        tracing::warn!(
            "systemctl does not say whether the machine shuts down; leaving the containers running"
        );
        Self::Daemon
    }

    /// Parses the output of `systemctl is-system-running`.
    fn by(response: &[u8]) -> Self {
        match response.trim_ascii() {
            b"stopping" => Self::Machine,
            _ => Self::Daemon,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_shutdown_is_recognised_after_a_failed_query_and_a_slow_one() {
        let directory = tempfile::tempdir().unwrap();
        let mut systemctl = Command::new("sh");
        let script = "mkdir asked && exit 1; sleep 2.1; echo stopping; exit 1";
        systemctl.args(["-c", script]).current_dir(&directory);
        assert_eq!(
            ShutdownScope::query(systemctl).await,
            ShutdownScope::Machine
        );
    }

    #[test]
    fn only_a_stopping_system_counts_as_shutdown() {
        assert_eq!(ShutdownScope::by(b"stopping\n"), ShutdownScope::Machine);
        for word in ["running\n", "degraded\n", "starting\n", ""] {
            assert_eq!(
                ShutdownScope::by(word.as_bytes()),
                ShutdownScope::Daemon,
                "{word}"
            );
        }
    }
}
