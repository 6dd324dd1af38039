//! Descriptors that a container's supervisor keeps open for the daemon, so that they survive its restart.

use super::container::REPLY_TIMEOUT;
use super::paths::ContainerPaths;
use super::{Container, RuntimeError};
use crate::shim::{self, Connection, ShimError};
use skep_shim::protocol::{LaterRequest, Reply, Request};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::net::UnixStream;

impl Container {
    /// Like [`Self::lease`], for a container that had none at its start.
    ///
    /// # Errors
    /// [`RuntimeError::Shim`], also if its supervisor is of a release that could not enforce the lease.
    pub async fn lease_late(&self, until: Duration) -> Result<(), RuntimeError> {
        let leased = change_lease(&self.place.socket(), LaterRequest::Lease, until).await;
        leased.map_err(|source| self.failed("renew the lease of", source))
    }

    /// Ends such a lease, unless it lasts beyond `until`. Only a later time begins another.
    ///
    /// # Errors
    /// [`RuntimeError::Shim`].
    pub async fn end_lease(&self, until: Duration) -> Result<(), RuntimeError> {
        let ended = change_lease(&self.place.socket(), LaterRequest::EndLease, until).await;
        ended.map_err(|source| self.failed("end the lease of", source))
    }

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
        let socket = self.place.socket();
        let exchange = fetch_held(&socket);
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

async fn fetch_held(socket: &Path) -> Result<Vec<OwnedFd>, ShimError> {
    let (ours, theirs) = UnixStream::pair().map_err(ShimError::Gone)?;
    let mut connection = Connection::open(socket).await?;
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
}

/// The supervisor of a container, for a process other than the daemon. Nothing here changes the container.
#[derive(Debug)]
pub struct Supervisor {
    socket: PathBuf,
}

impl Supervisor {
    /// Names the supervisor of the container `id` in the runtime with this exec root.
    #[must_use]
    pub fn of(exec_root: &Path, id: &str) -> Self {
        Self {
            socket: ContainerPaths::new(exec_root, Path::new(""), id).socket(),
        }
    }

    /// Like [`Container::held`].
    ///
    /// # Errors
    /// Fails if the supervisor is gone or does not respond.
    pub async fn held(&self) -> Result<Vec<OwnedFd>, ShimError> {
        let held = tokio::time::timeout(REPLY_TIMEOUT, fetch_held(&self.socket)).await;
        held.unwrap_or(Err(ShimError::Late(REPLY_TIMEOUT)))
    }

    /// Like [`Container::lease_late`].
    ///
    /// # Errors
    /// Fails if the supervisor is gone or does not respond.
    pub async fn lease_late(&self, until: Duration) -> Result<(), ShimError> {
        change_lease(&self.socket, LaterRequest::Lease, until).await
    }

    /// Whether the supervisor has not exited.
    pub async fn is_alive(&self) -> bool {
        Connection::open(&self.socket).await.is_ok()
    }

    /// Waits until the supervisor has exited, which it does with its container.
    pub async fn exited(&self) {
        // A request for the exit status would count as its delivery to a daemon.
        if let Ok(mut connection) = Connection::open(&self.socket).await {
            while connection.receive().await.is_ok() {}
        }
    }
}

async fn change_lease(
    socket: &Path,
    change: fn(u64) -> LaterRequest,
    until: Duration,
) -> Result<(), ShimError> {
    let request = change(u64::try_from(until.as_millis()).unwrap_or(u64::MAX));
    let exchange = async {
        let mut connection = Connection::open(socket).await?;
        connection.send_later(&request, &[]).await?;
        match connection.receive().await? {
            Reply::Done => Ok(()),
            Reply::Refused(why) => Err(ShimError::Refused(why)),
            _ => Err(ShimError::Garbled),
        }
    };
    let leased = tokio::time::timeout(REPLY_TIMEOUT, exchange).await;
    leased.unwrap_or(Err(ShimError::Late(REPLY_TIMEOUT)))
}
