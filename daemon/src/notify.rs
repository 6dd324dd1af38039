//! Reports the daemon's state to the service manager with `sd_notify(3)` datagrams to `NOTIFY_SOCKET`.
//!
//! Nothing is sent without a service manager. A failed send is logged and never stops the daemon: containers matter
//! more than supervision.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use sd_notify::NotifyState;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::MissedTickBehavior;

/// How much more time is requested at once; as much as the unit's `TimeoutStopSec`.
const EXTENSION_MICROS: u32 = 60_000_000;

/// Connection to the service manager, if there is one.
#[derive(Clone, Debug)]
pub struct Notifier {
    to: Option<SocketAddr>,
    watchdog: Option<Duration>,
}

impl Notifier {
    /// Uses the socket in `NOTIFY_SOCKET`. The watchdog timeout is `WATCHDOG_USEC`, if that is set and meant for this
    /// process (`WATCHDOG_PID`).
    pub fn from_environment() -> Self {
        Self::new(
            std::env::var_os("NOTIFY_SOCKET"),
            sd_notify::watchdog_enabled(),
        )
    }

    /// `socket` is the value of `NOTIFY_SOCKET`: a path, or `@` followed by an abstract socket name. The service manager
    /// kills the daemon if it gets no keep-alive within `watchdog`; zero disables that.
    fn new(socket: Option<OsString>, watchdog: Option<Duration>) -> Self {
        let to = socket
            .filter(|name| !name.is_empty())
            .map(|name| address(&name));
        let to = to.transpose().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot notify the service manager: NOTIFY_SOCKET is invalid");
            None
        });
        Self {
            to,
            watchdog: watchdog.filter(|timeout| !timeout.is_zero()),
        }
    }

    /// Reports that the daemon is accepting requests.
    pub fn ready(&self) {
        self.send(&[NotifyState::Ready, NotifyState::Status("Taking requests")]);
    }

    /// Reports that the daemon is stopping; its containers keep running.
    pub fn stopping(&self) {
        self.send(&[
            NotifyState::Stopping,
            NotifyState::Status("Stopping; containers keep running"),
        ]);
    }

    /// Sends a keep-alive every half watchdog period, forever, but only after checking that the runtime can still fire
    /// a timer, run a new task and pass a byte through a socket. Returns immediately if there is no watchdog.
    pub async fn keep_alive(self) {
        let Some(period) = self.watchdog.filter(|_| self.to.is_some()) else {
            return;
        };
        let mut ticker = tokio::time::interval(period / 2);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticker.tick().await;
            match probe_runtime().await {
                Ok(()) => self.send(&[NotifyState::Watchdog]),
                Err(error) => {
                    tracing::warn!(%error, "watchdog keep-alive not sent: the runtime health check failed");
                }
            }
        }
    }

    /// Extends the service manager's stop timeout for as long as it is polled: containers of a machine that shuts down get
    /// their whole grace period, however long it is.
    pub async fn extend_stop(self) {
        loop {
            tokio::time::sleep(Duration::from_micros(EXTENSION_MICROS.into()) / 4).await;
            self.send(&[NotifyState::ExtendTimeoutUsec(EXTENSION_MICROS)]);
        }
    }

    fn send(&self, states: &[NotifyState<'_>]) {
        let Some(address) = &self.to else {
            return;
        };
        let lines: Vec<String> = states.iter().map(ToString::to_string).collect();
        let message = lines.join("\n");
        let sent = match address.as_abstract_name() {
            // The crate reads `NOTIFY_SOCKET` itself, and would take `@NAME` for a path.
            Some(_) => UnixDatagram::unbound()
                .and_then(|socket| socket.send_to_addr(message.as_bytes(), address))
                .map(drop),
            None => sd_notify::notify(states),
        };
        if let Err(error) = sent {
            tracing::warn!(%error, "cannot send {message:?} to the service manager");
        }
    }
}

fn address(name: &OsStr) -> io::Result<SocketAddr> {
    match name.as_bytes().split_first() {
        Some((b'@', rest)) => SocketAddr::from_abstract_name(rest),
        _ => SocketAddr::from_pathname(name),
    }
}

/// Checks the runtime by sending a byte from a new task through a socket pair.
async fn probe_runtime() -> io::Result<()> {
    let (mut near, mut far) = UnixStream::pair()?;
    let sent = tokio::spawn(async move { far.write_all(b"!").await });
    near.read_u8().await?;
    sent.await.map_err(io::Error::other)?
}

#[cfg(test)]
#[path = "notify_tests.rs"]
mod tests;
