//! Descriptors that a container's supervisor keeps open for the daemon, so that they survive its restart.

use super::container::REPLY_TIMEOUT;
use super::{Container, RuntimeError};
use crate::shim::{self, Connection, ShimError};
use skep_shim::protocol::{Reply, Request};
use std::os::fd::{AsFd, OwnedFd};
use tokio::net::UnixStream;

impl Container {
    /// Has the supervisor keep up to three descriptors open until the container exits.
    ///
    /// # Errors
    /// [`RuntimeError::Shim`], also for a supervisor of release 08d0bc4.
    pub async fn hold(&self, descriptors: &[OwnedFd]) -> Result<(), RuntimeError> {
        let descriptors: Vec<_> = descriptors.iter().map(AsFd::as_fd).collect();
        let exchange = async {
            let mut connection = Connection::open(&self.place.socket()).await?;
            connection.send_with(&Request::Hold, &descriptors).await?;
            match connection.receive().await? {
                Reply::Done => Ok(()),
                Reply::Refused(why) => Err(ShimError::Refused(why)),
                _ => Err(ShimError::Garbled),
            }
        };
        self.within_timeout("pass sockets to", exchange).await
    }

    /// Returns copies of the descriptors that [`Self::hold`] passed, in order. There are none with a supervisor of
    /// release 08d0bc4.
    ///
    /// # Errors
    /// [`RuntimeError::Shim`].
    pub async fn held(&self) -> Result<Vec<OwnedFd>, RuntimeError> {
        let exchange = async {
            let (ours, theirs) = UnixStream::pair().map_err(ShimError::Gone)?;
            let mut connection = Connection::open(&self.place.socket()).await?;
            let passed = [theirs.as_fd()];
            connection.send_with(&Request::Held, &passed).await?;
            drop(theirs);
            let mut held = Vec::new();
            loop {
                tokio::select! {
                    next = shim::next_descriptor(&ours) => match next.map_err(ShimError::Gone)? {
                        Some(descriptor) => held.push(descriptor),
                        None => return Ok(held),
                    },
                    // Only a supervisor that does not know the request, or whose container has exited, replies.
                    reply = connection.receive() => return reply.map(|_| Vec::new()),
                }
            }
        };
        self.within_timeout("get the sockets of", exchange).await
    }

    pub(super) async fn within_timeout<T>(
        &self,
        act: &'static str,
        exchange: impl Future<Output = Result<T, ShimError>>,
    ) -> Result<T, RuntimeError> {
        let done = tokio::time::timeout(REPLY_TIMEOUT, exchange).await;
        done.unwrap_or(Err(ShimError::Late(REPLY_TIMEOUT)))
            .map_err(|source| self.failed(act, source))
    }
}
