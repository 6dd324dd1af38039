//! Freezes a container for a moment, with its supervisor ready to thaw it.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::time::Duration;

use skep_shim::protocol::{LaterRequest, Reply};

use super::container::REPLY_TIMEOUT;
use super::{Container, RuntimeError};
use crate::shim::{Connection, ShimError};

/// A short pause of a container. Exec processes wait for its end. Dropping it thaws the container.
#[derive(Debug)]
pub struct Pause {
    container: Container,
    /// The pipe to the supervisor's watchdog.
    watchdog: Option<File>,
}

impl Container {
    /// Has the supervisor thaw the container after `limit`, or when this process exits. The caller then freezes its group.
    /// Only one pause may exist at a time.
    ///
    /// # Errors
    /// [`RuntimeError::Shim`] if the supervisor does not respond.
    pub async fn begin_pause(&self, limit: Duration) -> Result<Pause, RuntimeError> {
        let started = tokio::time::timeout(REPLY_TIMEOUT, self.start_watchdog(limit)).await;
        let watchdog = started.unwrap_or(Err(ShimError::Late(REPLY_TIMEOUT)));
        let watchdog = watchdog.map_err(|source| self.failed("pause", source))?;

        self.pauses.send_modify(|changes| *changes += 1);
        Ok(Pause {
            container: self.clone(),
            watchdog,
        })
    }

    async fn start_watchdog(&self, limit: Duration) -> Result<Option<File>, ShimError> {
        let missing = || io::Error::other("the container has no freezer");
        let (path, value) = self
            .group()
            .thaw_file()
            .ok_or_else(missing)
            .map_err(ShimError::Gone)?;
        let freezer = File::options().write(true).open(path);
        let freezer = freezer.map_err(ShimError::Gone)?;
        let (theirs, ours) = io::pipe().map_err(ShimError::Gone)?;

        let request = LaterRequest::Thaw {
            value: value.into(),
            after_ms: u32::try_from(limit.as_millis()).unwrap_or(u32::MAX),
        };
        let mut connection = Connection::open(&self.place.socket()).await?;
        let descriptors = [freezer.as_fd(), theirs.as_fd()];
        connection.send_later(&request, &descriptors).await?;
        match connection.receive().await? {
            Reply::Done => Ok(Some(File::from(std::os::fd::OwnedFd::from(ours)))),
            Reply::Refused(_) => Ok(None),
            _ => Err(ShimError::Garbled),
        }
    }

    /// Waits until no [`Pause`] exists. Returns a number that changes with the next one.
    pub(super) async fn after_pause(&self) -> u64 {
        let mut pauses = self.pauses.subscribe();
        let ended = pauses.wait_for(|changes| changes % 2 == 0).await;
        ended.map_or(0, |changes| *changes)
    }
}

impl Pause {
    /// Whether the supervisor will thaw the container. One of an earlier release cannot.
    #[must_use]
    pub fn is_supervised(&self) -> bool {
        self.watchdog.is_some()
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        // Without the byte, the watchdog tries it too when the pipe closes.
        if self.container.group().set_frozen(false).is_ok()
            && let Some(watchdog) = &mut self.watchdog
        {
            // It has exited if the deadline has passed.
            let _ = watchdog.write_all(b"1");
        }
        self.container.pauses.send_modify(|changes| *changes += 1);
    }
}
