//! Cancellation of the blocking threads of a build.

use std::io;

use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

/// Lets a blocking thread wait for futures until the build is cancelled.
pub struct Waiter {
    pub handle: Handle,
    pub cancel: CancellationToken,
}

impl Waiter {
    pub fn wait<T>(&self, future: impl Future<Output = T>) -> io::Result<T> {
        let done = self
            .handle
            .block_on(self.cancel.run_until_cancelled(future));
        done.ok_or_else(cancelled)
    }

    /// Fails if the build is cancelled.
    pub fn check(&self) -> io::Result<()> {
        match self.cancel.is_cancelled() {
            true => Err(cancelled()),
            false => Ok(()),
        }
    }
}

fn cancelled() -> io::Error {
    io::Error::other("the build was cancelled")
}
