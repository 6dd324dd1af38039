//! Detects whether only the daemon is stopping or the whole machine is shutting down.

use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;

/// The timeout for `systemctl`; systemd responds at once, even during a shutdown.
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(2);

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
        let mut question = Command::new("systemctl");
        question.arg("is-system-running").stdin(Stdio::null());
        let response = question.kill_on_drop(true).output();
        match tokio::time::timeout(SYSTEMCTL_TIMEOUT, response).await {
            Ok(Ok(response)) => Self::by(&response.stdout),
            _ => Self::Daemon,
        }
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
