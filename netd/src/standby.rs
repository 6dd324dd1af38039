//! The standby process, which looks after a node's tasks while its daemon is frozen or not running.
//!
//! Each daemon starts a standby process of its own, so the two are always of one release. The daemon writes lines to its
//! input: a `Message`, or an empty line as a heartbeat.
//!
//! The tasks of a silent daemon keep their traffic, so they need DNS, and a ping does not show whether they still run.
//! Each daemon therefore starts a standby process with its first task. The daemon sends it a heartbeat every 500 ms,
//! and the DNS records when they change.
//!
//! - After 1 s without a heartbeat, or when its input closes, it gets each task's DNS sockets from the supervisor and
//!   answers on them. It stops at the next heartbeat. The daemon and the standby process may read the same socket for a
//!   moment; either gives a valid response.
//! - Meanwhile, and while the daemon is cut off from the managers, it learns the addresses of new tasks from the tunnels.
//! - It sends a beacon to four of up to 16 peers each second. While the daemon is silent, it sends to all, until a backend on
//!   the node has exited or learning has failed. Peers report the beacons of a silent node, and the leader ends that
//!   node's grace after 3 s without one.
//! - In place of the beacon it then sends an exit notice for each such backend. Peers pass that on, and the leader
//!   withdraws the task.
//! - A missing beacon never takes traffic from a task. If the standby process is killed with its daemon, tasks are only
//!   replaced sooner.
//! - Once its daemon is gone, it exits when the next standby process has started or no task runs. It also exits when
//!   another daemon has accepted clients for 10 s without starting one.

mod feed;
mod learning;
mod process;

use std::os::fd::OwnedFd;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use skep_proto::ids::TaskId;

use crate::dns::StoredDirectory;
use crate::peers::beacon::Beacons;
pub(crate) use crate::reconcile::contact::Contact;
pub use feed::Feed;
pub use process::run;

/// How often the daemon writes to the standby process.
pub const HEARTBEAT: Duration = Duration::from_millis(500);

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
    Tunnels(learning::Tunnels),
    /// Whether the daemon has lost its contact with the managers.
    CutOff(bool),
}
