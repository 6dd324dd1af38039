//! The standby process, which looks after a node's tasks while its daemon is frozen or not running.
//!
//! The tasks of such a node keep their traffic, so they need DNS. The standby process answers on the sockets that their
//! supervisors hold, with the daemon's last records. It also sends beacons for as long as all of
//! them run, and then names those that have exited.
//!
//! Each daemon starts a standby process of its own, so the two are always of one release. The daemon writes lines to its
//! input: a `Message`, or an empty line as a heartbeat.

mod feed;
mod process;

use std::os::fd::OwnedFd;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use skep_proto::ids::TaskId;

use crate::dns::StoredDirectory;
use crate::peers::beacon::Beacons;
pub use feed::Feed;
pub use process::run;

/// How often the daemon writes to the standby process.
pub const HEARTBEAT: Duration = Duration::from_millis(400);

/// The supervisors of the node's tasks.
pub trait Supervisors: Send + Sync {
    /// Returns the DNS sockets that the supervisor of a task holds, or none.
    fn dns_sockets(&self, task: TaskId) -> BoxFuture<'_, Vec<OwnedFd>>;

    /// Waits until the container of a task has exited.
    fn exited(&self, task: TaskId) -> BoxFuture<'_, ()>;
}

/// What the daemon tells the standby process. Each message replaces the previous one of its kind.
#[derive(Serialize, Deserialize)]
enum Message {
    Names(StoredDirectory),
    Beacons(Beacons),
}
